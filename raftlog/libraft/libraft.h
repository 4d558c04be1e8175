/* SPDX-License-Identifier: Apache-2.0 */
/* The only module that knows libraft's structs, and the place where its defects are worked
 * around. The workarounds are the same for every version; version.h says where the versions
 * differ.
 *
 * replica/ calls five hooks (hooks.c): before a message is received, to receive it, before one
 * is sent, at a tick, and after a loop step. The workarounds that they run are sorted by what a
 * user would see without them:
 *
 *     commit.c      an acknowledged write is lost, or none is acknowledged
 *     elections.c   nobody leads, two lead, or no leader stays
 *     membership.c  the wrong members are in force, or they cannot be changed
 *     snapshot.c    a follower never catches up
 *     replication.c a follower catches up slowly, and is sent its backlog many times
 *                   (disk_entries.c reads for it what has left memory)
 *     access.c      an entry is freed while in use; the loop stalls
 *     log_memory.c  the whole log since the last snapshot stays in memory
 *
 * raftlog/libraft/README.md numbers the defects. Each workaround has a test switch, such as "d11"
 * for D11, and a test that fails when it is switched off. */
#ifndef RGUARD_RAFTLOG_LIBRAFT_H
#define RGUARD_RAFTLOG_LIBRAFT_H

#include "raftlog/libraft/replication.h"

/* An install tracks one InstallSnapshot that this leader is sending to a peer. */
struct rguard_install
{
    uint64_t peer;    /* This peer is being sent the snapshot; 0 if the slot is free. */
    uint64_t sent_ms; /* The snapshot's last byte was sent at this time. */
    bool queued;      /* True until all of the snapshot has been sent. */
};

/* This is a proposed command. The caller sets @buf, from raft_malloc(), and the callback in @raft. */
struct rguard_apply_req
{
    struct raft_apply raft;
    struct raft_buffer buf;
    struct rguard_apply_req *next;
};

/* These @n commands were proposed in @term, and are not in libraft's log yet (proposals.c). */
struct rguard_staged
{
    struct rguard_apply_req *first, *last;
    size_t n, room, bytes;
    raft_term term;
};

/* The entries after @after and up to @last are stored and committed, and have not been evicted since.
 * They take @bytes of the log's budget in memory (log_memory.c). */
struct rguard_resident
{
    raft_index after, last;
    uint64_t bytes;
};

/* This holds a replica's struct raft, with the state that the workarounds need. */
struct rguard_libraft
{
    struct rguard_node *node;
    struct raft *raft;
    /* @raft points to this struct if the program has provided none. */
    struct raft own_raft;
    struct rguard_staged staged;
    /* replica/ implements these methods. Its send() may be called without a request. It then copies
     * the message and returns the outcome at once, which is RAFT_BUSY for proposals that wait. */
    struct raft_io io;
    /* These are the callbacks through which libraft takes a tick and a message. */
    raft_io_tick_cb tick_cb;
    raft_io_recv_cb recv_cb;
    struct rguard_adapter adapter;

    uint64_t leader_heard_ms; /* This follower last heard from a current leader at this time. */
    /* This follower's log is known to match that of the leader of @matched_term up to
     * @matched_index, so it acknowledges no more than that (libraft defect D13). */
    uint64_t matched_term, matched_index;
    /* This is the highest commit index that a leader has named. The log may not reach it yet. */
    uint64_t committed;
    /* As a leader this node has named commit indexes up to this one. */
    uint64_t commit_sent;
    /* This node has committed up to this index, although libraft may be shown a lower one. */
    uint64_t commit_deferred;

    /* This is the no-op entry with which this leader began its term, and its index. Until it is
     * durable, each peer's latest successful AppendEntries result waits in @held, so that no entry
     * of an older term is committed by counting replicas (libraft defect D11). */
    struct raft_barrier term_barrier;
    uint64_t barrier_index;
    struct raft_message held[RGUARD_CHANNEL_MAX_PEERS];
    char held_address[RGUARD_CHANNEL_MAX_PEERS][RGUARD_MAX_ADDRESS];
    unsigned n_held;
    /* True if options.elected is due, but has to wait until the engine has caught up and the entry
     * at @elected_after is applied. */
    bool owes_elected;
    uint64_t elected_after;

    /* libraft is told that this index is an uncommitted configuration, so that it refuses
     * membership changes (libraft defect D20). 0 if it is told nothing. */
    uint64_t change_gate;
    /* True while raft_start() runs, if this node has lost data and its configuration names it as
     * the only voter. It is made a non-voter for that time, or it would become leader at once. */
    bool lone_recovering;

    /* This is the configuration in the snapshot that the log follows, or empty if that is
     * unknown. */
    struct raft_configuration base_conf;
    uint64_t base_conf_index;
    /* A replay has these @n pieces of the log read ahead, oldest first. The next piece begins at the
     * index @next or later (disk_entries.c). */
    struct rguard_replay_reads
    {
        struct rguard_disk_read *pieces[3];
        unsigned n;
        raft_index next;
    } replay;
    struct rguard_install installs[RGUARD_CHANNEL_MAX_PEERS];
    struct rguard_replication replication;
    struct rguard_resident resident;
};

/* A restart is what a hook asks for when libraft would go wrong: the caller truncates the log on
 * disk from @index on, and ends the process so that it starts over. */
struct rguard_restart
{
    raft_index index; /* This is 0 if no restart is needed. */
    enum rguard_end why;
};

/* ---- hooks.c --------------------------------------------------------------------------------- */

/* Tells whether the received message @m must be dropped for now, because it brings back a truncated
 * entry whose old copy is still being written or sent (libraft defect D27). The leader sends it
 * again. */
bool rguard__libraft_must_wait(struct rguard_libraft *lr, const struct raft_message *m);
/* Corrects message @m before libraft receives it, and says whether a restart is needed instead.
 * @from_recovering is true if the sender has lost data and not yet got it back. */
struct rguard_restart rguard__libraft_incoming(struct rguard_libraft *lr, struct raft_message *m,
                                               bool from_recovering);
/* Passes message @m to libraft. */
void rguard__libraft_receive(struct rguard_libraft *lr, struct raft_message *m);
/* Corrects libraft's message @m before it is sent. */
void rguard__libraft_outgoing(struct rguard_libraft *lr, struct raft_message *m);
/* Frees entries that were read from the disk and not used. Returns true if a follower needs one that
 * cannot be read, and a new snapshot would take its place. Call it at every tick, outside libraft. */
bool rguard__disk_entries_tick(struct rguard_libraft *lr);
/* Gives libraft a tick. @storing is true while appends are on their way to the disk. */
void rguard__libraft_tick(struct rguard_libraft *lr, bool storing);
/* Finishes a loop step: allows or blocks membership changes, and gives libraft the AppendEntries
 * results that were held back until the leader's no-op entry was durable. @a_voter_recovers is true
 * while some voter has lost data and not yet got it back. */
void rguard__libraft_after_step(struct rguard_libraft *lr, bool a_voter_recovers);

/* ---- version.c, and the version's adapter.c -------------------------------------------------- */

/* Returns RGUARD_EUNSUPPORTED unless the loaded libraft is the version that this was built for. */
int rguard__libraft_check(char *errmsg, size_t cap);
/* Call this in place of raft_start(). It returns 0 or a libraft error. */
int rguard__libraft_start(struct rguard_libraft *lr);
/* Call this in place of raft_close(). */
void rguard__libraft_close(struct rguard_libraft *lr, raft_close_cb cb);

/* ---- control.c: what libraft is told to do --------------------------------------------------- */

/* Calls raft_init(), and sets timeouts and pre-vote from the options. Returns a libraft error. */
int rguard__libraft_init(struct rguard_libraft *lr, struct raft_fsm *fsm);
/* Has libraft reach the disk, the network and the clock through a copy of @io. */
void rguard__libraft_use_io(struct rguard_libraft *lr, const struct raft_io *io);
/* Takes libraft's callbacks. Call it from raft_io.start, when raft_start() has loaded the log. */
void rguard__libraft_starting(struct rguard_libraft *lr, raft_io_tick_cb tick,
                              raft_io_recv_cb recv);
/* Call this after raft_start(). Returns true if this node is the only voter, and the tick that
 * elects it is due now. */
bool rguard__libraft_started(struct rguard_libraft *lr);
/* Appends a newly elected leader's no-op entry, unless @has_space is false because the disk is
 * full. Returns 0 or a libraft error. */
int rguard__libraft_lead(struct rguard_libraft *lr, bool has_space);
/* Runs the program's callback options.elected, which tells it that this node leads, if a call is
 * pending and the state machine has applied all that must precede it. */
void rguard__libraft_tell_elected(struct rguard_libraft *lr);
/* Schedules another call of the program's callback options.elected in this term, for when the state
 * machine has applied the leader's present log. It is for a leader that is refusing requests. */
void rguard__libraft_owe_elected(struct rguard_libraft *lr);
/* Appends a command like raft_apply(), but leaves the sending to rguard__libraft_send_all(). */
int rguard__libraft_propose(struct rguard_libraft *lr, struct rguard_apply_req *req);
/* Stages a leader's command, which sets its index. Returns false if it has to be appended now. */
bool rguard__stage(struct rguard_libraft *lr, struct rguard_apply_req *req);
/* Appends the staged commands, and runs no callback. Returns false if libraft has not taken them.
 * Call it inside a loop step. */
bool rguard__staged_append(struct rguard_libraft *lr);
/* Answers the staged commands as libraft answers those of a leader that steps down. */
void rguard__staged_fail(struct rguard_libraft *lr);
/* Returns the index of the last staged command, or else of the last entry. */
raft_index rguard__last_proposed(const struct rguard_libraft *lr);
/* Appends a no-op entry with the request @b, which is all zero at first, and returns its index.
 * Returns 0 if libraft refuses, or if @b is busy. */
raft_index rguard__barrier(struct rguard_libraft *lr, struct raft_barrier *b);
/* Tells whether libraft has yet to answer the request @b. */
bool rguard__barrier_is_busy(const struct raft_barrier *b);
/* Makes a leader a follower in the next term. This is safe even inside fsm.apply. */
void rguard__step_down(struct rguard_libraft *lr);
/* Returns the last index that this follower has stored, knows to match its leader's log, and knows
 * to be committed. Returns 0 if it has no leader, or is installing a snapshot. */
raft_index rguard__follower_may_commit(const struct rguard_libraft *lr);
/* Makes a follower commit and apply the entries up to @index, which the function above allows. */
void rguard__follower_commit(struct rguard_libraft *lr, raft_index index);
/* Notes that this follower's leader has committed the entry @index. Returns false, and does nothing,
 * unless the log has that entry of the leader's. */
bool rguard__follower_learns_commit(struct rguard_libraft *lr, raft_index index);

/* Makes the entry @index the last that libraft applies for now, by lowering its commit index. Returns
 * false if it cannot. Call it at the end of that entry's fsm.apply. */
bool rguard__defer_commit(struct rguard_libraft *lr, raft_index index);
/* Has a leader commit, in this loop step, what it has stored and a majority has acknowledged. Call it
 * when libraft has heard that an append is durable. */
void rguard__commit_stored(struct rguard_libraft *lr);
/* Tells libraft by @cb that the append @req is durable. A leader puts off the entries that this commits. */
void rguard__defer_stored(struct rguard_libraft *lr, struct raft_io_append *req,
                          raft_io_append_cb cb);
/* Returns the commit index, with the entries that rguard__defer_commit() has put off. */
raft_index rguard__known_commit(const struct rguard_libraft *lr);
/* Tells whether this node leads, and has put off committed entries. */
bool rguard__has_deferred_commit(const struct rguard_libraft *lr);
/* Has a leader go on with the entries that rguard__defer_commit() has put off. */
void rguard__leader_commit(struct rguard_libraft *lr);
/* Makes a leader count @peer as one that has just answered. */
void rguard__follower_lives(struct rguard_libraft *lr, raft_id peer);
/* Gives the peers a whole election timeout from now on to be heard in. */
void rguard__restart_election_timer(struct rguard_libraft *lr);
/* Counts the leader as heard now, although libraft has had no message from it. */
void rguard__leader_lives(struct rguard_libraft *lr);
/* Makes a follower stand for election now, as TimeoutNow does. */
void rguard__campaign(struct rguard_libraft *lr);
/* Makes a candidate start a new election now, beginning with a pre-vote. */
void rguard__campaign_again(struct rguard_libraft *lr);
/* Makes this follower's election timeout end in @ms, this once, unless it hears from a leader. */
void rguard__campaign_after(struct rguard_libraft *lr, unsigned ms);
/* If this follower is the only voter, makes the next tick elect it. */
void rguard__campaign_if_alone(struct raft *r);

/* ---- replication.c --------------------------------------------------------------------------- */

/* Makes the leader send each follower its next entries, or a heartbeat that is due. */
void rguard__libraft_send_all(struct rguard_libraft *lr);
/* Sends the pieces that were left for a later loop step. Call it at RGUARD_TIMER_SOON. */
void rguard__libraft_send_more(struct rguard_libraft *lr);
/* Has a leader that has fallen idle send its commit index to the followers that lack it. Call it at
 * the end of each loop step. Returns in how many ms it needs another step, or -1 if it needs none. */
int rguard__libraft_send_commit(struct rguard_libraft *lr);
/* Has a leader send @peer its next AppendEntries now, instead of at the next heartbeat. */
void rguard__libraft_send_to(struct rguard_libraft *lr, uint64_t peer);
/* Resets the leader's progress for @peer, which has lost entries that it had acknowledged. */
void rguard__forget_progress(struct rguard_libraft *lr, uint64_t peer);
/* Tells whether libraft's own message @m must be refused, because what flow control allows has been
 * sent in its place. */
bool rguard__libraft_replaces(struct rguard_libraft *lr, const struct raft_message *m);
/* Tells whether a follower whose log ends at @index would be sent entries, and no snapshot. With
 * @any, it only matters that the log has them, and not what they cost. */
bool rguard__sends_log_after(const struct rguard_libraft *lr, raft_index index, bool any);
/* Has @peer, for which libraft wants a snapshot, served from the log on disk whatever that costs.
 * Returns false if the log no longer has what the peer lacks. */
bool rguard__send_log_anyway(struct rguard_libraft *lr, uint64_t peer);

/* ---- disk_entries.c -------------------------------------------------------------------------- */

/* Has workers read the evicted entries that follow @index, which is about to be applied. */
void rguard__disk_entries_ahead(struct rguard_libraft *lr, raft_index index);
/* Fills the buffer of @e, the evicted entry @index, if that has been read ahead. Returns false if
 * not. */
bool rguard__disk_entry_copy(const struct rguard_libraft *lr, raft_index index,
                             const struct raft_entry *e);
/* Frees all entries that were read. Call it when the worker is done. */
void rguard__disk_entries_free(struct rguard_libraft *lr);

/* ---- log_memory.c ---------------------------------------------------------------------------- */

/* Frees a few of the oldest entries while those that are stored and committed take more than @budget
 * bytes, or are too old for any follower. Call it in each loop step. */
void rguard__log_shed(struct rguard_libraft *lr, uint64_t budget);
/* Notes that a start has evicted the entries up to @index. */
void rguard__log_evicted(struct rguard_libraft *lr, raft_index index);
/* Notes that the entries from @index on have been truncated. */
void rguard__log_truncated(struct rguard_libraft *lr, raft_index index);
/* Returns the entry @index, with its data if it is a command. If it is evicted, or before libraft's log, the data is read into
 * *@copy, which the caller frees; otherwise that is NULL. A failed read ends the process, whose next
 * start repairs the log. */
struct raft_entry rguard__log_read(struct rguard_libraft *lr, raft_index index, void **copy);

/* ---- access.c: changing libraft's log and progress ------------------------------------------- */

/* Drops the oldest entry from memory. Returns false if it cannot be dropped yet. */
bool rguard__log_drop_first(struct raft *r);
/* Frees the data of the stored entry @index if that is a command. Returns false if it cannot be
 * freed yet. */
bool rguard__log_evict(struct raft *r, raft_index index);
/* Replaces the data of the no-op entry that was just appended by @buf, and returns its old data.
 * @copy is the entry as libraft has passed it to raft_io. */
struct raft_buffer rguard__log_swap_last(struct raft *r, const struct raft_entry *copy,
                                         struct raft_buffer buf);
/* Restarts the leader's wait for @peer to acknowledge the snapshot at @index. With @index 0 the
 * leader stops waiting, and probes the peer again. */
void rguard__await_snapshot(struct rguard_libraft *lr, uint64_t peer, raft_index index);

/* ---- membership.c ---------------------------------------------------------------------------- */

/* Tells whether this node leads as the only voter, with no change pending, so that no other node
 * can have become leader. */
bool rguard__leads_alone(const struct rguard_libraft *lr);
/* Tells whether @entries, which libraft wants to append, would leave the cluster without a voter
 * (libraft defect D41). If so, it drops libraft's request, and the caller must refuse the
 * append. */
bool rguard__leaves_no_voter(struct rguard_libraft *lr, const struct raft_entry *entries,
                             unsigned n);
/* Call this when libraft has truncated its log from @index. It asks for a restart if that has
 * removed the configuration in force (libraft defect D15). */
struct rguard_restart rguard__libraft_truncated(const struct raft *r, raft_index index);
/* Tells whether a snapshot taken now would hold a committed configuration (libraft defect D24). */
bool rguard__may_snapshot(const struct rguard_libraft *lr);

/* ---- control.c: membership changes ----------------------------------------------------------- */

/* Tells whether no membership change is under way. A leader knows that only once it has applied
 * an entry of its own term. */
bool rguard__members_committed(const struct rguard_libraft *lr);
/* Makes the leader append configuration @next, which must have a voter and differ from the present
 * one in at most one voter. Call it only if rguard__members_committed() is true, and not from
 * inside libraft. Returns 0 or a libraft error. */
int rguard__configure(struct rguard_libraft *lr, const struct raft_configuration *next,
                      struct raft_change *req, raft_change_cb cb);

/* ---- snapshot.c ------------------------------------------------------------------------------ */

/* Remembers the configuration of @s, the snapshot that the log follows from now on. */
void rguard__snapshot_base(struct rguard_libraft *lr, const struct raft_snapshot *s);
/* Takes a snapshot without waiting for a new entry, unless one is being stored. Do not call it
 * from inside libraft. */
void rguard__snapshot_now(struct rguard_libraft *lr);
/* Tells whether libraft would replace its log by the leader's snapshot @s, once it is storing no
 * other. If not, the snapshot's data need not be fetched. */
bool rguard__lacks_snapshot(const struct raft *r, const struct raft_install_snapshot *s);
/* Notes that this leader begins to send a snapshot to @peer, and returns the slot that tracks it.
 * Returns NULL if the previous one is still being sent, or no slot is free. */
struct rguard_install *rguard__install_begin(struct rguard_libraft *lr, uint64_t peer);
/* Notes that the snapshot tracked by @i has been sent in full or, if @status is not 0, could not be
 * sent. */
void rguard__install_sent(struct rguard_libraft *lr, struct rguard_install *i, int status);
/* Notes that the snapshot which libraft wants to send to @peer is not sent now, so that libraft asks
 * again at its next heartbeat and not after its timeout. */
void rguard__install_refused(struct rguard_libraft *lr, uint64_t peer);

/* ---- access.c: configurations ---------------------------------------------------------------- */

/* Returns the number of voters in @conf. */
unsigned rguard__conf_voters(const struct raft_configuration *conf);
/* Tells whether @n voters are a majority of those in @conf. */
bool rguard__is_majority(const struct raft_configuration *conf, unsigned n);
/* Tells whether @id is a voter in @conf. */
bool rguard__conf_votes(const struct raft_configuration *conf, raft_id id);
/* Tells whether @id is the only voter in @conf. */
bool rguard__conf_lone(const struct raft_configuration *conf, raft_id id);
/* Returns member @id of @conf, or NULL. */
const struct raft_server *rguard__conf_find(const struct raft_configuration *conf, raft_id id);
/* Returns the address of member @id, or NULL. */
const char *rguard__conf_address(const struct raft_configuration *conf, uint64_t id);
/* Initialises @to as a deep copy of @from. After an error, which is libraft's, @to is empty. */
int rguard__conf_copy(const struct raft_configuration *from, struct raft_configuration *to);
/* Returns the number of bytes that rguard__conf_encode() writes for @conf. */
size_t rguard__conf_size(const struct raft_configuration *conf);
/* Encodes @conf at @p as snapshots and messages hold it, and returns the address after it. */
uint8_t *rguard__conf_encode(uint8_t *p, const struct raft_configuration *conf);
/* Decodes what rguard__conf_encode() wrote. After RGUARD_EPROTO or -ENOMEM, @conf is empty. */
int rguard__conf_decode(const uint8_t *p, size_t len, struct raft_configuration *conf);
/* Encodes @conf as the data of a log entry, in memory from raft_malloc(). It zeroes the padding
 * that libraft leaves uninitialised, so that members which each write this entry get the same
 * bytes. Returns 0 or a libraft error. */
int rguard__conf_entry(const struct raft_configuration *conf, struct raft_buffer *buf);
/* Decodes the data of a configuration entry. After RGUARD_EPROTO or -ENOMEM, @conf is empty. */
int rguard__conf_of_entry(const struct raft_buffer *buf, struct raft_configuration *conf);

#endif
