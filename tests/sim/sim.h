/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_H
#define RGUARD_SIM_H

/* rguard-sim runs a whole cluster in one process. libraft, raftlog/, wal/ and the kv engine, with
 * its guarded arenas and the fault handler, are real. The clock, the network, the disks and the end
 * of a process are simulated. README.md lists the files.
 *
 * Invariant: one seed decides everything. A run reads no real clock, no address, no hash of an
 * address and no environment variable but RGUARD_TEST_OFF. Random numbers come from streams that
 * are forked from the seed, one for each purpose and owner. Removing a step from a schedule
 * therefore leaves the other choices as they are, as far as the run itself does. No expression
 * contains two draws, because compilers disagree about their order.
 *
 * Events run one at a time, ordered by virtual time and then by sequence number. Everything that
 * happens at a node happens inside node_enter(), which
 *
 *     - arms the node's engine failpoint,
 *     - catches, by siglongjmp(), an exit of the replica or a power failure in a disk operation,
 *     - collects the handover messages that the node has sent, and runs the oracles.
 *
 * Events for a paused node wait. Events for an earlier boot of a node are dropped.
 *
 * The memory of a dead node (its struct raft, replica and log handle) is leaked. Each seed runs in
 * its own process, so the leaks do not add up. Arenas and hooks are released.
 *
 *     To add a fault     add a line to STEPS, a case to sim_fault.c and a line to the generator.
 *     To add an oracle   call it from oracle_node() or oracle_end(), and report by world_fail().
 *     To accept a limit  state it in the manual, add a line to EXCUSES, and ask excused().
 */

#include "disk_sim.h"
#include "raftlog/libraft/access.h"
#include "random.h"
#include "sim_excuse.h"
#include "sim_guarded.h"

#include <raft.h>
#include <raftguard/error.h>
#include <setjmp.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

#include "raftlog/node/channel.h"
#include "raftlog/tool/kv/arena/engine.h"

#if defined(__SANITIZE_ADDRESS__)
#define SIM_ASAN
#elif defined(__has_feature)
#if __has_feature(address_sanitizer)
#define SIM_ASAN
#endif
#endif

#define MAX_NODES 7
#define CLIENTS   4
#define READER    (CLIENTS + 1) /* This further client only reads, from any node. */
#define KEYS      8

#define VALUE_BYTES 20000u

#define US UINT64_C(1000)
#define MS UINT64_C(1000000)

#define SIM_SEGMENT_BYTES (64u * 1024u)

#define ELECTION_MS  150u
#define HEARTBEAT_MS 15u

#include "guard/violation/crash.h"
#include "sim_bug.h"

typedef uint64_t vtime; /* A vtime is a virtual time in nanoseconds. */

struct world;
struct node;

/* ---- events ---------------------------------------------------------------------------------- */

/* Each row gives an event's constant and its name in a trace. The handler is on_<name>(). The
 * letters a, b, c and p are the fields of struct event. */
#define EVENTS(X)                                                                            \
    /* The timer a (enum rguard_timer) expires; b is the number of this request. */          \
    X(TIMER, timer)                                                                          \
    /* The frame in the packet p arrives. */                                                 \
    X(FRAME, frame)                                                                          \
    /* The datagram in the packet p arrives: a handover message, or a membership query or */ \
    /* reply. */                                                                             \
    X(DATAGRAM, notice)                                                                      \
    /* Node a asks to open its connection number b. */                                       \
    X(CONNECT, connect)                                                                      \
    /* The connection number b to node a is down (c is 0), up (1) or refused (2). */         \
    X(LINK, link)                                                                            \
    /* Node a has closed its connection number b. */                                         \
    X(HANGUP, hangup)                                                                        \
    /* The node dials node a again, unless its connection number b is up or outdated. */     \
    X(RETRY, retry)                                                                          \
    /* The channel p runs the callbacks of the frames that it has sent. */                   \
    X(SENT, sent)                                                                            \
    /* A disk operation may have completed. */                                               \
    X(DISK, disk)                                                                            \
    /* The background job p runs, or, if c is 1, reports that it is done. */                 \
    X(WORK, work)                                                                            \
    /* The channel has finished closing. */                                                  \
    X(CLOSED, closed)                                                                        \
    /* The supervisor starts the node's process. */                                          \
    X(BOOT, boot)                                                                            \
    /* The client operation p arrives at the node. */                                        \
    X(CALL, call)                                                                            \
    /* The reply to the operation p reaches client a. */                                     \
    X(REPLY, reply)                                                                          \
    /* Client a wakes up: to give up on operation b, or, if b is 0, to begin another. */     \
    X(CLIENT, client)                                                                        \
    /* The step with index a of the schedule is due. */                                      \
    X(STEP, step)                                                                            \
    /* The a ms that a `leader` step allows for an election are over. */                     \
    X(LED, led)                                                                              \
    /* The a ms that a `written` step allows for a leader of a term after b are over. */     \
    X(WRITTEN, written)                                                                      \
    /* The stall timeout of node a, in its boot b, has expired. */                           \
    X(STALL, stall)                                                                          \
    /* The node's loop resumes after a hang of a ms. */                                      \
    X(RESUME, resume)                                                                        \
    /* This event only marks the end of a membership change in a trace. */                   \
    X(CHANGED, changed)                                                                      \
    /* The new leader is asked to remove node a; b counts the earlier attempts. */           \
    X(EARLY, early)                                                                          \
    /* The operator looks whether an entry blocks the leader. */                             \
    X(OPERATOR, operator)

enum event_kind {
#define EVENT_ENUM(name, text) EV_##name,
    EVENTS(EVENT_ENUM)
#undef EVENT_ENUM
        EV_KINDS
};

struct event
{
    vtime at;
    uint64_t seq;
    enum event_kind kind;
    struct node *node; /* The event happens at this node, or at none if this is NULL. */
    uint32_t boot;     /* The event is valid only in this boot of the node; 0 means any. */
    uint64_t a, b, c;
    void *p; /* The kind of event decides what this points to. */
};

/* Queues an event for the time @at, or for now if that has passed. @node may be NULL. The event is
 * dropped if the node's process ends first, except for FRAME, DATAGRAM, CONNECT, HANGUP, BOOT and
 * CALL. Returns the event so that the caller can fill it in; it is valid until the next call. */
struct event *world_at(struct world *w, vtime at, enum event_kind kind, struct node *node);

/* ---- nodes ----------------------------------------------------------------------------------- */

enum node_state {
    NODE_DOWN,   /* The process does not run, and the supervisor may start it. */
    NODE_UP,     /* The process runs. */
    NODE_BROKEN, /* The disk is damaged beyond repair, so the node stays down. */
};

/* A node dies by the end of its process or by a power failure. */
enum death { DEATH_NONE, DEATH_END, DEATH_POWER };

struct channel;
struct mount_sim;
struct log_fork;

struct digest_seen
{
    uint64_t index, digest;
};

struct node
{
    struct world *w;
    uint64_t id; /* Ids run from 1 to the number of nodes. */
    char address[32], announce[32];
    enum node_state state;
    uint32_t boot; /* This counts the starts of the node, from 1. */
    bool booting;
    unsigned crashes, boot_failures;

    /* The following fields describe the running process. */
    struct raft *raft;
    struct kv_engine *engine;
    void *sut; /* This is the private state of the system under test. */
    char why[256];

    /* The following fields describe the node's clock and when it can run. */
    int64_t rate_ppm; /* The node's clock runs fast by this many parts per million. */
    vtime rate_since;
    uint64_t local_at_since; /* The node's clock showed this many ns at rate_since. */
    vtime paused_until;
    /* The apply of each entry after @slow_after, and up to @slow_last, takes this many ms. */
    uint64_t apply_ms, slow_after, slow_last;
    vtime busy;       /* The loop has waited this long for its disk in the current event. */
    vtime busy_until; /* Such waits delay the node's next event until this time. */

    /* The following fields describe the disk. */
    struct sim_disk *disk;
    vtime slow;    /* This delay is added to each asynchronous completion. */
    vtime blocks;  /* Each blocking disk call takes this long. */
    bool shortage; /* Opens and new writes fail, for lack of descriptors and memory. */
    vtime looked;  /* This is the replica's last reading of the clock; see STEP_CLOCK. */
    uint64_t disk_random, supervisor_random;
    uint64_t crash_ops; /* The power fails after this many more disk operations; 0 means never. */
    enum sim_crash crash_how;
    vtime restart_after;
    unsigned plans; /* This counts the disk faults that have been planned so far. */
    /* The disk has returned these kinds of error to the current process. */
    struct
    {
        bool io, full, lack, unlink;
    } failed;
    struct log_fork *fork; /* This is a fork of the log, for stale blocks (sim_stale.c), or NULL. */
    struct
    {
        bool unjudged;  /* The node is repairing; the oracles check its durable state afterwards. */
        bool discarded; /* The node has discarded records, and must not vote as if it had them. */
        bool by_records; /* Peers have every record that the node lacks, so it needs no leader. */
        bool log_is_intact; /* The log is intact, and only the snapshots are damaged. */
        /* The directory is from release 0.1 and has no cluster id, so it cannot re-sync. */
        bool no_cluster_id;
        bool waits;         /* The node starts with RGUARD_TORN_WAIT. */
        uint64_t committed; /* This was the cluster's commit index when the repair began. */
        uint64_t permitted, permitted_in,
            /* As leader, the node last granted a re-sync to this peer, in this boot, until this
             * time on its own clock. */
            permitted_until;
    } repair;
    bool damaged;      /* Faults have damaged the disk, so the node may refuse to start. */
    bool lied;         /* The disk may have lost durable data without leaving a trace. */
    unsigned lies;     /* This counts the disk's silent faults. An ignored sync counts as two. */
    bool unlinked;     /* A segment has been deleted under the present process. */
    char verdict[160]; /* This says why the node is NODE_BROKEN. */

    /* The following fields describe the network. */
    struct channel *channel;
    /* Each socket pair catches the handover messages for one peer; it is -1 until first used. */
    int handover_fds[MAX_NODES][2];
    int priority;    /* The node gets this number as options.priority. */
    uint64_t random; /* libraft draws its random numbers from this stream. */

    /* The following fields describe faults in memory. */
    /* This failpoint, unless NULL, is armed during the node's events until it fires. */
    const char *failpoint;
    char program[32];
    uint64_t fired_before;
    bool erred;          /* The node may have made its current state wrong itself. */
    bool was_recovering; /* After its last event the node still lacked data that it had lost. */
    bool always_errs;    /* The node applies every entry wrongly until the faults end. */
    /* After its last event the node was marked as diverged at this entry, or 0. */
    uint64_t diverged_at;
    bool note_failed;  /* The disk may have refused to record that the node has diverged. */
    bool on_probation; /* It has been rolled back, and no peer has agreed with it since. */
    bool resync_asked; /* A step has told the present process to re-sync. */
    unsigned struck;   /* This counts the memory faults injected so far. */
    /* The last process has left this record of its fault, unless its magic is 0. */
    struct rguard__crash crash;
    bool met_bug; /* A bug that repeats has struck the present process. */
    /* The state may have a tolerated result that no peer could judge. */
    bool unjudged_result;

    /* The following fields describe the data directory and the release that runs on it. */
    bool old;         /* The node runs release 0.1. */
    bool emptied;     /* The node has lost its durable state at some time. */
    uint64_t had;     /* The log reached this index before such a loss. */
    uint64_t foreign; /* The directory holds this many entries of another cluster, or 0. */

    /* The node must still have this durable state after a restart. */
    struct promise promise;
    /* run_time is a clock that stops while the node or its disk is held up. stored_at has its
     * reading for each stored entry. The high-water mark must keep up with this clock. */
    uint64_t run_time, run_time_read;
    uint64_t *stored_at;
    size_t n_stored_at;
    uint64_t handovers_seen, handover_elections_seen, rewinds_seen, reloads_seen;

    /* The oracles keep what they have seen of the node in the following fields. */
    uint64_t seen_commit, seen_applied, seen_term, seen_last;
    unsigned seen_rejections; /* The model had so many when the state was last compared. */
    bool has_led;             /* The node has led since its last start. */
    uint64_t skipped_to;      /* This is the index of the last snapshot that the node has loaded. */
    uint64_t wrong_since;     /* The state has been wrong since this entry; 0 means it is right. */
    vtime wrong_from;         /* A majority has been able to see the error since this time, or 0. */
    vtime wrong_at;           /* The state became wrong at this time. */
    /* The end of all faults has cut short a pause or a slow apply that would have lasted until this
     * time. The timers and frames that it has delayed still wait until then. */
    vtime held_until;
    /* This lists the node's digests since a wrong result was first injected anywhere. */
    struct digest_seen *digests;
    size_t n_digests, digests_capacity;
    uint64_t *log_terms; /* These are the terms of the entries up to seen_last. */
    size_t n_log_terms;
    int seen_state;
};

/* Runs fn(n, arg) as the node, and then the oracles. Returns false if the node is down
 * afterwards. */
bool node_enter(struct node *n, void (*fn)(struct node *n, void *arg), void *arg);
/* Ends the node's process from inside node_enter(). It does not return. */
_Noreturn void node_die(struct node *n);
/* Cuts the node's power or kills its process, from outside node_enter(). The supervisor starts it
 * again @after from now, or never if that is 0. */
void node_crash(struct node *n, enum death how, enum sim_crash what_remains, vtime after);
/* Arms or disarms the node's failpoint. The model disarms it while its own engine runs. */
void node_failpoint(struct node *n, bool on);
/* Returns a number that changes whenever the node's failpoint frees a slot twice. */
uint64_t node_double_frees(const struct node *n);
/* Starts the node's process, if the node is down. */
void node_boot(struct node *n);
/* The system under test calls this, inside node_enter(), when guarded_close() has finished. */
void node_closed(struct node *n);
/* Takes the node out of the run for good, for the reason @why. */
void node_break(struct node *n, const char *why);
/* Returns the time on the node's own clock, in nanoseconds. */
uint64_t node_clock(const struct node *n);
/* Makes the node's clock run fast by @ppm parts per million, or slow if that is negative. */
void node_set_rate(struct node *n, int64_t ppm);
/* Returns the virtual time at which @local_ns will have passed on the node's clock. */
vtime node_due(const struct node *n, uint64_t local_ns);
/* Returns the earliest time at which the node can handle another event. */
vtime node_free(const struct node *n);

static inline bool node_up(const struct node *n)
{
    return n->state == NODE_UP;
}

/* ---- disk ------------------------------------------------------------------------------------ */

/* Mounts the node's disk, with latency and the node's clock. @log is true for the log's mount,
 * whose completions reach the replica through the channel's readable(). */
int node_mount(struct node *n, bool log, struct rguard_disk **out);

/* Notes in n->failed that an operation of the disk has returned @status. */
void node_disk_status(struct node *n, int64_t status);

/* Forks the node's log. From now on, blocks of the fork lie behind the end of the log whenever it
 * is opened. */
void stale_fork(struct node *n, uint64_t chance);
/* Writes the stale blocks before a boot, or, with @away, removes them after it. */
void stale_lay(struct node *n, bool away);

/* ---- network --------------------------------------------------------------------------------- */

struct wire_faults /* Each rate counts frames per 10,000; delay bounds the added latency. */
{
    uint32_t drop, duplicate, reorder, flip;
    vtime delay;
};

struct wire /* A wire is the one-way path between two nodes. */
{
    bool cut;
    vtime rejects_until; /* A firewall refuses each attempt to connect until this time. */
    struct wire_faults faults;
    vtime base; /* This is the least latency of the wire. */
    vtime last; /* The last frame arrives at this time; later ones do not overtake it. */
    uint64_t random;
    /* The following fields describe the connection, as its sender and its receiver see it. */
    uint64_t number; /* This numbers the sender's latest attempt to connect. */
    bool up;
    bool refused;      /* The last attempt was refused, and the receiver has not called since. */
    uint64_t accepted; /* This is the number of the last attempt that the receiver accepted. */
    uint32_t in_boot;  /* The receiver accepted it in this boot; 0 means that it is closed. */
    uint64_t nonce;    /* The HELLO on the accepted connection had this nonce; 0 means none yet. */
    uint64_t last_nonce; /* This copy of the nonce outlasts the connection. */
    char announced[32];
};

struct packet
{
    uint64_t from, to, number; /* number names the connection. */
    size_t len;
    uint8_t bytes[];
};

/* Returns the wire from the node @from to the node @to. */
struct wire *net_wire(struct world *w, uint64_t from, uint64_t to);
/* Gives each wire its latency and its random stream. */
void net_init(struct world *w);
/* Begins a new attempt to connect @n to the node @to. */
void net_connect(struct node *n, uint64_t to);
/* Sends a frame on the current connection to @to. It takes ownership of @p. */
void net_send(struct node *n, uint64_t to, struct packet *p);
/* Puts the handover messages that the node has passed to send(2) on the wires. */
void net_collect_handovers(struct node *n);
/* Carries the keepalives that the node has just sent. */
void net_collect_keepalives(struct node *n);
/* Replays a recorded handover message to the node @to. */
void net_forge(struct world *w, uint64_t to, uint64_t which);
/* Closes the connections of a process that has ended, as its kernel would. */
void net_node_gone(struct node *n);
/* Resets the connection from @from to @to at both ends, as a proxy may. */
void net_reset(struct world *w, uint64_t from, uint64_t to);
/* Creates the simulated channel of a node. */
int channel_open(struct node *n, const struct rguard_channel_config *config,
                 struct rguard_channel **out);
/* Tells the replica that its disk may have completions. Call it inside node_enter(). */
void channel_readable(struct node *n);
/* Tells the replica that its connection to @peer is up or down. A new one sends HELLO first. */
void channel_link(struct node *n, uint64_t peer, bool up);
/* Tells the replica that the process of @peer seems to have ended, after a `refusals` step. */
void channel_gone(struct node *n, uint64_t peer);
/* Checks a frame that has arrived, and delivers it or closes the connection. */
void channel_frame(struct node *n, struct packet *p);
/* Delivers a datagram: a handover message, or a membership query or its reply. */
void channel_datagram(struct node *n, const struct packet *p);
/* Writes the names of the node's armed timers into @text. */
void channel_describe(const struct node *n, char *text, size_t cap);

/* ---- schedule -------------------------------------------------------------------------------- */

/* Each row gives a step's constant, its word in a schedule, and the number of its arguments. The
 * comment above it lists the arguments in brackets. For node*, 0 means whichever node leads at that
 * moment. `restart` is the delay in ms until the supervisor starts the node again. */
#define STEPS(X)                                                                                     \
    /* [node*, enum sim_crash, restart] The power fails. */                                          \
    X(CRASH, "crash", 3)                                                                             \
    /* [node*, n, enum sim_crash, restart] The power fails after n more disk operations. */          \
    X(CRASH_AT, "crash_at", 4)                                                                       \
    /* [node*, restart] The process is killed. */                                                    \
    X(KILL, "kill", 2)                                                                               \
    /* [node*, restart] The process shuts down cleanly. */                                           \
    X(STOP, "stop", 2)                                                                               \
    /* [node*, ms] The whole machine pauses. */                                                      \
    X(PAUSE, "pause", 2)                                                                             \
    /* From now on every node has a watchdog. */                                                     \
    X(WATCH, "watch", 0)                                                                             \
    /* [node*, ms] Only the loop pauses, so the watchdog notices. */                                 \
    X(HANG, "hang", 2)                                                                               \
    /* [least, most] The term must have risen by this much since the last such step. */              \
    X(TERM, "term", 2)                                                                               \
    /* [node, 1000000 + ppm] The node's clock runs at this rate. */                                  \
    X(RATE, "rate", 2)                                                                               \
    /* [node*, us] Each disk completion is delayed; 0 0 ends that on all nodes. */                   \
    X(SLOW, "slow", 2)                                                                               \
    /* [node*, enum sim_op, enum sim_fault_kind, skip] A later disk operation fails. */              \
    X(DISK, "disk", 4)                                                                               \
    /* [node, bytes] The disk has only this much free space; 0 lifts the limit. */                   \
    X(FULL, "full", 2)                                                                               \
    /* [node, random] One bit flips in the log, a snapshot or the metadata. */                       \
    X(ROT, "rot", 2)                                                                                 \
    /* [node, random] One sector of those files becomes unreadable. */                               \
    X(UNREADABLE, "unreadable", 2)                                                                   \
    /* [node, random] Stale blocks will lie behind the end of the log. */                            \
    X(STALE, "stale", 2)                                                                             \
    /* [from, to] The wire drops everything. */                                                      \
    X(CUT, "cut", 2)                                                                                 \
    /* From now on a node learns of a refused redial and of a peer's new boot. Without this */       \
    /* step it does not, so that a schedule can rely on the election timeout. */                     \
    X(REFUSALS, "refusals", 0)                                                                       \
    /* [node*, node*, ms] The connections between two nodes are reset, and new ones are refused */   \
    /* for so long. */                                                                               \
    X(RESET, "reset", 3)                                                                             \
    /* [node, 100 + priority] The node has this priority from now on. */                             \
    X(PRIORITY, "priority", 2)                                                                       \
    /* [node] This node must lead now. */                                                            \
    X(LEADS, "leads", 1)                                                                             \
    /* [from, to] The wire works again; 0 0 means all wires. */                                      \
    X(HEAL, "heal", 2)                                                                               \
    /* [bit set of nodes] The set is cut off from the rest. Bit 0 inverts the leader's bit. */       \
    X(PARTITION, "partition", 1)                                                                     \
    /* [from, to, drop, duplicate, reorder, flip, us] The wire gets these fault rates and this */    \
    /* delay; 0 0 means all wires. */                                                                \
    X(NET, "net", 7)                                                                                 \
    /* [node*, kind] The engine has a fault: 0 an overrun, 1 a double free, 2 a forced */            \
    /* rollback, 3 a smashed canary, 4 two double frees, 5 one wrong result that the node */         \
    /* cannot notice, 6 a wrong result in every entry. */                                            \
    X(MEMORY, "memory", 2)                                                                           \
    /* [node*, random] One bit of a value flips, and the scrubber must find it. */                   \
    X(FLIP, "flip", 2)                                                                               \
    /* The leader hands over. */                                                                     \
    X(HANDOVER, "handover", 0)                                                                       \
    /* [node, which] A recorded handover message is replayed to the node. */                         \
    X(FORGE, "forge", 2)                                                                             \
    /* [node] The node is removed, unless it leads; 0 makes the leader remove itself. */             \
    X(REMOVE, "remove", 1)                                                                           \
    /* [node] The node is added as a spare and promoted; 0 means the first non-voter. */             \
    X(ADD, "add", 1)                                                                                 \
    /* [ms] Some node must lead after this time, or the run fails. */                                \
    X(LEADER, "leader", 1)                                                                           \
    /* [ms] A leader of a later term must acknowledge a write within this time. */                   \
    X(WRITTEN, "written", 1)                                                                         \
    /* [node*, us] Each blocking disk call takes this long. */                                       \
    X(BLOCK, "block", 2)                                                                             \
    /* [node*, role] The node becomes a standby (0), a voter (1) or a spare (2). */                  \
    X(ROLE, "role", 2)                                                                               \
    /* [us] This much time passes whenever a replica reads its clock. */                             \
    X(CLOCK, "clock", 1)                                                                             \
    /* [node] The next new leader removes the node as soon as it may. */                             \
    X(EARLY, "early", 1)                                                                             \
    /* [node*, restart] The node loses its data directory. */                                        \
    X(EMPTY, "empty", 2)                                                                             \
    /* [bit set of nodes, restart] All these nodes lose their data directories. */                   \
    X(LOSE, "lose", 2)                                                                               \
    /* [node, kind, restart] The node gets the directory of another cluster, which has a */          \
    /* cluster id (0) or none (1). */                                                                \
    X(FOREIGN, "foreign", 3)                                                                         \
    /* [node, restart] An operator cuts the node's damaged log. */                                   \
    X(CUT_LOG, "cut_log", 2)                                                                         \
    /* [node, release] The node restarts on release 0.1 (1) or on this one (0). */                   \
    X(RELEASE, "release", 2)                                                                         \
    /* [node*, enum rguard_change_kind, by] The leader calls rguard_members_change(). */             \
    X(MEMBER, "member", 3)                                                                           \
    /* [node*, enum damage, random, restart] Files are damaged; with restart 0 the node runs */      \
    /* on. */                                                                                        \
    X(DAMAGE, "damage", 4)                                                                           \
    /* [node*] The node asks for a re-sync, as if its state had diverged. */                         \
    X(RESYNC, "resync", 1)                                                                           \
    /* [node*, on] A shortage of descriptors and memory for the disk begins (1) or ends */           \
    /* (0). */                                                                                       \
    X(LACK, "lack", 2)                                                                               \
    /* From time 0 on, the clients submit to any node, as the callers of a service do. */            \
    X(SUBMIT, "submit", 0)                                                                           \
    /* [n] At time 0, the nodes are told to remember only the digests of the last n entries. */      \
    X(REMEMBER, "remember", 1)                                                                       \
    /* [rejects, aborts, sessions] At time 0, the nodes get RGUARD_REPEAT_TOLERATE (0) or */         \
    /* RGUARD_REPEAT_REJECT (1), perhaps a policy that aborts (1) or restarts in place (2), */       \
    /* and the clients retry in sessions. The next three steps need this one. */                     \
    X(REPEAT, "repeat", 3)                                                                           \
    /* [bit set of nodes, enum bug_kind, percent, back] The next write meets a bug on these */       \
    /* nodes, which spares so many tries. Bit 0 inverts the leader's bit. Unless back is 0, it */    \
    /* is a write so many entries before the last acknowledged one, from each next start on. */      \
    X(BUG, "bug", 4)                                                                                 \
    /* [bit set of nodes, on] From their next start on, these nodes have all bugs or none. */        \
    X(BUILD, "build", 2)                                                                             \
    /* [enum operator_mode, ms] An operator looks at the leader this often, and rejects the */       \
    /* entry that blocks it: never (0), if that needs no force (1), or in any case (2). */           \
    X(OPERATOR, "operator", 2)                                                                       \
    /* [bit set of nodes, ms, count] The next so many entries each take this long on these nodes. */ \
    X(SLOW_APPLY, "slow_apply", 3)

enum step_kind {
#define STEP_ENUM(name, text, n) STEP_##name,
    STEPS(STEP_ENUM)
#undef STEP_ENUM
        STEP_KINDS
};

#define STEP_ARGS 7

struct step
{
    vtime at;
    enum step_kind kind;
    uint64_t arg[STEP_ARGS];
};

struct schedule
{
    uint64_t seed;
    unsigned nodes;
    /* The faults exceed the budget: the cluster may be unavailable, but never unsafe. */
    bool beyond;
    vtime end; /* The fault phase ends at this time. */
    /* These are the snapshot settings, in entries. If threshold is 0, snapshots go by the size of
     * the log, and trailing sets the log's budget in units of 512 bytes. */
    unsigned threshold, trailing;
    unsigned think_us; /* A client waits this long, on average, between two operations. */
    /* These are the entries between two images (0: no images) and between two digests (0: every
     * 1024). */
    unsigned images, digests;
    /* A node keeps this many bytes of its log in memory; 0 means the replica's default. */
    unsigned memory;
    unsigned defaults;  /* The nodes get this number as options.defaults. */
    struct step *steps; /* The steps are sorted by time. */
    size_t n, capacity;
};

/* Generates a schedule from @seed. If @nodes is 0, the seed also decides the size of the
 * cluster. */
void schedule_generate(struct schedule *s, uint64_t seed, unsigned nodes, bool faults);
/* Generates a schedule that aims a few faults at one kind of defect (sim_profile.c). Returns -1 if
 * there is no such profile. */
int schedule_profile(struct schedule *s, const char *profile, uint64_t seed, unsigned nodes);
/* Lets the seed of a generated schedule choose its defaults and its memory for the log. Call it when the steps are made. */
void schedule_choose_defaults(struct schedule *s);
/* Prints the name and the purpose of every profile. */
void profile_list(FILE *to);
/* Appends a copy of @step, without sorting. */
void schedule_add(struct schedule *s, const struct step *step);
/* Sorts the steps by time. */
void schedule_sort(struct schedule *s);
/* Frees the steps, and zeroes @s. */
void schedule_free(struct schedule *s);
/* Prints @s in the form that schedule_read() parses. */
void schedule_print(const struct schedule *s, FILE *to);
/* Parses a schedule. Returns 0, or -1 with the reason in @why. */
int schedule_read(struct schedule *s, FILE *from, char *why, size_t cap);
/* Returns true if the arguments of the step @x are in range. */
bool schedule_sane(const struct schedule *s, const struct step *x);
/* Writes a step's word and arguments into @text. */
void step_text(const struct step *s, char *text, size_t cap);

/* Runs an `empty`, `lose`, `foreign`, `cut_log` or `release` step. */
void directory_step(struct world *w, struct node *n, const struct step *s);
/* Before a boot, does to the directory what release 0.1 would do, if the node runs that. */
void release_prepare(struct node *n);
/* Checks, after each event, that a node with another cluster's directory has stayed isolated. */
void oracle_foreign(struct node *n);
/* Runs a `refusals`, `reset`, `priority` or `leads` step. Returns false for any other step. */
bool election_step(struct world *w, struct node *n, const struct step *s);
/* Adds refusals, resets and priorities to most generated schedules. */
void schedule_elections(struct schedule *s);
/* Runs a `watch`, `hang` or `term` step. Returns false for any other step. */
bool watchdog_step(struct world *w, struct node *n, const struct step *s);
/* Sends the node's handover message as its watchdog would, if it has one. */
void watchdog_fire(struct node *n);
/* Lets the time pass that the node's engine needs for the entry @index. */
void watchdog_apply(struct node *n, uint64_t index);
/* Carries out one step of the schedule. */
void step_do(struct world *w, const struct step *s);
void world_restart_poisoned(struct world *w); /* Restarts every replica that is poisoned. */
void world_end_faults(struct world *w); /* Ends all faults, and starts every node that may run. */

/* ---- clients --------------------------------------------------------------------------------- */

enum op_kind { OP_SET, OP_GET, OP_REGISTER };
enum op_state {
    OP_PENDING, /* The outcome is unknown, and may stay so. */
    OP_OK,
    OP_FAILED /* The operation certainly had no effect. */
};

struct op
{
    uint64_t id; /* Ids are unique. */
    /* The value of a SET begins with this id, which is that of its first try. In a session it is the
     * number of the request too. */
    uint64_t write;
    unsigned client, key;
    enum op_kind kind;
    enum op_state state;
    struct node *node; /* The client sent the operation to this node. */
    vtime invoked, ended;
    /* This is the highest index acknowledged to any client before the invocation. */
    uint64_t floor;
    /* This is the entry of a SET, or the applied index at which a GET was answered. */
    uint64_t index;
    uint64_t value; /* A GET found the value of the SET with this id, or none if it is 0. */
    uint64_t hint;  /* The node named this id as the leader. */
    bool tried;     /* The operation has reached a running node. */
    bool retried;   /* Another operation has tried this write again. */
    bool settled;   /* The answer holds for all tries of the write, so none follows. */
    /* The node has accepted the operation in this boot and owes an answer; otherwise this is 0. */
    uint32_t owed_in;
};

struct client
{
    uint64_t target; /* The client sends its next operation to this node. */
    struct op *waits;
    uint64_t random;
    uint64_t session; /* This is the client's id from rguard_register_client(), or 0. */
    struct op *doubt; /* The client retries this write, whose outcome it does not know. */
};

/* Gives @op to the node as a request of a service. Returns 0 if op_done() will follow. */
int submit_op(struct node *n, struct op *op, const void *cmd, size_t len);
/* Seeds the clients, and starts those of the fault phase. */
void clients_start(struct world *w);
void clients_start_liveness(struct world *w); /* Starts the extra client of the liveness phase. */
/* Fills @value with what the SET with the id @op writes. Returns its length, at most
 * VALUE_BYTES. */
size_t client_value(uint64_t op, unsigned key, char *value);
/* Returns the command of the SET @op, which has *@size bytes. The caller frees it. */
void *client_command(const struct op *op, size_t *size);
/* The system under test calls this, inside node_enter(), to complete an operation. */
void op_done(struct op *op, int status, uint64_t index);
/* Returns an operation that the running process of @n, or of any node if that is NULL, has accepted
 * and not answered, or NULL. */
const struct op *op_unanswered(const struct world *w, const struct node *n);

/* ---- oracle ---------------------------------------------------------------------------------- */

struct model_entry
{
    uint64_t term;
    uint32_t type, crc;
    uint32_t members;      /* For RAFT_CHANGE, this is the checksum without the padding. */
    uint64_t committed_in; /* The entry was first seen committed in this term. */
    uint64_t digest;       /* This is the digest of the state after the entry. */
    uint64_t op;           /* For a SET that takes effect, this is the id of the operation. */
    uint64_t rejected_op;  /* The id is here instead once the entry has been rejected. */
};

struct model_version
{
    uint64_t index, op;
};

/* The model is the history that all nodes must agree on: the committed entries, in order. */
struct model
{
    struct model_entry *v; /* v[i - 1] is entry i. */
    size_t n, capacity;
    struct kv_engine *engine; /* This fault-free engine has applied all those entries. */
    struct
    {
        struct model_version *v;
        size_t n, capacity;
    } keys[KEYS];
    uint64_t *leaders;  /* leaders[t] is the leader of term t, or 0. */
    uint64_t *resigned; /* resigned[t] is that leader once it has sent a handover message. */
    /* Bit i of witnesses[t] is set if node i was told in term t that this leader has ended. */
    uint64_t *witnesses;
    size_t n_leaders;
    /* Each session that has had a write is listed with the number of its last one. */
    struct model_session
    {
        uint64_t client, number;
    } *sessions;
    size_t n_sessions, sessions_capacity;
    uint64_t acked; /* This is the highest index acknowledged to a client. */
    /* logs[i] lists every entry seen at index i, committed or not (sim_matching.c). */
    struct named_entry **logs;
    size_t n_logs;
};

/* Opens the model's engine. */
void oracle_init(struct world *w);
/* Adds the entry @e, which a node in @term is the first to know as committed. */
void model_append(struct world *w, const struct raft_entry *e, uint64_t term);
/* Returns the model's entry @index, or NULL. */
const struct model_entry *model_at(const struct world *w, uint64_t index);
/* Returns the id of the SET whose value @key has after the entry @index, or 0. */
uint64_t model_version_at(const struct model *m, unsigned key, uint64_t index);
/* Returns the id of the SET that has written @value, or 0. */
uint64_t model_id_of(struct kv_slice value);
/* Returns the checksum of an encoded configuration: version, count, and the id, address and role of
 * each server. It skips the padding, which libraft leaves uninitialized. */
uint32_t model_members_crc(const struct raft_buffer *buf);
/* Returns the array @v, with space for one more than its @n elements of @size bytes. */
void *world_grow(void *v, size_t n, size_t *capacity, size_t size);
void oracle_node(struct node *n); /* Runs the oracles on a node, after each event at it. */
/* Call it before the clock advances by @span. That time does not count against a wrong node which
 * cannot compare digests with a majority meanwhile. */
void oracle_time_passes(struct world *w, vtime span);
/* Checks the entries that the node has newly committed, and extends the model. */
void oracle_committed(struct node *n);
/* Checks log matching for the new entries of the node's log, or for @all of them. */
void oracle_log(struct node *n, bool all);
/* Returns the node's entry @index with its data. If that is evicted, it comes from the node that was
 * first seen with it. Returns NULL if the entry is not in memory, or was never seen. */
const struct raft_entry *whole_entry(const struct node *n, uint64_t index);
/* Records that @leader has really sent a handover message for @term. */
void oracle_handover(struct world *w, uint64_t leader, uint64_t term);
/* Checks a frame in @parts pieces that @n sends, as release 0.1 if @old, against its disk. */
void oracle_message(struct node *n, bool old, uint64_t to, uint16_t type, const struct iovec *iov,
                    int parts);
/* Carries out the step `written`. */
void election_expect_write(struct world *w, uint64_t ms);
void oracle_memory(struct node *n); /* Compares the bytes in the node's engine with the model. */
/* Returns true if @leader has sent a handover message for @term. */
bool oracle_has_resigned(const struct world *w, uint64_t leader, uint64_t term);
/* Notes that the channel tells @n that the process of @peer seems to have ended. */
void oracle_gone(struct node *n, uint64_t peer);
/* Returns true if a majority of the voters that @n knows has been told so of the leader of @term. */
bool oracle_has_witnesses(const struct node *n, uint64_t term);
void oracle_op(struct op *op); /* Checks an operation that has been answered with success. */
/* Checks a write that has been answered with RGUARD_EREJECTED for the entry @index. */
void oracle_op_rejected(struct op *op, uint64_t index);
/* Checks that a node that has just started still has its durable state. */
void oracle_boot(struct node *n);
/* Records the node's current durable state in n->promise. */
void oracle_promise(struct node *n);
/* Makes the final checks of all running nodes, and of the clients' history. */
void oracle_end(struct world *w);
/* Judges a process that is ending itself, for the reason in n->why. */
void oracle_death(struct node *n);
/* Records the digest of the node's engine, which has just applied the entry @index. */
void oracle_applied(struct node *n, uint64_t index);
/* Returns true if the node, in any of its boots, has had a wrong digest at the entry @index. */
bool oracle_was_wrong(const struct node *n, uint64_t index);

/* ---- trace ----------------------------------------------------------------------------------- */

struct trace_line
{
    vtime at;
    enum event_kind kind;
    uint8_t node; /* This is the node's id, or 0 for an event at no node. */
    uint8_t role; /* This is the Raft state after the event, or 255 if the node is down. */
    uint64_t a, b, c;
    uint64_t term, last, commit;
    char note[72];
};

#define TRACE_LINES 4096

struct trace
{
    uint64_t digest, events, lines;
    struct trace_line *ring;
    char note[72]; /* The current event has added this text to its line. */
};

/* Describes the current event in the trace. The text does not enter the digest. */
void trace_note(struct world *w, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
/* Adds an event that has just been handled to the digest and the trace. */
void trace_event(struct world *w, const struct event *e);
/* Prints the last @lines events, with one column for each node. */
void trace_strip(struct world *w, FILE *to, size_t lines);
/* Prints the state of the nodes and wires, and the kinds of event that are still queued. */
void trace_pending(struct world *w, FILE *to);

/* ---- the world ------------------------------------------------------------------------------- */

enum outcome { RUN_OK = 0, RUN_CRASH = 127, RUN_LIVENESS = 128, RUN_SAFETY = 129 };

struct counters
{
    uint64_t frames, dropped, flipped, handovers, crashes, deaths, boots, refused, broken, acked,
        reads, unknown, elections, rewinds, reloads, installs, changes, forged, unavailable;
    uint64_t tolerated, rejected, fills;
    uint64_t virtual_ms, liveness_ms;
    uint64_t excused, excuses[EXCUSE_KINDS]; /* Each is 0 or 1 in one run. */
};

struct world
{
    const struct schedule *schedule;
    vtime now;
    uint64_t seq;
    struct event *heap;
    size_t n_events, heap_capacity;

    unsigned n;
    struct node nodes[MAX_NODES];
    struct wire wires[MAX_NODES][MAX_NODES];
    size_t digest_ring;   /* The nodes remember the digests of so many entries; 0 is the default. */
    bool submits;         /* The clients use submit_op(). */
    bool refusals;        /* The channels report peers whose process seems to have ended. */
    bool watched;         /* The nodes have watchdogs. */
    uint64_t marked_term; /* The last `term` step has seen this term. */
    struct packet *captured[32]; /* These handover messages are kept for replay. */
    unsigned n_captured;

    struct client clients[READER + 1]; /* The client CLIENTS runs only in the liveness phase. */
    struct op **history;
    size_t n_history, history_capacity;
    struct op *last_ok; /* This is the write of that client that has succeeded, or NULL. */

    struct bugs bugs;
    struct model model;
    struct trace trace;
    struct counters count;

    struct node *current; /* node_enter() is running this node, unless it is NULL. */
    sigjmp_buf landing;
    enum death death;

    bool liveness_phase;  /* The faults have ended, and the cluster must converge. */
    bool changing;        /* A membership change is under way. */
    bool lost;            /* More directories were lost than the cluster can tolerate. */
    bool empty_majority;  /* A majority has been empty, and may bootstrap a second cluster. */
    bool mixed;           /* Some node has run release 0.1, which cannot end a member's recovery. */
    bool errs;            /* Some node may have applied an entry wrongly. */
    uint64_t unconfirmed; /* A wrong snapshot up to this entry may have passed for confirmed. */
    uint64_t early;       /* The next new leader is to remove this node, unless it is 0. */
    vtime look;           /* Each reading of a replica's clock takes this long. */
    bool notes;           /* Events describe themselves in the trace, which is slower. */
    bool verbose;
    enum outcome outcome;
    char why[400];
    bool over;
};

/* Runs one schedule. The result is in w->outcome, w->why and w->trace.digest. */
void world_run(struct world *w, const struct schedule *s, bool verbose, bool notes);
/* Ends the run because a property does not hold. Only the first failure is kept. */
void world_fail(struct world *w, enum outcome outcome, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* Returns the node with this id, or NULL. */
struct node *world_node(struct world *w, uint64_t id);
struct node *world_leader(struct world *w); /* Returns the leader of the highest term, or NULL. */
void *world_calloc(size_t n,
                   size_t size); /* Allocates zeroed memory, and aborts if there is none. */

/* ---- a run in a process of its own ----------------------------------------------------------- */

#define RUN_SECONDS 120u /* A run that takes more real time than this counts as hung. */

struct result
{
    bool done, interrupted;
    enum outcome outcome;
    uint64_t digest, events;
    vtime ended;
    struct counters count;
    char why[400];
};

struct run_options
{
    unsigned seconds; /* This limits the run's real time; 0 means RUN_SECONDS. */
    bool verbose;     /* The run prints every event. */
    bool report;      /* The run prints its last events, and what is still pending. */
    bool quiet;       /* The run writes nothing to stderr. */
};

/* Allocates @n results that are shared with child processes. Returns NULL and sets errno on
 * failure. */
struct result *run_results(size_t n);
/* Forks a child that runs @s and fills in @out. Returns its pid, or -1. */
pid_t run_launch(const struct schedule *s, const struct run_options *o, struct result *out);
/* Records a crash or a hang in @r if the child, with this wait status, did not finish its run. */
void run_judge(struct result *r, int status);
/* Waits for a child like waitpid(). Returns 0 if SIGINT or SIGTERM comes first. */
pid_t run_ended(pid_t pid, int *status);
/* Kills the child and waits for it. */
void run_kill(pid_t pid);
/* Waits for the child and judges its run. Returns false if it never ran, or after an interrupt,
 * which kills it and sets r->interrupted. */
bool run_wait(pid_t pid, struct result *r);
/* Returns the word for @outcome in a report. */
const char *outcome_name(enum outcome outcome);

/* Removes from @s what is not needed for @failure, for at most @seconds or until an interrupt. The
 * rest fails in the same way. Progress goes to stderr if that is a terminal. Returns false after an
 * interrupt. */
bool schedule_shrink(struct schedule *s, const struct run_options *o, const struct result *failure,
                     unsigned seconds);

/* Returns the entry @index of libraft's log in memory, or NULL if it is not there. */
const struct raft_entry *log_entry(const struct raft *r, uint64_t index);
/* Returns the last index of libraft's log in memory. */
uint64_t log_last(const struct raft *r);

/* ---- disk repair
 * ------------------------------------------------------------------------------- */

enum damage {
    DAMAGE_RECORDS,   /* Some records are corrupted, from one batch on. */
    DAMAGE_HEADER,    /* The header and the table of one batch are zeroed. */
    DAMAGE_STRETCH,   /* Several batches in a row are zeroed. */
    DAMAGE_TAIL,      /* The header of the last batch is overwritten. */
    DAMAGE_META,      /* All copies of the metadata are corrupted. */
    DAMAGE_SEGMENT,   /* A segment file is deleted. */
    DAMAGE_SNAPSHOTS, /* All snapshots are corrupted. */
    DAMAGE_OWN_SHARE, /* Records that all nodes have are corrupted, different ones on each node. */
    /* Acknowledged records look torn, and the node uses RGUARD_TORN_WAIT from now on. */
    DAMAGE_TEAR,
    DAMAGE_END /* The newest segment is deleted, or is cut or zeroed from a batch on, at random. */
};

/* Runs a `damage` step. */
void step_damage(struct node *n, const struct step *s);
/* Returns true while the node's process runs a repair or a re-sync, before libraft has started. */
bool node_is_repairing(const struct node *n);
/* Notes that the node has begun a repair, and perhaps plans a power failure in it. */
void repair_begins(struct node *n);
/* Checks every outgoing frame for a second re-sync grant. Returns true for a frame that a repairing
 * node may send although it acknowledges nothing. */
bool repair_may_send(struct node *n, uint64_t to, uint16_t type, const struct iovec *iov);
/* Checks that the node may discard its log now. @forgetful says that it has lost term and vote
 * too. */
void repair_discards_log(struct node *n, bool lost_vote);
/* Tells whether @n lacks only snapshots, and a running peer has a log that reaches as far. */
bool repair_needs_no_leader(const struct node *n);
/* Removes from the node's promise the entries that it was allowed to discard. */
void repair_adjust_promise(struct node *n);

#endif
