/* SPDX-License-Identifier: Apache-2.0 */
/* This file finds the first entry after which two replicas have different digests (first_difference.h).
 *
 * Tests: tests/unit/test_agreement.c. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <inttypes.h>
#include <stdio.h>

static void ask_next(struct rguard_peers *ps)
{
    struct rguard_first_difference *d = &ps->difference;
    d->asked = 0;
    while (d->asked == 0 && d->other - d->floor > 1) {
        const uint64_t middle = d->floor + (d->other - d->floor) / 2;
        /* A replica forgets its oldest digests first. */
        if (rguard__digest_at(ps->digests, middle) == NULL) {
            d->floor = middle;
        } else {
            d->asked = middle;
            rguard__digest_query(ps, d->peer, middle);
        }
    }
}

void rguard__difference_seek(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    RGUARD_ASSERT(index != 0);
    const uint64_t same = ps->agreement.shared_at < index ? ps->agreement.shared_at : 0;
    ps->difference =
        (struct rguard_first_difference){.peer = peer, .same = same, .floor = same, .other = index};
    rguard__timeout_start(&ps->difference.time, rguard__now(ps->node), ps->node->opt.heartbeat_ms);
    ask_next(ps);
}

bool rguard__difference_on_reply(struct rguard_peers *ps, struct rguard_digest_reply heard)
{
    struct rguard_first_difference *d = &ps->difference;
    if (d->asked == 0 || heard.peer != d->peer || heard.index != d->asked) {
        return false;
    }
    const struct rguard_digest_at *own = rguard__digest_at(ps->digests, heard.index);
    if (!heard.known || own == NULL) {
        d->floor = heard.index;
    } else if (own->digest == heard.digest) {
        d->same = d->floor = heard.index;
    } else {
        d->other = heard.index;
    }
    ask_next(ps);
    return true;
}

bool rguard__difference_is_sought(const struct rguard_peers *ps)
{
    return ps->difference.asked != 0 &&
           rguard__timeout_runs(&ps->difference.time, rguard__now(ps->node));
}

struct rguard_difference_words rguard__difference_words(const struct rguard_peers *ps)
{
    const struct rguard_first_difference *d = &ps->difference;
    struct rguard_difference_words words;
    if (d->same + 1 == d->other) {
        snprintf(words.text, sizeof words.text, "%" PRIu64, d->other);
    } else {
        snprintf(words.text, sizeof words.text, "among %" PRIu64 " to %" PRIu64, d->same + 1,
                 d->other);
    }
    return words;
}
