/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_INTERNAL_H
#define RGUARD_RAFTLOG_INTERNAL_H

#include <raftguard/channel.h>
#include <raftguard/disk.h>
#include <raftguard/raftlog.h>
#include <raftguard/wal.h>

/* One replica, and who owns which part of it:
 *
 *   replica.c   options, open, start, close
 *   turn.c      events of the loop, the settle() after every turn
 *   requests.c  proposals, reads, hand-over, information
 *   round.c     when proposals leave
 *   io.c        struct raft_io: log and metadata
 *   messages.c  and messages
 *   rpc.c       bytes of messages and configurations
 *   frame.c     the frame that each of them travels in
 *   fsm.c       struct raft_fsm: envelope, window, rewind
 *   reload.c    the engine's state made anew from snapshot and log
 *   ladder.c    which recovery state may follow which
 *   handover.c  notices: sending them from a dying leader, acting on them
 *   images.c    images of the engine's arenas, to begin a reload from
 *   cures.c     what stock libraft gets wrong (D1, D8, D11, D13 and so on)
 *   probation.c digests asked of the peers after a rollback
 *   contacts.c  who the peers are, and whether they are of this cluster
 *   identity.c  the cluster's id; members that have forgotten something
 *   founding.c  an empty directory: found a cluster or join one
 *   survivor.c  a new cluster of one member, when a majority is gone for good
 *   snapshot.c  snapshot files
 *   snapshot_send.c  the one that a follower is sent
 *   frozen.c    a snapshot in slices
 *   compaction.c  when one is due, and how much of the log is kept
 *
 * A turn is one call from the loop into libraft (a message, a tick, a completion, a proposal).
 * libraft is never entered from inside itself, except for the step-down in fsm.apply and for
 * proposals that an application makes in its callbacks; whatever a turn makes necessary is done by
 * settle() in turn.c when the outermost turn has returned. */

/* ---- frames ---------------------------------------------------------------------------------- */

enum {
    /* 1..6 are libraft's RAFT_IO_ codes. */
    RGUARD_FRAME_HELLO = 16,      /* opens a connection; body: the announced address */
    RGUARD_FRAME_DIGEST_ASK = 17, /* u64 index */
    RGUARD_FRAME_DIGEST = 18,     /* u64 index, u64 digest, u64 known */
    /* contacts.c. The first of them is a question about a digest that is too long to be one: the first
     * release passes over it in silence. It is never sent the others. */
    RGUARD_FRAME_ABOUT = RGUARD_FRAME_DIGEST_ASK,
    RGUARD_FRAME_RECORDS_ASK = 19,
    RGUARD_FRAME_RECORDS = 20
};

#define RGUARD_FRAME_CHUNK (1u << 20) /* usual size of the frames of one AppendEntries */
#define RGUARD_MAX_ENTRIES 65536u     /* in one frame */
#define RGUARD_MAX_ADDRESS 64u

#define RGUARD_FRAME_HEAD 40u

struct rguard_frame
{
    uint16_t type;
    uint64_t from, to, nonce; /* of the sender's boot */
    size_t len;
    const uint8_t *body; /* output of open() */
    uint64_t cluster;    /* that it names; 0: none */
};

/* Writes the header before the body of f->len bytes that stands at @bytes + RGUARD_FRAME_HEAD. */
void rguard__frame_seal(uint8_t *bytes, const struct rguard_frame *f);
/* Bytes of the frame at @bytes with its header, 0 when more must arrive to know, or a negative
 * error: this is no frame for us. @known: a HELLO has come. */
int64_t rguard__frame_measure(const struct rguard_channel_config *cfg, bool known,
                              const uint8_t *bytes, size_t have);
/* 0, or RGUARD_ECHECKSUM, also when it names another cluster than @cluster. @bytes has been measured, and all of
 * it is there. */
int rguard__frame_open(const uint8_t *bytes, uint64_t cluster, struct rguard_frame *out);

struct rguard_rpc_out
{
    uint8_t *bytes; /* malloc()ed, kept and grown between messages */
    size_t len, cap;
};

/* Encodes everything of @m but, for AppendEntries, only entries [first, first + n) with the
 * matching prev index and term, and, for InstallSnapshot, all but the data, which follows as it is.
 */
int rguard__rpc_encode(struct rguard_rpc_out *out, const struct raft_message *m, unsigned first,
                       unsigned n);

/* Decodes a frame. Entries, configuration and snapshot data are raft_malloc()ed and belong to
 * libraft once the message is delivered, else to rguard__rpc_discard(). RGUARD_EPROTO, -ENOMEM. */
int rguard__rpc_decode(uint16_t type, const uint8_t *body, size_t len, struct raft_message *out);
void rguard__rpc_discard(struct raft_message *m);

unsigned rguard__conf_voters(const struct raft_configuration *conf);
bool rguard__conf_votes(const struct raft_configuration *conf, raft_id id);
bool rguard__conf_lone(const struct raft_configuration *conf, raft_id id); /* votes alone */
size_t rguard__conf_size(const struct raft_configuration *conf);
uint8_t *rguard__conf_encode(uint8_t *p, const struct raft_configuration *conf);
int rguard__conf_decode(const uint8_t *p, size_t len, struct raft_configuration *conf);
/* raft_configuration_encode(), the same bytes every time: libraft leaves its padding as it finds it,
 * and an entry that every member makes for itself would be another one on each. */
int rguard__conf_entry(const struct raft_configuration *conf, struct raft_buffer *buf);
/* The configuration in such an entry. RGUARD_EPROTO, -ENOMEM: @conf is empty. */
int rguard__conf_of_entry(const struct raft_buffer *buf, struct raft_configuration *conf);

/* ---- envelope -------------------------------------------------------------------------------- */

#define RGUARD_ENVELOPE_BYTES 16u
void rguard__envelope_write(uint8_t *head, const void *cmd, size_t len);
/* 0, or RGUARD_ECHECKSUM when @buf is not one intact envelope. */
int rguard__envelope_check(const void *buf, size_t len);

/* ---- handover -------------------------------------------------------------------------------- */

struct rguard_gasp; /* the sealed page */

struct rguard_handover_state
{
    struct rguard_gasp *gasp;
    bool wanted;          /* a valid notice was received and has not been acted on */
    uint64_t wanted_term; /* term and leader it spoke of */
    uint64_t wanted_leader;
    uint64_t wanted_at_ms; /* own rank's turn */
    uint64_t give_up_ms;
    bool campaigning; /* the present candidacy began by notice */
};

/* ---- identity -------------------------------------------------------------------------------- */

#define RGUARD_SAYS_BYTES 32u
#define RGUARD_CAN_CLUSTER \
    1u /* what a node can do: knows cluster ids, and members that come back */

struct rguard_identity
{
    struct rguard_wal_member member; /* as on disk */
    uint64_t named_at, named;        /* entry that names the cluster, and the id; 0: none */
    uint64_t proposed_at, proposed;  /* entry that may be about to, likewise */
    uint64_t back_at;                /* entry that makes this member whole; 0: none */
    bool back_stored;                /* and it does so as soon as it is on the disk */
    bool changed;                    /* the peers have not been told */
    /* of a leader */
    uint8_t says[RGUARD_SAYS_BYTES]; /* by the next barrier, while saying */
    bool saying, busy;
    struct raft_barrier barrier;
};

enum rguard_kin {
    RGUARD_KIN_UNKNOWN,
    RGUARD_KIN_FIRST_RELEASE,
    RGUARD_KIN_COMPARING, /* records are */
    RGUARD_KIN_PROVING,   /* it has to find out that its records are ours */
    RGUARD_KIN_SAME,      /* cluster */
    RGUARD_KIN_REFUSED
};

struct rguard_about /* what a node says of itself */
{
    bool fresh;   /* has nothing and has promised nothing */
    bool founder; /* since the start that it is speaking of */
    uint64_t can, cluster, returning, named, committed, last;
    uint64_t heard; /* introduction of this node that it has heard */
};

struct rguard_contact
{
    uint64_t peer, nonce; /* of the boot that the rest is about */
    uint32_t serial;      /* of the introduction */
    bool met_fresh;       /* it had nothing when this node first heard of that boot */
    struct rguard_about about;
    enum rguard_kin kin;
    uint64_t from,
        differs; /* records before @from are the same; up to @differs one is not, 0: not known */
    uint64_t refused_as; /* cluster + 1 of the refusal that was logged */
    uint64_t said_at;    /* entry that says that it is back */
    uint64_t heard_ms;
    uint64_t given; /* last entry of the snapshot that it was sent; 0: none */
};

/* ---- seams ----------------------------------------------------------------------------------- */

/* What a replica stands on. rguard_replica_open() takes the operating system; a simulator puts a
 * disk in memory, a virtual network and its own idea of death in its place. */
struct rguard_seams
{
    void *user;
    int (*open_log)(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report);
    int (*open_disk)(void *user, const char *dir, struct rguard_disk **out); /* for snapshots */
    int (*open_channel)(void *user, const struct rguard_channel_config *config,
                        struct rguard_channel **out);
    int (*nonce)(void *user, uint64_t *out); /* random, of this boot */
    void (*die)(void *user);                 /* rung R3; does not return */
    size_t frame_chunk; /* an AppendEntries is split into frames of this size */
    size_t log_room;    /* of an empty state (compaction.c); 0: as it is there */
    size_t slice_bytes; /* of a snapshot (frozen.c); likewise */
};

int rguard__replica_open(const struct rguard_replica_options *given,
                         const struct rguard_seams *seams, rguard_replica **out, char *errmsg,
                         size_t errmsg_cap);

/* ---- replica --------------------------------------------------------------------------------- */

#define RGUARD_DIGEST_RING 8192u
#define RGUARD_MILESTONES  1024u /* digests of every digest_every-th entry */

struct rguard_digest_at
{
    uint64_t index, digest;
};

#define RGUARD_INSTALL_MS 2000u /* libraft waits for the answer to a snapshot */

struct rguard_install /* of a snapshot, by a peer */
{
    uint64_t peer; /* 0: none */
    uint64_t sent_ms;
    bool queued; /* not all of it has left */
};

struct rguard_cures
{
    /* D8 */
    uint64_t leader_heard_ms;
    /* D11: successes held back until the own-term barrier is durable; the latest of each peer */
    uint64_t barrier_index;
    struct raft_message held[RGUARD_CHANNEL_MAX_PEERS];
    char held_address[RGUARD_CHANNEL_MAX_PEERS][RGUARD_MAX_ADDRESS];
    unsigned n_held;
    /* D20: what libraft is told is an uncommitted configuration; 0: nothing */
    uint64_t change_gate;
    bool lone_learner; /* has no vote for as long as raft_start() runs */
    /* D13 */
    uint64_t matched_term, matched_index;
    uint64_t committed; /* as the leaders say; the log may not have it yet */
    /* D29 */
    struct rguard_install installs[RGUARD_CHANNEL_MAX_PEERS];
};

struct rguard_digest_asked
{
    uint64_t peer, index;
};

struct rguard_probation
{
    uint64_t began_ms;
    uint64_t index;  /* asked about */
    uint64_t digest; /* own, at that index */
    uint64_t agreed[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_agreed;
    bool told;                                                  /* that somebody disagrees */
    bool forgotten;                                             /* by a peer: no use to wait */
    struct rguard_digest_asked asked[RGUARD_CHANNEL_MAX_PEERS]; /* by peers, not yet answered */
    unsigned n_asked;
};

struct rguard_digest_heard
{
    uint64_t peer, digest;
    bool known; /* false: it no longer remembers */
};

struct rguard_agreement
{
    uint64_t last;          /* newest entry that a round was about */
    uint64_t index, digest; /* of the round that is open, and the own; 0: none is */
    uint64_t began_ms;
    struct rguard_digest_heard heard[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_heard;
};

struct rguard_compaction
{
    uint64_t counted;     /* applied entry */
    uint64_t bytes;       /* that the entries up to it take since the last snapshot */
    uint64_t state_bytes; /* size of that snapshot */
    uint64_t shed_to;     /* entries up to this one are to leave memory */
    uint64_t retry_ms;    /* after a failure */
    uint64_t failed_at;   /* when this was the last entry applied */
    bool yielded;         /* the log has given room back since the last snapshot */
    bool phased;          /* a snapshot was taken since the start */
    unsigned pause_ms;
    unsigned tight; /* the disk is: 1, 2: the log gets half of its room, a quarter */
};

struct rguard_round
{
    uint64_t first;         /* entry of the one that has not left; 0: there is none */
    uint64_t left, left_ms; /* last entry of the one before, and when */
    uint64_t acked;         /* by a peer, before it was committed */
    bool waits;             /* a turn has found that it is not time yet */
};

struct rguard_frozen
{
    struct raft_buffer slice; /* the last one read; base NULL: no snapshot is under way */
    size_t left;              /* bytes */
    uint64_t read_at;         /* last entry applied when that slice was read */
    size_t arena, unchecked;  /* that is being checked, from its end; bytes of it */
    bool held;                /* by the engine */
};

struct rguard_propose_req
{
    struct raft_apply apply;
    rguard_replica *rep;
    rguard_propose_cb cb;
    void *user;
    size_t bytes;
    struct rguard_propose_req *next;
};

struct rguard_read_req
{
    rguard_read_cb cb;
    void *user;
    struct rguard_read_req *next;
};

struct rguard_append_req
{
    rguard_replica *rep;
    struct raft_io_append *req;
    raft_io_append_cb cb;
    struct rguard_append_req *next;
};

/* One message on its way to libraft's callback; AppendEntries may be several frames. */
struct rguard_sending
{
    struct raft_io_send *req;
    raft_io_send_cb cb;
    rguard_replica *rep;
    struct rguard_install *install; /* NULL: it is no snapshot */
    unsigned parts; /* frames not yet written, and one while they are being queued */
    int status;
    struct rguard_sending *next;
};

struct rguard_replica
{
    struct rguard_replica_options opt;
    struct rguard_seams seams;
    struct rguard_engine engine;
    struct raft *raft;
    struct raft_io io;
    struct raft_fsm fsm;
    struct rguard_channel *channel;
    const struct rguard_channel_ops *net;
    rguard_wal *wal;
    struct rguard_wal_report wal_report;
    struct rguard_disk *disk; /* snapshots */
    rguard_window *window;    /* NULL when the engine keeps no arenas */
    uint64_t nonce;

    /* io.c */
    raft_io_tick_cb tick_cb;
    raft_io_recv_cb recv_cb;
    raft_io_close_cb close_cb;
    unsigned tick_ms;
    bool meta_dirty; /* term or vote is newer in memory than on disk: nothing may leave */
    uint64_t meta_term, meta_vote;
    struct rguard_rpc_out out;
    struct rguard_append_req *append_free;
    unsigned appends_in_flight;
    uint64_t
        append_moved_ms; /* when the first of them was queued, or the last one before it done */
    int lack;            /* that the log waits for, as it was last said */
    struct rguard_sending *sending_free, *sends_failed;
    bool connected; /* the channel has been started */
    int wal_close_status;
    struct raft_message vote; /* last RequestVote of the present candidacy, for reconnects */
    struct rguard_wal_record *records;
    size_t records_cap;

    /* snapshot.c: the configuration in the snapshot that libraft's log stands on; empty: not known */
    struct raft_configuration base_conf;
    uint64_t base_conf_index;
    struct rguard_get *gets_waiting; /* the last first, for the one that is running */
    bool get_running;
    struct raft_io_snapshot_put *put_refused; /* to be told that it failed; NULL: none is */
    raft_io_snapshot_put_cb put_refused_cb;

    struct rguard_compaction compaction;
    struct rguard_frozen frozen;

    /* fsm.c */
    const void *cmd;
    size_t cmd_len;
    uint64_t cmd_index;
    void *result;
    volatile bool applying;
    uint64_t digest;       /* after last_applied */
    uint64_t digest_index; /* of the newest one remembered; 0: none since a snapshot */
    struct rguard_digest_at *digests;
    struct rguard_digest_at milestones[RGUARD_MILESTONES];
    uint64_t retry_index; /* entry of the last violation */
    unsigned retry_count;

    /* images.c */
    rguard_image **images;                          /* one an arena; NULL: none are wanted */
    uint64_t image_index, image_digest, image_next; /* 0: no valid one; when the next one is due */
    uint64_t image_pause_ms;                        /* no step before */

    /* recovery */
    uint32_t ladder;
    bool muted;    /* CONTAINED and beyond: sends, acknowledges and receives nothing */
    bool diverged; /* and the newest snapshot may be of the same kind */
    bool suspect;  /* the state is damaged, and is made anew before anything else uses it */
    bool outvoted; /* it was made anew because a majority differs, and none has agreed since */
    bool misreads; /* reads fail on a state that was just made anew: the engine errs */
    struct rguard_handover_state handover;
    struct rguard_cures cures;
    struct rguard_probation probation;
    struct rguard_agreement agreement;

    /* identity.c, contacts.c, founding.c */
    struct rguard_identity identity;
    struct rguard_contact contacts[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_contacts;
    uint32_t introductions, changed_in; /* sent so far; the first that says all that holds now */
    uint64_t strangers;                 /* introductions that were refused */
    bool asking;                        /* the directory is empty, and raft has not been started */
    bool founder;                       /* it was empty, and this boot has founded a cluster */
    bool history;                       /* of a cluster that others have, while asking */
    uint64_t asking_since_ms, shut_out_ms; /* by a peer, for the last time; 0: never */

    /* turn.c, replica.c */
    int seen_role;
    uint64_t seen_term, seen_leader;
    unsigned turn_depth;
    bool started, closing, dead;
    bool ended; /* libraft has been closed, or is about to be */
    struct rguard_peer peers[RGUARD_CHANNEL_MAX_PEERS];
    void (*closed)(void *user);
    void *closed_user;
    uint64_t close_deadline_ms;
    struct rguard_propose_req *propose_free;
    size_t inflight_bytes;
    struct rguard_round round;
    struct rguard_read_req *reads_waiting, **reads_waiting_tail, *reads_running, *read_free;
    struct raft_barrier read_barrier, term_barrier, snapshot_barrier;
    bool read_barrier_busy, term_barrier_busy, snapshot_barrier_busy;

    uint64_t violations, rewinds, reloads, notices_sent, notices_received, elections_by_notice;
    uint64_t bad_envelopes, send_dropped;
};

void rguard__replica_log(rguard_replica *rep, int level, const char *fmt, ...)
    __attribute__((format(printf, 3, 4)));

/* turn.c: every call from the loop into libraft stands between these; the outermost end settles. */
void rguard__turn_begin(rguard_replica *rep);
void rguard__turn_end(rguard_replica *rep);
void rguard__turn_tick(rguard_replica *rep);
void rguard__turn_timer(void *user, enum rguard_timer which);
void rguard__turn_readable(void *user);

/* replica.c */
void rguard__replica_finish_close(rguard_replica *rep);
/* The directory is no longer empty, or stays so until a leader fills it. Dies when that fails. */
void rguard__replica_take_part(rguard_replica *rep, bool found);
/* Records, sends the notice if this node leads, and ends the process: rung R3. */
__attribute__((noreturn)) void rguard__replica_die(rguard_replica *rep, const char *why);

/* round.c */
int rguard__round_add(rguard_replica *rep, struct raft_apply *req, const struct raft_buffer *buf,
                      raft_apply_cb cb);
void rguard__round_settle(rguard_replica *rep); /* it leaves, if it is time */
void rguard__round_flush(rguard_replica *rep);  /* it is: before a planned notice */
void rguard__round_hear(rguard_replica *rep,
                        const struct raft_message *m); /* before libraft does */
void rguard__round_stored(rguard_replica *rep);        /* the same, of the own disk */
/* libraft answers each late acknowledgement with whatever is new. Is @m just that? */
bool rguard__round_holds(const rguard_replica *rep, const struct raft_message *m);

/* requests.c */
void rguard__reads_issue(rguard_replica *rep); /* everything that waits shares one barrier */
void rguard__reads_cancel(rguard_replica *rep);

/* io.c */
void rguard__io_init(rguard_replica *rep);
int rguard__io_connect(rguard_replica *rep); /* to everybody who is known; once */
int rguard__io_meta_flush(rguard_replica *rep);
bool rguard__entries_intact(rguard_replica *rep, const struct raft_entry *entries, unsigned n);
void rguard__io_tell_lack(rguard_replica *rep);
void rguard__io_wal_turn(rguard_replica *rep);
void rguard__io_wal_arm(rguard_replica *rep);

/* messages.c */
int rguard__io_send(struct raft_io *io, struct raft_io_send *req,
                    const struct raft_message *message, raft_io_send_cb cb);
void rguard__io_sends_failed(rguard_replica *rep);
void rguard__io_deliver(rguard_replica *rep, struct raft_message *m); /* into libraft, one turn */
void rguard__io_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len);
void rguard__io_link(void *user, uint64_t peer, bool up);

/* fsm.c */
void rguard__fsm_init(rguard_replica *rep);
/* The engine's state, after last_applied, in memory from malloc(); RAFT_BUSY: not now. */
int rguard__serialise(rguard_replica *rep, struct raft_buffer *out);
void rguard__no_snapshot(rguard_replica *rep, int why); /* says the engine; it may be damage */
void rguard__digest_note(rguard_replica *rep);
void rguard__digest_anew(rguard_replica *rep, uint64_t index); /* those from before are void */
/* Applies an entry once more, on the way back to last_applied. @cmd is the enveloped command. */
int rguard__apply_again(rguard_replica *rep, uint64_t term, uint64_t index, const void *cmd,
                        size_t len);
const struct rguard_digest_at *rguard__digest_at(const rguard_replica *rep, uint64_t index);

/* reload.c: rung R2 */
bool rguard__reload_helps(const struct rguard_violation *v);
/* CONTAINED to ROLLED_BACK. Does not return when the state cannot be made anew. */
void rguard__reload(rguard_replica *rep);
/* Damage was found between two applies: contained at once, healed when libraft has returned. */
void rguard__suspect(rguard_replica *rep, struct rguard_violation *v);
/* images.c */
int rguard__images_open(rguard_replica *rep);
void rguard__images_close(rguard_replica *rep);
void rguard__images_take(rguard_replica *rep); /* if it is time */
void rguard__images_void(rguard_replica *rep); /* the state has come from somewhere else */
/* 0: the state is that of entry @index. Else the arenas may hold anything. */
int rguard__images_restore(rguard_replica *rep, uint64_t *index);

void rguard__heal(rguard_replica *rep); /* if there is anything to heal; may end POISONED */
bool rguard__arenas_intact(const rguard_replica *rep, struct rguard_violation *v);

/* What libraft's in-memory log says; 0 when the index is not in it. */
const struct raft_entry *rguard__log_entry(const struct raft *r, raft_index index); /* or NULL */
raft_term rguard__log_term(const struct raft *r, raft_index index);
raft_index rguard__log_last(const struct raft *r);
bool rguard__log_drop_first(struct raft *r);
void rguard__log_unbatch(struct raft *r); /* after raft_start(): each entry owns its bytes */

/* ladder.c: asserts that the move is allowed and that the invariant of the new state holds. */
void rguard__ladder_move(rguard_replica *rep, uint32_t to);
bool rguard__ladder_allows(uint32_t from, uint32_t to);
bool rguard__may_campaign(const rguard_replica *rep);
bool rguard__installing(const struct raft *r); /* libraft, a snapshot from the leader */

/* handover.c */
int rguard__handover_open(rguard_replica *rep);
void rguard__handover_close(rguard_replica *rep);
void rguard__handover_lead(rguard_replica *rep);    /* this node became leader */
void rguard__handover_members(rguard_replica *rep); /* it leads on, perhaps others */
void rguard__handover_follow(rguard_replica *rep);  /* it no longer is */
void rguard__handover_acked(rguard_replica *rep, uint64_t peer, uint64_t index);
bool rguard__handover_helps(const rguard_replica *rep);
unsigned rguard__gasp(rguard_replica *rep); /* async-signal-safe; peers reached */
void rguard__gasp_again(rguard_replica *rep);
void rguard__handover_notice(void *user, const uint8_t *bytes, size_t len);
void rguard__handover_poll(rguard_replica *rep); /* acts on a wanted campaign when it may */

/* cures.c */
void rguard__cure_incoming(rguard_replica *rep, struct raft_message *m);
/* D27: @m has an entry that was truncated and is still in use. */
bool rguard__cure_comes_back(rguard_replica *rep, const struct raft_message *m);
void rguard__cure_outgoing(rguard_replica *rep, struct raft_message *m);
/* D29: a snapshot begins its way to @peer; NULL: another one is still on it. */
struct rguard_install *rguard__cure_install(rguard_replica *rep, uint64_t peer);
void rguard__cure_installed(rguard_replica *rep, struct rguard_install *i, int status);
/* A peer has lost what it had: what it acknowledged before is not told to libraft any more. */
void rguard__cure_forget(rguard_replica *rep, uint64_t peer);
/* D22: around the handling of @m; the role to give back, -1: none was lent. */
int rguard__cure_lend_vote(rguard_replica *rep, const struct raft_message *m);
void rguard__cure_return_vote(rguard_replica *rep, int role);
void rguard__cure_settle(rguard_replica *rep);
void rguard__cure_changes(rguard_replica *rep);   /* D20: it has become the leader */
bool rguard__cure_lone_tick(rguard_replica *rep); /* false: no tick */
void rguard__cure_lone_candidate(rguard_replica *rep);
void rguard__cure_left_out_tick(rguard_replica *rep);
raft_index rguard__cure_hide_stored(rguard_replica *rep, const struct raft_message *m);
void rguard__cure_candidate_tick(rguard_replica *rep);
bool rguard__cure_lone_start(rguard_replica *rep);
void rguard__cure_lone_learner(rguard_replica *rep); /* before raft_start() looks who it is */
/* The last configuration in [@from, @to] of libraft's log, or 0. */
raft_index rguard__log_configuration(const struct raft *r, raft_index from, raft_index to);
/* D24: is the configuration in force that of the last applied entry? */
bool rguard__cure_may_snapshot(const rguard_replica *rep);
void rguard__step_down(rguard_replica *rep); /* D1; also safe inside fsm.apply */
/* D15: waits until the truncation that was just queued is durable, and ends the process. */
__attribute__((noreturn)) void rguard__cure_lost_configuration(rguard_replica *rep);

/* identity.c */
void rguard__identity_open(rguard_replica *rep);
void rguard__identity_take(rguard_replica *rep, uint64_t cluster); /* if it has none; 0: nothing */
void rguard__identity_propose(rguard_replica *rep, uint64_t cluster);
void rguard__identity_remember_others(rguard_replica *rep); /* there are, or were, some */
void rguard__identity_lose(rguard_replica *rep);  /* it may have forgotten what it promised */
void rguard__identity_whole(rguard_replica *rep); /* it has not, or that has been made up for */
bool rguard__is_learner(const rguard_replica *rep);
void rguard__identity_lead(rguard_replica *rep); /* before the barrier of the own term */
void rguard__identity_applied(rguard_replica *rep);
void rguard__identity_settle(rguard_replica *rep);
void rguard__identity_tick(rguard_replica *rep);
/* Entries of type barrier that say something: one is in the log; those from @from on are not; the one that
 * libraft has just appended is to say what rep->identity.says. */
void rguard__says_note(rguard_replica *rep, uint64_t index, const struct raft_buffer *buf);
void rguard__says_cut(rguard_replica *rep, uint64_t from);
void *rguard__says_put(rguard_replica *rep, uint64_t index, struct raft_entry *entry);
void rguard__says_take_back(rguard_replica *rep, uint64_t index, void *had);

/* contacts.c */
struct rguard_contact *rguard__contact(rguard_replica *rep, uint64_t peer);
enum rguard_kin rguard__contact_kin(const rguard_replica *rep, uint64_t peer);
void rguard__contact_introduce(rguard_replica *rep, uint64_t peer, bool asks); /* 0: to all */
void rguard__contact_greet(rguard_replica *rep, uint64_t peer); /* on a new connection */
/* false: the frame is none of these. */
bool rguard__contact_frame(rguard_replica *rep, uint64_t peer, uint16_t type, const uint8_t *body,
                           size_t len);
bool rguard__contact_listens(rguard_replica *rep, uint64_t peer, uint16_t type); /* to it? */
bool rguard__contact_speaks(const rguard_replica *rep, uint64_t peer);
void rguard__contacts_judge(rguard_replica *rep); /* this node has become somebody else */
void rguard__contacts_unsaid(rguard_replica *rep);
void rguard__contacts_tick(rguard_replica *rep);

/* founding.c */
bool rguard__is_fresh(const rguard_replica *rep);
bool rguard__must_ask(const rguard_replica *rep);
void rguard__founding_begin(rguard_replica *rep);
void rguard__founding_poll(rguard_replica *rep);
void rguard__founding_tick(rguard_replica *rep);
void rguard__founding_stranger(void *user, uint64_t id);
void rguard__founding_shut_out(rguard_replica *rep, uint64_t peer);
void rguard__founding_frame(rguard_replica *rep, uint64_t peer, uint16_t type);

/* survivor.c: a majority is gone for good, and this member goes on alone */
struct rguard_survivor
{
    rguard_wal *wal;
    struct rguard_wal_report report;
    struct rguard_wal_member member;
    struct raft_configuration conf;            /* the last one that it knows */
    const char *address;                       /* its own in there; NULL: it is no member */
    uint64_t snapshot_index, snapshot_cluster; /* 0: none; 0: it names none */
    bool half_done;                            /* a new cluster was begun, and not finished */
    bool forgetful;                            /* the metadata is lost */
};
int rguard__survivor_open(struct rguard_survivor *s, const char *dir, bool look, char *why,
                          size_t cap);
int rguard__survivor_found(struct rguard_survivor *s, uint64_t cluster);
int rguard__survivor_close(struct rguard_survivor *s);

/* probation.c */
void rguard__probation_begin(rguard_replica *rep);
void rguard__probation_ask(rguard_replica *rep);
void rguard__probation_settle(rguard_replica *rep); /* answers what can be answered now */
void rguard__agreement_settle(rguard_replica *rep); /* begins a round when one is due */
void rguard__probation_frame(rguard_replica *rep, uint64_t peer, uint16_t type, const uint8_t *body,
                             size_t len);

/* snapshot.c, snapshot_send.c */
int rguard__snapshot_load(rguard_replica *rep, struct raft_snapshot **out);
struct rguard_snapshot_note
{
    char bad[64];     /* name of the newest one, if it is not valid */
    int why;          /* 0: it is */
    uint64_t cluster; /* that the one which was loaded names */
};
/* The newest valid one of @own, or 0 and NULL when there is none at all. */
int rguard__snapshot_newest(struct rguard_disk *d, const struct rguard_wal_member *own,
                            struct raft_snapshot **out, struct rguard_snapshot_note *note);
/* The oldest state that the log can be replayed from; NULL: the empty one. */
int rguard__snapshot_load_oldest(rguard_replica *rep, struct raft_snapshot **out);
void rguard__snapshot_drop_after(rguard_replica *rep, uint64_t index);
/* The state is wrong, and the newest ones may hold it: the next process starts from the oldest. */
void rguard__snapshot_distrust(rguard_replica *rep);
void rguard__snapshot_free(struct raft_snapshot *s); /* NULL: nothing */
/* @s is what libraft's log stands on from now on. */
void rguard__snapshot_base(rguard_replica *rep, const struct raft_snapshot *s);
int rguard__snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                         const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);
void rguard__snapshot_refused(rguard_replica *rep);             /* from the loop */
void rguard__snapshot_renew(rguard_replica *rep);               /* one is taken, now */
uint64_t rguard__snapshot_bytes(const struct raft_snapshot *s); /* of the state */
/* At the start, which may find the disk full; @s: the newest one, or NULL. */
void rguard__snapshot_make_room(rguard_replica *rep, const struct raft_snapshot *s);
int rguard__snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req,
                         raft_io_snapshot_get_cb cb);

/* frozen.c */
int rguard__frozen_begin(rguard_replica *rep, size_t *len);
int rguard__frozen_next(rguard_replica *rep,
                        bool *last); /* into frozen.slice, or RGUARD_ECANCELED */
void rguard__frozen_thaw(
    rguard_replica *rep); /* unless all has been read, the snapshot is given up */
void rguard__frozen_end(rguard_replica *rep);

/* compaction.c */
void rguard__compaction_settle(rguard_replica *rep); /* is a snapshot due? */
void rguard__compaction_rest(rguard_replica *rep);   /* none is */
void rguard__compaction_based(rguard_replica *rep,
                              const struct raft_snapshot *s); /* there is one */
void rguard__compaction_failed(rguard_replica *rep);
void rguard__compaction_tick(rguard_replica *rep);
bool rguard__compaction_pauses(const rguard_replica *rep);
/* How many entries, the one at @index included, stay in front of a snapshot that ends there. */
unsigned rguard__compaction_keep(rguard_replica *rep, raft_index index);
/* Bytes that the disk needs to have for the log as it grows behind a snapshot of @state bytes, and for the next one. */
uint64_t rguard__compaction_needs(const rguard_replica *rep, uint64_t state);
unsigned rguard__compaction_tight(uint64_t needs, uint64_t free);
/* Is there room for @bytes more in the log? 0, RGUARD_EBUSY (not yet) or -ENOSPC. */
int rguard__compaction_takes(const rguard_replica *rep, uint64_t bytes);
/* It leads, and nobody else can: whatever it has stored is committed, and applied. */
bool rguard__leads_alone(const rguard_replica *rep);
/* The first entry that libraft is given at the start, when its snapshot ends at @index. */
uint64_t rguard__compaction_begin(const rguard_replica *rep, uint64_t index);

/* Little-endian scalars; every access to bytes of a file or a peer goes through these. */
uint8_t *rguard__put32(uint8_t *p, uint32_t v);
uint8_t *rguard__put64(uint8_t *p, uint64_t v);
uint32_t rguard__get32(const uint8_t *p);
uint64_t rguard__get64(const uint8_t *p);

#endif
