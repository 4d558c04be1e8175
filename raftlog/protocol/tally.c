/* SPDX-License-Identifier: Apache-2.0 */
/* Counts digests. tests/model/divergence.pml checks the thresholds for three voters. */
#include "raftlog/protocol/tally.h"

#include "guard/support/testing.h"

void rguard__tally_add(struct rguard_tally *t, struct rguard_digest_reply reply, uint64_t own)
{
    t->same += reply.known && reply.digest == own;
    t->other += reply.known && reply.digest != own;
    t->unknown += !reply.known;
}

struct rguard_tally rguard__tally(const struct rguard_digest_replies *all, uint64_t own)
{
    const struct rguard_digest_reply *end = all->each + all->n;
    struct rguard_tally t = {.same = 0};
    for (const struct rguard_digest_reply *r = all->each; r < end; r++) {
        const bool differs = r->known && r->digest != own;
        unsigned alike = 0, of_other_builds = 0;
        bool are_copies = false;
        rguard__tally_add(&t, *r, own);
        for (const struct rguard_digest_reply *s = r; differs && s < end; s++) {
            const bool is_alike = s->known && s->digest == r->digest;
            alike += is_alike;
            of_other_builds += is_alike && s->other_build != 0;
            are_copies |= is_alike && s->has_copies;
        }
        if (alike > t.rivals) {
            t.rivals = alike;
            t.rival = r->digest;
            t.other_build = of_other_builds == alike ? r->other_build
                            : are_copies             ? RGUARD_COPIED_STATE
                                                     : 0;
        }
    }
    return t;
}

enum rguard_comparison rguard__tally_compare(struct rguard_tally t, unsigned voters, bool votes)
{
    if (t.same + votes > voters / 2) {
        return RGUARD_COMPARISON_AGREED;
    }
    /* One against one is a tie, even if the other replica is the only voter. */
    if ((t.rivals > voters / 2 && t.rivals > 1) || (t.rivals > 0 && RGUARD_TEST_OFF("tie"))) {
        return RGUARD_COMPARISON_OUTVOTED;
    }
    return t.same + t.other + t.unknown + votes < voters ? RGUARD_COMPARISON_OPEN
                                                         : RGUARD_COMPARISON_UNDECIDED;
}

bool rguard__tally_clears(unsigned same, unsigned voters, bool votes)
{
    return voters > 0 && same + 1 > voters / 2 && (same > 0 || votes);
}
