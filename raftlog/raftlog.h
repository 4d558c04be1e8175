/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_H
#define RGUARD_RAFTLOG_H

#include <raftguard/guard.h>

#ifdef __cplusplus
extern "C" {
#pragma push_macro("static_assert") /* those of libraft 0.22.1 are not valid C++ */
#pragma GCC diagnostic push
#ifdef __clang__
#pragma GCC diagnostic ignored "-Wkeyword-macro"
#endif
#undef static_assert
#define static_assert(...) static_assert(true, "")
#endif
#include <raft.h> /* has no C++ guard of its own */
#ifdef __cplusplus
#pragma GCC diagnostic pop
#pragma pop_macro("static_assert")
}
#endif

/* raftlog: one guarded replica of a replicated state machine on libraft 0.15, 0.18 or 0.22.
 *
 * The replica owns raft_init(), raft_start() and raft_close() of the caller's struct raft, because
 * recovery must be able to repeat them. Everything runs on the thread of one libuv loop; no
 * function here may be called from another thread or from a signal handler.
 *
 * DECLARE EVERY WRITE to an arena with rguard_touch(), before it. Forgetting that is the commonest
 * mistake, and nothing shows it until a rollback or the scrubber does. So run your tests with
 * RGUARD_STRICT=1: the process ends at the store, and prints file, line, slot and the declaration
 * that is missing. In production the log names the slot; a rollback that fails its checks is not
 * used; and where the alarm would repeat, the replicas stop with their logs intact.
 *
 * SIGNALS. rguard_replica_open() installs the trap of guard.h (SIGSEGV, SIGBUS, SIGILL, SIGFPE,
 * SIGABRT, on arm64 SIGTRAP; chained) unless options.keep_signals, and ignores SIGPIPE unless
 * options.keep_sigpipe (libraft's peers die of it otherwise). Nothing else is touched. A fault
 * outside apply that the program's own handler repairs, as those of a JVM and of Go do, is none if
 * that handler was there first: the leader stays leader, and nothing has to be set. Any other is
 * told to the peers and ends the process; how they are told apart stands at rguard_guard_init().
 * It leaves a record in options.dir, which the next open logs, unless the program has a crash_file
 * of its own; and, unless options.log is NULL, a line with the functions on standard error. */

#ifdef __cplusplus
extern "C" {
#endif

struct uv_loop_s;
struct rguard_host;
typedef struct rguard_replica rguard_replica;

/* ---- what an engine implements --------------------------------------------------------------- */

/* The bytes of a snapshot on their way to its file, or from it (docs/snapshots.md). A stream is
 * valid during the call that was given it, on that thread. It is buffered: small pieces are cheap.
 * The first error stays, and is what that call should return; RGUARD_ECANCELED: the snapshot is not
 * wanted any more. */
typedef struct rguard_stream rguard_stream;
RGUARD_API int rguard_stream_write(rguard_stream *out, const void *data, size_t len);
/* Exactly @len bytes. RGUARD_EPROTO: fewer are left. */
RGUARD_API int rguard_stream_read(rguard_stream *in, void *buf, size_t len);

enum rguard_load_reason {
    RGUARD_LOAD_START = 1,
    /* The replica is too far behind for the log. */
    RGUARD_LOAD_LEADER = 2,
    /* The present state is damaged, or differs from the others'. */
    RGUARD_LOAD_REPAIR = 3
};

/* A snapshot that is to replace the state. */
struct rguard_load
{
    size_t size;
    /* Its last entry; 0, with no bytes: the empty state. */
    uint64_t index;
    uint64_t bytes;
    /* enum rguard_load_reason */
    int reason;
    /* In load(), one of the two: its bytes, or a directory with what view_files() made. The files
     * are durable and may be renamed away; what is left is removed. */
    rguard_stream *stream;
    const char *dir;
};

/* Where a durable state stands. The engine stores all of it, and need not look into it. */
struct rguard_mark
{
    /* Of the last entry that the state has. */
    uint64_t index, term;
    /* Whose state it is, and since which load. */
    uint64_t origin, generation;
};

/* Only apply is required. Calls come from the loop thread, unless it says otherwise. */
struct rguard_engine
{
    /* sizeof(struct rguard_engine) */
    size_t size;
    void *user;

    /* Applies the command of entry @index. Runs inside a window over @arenas (see guard.h for what
     * that allows). @cmd is valid during the call only and may be at any alignment. *result is
     * handed to the proposer's callback and must stay valid until that returns. Must be
     * deterministic. A non-zero return means that the engine cannot apply: the window is undone and
     * the process is stopped as after a FATAL violation, because a replica that skips an entry has
     * diverged. */
    int (*apply)(void *user, uint64_t index, const void *cmd, size_t len, void **result);

    /* Serialises the whole state into one malloc()ed buffer; ownership passes to the caller. An
     * error means "not now", except RGUARD_ECHECKSUM, RGUARD_ECANARY and RGUARD_EVIOLATION: the
     * engine found its state damaged, which is treated as an IMPRECISE violation. */
    int (*snapshot)(void *user, void **data, size_t *len);

    /* Replaces the whole state, using nothing of what is in the arenas: they may be damaged. @data
     * is the caller's. @len 0: the empty state. */
    int (*restore)(void *user, const void *data, size_t len);

    /* Content digest of the whole state, cheap (incremental); NULL opts out. Of nothing but the
     * content: replicas that hold the same have the same, whatever their past. */
    uint64_t (*digest)(void *user);

    /* Where the state lives; may be empty, then no window is opened. */
    rguard_arena **arenas;
    size_t n_arenas;

    /* The bytes of snapshot() in slices, for a state that takes too long to serialise at once; all
     * three, beside snapshot(), or none. freeze() says how many they are. read_frozen() gives the
     * next @len of them, as the state was then, although entries are applied between the calls.
     * thaw() follows every freeze() that succeeded: after the last slice, or when the snapshot is
     * given up, as after any violation; so it must not look into the arenas. Errors are those of
     * snapshot(). */
    int (*freeze)(void *user, size_t *len);
    int (*read_frozen)(void *user, void *buf, size_t len);
    void (*thaw)(void *user);

    /* Instead of snapshot() and freeze(), for a state that another thread can read while entries
     * are applied. view_open() pins the state after entry @index, cheaply: a read transaction, say.
     * Then, ON A WORKER THREAD, view_write() writes it to @out, or view_files() puts plain files
     * into the empty directory @dir; an engine has one of the two. view_close() follows every
     * view_open() that succeeded, when the worker has returned. There is one view at a time, and
     * none during a load. Errors are those of snapshot(). */
    int (*view_open)(void *user, uint64_t index, void **view);
    int (*view_write)(void *user, void *view, rguard_stream *out);
    int (*view_files)(void *user, void *view, const char *dir);
    void (*view_close)(void *user, void *view);

    /* Instead of restore(): load() replaces the whole state, by a snapshot whose checksums have
     * been verified. For RGUARD_LOAD_LEADER it runs ON A WORKER THREAD. An error, here or of
     * restore(), means that the snapshot is damaged, unless it names a shortage or a missing feature
     * (docs/snapshots.md): load() may then be called again, with an older snapshot or the empty state.
     *
     * The other two are optional. load_begin() comes first, and refuses the snapshot by an error:
     * nothing has changed then, and a leader offers it again; a start or a repair fails. Otherwise
     * load_end() follows, with the outcome. Between them the engine gets no call but load(),
     * rguard_replica_read() answers RGUARD_ESTATE, and the program must leave the state alone. */
    int (*load_begin)(void *user, const struct rguard_load *what);
    int (*load)(void *user, const struct rguard_load *what);
    void (*load_end)(void *user, int status);

    /* For a state outside the arenas (docs/disk-engines.md): apply() leaves its transaction open,
     * and one of these ends it when the window has closed. Either may also come while none is open.
     * An error of commit() ends the process. rollback() follows an error of apply() or a violation,
     * but not one after which nothing can be trusted, such as a wild store. With it apply() and
     * reads run in a window even without arenas, and there are no images. */
    int (*commit)(void *user, const struct rguard_mark *mark);
    void (*rollback)(void *user);

    /* For a state that outlives the process; needs commit(), and restore() or load(). commit()
     * stores its mark in the same transaction, and need not sync: after a crash the state may be
     * that of any earlier commit. durable() is called once, by rguard_replica_start(), and gives the
     * mark of the state that is there; it leaves @mark zero if there is none. Entries up to it are
     * not applied again. A state that does not fit snapshot and log is replaced; with one of another
     * directory the start fails, RGUARD_EFOREIGN. */
    int (*durable)(void *user, struct rguard_mark *mark);

    /* What rguard_propose_once() needs of a durable engine, whose replay computes no answers: an
     * array of RGUARD_MAX_CLIENTS records of RGUARD_SEAT_BYTES, outside its snapshots and digest. A
     * load may drop them. put_seat() comes between apply() and commit(), and belongs to their
     * transaction; its error ends the process. get_seat() fails where nothing was put. */
    int (*put_seat)(void *user, uint32_t seat, const void *record);
    int (*get_seat)(void *user, uint32_t seat, void *record);

    /* Raise it, up to 65535, when apply() learns new commands: see struct rguard_once. */
    uint64_t version;

    /* Optional, and advised wherever digest() is incremental: a stray write changes a value, but not
     * such a digest. Computes *@digest anew from the content of a snapshot that this replica has just
     * made. @what is as for load(), with reason 0; its files must stay as they are. It runs ON A
     * WORKER THREAD, beside any other call, so it must not touch the state. The snapshot is kept only
     * if the result is what digest() returned at its entry; without digest(), if there is no error.
     * Two bad snapshots in a row are an IMPRECISE violation. An error that names a shortage, such as
     * -ENOMEM, only means "not now". */
    int (*digest_snapshot)(void *user, const struct rguard_load *what, uint64_t *digest);
};

/* ---- open, start, close ---------------------------------------------------------------------- */

/* What follows a violation. */
enum rguard_policy {
    /* Record, notice, abort: a supervisor restarts the process. */
    RGUARD_POLICY_ABORT = 0,
    /* The process goes on. A PRECISE violation is rewound: the engine must declare every write with
     * rguard_touch(). After an IMPRECISE one, or with restore() but no digest() to check a rewind
     * by, the state is reloaded: all of it must lie in the arenas, or be set by restore(). */
    RGUARD_POLICY_REWIND = 1
};

/* What a replica does whose directory is damaged. */
enum rguard_repair {
    /* It heals from its peers. One that knows of none refuses to start. */
    RGUARD_REPAIR_AUTO = 0,
    /* It refuses to start, and does not scrub. It still helps others. */
    RGUARD_REPAIR_OFF = 1
};

/* What a node does after a crash, when its device may have lost the last writes unnoticed. */
enum rguard_torn_tail {
    /* It votes at once. Risk: it may lack a write that it acknowledged in its last 100 ms. */
    RGUARD_TORN_VOTE = 0,
    /* It first hears from a leader, or from all voters, where their logs end. Risk: after a power
     * failure that one voter does not survive, nobody may be elected. */
    RGUARD_TORN_WAIT = 1
};

/* Whether a replica whose directory is empty may found a cluster (docs/cluster.md). */
enum rguard_founding_mode {
    /* It founds one with its peers, unless one of them shows that there is a cluster already. */
    RGUARD_FOUNDING_AUTO = 0,
    /* It waits for a leader, however long. Use this for every start after the cluster's first. */
    RGUARD_FOUNDING_NEVER = 1
};

enum rguard_log_level { RGUARD_LOG_DEBUG, RGUARD_LOG_INFO, RGUARD_LOG_WARN, RGUARD_LOG_ERROR };

struct rguard_peer
{
    /* > 0 */
    uint64_t id;
    /* "host:port": a name, an IPv4 address, or an IPv6 address in brackets. */
    const char *address;
};

struct rguard_replica_options
{
    /* sizeof(struct rguard_replica_options) */
    size_t size;
    /* Storage only; the replica initialises it. */
    struct raft *raft;
    /* The caller runs it. */
    struct uv_loop_s *loop;
    /* For this node's log, metadata and snapshots. It must exist, and be empty at the first
     * start. */
    const char *dir;
    uint64_t id;
    /* "host:port" for the peers; notices use UDP on the same port. */
    const char *address;
    /* NULL, or the program's own address, which the peers are told. */
    const char *announce;
    /* All voters, this node included. With an empty directory it asks them, and founds a cluster
     * with them if none has one; alone it does so at once (see @founding). With no peers it waits
     * to be added to a cluster. Afterwards the log decides. */
    const struct rguard_peer *peers;
    size_t n_peers;
    const struct rguard_engine *engine;

    /* 0 = 1000 and 100. */
    unsigned election_ms;
    unsigned heartbeat_ms;

    /* Entries after which a snapshot is taken in any case. 0: only by size, when the log has grown
     * by 16 MiB and half of the state, each entry counted as 128 bytes more than it has. */
    unsigned snapshot_threshold;
    /* Entries that are kept in front of a snapshot. 0: half of that size, at most 64 MiB. */
    unsigned snapshot_trailing;
    /* Entries between two comparisons of engine.digest among the replicas; 0 = 1024, UINT_MAX:
     * none. A replica that differs from a majority is reloaded, and a snapshot needs a peer that
     * agrees (docs/agreement.md). */
    unsigned digest_every;
    /* Entries between two images of the arenas; 0: none. A reload from an image takes milliseconds.
     * Images double the memory that the arenas use, and all of the state must lie in these. At most
     * 4000 changed pages a second are copied: under more load images are rarer or, if the engine
     * has restore(), there is none until it eases. */
    unsigned image_every;

    /* Beyond this rguard_propose() answers RGUARD_EBUSY; 0 = 64 MiB. */
    size_t max_inflight_bytes;
    /* 0 = 8 MiB. A command may have 16 bytes less. */
    size_t max_entry_bytes;
    /* enum rguard_policy */
    int policy;
    /* A failing leader tells nobody: for measurements. */
    bool no_notice;
    /* See SIGNALS above. */
    bool keep_signals, keep_sigpipe;
    /* See wal.h. */
    const char *wal_backend;
    size_t wal_segment_bytes;
    /* Gets each line, with an enum rguard_log_level. NULL: silent. */
    void (*log)(void *user, int level, const char *line);
    void *log_user;

    /* Where to listen, if that is not @address: "0.0.0.0:7101", say. */
    const char *bind;
    /* TLS among the peers (docs/security.md): a file of cluster keys, or three PEM files. With
     * neither, only loopback addresses are served. */
    const char *key_file;
    const char *cert_file, *cert_key_file, *ca_file;

    /* Instead of @peers: the address of any member. With an empty directory this node asks to be
     * added there, as a standby. It also lets a member start at another @address than its own log
     * has (RGUARD_CHANGE_MOVE). */
    const char *join;
    /* Called with @log_user, from the loop, when a leader has said that this node is no member any
     * more. It may close the replica. If it does not, or is NULL, the node waits to be added
     * again. */
    void (*removed)(void *user);

    /* Called with @log_user for each event: one JSON object, without a line end
     * (docs/monitoring.md), valid during the call. It must not call the replica. NULL: none. */
    void (*event)(void *user, const char *json);

    /* How fast a snapshot goes to a follower while this node also serves clients; 0 = 128 MiB. */
    uint64_t transfer_bytes_per_second;

    /* For many groups in one process (host.h): the host, and the id of this one, > 0. Loop,
     * directory, id, addresses, timeouts and keys are the host's then. */
    struct rguard_host *host;
    uint64_t group;

    /* enum rguard_repair, enum rguard_torn_tail (docs/healing.md). Not for groups on a host. */
    int repair, torn_tail;
    /* How fast the directory is read in search of rot; 0 = 1 MiB, UINT64_MAX: not at all. */
    uint64_t scrub_bytes_per_second;

    /* A leader hands over at once also when it is killed or its loop hangs, and sooner when its disk
     * or network stalls (docs/recovery.md). It costs the loop one thread and one small process, which
     * raises no SIGCHLD and is not seen by wait(). Where that cannot be had, the log says so. */
    bool watch;
    /* How long the loop may stand still then; 0 = a sixth of election_ms, from 25 to 100. The first
     * replica of a loop decides. */
    unsigned stall_ms;

    /* enum rguard_founding_mode */
    int founding;
    /* How long an empty replica listens before it founds a cluster; 0: not at all. If a node with
     * data calls it meanwhile, it founds none. Members call a lost one again after half of
     * election_ms, and at most 500 ms. Not for groups on a host. */
    unsigned listen_ms;
};

/* Opens the directory (recovery, verification), binds the sockets and does raft_init(). The structs
 * are copied; the strings, the engine and the raft struct must outlive the replica.
 * On failure nothing is left open and @errmsg (may be NULL) explains: a busy port, an unwritable or
 * foreign directory, a corrupt log, another libraft. */
RGUARD_API int rguard_replica_open(const struct rguard_replica_options *options,
                                   rguard_replica **out, char *errmsg, size_t errmsg_cap);

/* Restores the snapshot, replays the log through libraft and starts to take part; with an empty
 * directory and other peers only when it is known whether there is a cluster already.
 * RGUARD_EREFUSED when the cluster in the directory knows this node by another address. After a
 * failure the replica must still be closed. */
RGUARD_API int rguard_replica_start(rguard_replica *rep, char *errmsg, size_t errmsg_cap);

/* Closes cleanly (a leader hands over by notice first); @cb runs from the loop when all handles are
 * closed and the struct raft and the replica are gone. Valid in any state after open. */
RGUARD_API void rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user);

/* ---- keys (docs/security.md) ----------------------------------------------------------------- */

/* Makes a file of mode 0600 with a new cluster key, for options.key_file. -EEXIST: nothing is ever
 * overwritten. From any thread. */
RGUARD_API int rguard_keygen(const char *path, char *errmsg, size_t errmsg_cap);

/* Reads the files of keys or certificates again; without any it does nothing. Connections that
 * rest on a key or an authority that is gone end; the others stay. After an error all is as it
 * was, and @errmsg (may be NULL) has the reason. */
RGUARD_API int rguard_replica_reload_keys(rguard_replica *rep, char *errmsg, size_t errmsg_cap);

/* ---- requests -------------------------------------------------------------------------------- */

/* @status 0: applied here, @result from the engine. RGUARD_ELOST: unknown outcome. */
typedef void (*rguard_propose_cb)(void *user, int status, void *result, uint64_t index);

/* Proposes a command; it is copied into a checksummed envelope. RGUARD_ENOTLEADER, RGUARD_EBUSY,
 * RGUARD_ETOOBIG, RGUARD_ESTATE (contained, poisoned), -ENOSPC (this disk or a majority of them is
 * full; small commands are taken a little longer): the callback will not run.
 *
 * What is proposed before the caller returns to the loop goes to the disk in one write and to each
 * peer in one message, in the next pass of the loop. While earlier proposals are on their way it
 * waits for them, about 2 ms at most; never for company. */
RGUARD_API int rguard_propose(rguard_replica *rep, const void *cmd, size_t len,
                              rguard_propose_cb cb, void *user);

struct rguard_proposal
{
    const void *cmd;
    size_t len;
    rguard_propose_cb cb;
    void *user;
};

/* Proposes @n commands as consecutive entries. What rguard_propose() refuses is refused for all of
 * them, and RGUARD_ETOOBIG when together they exceed max_inflight_bytes; only a lack of memory or a
 * failed log stops it half way. The callbacks of the first *@taken (not NULL) will run: @n when 0
 * is returned. It is no transaction: when the leader changes, the first few may be applied without
 * the rest. */
RGUARD_API int rguard_proposev(rguard_replica *rep, const struct rguard_proposal *proposals,
                               size_t n, size_t *taken);

/* Writes that may be tried again (docs/retries.md). These limits are part of the log's format. */
#define RGUARD_MAX_CLIENTS 16384u
#define RGUARD_MAX_ANSWER  96u
#define RGUARD_SEAT_BYTES  128u

/* Proposes a new client. The result for @cb points to its id, a uint64_t below 2^63. Beyond
 * RGUARD_MAX_CLIENTS, the one whose last write is oldest is evicted. Errors: those of
 * rguard_propose(); RGUARD_EOLDMEMBER; RGUARD_ENOTSUP for a durable engine without seats. */
RGUARD_API int rguard_register_client(rguard_replica *rep, rguard_propose_cb cb, void *user);

struct rguard_once
{
    /* sizeof(struct rguard_once) */
    size_t size;
    /* 0, with number 0: the command is applied each time, but refused while a member is too old. */
    uint64_t client;
    /* From 1, higher for each new command of the client, the same for each try. */
    uint64_t number;
    /* How many bytes at apply()'s *result are the answer, at most RGUARD_MAX_ANSWER. 0: the value of
     * the pointer itself is. Other replicas give that answer too: it must hold no address. */
    size_t answer_bytes;
    /* The engine.version that the command needs. The first such command is refused until all members
     * have it. From then on, one that has less is sent neither these entries nor a snapshot. */
    uint64_t version;
};

/* As rguard_propose(), with 24 bytes less for the command. If the client's last write had this
 * number, the engine is not called, and @cb gets that write's index and answer, read-only. Nor is it
 * called when the status for @cb is
 *   RGUARD_EEVICTED    no such client: whether an earlier try was applied is not known
 *   RGUARD_ENOANSWER   the client has gone on to a higher number
 * Errors: -EINVAL, and those of rguard_register_client(). */
RGUARD_API int rguard_propose_once(rguard_replica *rep, const struct rguard_once *once,
                                   const void *cmd, size_t len, rguard_propose_cb cb, void *user);

/* Linearizable read: @cb runs with status 0 when this node was the leader at some moment after the
 * call and has applied everything that was committed then. Reads of one loop turn share one
 * barrier. There are no leases. RGUARD_ENOTLEADER, RGUARD_ESTATE, -ENOMEM: @cb will not run. */
typedef void (*rguard_read_cb)(void *user, int status);
RGUARD_API int rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user);

/* Looks for memory that changed although nobody wrote it: the next pages of the engine's arenas, as
 * many as their rate allows (rguard_scrub_step()), of each at most @max_bytes (0: no other limit).
 * For a timer of the loop, every 10 ms or so. RGUARD_EVIOLATION: there was some, and the state has
 * been reloaded. RGUARD_ESTATE: not started, closing, contained, or in a callback of the replica;
 * nothing was done. What the application itself writes outside apply and restore has to be declared
 * (rguard_touch()). */
RGUARD_API int rguard_replica_scrub(rguard_replica *rep, size_t max_bytes);

/* Runs @body(@user), which reads the engine's arenas and follows the rules of windows (guard.h), so
 * that a fault in it is a violation and not the end of the process. Returns what @body returns.
 * About 100 ns.
 *
 * When it meets damage, the state is reloaded first, from snapshot and log, and @body runs a second
 * time: what it has put out before is void, and so is every pointer into the arenas, such as the
 * result of a proposal whose callback this is. The answer is as good as any, although a leader
 * steps down when libraft has returned: the state is that of the last entry applied, to which the
 * barrier that was waited for belongs.
 *
 * RGUARD_EVIOLATION: the second run has met damage, too, so that the engine errs and not the
 * memory; reads cause no further reload then. RGUARD_ESTATE: the state is waiting to be
 * reloaded, or is durable and the replay has not reached it. */
RGUARD_API int rguard_replica_read(rguard_replica *rep, int (*body)(void *user), void *user);

/* Hands leadership over by notice, as after a fault but without one. RGUARD_ENOTLEADER;
 * RGUARD_ESTATE: contained, closing, or no peer was reached. */
RGUARD_API int rguard_handover(rguard_replica *rep);

/* ---- members --------------------------------------------------------------------------------- */

#define RGUARD_MAX_MEMBERS 16

struct rguard_member
{
    uint64_t id;
    const char *address;
    /* Its options.announce; NULL: not known. */
    const char *announce;
    /* Else it is a standby: it is sent everything, and counts for no majority. */
    bool votes;
    bool leads;
    /* It is this node, or connected; on the leader: and has answered within an election timeout. */
    bool alive;
    /* RGUARD_STANDING_LEARNER. */
    bool learns;
    /* Committed entries that it has not acknowledged. Only the leader knows; elsewhere 0. */
    uint64_t lag;
};

/* Calls @each for every member, as this node's log has them; @member is valid during the call.
 * Returns 0, or RGUARD_EBUSY after the same calls while a change is under way, which may still be
 * undone. RGUARD_ESTATE: the replica is closed. */
typedef void (*rguard_member_cb)(void *user, const struct rguard_member *member);
RGUARD_API int rguard_members(rguard_replica *rep, rguard_member_cb each, void *user);

enum rguard_change_kind {
    /* @id at @address becomes a standby. */
    RGUARD_CHANGE_ADD = 1,
    /* Standby @id gets a vote. */
    RGUARD_CHANGE_PROMOTE = 2,
    /* Voter @id becomes a standby. */
    RGUARD_CHANGE_DEMOTE = 3,
    RGUARD_CHANGE_REMOVE = 4,
    /* Standby @by is promoted, then voter @id removed. */
    RGUARD_CHANGE_REPLACE = 5,
    /* @id is at @address from now on. */
    RGUARD_CHANGE_MOVE = 6,
    /* Voter @id becomes the leader. Until it has every entry, for an election timeout at most,
     * proposals are answered RGUARD_EBUSY. */
    RGUARD_CHANGE_LEAD = 7
};

struct rguard_change
{
    /* sizeof(struct rguard_change) */
    size_t size;
    /* enum rguard_change_kind */
    int kind;
    uint64_t id, by;
    const char *address;
};

/* @status 0: done. RGUARD_ELOST: leadership has gone elsewhere first; the next leader finishes or
 * undoes the change, and rguard_members() there shows which. -ETIMEDOUT: nobody has taken the
 * lead. RGUARD_EREFUSED: the majority that the change would leave has not answered within an
 * election timeout of the request, and nothing has changed. */
typedef void (*rguard_change_cb)(void *user, int status);

/* Begins a change on the leader; @cb (may be NULL) runs later, from the loop. After an error it
 * will not run, and @errmsg (may be NULL) has the reason:
 *   RGUARD_ENOTLEADER, RGUARD_ESTATE  as for a proposal
 *   RGUARD_EBUSY      try again: another change is under way, or the standby is still catching up
 *   RGUARD_EREFUSED   it would leave no voter, or no majority alive
 *   -ENOENT, -EEXIST  no such member; that id or address is taken, or it is so already
 *   -EINVAL, RGUARD_ETOOBIG */
RGUARD_API int rguard_members_change(rguard_replica *rep, const struct rguard_change *change,
                                     rguard_change_cb cb, void *user, char *errmsg,
                                     size_t errmsg_cap);

/* ---- a look inside --------------------------------------------------------------------------- */

enum rguard_role {
    RGUARD_ROLE_FOLLOWER = 1,
    RGUARD_ROLE_CANDIDATE = 2,
    RGUARD_ROLE_LEADER = 3,
    RGUARD_ROLE_CONTAINED = 4
};

/* States of the recovery ladder (docs/recovery.md). */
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
    /* The directory is empty, and it is not known yet whether a cluster exists. */
    RGUARD_STANDING_ASKING = 1,
    /* It has lost entries, or all of its directory. Until a leader has sent them again it does not
     * stand for election, and votes at most for a log that has them (docs/healing.md). */
    RGUARD_STANDING_LEARNER = 2,
    /* A leader has said that it is no member. */
    RGUARD_STANDING_REMOVED = 3
};

RGUARD_API const char *rguard_standing_name(uint64_t standing);

struct rguard_replica_info
{
    size_t size;
    /* enum rguard_role */
    int role;
    /* enum rguard_ladder_state */
    uint32_t ladder;
    uint64_t term, last_index, commit_index, applied_index;
    /* At applied_index; 0 without engine.digest. */
    uint64_t digest;
    /* 0: not known, or silent for two election timeouts. */
    uint64_t leader_id;
    /* NULL: not known; valid until the loop runs again. */
    const char *leader_announce;
    /* Memory faults that were found. */
    uint64_t violations;
    /* Those that were rewound. */
    uint64_t rewinds;
    /* Those that were healed by a reload. */
    uint64_t reloads;
    uint64_t notices_sent, notices_received, elections_by_notice;
    uint64_t bad_frames, bad_envelopes, send_dropped;
    size_t inflight_bytes;
    unsigned peers_connected;
    /* Its id; 0: none yet. */
    uint64_t cluster;
    /* enum rguard_standing */
    uint64_t standing;
    /* How often a node was refused because it is not of this cluster. */
    uint64_t strangers;
};

/* Fills as much as @info->size says; -EINVAL when that is no size. */
RGUARD_API int rguard_replica_info(rguard_replica *rep, struct rguard_replica_info *info);

/* Writes the metrics of docs/monitoring.md as Prometheus text, with a NUL; 16 KiB are enough in this
 * release. Returns the length that was needed, as snprintf() does; -EINVAL; RGUARD_ESTATE: closing.
 * It lists the directory, and reads no file. */
RGUARD_API int rguard_replica_metrics(rguard_replica *rep, char *buf, size_t cap);

#ifdef __cplusplus
}
#endif
#endif
