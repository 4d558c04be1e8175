/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_H
#define RGUARD_SIM_H

/* rguard-sim: a cluster in one process. Real libraft, real raftlog/, real wal/ on disk_sim, the real
 * kv engine in real guarded arenas with the real trap; virtual are the clock, the network, the disk
 * and death. This header is the manual.
 *
 *     sim_main.c      command line, many seeds, summary
 *     sim_run.c       one run, in a process of its own
 *     sim_shrink.c    the shortest schedule that still fails
 *     sim_world.c     the world: clock, event queue, one run from beginning to end
 *     sim_node.c      life cycle of a node: boot, crash, death, close, the supervisor
 *     sim_guarded.c   what runs in a node: rguard_replica behind struct rguard_seams
 *     sim_bare*.c     what else can: stock libraft, to find what raftlog takes away
 *     sim_mount.c     a node's disk: disk_sim with latency and a clock
 *     sim_watch.c     the watcher of each node
 *     sim_net.c       the network: connections, frames, notices and what becomes of them
 *     sim_channel.c   the replica's end of it: struct rguard_channel_ops
 *     sim_schedule.c  steps of the fault schedule: generated, printed, read back
 *     sim_profile.c   generators that aim at one kind of defect
 *     sim_fault.c     doing them, and undoing everything for the liveness phase
 *     sim_stale.c     blocks of another future of a log, behind its end
 *     sim_member.c    directories that are emptied or another cluster's; other releases
 *     sim_client.c    clients and their history
 *     sim_oracle.c    what must hold after every event, and at the end
 *     sim_matching.c  one entry for an index and a term, in all logs
 *     sim_death.c     whether a process that ends itself had a cause
 *     sim_excuse.c    what the oracles accept and the faults spare, by name
 *     sim_trace.c     the digest of a run, its last events, what is pending
 *
 * ONE SEED DECIDES EVERYTHING. Nothing here reads a clock, an address, a hash of an address or the
 * environment (RGUARD_TEST_OFF excepted). Chance comes from streams that are forked from the seed,
 * one for each purpose and owner, so that taking one step out of a schedule leaves the other choices
 * as they are, as far as the run itself does. Two draws never stand in one expression: compilers
 * disagree about their order.
 *
 * ONE EVENT AT A TIME. An event has a virtual time and a number; the queue is ordered by both. What
 * happens at a node happens inside node_enter(): that is where death lands (a replica that ends its
 * process, or a power failure in the middle of a disk operation, comes back there by siglongjmp),
 * where its engine failpoint is armed, and after which its notices are collected and the oracle
 * looks at it. Events for a node that is paused wait; those for an earlier boot of it are dropped.
 *
 * A DEAD NODE'S MEMORY is abandoned: its struct raft, its replica, its log handle. One process runs
 * one seed, so nothing adds up. What is not memory (arenas, hooks) is given back.
 *
 * TO ADD A FAULT: a line in STEPS, a case in sim_fault.c, a line in the generator.
 * TO ADD AN ORACLE: oracle_node() runs after every event at a node, oracle_end() at the end;
 * world_fail() says what went wrong and ends the run.
 * TO ACCEPT A LIMIT: state it in the manual, add a line to EXCUSES, and ask excused().
 * ANOTHER SYSTEM UNDER TEST: a struct system (see there). */

#include "disk_sim.h"
#include "raftlog/libraft/access.h"
#include "random.h"
#include "sim_excuse.h"

#include <raft.h>
#include <raftguard/channel.h>
#include <raftguard/error.h>
#include <setjmp.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

#include "examples/kv/arena/engine.h"

#if defined(__SANITIZE_ADDRESS__)
#define SIM_ASAN
#elif defined(__has_feature)
#if __has_feature(address_sanitizer)
#define SIM_ASAN
#endif
#endif

#define MAX_NODES 7
#define CLIENTS   4
#define KEYS      8

#define VALUE_BYTES 20000u

#define US UINT64_C(1000)
#define MS UINT64_C(1000000)

#define SIM_SEGMENT_BYTES (64u * 1024u)

#define ELECTION_MS  150u
#define HEARTBEAT_MS 15u

typedef uint64_t vtime; /* virtual nanoseconds */

struct world;
struct node;

/* ---- events ------------------------------------------------------------------------------------ */

/* name, text in a trace. Each has a handler, on_<name>(), in the table in sim_world.c. */
#define EVENTS(X)                                                      \
    X(TIMER, timer)     /* a = enum rguard_timer, b = its number */    \
    X(FRAME, frame)     /* p = struct packet */                        \
    X(NOTICE, notice)   /* p = struct packet */                        \
    X(CONNECT, connect) /* a = from, b = connection */                 \
    X(LINK, link)       /* a = to, b = connection, c = 1: up */        \
    X(HANGUP, hangup)   /* a = from, b = connection */                 \
    X(RETRY, retry)     /* a = to, b = connection */                   \
    X(SENT, sent)       /* p = struct channel: what it has sent */     \
    X(DISK, disk)       /* something may be complete */                \
    X(WORK, work)       /* p = struct work; c = 1: it is done */       \
    X(CLOSED, closed)   /* the channel has been closed */              \
    X(BOOT, boot)       /* the supervisor starts the process */        \
    X(CALL, call)       /* p = struct op, arrives at the node */       \
    X(REPLY, reply)     /* p = struct op, a = client */                \
    X(CLIENT, client)   /* a = client, b = op it waits for */          \
    X(STEP, step)       /* a = index into the schedule */              \
    X(LED, led)         /* a = ms since a step asked for a leader */   \
    X(STALL, stall)     /* a = node, b = its boot: patience is over */ \
    X(RESUME, resume)   /* a = ms that its loop has hung */            \
    X(CHANGED, changed) /* a membership change ended, for a trace */   \
    X(EARLY, early)     /* a = node that a new leader is to remove, b = how often it was asked */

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
    struct node *node; /* NULL: of the world */
    uint32_t boot;     /* of the node; 0: of any */
    uint64_t a, b, c;
    void *p; /* the handler's */
};

/* Adds an event at @at (not before now). @node NULL: of the world. It belongs to the present boot
 * of the node, unless it is one of those that outlive it (FRAME, NOTICE, CONNECT, HANGUP, BOOT,
 * CALL). Returns a pointer that is valid until the next call, to fill in more. */
struct event *world_at(struct world *w, vtime at, enum event_kind kind, struct node *node);

/* ---- the system under test --------------------------------------------------------------------- */

struct op;

struct promise
{
    uint64_t last, last_term; /* of the log */
    uint64_t term, vote;
};

/* What runs in a node. All but boot() and drop() are called inside node_enter(), on a node that is
 * up. The oracle reads node->raft and node->engine itself. */
struct system
{
    const char *name;
    size_t envelope; /* bytes before the engine's command in a log entry */
    /* Opens what is on the node's disk and starts: sets node->raft, node->engine. On failure
     * node->why explains. Inside node_enter(). */
    int (*boot)(struct node *n);
    /* The process is gone: gives back what is not memory. Outside. */
    void (*drop)(struct node *n);
    /* Clean end; calls node_closed(). */
    void (*close)(struct node *n);
    /* 0: op_done() will be called, unless the node dies; else a negative error. */
    int (*propose)(struct node *n, struct op *op, const void *cmd, size_t len);
    int (*read)(struct node *n, struct op *op);
    int (*handover)(struct node *n);
    /* As rguard_members_change(). NULL: there are only libraft's calls. */
    void (*change)(struct node *n, int kind, uint64_t id, uint64_t by);
    /* Looks for memory that changed although nobody wrote it; RGUARD_EVIOLATION: there was some. NULL:
     * it has no eyes for that. */
    int (*scrub)(struct node *n);
    /* rguard__resync(). NULL: it does not heal. */
    void (*resync)(struct node *n, void *unused);
    /* Whom it sends its clients to; 0: it does not know. */
    uint64_t (*leader)(const struct node *n);
    /* Invariants of its own, after every event. */
    void (*check)(struct node *n);
    /* May this node acknowledge now? */
    bool (*may_ack)(const struct node *n);
    /* Does it vote? One that has forgotten something does not, until it is whole. NULL: always. */
    bool (*votes)(const struct node *n);
    /* What this node has promised to remember, and nobody may find missing when it starts again. */
    void (*promised)(const struct node *n, struct promise *p);
    /* Who says in this datagram that it leads which term no more? */
    bool (*notice)(const uint8_t *bytes, size_t len, uint64_t *leader, uint64_t *term);
    /* Datagrams that it has sent so far. */
    uint64_t (*notices)(const struct node *n);
    /* One word about its state, for traces: "serving", "contained". */
    const char *(*state)(const struct node *n);
};

extern const struct system system_guarded, system_bare;

/* ---- nodes ------------------------------------------------------------------------------------- */

enum node_state {
    NODE_DOWN,   /* the supervisor will start it */
    NODE_UP,     /* the process runs */
    NODE_BROKEN, /* its disk is damaged beyond what it may repair: stays down */
};

enum death { DEATH_NONE, DEATH_END, DEATH_POWER }; /* process ended, machine's power failed */

struct channel;
struct mount_sim;
struct other;

struct digest_seen
{
    uint64_t index, digest;
};

struct node
{
    struct world *w;
    uint64_t id; /* 1..n */
    char address[32], announce[32];
    enum node_state state;
    uint32_t boot; /* number of this life, from 1 */
    bool booting;
    unsigned crashes, boot_failures;

    /* What runs. */
    struct raft *raft;
    struct kv_engine *engine;
    void *sut; /* the system's */
    char why[256];

    /* Clock and schedule. */
    int64_t rate_ppm; /* clock runs faster by so much */
    vtime rate_since;
    uint64_t local_at_since; /* nanoseconds on its clock */
    vtime paused_until;
    vtime busy;       /* so long it has waited for its disk in the present event */
    vtime busy_until; /* and since then for the next one */

    /* Disk. */
    struct sim_disk *disk;
    vtime slow;   /* added to each completion */
    vtime blocks; /* what a call takes that waits for the disk */
    bool lacks;   /* descriptors, and memory to begin a write */
    vtime looked; /* at the clock; see STEP_CLOCK */
    uint64_t disk_random, supervisor_random;
    uint64_t crash_ops; /* power fails at the so-many-th operation; 0: never */
    enum sim_crash crash_how;
    vtime restart_after;
    unsigned plans; /* of faults, so far */
    struct
    {
        bool io, full, lack, unlink;
    } failed;            /* The errors that the disk has returned to the present process. */
    struct other *other; /* another future of its log; NULL: none */
    struct
    {
        bool unjudged;      /* it heals, and what it has kept is looked at afterwards */
        bool gave_up;       /* records, and may not vote as if it had them */
        bool by_records;    /* peers have all that it misses: it needs no leader */
        bool log_is_whole;  /* It lacks only its snapshots. */
        bool nameless;      /* a directory of the first release: it does not re-sync */
        bool waits;         /* RGUARD_TORN_WAIT */
        uint64_t committed; /* when it began */
        uint64_t permitted, permitted_in,
            permitted_until; /* as a leader: whom, its boot, its clock */
    } heal;
    bool hurt;     /* faults have damaged its disk: it may refuse to start */
    bool lied;     /* not only at rest: what it called durable may be gone without a trace */
    unsigned lies; /* How many writes its disk was told to lose. An ignored sync counts as two. */
    bool unlinked; /* A segment has been deleted under the present process. */
    char verdict[160]; /* of the last opening that failed */

    /* Network. */
    struct channel *channel;
    int notice_fds[MAX_NODES][2]; /* to each peer; -1: not made yet */
    uint64_t random;              /* libraft's */

    /* Memory. */
    const char *failpoint; /* armed during its events until it strikes; NULL: none */
    char program[32];
    uint64_t fired_before;
    bool erred;        /* Its present state may be wrong by an error of its own. */
    bool always_errs;  /* It errs in every entry, until the faults end. */
    uint64_t outvoted; /* The entry at which it is outvoted, as of its last event, or 0. */
    bool note_failed;  /* Its disk may have refused the note that it is outvoted. */
    bool on_probation; /* It has been rolled back, and no peer has agreed with it since. */
    bool resync_asked; /* A step has told the present process to re-sync. */
    unsigned struck;   /* faults of its memory, so far */

    /* Its directory, and what runs on it. */
    bool old;         /* the first release */
    bool emptied;     /* it has lost what it had promised, once */
    uint64_t had;     /* entries that it had stored before */
    uint64_t foreign; /* entries of another cluster that it has instead; 0: none */

    /* What it has promised: compared when it starts again. */
    struct promise promise;
    /* Its clock, stopped while it or its disk is held up, and the readings at which it stored each
     * entry. The high-water mark must keep up with this clock. */
    uint64_t run_time, run_time_read;
    uint64_t *stored_at;
    size_t n_stored_at;
    uint64_t notices_seen, noticed_seen, rewinds_seen, reloads_seen;

    /* The oracle's. */
    uint64_t seen_commit, seen_applied, seen_term, seen_last;
    bool has_led;         /* It has led in its present life. */
    uint64_t skipped_to;  /* the last snapshot that it has loaded */
    uint64_t wrong_since; /* entry; 0: its content is right */
    vtime wrong_from;
    vtime wrong_at;              /* When its content became wrong. */
    struct digest_seen *digests; /* Every digest that it has had since somebody was made to err. */
    size_t n_digests, digests_capacity;
    uint64_t *log_terms; /* of the entries up to seen_last */
    size_t n_log_terms;
    int seen_state;
};

/* Runs fn(n, arg) as the node. Returns false when the node died of it. */
bool node_enter(struct node *n, void (*fn)(struct node *n, void *arg), void *arg);
/* From inside: the process ends (rung R3). Does not return. */
_Noreturn void node_die(struct node *n);
/* The power fails, or the process is killed; @after: when the supervisor starts it again, counted
 * from now; 0: not. Not from inside. */
void node_crash(struct node *n, enum death how, enum sim_crash what_remains, vtime after);
void node_failpoint(struct node *n, bool on); /* around what is not the node's, inside its event */
void node_boot(struct node *n);
void node_closed(struct node *n); /* by system->close() */
void node_break(struct node *n, const char *why);
uint64_t node_clock(const struct node *n); /* nanoseconds on its own clock */
void node_set_rate(struct node *n, int64_t ppm);
vtime node_due(const struct node *n, uint64_t local_ns); /* when so much has passed on it */
vtime node_free(const struct node *n);                   /* when it can turn to the next event */

static inline bool node_up(const struct node *n)
{
    return n->state == NODE_UP;
}

/* ---- disk -------------------------------------------------------------------------------------- */

/* Mounts the node's disk, with latency and clock. @log: completions call the channel's readable(). */
int node_mount(struct node *n, bool log, struct rguard_disk **out);

/* Notes in n->failed that an operation of the disk has returned @status. */
void node_disk_status(struct node *n, int64_t status);

/* From now on blocks of another future of the log will be behind its end, whenever it is opened. */
void stale_part(struct node *n, uint64_t chance);
void stale_lay(struct node *n, bool away); /* before a boot, and after it */

/* ---- network ----------------------------------------------------------------------------------- */

struct fates /* per 10,000 frames, and time added */
{
    uint32_t drop, duplicate, reorder, flip;
    vtime delay;
};

struct wire /* from one node to another */
{
    bool cut;
    struct fates fates;
    vtime base; /* latency of this pair */
    vtime last; /* arrival of the last frame: those behind it do not overtake */
    uint64_t random;
    /* The connection, as its sender and its receiver see it. */
    uint64_t number; /* of the last attempt */
    bool up;
    uint64_t accepted;   /* number of the last one that the receiver has accepted */
    uint32_t in_boot;    /* boot of the receiver that did; 0: it is closed */
    uint64_t nonce;      /* by HELLO, on the accepted connection; 0: none yet */
    uint64_t last_nonce; /* outlasts the connection */
    char announced[32];
};

struct packet
{
    uint64_t from, to, number; /* of the connection */
    size_t len;
    uint8_t bytes[];
};

struct wire *net_wire(struct world *w, uint64_t from, uint64_t to);
void net_init(struct world *w);
void net_connect(struct node *n, uint64_t to);
void net_send(struct node *n, uint64_t to, struct packet *p);
void net_collect_notices(struct node *n);                     /* what the node has send()t */
void net_forge(struct world *w, uint64_t to, uint64_t which); /* an old notice again */
void net_node_gone(struct node *n);                           /* its connections break */
int channel_open(struct node *n, const struct rguard_channel_config *config,
                 struct rguard_channel **out);
void channel_readable(struct node *n);
void channel_link(struct node *n, uint64_t peer, bool up);
void channel_frame(struct node *n, struct packet *p);
void channel_notice(struct node *n, const struct packet *p);
void channel_describe(const struct node *n, char *text, size_t cap); /* timers that are armed */

/* ---- schedule ---------------------------------------------------------------------------------- */

/* name, number of arguments, meaning. The node comes first, where there is one; 0: whoever leads at
 * that moment, for those marked with a star. */
#define STEPS(X)                                                                                   \
    X(CRASH, "crash", 3)       /* node*, enum sim_crash, restart ms: power fails */                \
    X(CRASH_AT, "crash_at", 4) /* node*, disk operations from now, enum sim_crash, restart */      \
    X(KILL, "kill", 2)         /* node*, restart ms */                                             \
    X(STOP, "stop", 2)         /* node*, restart ms: clean end */                                  \
    X(PAUSE, "pause", 2)       /* node*, ms */                                                     \
    X(WATCH, "watch", 0)       /* from now on every node has a watcher */                          \
    X(HANG, "hang", 2)         /* node*, ms: a pause of the loop alone, which a watcher sees */    \
    X(TERM, "term", 2) /* least, most: by which the term has risen since the last such step */     \
    X(RATE, "rate", 2) /* node, 1000000 + ppm */                                                   \
    X(SLOW, "slow", 2) /* node*, us on each completion; node 0 us 0: nobody */                     \
    X(DISK, "disk", 4) /* node*, enum sim_op, enum sim_fault_kind, skip */                         \
    X(FULL, "full", 2) /* node, bytes left; 0: room again */                                       \
    X(ROT, "rot", 2)   /* node, chance: one bit of its log, at rest */                             \
    X(UNREADABLE, "unreadable", 2) /* node, chance: one sector of its log */                       \
    X(STALE, "stale", 2) /* node, chance: blocks of another epoch will be behind the end */        \
    X(CUT, "cut", 2)     /* from, to */                                                            \
    X(HEAL, "heal", 2)   /* from, to; 0 0: everything */                                           \
    X(PARTITION, "partition", 1) /* bit set of nodes against the others; bit 0: turn the         \
                                    * leader's bit over */ \
    X(NET, "net", 7)             /* from, to (0 0: all), drop, duplicate, reorder, flip, us */     \
    X(MEMORY, "memory", 2) /* node*, 0 overrun 1 double free 2 rollback 3 canary 4 twice, or  \
                                  * 5: it applies an entry wrongly, and cannot know; 6: all */    \
    X(FLIP, "flip", 2)     /* node*, chance: one bit of a value; the scrubber comes by */          \
    X(HANDOVER, "handover", 0) /* whoever leads */                                                 \
    X(FORGE, "forge", 2)       /* node, which of the captured notices */                           \
    X(REMOVE, "remove", 1)     /* node, unless it leads; 0: the leader itself */                   \
    X(ADD, "add", 1)           /* node: spare, then voter; 0: everybody who is not */              \
    X(LEADER, "leader", 1)     /* ms: by then somebody leads, or the run has failed */             \
    X(BLOCK, "block", 2)       /* node*, us that a call takes which waits for the disk */          \
    X(ROLE, "role", 2)         /* node*, 0 standby 1 voter 2 spare */                              \
    X(CLOCK, "clock", 1)       /* us that pass whenever a replica looks at its clock */            \
    X(EARLY, "early", 1)       /* node: the next new leader removes it as soon as it may */        \
    X(EMPTY, "empty", 2)       /* node*, restart ms: its directory is gone */                      \
    X(LOSE, "lose", 2)         /* bit set of nodes, restart ms: all of theirs */                   \
    X(FOREIGN, "foreign", 3)   /* node, 0 with an id 1 without, restart ms: another cluster's */   \
    X(CUT_LOG, "cut_log", 2)   /* node, restart ms: a log that is refused is cut */                \
    X(RELEASE, "release", 2)   /* node, 1 the first one 0 this one: it is started on that */       \
    X(MEMBER, "member", 3)     /* node*, enum rguard_change_kind, by: through raftguard's call */  \
    X(DAMAGE, "damage", 4)     /* node*, enum damage, chance, restart ms (0: it runs on) */        \
    X(RESYNC, "resync", 1)     /* node*: it asks for one, as if its state were wrong */            \
    X(LACK, "lack", 2)         /* node*, 1 no descriptor and no memory for its disk 0 again */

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
    bool beyond; /* exceeds the fault budget: unavailable is allowed, unsafe is not */
    vtime end;   /* of the fault phase */
    /* Of snapshots, in entries; threshold 0: they go by size, and trailing is the room in KiB. */
    unsigned threshold, trailing;
    unsigned think_us;        /* of clients between two operations */
    unsigned images, digests; /* entries between two, of a replica; 0: none, every 1024 */
    struct step *steps;       /* in order of time */
    size_t n, capacity;
};

/* Everything is made from the seed. @nodes 0: by the seed. */
void schedule_generate(struct schedule *s, uint64_t seed, unsigned nodes, bool faults);
/* The same for one purpose: few faults, at the moments where they hurt (sim_profile.c). -1: no such
 * profile. */
int schedule_profile(struct schedule *s, const char *profile, uint64_t seed, unsigned nodes);
void profile_list(FILE *to);
void schedule_add(struct schedule *s, const struct step *step);
void schedule_sort(struct schedule *s);
void schedule_free(struct schedule *s);
void schedule_print(const struct schedule *s, FILE *to);
/* 0, or -1 with @why. */
int schedule_read(struct schedule *s, FILE *from, char *why, size_t cap);
bool schedule_sane(const struct schedule *s, const struct step *x); /* its arguments make sense */
void step_text(const struct step *s, char *text, size_t cap);

void member_step(struct world *w, struct node *n, const struct step *s);
void member_prepare(struct node *n); /* before a boot */
void member_foreign(struct node *n); /* after each event at one */
/* False: @s is no step of sim_watch.c. */
bool watch_step(struct world *w, struct node *n, const struct step *s);
void watch_tell(struct node *n);
void step_do(struct world *w, const struct step *s);
void world_mend_engines(struct world *w); /* those that are poisoned start again */
void world_heal(struct world *w);         /* no fault is left; every node that may run is started */

/* ---- clients ----------------------------------------------------------------------------------- */

enum op_kind { OP_SET, OP_GET };
enum op_state {
    OP_PENDING, /* nobody knows, and perhaps nobody ever will */
    OP_OK,
    OP_FAILED /* certainly had no effect */
};

struct op
{
    uint64_t id; /* never used twice; the value of a SET begins with it */
    unsigned client, key;
    enum op_kind kind;
    enum op_state state;
    struct node *node; /* where it was sent */
    vtime invoked, ended;
    uint64_t floor; /* highest index acknowledged to anybody before it was invoked */
    uint64_t index; /* SET: of the entry; GET: applied when it was answered */
    uint64_t value; /* GET: id that was found, 0: none */
    uint64_t hint;  /* who leads, as the node said */
    bool tried;     /* the node has accepted it */
};

struct client
{
    uint64_t target; /* id it asks next */
    struct op *waits;
    uint64_t random;
};

void clients_start(struct world *w);
void clients_heal(struct world *w); /* the last one begins to ask */
/* What the SET of that id writes: at most VALUE_BYTES. */
size_t client_value(uint64_t op, unsigned key, char *value);
void op_done(struct op *op, int status, uint64_t index); /* by the system, inside a node */

/* ---- oracle ------------------------------------------------------------------------------------ */

struct model_entry
{
    uint64_t term;
    uint32_t type, crc;
    uint32_t members;      /* RAFT_CHANGE: checksum without the padding */
    uint64_t committed_in; /* term */
    uint64_t digest;       /* of the state after it */
    uint64_t op;           /* SET: id */
};

struct model_version
{
    uint64_t index, op;
};

/* What everybody agrees on: the committed entries, in order. */
struct model
{
    struct model_entry *v; /* v[i - 1] is entry i */
    size_t n, capacity;
    struct kv_engine *engine; /* the state after them, computed alone */
    struct
    {
        struct model_version *v;
        size_t n, capacity;
    } keys[KEYS];
    uint64_t *leaders; /* of each term */
    uint64_t *noticed; /* and if it has said that it leads no more */
    size_t n_leaders;
    uint64_t acked;            /* highest index acknowledged */
    struct named_entry **logs; /* by index, committed or not (sim_matching.c) */
    size_t n_logs;
};

void oracle_init(struct world *w);
void oracle_node(struct node *n); /* after each event at it */
void oracle_committed(struct node *n);
void oracle_log(struct node *n, bool all); /* log matching: what is new in its log, or all of it */
void oracle_notice(struct world *w, uint64_t leader, uint64_t term); /* it has really sent one */
void oracle_memory(struct node *n); /* the bytes that reads would return */
bool oracle_noticed(const struct world *w, uint64_t leader, uint64_t term);
void oracle_op(struct op *op);    /* it was answered with success */
void oracle_boot(struct node *n); /* it has started: what it promised is there */
void oracle_promise(struct node *n);
void oracle_end(struct world *w);
/* Judges a process that is ending itself, for the reason in n->why. */
void oracle_death(struct node *n);
/* Records the digest of the node's engine, which has just applied the entry @index. */
void oracle_applied(struct node *n, uint64_t index);
/* Returns true if the node, in any of its lives, has had a wrong digest at the entry @index. */
bool oracle_was_wrong(const struct node *n, uint64_t index);

/* ---- trace ------------------------------------------------------------------------------------- */

struct trace_line
{
    vtime at;
    enum event_kind kind;
    uint8_t node; /* 0: the world */
    uint8_t role; /* raft's state after it; 255: not running */
    uint64_t a, b, c;
    uint64_t term, last, commit;
    char note[72];
};

#define TRACE_LINES 4096

struct trace
{
    uint64_t digest, events, lines;
    struct trace_line *ring;
    char note[72]; /* what the present event adds */
};

void trace_note(struct world *w, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
void trace_event(struct world *w, const struct event *e);
void trace_strip(struct world *w, FILE *to, size_t lines);
void trace_pending(struct world *w, FILE *to);

/* ---- the world --------------------------------------------------------------------------------- */

enum outcome { RUN_OK = 0, RUN_CRASH = 127, RUN_LIVENESS = 128, RUN_SAFETY = 129 };

struct counters
{
    uint64_t frames, dropped, flipped, notices, crashes, deaths, boots, refused, broken, acked,
        reads, unknown, elections, rewinds, reloads, installs, changes, forged, unavailable;
    uint64_t virtual_ms, healing_ms;
    uint64_t excused, excuses[EXCUSE_KINDS]; /* A run counts once, for any and for each. */
};

struct world
{
    const struct schedule *schedule;
    const struct system *system;
    vtime now;
    uint64_t seq;
    struct event *heap;
    size_t n_events, heap_capacity;

    unsigned n;
    struct node nodes[MAX_NODES];
    struct wire wires[MAX_NODES][MAX_NODES];
    bool watched;
    uint64_t marked_term;
    struct packet *captured[32]; /* notices, to be replayed */
    unsigned n_captured;

    struct client clients[CLIENTS + 1]; /* the last one asks in the liveness phase */
    struct op **history;
    size_t n_history, history_capacity;
    struct op *last_ok; /* of the liveness client */

    struct model model;
    struct trace trace;
    struct counters count;

    struct node *current; /* inside it */
    sigjmp_buf landing;
    enum death death;

    bool healing;         /* liveness phase */
    bool changing;        /* a membership change is under way */
    bool lost;            /* more directories than a cluster can do without */
    bool empty_majority;  /* A majority has had nothing, and may found a second cluster. */
    bool mixed;           /* the first release was among them: it makes no learner whole */
    bool errs;            /* somebody may have applied an entry wrongly */
    uint64_t unconfirmed; /* The last entry of which a wrong snapshot may be sent unconfirmed. */
    uint64_t early;       /* node that the next new leader is to remove; 0: none */
    vtime look;           /* what a look at the clock takes */
    bool notes;           /* events say what they were: slower */
    bool verbose;
    enum outcome outcome;
    char why[400];
    bool over;
};

/* One run. The result is in w->outcome, w->why, w->trace.digest. */
void world_run(struct world *w, const struct schedule *s, const struct system *system, bool verbose,
               bool notes);
/* The run is over: something does not hold. Only the first one counts. */
void world_fail(struct world *w, enum outcome outcome, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));
struct node *world_node(struct world *w, uint64_t id);
struct node *world_leader(struct world *w); /* of the highest term, NULL: none */
void *world_grab(size_t n, size_t size);    /* zeroed; there is always memory */

/* ---- a run in a process of its own ------------------------------------------------------------- */

#define RUN_SECONDS 120u /* of the wall, then it hangs */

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
    const struct system *system;
    unsigned seconds; /* 0: RUN_SECONDS */
    bool verbose;     /* every event */
    bool report;      /* the last events, and what is pending */
    bool quiet;       /* nothing on stderr */
};

struct result *run_results(size_t n); /* shared with the processes that fill them in; NULL: errno */
pid_t run_launch(const struct schedule *s, const struct run_options *o, struct result *out);
void run_judge(struct result *r, int status); /* it has ended, this is what wait() said */
/* The child that has ended, as waitpid() says it; 0: nobody yet, but this program is to end. */
pid_t run_ended(pid_t pid, int *status);
void run_kill(pid_t pid);
/* Waits, and judges. false: it never ran, or r->interrupted; then it is gone. */
bool run_wait(pid_t pid, struct result *r);
const char *outcome_name(enum outcome outcome);

/* Takes away from @s what is not needed for @failure, for at most @seconds or until an interrupt;
 * what is left fails in the same way. Tells on stderr how far it is when that is a terminal. Returns
 * false after an interrupt. */
bool schedule_shrink(struct schedule *s, const struct run_options *o, const struct result *failure,
                     unsigned seconds);

/* libraft's log in memory. */
const struct raft_entry *log_entry(const struct raft *r, uint64_t index); /* NULL: not in it */
uint64_t log_last(const struct raft *r);

/* ---- sim_heal.c ------------------------------------------------------------------------------ */

enum damage {
    DAMAGE_RECORDS,   /* some, from one batch on */
    DAMAGE_HEADER,    /* of a batch, with its table */
    DAMAGE_STRETCH,   /* several batches */
    DAMAGE_TAIL,      /* the header of the last one */
    DAMAGE_META,      /* all copies */
    DAMAGE_SEGMENT,   /* a file is gone */
    DAMAGE_SNAPSHOTS, /* all */
    DAMAGE_OWN_SHARE, /* records that all have, and other ones on each node */
    DAMAGE_TEAR, /* acknowledged records look torn; the node has RGUARD_TORN_WAIT from now on */
    DAMAGE_END /* By the chance, the newest segment is deleted, or is cut or zeroed from a batch on. */
};

void heal_damage(struct node *n, const struct step *s);
/* It runs, and libraft does not yet. */
bool node_heals(const struct node *n);
void heal_begins(struct node *n);
/* Sees every frame. True: it may leave although the node acknowledges nothing. */
bool heal_may_send(struct node *n, uint64_t to, uint16_t type, const struct iovec *iov);
void heal_gives_up(struct node *n, bool forgetful);
/* Tells whether @n lacks only snapshots, and a running peer has a log that reaches as far. */
bool heal_needs_no_leader(const struct node *n);
/* Takes from its promise what it has given up by the rules. */
void heal_excuse(struct node *n);

#endif
