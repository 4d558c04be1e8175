/* SPDX-License-Identifier: Apache-2.0 */
/* What nodes say to each other beside Raft.
 *
 *     who belongs together     identity.c, contacts.c, naming.c, founding.c
 *     where the members are    addresses.c, enquiry.c, card.c, moves.c
 *     a leader that must go    handover.c
 *     is my state right?       witness.c, probation.c, agreement.c, vouch.c
 *     whose disk is full       room.c
 *     who may vote             vote_floor.c
 *     a damaged directory      aid.h
 *     libraft's own messages   messages.c
 *
 * This room talks and finds out. It returns what it has found, and the conductor acts on it. */
#ifndef RGUARD_RAFTLOG_PEERS_H
#define RGUARD_RAFTLOG_PEERS_H

#include "raftlog/net/wire.h"

#define RGUARD_SAYS_BYTES 32u
/* What a node can do: it knows cluster ids, and members that come back. */
#define RGUARD_CAN_CLUSTER 1u
#define RGUARD_CAN_AID     1024u /* net/aid.h */
#define RGUARD_CAN_ROOM    512u  /* room.c */
#define RGUARD_CAN_CHUNKS  16u   /* net/transfer.h, and snapshots of any form */
#define RGUARD_CAN_TICKETS 64u   /* util/envelope.c */
/* The bits from this one on are its engine.version. */
#define RGUARD_CAN_VERSION_SHIFT 48

/* Kinds of entries that say something (identity.c). */
enum {
    RGUARD_SAYS_CLUSTER = 1,
    RGUARD_SAYS_BACK = 2,
    RGUARD_SAYS_BACK_2 = 3,
    RGUARD_SAYS_MAYBE = 4,
    RGUARD_SAYS_REPLACE = 5
};

struct rguard_identity
{
    uint64_t named_at, named;       /* entry that names the cluster, and the id; 0: none */
    uint64_t proposed_at, proposed; /* entry that may be about to, likewise */
    uint64_t back_at;               /* entry that makes this member whole; 0: none */
    bool back_stored;               /* and it does so as soon as it is on the disk */
    bool changed;                   /* the peers have not been told */
    /* of a leader */
    uint8_t says[RGUARD_SAYS_BYTES]; /* by the next barrier, while saying */
    bool saying;
    struct rguard_barrier barrier;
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
    bool stopped;   /* replica/undeclared.c */
};

struct rguard_contact
{
    uint64_t peer, nonce; /* of the boot that the rest is about */
    uint32_t serial;      /* of the introduction */
    bool met_fresh;       /* it had nothing when this node first heard of that boot */
    struct rguard_about about;
    enum rguard_kin kin;
    uint64_t from;       /* records before it are the same */
    uint64_t differs;    /* up to this record one is not; 0: not known */
    uint64_t refused_as; /* cluster + 1 of the refusal that was logged */
    uint64_t said_at;    /* entry that says that it is back */
    uint64_t heard_ms;
    uint64_t answered_ms;         /* last sign that it hears this node; 0: none */
    uint64_t room, room_until_ms; /* bytes that its log can take, and how long that holds */
    uint64_t called;              /* the last roll call that it has answered */
    uint64_t given;               /* last entry of the snapshot that it was sent; 0: none */
};

/* Where the peers' logs ended when they answered this process. Peer 0 stands for no answer. */
struct rguard_peer_ends
{
    struct rguard_peer_end
    {
        uint64_t peer;
        struct rguard_log_end end;
    } leader, each[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n;
};

struct rguard_founding
{
    bool asking;    /* the directory is empty, and libraft has not been started */
    bool founder;   /* it was empty, and this boot has founded a cluster */
    bool history;   /* others have a cluster */
    bool claimed;   /* A node with data, which is not among the peers, has called this one. */
    uint32_t blank; /* Bit i: peer i of the options runs 0.1 and has only its first entry. */
    uint32_t said;  /* Bit i: the log has said that peer i answers without an introduction. */
    uint64_t since_ms;
    uint64_t answered_ms; /* When a peer last answered without an introduction; 0: never. */
};

struct rguard_card
{
    bool joins;  /* a new node, the only one in @members, asks to be added */
    bool moving; /* its addresses may be old ones (moves.c) */
    bool final;  /* of a leader, and no change is under way */
    uint64_t cluster, last_term, last_index;
    uint64_t echo; /* the answer repeats that of the question */
    struct raft_configuration members;
};

struct rguard_enquiry
{
    bool joining, removed;
    struct rguard_card newest;   /* of all that were seen */
    uint64_t heard_ms;           /* from a leader, as of the last tick */
    uint64_t committed;          /* likewise */
    uint64_t quiet_ms, pause_ms; /* since then, and until the next question: counted in ticks */
    bool said_waits, said_elsewhere, said_foreign;
};

/* A member that the channel has been told of. */
struct rguard_reached
{
    uint64_t id;
    char address[RGUARD_MAX_ADDRESS];
};

struct rguard_handover_state
{
    struct rguard_notice *notice;
    bool wanted;          /* a valid notice was received and has not been acted on */
    uint64_t wanted_term; /* term and leader it spoke of */
    uint64_t wanted_leader;
    uint64_t wanted_at_ms; /* own rank's turn */
    uint64_t give_up_ms;
    bool campaigning; /* the present candidacy began by notice */
    uint64_t stood_ms, split_term, rematch_ms;
    uint64_t notices_sent, notices_received, notices_ignored, elections;
};

struct rguard_digest_asked
{
    uint64_t peer, index;
};

/* Questions of peers that cannot be answered yet. */
struct rguard_witness
{
    struct rguard_digest_asked asked[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_asked;
};

struct rguard_probation
{
    uint64_t began_ms;
    uint64_t index;  /* asked about */
    uint64_t digest; /* own, at that index */
    uint64_t agreed[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_agreed;
    bool told;         /* that somebody disagrees */
    bool forgotten;    /* by a peer: no use to wait */
    uint64_t outvoted; /* entry at which a majority has differed; 0: one has agreed since */
};

struct rguard_digest_heard
{
    uint64_t peer, index, digest;
    bool known; /* false: it no longer remembers */
};

struct rguard_agreement
{
    uint64_t last;          /* newest entry that a comparison was about */
    uint64_t index, digest; /* of the comparison that is open, and the own; 0: none is */
    uint64_t began_ms;
    struct rguard_digest_heard heard[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_heard;
    uint64_t tie;     /* entry at which no digest had a majority; 0: one has had since */
    bool undecidable; /* every voter has taken part in that tie */
    uint64_t agreed, lost, ties;
    uint64_t applied, applied_ms; /* at the last tick, and since when it has been that entry */
};

struct rguard_vouch
{
    struct rguard_digest_at own;
    uint64_t began_ms;
    bool open, given;
    bool disputed, forgotten; /* by a peer */
};

struct rguard_moves
{
    struct raft_configuration list; /* empty: there is no file */
    uint64_t done_by;               /* the cluster's log has them up to this entry; 0: not known */
};

struct rguard_peers
{
    struct rguard_node *node;
    struct raft *raft;
    struct rguard_libraft *libraft;
    const struct rguard_digests *digests;

    struct rguard_identity identity;
    struct rguard_contact contacts[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_contacts;
    uint32_t introductions, changed_in; /* sent so far; the first that says all that holds now */
    uint64_t strangers;                 /* introductions that were refused */
    struct rguard_founding founding;
    struct rguard_peer_ends ends;

    struct rguard_moves moves;
    struct rguard_enquiry enquiry;
    struct rguard_reached reached[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n_reached;

    struct rguard_handover_state handover;

    struct rguard_witness witness;
    struct rguard_probation probation;
    struct rguard_agreement agreement;
    struct rguard_vouch vouch;

    uint64_t roll_call; /* number of the last one */
    bool watching;      /* the descriptor of the log, which healing may replace */
    bool connected;     /* the channel has been started */
    struct rguard_rpc_out out;
    struct raft_message vote; /* last RequestVote of the present candidacy, for reconnects */
    uint64_t bad_envelopes;
};

/* ---- identity.c ------------------------------------------------------------------------------ */

/* Loads the membership and the vote floor from the directory. */
int rguard__identity_open(struct rguard_peers *ps);
/* It has nothing, and has promised nothing. */
bool rguard__is_fresh(const struct rguard_peers *ps);
/* If it has none yet; 0: nothing. */
void rguard__identity_take(struct rguard_peers *ps, uint64_t cluster);
void rguard__identity_propose(struct rguard_peers *ps, uint64_t cluster);
void rguard__identity_remember_others(struct rguard_peers *ps);
/* True if two ids or proposals stem from the same founders (naming.c). */
bool rguard__same_founders(uint64_t a, uint64_t b);
/* Notes that this node may have lost everything, term and vote included. */
void rguard__identity_lose(struct rguard_peers *ps);
/* Ends the vote floor of this node. */
void rguard__identity_whole(struct rguard_peers *ps);
/* The next barrier is to say this. */
void rguard__says_next(struct rguard_peers *ps, uint32_t kind, uint64_t a, uint64_t b);
/* The voter that a replacement has yet to remove; 0: none. Looks through the log. */
uint64_t rguard__says_replaced(const struct rguard_peers *ps);
/* These entries are in the log; so are those on disk before @end; those from @from on no longer
 * are. */
void rguard__says_note(struct rguard_peers *ps, uint64_t first, const struct raft_entry *entries,
                       size_t n);
int rguard__says_read(struct rguard_peers *ps, uint64_t end);
void rguard__says_cut(struct rguard_peers *ps, uint64_t from);

/* ---- contacts.c ------------------------------------------------------------------------------ */

struct rguard_contact *rguard__contact(struct rguard_peers *ps, uint64_t peer);
enum rguard_kin rguard__contact_kin(const struct rguard_peers *ps, uint64_t peer);
bool rguard__contact_learns(struct rguard_peers *ps, uint64_t peer);
bool rguard__a_voter_learns(struct rguard_peers *ps);
/* @peer 0: to all. */
void rguard__contact_introduce(struct rguard_peers *ps, uint64_t peer, bool asks);
/* On a new connection. */
void rguard__contact_greet(struct rguard_peers *ps, uint64_t peer);
/* False: the frame is none of these. */
bool rguard__contact_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                           const uint8_t *body, size_t len);
/* True if the frame is the introduction of a node that has a cluster id or more than one entry. */
bool rguard__introduces_data(uint16_t type, const uint8_t *body, size_t len);
/* Is a frame taken from @peer? Is it sent any? */
bool rguard__contact_listens(struct rguard_peers *ps, uint64_t peer, uint16_t type);
bool rguard__contact_speaks(const struct rguard_peers *ps, uint64_t peer);
/* This node has become somebody else. */
void rguard__contacts_judge(struct rguard_peers *ps);
void rguard__contacts_unsaid(struct rguard_peers *ps);
void rguard__contacts_tick(struct rguard_peers *ps);
/* Has the present boot of @peer shown that it cannot do @what? Could the last one heard do it? */
bool rguard__contact_lacks(struct rguard_peers *ps, uint64_t peer, uint64_t what);
bool rguard__contact_could(const struct rguard_peers *ps, uint64_t peer, uint64_t what);
/* The engine.version that it had when it was last heard of; 0 if it never was. */
uint64_t rguard__contact_version(const struct rguard_peers *ps, uint64_t peer);
/* This replica has stopped for undeclared writes; how many voters have said so. */
void rguard__contacts_tell_stopped(struct rguard_peers *ps);
unsigned rguard__contacts_stopped(struct rguard_peers *ps);

/* ---- naming.c -------------------------------------------------------------------------------- */

/* Appends an entry that says something. Its index, or 0. Not while identity.barrier is busy. */
uint64_t rguard__says_append(struct rguard_peers *ps, uint32_t kind, uint64_t a, uint64_t b);
/* Before the first entry of the own term. */
void rguard__identity_lead(struct rguard_peers *ps);
/* Before a command is applied. */
void rguard__identity_applied(struct rguard_peers *ps);
void rguard__identity_settle(struct rguard_peers *ps);
void rguard__identity_tick(struct rguard_peers *ps);

/* ---- vote_floor.c ---------------------------------------------------------------------------- */

/* Tells whether the vote floor lets this node consider that request. */
bool rguard__floor_admits(const struct rguard_peers *ps, const struct raft_request_vote *v);
/* Ends the floor if the stored log has reached it. Call it before each acknowledgement. */
void rguard__floor_check(struct rguard_peers *ps);
void rguard__floor_settle(struct rguard_peers *ps);
void rguard__floor_tick(struct rguard_peers *ps);

/* ---- founding.c ------------------------------------------------------------------------------ */

enum rguard_beginning { RGUARD_BEGIN_NOT_YET, RGUARD_BEGIN_FOUND, RGUARD_BEGIN_JOIN };

bool rguard__must_ask(const struct rguard_peers *ps);
void rguard__founding_begin(struct rguard_peers *ps);
enum rguard_beginning rguard__founding_poll(struct rguard_peers *ps);
enum rguard_beginning rguard__founding_tick(struct rguard_peers *ps);
enum rguard_beginning rguard__founding_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                                             const uint8_t *body, size_t len);
void rguard__founding_stranger(struct rguard_peers *ps);
/* Takes a frame of a node that is no peer. Returns true if its next frame is wanted too. */
bool rguard__founding_overhear(struct rguard_peers *ps, uint64_t id, uint16_t type,
                               const uint8_t *body, size_t len);
void rguard__founding_shut_out(struct rguard_peers *ps, uint64_t peer);

/* ---- moves.c --------------------------------------------------------------------------------- */

int rguard__moves_load(struct rguard_peers *ps, char *errmsg, size_t cap);
/* A list of new addresses is in force. */
bool rguard__is_moving(const struct rguard_peers *ps);
/* Where it has member @id; else @address. */
const char *rguard__moved(const struct rguard_peers *ps, uint64_t id, const char *address);
/* It differs from the log. */
bool rguard__moves_due(const struct rguard_peers *ps);
void rguard__moves_hear(struct rguard_peers *ps, const struct rguard_card *card);
void rguard__moves_tick(struct rguard_peers *ps);

/* ---- addresses.c ----------------------------------------------------------------------------- */

const struct raft_configuration *rguard__newest_members(const struct rguard_peers *ps);
/* NULL: not known. */
const char *rguard__address_of(const struct rguard_peers *ps, uint64_t id);
/* The channel is told of one node; of all members; of everybody who is known, and started. */
void rguard__reach(struct rguard_peers *ps, uint64_t id);
int rguard__connect(struct rguard_peers *ps);
void rguard__addresses_tick(struct rguard_peers *ps);

/* ---- card.c, enquiry.c ----------------------------------------------------------------------- */

/* Into RGUARD_ENQUIRY_BYTES; 0: it does not fit. */
size_t rguard__card_write(const struct rguard_card *card, uint8_t *bytes);
/* The caller closes its members. */
int rguard__card_read(const uint8_t *bytes, size_t len, struct rguard_card *card);

void rguard__enquiry_tick(struct rguard_peers *ps);
size_t rguard__enquiry_answer(struct rguard_peers *ps, const struct rguard_card *card,
                              uint8_t *answer);
/* True: this node has been removed, and that is news. */
bool rguard__enquiry_hear(struct rguard_peers *ps, uint64_t from, const struct rguard_card *card);

/* ---- handover.c ------------------------------------------------------------------------------ */

/* The host of @peer ends. True: that was the leader, and this is as good as its notice. */
bool rguard__leader_is_gone(struct rguard_peers *ps, uint64_t peer);
int rguard__handover_open(struct rguard_peers *ps);
void rguard__handover_close(struct rguard_peers *ps);
/* This node has become the leader; it leads on, perhaps others; it no longer leads. */
void rguard__handover_lead(struct rguard_peers *ps);
void rguard__handover_members(struct rguard_peers *ps);
void rguard__handover_follow(struct rguard_peers *ps);
void rguard__handover_acked(struct rguard_peers *ps, uint64_t peer, uint64_t index);
bool rguard__handover_helps(const struct rguard_peers *ps);
/* Once a term, unless rearmed. Async-signal-safe. How many peers it has reached. */
unsigned rguard__notice_send(struct rguard_peers *ps);
void rguard__notice_rearm(struct rguard_peers *ps);
/* A notice on which only @heir stands for election. */
void rguard__notice_heir(struct rguard_peers *ps, uint64_t heir);
/* The same notice, with the descriptors and codes that the channel has now. */
void rguard__notice_renew(struct rguard_peers *ps);
/* True: it is a notice of the leader, and news. */
bool rguard__notice_receive(struct rguard_peers *ps, const uint8_t *bytes, size_t len);
/* True: this node is to stand for election now. */
bool rguard__handover_is_due(struct rguard_peers *ps, bool may_campaign, bool storing);

/* ---- rematch.c ------------------------------------------------------------------------------- */

void rguard__rematch_hear(struct rguard_peers *ps, const struct raft_request_vote *rival);
/* True: this candidate is to stand again now. */
bool rguard__rematch_is_due(struct rguard_peers *ps, bool may_campaign);

/* ---- witness.c, probation.c, agreement.c ----------------------------------------------------- */

/* What the peers' digests say of the own state. */
enum rguard_verdict {
    RGUARD_VERDICT_NONE,
    RGUARD_VERDICT_CLEARED,       /* a quorum agrees: probation is over */
    RGUARD_VERDICT_DOUBTED,       /* one of the following, once no snapshot is being stored */
    RGUARD_VERDICT_DIFFERS,       /* from a peer's, after a rollback */
    RGUARD_VERDICT_OUTVOTED,      /* a majority has another one */
    RGUARD_VERDICT_STILL_OUTVOTED /* also after a reload */
};

/* Answers a question. True: the frame is an answer, now in *@heard. */
bool rguard__witness_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                           const uint8_t *body, size_t len, struct rguard_digest_heard *heard);
void rguard__witness_settle(struct rguard_peers *ps);
/* The state has been replaced: what was asked and found out is about another one. */
void rguard__comparisons_void(struct rguard_peers *ps);

void rguard__probation_begin(struct rguard_peers *ps);
enum rguard_verdict rguard__probation_ask(struct rguard_peers *ps);
enum rguard_verdict rguard__probation_hear(struct rguard_peers *ps,
                                           struct rguard_digest_heard heard);

void rguard__agreement_settle(struct rguard_peers *ps);
/* Compares the last applied entry once the replica has become idle. */
void rguard__agreement_tick(struct rguard_peers *ps);
/* True while that comparison has yet to begin. A group on a host does not rest before it. */
bool rguard__agreement_is_due(const struct rguard_peers *ps);
void rguard__agreement_ask(struct rguard_peers *ps);
enum rguard_verdict rguard__agreement_hear(struct rguard_peers *ps,
                                           struct rguard_digest_heard heard);

/* ---- vouch.c --------------------------------------------------------------------------------- */

bool rguard__needs_vouching(const struct rguard_peers *ps);
void rguard__vouch_begin(struct rguard_peers *ps, struct rguard_digest_at own);
void rguard__vouch_tick(struct rguard_peers *ps);
/* True: that peer vouches. */
bool rguard__vouch_hear(struct rguard_peers *ps, struct rguard_digest_heard heard);

/* ---- room.c ---------------------------------------------------------------------------------- */

/* This node's log can take so many @bytes; UINT64_MAX: enough. */
void rguard__room_tell(struct rguard_peers *ps, uint64_t peer, uint64_t bytes);
uint64_t rguard__room_of(struct rguard_peers *ps, uint64_t peer);
void rguard__room_frame(struct rguard_peers *ps, uint64_t peer, const uint8_t *body, size_t len);
/* A leader begins a roll call; asks again; has the answers of a majority. */
void rguard__roll_call_begin(struct rguard_peers *ps);
void rguard__roll_call_ask(struct rguard_peers *ps);
bool rguard__roll_call_passed(struct rguard_peers *ps);

/* ---- messages.c ------------------------------------------------------------------------------ */

/* *@frames counts those that were queued; each ends in a call of @sent. */
int rguard__message_send(struct rguard_peers *ps, const struct raft_message *m,
                         rguard_channel_sent sent, void *user, unsigned *frames);
/* Has the last RequestVote been one of the present candidacy? Then @peer can be sent it again. */
bool rguard__seeks_votes(const struct rguard_peers *ps);
void rguard__ask_vote_again(struct rguard_peers *ps, uint64_t peer);
/* False: dropped, with a line in the log. */
bool rguard__message_open(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                          const uint8_t *body, size_t len, struct raft_message *m);

#endif
