/* SPDX-License-Identifier: Apache-2.0 */
/* The replica is the only module that knows all the others. Events come in, the other modules
 * report what they have found, and what follows is decided here. Begin with loop.c.
 *
 * One write takes this path on the leader:
 *
 *     client.c        rguard_propose() puts the command into libraft's log
 *     loop.c          the proposal batch is released to the disk and the peers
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
#include "raftlog/replica/blocked.h"
#include "raftlog/replica/catch_up.h"
#include "raftlog/replica/monitor.h"
#include "raftlog/replica/read.h"
#include "raftlog/replica/repair.h"
#include "raftlog/replica/tolerate.h"
#include "raftlog/storage/storage.h"
#include "raftlog/watchdog/watchdog.h"

#include <sys/queue.h>

/* This is what the replica remembers from one loop step to the next (loop.c). A loop step handles
 * one event, and then all the work that the event has made necessary. */
struct rguard_loop_state
{
    /* This many loop steps are open, nested in each other. It is 0 between steps. */
    unsigned depth;
    /* libraft's tick callback is called every so many ms. */
    unsigned tick_ms;
    /* libraft had this role, term and leader (0 if none is followed) when loop.c last looked. A
     * difference is a change that the other modules must be told of. */
    int role;
    uint64_t term, leader;
};

/* A leader hands over when its event loop, its disk or its network stalls. */
enum rguard_stall { RGUARD_STALL_LOOP, RGUARD_STALL_DISK, RGUARD_STALL_NETWORK, RGUARD_STALLS };

/* A leader detects its own stalls with this state (handover.c). */
struct rguard_stall_state
{
    /* This adaptive limit says how long a leader may stall before it hands over. It is used only if
     * the loop has no watchdog, which has its own. */
    struct rguard_stall_timeout timeout;
    /* Since this time (ms) a majority has stored entries that the leader's own disk has not, with
     * no progress of that disk; 0 if it does not lag. */
    uint64_t behind_since_ms;
    /* Bit i is set once a frame has come from member i of the configuration. All bits are cleared
     * when they make a majority. */
    unsigned heard;
    /* This many ticks (heartbeat intervals) have passed since the leader last heard from a
     * majority. */
    unsigned silent_ticks;
    /* True if the handover message for the present network stall has been sent. */
    bool network_reported;
    /* For this many ticks, while a voter was recovering, the leader has waited in vain for a commit
     * or a ReadIndex round. @progress is the sum of the commit index and the last confirmed round. */
    uint64_t quorum_ticks, progress;
    /* These counters of stalls, by enum rguard_stall, are for the metrics. */
    uint64_t stalls[RGUARD_STALLS];
};

/* Proposals go to the disk and the peers in batches (group commit, loop.c). */
struct rguard_proposal_batch
{
    /* The pending proposal batch, which has gone to neither disk nor peers yet, begins at this
     * index; 0 if there is none. */
    uint64_t first;
    /* The previous proposal batch ended at this index, and was sent at this time (ms). Setting
     * @sent to 0 keeps the pending batch from waiting for it. */
    uint64_t sent, sent_ms;
    /* This is the index in the latest acknowledgement from a follower that was beyond the commit
     * index when it arrived. */
    uint64_t acked;
    /* True if the pending proposal batch is held back until the previous one is about to commit. */
    bool waits;
};

/* This struct tracks the program's proposals that are not answered yet (client.c). */
struct rguard_requests
{
    /* The proposals that are not answered yet have this many bytes together. */
    size_t inflight_bytes;
    /* The last warning about a member that is too old for client sessions, or for the engine's
     * version, named this id. It keeps the warning from being repeated. */
    uint64_t old_member;
    /* These proposals are with libraft and not answered yet, in the order of the log. */
    TAILQ_HEAD(rguard_proposals, rguard_propose_req) pending;
    /* The structs of finished proposals are kept in this list for reuse. */
    struct rguard_propose_req *propose_free;
    /* The entries of these proposals are committed, and the engine is blocked before their results
     * count. The list is in the order of the log. */
    struct rguard_propose_req *waiting, *waiting_last;
};

/* This struct holds the one membership change that may be in progress (membership.c). */
struct rguard_changes
{
    /* A change is WANTED until its entry is appended, UNDER_WAY until that is committed, and OVER
     * until its callback has run. A transfer of leadership has no entry: it is UNDER_WAY once the
     * successor has been told to campaign. */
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
    /* The change was requested in this term, and has waited this many ms for the members' answers
     * or for a successor. */
    uint64_t term, waited_ms;
    /* Before the change is appended, a majority must show that it is alive by answering the
     * ReadIndex round with this number, or a later one; 0 until that round has begun. */
    uint64_t read_index_round;
    /* The callback of a change that is OVER gets this status. */
    int status;
    /* This sentence says why the last change has failed; it is empty if that has not. */
    char cause[192];

    /* A replacement (RGUARD_CHANGE_REPLACE) has promoted the new voter and has yet to remove this
     * old one; 0 if none. A leader searches its log for such a voter once a term, last in
     * to_remove_term. */
    uint64_t to_remove, to_remove_term;
    /* The last warning about a node that cannot join named this id. It keeps the warning from being
     * repeated. */
    uint64_t not_admitted;
    /* The commit index is sampled every half election timeout, and the newer sample,
     * committed_lately, is sampled_ms old. A member counts as caught up, and may be promoted, if
     * its log reaches the older one, committed_before. */
    uint64_t committed_before, committed_lately, sampled_ms;
};

/* This struct tracks the recovery from memory faults (rollback.c). */
struct rguard_recovery
{
    /* True if the state is damaged, and must be reloaded before anything else uses it. */
    bool suspect;
    /* True if the state differs from other replicas', so that the images and the newest snapshot
     * may be wrong too. The next reload then starts at the oldest snapshot. */
    bool diverged;
    /* True if a read has failed on a freshly reloaded state, which shows a bug in the engine.
     * Failing reads then cause no reload, until something else has caused one. */
    bool read_bug;
    /* These count the memory faults found, those cured by undoing one entry's writes (rewinds), and
     * the times that the state was rebuilt (reloads). */
    uint64_t violations, rewinds, reloads;
    /* The memory scrubber has found this many pages changed without rguard_touch(), each within a
     * minute of the one before, and the last at the time finding_ms. */
    unsigned findings;
    uint64_t finding_ms;
    /* The entry with this index keeps failing, and this process image does not try it any more. 0
     * means none. */
    uint64_t given_up;
    /* While a leader steps down because the entry with this index has failed, its proposer is kept
     * waiting for the outcome; otherwise it is 0. */
    uint64_t failing;
    /* True if a fault in an apply has ended the last process image. The other members may have met
     * it too, so that nobody leads. */
    bool follows_fault;
    /* The process with this id has opened the replica. A child of it must not hand over. */
    pid_t pid;
};

/* This struct tracks a replica whose digest differs from its peers', and the snapshots that no peer
 * has confirmed (digest.c). */
struct rguard_divergence
{
    /* A marker file records that the replica's digest differed from a majority's at this index; 0
     * if there is no such file. */
    uint64_t recorded_index;
    /* This is the index of the first stored snapshot whose digest no peer has confirmed, or 0.
     * Neither it nor a later one is sent to a follower. */
    uint64_t withheld;
    /* peers.agreement.agreed, which counts the digest comparisons in which a majority agreed with
     * this replica, had this value when an unconfirmed snapshot was last stored, or its replacement
     * tried. When the count rises, a new snapshot is taken. */
    uint64_t agreed;
    /* The state has been rebuilt this many more times since the first reload failed to cure the
     * divergence. The pause doubles with each. */
    unsigned retries;
    /* True if the replica has asked for a re-sync: to discard log and snapshots, and get the
     * leader's. */
    bool resyncs;
    /* True if the replica has stopped, because it diverged again after a re-sync. */
    bool stopped;
    /* This snapshot waits for a peer to confirm its digest before it is written (snapshot.c). */
    struct put *waiting;
    /* True if the state was rolled back, or its digest disputed, after the snapshot in @waiting was
     * taken. That snapshot is then discarded. */
    bool discard_waiting;
};

/* This struct tracks snapshots that are bad although their checksums match (snapshot_blame.c). */
struct rguard_blame
{
    /* For this many of this replica's snapshots in a row, the digest computed from their content
     * was not that of the state. The second one causes a reload. */
    unsigned bad_content;
    /* Followers have failed to load this many of this replica's snapshots since one last
     * acknowledged a snapshot. From the second on, the leader hands over. */
    unsigned complaints;
    /* A follower could not load this replica's snapshot at this index; 0 if there is no such
     * one. */
    uint64_t rejected;
    /* This node has handed leadership over this many times so that a follower gets another member's
     * snapshot. The pause between such handovers doubles with each. */
    unsigned handovers;
    /* Before this time (ms) the leader does not hand over again for a follower that cannot use its
     * snapshots. */
    uint64_t handover_ms;
    /* True if a follower has reported that this replica's snapshot gave it a wrong state, and
     * another member's the right one. This replica then reloads its own state. */
    bool reload_due;

    /* The leader's snapshot at this index did not load here, and the leader has not been told
     * yet. */
    uint64_t refused;
    /* The state was installed from a snapshot of the member with this id, and no majority has
     * agreed with its digest since; otherwise 0. */
    uint64_t source;
    /* peers.agreement.agreed, which counts the digest comparisons in which a majority agreed with
     * this replica, had this value when the snapshot of @source was installed. */
    uint64_t agreed;
    /* This follower diverged after it had loaded a snapshot of the member with this id, and
     * declines that member's snapshots until the time until_ms; 0 if there is none. */
    uint64_t declined_sender, until_ms;
};

/* This struct tracks a full disk (disk_full.c). */
struct rguard_disk_full
{
    /* True while the disk counts as full. */
    bool now;
    /* At this time (ms) the disk last became full or free, or this node handed over because of
     * it. */
    uint64_t since_ms;
    /* The last proposal that did not fit needed this many bytes in the log. */
    uint64_t wanted;
    /* The last snapshot from the leader that did not fit needed this many bytes on the disk. */
    uint64_t file;
    /* These count how often the disk became full, and the calls to propose that were refused. */
    uint64_t times, refused;
};

/* These requests of libraft are finished or refused, but their callbacks must run later, from the
 * loop, and not inside the call that made the request. */
struct rguard_pending
{
    /* @sending_free keeps the structs of finished sends for reuse. @sends_failed has the sends that
     * put nothing on the wire, and whose callbacks have yet to run. */
    struct rguard_sending *sending_free, *sends_failed;
    /* This counts the messages that could not be sent. */
    uint64_t send_dropped;
    /* This request to store a snapshot has yet to be told that it failed; NULL if there is none. */
    struct raft_io_snapshot_put *put_refused;
    raft_io_snapshot_put_cb put_refused_cb;
};

/* This record describes the last AppendEntries that the follower @peer was sent from the log on
 * disk, and not from libraft's memory: its first index, and the time (ms). */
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
    /* True if a snapshot file was damaged or unfit to send. The next one is then read and verified
     * in full before it is offered to a follower. */
    bool verify_next;
    /* No snapshot was fit to send to the follower with this id, so it waits for the next one; 0 if
     * none waits. */
    uint64_t awaited;
    /* True if that is so for a blocked member, whose engine cannot confirm any snapshot. */
    bool fill_awaited;
    /* This receiver takes in the leader's snapshot; NULL if none is arriving. */
    struct rguard_snapshot_receiver *receiver;
    /* After a failed transfer, this follower ignores the leader's offers of a snapshot until this
     * time (ms). */
    uint64_t pause_ms;
    /* This many received snapshots in a row could not be stored. */
    unsigned failures;
};

/* This struct holds the callbacks that run while a replica closes, in this order: io_closed,
 * raft_closed, closed. */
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
    struct rguard_reads reads;
    struct rguard_changes changes;
    struct rguard_recovery recovery;
    struct rguard_blocked blocked;
    struct rguard_catch_up catch_up;
    struct rguard_tolerance tolerance;
    struct rguard_survived survived;
    struct rguard_disk_full full;
    struct rguard_disk_repair repair;
    struct rguard_divergence divergence;
    struct rguard_blame blame;
    struct rguard_pending pending;
    struct rguard_transfers transfers;
    struct rguard_closing close;
    struct rguard_monitor monitor;
    struct rguard_latency latency;
    /* This is NULL if the replica makes no bundles (bundle.h). */
    struct rguard_bundles *bundles;
    /* True if the replica was opened to replay a bundle. */
    bool replays;
};

/* ---- open.c ---------------------------------------------------------------------------------- */

/* Does the work of rguard_replica_open() with @seams, the table of functions through which a
 * simulator replaces the disk, the network and the clock. */
int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap);
/* Gives each module its pointers to the node, to libraft and to what else it may use. */
void rguard__replica_wire(rguard_replica *rep);

/* ---- options.c, start.c ---------------------------------------------------------------------- */

/* Checks the options @given, and copies them into @rep with their defaults. */
int rguard__options_take(rguard_replica *rep, const struct rguard_replica_options *given,
                         char *errmsg, size_t cap);
/* Starts libraft after a delayed start: an empty node has heard from its peers, or a damaged one is
 * repaired. @begin says whether to bootstrap a new cluster, to join one, or to do nothing yet. The
 * process ends if the start fails. */
void rguard__replica_begin(rguard_replica *rep, enum rguard_bootstrap_decision begin);

/* ---- loop.c ---------------------------------------------------------------------------------- */

/* Opens a loop step: the handling of one event, at whose end the pending work of all modules is
 * done. Every call from the event loop into libraft must be inside one. Steps nest. */
void rguard__loop_step_begin(rguard_replica *rep);
/* Closes a loop step. Closing the outermost one does the pending work: it submits and completes
 * writes, reloads a damaged state, and reacts to a change of role. */
void rguard__loop_step_end(rguard_replica *rep);
/* Closes a loop step without doing the pending work, which is left to a later step. */
void rguard__loop_step_leave(rguard_replica *rep);
/* Runs an empty loop step, which only does the pending work of all modules, such as queued writes.
 * Inside another step, that work is left to the outer one. */
void rguard__loop_step(rguard_replica *rep);
/* Runs the periodic work of every module, and then libraft's tick. Call it inside a loop step. */
void rguard__loop_tick(rguard_replica *rep);
/* Cancels the workers and closes libraft, once a closing replica has nothing left to wait for. */
void rguard__replica_finish_close(rguard_replica *rep);

/* Adds the proposed entry @index to the pending proposal batch (group commit), and schedules its
 * sending. @index is 0 if the proposal has failed. */
void rguard__batch_add(rguard_replica *rep, uint64_t index);
/* Releases the pending proposal batch to the disk and the peers, unless the previous batch is less
 * than 2 ms old and not about to commit. */
void rguard__batch_send_if_due(rguard_replica *rep);
/* Sends the pending proposal batch now, or at the end of the open loop step. Call it before a
 * voluntary handover, so that the successor has every entry. */
void rguard__batch_flush(rguard_replica *rep);
/* Sends the pending proposal batch if the incoming acknowledgement @m is about to commit the
 * previous one. Call it before libraft sees @m. */
void rguard__batch_on_message(rguard_replica *rep, const struct raft_message *m);
/* Sends the pending proposal batch if the leader's own write is about to commit the previous one.
 * Call it before libraft hears that the write is durable. */
void rguard__batch_on_stored(rguard_replica *rep);
/* Returns true if the outgoing AppendEntries @m begins with the proposal batch that is still held
 * back, and so must not be sent. libraft tries that whenever a late acknowledgement arrives. */
bool rguard__batch_holds(const rguard_replica *rep, const struct raft_message *m);

/* ---- events.c -------------------------------------------------------------------------------- */

/* Returns the callbacks through which the channel delivers frames, timers and other events. */
struct rguard_channel_events rguard__events(rguard_replica *rep);
/* Passes a frame from @peer to the module that handles its @type. @user is the replica. */
void rguard__on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);
/* Handles a connection to @peer that has come up or gone down. @user is the replica. */
void rguard__on_connection(void *user, uint64_t peer, bool up);
/* Handles a datagram that may be the leader's handover message, which asks the followers to elect
 * another leader at once. @user is the replica. */
void rguard__on_handover(void *user, const uint8_t *bytes, size_t len);

/* ---- client.c -------------------------------------------------------------------------------- */

/* Answers the proposers that have waited for a blocked engine, up to the entry @index, which has
 * just been applied. That one gets its result if @counts; the others get RGUARD_ELOST. */
void rguard__proposers_answer(rguard_replica *rep, uint64_t index, bool counts);
/* Answers all proposers that wait for a blocked engine with the error @status. */
void rguard__proposers_fail(rguard_replica *rep, int status);
/* Answers all proposers whose entries are not applied yet with RGUARD_ELOST. The entries stay in the
 * log. Call it only while new proposals are refused. */
void rguard__proposers_time_out(rguard_replica *rep);
/* Frees the request structs that were kept for reuse. */
void rguard__requests_free(rguard_replica *rep);

/* ---- raft_io.c, raft_rpc.c, raft_fsm.c: what libraft calls ----------------------------------- */

/* Fills in the struct raft_io through which libraft reaches the disk, the network and the clock. */
void rguard__io_init(rguard_replica *rep);
/* Fills in the struct raft_fsm through which libraft reaches the engine, and loads an earlier
 * process's record of an entry that failed in the engine. */
void rguard__fsm_init(rguard_replica *rep);
/* Gives the engine the command @c, which is the next one that it needs, with all retries. Returns
 * true if its result counts, and false if the replica is now blocked or POISONED. */
bool rguard__apply_next(rguard_replica *rep, struct rguard_command c);
/* Ends whatever has concerned the state that another member's snapshot has just replaced. The
 * engine goes on with the entry @next, or with libraft's next if that is 0. */
void rguard__state_replaced(rguard_replica *rep, uint64_t next);
/* Implements raft_io.send. @cb may be NULL; otherwise it runs later, from the loop, if 0 is
 * returned. */
int rguard__io_send(struct raft_io *io, struct raft_io_send *req,
                    const struct raft_message *message, raft_io_send_cb cb);
/* Runs libraft's callbacks for the sends that put nothing on the wire. They were put off so as not
 * to run inside raft_io.send. */
void rguard__sends_failed(rguard_replica *rep);
/* Frees the send structs that were kept for reuse. */
void rguard__sends_free(rguard_replica *rep);
/* Gives the message @m to libraft, or drops it if this replica must not act on it. Either way the
 * message is consumed. Call it inside a loop step. */
void rguard__deliver(rguard_replica *rep, struct raft_message *m);
/* Shows the incoming message @m, just before libraft gets it, to the handover logic and to the
 * workarounds for libraft's defects, which may change it. The process ends if libraft could not
 * handle the message without a restart. */
void rguard__before_receiving(rguard_replica *rep, struct raft_message *m);

/* ---- state.c --------------------------------------------------------------------------------- */

/* Returns 0 if this replica leads and is fit to take a request, whether it is blocked or not, and
 * otherwise the error for the program. */
int rguard__may_lead_requests(const rguard_replica *rep);
/* Returns true if a replica may move from the recovery state @from to @to (enum
 * rguard_ladder_state). */
bool rguard__recovery_state_allows(uint32_t from, uint32_t to);
/* Moves the replica to the recovery state @to (enum rguard_ladder_state), and reports the change.
 * That state decides whether the replica is muted, that is, exchanges no Raft messages. It asserts
 * that the move is allowed. */
void rguard__set_recovery_state(rguard_replica *rep, uint32_t to);
/* Returns true if this node may stand for election: it is SERVING or BLOCKED, and is not closing, removed,
 * recovering lost entries, installing a snapshot, or holding back for a full disk. */
bool rguard__may_campaign(const rguard_replica *rep);
/* Returns the enum rguard_role that the program is shown. */
int rguard__public_role(const rguard_replica *rep);
/* Returns this node's enum rguard_standing. */
uint64_t rguard__standing(const rguard_replica *rep);
/* Returns the static word for rguard_replica_info.state. */
const char *rguard__state_word(const rguard_replica *rep);

/* Runs just before the process ends, or @restarts, for the reason @why. It logs that, and a leader
 * hands over. */
void rguard__before_exit(struct rguard_node *node, const char *why, bool restarts);
/* Stops all Raft messages after the storage operation @what has failed with @status. A leader hands
 * over, and the process ends with the present loop step. */
void rguard__storage_failed(rguard_replica *rep, int status, const char *what);
/* Makes term and vote durable. An error is returned after rguard__storage_failed() was called. */
int rguard__store_vote(rguard_replica *rep);
/* Waits until the queued truncation of the log is durable, and then ends the process for the reason
 * @why. It is for cases that libraft handles correctly only at a restart. */
__attribute__((noreturn)) void rguard__start_over(rguard_replica *rep, const char *why);

/* ---- restart.c ------------------------------------------------------------------------------- */

/* Arranges that a fatal fault leaves a record in the directory, which must be open, and restarts
 * the process if @may_restart and the policy say so. It then acts on the record that the last image
 * has left, and sleeps if restarts have followed each other closely. */
int rguard__expect_faults(rguard_replica *rep, bool may_restart, char *errmsg, size_t cap);
/* Reads the record of an entry that has failed in an earlier run. If that run has ended to get a
 * clean state for an entry that keeps failing, this one does not try the entry. */
void rguard__poison_resume(rguard_replica *rep);
/* Logs the policy for memory faults that is in effect, and whether there is a guarded heap. */
void rguard__say_policy(const rguard_replica *rep);

/* ---- rollback.c: the state is damaged -------------------------------------------------------- */

/* Prepares the leader's handover message, and has the guard's signal handler send it at once on a
 * memory fault in an apply, or on a fatal one. */
int rguard__hook_violations(rguard_replica *rep);
/* Undoes rguard__hook_violations(). */
void rguard__unhook_violations(rguard_replica *rep);
/* Recovers after rguard__apply() has failed with @rv for the command @c; @v describes the violation
 * if @rv is RGUARD_EVIOLATION. Returns true if the state is rolled back and @c may be applied
 * again, and false if the replica is now blocked or POISONED. It may also end the process. If @c
 * had to be read from the disk, the caller frees *@copy. */
bool rguard__recover_entry(rguard_replica *rep, struct rguard_command *c, int rv,
                           struct rguard_violation *v, void **copy);
/* Blocks or poisons the replica instead of applying @c, which keeps failing. */
void rguard__give_up_entry(rguard_replica *rep, const struct rguard_command *c);
/* Handles the damage @v to the engine's state, found between two applies. The replica stops all
 * Raft messages at once, and rguard__reload_if_suspect() rebuilds the state later. If the leader's
 * snapshot is about to replace the state, that cures it instead. Under any policy but
 * RGUARD_POLICY_REWIND the process ends or restarts. */
void rguard__contain_damage(rguard_replica *rep, struct rguard_violation *v);
/* If rguard__contain_damage() has found the state damaged, steps down, rebuilds the state, and
 * begins probation: no campaigning until a quorum confirms the digest. */
void rguard__reload_if_suspect(rguard_replica *rep);
/* Rebuilds the state as of entry @to, from an image or a snapshot, and the log, and moves the
 * recovery state from CONTAINED to ROLLED_BACK. The process ends if that fails. The replica stays
 * CONTAINED if the replay catches the engine at an undeclared write. */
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

/* This decision says what becomes of a new snapshot after the peers were asked to confirm its
 * digest. */
enum rguard_snapshot_decision {
    /* The snapshot is discarded, and the log stays. */
    RGUARD_SNAPSHOT_DISCARD,
    /* The snapshot is stored so that the log can shrink, but it is sent to nobody. */
    RGUARD_SNAPSHOT_WITHHOLD,
    /* The snapshot is stored, and may be sent to followers. */
    RGUARD_SNAPSHOT_TRUST
};

/* Reads the marker files in which earlier processes have recorded a digest that differed from a
 * majority's, an unconfirmed snapshot, or a bad snapshot from a leader. */
int rguard__divergence_load(rguard_replica *rep);
/* If an earlier process had another digest than a majority, keeps this one from campaigning until a
 * quorum confirms its digest (probation). Call it once libraft has started. */
void rguard__divergence_resume(rguard_replica *rep);
/* Records on disk, and reports, that a majority has another digest than this replica. */
void rguard__divergence_found(rguard_replica *rep);
/* Asks to discard log and snapshots and get the leader's (a re-sync), because the digest still
 * differs from a majority's after a reload. It stops the replica instead if a re-sync has not cured
 * it either. */
void rguard__divergence_persists(rguard_replica *rep);
/* Forgets the divergence, because a quorum has confirmed this replica's digest. */
void rguard__divergence_cleared(rguard_replica *rep);
/* When it is due, reloads a diverged state once more, or takes a snapshot to replace an unconfirmed
 * or bad one. Call it at every tick. */
void rguard__divergence_tick(rguard_replica *rep);
/* Decides what becomes of the snapshot whose digest the peers were asked to confirm. */
enum rguard_snapshot_decision rguard__snapshot_decide(rguard_replica *rep);
/* Records that the data directory no longer has a snapshot that is withheld from followers because
 * no peer has confirmed its digest. */
void rguard__withheld_clear(rguard_replica *rep);

/* ---- snapshot.c, snapshot_load.c ------------------------------------------------------------- */

/* Implements raft_io.snapshot_put. @trailing is 0 for a snapshot that has come from the leader. */
int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);
/* Tells libraft that its request to store a snapshot has failed, if such an answer is pending. */
void rguard__snapshot_refused(rguard_replica *rep);
/* Writes or discards the snapshot that waits for a peer to confirm its digest, once the peers have
 * answered or the wait is over. Until then it does nothing. */
void rguard__snapshot_resume(rguard_replica *rep);
/* Implements raft_io.snapshot_get. libraft gets a snapshot without data; the sender reads the
 * file. */
int rguard__snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                         raft_io_snapshot_get_cb cb);

/* Gives the engine the newest snapshot that it can load, at the start. *@out gets its description
 * for libraft, or NULL if there is none, and *@first the index from which the log is to be
 * loaded. */
int rguard__load_first(rguard_replica *rep, struct raft_snapshot **out, raft_index *first);
/* Replaces the state with the snapshot at @index, or with the empty state for 0, and blocks until
 * that is done. @reason is an enum rguard_load_reason. If an error shows that the snapshot is
 * damaged, storage.unloadable becomes @index. */
int rguard__load_now(rguard_replica *rep, int reason, uint64_t index, uint64_t term);
/* Reads the leader's snapshot @s, which has just been stored, into the engine. It runs on a
 * worker. */
int rguard__load_stored(rguard_replica *rep, const struct raft_snapshot *s);
/* Has the engine compute the digest of a newly written snapshot file, and returns an error if that
 * is not the digest of the state. It runs on a worker as rguard_put.check, with the replica as
 * @user. */
int rguard__check_stored(void *user, struct rguard_snapshot_reader *r);

/* ---- snapshot_send.c, snapshot_receive.c: from a leader to a follower ------------------------ */

/* Begins to send a snapshot to @peer, unless one is on its way. Returns RGUARD_EBUSY if that has to
 * wait, or if the peer was sent entries from the disk instead. */
int rguard__sender_begin(rguard_replica *rep, uint64_t peer);
/* Begins or continues to send the blocked @peer a snapshot at @index or later. This node need not
 * lead. The transfer ends soon after these calls do. */
void rguard__sender_fill(rguard_replica *rep, uint64_t peer, uint64_t index);
/* Handles the request of the follower @peer for more bytes of its snapshot. */
void rguard__sender_on_want(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);
/* Has the next tick end all transfers of the snapshot at @index, which @peer could not load.
 * Returns false, and does nothing, if @peer was not being sent that one, or this is known
 * already. */
bool rguard__senders_reject(rguard_replica *rep, uint64_t peer, uint64_t index);
/* For each snapshot that is being sent, repeats the offer to the follower and renews the bytes
 * allowed until the next tick, or ends the transfer if it is over. Call it at every tick. */
void rguard__senders_tick(rguard_replica *rep);
/* Returns the index of the oldest snapshot that is being sent, or UINT64_MAX. */
uint64_t rguard__senders_oldest(const rguard_replica *rep);
/* Frees the state of all outgoing snapshot transfers, when the replica is freed. */
void rguard__senders_free(rguard_replica *rep);
/* Makes the storing of @put, a snapshot whose digest no peer has confirmed, keep the last confirmed
 * snapshot and all log entries after it on disk. If replicas disagree about the digest and neither
 * side has a majority, a member that was away can then replay those entries and decide. Nothing
 * extra is kept if all voters have taken sides already, or the disk is short of space. */
void rguard__backfill_retain(rguard_replica *rep, struct rguard_put *put);

/* Handles a leader's offer of a snapshot: it begins or continues to receive it, or declines. */
void rguard__receiver_on_offer(rguard_replica *rep, uint64_t peer,
                               const struct rguard_transfer *offer);
/* Queues a chunk of the leader's snapshot for the worker to write to the disk. It ignores any chunk
 * but the one that is expected next. */
void rguard__receiver_on_part(rguard_replica *rep, uint64_t peer,
                              const struct rguard_transfer *part);
/* Abandons the incoming snapshot if this node has applied its entries meanwhile, or no leader has
 * offered it for 600 election timeouts. */
void rguard__receiver_tick(rguard_replica *rep);
/* Returns the member that has lately offered the snapshot which is arriving, or 0. */
uint64_t rguard__receiver_source(const rguard_replica *rep);
/* Ends the incoming snapshot transfer and returns its file, which has all data and lacks only its
 * final name. Call it when libraft stores the received snapshot. */
struct rguard_snapshot_writer rguard__receiver_take(rguard_replica *rep);
/* Frees the state of the incoming snapshot transfer, if there is one, and removes its unfinished
 * file. */
void rguard__receiver_free(rguard_replica *rep);
/* Prepares the engine for the leader's snapshot @s. Returns false if libraft must not see @s now,
 * because the engine refuses it, the disk is full, or another transfer has to end first. */
bool rguard__snapshot_admit(rguard_replica *rep, const struct raft_install_snapshot *s);

/* ---- snapshot_blame.c, snapshot_complaints.c: bad although the checksums match --------------- */

/* Reads the marker files that say whose snapshot the state stems from, and which snapshot from a
 * leader an earlier process could not load. */
int rguard__blame_load(rguard_replica *rep);
/* Reloads the state if a follower got a wrong state from this replica's snapshot, or takes another
 * snapshot if the last one was bad. Call it at every tick. */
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
/* Stops suspecting the sender of the last snapshot, because a quorum has confirmed this replica's
 * digest. If it had diverged with one member's snapshot and was cured by another's, the first
 * member is told that its snapshot was wrong. */
void rguard__blame_cleared(rguard_replica *rep);
/* Returns true if @want, a frame that normally asks for bytes of a snapshot, instead reports that
 * the follower @peer cannot use this replica's snapshot. It has then acted on the report. */
bool rguard__complaint_hear(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want);
/* Hands over, so that @follower gets another member's snapshot: only a leader sends snapshots. It
 * does nothing without a successor, or soon after the last such handover. Call it inside a loop
 * step, outside libraft. */
void rguard__let_another_send(rguard_replica *rep, uint64_t follower);

/* ---- membership.c ---------------------------------------------------------------------------- */

/* Describes the server @s as this node sees it, in the form that rguard_members() reports. */
struct rguard_member rguard__member(rguard_replica *rep, const struct raft_server *s);
/* Adds the node @id, which asks to join, as a non-voter. It does nothing unless this node leads. */
void rguard__on_join_request(rguard_replica *rep, uint64_t id, const char *address);
/* Returns true while leadership is being transferred to a named node. The log must not grow
 * then. */
bool rguard__awaits_successor(const rguard_replica *rep);
/* Appends the configuration entry of the requested membership change, once the previous change is
 * committed and a majority of the resulting voters has answered. Do not call it from inside
 * libraft. */
void rguard__changes_append(rguard_replica *rep);
/* Advances a transfer of leadership, and runs the callback of a change that is over. */
void rguard__changes_process(rguard_replica *rep);
/* Advances the timers of the membership change in progress, and resumes a replacement or a change
 * of addresses that was left unfinished. Call it at every tick. */
void rguard__changes_tick(rguard_replica *rep);
/* Answers the change in progress with RGUARD_ELOST, when the replica closes. */
void rguard__changes_cancel(rguard_replica *rep);

/* ---- handover.c: a leader stalls ------------------------------------------------------------- */

/* Returns the label of @what in metrics and events. */
const char *rguard__stall_name(enum rguard_stall what);
/* Returns the adaptive limit on how long a leader may stall before it hands over: that of the
 * loop's watchdog, or the replica's own if there is no watchdog. */
struct rguard_stall_timeout *rguard__replica_stall_timeout(rguard_replica *rep);
/* Reports a stall of the loop, during which the watchdog has sent the handover message, and
 * prepares a new message. The watchdog has it called once the loop runs again. */
void rguard__loop_stalled(void *replica);
/* Returns true if this leader's disk has lagged behind a majority's, without progress, for two
 * stall timeouts or three election timeouts. The caller then hands over and calls
 * rguard__disk_stalled(). Call it at every tick. */
bool rguard__disk_hangs(rguard_replica *rep);
/* Reports a stall of the disk, and lets the stall timeout adapt to its length. */
void rguard__disk_stalled(rguard_replica *rep);
/* Notes that a frame has arrived from @peer, so that a leader can tell whether it still hears from
 * a majority. */
void rguard__network_stall_hear(rguard_replica *rep, uint64_t peer);
/* With options.watch, sends the handover message if this leader has heard from no majority for ten
 * stall timeouts or an election timeout, whichever is less. Call it at every tick. */
void rguard__network_stall_tick(rguard_replica *rep);
/* Tells whether this leader has had no majority for three election timeouts, although it hears from
 * enough voters, because some of those are recovering. It then takes no proposals. */
bool rguard__lacks_quorum(const rguard_replica *rep);
/* Call this at every tick. If it returns true, fail the reads and proposals that wait. */
bool rguard__quorum_stall_tick(rguard_replica *rep);

/* ---- disk_full.c ----------------------------------------------------------------------------- */

/* Checks whether the disk has become full. Returns true if it is full, this node leads, and the
 * other voters with free space make a majority; the caller then hands over. */
bool rguard__disk_full_check(rguard_replica *rep);
/* Checks whether a full disk has free space again. Call it at every tick. */
void rguard__disk_full_tick(rguard_replica *rep);
/* Returns true while a full disk keeps this node from campaigning. That ends after three election
 * timeouts without a leader, since nobody else may be able to win. */
bool rguard__disk_full_bars_campaign(const rguard_replica *rep);
/* Returns true if this leader's disk is full, or those of so many voters that it may not commit. */
bool rguard__disk_full_stops_log(rguard_replica *rep);
/* Returns 0 if this disk and a majority have space for proposals of so many @bytes, RGUARD_EBUSY if
 * this one may have it soon, and otherwise -ENOSPC. */
int rguard__disk_full_admit(rguard_replica *rep, size_t bytes);
/* Cuts the outgoing AppendEntries @m down to the entries for which its receiver has space. */
void rguard__disk_full_outgoing(rguard_replica *rep, struct raft_message *m);
/* Cuts the incoming AppendEntries @m down to the entries that fit, and tells the leader how much
 * space is left. It does nothing unless this disk is full. */
void rguard__disk_full_incoming(rguard_replica *rep, struct raft_message *m);
/* Notes that a leader's snapshot of so many @bytes did not fit. The disk counts as full until it
 * has space for that snapshot. */
void rguard__disk_full_needs_snapshot(rguard_replica *rep, uint64_t bytes);
/* Returns false if an earlier snapshot did not fit, and one of so many @bytes would not either. */
bool rguard__disk_full_may_receive(rguard_replica *rep, uint64_t bytes);
/* Returns true if the disk has the space to replace log and state with the leader's snapshot @s. */
bool rguard__disk_full_may_install(rguard_replica *rep, const struct raft_install_snapshot *s);

#endif
