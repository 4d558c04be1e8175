/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the request for a state, and the decisions of both its ends (state_request.h).
 *
 * Tests: tests/unit/test_state_request.c tries both decisions on all their inputs. */
#include "raftlog/protocol/state_request.h"

#include "raftlog/net/codec.h"
#include "raftlog/protocol/protocol.h"

enum { TAKES_UNCONFIRMED = 1, LACKS_LOG = 2 };

void rguard__state_request_put(uint8_t body[RGUARD_STATE_REQUEST_BYTES],
                               const struct rguard_state_request *r)
{
    uint8_t *p = rguard__put64(rguard__put64(body, r->least), r->wanted);
    rguard__put64(rguard__put64(p, r->blocked_at), (r->takes_unconfirmed ? TAKES_UNCONFIRMED : 0u) |
                                                       (r->lacks_log ? LACKS_LOG : 0u));
}

struct rguard_state_request rguard__state_request_get(const uint8_t *body, size_t len)
{
    const bool is_whole = len >= RGUARD_STATE_REQUEST_BYTES;
    const uint64_t flags = is_whole ? rguard__get64(body + 24) : 0;
    return (struct rguard_state_request){.least = rguard__get64(body),
                                         .wanted = rguard__get64(body + 8),
                                         .blocked_at = is_whole ? rguard__get64(body + 16) : 0,
                                         .lacks_log = (flags & LACKS_LOG) != 0,
                                         .takes_unconfirmed = (flags & TAKES_UNCONFIRMED) != 0};
}

struct rguard_fetch_turn rguard__next_turn(struct rguard_fetch_round round, unsigned sources,
                                           bool is_only_behind)
{
    if (sources == 0) {
        return (struct rguard_fetch_turn){RGUARD_ASK_NOBODY, 0};
    }
    /* A member that is only behind asks for stored snapshots. That costs its sources nothing, so it needs no pause. */
    if (round.turns < sources || is_only_behind) {
        return (struct rguard_fetch_turn){RGUARD_ASK_FOR_CONFIRMED, round.turns % sources};
    }
    if (round.turns < 2 * sources && !round.has_erred) {
        return (struct rguard_fetch_turn){RGUARD_ASK_FOR_UNCONFIRMED, round.turns - sources};
    }
    return (struct rguard_fetch_turn){RGUARD_ROUND_IS_OVER, 0};
}

enum rguard_source_answer rguard__source_answer(struct rguard_source_facts f,
                                                bool takes_unconfirmed)
{
    if (f.is_unfit) {
        return RGUARD_SOURCE_GIVES_NOTHING;
    }
    if (f.has_wanted) {
        return RGUARD_SOURCE_SENDS_NEWEST;
    }
    /* A contradicted state does not leave its member, but a snapshot that was confirmed before may. */
    if (!f.is_contradicted) {
        if (takes_unconfirmed && f.is_ready_to_replay) {
            return RGUARD_SOURCE_REPLAYS;
        }
        /* A second attempt would find no confirmation either, unless it needs none. */
        if (f.can_save && (takes_unconfirmed || !f.has_tried)) {
            return RGUARD_SOURCE_SAVES;
        }
    }
    return f.may_have_older ? RGUARD_SOURCE_SENDS_OLDER : RGUARD_SOURCE_GIVES_NOTHING;
}

void rguard__state_requests_attempted(struct rguard_peers *ps, bool is_stored)
{
    FOR_EACH_PEER (c, ps) {
        c->boot.asks.attempt = is_stored ? RGUARD_ATTEMPT_STORED : RGUARD_ATTEMPT_FAILED;
        c->boot.asks.has_found_none &= !is_stored;
    }
}
