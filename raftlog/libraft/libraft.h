/* SPDX-License-Identifier: Apache-2.0 */
/* libraft: the only room that knows its structs, and where its defects are cured. The cures are the
 * same for every version; version.h says where the versions differ.
 *
 * The conductor goes through five doors (doors.c): before a message is received, receiving it,
 * before one is sent, a tick, after a turn. The cures behind them are sorted by what a user would
 * see without them:
 *
 *     commit.c     an acknowledged write is lost, or none is acknowledged
 *     elections.c  nobody leads, two lead, or no leader stays
 *     members.c    the wrong members are in force, or they cannot be changed
 *     snapshots.c  a follower never catches up
 *     log.c        an entry is freed while in use; the loop stalls
 *
 * docs/libraft.md lists them. Each has a switch, "d11" for D11, and a test that is red with it
 * off. */
#ifndef RGUARD_RAFTLOG_LIBRAFT_H
#define RGUARD_RAFTLOG_LIBRAFT_H

#include "raftlog/libraft/access.h"

struct rguard_install /* of a snapshot, by a peer */
{
    uint64_t peer; /* 0: none */
    uint64_t sent_ms;
    bool queued; /* not all of it has left */
};

/* An entry without a command, and whether it is still on its way. */
struct rguard_barrier
{
    struct raft_barrier request;
    bool busy;
};

struct rguard_libraft
{
    struct rguard_node *node;
    struct raft *raft;
    struct raft_io io;
    raft_io_tick_cb tick_cb;
    raft_io_recv_cb recv_cb;
    struct rguard_adapter adapter;

    /* What leaders have said to this follower. */
    uint64_t leader_heard_ms;
    uint64_t matched_term, matched_index;
    uint64_t committed; /* the log may not have it yet */

    /* D11: the first entry of the own term, and each peer's latest success until that is
     * durable. */
    struct rguard_barrier term_barrier;
    uint64_t barrier_index;
    struct raft_message held[RGUARD_CHANNEL_MAX_PEERS];
    char held_address[RGUARD_CHANNEL_MAX_PEERS][RGUARD_MAX_ADDRESS];
    unsigned n_held;

    uint64_t change_gate; /* D20: passed off as an uncommitted configuration; 0: nothing */
    bool lone_learner;    /* has no vote for as long as raft_start() runs */

    /* The configuration in the snapshot that the log stands on; empty: not known. */
    struct raft_configuration base_conf;
    uint64_t base_conf_index;
    bool describes; /* the members of the snapshot that is being begun are not libraft's choice */
    struct rguard_install installs[RGUARD_CHANNEL_MAX_PEERS];
};

/* libraft would go wrong: the log on disk is to lose what it has from @index on, and the process to
 * start over. */
struct rguard_restart
{
    raft_index index; /* 0: no need */
    const char *why;
};

/* ---- doors.c --------------------------------------------------------------------------------- */

/* 1. Before @m is received. It is dropped if it must wait; else it may be changed. */
bool rguard__libraft_must_wait(struct rguard_libraft *lr, const struct raft_message *m);
struct rguard_restart rguard__libraft_incoming(struct rguard_libraft *lr, struct raft_message *m,
                                               bool from_learner);
/* 2. libraft gets it. */
void rguard__libraft_receive(struct rguard_libraft *lr, struct raft_message *m);
/* 3. Before @m is sent. */
void rguard__libraft_outgoing(struct rguard_libraft *lr, struct raft_message *m);
/* 4. A tick. @storing: appends are on their way to the disk. */
void rguard__libraft_tick(struct rguard_libraft *lr, bool storing);
/* 5. After a turn. */
void rguard__libraft_settle(struct rguard_libraft *lr, bool a_voter_learns);

/* ---- check.c, and the version's adapter.c ---------------------------------------------------- */

int rguard__libraft_check(char *errmsg, size_t cap);
/* In the place of raft_start() and raft_close(). */
int rguard__libraft_start(struct rguard_libraft *lr);
void rguard__libraft_close(struct rguard_libraft *lr, raft_close_cb cb);

/* ---- orders.c: what libraft is told to do ---------------------------------------------------- */

int rguard__libraft_init(struct rguard_libraft *lr, struct raft_fsm *fsm);
/* Inside raft_start(), when the log is loaded. */
void rguard__libraft_starting(struct rguard_libraft *lr, raft_io_tick_cb tick,
                              raft_io_recv_cb recv);
/* After it. True: this is the only voter, and the tick that elects it is due now. */
bool rguard__libraft_started(struct rguard_libraft *lr);
/* It has been elected: appends the first entry of the term, unless there is no @room. A libraft
 * error. */
int rguard__libraft_lead(struct rguard_libraft *lr, bool room);
/* Appends an entry without sending it; send_all() does that. */
int rguard__libraft_propose(struct rguard_libraft *lr, struct raft_apply *req,
                            const struct raft_buffer *buf, raft_apply_cb cb);
void rguard__libraft_send_all(struct rguard_libraft *lr);
int rguard__barrier(struct raft *r, struct rguard_barrier *b);
/* Also safe inside fsm.apply. */
void rguard__step_down(struct rguard_libraft *lr);
/* A follower stands for election, now. */
void rguard__campaign(struct rguard_libraft *lr);
/* So does a candidate, with a pre-vote. */
void rguard__campaign_again(struct rguard_libraft *lr);
void rguard__campaign_if_alone(struct raft *r);

/* ---- log.c, progress.c ----------------------------------------------------------------------- */

/* The oldest entry leaves memory. False: not yet. */
bool rguard__log_drop_first(struct raft *r);
/* Gives the barrier that was just appended other bytes, and returns those that it had. */
struct raft_buffer rguard__log_swap_last(struct raft *r, const struct raft_entry *copy,
                                         struct raft_buffer buf);
/* libraft goes on waiting for @peer to acknowledge a snapshot, the one at @index; 0: it stops. */
void rguard__await_snapshot(struct rguard_libraft *lr, uint64_t peer, raft_index index);
/* @peer has lost what it had acknowledged. */
void rguard__forget_progress(struct rguard_libraft *lr, uint64_t peer);

/* ---- members.c ------------------------------------------------------------------------------- */

/* It leads, and nobody else can: whatever it has stored is committed, and applied. */
bool rguard__leads_alone(const struct rguard_libraft *lr);
/* Asked when libraft appends, has truncated, or wants a snapshot. */
bool rguard__leaves_no_voter(struct rguard_libraft *lr, const struct raft_entry *entries,
                             unsigned n);
struct rguard_restart rguard__libraft_truncated(const struct raft *r, raft_index index);
bool rguard__may_snapshot(const struct rguard_libraft *lr);

/* ---- configure.c ----------------------------------------------------------------------------- */

/* No change is under way. A leader knows that only when it has applied an entry of its term. */
bool rguard__members_committed(const struct rguard_libraft *lr);
/* Then it may go on to @next, which has a voter and differs in at most one. Not from inside
 * libraft. */
int rguard__configure(struct rguard_libraft *lr, const struct raft_configuration *next,
                      struct raft_change *req, raft_change_cb cb);

/* ---- snapshots.c ----------------------------------------------------------------------------- */

/* @s is what the log stands on from now on. */
void rguard__snapshot_base(struct rguard_libraft *lr, const struct raft_snapshot *s);
/* Takes one without waiting for an entry, unless one is being stored. Not from inside libraft. */
void rguard__snapshot_now(struct rguard_libraft *lr);
/* Would libraft replace its log by @s, once it stores no other? If not, it needs none of the data. */
bool rguard__lacks_snapshot(const struct raft *r, const struct raft_install_snapshot *s);
/* A snapshot begins its way to @peer; NULL: another one is still on it. */
struct rguard_install *rguard__install_begin(struct rguard_libraft *lr, uint64_t peer);
void rguard__install_sent(struct rguard_libraft *lr, struct rguard_install *i, int status);

/* ---- conf.c: configurations ------------------------------------------------------------------ */

unsigned rguard__conf_voters(const struct raft_configuration *conf);
bool rguard__conf_votes(const struct raft_configuration *conf, raft_id id);
/* @id is the only voter. */
bool rguard__conf_lone(const struct raft_configuration *conf, raft_id id);
/* NULL: no member. */
const struct raft_server *rguard__conf_find(const struct raft_configuration *conf, raft_id id);
const char *rguard__conf_address(const struct raft_configuration *conf, uint64_t id);
int rguard__conf_copy(const struct raft_configuration *from, struct raft_configuration *to);
/* As snapshots and messages have it. */
size_t rguard__conf_size(const struct raft_configuration *conf);
uint8_t *rguard__conf_encode(uint8_t *p, const struct raft_configuration *conf);
int rguard__conf_decode(const uint8_t *p, size_t len, struct raft_configuration *conf);
/* As an entry has it, the same bytes every time: libraft leaves its padding as it finds it, and an
 * entry that every member makes for itself would be another one on each. */
int rguard__conf_entry(const struct raft_configuration *conf, struct raft_buffer *buf);
/* RGUARD_EPROTO, -ENOMEM: @conf is empty. */
int rguard__conf_of_entry(const struct raft_buffer *buf, struct raft_configuration *conf);

#endif
