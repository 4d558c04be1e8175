/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot replaces the engine's state.
 *
 *                      begin, on the loop   read, on any thread      end, on the loop
 *     with load()      load_begin()         load()                   load_end()
 *     with restore()                        all of it into memory    restore() */
#include "raftlog/apply/apply.h"

#include <errno.h>
#include <stdlib.h>

int rguard__loading_begin(struct rguard_apply *ap, int reason, uint64_t index, uint64_t bytes)
{
    const struct rguard_load what = {
        .size = sizeof what, .index = index, .bytes = bytes, .reason = reason};
    if (ap->loading.what.reason != 0) {
        return RGUARD_ESTATE; /* the leader's is about to replace everything */
    }
    rguard__frozen_thaw(ap);
    rguard__view_close(ap);
    bool asks = ap->engine.load_begin != NULL && !ap->loading.keeps;
    int rv = asks ? ap->engine.load_begin(ap->engine.user, &what) : 0;
    if (rv != 0) {
        return rv;
    }
    ap->loading.what = what;
    rguard__images_void(ap);
    ap->loading.status = ap->loading.keeps ? 0 : rguard__durable_void(ap);
    return 0;
}

static int load_files(void *user, const char *dir)
{
    struct rguard_apply *ap = user;
    struct rguard_load what = ap->loading.what;
    what.dir = dir;
    return ap->engine.load(ap->engine.user, &what);
}

static int read_whole(struct rguard_loading *l, rguard_stream *in)
{
    if (l->what.index == 0) {
        return 0;
    }
    l->whole = (struct raft_buffer){malloc(l->what.bytes + 1), l->what.bytes};
    return l->whole.base != NULL ? rguard_stream_read(in, l->whole.base, l->whole.len) : -ENOMEM;
}

int rguard__loading_read(struct rguard_apply *ap, rguard_stream *in, bool files)
{
    struct rguard_load what = ap->loading.what;
    in->canceled = &ap->loading.canceled;
    if (files) {
        return ap->engine.view_files != NULL
                   ? rguard__bundle_unpack(ap->node->opt.dir, in, what.bytes, load_files, ap)
                   : RGUARD_EUNSUPPORTED;
    }
    if (ap->engine.load == NULL) {
        return read_whole(&ap->loading, in);
    }
    what.stream = in;
    int rv = ap->engine.load(ap->engine.user, &what);
    return in->status != 0 ? in->status : rv;
}

static int tell_engine(struct rguard_apply *ap, int status)
{
    const struct raft_buffer *whole = &ap->loading.whole;
    if (ap->engine.load_end != NULL) {
        ap->engine.load_end(ap->engine.user, status);
    }
    if (status != 0 || ap->engine.load != NULL) {
        return status;
    }
    return ap->engine.restore != NULL ? ap->engine.restore(ap->engine.user, whole->base, whole->len)
                                      : RGUARD_ENOTSUP;
}

int rguard__loading_end(struct rguard_apply *ap)
{
    struct rguard_loading *l = &ap->loading;
    const bool kept = l->keeps;
    int rv = kept ? l->status : tell_engine(ap, l->status);
    if (rv == 0 && ap->section.give != NULL) {
        rv = ap->section.give(ap, l->section.base, l->section.len);
    }
    free(l->whole.base);
    free(l->section.base);
    *l = (struct rguard_loading){.status = 0};
    if (rv == 0 && !kept) {
        ap->digests.present = rguard__engine_digest(ap);
        rguard__digests_forget(&ap->digests); /* this state must not testify for another */
    }
    return rv;
}
