/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_H
#define RGUARD_SIM_H

/* rguard-sim runs a whole cluster in one process. libraft, raftlog/, wal/ and the fault handler are
 * real. The engine is that of rguard-kv, or one that the seed draws (general/setup.h). The clock, the
 * network, the disks and the end of a process are simulated. README.md lists the files.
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
 *     To add a fault     add a line to STEPS, a case to sim_fault.c and a line to a generator.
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

#define MAX_FOUNDERS 7
#define MAX_NODES    8 /* One more machine can replace a member. */
#define CLIENTS      4
#define READER       (CLIENTS + 1) /* This further client only reads, from any node. */
#define FIRST_CALLER (READER + 1)  /* The progress phase has one more client for each node. */

/* The keys below this number are hot. With a setup there are MOST_KEYS, and the others are cold: they
 * are filled at first, and then get one write in COLD_ONE_IN. */
#define KEYS             8
#define COLD_ONE_IN      32u
#define LEAST_COLD_BYTES 40u

#define VALUE_BYTES 20000u
#define ID_BYTES    20u /* A value begins with so many digits, which name its write. */

#define US UINT64_C(1000)
#define MS UINT64_C(1000000)

#define SIM_SEGMENT_BYTES (64u * 1024u)
#define BLOCK_BYTES       4096u /* A lone write takes at least so many bytes of the disk. */

/* Every node has this data directory, on its own disk. */
#define SIM_DIRECTORY "sim"

/* With a setup, a snapshot is saved in slices, and sent in chunks, of so many bytes. */
#define SETUP_SLICE_BYTES 32000u
#define SETUP_CHUNK_BYTES 4000u

#define MARK_LAG (170 * MS) /* The high-water mark waits for 100 ms, and then for the disk. */

#define ELECTION_MS 150u /* This is the election timeout of a run without a setup. */

#include "guard/violation/crash.h"
#include "sim_bug.h"

/* Declares a function that the linker replaces (sim.mk), and begins the definition of its replacement. */
#define WRAP(type, name, ...)        \
    type __real_##name(__VA_ARGS__); \
    type __wrap_##name(__VA_ARGS__); \
    type __wrap_##name(__VA_ARGS__)

typedef uint64_t vtime; /* A vtime is a virtual time in nanoseconds. */
#define NEVER UINT64_MAX

#include "engine/engine.h"
#include "general/clocks.h"
#include "general/general.h"
#include "general/old_copy.h"
#include "general/setup.h"
#include "general/shared.h"

struct world;
struct node;

#include "sim_event.h"

/* ---- nodes ----------------------------------------------------------------------------------- */

enum node_state {
    NODE_DOWN,   /* The process does not run, and the supervisor may start it. */
    NODE_UP,     /* The process runs. */
    NODE_BROKEN, /* The disk is damaged beyond repair, so the node stays down. */
};

/* A node dies by the end of its process or by a power failure. */
enum death { DEATH_NONE, DEATH_END, DEATH_POWER, DEATH_KILL };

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
    unsigned boot_failures;

    /* The following fields describe the running process. */
    struct raft *raft;
    struct engine *engine;
    struct rguard_disk *files; /* Its system calls use this mount, unless it is NULL. */
    struct submitted *bodies;  /* The bodies of these queries run on their callers' threads. */
    void *sut;                 /* This is the private state of the system under test. */
    char why[256];

    /* The following fields describe the node's clock and when it can run. */
    int64_t rate_ppm; /* The node's clock runs fast by this many parts per million. */
    vtime rate_since;
    uint64_t local_at_since; /* The node's clock showed this many ns at rate_since. */
    uint64_t clock_reached;  /* It showed this many ns when the last process ended. */
    vtime paused_until;
    /* The apply of each entry after @slow_after, and up to @slow_last, takes this many ms. */
    uint64_t apply_ms, slow_after, slow_last;
    vtime
        busy; /* The loop has waited this long for its disk and its engine in the current event. */
    vtime longest_call; /* The longest call of the engine in that event has taken this long. */
    unsigned calls;     /* The engine has had so many calls that take time in that event. */
    vtime *worker; /* While a worker runs, the time of the engine's calls is added here instead. */
    vtime busy_until; /* Such waits delay the node's next event until this time. */

    /* The following fields describe the disk. */
    struct sim_disk *disk;
    vtime slow;   /* This delay is added to each asynchronous completion. */
    vtime blocks; /* Each blocking disk call takes this long. */
    vtime
        shortage; /* Opens and new writes have failed since then, for lack of descriptors and memory. */
    uint64_t shortage_clock; /* The node's clock showed this many ns at that time. */
    vtime looked;            /* This is the replica's last reading of the clock; see STEP_CLOCK. */
    uint64_t disk_random, supervisor_random;
    uint64_t crash_ops; /* The power fails after this many more disk operations; 0 means never. */
    enum sim_crash crash_how;
    vtime restart_after;
    unsigned plans; /* This counts the disk faults that have been planned so far. */
    /* The disk has returned these kinds of error to the current process. */
    struct
    {
        bool io, full, lack, unlink, link;
    } failed;
    struct log_fork *fork; /* This is a fork of the log, for stale blocks (sim_stale.c), or NULL. */
    struct
    {
        bool unjudged;  /* The node is repairing; the oracles check its durable state afterwards. */
        bool discarded; /* The node has discarded records, and must not vote as if it had them. */
        vtime discarded_at; /* It last did so at this time. */
        bool by_records; /* Peers have every record that the node lacks, so it needs no leader. */
        bool log_is_intact; /* The log is intact, and only the snapshots are damaged. */
        /* The directory has no cluster id yet, so the node cannot re-sync. */
        bool no_cluster_id;
        bool waits;         /* The node starts with RGUARD_TORN_WAIT. */
        uint64_t committed; /* This was the cluster's commit index when the repair began. */
        uint64_t permitted, permitted_in,
            /* As leader, the node last granted a re-sync to this peer, in this boot, until this
             * time on its own clock. */
            permitted_until;
    } repair;
    bool damaged; /* Faults have damaged the disk, so the node may refuse to start. */
    uint64_t
        filled_in_term; /* It has begun to receive a snapshot in this term, and has not caught up. */
    vtime filled_at;    /* That transfer began at this time. */
    vtime start_ends;   /* Its last start has kept its loop busy until this time. */
    bool has_closed_on_callers; /* Calls were under way when it was last told to stop. */
    /* It has lost its snapshots in this boot, and has not run without a repair since; or this is 0. */
    uint32_t lost_snapshots_in;
    /* This boot has followed the failed load of a member's snapshot; or this is 0. */
    uint32_t refused_in;
    bool lied;          /* The disk may have lost durable data without leaving a trace. */
    bool unlinked;      /* A segment has been deleted under the present process. */
    bool links_fail;    /* A hard link fails with EXDEV. */
    uint32_t rotted_in; /* A step has last damaged the disk in this boot, while the process ran. */
    bool is_scrubbed;   /* That process has then run for as long as a repair may take. */
    uint64_t copied_bytes; /* The engine has copied so many bytes of tables. */
    char verdict[160];     /* This says why the node is NODE_BROKEN. */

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
    uint64_t build;   /* The present process runs this build. Only 0 gives the model's results. */
    bool always_errs; /* The node applies every entry wrongly until the faults end. */
    /* It did so until the faults ended, and has not been restarted for that. */
    bool has_always_erred;
    /* After its last event the node was marked as diverged at this entry, or 0. */
    uint64_t diverged_at;
    bool on_probation;      /* It has been rolled back, and no peer has agreed with it since. */
    bool resync_asked;      /* A step has told the present process to re-sync. */
    unsigned struck;        /* This counts the memory faults injected so far. */
    unsigned silent_errors; /* So many steps have made it compute a wrong result once. */
    /* The last process has left this record of its fault, unless its magic is 0. */
    struct rguard__crash crash;
    bool met_bug;      /* A bug that repeats has struck the present process. */
    bool ends_outside; /* A thread outside the engine has crashed in the present process. */
    bool met_damage;   /* The engine of the present process has found a damaged value. */
    unsigned findings; /* The heap is to find a bug at each of these places (enum finding). */
    /* The process was last restarted in place at this time, and so often in a row. */
    vtime restarted_at;
    unsigned restarts_in_a_row;
    /* The state may have a tolerated result that no peer could judge. */
    bool unjudged_result;

    /* The following fields describe the data directory. */
    uint32_t commanded_in; /* Some node has last taken the command to found during this boot. */
    bool emptied;          /* The node has lost its durable state at some time. */
    uint64_t had;          /* The log reached this index before such a loss. */
    uint64_t foreign;      /* The directory holds this many entries of another cluster, or 0. */
    struct old_copy old_copy;

    /* The following fields serve only runs with a setup. */
    struct victim victim;
    struct sharing sharing;
    struct image image;
    struct remedies remedies;
    struct spared spared;
    struct lasting lasting;
    struct clocks clocks;
    struct following following;
    struct caller caller;
    enum typo typo;      /* The operator has mistyped this in the node's options. */
    bool was_mistyped;   /* The operator has corrected such a mistake. */
    bool is_moved;       /* The cluster knows its mistyped address, so the operator lets it join. */
    bool was_sole_voter; /* The last configuration that the node has known had no other voter. */
    bool has_trimmed_log; /* Its log may have lacked entry 1 at some time. */
    bool has_had_vote;    /* It has had its vote in a cluster that has had a leader. */
    bool is_retired;      /* The node has been replaced, and its machine is switched off. */
    bool may_be_unlisted; /* Somebody has asked for a configuration that lacks the node. */
    uint64_t
        snapshot_wanted; /* The snapshot that the program has asked for must contain this entry. */
    unsigned blocking_saves; /* The engine's snapshot() has been called so often. */
    unsigned short_saves; /* It has begun so many saves while its small disk was short of space. */

    /* The node must still have this durable state after a restart. */
    struct promise promise;
    /* run_time is a clock that stops while the node, its engine or its disk is held up. stored_at has its
     * reading for each stored entry. The high-water mark must keep up with this clock. */
    uint64_t run_time, run_time_read;
    uint64_t *stored_at;
    size_t n_stored_at;
    uint64_t handovers_seen, handover_elections_seen, rewinds_seen, reloads_seen;

    /* The oracles keep what they have seen of the node in the following fields. */
    uint64_t seen_commit, seen_applied, seen_term, seen_last;
    unsigned seen_rejections;      /* The model had so many when the state was last compared. */
    bool has_led;                  /* The node has led since its last start. */
    vtime leads_since;             /* It has last been elected at this time. */
    uint64_t backlog_when_elected; /* It then had yet to apply so many committed entries. */
    uint64_t skipped_to;    /* This is the index of the last snapshot that the node has loaded. */
    uint64_t wrong_since;   /* The state has been wrong since this entry; 0 means it is right. */
    vtime wrong_from;       /* A majority has been able to see the error since this time, or 0. */
    vtime contradicted_for; /* A right voter has been able to show the error for this long. */
    vtime wrong_at;         /* The state became wrong at this time. */
    /* This lists the node's digests since a wrong result was first injected anywhere. */
    struct digest_seen *digests;
    size_t n_digests, digests_capacity;
    uint64_t *log_terms; /* These are the terms of the entries up to seen_last. */
    size_t n_log_terms;
};

/* Runs fn(n, arg) as the node, and then the oracles. Returns false if the node is down
 * afterwards. */
bool node_enter(struct node *n, void (*fn)(struct node *n, void *arg), void *arg);
/* Ends the node's process from inside node_enter(). It does not return. */
[[noreturn]] void node_die(struct node *n);
/* Cuts the node's power or kills its process, from outside node_enter(). The supervisor starts it
 * again @after from now, or never if that is 0. */
void node_crash(struct node *n, enum death how, enum sim_crash what_remains, vtime after);
/* Shuts the node down cleanly. The supervisor starts it again @after that, or NEVER. */
void node_stop(struct node *n, vtime after);
/* Switches off the machine of a node that has been replaced. */
void node_retire(struct node *n);
/* Lets the running node's engine take @time, as it would on an average member. */
void node_spend(struct node *n, vtime time);
/* Counts a disk operation of the running node, in which its power may fail. */
void node_disk_operation(struct node *n);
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

/* Lets the library's system calls on SIM_DIRECTORY reach the disks of @w. */
void posix_init(struct world *w);
/* Closes the descriptors of a process that has ended, and releases its locks. */
void posix_node_gone(struct node *n);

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
    vtime base;         /* This is the least latency of the wire. */
    vtime last;         /* The last frame arrives at this time; later ones do not overtake it. */
    vtime delivered_at; /* The receiver's replica was last given a frame at this time. */
    uint64_t random;
    /* The wire carries these frames, one after the other, if its bandwidth is limited. */
    struct passage
    {
        vtime begins, ends;
    } passages[16];
    unsigned n_passages;
    /* The following fields describe the connection, as its sender and its receiver see it. */
    uint64_t number; /* This numbers the sender's latest attempt to connect. */
    bool up;
    vtime up_since, pause; /* The last quick redial has waited for @pause. */
    bool refused;      /* The last attempt was refused, and the receiver has not called since. */
    uint64_t accepted; /* This is the number of the last attempt that the receiver accepted. */
    uint32_t in_boot;  /* The receiver accepted it in this boot; 0 means that it is closed. */
    uint64_t nonce;    /* The HELLO on the accepted connection had this nonce; 0 means none yet. */
    uint64_t last_nonce; /* This copy of the nonce outlasts the connection. */
    char announced[32];
    char dialed[32]; /* The sender takes this for the receiver's address. */
};

struct packet
{
    uint64_t from, to, number; /* number names the connection. */
    vtime sent;                /* The event in which a frame was sent began at this time. */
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
/* Returns how many bytes have arrived of a frame that is on the wire @x. */
size_t net_arriving(const struct world *w, const struct wire *x);
/* Puts the handover messages that the node has passed to send(2) on the wires. */
void net_collect_handovers(struct node *n);
/* Carries the keepalives that the node has just sent. */
void net_collect_keepalives(struct node *n);
/* Replays a recorded handover message to the node @to. */
void net_forge(struct world *w, uint64_t to, uint64_t which);
/* Closes the connections of a process that has ended, as its kernel would. */
void net_node_gone(struct node *n);
/* Has the kernels of @a and @b end their connections after a while, because the link or a machine is gone for good. */
void net_path_dies(struct node *a, struct node *b);
/* Resets the connections of two nodes that have both lost the other's HELLO, which TCP would have sent again. */
void net_reset_stalled(struct world *w);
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
/* Gives the node a query of a tool, inside node_enter(). Returns the length of the @answer. */
size_t channel_query(struct node *n, const uint8_t *body, size_t len, uint8_t *answer);
/* Returns the address at which the node listens, or NULL if it does not. */
const char *channel_address(const struct node *n);
/* Writes the names of the node's armed timers into @text. */
void channel_describe(const struct node *n, char *text, size_t cap);

#include "sim_schedule.h"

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
    size_t len; /* The value of a SET has this many bytes. */
    enum op_kind kind;
    enum op_state state;
    struct node *node; /* The client sent the operation to this node. */
    vtime invoked, ended;
    /* This is the highest index acknowledged to any client before the invocation. */
    uint64_t floor;
    /* This is the entry of a SET, or the applied index at which a GET was answered. */
    uint64_t index;
    uint64_t value; /* A GET found the value of the SET with this id, or none if it is 0. */
    bool
        has_value; /* A body has read @value on its caller's thread, some time before the answer. */
    uint64_t hint; /* The node named this id as the leader. */
    bool tried;    /* The operation has reached a running node. */
    bool retried;  /* Another operation has tried this write again. */
    bool settled;  /* The answer holds for all tries of the write, so none follows. */
    /* The node has accepted the operation in this boot and owes an answer; otherwise this is 0. */
    uint32_t owed_in;
};

struct client
{
    uint64_t target; /* The client sends its next operation to this node. */
    struct op *waits;
    uint64_t random;
    uint64_t session;       /* This is the client's id from rguard_register_client(), or 0. */
    enum op_kind last_kind; /* A caller's last call was of this kind. */
    struct op *doubt;       /* The client retries this write, whose outcome it does not know. */
};

/* A call of the progress phase has a deadline of so many election timeouts. */
#define CALLER_TIMEOUTS 10u

/* Gives @op to the node as a request of a service. Returns 0 if op_done() will follow. */
int submit_op(struct node *n, struct op *op, const void *cmd, size_t len);
/* Notes the recovery state of @n in the bodies that run on it. */
void bodies_see_state(struct node *n);
/* Lets some of the bodies that run on @n see the commit that its engine has just made, and end. */
void bodies_see_commit(struct node *n);
/* Ends all bodies of the @node, whose loop waits for them. */
void bodies_end(void *node);
/* Fails the run if a body runs on @n, which is about to do @what to its state. */
void bodies_judge(struct node *n, const char *what);
/* Seeds the clients, and starts those of the fault phase. */
void clients_start(struct world *w);
void clients_start_liveness(struct world *w); /* Starts the extra client of the liveness phase. */
void clients_start_caller(struct node *n);    /* Starts the node's client of the progress phase. */
/* Tells the callers who wait for @n that its process has ended. */
void clients_node_gone(struct node *n);
/* Returns the write that has given the cold key @key its value in a cluster's first state. */
const struct op *client_first_value(struct world *w, unsigned key);
/* Fills @value with what the SET @op writes. Returns its length, at most VALUE_BYTES. */
size_t client_value(const struct op *op, char *value);
/* Returns the command of the SET @op, which has *@size bytes. The caller frees it. */
void *client_command(const struct op *op, size_t *size);
/* The system under test calls this, inside node_enter(), to complete an operation. */
void op_done(struct op *op, int status, uint64_t index);
/* Returns an operation that the running process of @n, or of any node if that is NULL, has accepted
 * and not answered, or NULL. */
const struct op *op_unanswered(const struct world *w, const struct node *n);

#include "sim_oracle.h"
#include "sim_rules.h"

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
    uint64_t shared_restarts; /* Bugs that all members share have ended so many processes. */
    uint64_t virtual_ms, liveness_ms;
    /* Each of the following is 0 or 1 in one run. It has a setup, its calls were held to their bound for
     * a while, or that bound was waived for each reason. */
    uint64_t drawn, bounded, waivers[WAIVERS];
    uint64_t default_path; /* This is 1 in a run for which options_are_default(). */
    uint64_t excused, excuses[EXCUSE_KINDS]; /* These are 0 or 1 in one run too. */
};

struct world
{
    const struct schedule *schedule;
    vtime now;
    uint64_t seq;
    struct event *heap;
    size_t n_events, heap_capacity;
    volatile uint64_t taken; /* So many events have left the queue. A signal handler reads this. */
    uint64_t most_events;    /* The run fails if it takes more. */

    vtime election, heartbeat; /* These are the nodes' election timeout and heartbeat interval. */

    unsigned n; /* This counts the founders, and the machines that have been added since. */
    struct node nodes[MAX_NODES];
    struct wire wires[MAX_NODES][MAX_NODES];
    size_t digest_ring;   /* The nodes remember the digests of so many entries; 0 is the default. */
    bool submits;         /* The clients use submit_op(). */
    bool refusals;        /* The channels report peers whose process seems to have ended. */
    bool watched;         /* The nodes have watchdogs. */
    uint64_t marked_term; /* The last `term` step has seen this term. */
    struct packet *captured[32]; /* These handover messages are kept for replay. */
    unsigned n_captured;

    /* The client CLIENTS runs only in the liveness phase. */
    struct client clients[FIRST_CALLER + MAX_NODES];
    unsigned keys;       /* The clients use so many keys. */
    unsigned cold_bytes; /* They give a cold key so many bytes more than LEAST_COLD_BYTES. */
    struct op **history;
    size_t n_history, history_capacity;
    struct op *last_ok; /* This is the write of that client that has succeeded, or NULL. */

    struct bugs bugs;
    struct shared_bugs shared;
    struct damage_to_state damage;
    struct cluster_time time;
    struct task task;
    struct model model;
    struct trace trace;
    struct counters count;

    struct node *current; /* node_enter() is running this node, unless it is NULL. */
    sigjmp_buf landing;
    enum death death;

    vtime
        redialed_at; /* By this time each connection that a cut has held up in the fault phase is tried again. */
    bool liveness_phase;   /* The faults have ended, and the cluster must converge. */
    bool has_begun_trials; /* The cluster has recovered from them, and meets its trials. */
    unsigned preferences;  /* A leader has handed over to a preferred member so often. */
    unsigned
        alarms; /* The nodes have logged so many errors, and their processes have ended so often. */
    bool is_ending;        /* The callers of the progress phase make no further call. */
    bool is_mistyped;      /* The operator has mistyped some node's list of peers. */
    bool changing;         /* A membership change is under way. */
    bool lost;             /* More directories were lost than the cluster can tolerate. */
    bool empty_majority;   /* A majority has been empty, and may bootstrap a second cluster. */
    bool has_old_copy;     /* Some node's log was put back from an old copy. */
    bool has_forked;       /* That has led to a second history (general/old_copy.h). */
    bool began_without_id; /* The first directories had no cluster id. */
    bool errs;             /* Some node may have applied an entry wrongly. */
    /* The last leader was elected at this time, for this term. */
    vtime elected_at;
    uint64_t elected_term;
    /* At this time, a candidate last challenged a leader that had led for less time than one entry takes to apply. */
    vtime late_candidate_at;
    /* So many leaders have had a small disk that was full, the last of them in this term. */
    unsigned full_leaders;
    uint64_t full_term;
    vtime fills_at;       /* A write was last made to fill or resize a cold key at this time. */
    uint64_t unconfirmed; /* A wrong snapshot up to this entry may have passed for confirmed. */
    uint64_t early;       /* The next new leader is to remove this node, unless it is 0. */
    vtime look;           /* Each reading of a replica's clock takes this long. */
    bool notes;           /* Events describe themselves in the trace, which is slower. */
    bool verbose;
    enum outcome outcome;
    char why[400];
    bool over;
};

struct run_options;

/* Runs one schedule. The result is in w->outcome, w->why and w->trace.digest. */
void world_run(struct world *w, const struct schedule *s, const struct run_options *o);
/* Ends the pause of @n early. The events that have waited for its end happen now. */
void world_resume(struct node *n);
/* Freezes the process of the node @n until the time @until. That replaces any pause that is under way. */
void world_pause(struct node *n, vtime until);
/* Runs the events up to the time @end. */
void world_run_until(struct world *w, vtime end);
/* Runs until every accepted operation is answered, and fails the run if that takes past @limit. */
void world_await_answers(struct world *w, vtime limit);
/* Adds a machine with an empty disk, and starts it. */
struct node *world_add_node(struct world *w);
/* Returns true if the replicas compare their digests. */
bool world_compares_digests(const struct world *w);
/* Ends the run because a property does not hold. Only the first failure is kept. */
void world_fail(struct world *w, enum outcome outcome, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
/* Returns the node with this id, or NULL. */
struct node *world_node(struct world *w, uint64_t id);
struct node *world_leader(struct world *w); /* Returns the leader of the highest term, or NULL. */
void *world_calloc(size_t n,
                   size_t size); /* Allocates zeroed memory, and aborts if there is none. */

/* ---- a run in a process of its own ----------------------------------------------------------- */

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
    uint64_t most_events; /* The run fails if it takes more events from its queue. */
    bool verbose;         /* The run prints every event. */
    bool report;          /* The run prints its last events, and what is still pending. */
    bool quiet;           /* The run writes nothing to stderr. */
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
/* Tells whether @n waits for its damaged files to be repaired, and no running peer has a log as up to date as its own. */
bool repair_has_longest_log(const struct node *n);
/* Removes from the node's promise the entries that it was allowed to discard. */
void repair_adjust_promise(struct node *n);

#endif
