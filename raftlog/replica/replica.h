/* SPDX-License-Identifier: Apache-2.0 */
/* The replica is the only module that knows all the others. Events come in, the other modules
 * report what they have found, and what follows is decided here. Begin with loop.c.
 *
 * One write takes this path on the leader:
 *
 *     client.c        rguard_propose() puts the command into libraft's log
 *     loop.c          the batch of proposals is released to the disk and the peers
 *     raft_io.c       the entries become durable; raft_rpc.c sends them and gets the answers
 *     raft_fsm.c      libraft has committed the entry
 *     apply/apply.c   the engine applies it under guard; a fault leads to rollback.c
 *     client.c        the proposer's callback runs
 *
 * All functions run on the loop's thread, unless their comment names a worker. */
#ifndef RGUARD_RAFTLOG_REPLICA_H
#define RGUARD_RAFTLOG_REPLICA_H

#include "raftlog/apply/apply.h"
#include "raftlog/net/snapshot.h"
#include "raftlog/protocol/protocol.h"
#include "raftlog/replica/monitor.h"
#include "raftlog/replica/repair.h"
#include "raftlog/storage/storage.h"
#include "raftlog/watchdog/watchdog.h"

/* This is what the replica remembers from one loop step to the next (loop.c). */
struct rguard_loop_state
{
    /* This many loop steps are open, nested in each other. It is 0 between steps. */
    unsigned depth;
    /* libraft wants a tick at this interval. */
    unsigned tick_ms;
    /* The other modules were last told of this libraft role, term and followed leader. */
    int role;
    uint64_t term, leader;
};

/* A leader hands over when its event loop, its disk or its network stalls. */
enum rguard_stall { RGUARD_STALL_LOOP, RGUARD_STALL_DISK, RGUARD_STALL_NETWORK, RGUARD_STALLS };

/* A leader detects its own stalls with this state (handover.c). */
struct rguard_stall_state
{
    /* This stall timeout is used if the loop has no watchdog, which would have its own. */
    struct rguard_stall_timeout timeout;
    /* Since this time the leader's disk has been behind those of a majority; 0 if it is not. */
    uint64_t behind_since_ms;
    /* Bit i is set if member i of the configuration was heard since a majority last was. */
    unsigned heard;
    /* This many ticks have passed since a majority was last heard. */
    unsigned silent_ticks;
    /* True if the handover message for the present network stall has been sent. */
    bool network_reported;
    /* These counters of stalls, by enum rguard_stall, are for the metrics. */
    uint64_t stalls[RGUARD_STALLS];
};

/* Proposals go to the disk and the peers in batches (group commit, loop.c). */
struct rguard_proposal_batch
{
    /* This is the first entry of the batch that has not been sent yet; 0 if there is none. */
    uint64_t first;
    /* The previous batch ended with this entry, and was sent at this time. */
    uint64_t sent, sent_ms;
    /* A peer last acknowledged this entry while it was still uncommitted. */
    uint64_t acked;
    /* True if the pending batch has been held back, to wait for the previous one. */
    bool waits;
};

/* This struct tracks the program's proposals and reads that are not answered yet (client.c). */
struct rguard_requests
{
    /* The proposals that are not answered yet have this many bytes together. */
    size_t inflight_bytes;
    /* The log last named this member as too old for client sessions or the engine's version. */
    uint64_t old_member;
    /* Finished proposals are kept in this list for reuse. */
    struct rguard_propose_req *propose_free;
    /* These reads wait for the next check of leadership, in the order of their arrival. */
    struct rguard_read_req *reads_waiting, **reads_waiting_tail;
    /* These reads share the check of leadership that is under way. */
    struct rguard_read_req *reads_running;
    /* Finished reads are kept in this list for reuse. */
    struct rguard_read_req *read_free;
    /* This barrier entry confirms leadership for reads. It is busy until libraft calls back. */
    struct raft_barrier read_barrier;
    bool read_barrier_busy;
    /* The running reads wait for a ReadIndex round that began in this term; 0 if they do not. */
    uint64_t read_index_term;
};

/* This struct holds the one membership change that may be in progress (membership.c). */
struct rguard_changes
{
    /* A change is WANTED until its entry is appended, UNDER_WAY until that is committed, and OVER
     * until its callback has run. */
    enum {
        RGUARD_CHANGE_NONE,
        RGUARD_CHANGE_WANTED,
        RGUARD_CHANGE_UNDER_WAY,
        RGUARD_CHANGE_OVER
    } step;
    /* This is a copy of the program's request. Its address points into the array below. */
    struct rguard_change change;
    char address[RGUARD_MAX_ADDRESS];
    rguard_change_cb cb;
    void *user;
    struct raft_change request;
    /* The change was requested in this term, and has waited this long for the members' answers. */
    uint64_t term, waited_ms;
    /* This is the number of the first ReadIndex round after the request; 0 until it has begun. */
    uint64_t read_index_round;
    /* The callback of a change that is OVER gets this status. */
    int status;

    /* A replacement has yet to remove this voter, or 0. The log was searched for it in that
     * term. */
    uint64_t to_remove, to_remove_term;
    /* The log last named this node as unable to join. */
    uint64_t not_admitted;
    /* The commit index is sampled every half election timeout, and the last sample is sampled_ms
     * old. A member has caught up if it has the older of the two samples. */
    uint64_t committed_before, committed_lately, sampled_ms;
};

/* This struct tracks the recovery from memory faults (rollback.c). */
struct rguard_recovery
{
    /* True if the state is damaged, and must be reloaded before anything else uses it. */
    bool suspect;
    /* True if the newest snapshot may share the damage, so that the reload starts at the oldest. */
    bool diverged;
    /* True if a read has failed on a freshly reloaded state, which shows a bug in the engine. Reads
     * then cause no more reloads. */
    bool misreads;
    /* These count the violations found, and those that were cured by a rewind or by a reload. */
    uint64_t violations, rewinds, reloads;
    /* The scrubber has found this many undeclared changes in a row, the last one at finding_ms. */
    unsigned findings;
    uint64_t finding_ms;
};

/* This struct tracks a replica whose digest differs from its peers', and the snapshots that no peer
 * has confirmed (digest.c). */
struct rguard_divergence
{
    /* The data directory records that the replica diverged at this index; 0 if it does not. */
    uint64_t noted;
    /* This is the index of the first stored snapshot that no peer has confirmed, or 0. Neither it
     * nor a later one is sent to a follower. */
    uint64_t withheld;
    /* This many digest comparisons had been won when a withheld snapshot was last stored, or its
     * replacement tried. */
    uint64_t agreed;
    /* The reload has been repeated this many times since the replica diverged. */
    unsigned retries;
    /* True if the replica has asked for a re-sync. */
    bool resyncs;
    /* True if the replica has stopped, because it diverged again after a re-sync. */
    bool stopped;
    /* This snapshot waits for a peer to confirm its digest before it is written (snapshot.c). */
    struct put *waiting;
    /* True if the state has come into doubt since the waiting snapshot was taken. */
    bool doubted;
};

/* This struct tracks snapshots that are bad although their checksums match (snapshot_blame.c). */
struct rguard_blame
{
    /* This many snapshots of this replica in a row did not have the digest of its state. */
    unsigned bad_content;
    /* Followers have failed to load this many of its snapshots since one was acknowledged. */
    unsigned complaints;
    /* A follower could not load this replica's snapshot at this index; 0 if there is no such
     * one. */
    uint64_t rejected;
    /* This leader has handed over this many times because of complaints. */
    unsigned handovers;
    /* The leader does not hand over for a complaint again before this time. */
    uint64_t handover_ms;
    /* True if a follower has shown a snapshot of this replica to be wrong, so that a reload is
     * due. */
    bool accused;

    /* The leader's snapshot at this index did not load here, and the leader has not been told
     * yet. */
    uint64_t refused;
    /* The state came from this member's snapshot, and no majority has agreed with it since; or
     * 0. */
    uint64_t source;
    /* This many digest comparisons had been won before that snapshot was loaded. */
    uint64_t agreed;
    /* This follower declines the snapshots of this member, or 0, until the time until_ms. */
    uint64_t doubted, until_ms;
};

/* This struct tracks a full disk (disk_full.c). */
struct rguard_disk_full
{
    /* True while the disk counts as full. */
    bool now;
    /* At this time the disk last became full or free, or this node handed over because of it. */
    uint64_t since_ms;
    /* The last proposal that did not fit needed this many bytes in the log. */
    uint64_t wanted;
    /* The last snapshot from the leader that did not fit needed this many bytes on the disk. */
    uint64_t file;
    /* These count how often the disk became full, and the calls to propose that were refused. */
    uint64_t times, refused;
};

/* These are requests of libraft whose callbacks must run from the loop, and not at once. */
struct rguard_pending
{
    /* The first list keeps finished sends for reuse. The second has those that queued no frame. */
    struct rguard_sending *sending_free, *sends_failed;
    /* This counts the messages that could not be sent. */
    uint64_t send_dropped;
    /* This request to store a snapshot has yet to be told that it failed; NULL if there is none. */
    struct raft_io_snapshot_put *put_refused;
    raft_io_snapshot_put_cb put_refused_cb;
};

/* This record describes the last batch of entries that a follower was sent from the disk. */
struct rguard_backfill
{
    uint64_t peer, first, sent_ms;
};

/* This struct tracks the snapshots that travel to and from this replica. */
struct rguard_transfers
{
    struct rguard_backfill backfills[RGUARD_CHANNEL_MAX_PEERS];
    /* This list has one sender for each follower that is being sent a snapshot. */
    struct rguard_snapshot_sender *senders;
    /* True if a snapshot file could not be sent, so that the next is verified before it is. */
    bool doubt;
    /* True if no snapshot was fit to send, so that a follower waits for the next one. */
    bool awaited;
    /* This receiver takes in the leader's snapshot; NULL if none is arriving. */
    struct rguard_snapshot_receiver *receiver;
    /* The follower accepts no offer of a snapshot before this time. */
    uint64_t pause_ms;
    /* This many received snapshots in a row could not be stored. */
    unsigned failures;
};

/* This struct holds the callbacks that run while a replica closes, in the order of its fields. */
struct rguard_closing
{
    raft_io_close_cb io_closed;
    raft_close_cb raft_closed;
    /* rguard_wal_close() returned this status. */
    int wal_status;
    /* The program passed this callback to rguard_replica_close(). */
    void (*closed)(void *user);
    void *user;
};

/* A replica is one member of one Raft group, with its engine, its log and its connections. */
struct rguard_replica
{
    /* The node must be the first field, because rguard__before_exit() casts it to the replica. */
    struct rguard_node node;
    /* This is the replica's copy of options.peers. */
    struct rguard_peer given_peers[RGUARD_CHANNEL_MAX_PEERS];
    struct raft *raft;
    struct raft_fsm fsm;

    /* Each of these fields is the state of another module. */
    struct rguard_libraft libraft;
    struct rguard_storage storage;
    struct rguard_peers peers;
    struct rguard_apply apply;

    /* The remaining fields belong to this module. */
    struct rguard_loop_state loop;
    struct rguard_stall_state stall;
    struct rguard_proposal_batch batch;
    struct rguard_requests requests;
    struct rguard_changes changes;
    struct rguard_recovery recovery;
    struct rguard_disk_full full;
    struct rguard_disk_repair repair;
    struct rguard_divergence divergence;
    struct rguard_blame blame;
    struct rguard_pending pending;
    struct rguard_transfers transfers;
    struct rguard_closing close;
    struct rguard_monitor monitor;
    struct rguard_latency latency;
};

/* ---- open.c ---------------------------------------------------------------------------------- */

/* Does the work of rguard_replica_open() on the given @seams, through which a simulator replaces
 * the disk, the network and the clock. */
int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap);
/* Gives each module its pointers to the node, to libraft and to what else it may use. */
void rguard__replica_wire(rguard_replica *rep);
/* Starts libraft after a delayed start: an empty node has heard from its peers, or a damaged one is
 * repaired. It does nothing for RGUARD_BOOTSTRAP_UNDECIDED, and ends the process if the start fails. */
void rguard__replica_begin(rguard_replica *rep, enum rguard_bootstrap_decision begin);

/* ---- loop.c ---------------------------------------------------------------------------------- */

/* Opens a loop step. Every call from the event loop into libraft must be inside one. Steps nest. */
void rguard__loop_step_begin(rguard_replica *rep);
/* Closes a loop step. The outermost one then does the work that the step has made necessary. */
void rguard__loop_step_end(rguard_replica *rep);
/* Closes a loop step without doing the pending work, which is left to a later step. */
void rguard__loop_step_leave(rguard_replica *rep);
/* Runs an empty loop step, which only does the pending work. */
void rguard__loop_step(rguard_replica *rep);
/* Runs the periodic work of every module, and then libraft's tick. Call it inside a loop step. */
void rguard__loop_tick(rguard_replica *rep);
/* Cancels the workers and closes libraft, once a closing replica has nothing left to wait for. */
void rguard__replica_finish_close(rguard_replica *rep);

/* Adds the proposed entry @index to the pending batch. @index is 0 if the proposal has failed. */
void rguard__batch_add(rguard_replica *rep, uint64_t index);
/* Releases the pending batch to the disk and the peers, unless it is to wait for the previous
 * one. */
void rguard__batch_send_if_due(rguard_replica *rep);
/* Sends the pending batch now, or at the end of the open loop step. Call it before a voluntary
 * handover, so that the successor has every entry. */
void rguard__batch_flush(rguard_replica *rep);
/* Sends the pending batch if @m is about to commit the previous one. Call it before libraft sees
 * @m. */
void rguard__batch_on_message(rguard_replica *rep, const struct raft_message *m);
/* Sends the pending batch if the leader's own write is about to commit the previous one. Call it
 * before libraft hears that the write is durable. */
void rguard__batch_on_stored(rguard_replica *rep);
/* Returns true if @m would send the pending batch early. libraft tries that whenever a late
 * acknowledgement arrives. */
bool rguard__batch_holds(const rguard_replica *rep, const struct raft_message *m);

/* ---- events.c -------------------------------------------------------------------------------- */

/* Returns the callbacks through which the channel delivers frames, timers and other events. */
struct rguard_channel_events rguard__events(rguard_replica *rep);
/* Passes a frame from @peer to the module that handles its @type. @user is the replica. */
void rguard__on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);
/* Handles a connection to @peer that has come up or gone down. @user is the replica. */
void rguard__on_connection(void *user, uint64_t peer, bool up);
/* Handles a datagram that may be the leader's handover message. @user is the replica. */
void rguard__on_handover(void *user, const uint8_t *bytes, size_t len);

/* ---- client.c -------------------------------------------------------------------------------- */

/* Starts one check of leadership for all waiting reads, unless another is under way. */
void rguard__reads_issue(rguard_replica *rep);
/* Answers the reads that wait for a ReadIndex round, if it has succeeded or leadership is lost. */
void rguard__reads_process(rguard_replica *rep);
/* Repeats the ReadIndex round, or starts one for reads whose barrier is stuck behind a full
 * disk. */
void rguard__reads_tick(rguard_replica *rep);
/* Answers all reads with RGUARD_ECANCELED, when the replica closes. */
void rguard__reads_cancel(rguard_replica *rep);
/* Frees the request structs that were kept for reuse. */
void rguard__requests_free(rguard_replica *rep);

/* ---- raft_io.c, raft_rpc.c, raft_fsm.c: what libraft calls ----------------------------------- */

/* Fills in the struct raft_io through which libraft reaches the disk, the network and the clock. */
void rguard__io_init(rguard_replica *rep);
/* Fills in the struct raft_fsm through which libraft reaches the engine, and loads the failure
 * count of an earlier process. */
void rguard__fsm_init(rguard_replica *rep);
/* Implements raft_io.send. @cb may be NULL; otherwise it runs later, from the loop, if 0 is
 * returned. */
int rguard__io_send(struct raft_io *io, struct raft_io_send *req,
                    const struct raft_message *message, raft_io_send_cb cb);
/* Runs libraft's callbacks for the sends that queued no frame. */
void rguard__sends_failed(rguard_replica *rep);
/* Frees the send structs that were kept for reuse. */
void rguard__sends_free(rguard_replica *rep);
/* Gives the message @m to libraft, or drops it if this replica must not act on it. Either way the
 * message is consumed. Call it inside a loop step. */
void rguard__deliver(rguard_replica *rep, struct raft_message *m);
/* Shows @m to the handover logic and to the workarounds for libraft, which may change it. The
 * process ends if libraft could not handle the message without a restart. */
void rguard__before_receiving(rguard_replica *rep, struct raft_message *m);

/* ---- state.c --------------------------------------------------------------------------------- */

/* Returns true if the recovery state @to may follow the state @from. */
bool rguard__recovery_state_allows(uint32_t from, uint32_t to);
/* Moves the replica to the recovery state @to, mutes or unmutes it accordingly, and reports the
 * change. It asserts that the move is allowed. */
void rguard__set_recovery_state(rguard_replica *rep, uint32_t to);
/* Returns true if nothing keeps this node from standing for election. */
bool rguard__may_campaign(const rguard_replica *rep);
/* Returns the enum rguard_role that the program is shown. */
int rguard__public_role(const rguard_replica *rep);
/* Returns this node's enum rguard_standing. */
uint64_t rguard__standing(const rguard_replica *rep);

/* Logs the fault that ended the last process, and arranges that a fault of this one leaves a record
 * in @dir. */
void rguard__expect_faults(const struct rguard_node *node, const char *dir);
/* Runs just before the process ends for the reason @why. It logs that, and a leader hands over. */
void rguard__before_exit(struct rguard_node *node, const char *why);
/* Mutes the replica after the storage operation @what has failed with @status. A leader hands over,
 * and the process ends with the present loop step. */
void rguard__storage_failed(rguard_replica *rep, int status, const char *what);
/* Makes term and vote durable. An error is returned after rguard__storage_failed() was called. */
int rguard__store_vote(rguard_replica *rep);
/* Ends the process so that libraft starts afresh, once the queued truncation of the log is
 * durable. */
__attribute__((noreturn)) void rguard__start_over(rguard_replica *rep, const char *why);

/* ---- rollback.c: the state is damaged -------------------------------------------------------- */

/* Prepares the handover message, and has the signal handler send it when a violation occurs. */
int rguard__hook_violations(rguard_replica *rep);
/* Undoes rguard__hook_violations(). */
void rguard__unhook_violations(rguard_replica *rep);
/* Recovers after applying @c has failed with @rv. Returns true if the state is rolled back and @c
 * may be applied again, and false if the replica is now POISONED. It may also end the process. If
 * @c had to be read from the disk, the caller frees *@copy. */
bool rguard__recover_entry(rguard_replica *rep, struct rguard_command *c, int rv,
                           struct rguard_violation *v, void **copy);
/* Handles damage that was found between two applies. The replica is muted at once, and
 * rguard__reload_if_suspect() rebuilds the state later. If the leader's snapshot is about to
 * replace the state, that cures it instead. Under RGUARD_POLICY_ABORT the process ends. */
void rguard__contain_damage(rguard_replica *rep, struct rguard_violation *v);
/* Steps down, reloads the state and begins probation, if rguard__contain_damage() has asked for
 * it. */
void rguard__reload_if_suspect(rguard_replica *rep);
/* Rebuilds the state after entry @to, and moves from CONTAINED to ROLLED_BACK. The process ends if
 * that fails. The replica stays CONTAINED if the replay catches the engine at an undeclared
 * write. */
void rguard__reload(rguard_replica *rep, uint64_t to);
/* Puts a rolled-back replica on probation: it does not campaign until a quorum confirms its
 * digest. */
void rguard__begin_probation(rguard_replica *rep);
/* Asks the peers again for the digests that are still awaited, and acts on the verdict, if any. */
void rguard__probe_digests(rguard_replica *rep);
/* Acts on what a comparison of digests with the peers has shown about this replica's state. */
void rguard__follow_verdict(rguard_replica *rep, enum rguard_verdict verdict);
/* Stops this replica too, if two peers have stopped because the engine makes undeclared writes. */
void rguard__stop_with_peers(rguard_replica *rep);

/* ---- digest.c: the state has diverged -------------------------------------------------------- */

/* This is what becomes of a new snapshot after the peers were asked to confirm its digest. */
enum rguard_fate {
    /* The snapshot is discarded, and the log stays. */
    RGUARD_FATE_GIVEN_UP,
    /* The snapshot is stored so that the log can shrink, but it is sent to nobody. */
    RGUARD_FATE_WITHHELD,
    /* The snapshot is stored, and may be sent to followers. */
    RGUARD_FATE_TRUSTED
};

/* Reads what earlier processes have recorded about divergence and about bad snapshots. */
int rguard__divergence_load(rguard_replica *rep);
/* Resumes probation if an earlier process had diverged. Call it once libraft has started. */
void rguard__divergence_resume(rguard_replica *rep);
/* Records on disk, and reports, that a majority has another digest than this replica. */
void rguard__divergence_found(rguard_replica *rep);
/* Asks for a re-sync, because a reload has not cured the divergence. It stops the replica instead
 * if a re-sync has not cured it either. */
void rguard__divergence_persists(rguard_replica *rep);
/* Forgets the divergence, because a quorum has confirmed this replica's digest. */
void rguard__divergence_cleared(rguard_replica *rep);
/* Repeats a reload, or replaces a withheld or bad snapshot, when that is due. Call it at every
 * tick. */
void rguard__divergence_tick(rguard_replica *rep);
/* Decides what becomes of the snapshot whose digest the peers were asked to confirm. */
enum rguard_fate rguard__snapshot_fate(rguard_replica *rep);
/* Records that no withheld snapshot is left in the data directory. */
void rguard__withheld_clear(rguard_replica *rep);

/* ---- snapshot.c, snapshot_load.c ------------------------------------------------------------- */

/* Implements raft_io.snapshot_put. @trailing is 0 for a snapshot that has come from the leader. */
int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);
/* Tells libraft that its request to store a snapshot has failed, if such an answer is pending. */
void rguard__snapshot_refused(rguard_replica *rep);
/* Writes or discards the snapshot that waits for a peer's confirmation, once that is decided. */
void rguard__snapshot_resume(rguard_replica *rep);
/* Implements raft_io.snapshot_get. libraft gets a snapshot without data; the sender reads the
 * file. */
int rguard__snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                         raft_io_snapshot_get_cb cb);

/* Gives the engine the newest snapshot that it can load, at the start. The results are those of
 * rguard__load_base(). */
int rguard__load_first(rguard_replica *rep, struct raft_snapshot **out, raft_index *first);
/* Replaces the state with the snapshot at @index, or with the empty state for 0, and blocks until
 * that is done. If the snapshot is to blame for an error, storage.unloadable becomes @index. */
int rguard__load_now(rguard_replica *rep, int reason, uint64_t index, uint64_t term);
/* Reads the leader's snapshot @s, which has just been stored, into the engine. It runs on a
 * worker. */
int rguard__load_stored(rguard_replica *rep, const struct raft_snapshot *s);
/* Checks the content of a newly written snapshot file. It runs on a worker as rguard_put.check,
 * with the replica as @user. */
int rguard__check_stored(void *user, struct rguard_snapshot_reader *r);

/* ---- snapshot_send.c, snapshot_receive.c: from a leader to a follower ------------------------ */

/* Begins to send a snapshot to @peer, unless one is on its way. Returns RGUARD_EBUSY if that has to
 * wait, or if the peer was sent entries from the disk instead. */
int rguard__sender_begin(rguard_replica *rep, uint64_t peer);
/* Handles the request of the follower @peer for more bytes of its snapshot. */
void rguard__sender_on_want(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);
/* Ends all transfers of the snapshot at @index. Returns false if @peer was not being sent that
 * one. */
bool rguard__senders_reject(rguard_replica *rep, uint64_t peer, uint64_t index);
/* Repeats each sender's offer and renews its byte budget, or ends it if it is done. */
void rguard__senders_tick(rguard_replica *rep);
/* Returns the index of the oldest snapshot that is being sent, or UINT64_MAX. */
uint64_t rguard__senders_oldest(const rguard_replica *rep);
/* Frees all senders, when the replica is freed. */
void rguard__senders_free(rguard_replica *rep);
/* Makes @put, a withheld snapshot, spare the last confirmed one and the log behind it, as long as a
 * member could decide the tie and the disk has space. */
void rguard__backfill_retain(rguard_replica *rep, struct rguard_put *put);

/* Handles a leader's offer of a snapshot: it begins or continues to receive it, or declines. */
void rguard__receiver_on_offer(rguard_replica *rep, uint64_t peer,
                               const struct rguard_transfer *offer);
/* Queues a chunk for the worker to write. It ignores any chunk but the one that is expected
 * next. */
void rguard__receiver_on_part(rguard_replica *rep, uint64_t peer,
                              const struct rguard_transfer *part);
/* Abandons the transfer if the snapshot is no longer needed, or has not been offered for long. */
void rguard__receiver_tick(rguard_replica *rep);
/* Frees the receiver and returns its file, which has all data and lacks only its final name. Call
 * it when libraft stores the received snapshot. */
struct rguard_snapshot_writer rguard__receiver_take(rguard_replica *rep);
/* Frees the receiver, if there is one, and removes its unfinished file. */
void rguard__receiver_free(rguard_replica *rep);
/* Prepares the engine for the leader's snapshot @s. Returns false if libraft must not see @s now,
 * because the engine refuses it, the disk is full, or another transfer has to end first. */
bool rguard__snapshot_admit(rguard_replica *rep, const struct raft_install_snapshot *s);

/* ---- snapshot_blame.c, snapshot_complaints.c: bad although the checksums match --------------- */

/* Reads what earlier processes have recorded about the snapshots that they received. */
int rguard__blame_load(rguard_replica *rep);
/* Reloads the state or takes another snapshot, if a bad snapshot has made that necessary. */
void rguard__blame_tick(rguard_replica *rep);
/* Notes the outcome of a snapshot that this replica has taken. A second one in a row with bad
 * content is treated as damage to the state. */
void rguard__blame_made(rguard_replica *rep, const struct rguard_put *put);
/* Records that the state now stems from the snapshot of member @sender, which has replaced the
 * log. */
void rguard__blame_installed(rguard_replica *rep, uint64_t sender);
/* Ends the process, because the leader's snapshot at @index has failed to load with @error. */
__attribute__((noreturn)) void rguard__blame_unloadable(rguard_replica *rep, uint64_t index,
                                                        int error);
/* Returns true if this follower declines the snapshot in @offer; @peer has then been told why. */
bool rguard__blame_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer);
/* Ends the doubt about received snapshots, because a quorum has confirmed the state. If another
 * member's snapshot was the cure, the first sender is told that its own was wrong. */
void rguard__blame_cleared(rguard_replica *rep);
/* Returns true if the frame @want is a follower's complaint about a snapshot, and then acts on
 * it. */
bool rguard__complaint_hear(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);

/* ---- membership.c ---------------------------------------------------------------------------- */

/* Describes the server @s as this node sees it, in the form that rguard_members() reports. */
struct rguard_member rguard__member(rguard_replica *rep, const struct raft_server *s);
/* Adds the node @id, which asks to join, as a non-voter. It does nothing unless this node leads. */
void rguard__on_join_request(rguard_replica *rep, uint64_t id, const char *address);
/* Returns true while leadership is being transferred to a named node. The log must not grow
 * then. */
bool rguard__awaits_successor(const rguard_replica *rep);
/* Appends the configuration entry of the requested change, once it is safe. Do not call it from
 * inside libraft. */
void rguard__changes_append(rguard_replica *rep);
/* Advances a transfer of leadership, and runs the callback of a change that is over. */
void rguard__changes_process(rguard_replica *rep);
/* Advances the timers of the change in progress, and resumes what an earlier leader left
 * unfinished. */
void rguard__changes_tick(rguard_replica *rep);
/* Answers the change in progress with RGUARD_ELOST, when the replica closes. */
void rguard__changes_cancel(rguard_replica *rep);

/* ---- handover.c: a leader stalls ------------------------------------------------------------- */

/* Returns the label of @what in metrics and events. */
const char *rguard__stall_name(enum rguard_stall what);
/* Returns the stall timeout of the loop's watchdog, or the replica's own if there is no
 * watchdog. */
struct rguard_stall_timeout *rguard__replica_stall_timeout(rguard_replica *rep);
/* Reports a stall of the loop, during which the watchdog has sent the handover message, and
 * prepares a new message. The watchdog has it called once the loop runs again. */
void rguard__loop_stalled(void *replica);
/* Returns true if this leader's disk has been behind a majority's for too long. The caller then
 * hands over and calls rguard__disk_stalled(). Call it at every tick. */
bool rguard__disk_hangs(rguard_replica *rep);
/* Reports a stall of the disk, and lets the stall timeout adapt to its length. */
void rguard__disk_stalled(rguard_replica *rep);
/* Notes that a frame has arrived from @peer. */
void rguard__network_stall_hear(rguard_replica *rep, uint64_t peer);
/* Sends the handover message if this leader has heard from no majority for too long. */
void rguard__network_stall_tick(rguard_replica *rep);

/* ---- disk_full.c ----------------------------------------------------------------------------- */

/* Notices that the disk has become full. Returns true if this node leads and is to hand over. */
bool rguard__disk_full_check(rguard_replica *rep);
/* Notices that the disk has free space again. Call it at every tick. */
void rguard__disk_full_tick(rguard_replica *rep);
/* Returns true while a full disk keeps this node from campaigning. */
bool rguard__disk_full_bars_campaign(const rguard_replica *rep);
/* Returns 0 if this disk and a majority have space for proposals of so many @bytes, RGUARD_EBUSY if
 * this one may have it soon, and otherwise -ENOSPC. */
int rguard__disk_full_admit(rguard_replica *rep, size_t bytes);
/* Returns true if reads must use ReadIndex, because a barrier entry might not fit on the disks. */
bool rguard__disk_full_avoids_barriers(rguard_replica *rep);
/* Cuts the outgoing AppendEntries @m down to the entries for which its receiver has space. */
void rguard__disk_full_outgoing(rguard_replica *rep, struct raft_message *m);
/* Cuts the incoming AppendEntries @m down to the entries that fit, and tells the leader how much
 * space is left. It does nothing unless this disk is full. */
void rguard__disk_full_incoming(rguard_replica *rep, struct raft_message *m);
/* Notes that a leader's snapshot of so many @bytes did not fit. The disk is full until it would. */
void rguard__disk_full_needs_snapshot(rguard_replica *rep, uint64_t bytes);
/* Returns false if an earlier snapshot did not fit, and one of so many @bytes would not either. */
bool rguard__disk_full_may_receive(rguard_replica *rep, uint64_t bytes);
/* Returns true if the disk has the space to replace log and state with the leader's snapshot @s. */
bool rguard__disk_full_may_install(rguard_replica *rep, const struct raft_install_snapshot *s);

#endif
