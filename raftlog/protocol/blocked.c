/* SPDX-License-Identifier: Apache-2.0 */
/* Members tell each other what has become of an entry that keeps failing. Question and answer are
 * the same message, and a blocked replica repeats its own at every tick:
 *
 *     report   {index, term, digest u64, state u32, flags u32}; later releases may append fields
 *
 * Invariant: a report counts only while the process that has sent it is connected, because the next
 * one tries the entry again. */
#include "raftlog/protocol/protocol.h"

#include <raftguard/testing.h>

#define REPORT_BYTES 32u

/* These are the flags of a report. */
enum {
    KNOWS_DIGEST = 1,
    NEVER_APPLIED = 2,
    ASKS = 4,
    WANTS_STATE = 8,
    IS_TIED = 16,
    CANNOT_REBUILD = 32,
};

void rguard__entry_report_send(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_entry_report *report)
{
    uint8_t body[REPORT_BYTES];
    uint8_t *p = rguard__put64(body, report->index);
    if (rguard__peer_lacks_capability(ps, peer, RGUARD_CAN_REJECT)) {
        if (report->asks) {
            rguard__digest_query(ps, peer, report->index);
        }
        return;
    }
    if (rguard__peer_status(ps, peer) != RGUARD_PEER_SAME_CLUSTER) {
        return;
    }
    p = rguard__put64(rguard__put64(p, report->term), report->digest);
    p = rguard__put32(p, report->state);
    rguard__put32(
        p, (uint32_t)((report->knows_digest ? KNOWS_DIGEST : 0) |
                      (report->never_applied ? NEVER_APPLIED : 0) | (report->asks ? ASKS : 0) |
                      (report->wants_state ? WANTS_STATE : 0) | (report->is_tied ? IS_TIED : 0) |
                      (report->cannot_rebuild ? CANNOT_REBUILD : 0)));
    rguard__tell(ps->node, peer, RGUARD_FRAME_OUTCOME, body, sizeof body);
}

bool rguard__entry_report_decode(const uint8_t *body, size_t len, struct rguard_entry_report *out)
{
    if (len < REPORT_BYTES || rguard__get64(body) == 0 ||
        rguard__get32(body + 24) > RGUARD_ENTRY_BEHIND) {
        return false;
    }
    const uint32_t flags = rguard__get32(body + 28);
    *out = (struct rguard_entry_report){.index = rguard__get64(body),
                                        .term = rguard__get64(body + 8),
                                        .digest = rguard__get64(body + 16),
                                        .state = (enum rguard_entry_state)rguard__get32(body + 24),
                                        .knows_digest = (flags & KNOWS_DIGEST) != 0,
                                        .never_applied = (flags & NEVER_APPLIED) != 0,
                                        .is_tied = (flags & IS_TIED) != 0,
                                        .cannot_rebuild = (flags & CANNOT_REBUILD) != 0,
                                        .asks = (flags & ASKS) != 0,
                                        .wants_state = (flags & WANTS_STATE) != 0};
    return true;
}

struct rguard_entry_exchange *rguard__entry_exchange(struct rguard_peers *ps, uint64_t peer)
{
    struct rguard_entry_exchanges *all = &ps->exchanges;
    struct rguard_entry_exchange *spare = NULL;
    for (unsigned i = 0; i < all->n; i++) {
        if (all->each[i].peer == peer) {
            return &all->each[i];
        }
        if (ps->node->net->nonce(ps->node->channel, all->each[i].peer) == 0) {
            spare = &all->each[i];
        }
    }
    spare = all->n < RGUARD_CHANNEL_MAX_PEERS ? &all->each[all->n++] : spare;
    if (spare != NULL) {
        *spare = (struct rguard_entry_exchange){.peer = peer};
    }
    return spare;
}

void rguard__entry_report_keep(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_entry_report *report)
{
    struct rguard_entry_exchange *x = rguard__entry_exchange(ps, peer);
    if (x != NULL) {
        x->report = *report;
        x->nonce = ps->node->net->nonce(ps->node->channel, peer);
    }
}

const struct rguard_entry_report *rguard__entry_report_of(const struct rguard_peers *ps,
                                                          uint64_t peer, uint64_t index)
{
    const uint64_t nonce = ps->node->net->nonce(ps->node->channel, peer);
    for (unsigned i = 0; i < ps->exchanges.n; i++) {
        const struct rguard_entry_exchange *x = &ps->exchanges.each[i];
        if (x->peer == peer && x->report.index == index && nonce != 0 && x->nonce == nonce) {
            return &x->report;
        }
    }
    return NULL;
}

struct rguard_entry_count rguard__entry_reports_count(const struct rguard_peers *ps,
                                                      struct rguard_digest_at own)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    struct rguard_entry_count count = {.voters = rguard__conf_voters(members),
                                       .agree = rguard__conf_votes(members, ps->node->opt.id)};
    unsigned witnesses = 0, others = 0, tied = 0;
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        const struct rguard_entry_report *report = rguard__entry_report_of(ps, s->id, own.index);
        if (report == NULL || report->state == RGUARD_ENTRY_PENDING) {
            count.cannot_rebuild +=
                report != NULL && report->cannot_rebuild && s->role == RAFT_VOTER;
            continue;
        }
        const bool applied = report->state == RGUARD_ENTRY_APPLIED;
        const bool agrees = (applied || report->state == RGUARD_ENTRY_UNCONFIRMED) &&
                            report->knows_digest &&
                            (report->digest == own.digest || RGUARD_TEST_OFF("judge_digest"));
        count.agree += s->role == RAFT_VOTER && agrees;
        count.dissent += s->role == RAFT_VOTER && !agrees;
        count.overruled = count.overruled || (applied && report->knows_digest && !agrees);
        count.forgotten = count.forgotten || (applied && !report->knows_digest);
        witnesses += agrees;
        others += applied && !agrees;
        tied += applied && !agrees && report->is_tied;
    }
    count.outweighs_tie = witnesses > 0 && tied > 0 && tied == others;
    return count;
}
