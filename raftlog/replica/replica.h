/* SPDX-License-Identifier: Apache-2.0 */
/* The conductor: the only room that knows every part. Events come in, the parts say what they have
 * found, and what follows is decided here. Begin with turn.c. */
#ifndef RGUARD_RAFTLOG_REPLICA_H
#define RGUARD_RAFTLOG_REPLICA_H

#include "raftlog/apply/apply.h"
#include "raftlog/net/snapshot.h"
#include "raftlog/protocol/protocol.h"
#include "raftlog/replica/monitor.h"
#include "raftlog/replica/repair.h"
#include "raftlog/storage/storage.h"
#include "raftlog/watchdog/watchdog.h"

struct rguard_turn
{
    unsigned depth;
    unsigned tick_ms;
    /* What everybody was last told. */
    int role;
    uint64_t term, leader;
};

enum rguard_stall { RGUARD_STALL_LOOP, RGUARD_STALL_DISK, RGUARD_STALL_PATH, RGUARD_STALLS };

struct rguard_fitness
{
    struct rguard_stall_timeout patience; /* where there is no watcher */
    uint64_t behind_since_ms;             /* the disk, behind a majority's; 0: it is not */
    unsigned heard, lonely_ticks;         /* since a majority last was: members, by their places */
    bool path_told;
    uint64_t stalls[RGUARD_STALLS];
};

struct rguard_round
{
    uint64_t first;         /* entry of the one that has not left; 0: there is none */
    uint64_t left, left_ms; /* last entry of the one before, and when */
    uint64_t acked;         /* by a peer, before it was committed */
    bool waits;             /* a turn has found that it is not time yet */
};

struct rguard_requests
{
    size_t inflight_bytes;
    uint64_t old_member; /* of which that was said last */
    struct rguard_propose_req *propose_free;
    struct rguard_read_req *reads_waiting, **reads_waiting_tail, *reads_running, *read_free;
    struct raft_barrier read_barrier;
    bool read_barrier_busy;
    uint64_t call_term; /* the running reads wait for a roll call, begun in this term; 0: none */
};

struct rguard_changes
{
    enum {
        RGUARD_CHANGE_NONE,
        RGUARD_CHANGE_WANTED,
        RGUARD_CHANGE_UNDER_WAY,
        RGUARD_CHANGE_OVER
    } step;
    struct rguard_change change;
    char address[RGUARD_MAX_ADDRESS];
    rguard_change_cb cb;
    void *user;
    struct raft_change request;
    uint64_t term, waited_ms;
    uint64_t roll_call; /* The first roll call after the request; 0 until it has begun. */
    int status;

    uint64_t owed,
        owed_term;         /* voter that a replacement has yet to remove, as found in that term */
    uint64_t not_admitted; /* node of which that was said last */
    /* A member is level if it has what was committed half an election timeout ago, or a whole
     * one. */
    uint64_t committed_before, committed_lately, marked_ms;
};

struct rguard_recovery
{
    bool suspect;  /* the state is damaged, and is reloaded before anything else uses it */
    bool diverged; /* and the newest snapshot may be of the same kind */
    bool misreads; /* reads fail on a state that was just reloaded: the engine errs */
    uint64_t violations, rewinds, reloads;
    unsigned findings;   /* of undeclared changes, in a row */
    uint64_t finding_ms; /* the last one */
};

struct rguard_content
{
    uint64_t noted;    /* entry at which the directory says that it was outvoted; 0: none */
    uint64_t withheld; /* entry of the first snapshot that nobody has vouched for; 0: none */
    uint64_t agreed;   /* comparisons won when that was stored, or last tried again */
    unsigned retries;  /* of the reload */
    bool resyncs, stopped;
    struct put *waiting; /* snapshot, for a peer to vouch (snapshots.c) */
    bool doubted;        /* the state that it was taken from */
};

struct rguard_blame
{
    /* These fields are about the snapshots that this replica makes. */
    unsigned bad_content; /* snapshots in a row whose content was not the state's */
    unsigned complaints;  /* about snapshots that did not load, since one was acknowledged */
    uint64_t rejected;    /* entry of the snapshot that a follower could not load; 0: none */
    unsigned handovers;   /* because of complaints */
    uint64_t handover_ms; /* the next one is not before this time */
    bool accused;         /* a follower has shown a snapshot to be wrong: a reload is due */

    /* As their receiver. */
    uint64_t refused;  /* entry of a snapshot that did not load, until its sender is told */
    uint64_t source;   /* member whose snapshot was loaded, until a majority agrees; 0: none */
    uint64_t agreed;   /* comparisons won before that load */
    uint64_t doubted;  /* member whose offers were turned down; 0: none */
    uint64_t until_ms; /* from this time on they are taken after all */
};

struct rguard_full
{
    bool now;
    uint64_t since_ms;
    uint64_t wanted, file; /* bytes for which there was no room: in the log; for a snapshot */
    uint64_t times, refused;
};

/* Requests of libraft that wait for their callback. */
struct rguard_pending
{
    struct rguard_sending *sending_free, *sends_failed;
    uint64_t send_dropped;
    struct raft_io_snapshot_put *put_refused; /* to be told that it failed; NULL: none is */
    raft_io_snapshot_put_cb put_refused_cb;
};

/* The last batch of entries that a follower was sent from the disk. */
struct rguard_backfill
{
    uint64_t peer, first, sent_ms;
};

struct rguard_transfers
{
    struct rguard_backfill backfills[RGUARD_CHANNEL_MAX_PEERS];
    struct rguard_feed *feeds;    /* one for each follower that is sent a snapshot */
    bool doubt;                   /* a file could not be sent: the next is verified first */
    bool awaited;                 /* none could be sent: a follower waits for the next one */
    struct rguard_intake *intake; /* NULL: none is coming in */
    uint64_t pause_ms;            /* no offer is taken before */
    unsigned failures;            /* of intakes, in a row */
};

struct rguard_closing
{
    raft_io_close_cb io_closed;
    raft_close_cb raft_closed;
    int wal_status;
    void (*closed)(void *user);
    void *user;
};

struct rguard_replica
{
    struct rguard_node node; /* first: its last words are the replica's */
    struct rguard_peer given_peers[RGUARD_CHANNEL_MAX_PEERS];
    struct raft *raft;
    struct raft_fsm fsm;

    /* The parts. */
    struct rguard_libraft libraft;
    struct rguard_storage storage;
    struct rguard_peers peers;
    struct rguard_apply apply;

    /* The conductor's own. */
    struct rguard_turn turn;
    struct rguard_fitness fitness;
    struct rguard_round round;
    struct rguard_requests requests;
    struct rguard_changes changes;
    struct rguard_recovery recovery;
    struct rguard_full full;
    struct rguard_healing healing;
    struct rguard_content content;
    struct rguard_blame blame;
    struct rguard_pending pending;
    struct rguard_transfers transfers;
    struct rguard_closing close;
    struct rguard_monitor monitor;
    struct rguard_latency latency;
};

/* ---- options.c, open.c, start.c, close.c ----------------------------------------------------- */

int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap);
/* Gives each part what it may know. */
void rguard__replica_wire(rguard_replica *rep);
/* An empty directory has asked its peers. Ends the process if it cannot @begin as they say. */
void rguard__replica_begin(rguard_replica *rep, enum rguard_bootstrap_decision begin);

/* ---- turn.c ---------------------------------------------------------------------------------- */

/* Every call from the loop into libraft stands between these; the outermost end settles. */
void rguard__turn_begin(rguard_replica *rep);
void rguard__turn_end(rguard_replica *rep);
/* Ends without that: a later turn settles. */
void rguard__turn_leave(rguard_replica *rep);
/* A turn that only settles. */
void rguard__turn(rguard_replica *rep);
void rguard__turn_tick(rguard_replica *rep);
/* After the last turn of a replica that is closing. */
void rguard__replica_finish_close(rguard_replica *rep);

/* ---- fitness.c ------------------------------------------------------------------------------- */

const char *rguard__stall_name(enum rguard_stall what);
struct rguard_stall_timeout *rguard__patience(rguard_replica *rep);
void rguard__loop_stalled(void *replica);
/* At each tick. If so, the caller hands over and calls the second. */
bool rguard__disk_hangs(rguard_replica *rep);
void rguard__disk_stalled(rguard_replica *rep);
void rguard__path_hear(rguard_replica *rep, uint64_t peer);
void rguard__path_tick(rguard_replica *rep);

/* ---- events.c: from the channel -------------------------------------------------------------- */

struct rguard_channel_events rguard__events(rguard_replica *rep);
void rguard__on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);
void rguard__on_link(void *user, uint64_t peer, bool up);
void rguard__on_notice(void *user, const uint8_t *bytes, size_t len);
/* Into libraft, inside a turn. */
void rguard__deliver(rguard_replica *rep, struct raft_message *m);
void rguard__before_receiving(rguard_replica *rep, struct raft_message *m);

/* ---- calm.c ---------------------------------------------------------------------------------- */

/* ---- round.c --------------------------------------------------------------------------------- */

/* Entry @index has been proposed; 0: that has failed. */
void rguard__round_add(rguard_replica *rep, uint64_t index);
/* It leaves, if it is time. */
void rguard__round_settle(rguard_replica *rep);
/* It is: before a planned notice. */
void rguard__round_flush(rguard_replica *rep);
/* Before libraft hears of a peer's answer, or of the own disk's. */
void rguard__round_hear(rguard_replica *rep, const struct raft_message *m);
void rguard__round_stored(rguard_replica *rep);
/* libraft answers each late acknowledgement with whatever is new. Is @m just that? */
bool rguard__round_holds(const rguard_replica *rep, const struct raft_message *m);

/* ---- requests.c ------------------------------------------------------------------------------ */

void rguard__reads_issue(rguard_replica *rep);
void rguard__reads_settle(rguard_replica *rep);
void rguard__reads_tick(rguard_replica *rep);
void rguard__reads_cancel(rguard_replica *rep);
void rguard__requests_free(rguard_replica *rep);

/* ---- members.c, changes.c -------------------------------------------------------------------- */

struct rguard_member rguard__member(rguard_replica *rep, const struct raft_server *s);
/* A new node asks to join. */
void rguard__admit(rguard_replica *rep, uint64_t id, const char *address);
/* Leadership is going to a named node: the log must not grow. */
bool rguard__awaits_heir(const rguard_replica *rep);
void rguard__changes_append(rguard_replica *rep);
void rguard__changes_settle(rguard_replica *rep);
void rguard__changes_tick(rguard_replica *rep);
void rguard__changes_cancel(rguard_replica *rep);

/* ---- io.c, send.c, snapshots.c, fsm.c: what libraft calls ------------------------------------ */

void rguard__io_init(rguard_replica *rep);
int rguard__io_send(struct raft_io *io, struct raft_io_send *req,
                    const struct raft_message *message, raft_io_send_cb cb);
void rguard__sends_failed(rguard_replica *rep);
void rguard__sends_free(rguard_replica *rep);
int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);
void rguard__snapshot_refused(rguard_replica *rep);
/* One that waits for a peer to vouch goes on, if that is decided. */
void rguard__snapshot_settle(rguard_replica *rep);
int rguard__snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                         raft_io_snapshot_get_cb cb);
void rguard__fsm_init(rguard_replica *rep);
/* Gives the engine the newest snapshot that it can load. Returns what rguard__load_base() does. */
int rguard__load_first(rguard_replica *rep, struct raft_snapshot **out, raft_index *first);
/* Before libraft gets @s. False: it must not, because the engine refuses. */
bool rguard__snapshot_admit(rguard_replica *rep, const struct raft_install_snapshot *s);
/* The state becomes that of a snapshot, now; @index 0: the empty one. If the snapshot is to blame
 * for an error, storage.unloadable becomes @index. */
int rguard__load_now(rguard_replica *rep, int reason, uint64_t index, uint64_t term);
int rguard__load_stored(rguard_replica *rep, const struct raft_snapshot *s);
/* A rguard_put.check, with the replica as @user. */
int rguard__check_stored(void *user, struct rguard_snapshot_reader *r);

/* ---- backfill.c: the log on the disk takes the place of a withheld snapshot ------------------ */

/* Makes @put, a withheld snapshot, spare the last confirmed one and the log behind it, as long as
 * a member could decide the tie and the disk has room. */
void rguard__backfill_retain(rguard_replica *rep, struct rguard_put *put);

/* ---- feed.c, intake.c: a snapshot goes from a leader to a follower --------------------------- */

/* Unless @peer is being sent one. */
int rguard__feed_begin(rguard_replica *rep, uint64_t peer);
void rguard__feed_want(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);
/* Ends the feeds of the snapshot at @index. Returns false if @peer was not being sent that one. */
bool rguard__feeds_reject(rguard_replica *rep, uint64_t peer, uint64_t index);
void rguard__feeds_tick(rguard_replica *rep);
/* The index of the oldest one that is being sent, or UINT64_MAX. */
uint64_t rguard__feeds_oldest(const rguard_replica *rep);
void rguard__feeds_free(rguard_replica *rep);

void rguard__intake_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer);
void rguard__intake_part(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *part);
void rguard__intake_tick(rguard_replica *rep);
/* The file of the snapshot that libraft has just been given. It lacks only its name. */
struct rguard_snapshot_writer rguard__intake_take(rguard_replica *rep);
void rguard__intake_free(rguard_replica *rep);

/* ---- content.c: the state is not the others' ------------------------------------------------- */

enum rguard_fate { RGUARD_FATE_GIVEN_UP, RGUARD_FATE_WITHHELD, RGUARD_FATE_TRUSTED };

/* What earlier runs have noted; what follows from it, once libraft has started. */
int rguard__content_load(rguard_replica *rep);
void rguard__content_resume(rguard_replica *rep);
void rguard__content_outvoted(rguard_replica *rep);
void rguard__content_still_outvoted(rguard_replica *rep);
void rguard__content_cleared(rguard_replica *rep);
void rguard__content_tick(rguard_replica *rep);
/* Of the snapshot that the peers were asked about. */
enum rguard_fate rguard__content_fate(rguard_replica *rep);
/* No snapshot that was withheld is left. */
void rguard__content_trusted(rguard_replica *rep);

/* ---- blame.c, complaints.c: a snapshot is bad although its checksums match ------------------- */

/* Reads what earlier runs have noted. */
int rguard__blame_load(rguard_replica *rep);
void rguard__blame_tick(rguard_replica *rep);
/* Call it when an own snapshot has been stored, or has failed. */
void rguard__blame_made(rguard_replica *rep, const struct rguard_put *put);
/* Call it when the snapshot of member @sender has replaced the log. */
void rguard__blame_installed(rguard_replica *rep, uint64_t sender);
/* Ends the process: the leader's snapshot at @index has failed to load with @error. */
__attribute__((noreturn)) void rguard__blame_unloadable(rguard_replica *rep, uint64_t index,
                                                        int error);
/* Returns true if @offer is turned down; @peer has then been told why. */
bool rguard__blame_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer);
/* Call it when a quorum has confirmed the state. */
void rguard__blame_cleared(rguard_replica *rep);
/* Returns true if @want is a complaint, which has then been dealt with. */
bool rguard__complaint_hear(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);

/* ---- full.c: the disk is --------------------------------------------------------------------- */

/* True: it leads, and is to hand over. */
bool rguard__full_settle(rguard_replica *rep);
void rguard__full_tick(rguard_replica *rep);
/* From standing for election. */
bool rguard__full_holds_back(const rguard_replica *rep);
/* Proposals of so many bytes: 0, RGUARD_EBUSY (not yet) or -ENOSPC. */
int rguard__full_admit(rguard_replica *rep, size_t bytes);
bool rguard__full_spares_barriers(rguard_replica *rep);
/* @m loses the entries for which its receiver has no room. */
void rguard__full_outgoing(rguard_replica *rep, struct raft_message *m);
void rguard__full_incoming(rguard_replica *rep, struct raft_message *m);
/* A leader's snapshot has not fitted; is another attempt of use; may it replace log and state? */
void rguard__full_of_snapshot(rguard_replica *rep, uint64_t bytes);
bool rguard__full_takes_snapshot(rguard_replica *rep, uint64_t bytes);
bool rguard__full_installs(rguard_replica *rep, const struct raft_install_snapshot *s);

/* ---- info.c ---------------------------------------------------------------------------------- */

/* An enum rguard_role, an enum rguard_standing. */
int rguard__public_role(const rguard_replica *rep);
uint64_t rguard__standing(const rguard_replica *rep);

/* ---- ladder.c -------------------------------------------------------------------------------- */

bool rguard__ladder_allows(uint32_t from, uint32_t to);
/* Asserts that the move is allowed. */
void rguard__ladder_move(rguard_replica *rep, uint32_t to);
bool rguard__may_campaign(const rguard_replica *rep);

/* ---- recovery.c: the state is damaged -------------------------------------------------------- */

/* From now on, and until it is undone, a violation sends the notice from the signal handler. */
int rguard__hook_violations(rguard_replica *rep);
void rguard__unhook_violations(rguard_replica *rep);
/* Applying @c has ended in @rv. True: it may be applied again. False: the replica is POISONED. */
bool rguard__recover_entry(rguard_replica *rep, struct rguard_command *c, int rv,
                           struct rguard_violation *v, void **copy);
/* Damage was found between two applies: contained at once, healed when libraft has returned. */
void rguard__suspect(rguard_replica *rep, struct rguard_violation *v);
void rguard__heal(rguard_replica *rep);
/* CONTAINED to ROLLED_BACK, with the state of entry @to. Does not return when that cannot be
 * had. Stays CONTAINED when the replay convicts the engine (apply/declared.c). */
void rguard__reload(rguard_replica *rep, uint64_t to);
void rguard__begin_probation(rguard_replica *rep);
/* Asks the peers for their digests again; acts on what they say. */
void rguard__probe(rguard_replica *rep);
void rguard__follow_verdict(rguard_replica *rep, enum rguard_verdict verdict);

/* ---- undeclared.c: the engine forgets rguard_touch() ----------------------------------------- */

void rguard__stop_with_peers(rguard_replica *rep);

/* ---- fatal.c: the process cannot go on ------------------------------------------------------- */

/* Logs what has ended the last process, and sees to it that this one leaves a record in @dir. */
void rguard__expect_faults(const struct rguard_node *node, const char *dir);
void rguard__last_words(struct rguard_node *node, const char *why);
void rguard__storage_failed(rguard_replica *rep, int status, const char *what);
/* Term and vote become durable, or the storage has failed. */
int rguard__store_vote(rguard_replica *rep);
__attribute__((noreturn)) void rguard__start_over(rguard_replica *rep, const char *why);

#endif
