/* SPDX-License-Identifier: Apache-2.0 */
/* The content of a new snapshot is compared with the engine's digest.
 *
 * Peers confirm the digest, and the file's checksums cover the bytes as they were handed over.
 * Neither shows a stray write into a live value, or a bit that flips while the state is serialised.
 * So the engine computes the digest again, from the snapshot.
 *
 * Invariant: with engine.digest_snapshot(), a snapshot gets its name only if its content has the
 * digest that the state had at its entry. */
#include "raftlog/apply/apply.h"

#include <raftguard/testing.h>

#include <errno.h>

void rguard__check_begin(struct rguard_apply *ap, uint64_t index)
{
    ap->check.index = index;
    ap->check.expected = rguard__engine_digest(ap);
    ap->check.failed = false;
}

int rguard__check_content(struct rguard_apply *ap, struct rguard_load what)
{
    uint64_t digest = 0;
    if (ap->engine.digest_snapshot == NULL || RGUARD_TEST_OFF("snapshot_content")) {
        return 0;
    }
    what.size = sizeof what;
    what.index = ap->check.index;
    int rv = ap->engine.digest_snapshot(ap->engine.user, &what, &digest);
    if (what.stream != NULL && what.stream->status != 0) {
        rv = what.stream->status;
    }
    if (rv == 0 && ap->engine.digest != NULL && digest != ap->check.expected) {
        rv = RGUARD_ECHECKSUM;
    }
    ap->check.failed = rguard__blames_snapshot(rv);
    return rv;
}

bool rguard__blames_snapshot(int error)
{
    static const int others[] = {0,
                                 -ENOMEM,
                                 -ENOSPC,
                                 -EDQUOT,
                                 -EFBIG,
                                 -EMFILE,
                                 -ENFILE,
                                 -EAGAIN,
                                 -EBUSY,
                                 -EACCES,
                                 -EROFS,
                                 -ENOTSUP,
                                 RGUARD_EARENAFULL,
                                 RGUARD_EBUSY,
                                 RGUARD_ECANCELED,
                                 RGUARD_ESTATE,
                                 RGUARD_ENOTSUP,
                                 RGUARD_EUNSUPPORTED};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        if (error == others[i]) {
            return false;
        }
    }
    return true;
}
