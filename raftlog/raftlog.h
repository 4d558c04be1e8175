/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_H
#define RGUARD_RAFTLOG_H

#include <raftguard/guard.h>

#ifdef __cplusplus
extern "C" {
#endif
#include <raft.h> /* has no C++ guard of its own */
#ifdef __cplusplus
}
#endif

/* raftlog: one guarded replica of a replicated state machine on canonical libraft 0.15.
 *
 * The replica owns raft_init(), raft_start() and raft_close() of the caller's struct raft, because
 * recovery must be able to repeat them. Everything runs on the thread of one libuv loop; no
 * function here may be called from another thread or from a signal handler.
 *
 * SIGNALS. rguard_replica_open() installs the trap of guard.h (SIGSEGV, SIGBUS, SIGILL, SIGFPE,
 * SIGABRT, on arm64 SIGTRAP; chained) unless options.keep_signals, and ignores SIGPIPE unless options.keep_sigpipe
 * (libraft's peers die of it otherwise). Nothing else is touched. A fault outside apply that the program's own
 * handler repairs, as those of a JVM and of Go do, is none if that handler was there first: the leader stays
 * leader, and nothing has to be set. Any other is told to the peers and ends the process; how they are told
 * apart stands at rguard_guard_init(). */

#ifdef __cplusplus
extern "C" {
#endif

struct uv_loop_s;
typedef struct rguard_replica rguard_replica;

/* ---- what an engine implements --------------------------------------------------------------- */

/* Only apply is required. All calls come from the loop thread. */
struct rguard_engine
{
    size_t size; /* sizeof(struct rguard_engine) */
    void *user;

    /* Applies the command of entry @index. Runs inside a window over @arenas (see guard.h for what
     * that allows). @cmd is valid during the call only and may be at any alignment. *result is
     * handed to the proposer's callback and must stay valid until that returns. Must be
     * deterministic. A non-zero return means that the engine cannot apply: the window is undone and
     * the process is stopped as after a FATAL violation, because a replica that skips an entry has
     * diverged. */
    int (*apply)(void *user, uint64_t index, const void *cmd, size_t len, void **result);

    /* Serialises the whole state into one malloc()ed buffer; ownership passes to the caller. An error
     * means "not now", except RGUARD_ECHECKSUM, RGUARD_ECANARY and RGUARD_EVIOLATION: the engine found
     * its state damaged, which is treated as an IMPRECISE violation. */
    int (*snapshot)(void *user, void **data, size_t *len);

    /* Replaces the whole state, using nothing of what is in the arenas: they may be damaged. @data is
     * the caller's. @len 0: the empty state. */
    int (*restore)(void *user, const void *data, size_t len);

    /* Content digest of the whole state, cheap (incremental); NULL opts out. Of nothing but the content:
     * replicas that hold the same have the same, whatever their past. */
    uint64_t (*digest)(void *user);

    rguard_arena **arenas; /* where the state lives; may be empty, then no window is opened */
    size_t n_arenas;

    /* The bytes of snapshot() in slices, for a state that takes too long to serialise at once; all three, beside
     * snapshot(), or none.
     * freeze() says how many they are. read_frozen() gives the next @len of them, as the state was then, although
     * entries are applied between the calls. thaw() follows every freeze() that succeeded: after the last slice, or
     * when the snapshot is given up, as after any violation; so it must not look into the arenas. Errors are those
     * of snapshot(), which is still called, frozen or not, when a follower needs one and the file is damaged. */
    int (*freeze)(void *user, size_t *len);
    int (*read_frozen)(void *user, void *buf, size_t len);
    void (*thaw)(void *user);
};

enum rguard_policy {
    RGUARD_POLICY_ABORT =
        0, /* record, notice, abort: a supervisor restarts the process (rung R3) */
    RGUARD_POLICY_REWIND = 1 /* PRECISE violations are rolled back in place (rung R1): the engine
                              * declares every write with rguard_touch(). After IMPRECISE ones the state
                              * is made anew from snapshot and log, in place as well (rung R2): all of it
                              * lies in the arenas, or is set by restore() */
};

enum rguard_log_level { RGUARD_LOG_DEBUG, RGUARD_LOG_INFO, RGUARD_LOG_WARN, RGUARD_LOG_ERROR };

struct rguard_peer
{
    uint64_t id;         /* > 0 */
    const char *address; /* "host:port", numeric IPv4 */
};

struct rguard_replica_options
{
    size_t size;            /* sizeof(struct rguard_replica_options) */
    struct raft *raft;      /* storage only; the replica initialises it */
    struct uv_loop_s *loop; /* the caller runs it */
    const char *dir; /* must exist; holds log, metadata and snapshots of this node; empty when it
                             * starts for the first time */
    uint64_t id;
    const char *address;  /* raft address "host:port"; notices use UDP on the same port */
    const char *announce; /* NULL, or the application's address, made known to the peers */
    const struct rguard_peer
        *peers; /* all voters, this node included; where the directory is empty it asks them, and
                * founds a cluster with them if none has one: at once where it is the only one. None:
                * it waits to be added to a cluster. Afterwards the log decides */
    size_t n_peers;
    const struct rguard_engine *engine;
    unsigned election_ms;  /* 0 = 1000 */
    unsigned heartbeat_ms; /* 0 = 100 */
    /* A snapshot is taken when the log has grown by 16 MiB and half the size of the state since the last one, each
     * entry counted as 128 bytes more than it has; half of that, at most 64 MiB, is kept in front of it. */
    unsigned
        snapshot_threshold;     /* entries after which there is one in any case; 0: by size alone */
    unsigned snapshot_trailing; /* entries that are kept instead; 0: by size */
    unsigned
        digest_every; /* entries between two comparisons of engine.digest among the replicas, 0 = 1024;
                            * UINT_MAX: none. Who differs from a majority is made anew */
    /* Entries between two images of the engine's arenas, from which a damaged state is made anew in
     * milliseconds instead of from a snapshot; 0: none. They take as much memory again as the arenas use. At most
     * 4000 changed pages a second are copied, in steps: under more load images are rarer, or, if the engine
     * has restore(), there is none until it eases. The engine must keep all of its state in its arenas. */
    unsigned image_every;
    size_t max_inflight_bytes; /* rguard_propose() answers RGUARD_EBUSY beyond; 0 = 64 MiB */
    size_t max_entry_bytes;    /* 0 = 8 MiB; a command may have 16 bytes less */
    int policy;                /* enum rguard_policy */
    bool no_notice;            /* a failing leader tells nobody: for measurements */
    bool keep_signals, keep_sigpipe;
    const char *wal_backend;                              /* see wal.h */
    size_t wal_segment_bytes;                             /* see wal.h */
    void (*log)(void *user, int level, const char *line); /* NULL: silent */
    void *log_user;
};

/* Opens the directory (recovery, verification), binds the sockets and does raft_init(). The structs
 * are copied; the strings, the engine and the raft struct must outlive the replica.
 * On failure nothing is left open and @errmsg (may be NULL) explains: a busy port, an unwritable or
 * foreign directory, a corrupt log, another libraft. */
RGUARD_API int rguard_replica_open(const struct rguard_replica_options *options,
                                   rguard_replica **out, char *errmsg, size_t errmsg_cap);

/* Restores the snapshot, replays the log through libraft and starts to take part; with an empty directory and
 * other peers only when it is known whether there is a cluster already. RGUARD_EREFUSED when the
 * cluster in the directory knows this node by another address. After a failure the replica must still
 * be closed. */
RGUARD_API int rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap);

/* Closes cleanly (a leader hands over by notice first); @cb runs from the loop when all handles are
 * closed and the struct raft and the replica are gone. Valid in any state after open. */
RGUARD_API void rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user);

/* @status 0: applied here, @result from the engine. RGUARD_ELOST: unknown outcome. */
typedef void (*rguard_propose_cb)(void *user, int status, void *result, uint64_t index);

/* Proposes a command; it is copied into a checksummed envelope. RGUARD_ENOTLEADER, RGUARD_EBUSY,
 * RGUARD_ETOOBIG, RGUARD_ESTATE (contained, poisoned), -ENOSPC (the disk of a node that is alone is full; small
 * commands are taken a little longer): the callback will not run.
 *
 * What is proposed before the caller returns to the loop goes to the disk in one write and to each peer in one
 * message, in the next pass of the loop. While earlier proposals are on their way it waits for them,
 * about 2 ms at most; never for company. */
RGUARD_API int rguard_propose(rguard_replica *rep, const void *cmd, size_t len,
                              rguard_propose_cb cb, void *user);

struct rguard_proposal
{
    const void *cmd;
    size_t len;
    rguard_propose_cb cb;
    void *user;
};

/* Proposes @n commands as consecutive entries. What rguard_propose() refuses is refused for all of them, and
 * RGUARD_ETOOBIG when together they exceed max_inflight_bytes; only a lack of memory or a failed log stops it
 * half way. The callbacks of the first *@taken (not NULL) will run: @n when 0 is returned. It is no transaction: when the
 * leader changes, the first few may be applied without the rest. */
RGUARD_API int rguard_proposev(rguard_replica *rep, const struct rguard_proposal *proposals,
                               size_t n, size_t *taken);

/* Linearizable read: @cb runs with status 0 when this node was the leader at some moment after the
 * call and has applied everything that was committed then. Reads of one loop turn share one
 * barrier. There are no leases. */
typedef void (*rguard_read_cb)(void *user, int status);
RGUARD_API int rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user);

/* Looks for memory that changed although nobody wrote it: the next pages of the engine's arenas, as
 * many as their rate allows (rguard_scrub_step()), of each at most @max_bytes (0: no other limit). For a
 * timer of the loop, every 10 ms or so. RGUARD_EVIOLATION: there was some, and the state has been made
 * anew. RGUARD_ESTATE: not started, closing, contained, or in a callback of the replica; nothing was
 * done. What the application itself writes outside apply and restore has to be declared
 * (rguard_touch()). */
RGUARD_API int rguard_replica_scrub(rguard_replica *rep, size_t max_bytes);

/* Runs @body(@user), which reads the engine's arenas and follows the rules of windows (guard.h), so that a
 * fault in it is a violation and not the end of the process. Returns what @body returns. When that meets
 * damage, the state is made anew first, from snapshot and log, and @body runs a second time: what it has put out
 * before is void, and so is every pointer into the arenas, such as the result of a proposal whose callback this
 * is. The answer is as good as any, although a leader steps down when libraft has returned: the state is that of
 * the last entry applied, to which the barrier that was waited for belongs. RGUARD_EVIOLATION: the second run
 * has met damage, too, so that the engine errs and not the memory; reads cause no further reload then.
 * RGUARD_ESTATE: the state is waiting to be made anew. About 100 ns. */
RGUARD_API int rguard_replica_read(rguard_replica *rep, int (*body)(void *user), void *user);

/* Hands leadership over by notice, as after a fault but without one. RGUARD_ENOTLEADER. */
RGUARD_API int rguard_handover(rguard_replica *rep);

enum rguard_role {
    RGUARD_ROLE_FOLLOWER = 1,
    RGUARD_ROLE_CANDIDATE = 2,
    RGUARD_ROLE_LEADER = 3,
    RGUARD_ROLE_CONTAINED = 4
};

/* States of the recovery ladder (raftlog/ladder.c). */
#define RGUARD_LADDER_STATES(X)                      \
    X(RGUARD_LADDER_SERVING, 0, "serving")           \
    X(RGUARD_LADDER_VIOLATED, 1, "violated")         \
    X(RGUARD_LADDER_CONTAINED, 2, "contained")       \
    X(RGUARD_LADDER_LOG_VERIFIED, 3, "log_verified") \
    X(RGUARD_LADDER_ROLLED_BACK, 4, "rolled_back")   \
    X(RGUARD_LADDER_PROBATION, 5, "probation")       \
    X(RGUARD_LADDER_REPAIRING, 6, "repairing")       \
    X(RGUARD_LADDER_RESYNCING, 7, "resyncing")       \
    X(RGUARD_LADDER_GASPED, 8, "gasped")             \
    X(RGUARD_LADDER_POISONED, 9, "poisoned")

enum rguard_ladder_state {
#define RGUARD_LADDER_ENUM(name, value, text) name = value,
    RGUARD_LADDER_STATES(RGUARD_LADDER_ENUM)
#undef RGUARD_LADDER_ENUM
};

RGUARD_API const char *rguard_ladder_state_name(uint32_t state);
RGUARD_API const char *rguard_role_name(int role);

enum rguard_standing {
    RGUARD_STANDING_MEMBER = 0,
    RGUARD_STANDING_ASKING =
        1, /* the directory is empty, and it is not known yet whether a cluster exists */
    RGUARD_STANDING_LEARNER =
        2 /* may have forgotten what it promised: has no vote until a leader has made up
                                 * for that */
};

RGUARD_API const char *rguard_standing_name(uint64_t standing);

struct rguard_replica_info
{
    size_t size;
    int role;        /* enum rguard_role */
    uint32_t ladder; /* enum rguard_ladder_state */
    uint64_t term, last_index, commit_index, applied_index;
    uint64_t digest;             /* at applied_index; 0 without engine.digest */
    uint64_t leader_id;          /* 0: not known, or silent for two election timeouts */
    const char *leader_announce; /* NULL: not known; valid until the loop runs again */
    uint64_t violations;         /* memory faults that were found */
    uint64_t rewinds;            /* of them undone in place */
    uint64_t reloads; /* of them healed by making the state anew, from snapshot and log */
    uint64_t notices_sent, notices_received, elections_by_notice;
    uint64_t bad_frames, bad_envelopes, send_dropped;
    size_t inflight_bytes;
    unsigned peers_connected;
    uint64_t cluster;   /* id; 0: none yet */
    uint64_t standing;  /* enum rguard_standing */
    uint64_t strangers; /* nodes that were refused because they are not of this cluster, each of
                         * their starts */
};
/* Fills as much as @info->size says; -EINVAL when that is no size. */
RGUARD_API int rguard_replica_info(rguard_replica *rep, struct rguard_replica_info *info);

#ifdef __cplusplus
}
#endif
#endif
