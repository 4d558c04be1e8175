/* SPDX-License-Identifier: Apache-2.0 */
/* Each member keeps the cluster's time as an offset to its monotonic clock. Only a leader looks at wall clocks:
 *
 *     a follower                        asks its leader now and then
 *     a member that has just started    takes the time of any member that has one
 *     a leader that finds none          begins at the time that a majority's wall clocks have reached
 *     a leader                          slews towards that time, and steps only forward, after minutes
 *
 *     {ASK, echo, 0}  {ANSWER, echo, the time or 0}     u64 each; the echo is the asker's monotonic clock
 *
 * Invariant: wall clocks that are wrong for less than RGUARD_CLOCK_STEP_AFTER_MS, or in a minority, change the rate of a
 * running cluster's time by at most one in RGUARD_CLOCK_SLEW. One stamp that is a year ahead would erase all that expires.
 * A time that is too early does less harm, so the earlier one counts wherever there is a doubt.
 *
 * Tests: tests/sim/general/clocks.c, tests/integration/test_stamps.py. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <stdlib.h>
#include <sys/param.h>

enum { ASK = 1, ANSWER = 2, BODY_BYTES = 24 };

/* A follower that has the time asks again after this many election timeouts. */
#define ASKS_EVERY 5u
/* No clock shows a later time than this, so sums of times cannot overflow. */
#define LATEST_MS (UINT64_C(1) << 62)

void rguard__clock_keep(struct rguard_peers *ps, bool has_late_floor)
{
    ps->clock.is_kept = true;
    ps->clock.has_late_floor = has_late_floor;
}

/* ---- the wall clocks ------------------------------------------------------------------------- */

bool rguard__majority_clock(int64_t *clocks, unsigned n, unsigned voters,
                            struct rguard_clock_range *out)
{
    const unsigned majority = voters / 2 + 1;
    RGUARD_ASSERT(n <= voters);
    if (n < majority) {
        return false;
    }
    for (unsigned i = 1; i < n; i++) { /* The latest clock comes first. */
        for (unsigned k = i; k > 0 && clocks[k] > clocks[k - 1]; k--) {
            const int64_t later = clocks[k];
            clocks[k] = clocks[k - 1];
            clocks[k - 1] = later;
        }
    }
    /* The unknown clocks may all be behind the known ones, or all ahead of them. */
    *out = (struct rguard_clock_range){clocks[majority - 1], clocks[majority - 1 - (voters - n)]};
    return true;
}

/* This is what a leader knows of the voters' wall clocks. */
struct walls
{
    struct rguard_clock_range range;
    int64_t own;
    bool expects_more; /* A voter is connected, and its clock has yet to be measured. */
};

/* Returns false if too few clocks are known. */
static bool read_walls(const struct rguard_peers *ps, struct walls *w)
{
    const struct rguard_node *node = ps->node;
    const struct raft_configuration *members = rguard__members(ps->raft);
    int64_t clocks[RGUARD_MAX_MEMBERS];
    unsigned n = 0, voters = 0;
    *w = (struct walls){};
    /* A channel that measures no clocks leaves only this node's. */
    if (node->net->clock == NULL) {
        w->own = (int64_t)(rguard__clock_ns(CLOCK_REALTIME) / 1000000);
        w->range = (struct rguard_clock_range){w->own, w->own};
        return true;
    }
    (void)node->net->clock(node->channel, node->opt.id, &w->own);
    for (unsigned i = 0; i < members->n && voters < RGUARD_MAX_MEMBERS; i++) {
        const uint64_t id = members->servers[i].id;
        if (members->servers[i].role != RAFT_VOTER) {
            continue;
        }
        voters++;
        if (node->net->clock(node->channel, id, &clocks[n])) {
            n++;
        } else {
            w->expects_more |= rguard__nonce_of(node, id) != 0;
        }
    }
    return rguard__majority_clock(clocks, n, voters, &w->range);
}

/* ---- a leader -------------------------------------------------------------------------------- */

static void set(struct rguard_clock *c, int64_t offset_ms)
{
    c->is_set = true;
    c->offset_ms = offset_ms;
}

static bool can_be_asked(const struct rguard_peers *ps, const struct rguard_peer_state *c)
{
    return rguard__peer_is_present(ps, c) && c->boot.status == RGUARD_PEER_SAME_CLUSTER &&
           c->handshake.release > RGUARD_OLDEST_RELEASE;
}

/* Tells whether a member that may have kept running has yet to answer. */
static bool awaits_answer(const struct rguard_peers *ps)
{
    FOR_EACH_PEER (c, ps) {
        if (can_be_asked(ps, c) && !c->boot.has_no_time) {
            return true;
        }
    }
    return false;
}

/* Sets the clock by the wall clocks, since nothing else has measured the outage. */
static void begin(struct rguard_peers *ps, int64_t now)
{
    struct walls w;
    if (!read_walls(ps, &w)) {
        return;
    }
    /* A stamp before that could be earlier than one in the log. */
    if (ps->clock.has_late_floor &&
        rguard__engine_index(ps->node, ps->raft) < ps->clock.inherited) {
        return;
    }
    const bool disagree = w.range.most - w.range.least > RGUARD_CLOCK_FAR_MS;
    const bool waits = awaits_answer(ps) || (w.expects_more && disagree);
    /* A member that is connected and never answers must not stop all writes. */
    if (waits && now - ps->clock.led_at < ps->node->opt.election_ms) {
        return;
    }
    /* The peers' clocks are known only to within a round trip. */
    const bool is_close =
        llabs(w.own - w.range.least) <= RGUARD_CLOCK_FAR_MS || RGUARD_TEST_OFF("stamp_clocks");
    set(&ps->clock, MAX(is_close ? w.own : w.range.least, 1) - now);
    ps->clock.most_offset_ms = disagree ? w.range.most - now : 0;
}

/* Makes the clock that of this leader's term, and sets it if it can. */
static void lead(struct rguard_peers *ps, int64_t now)
{
    struct rguard_clock *c = &ps->clock;
    if (c->term != rguard__term(ps->raft)) {
        c->term = rguard__term(ps->raft);
        c->inherited = rguard__log_last(ps->raft);
        c->most_offset_ms = 0;
        c->led_at = c->slewed_at = now;
        c->behind_at = c->ahead_ms = c->last_ms = 0;
    }
    if (!c->is_set) {
        begin(ps, now);
    }
}

/* Takes the step that the beginning has left out, once the missing clock is known. Each lease that is granted before
 * that ends early, so this does not wait for minutes. */
static void finish_beginning(struct rguard_clock *c, int64_t least_offset_ms)
{
    const int64_t offset_ms = MIN(least_offset_ms, c->most_offset_ms);
    if (c->most_offset_ms != 0 && offset_ms - c->offset_ms > RGUARD_CLOCK_FAR_MS) {
        c->offset_ms = offset_ms;
        c->most_offset_ms = 0;
    }
}

static void steer(struct rguard_peers *ps, int64_t now)
{
    struct rguard_clock *c = &ps->clock;
    struct walls w;
    if (!read_walls(ps, &w)) {
        return;
    }
    finish_beginning(c, w.range.least - now);
    const int64_t time = now + c->offset_ms, most = (now - c->slewed_at) / RGUARD_CLOCK_SLEW;
    c->ahead_ms = time - MIN(MAX(time, w.range.least), w.range.most);
    c->behind_at = c->ahead_ms >= -RGUARD_CLOCK_FAR_MS ? 0 : c->behind_at != 0 ? c->behind_at : now;
    c->slewed_at += most * RGUARD_CLOCK_SLEW;
    const bool has_lasted = now - c->behind_at >= RGUARD_CLOCK_STEP_AFTER_MS;
    if (c->behind_at == 0 || !(has_lasted || RGUARD_TEST_OFF("clock_waits"))) {
        c->offset_ms -= MIN(MAX(c->ahead_ms, -most), most);
        return;
    }
    rguard__say(ps->node, RGUARD_LOG_WARN,
                "the cluster's time steps forward by %lld s, to the wall clocks of the majority",
                (long long)(-c->ahead_ms / 1000));
    c->offset_ms -= c->ahead_ms;
    c->behind_at = c->ahead_ms = 0;
}

int64_t rguard__clock_read(struct rguard_peers *ps, int64_t floor_ms)
{
    struct rguard_clock *c = &ps->clock;
    const int64_t now = rguard__steady_ms(ps->node);
    RGUARD_ASSERT(c->is_kept);
    if (!rguard__leads(ps->raft)) {
        return c->is_set ? MAX(now + c->offset_ms, floor_ms) : 0;
    }
    lead(ps, now);
    if (!c->is_set) {
        return 0;
    }
    /* The time goes on from the floor. It would otherwise stand still until it had got there. */
    c->offset_ms = MAX(c->offset_ms, floor_ms - now);
    /* A slew takes a whole ms away at once. */
    c->last_ms = MAX(c->last_ms, now + c->offset_ms);
    return c->last_ms;
}

/* ---- asking ---------------------------------------------------------------------------------- */

static void tell(struct rguard_peers *ps, uint64_t peer, const uint64_t words[3])
{
    const struct rguard_peer_state *c = rguard__peer_find(ps, peer);
    uint8_t body[BODY_BYTES];
    if (c != NULL && can_be_asked(ps, c) && rguard__may(ps->node, RGUARD_MAY_TALK)) {
        rguard__put64(rguard__put64(rguard__put64(body, words[0]), words[1]), words[2]);
        rguard__tell(ps->node, peer, RGUARD_FRAME_CLOCK, body, sizeof body);
    }
}

static void ask(struct rguard_peers *ps, uint64_t peer)
{
    tell(ps, peer, (const uint64_t[3]){ASK, (uint64_t)rguard__steady_ms(ps->node)});
}

void rguard__clock_on_handshake(struct rguard_peers *ps, uint64_t peer)
{
    if (ps->clock.is_kept && !ps->clock.is_set && !RGUARD_TEST_OFF("clock_goes_on")) {
        ask(ps, peer);
    }
}

void rguard__clock_tick(struct rguard_peers *ps)
{
    struct rguard_clock *c = &ps->clock;
    if (!c->is_kept) {
        return;
    }
    const uint64_t leader = rguard__followed(ps->raft), now_ms = rguard__now(ps->node);
    if (rguard__leads(ps->raft)) {
        lead(ps, rguard__steady_ms(ps->node));
    }
    if (!c->is_set) {
        FOR_EACH_PEER (p, ps) {
            rguard__clock_on_handshake(ps, p->peer);
        }
    } else if (rguard__leads(ps->raft)) {
        steer(ps, rguard__steady_ms(ps->node));
    } else if (leader != c->asked_leader || !rguard__timeout_runs(&c->asked, now_ms)) {
        ask(ps, leader);
    }
}

/* The peer has read @time from its clock at some moment since @asked_at. */
static void on_answer(struct rguard_peers *ps, uint64_t peer, int64_t asked_at, int64_t time)
{
    struct rguard_clock *c = &ps->clock;
    const int64_t now = rguard__steady_ms(ps->node), least = time - now, most = time - asked_at;
    /* A late answer says too little, and one from the future is for an earlier boot of this machine. */
    if (asked_at > now || now - asked_at > ps->node->opt.election_ms) {
        return;
    }
    if (peer == rguard__followed(ps->raft)) {
        set(c, c->is_set && c->offset_ms <= most ? MAX(c->offset_ms, least) : least);
        c->asked_leader = peer;
        rguard__timeout_start(&c->asked, rguard__now(ps->node),
                              (uint64_t)ASKS_EVERY * ps->node->opt.election_ms);
    } else if (!c->is_set) {
        set(c, least);
    }
}

void rguard__clock_frame(struct rguard_peers *ps, uint64_t peer, const uint8_t *body)
{
    struct rguard_peer_state *c = rguard__peer_state(ps, peer);
    const uint64_t kind = rguard__get64(body), echo = rguard__get64(body + 8);
    const uint64_t time = rguard__get64(body + 16);
    if (c == NULL || !can_be_asked(ps, c) || MAX(echo, time) > LATEST_MS) {
        return;
    }
    if (kind == ASK) {
        const int64_t own = ps->clock.is_set ? rguard__clock_read(ps, 0) : 0;
        tell(ps, peer, (const uint64_t[3]){ANSWER, echo, (uint64_t)own});
    } else if (kind == ANSWER && time == 0) {
        c->boot.has_no_time = true;
    } else if (kind == ANSWER && ps->clock.is_kept) {
        on_answer(ps, peer, (int64_t)echo, (int64_t)time);
    }
}
