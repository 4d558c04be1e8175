/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot records the digest of the state that it was taken from, and each load is compared with
 * that. Comparisons among replicas miss an engine that saves or loads wrongly, because all of them
 * may err alike. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <limits.h>

/* A program turns the comparisons off while it changes its digest, or if that depends on more than
 * the content. */
static bool compares(const rguard_replica *rep)
{
    return rep->apply.engine.digest != NULL && rep->node.opt.digest_every != UINT_MAX;
}

struct rguard_recorded rguard__state_record(const rguard_replica *rep)
{
    if (!compares(rep)) {
        return (struct rguard_recorded){.is_known = false};
    }
    return (struct rguard_recorded){.digest = rguard__engine_digest(&rep->apply),
                                    .version = rep->apply.engine.version,
                                    .is_known = true,
                                    .in_backups = rep->node.opt.defaults >= RGUARD_DEFAULTS_0_5};
}

void rguard__load_compare(rguard_replica *rep, uint64_t index, const struct rguard_recorded *saved)
{
    const uint64_t loaded = rep->apply.digests.present;
    const bool differs = saved->is_known && compares(rep) && loaded != saved->digest &&
                         !RGUARD_TEST_OFF("load_digest");
    rep->blame.mismatch = differs ? index : 0;
    if (!differs) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "the snapshot at %" PRIu64 " was saved with the digest %016" PRIx64
                ", but is loaded with %016" PRIx64 ": the engine's load or its save is wrong",
                index, saved->digest, loaded);
}
