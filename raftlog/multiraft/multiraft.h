/* SPDX-License-Identifier: Apache-2.0 */
/* The multi-Raft host runs many groups in one process. It implements the environment of each replica:
 * the log is the group's share of one shared log (wal/shared/interface.h), and the channel is a struct group.
 * The host knows nothing of replica/.
 *
 *     host.c        opens and closes the host, and keeps the directory
 *     admit.c       makes a replica a group, and lists what a group does without
 *     loop.c        runs the groups in each loop step and at each heartbeat: begin here
 *     group.c       is the channel that a replica calls
 *     transport.c   tracks the other hosts, and sends and receives batches of messages
 *     quiesce.c     stops the ticks of idle groups
 *     heap_check.c  checks the heap once for the snapshots of many groups
 *     handover.c    hands over all groups with one datagram
 *     repair.c      scrubs the directory, and salvages a damaged shared log
 *     status.c      answers rguard-status
 *
 * Invariant: the host never calls into a replica from within a call that a replica has made. */
#ifndef RGUARD_RAFTLOG_MULTIRAFT_H
#define RGUARD_RAFTLOG_MULTIRAFT_H

#include "raftlog/multiraft/admit.h"
#include "raftlog/net/codec.h"
#include "raftlog/net/status.h"
#include "raftlog/storage/repair.h"
#include "raftlog/watchdog/watchdog.h"
#include "wal/shared/interface.h"

#include <raftguard/host.h>

#include <limits.h>
#include <sys/queue.h>
#include <uv.h>

#define NEIGHBOURS RGUARD_CHANNEL_MAX_PEERS /* A host talks to at most this many others. */

/* A neighbour is another host on which some group of this host has a member. */
struct neighbour
{
    rguard_host *host;
    uint64_t id; /* This is the other host's node id, or 0 if the slot is free. */
    /* The slot is the neighbour's index in host->neighbours, and the bit is 1 << slot. */
    unsigned slot, bit;
    unsigned groups;         /* This many groups have the neighbour as a peer. */
    unsigned snapshot_sends; /* This many groups are sending the neighbour a snapshot. */
    char address[RGUARD_MAX_ADDRESS];
    uint64_t addressed_ms; /* The address was last set at this time. */
    bool up;               /* True while the connection to the neighbour is up. */
    bool said_plain; /* True once it was logged that the peer is a plain replica, not a host. */

    /* @boot is the random number that identifies the neighbour's present process, and @serial_in
     * the serial number of the last message batch from it. A change in the one or a gap in the
     * other means that messages may be lost. */
    uint64_t boot, serial_in;
    unsigned silent_beats; /* The neighbour has been silent for this many heartbeats. */

    /* These lists hold the message batches for the neighbour that wait to be sent, and that are
     * being sent. */
    TAILQ_HEAD(batches, batch) waiting, leaving;
    /* The waiting and the leaving message batches together take this many bytes. */
    size_t queued;
    /* This is the last serial number used for a message batch to the neighbour. A message that
     * could not be queued uses one up, so that the neighbour sees a gap. */
    uint64_t serial_out;
};

/* A group is the host's side of one replica, and that replica's channel. Its sets of neighbours
 * are masks of neighbour.bit. */
struct group
{
    /* This comes first, so that the channel can be cast to the group. */
    struct rguard_channel base;
    rguard_host *host;
    uint64_t id, nonce;
    struct rguard_channel_events events;
    rguard_wal *log; /* This is the group's share of the shared log. */
    char *dir;
    TAILQ_ENTRY(group) all, ready; /* These link the group into host->groups and host->ready. */
    bool started, closing;
    unsigned works; /* This many of its jobs are on worker threads. */
    void (*closed)(void *user);
    void *closed_user;

    /* These sets hold the group's peers, and those of them that it is sending a snapshot to. */
    unsigned peers, sending_snapshot;
    /* For each neighbour slot, this is the random number that the group's replica there drew when
     * it was opened. It is 0 until that replica is heard. */
    uint64_t nonces[NEIGHBOURS];

    /* These say that the group waits to be served in the host's next loop step, that it wants a
     * tick at the next heartbeat, and that its log has completed a write. */
    bool is_ready, ticks, stored;
    /* The replica is yet to be told that the connections to these neighbours, a mask of
     * neighbour.bit, are up. */
    unsigned to_greet;
    /* Each timer is due at this time on the host's clock; 0 if not armed. */
    uint64_t due_ms[RGUARD_TIMER_COUNT];

    unsigned idle_beats; /* The group has been idle for this many heartbeats (quiesce.c). */
    /* An idle group stops its own heartbeats (quiesces) and relies on those between the hosts.
     * @partners is the mask of the hosts that it then depends on: its followers', or its leader's.
     * @answered has the followers among them that have answered a heartbeat. */
    unsigned partners, answered;
    /* The group has been quiesced (idle, without ticks) since this time on the host's clock; 0 if
     * it is awake. */
    uint64_t quiesced_since_ms;
    /* The group's clock stands still while the group is quiesced. Earlier such periods have put it
     * behind the host's clock by this much. */
    uint64_t quiesced_ms;

    /* The host's scrub calls this function to verify the group's snapshot. It may be NULL. */
    bool (*scrub)(void *user, size_t *budget);
    const uint64_t *scrub_bytes; /* With that function, this is where the snapshot's size is. */
    /* The group's last re-sync uses the folder "quarantine-N" with this number; 0 if it had none. */
    unsigned quarantine;
};

/* A job is a piece of a group's work: @work runs on a worker thread, and then @done on the loop. */
struct group_job
{
    struct group *group;
    void (*work)(void *user), (*done)(void *user);
    void *user;
    STAILQ_ENTRY(group_job) link; /* This links the job into a list of struct heap_check. */
};

/* This is the state of the passes over the heap that the groups' snapshots share (heap_check.c). */
struct heap_check
{
    void (*check_all)(void);
    /* The @covered jobs wait for the pass that runs, and the @waiting ones for the next. */
    STAILQ_HEAD(group_jobs, group_job) covered, waiting;
    uint64_t due_ms;  /* The next pass begins at this time, if a job waits for it. */
    uint64_t cost_ms; /* The last pass has taken this much processor time. */
};

/* This is the state of one multi-Raft host. */
struct rguard_host
{
    /* This node belongs to no group. It owns the network connections and the log that all groups
     * share. */
    struct rguard_node node;
    struct rguard_host_options opt;
    char log_dir[PATH_MAX];
    const char *given_dir; /* The program has named this directory; opt.dir differs in a replay. */
    struct rguard_bundle_share bundles;
    struct rguard_shared *shared;
    struct heap_check heap_check;
    /* The empty groups of a founded host bootstrap without a command. The second says that this is stored. */
    bool is_founded, has_stored_founding;
    uint64_t groups_that_have_waited; /* So many groups have begun to wait for the command. */
    int stuck;      /* This error last kept old segments from being freed, and was logged. */
    bool said_full; /* True once it was logged that there are too many neighbours. */
    struct neighbour neighbours[NEIGHBOURS];
    /* These list all open groups, and those that the next loop step has to serve. */
    TAILQ_HEAD(groups, group) groups, ready;
    size_t n_groups, n_ready, n_quiesced;
    uint64_t beats;         /* This counts the heartbeats. */
    unsigned round_trip_ms; /* The channel's round trip was this long at the last heartbeat. */
    uv_idle_t idle; /* This handle runs the next loop step, by calling the function below. */
    uv_idle_cb step;
    /* This read-only page holds the prepared handover messages: one datagram for each other host,
     * which says that this one is failing. */
    struct handover_page *handover_page;
    struct rguard__crash_file *crash_file; /* A fatal fault is recorded in this file. */
    uint64_t notices_ignored, stalls;
    /* The scrub is at the snapshot of group @scrub_group, or in the shared log if that is 0. */
    struct rguard_scrub scrub;
    uint64_t scrub_group;
    uint64_t queued_at_beat; /* This was the shared log's last index at the last heartbeat. */
    void (*closed)(void *user);
    void *closed_user;
};

#define FOR_EACH_NEIGHBOUR(n, h) \
    for (struct neighbour *n = (h)->neighbours; n < (h)->neighbours + NEIGHBOURS; n++)
#define FOR_EACH_GROUP(g, h) \
    for (struct group *g = TAILQ_FIRST(&(h)->groups); g != NULL; g = TAILQ_NEXT(g, all))

/* Tells whether @g exists and its replica is running, so that its callbacks may be called. */
static inline bool takes_events(const struct group *g)
{
    return g != NULL && g->started && !g->closing;
}

/* ---- host.c: the folders of the groups ------------------------------------------------------- */

/* Returns the path of the folder of @group, in memory from malloc(), or NULL if there is no memory. */
char *rguard__group_dir(const rguard_host *h, uint64_t group);
/* Creates the folder of @group, unless it exists. */
int rguard__make_group_dir(const rguard_host *h, uint64_t group);
/* Finishes the deletion of @group, if an earlier one was interrupted. */
int rguard__finish_deletion(rguard_host *h, uint64_t group);

/* Stores that the host is founded, if it has just become so. */
void rguard__store_founding(rguard_host *h);

/* ---- transport.c: neighbours, and the ready list --------------------------------------------- */

/* Initialises the host's lists and neighbour slots. */
void rguard__transport_init(rguard_host *h);
/* Returns neighbour @id, or NULL if that is no peer of @g. */
struct neighbour *rguard__peer_of(const struct group *g, uint64_t id);
/* Makes host @id at @address a peer of @g, and connects to it if it is new. Returns
 * RGUARD_ETOOBIG if all neighbour slots are taken. */
int rguard__peer_add(struct group *g, uint64_t id, const char *address);
/* Notes whether @g is sending a snapshot to @n. */
void rguard__peer_set_sending(struct group *g, struct neighbour *n, bool sending_snapshot);
/* Removes @n from the peers of @g, if it is among them. */
void rguard__peer_drop(struct group *g, struct neighbour *n);
/* Disconnects from @n and frees its slot, if no group uses it and nothing is queued for it. */
void rguard__neighbour_drop_if_unused(struct neighbour *n);
/* Schedules a loop step of the host. */
void rguard__host_schedule(rguard_host *h);
/* Puts @g on the list of groups that the host's next loop step serves, without scheduling that
 * step. */
void rguard__ready_add(struct group *g);
/* Puts @g on the list of groups that the host's next loop step serves, and schedules that step. */
void rguard__group_schedule(struct group *g);
/* Takes @g off the list of groups to be served, if it is on it. */
void rguard__ready_remove(struct group *g);

/* ---- transport.c: the format of a message batch ---------------------------------------------- */

#define BATCH_HEAD   8u  /* A message batch begins with a header of this many bytes. */
#define MESSAGE_HEAD 24u /* Each message in a batch begins with a header of this many bytes. */

/* A message has one of these types, or the type of the replica's frame that it carries. */
enum {
    MESSAGE_QUERY = 0x10000, /* The body is a request about membership, such as to join. */
    MESSAGE_REPLY,           /* The body is the reply to one. */
    MESSAGE_HANDOVER,        /* The body is one group's handover message. */
    MESSAGE_STRANGER,        /* The sender's group does not have the receiver as a peer. */
    MESSAGE_CLOSED,          /* The sender's replica has closed. */
    /* The idle leader has stopped its heartbeats, and asks the follower to stop its ticks. */
    MESSAGE_QUIESCE,
    /* The sender's replica is not quiesced, so the receiver must resume its ticks too. */
    MESSAGE_WAKE
};

/* This is one group's message in a batch. @nonce is the random number that the sending replica drew
 * when it was opened. */
struct message
{
    uint64_t group, nonce;
    uint32_t type;
    size_t len;
    const uint8_t *body;
};

/* Writes the header of @m at @at, and returns where its body goes. */
uint8_t *rguard__message_put(uint8_t *at, const struct message *m);
/* Decodes the message at *@at, and advances *@at. Returns false if no complete message lies
 * before @end. */
bool rguard__message_next(const uint8_t **at, const uint8_t *end, struct message *out);

/* ---- transport.c: sending -------------------------------------------------------------------- */

#define FULL_BATCH (64u << 10) /* A message batch of this many bytes takes no more messages. */
#define MAX_BATCH  (RGUARD_MAX_FRAME + 2 * FULL_BATCH) /* No message batch is larger. */

/* Tells whether the term and vote of @g are durable, so that its messages may leave. */
bool rguard__vote_is_durable(const struct group *g);
/* Queues a message from @g to @n. It behaves like a channel's send(). */
int rguard__post(struct group *g, struct neighbour *n, uint32_t type, const struct iovec *iov,
                 int parts, rguard_channel_sent sent, void *user);
/* Queues a message for each neighbour in @set, best effort. If one cannot be queued, the receiver
 * sees a gap in the serial numbers of the message batches. */
void rguard__post_to(struct group *g, unsigned set, uint32_t type, const void *body, size_t len);
/* Queues an empty message batch as the host's heartbeat, unless something is queued for @n
 * already. */
void rguard__outbox_beat(struct neighbour *n);
/* Sends the message batches for @n whose senders' terms and votes are durable. If the connection is
 * down, it fails them all. */
void rguard__outbox_flush(struct neighbour *n);
/* Calls the pending send callbacks of @g with RGUARD_ECANCELED. The messages may still leave. */
void rguard__outbox_cancel(struct group *g);

/* ---- quiesce.c ------------------------------------------------------------------------------- */

/* Returns the clock of @g in milliseconds. It stands still while the group is quiesced. */
uint64_t rguard__group_now(const struct group *g);
/* Wakes @g if it is quiesced, and restarts its count of idle heartbeats. */
void rguard__wake(struct group *g);
/* Resumes the ticks of all quiesced groups that have their leader or a follower on host @n. Their
 * clocks advance by up to @ago_ms, so that time already spent waiting counts towards an
 * election. */
void rguard__wake_all(struct neighbour *n, uint64_t ago_ms);
/* Quiesces or wakes @g as needed; call it at each heartbeat. Returns true if @g is quiesced and
 * needs no tick. */
bool rguard__quiesce_tick(struct group *g);
/* Counts one more heartbeat interval in which nothing came from @n. After half an election timeout,
 * the quiesced groups that depend on @n resume their ticks. */
void rguard__quiesce_count_silence(struct neighbour *n);
/* Handles a leader's MESSAGE_QUIESCE: @g quiesces if it is an idle follower of @by, and otherwise
 * wakes the leader. */
void rguard__quiesce_asked(struct group *g, const struct neighbour *by);
/* Notes that @g sends a message of @type. Anything but an awake leader's AppendEntries wakes it. */
void rguard__quiesce_on_send(struct group *g, const struct neighbour *to, uint32_t type);
/* Notes that @g receives a message of @type. Anything but an AppendEntries result wakes a quiesced
 * group. Returns false for such a result while @g is quiesced; the caller then drops it. */
bool rguard__quiesce_on_receive(struct group *g, const struct neighbour *from, uint32_t type);

/* ---- heap_check.c ---------------------------------------------------------------------------- */

/* Begins a pass over the heap if one is due at @now. Returns when the next is due, or UINT64_MAX. */
uint64_t rguard__heap_check_process(rguard_host *h, uint64_t now);

/* ---- handover.c ------------------------------------------------------------------------------ */

/* Maps the page for the handover messages, the datagrams that tell the other hosts that this one is
 * failing. They are sent when a memory violation ends the process. */
int rguard__host_handover_open(rguard_host *h);
/* Undoes rguard__host_handover_open(), if that was called. */
void rguard__host_handover_close(rguard_host *h);
/* Prepares the handover datagrams anew, and gives the watchdog a copy. */
void rguard__host_handover_renew(void *host);
/* Counts and logs a stall of the loop, for which the watchdog has sent the handover datagrams. */
void rguard__host_stalled(void *host);
/* Sends the handover datagram to every neighbour. It is async-signal-safe. */
void rguard__host_handover_send(const rguard_host *h);
/* Verifies another host's handover datagram, and tells each group with a peer there that the
 * peer is gone. A fault message goes to the group that it names. */
void rguard__host_handover_receive(void *host, const uint8_t *bytes, size_t len);

/* ---- repair.c -------------------------------------------------------------------------------- */

/* Replaces the damaged shared log, which is not open, by a new one with all that is left of it. */
int rguard__host_salvage(rguard_host *h, char *errmsg, size_t cap);
/* Finishes or undoes a salvage that a crash has interrupted. */
int rguard__host_salvage_resume(const rguard_host *h);
/* Verifies the next piece of the directory, if one is due. Call it at each heartbeat. */
void rguard__host_scrub(rguard_host *h);
/* Removes the folder @path with all that is in it. */
int rguard__remove_tree(const char *path);

/* ---- status.c -------------------------------------------------------------------------------- */

/* Writes the reply to the status @request of node @from into @answer, and returns its length. */
size_t rguard__host_status(rguard_host *h, uint64_t from,
                           const struct rguard_status_request *request, uint8_t *answer);

/* ---- group.c, transport.c, loop.c ------------------------------------------------------------ */

/* These operations make a struct group a channel. */
extern const struct rguard_channel_ops rguard__group_ops;
/* Makes a job of @g. The group neither quiesces nor finishes its close until the job is done. */
int rguard__group_job_new(struct group *g, void (*work)(void *), void (*done)(void *), void *user,
                          struct group_job **out);
/* Hands @job to a worker thread. After an error the job is still the caller's. */
int rguard__group_job_start(struct group_job *job);
/* Returns the channel callbacks for all that arrives from other hosts. */
struct rguard_channel_events rguard__inbox_events(rguard_host *h);
/* Runs one loop step of the host that owns @idle. */
void rguard__host_step(uv_idle_t *idle);
/* Handles a timer of the host's channel: the heartbeat, or a deadline of the log or of a group. */
void rguard__host_timer(void *host, enum rguard_timer which);

#endif
