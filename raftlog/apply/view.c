/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot from a view: the engine pins its state on the loop, and a worker writes it.
 *
 * Invariant: the engine is told to close a view only when no worker is in it, or ever will be. */
#include "raftlog/apply/apply.h"

int rguard__view_open(struct rguard_apply *ap)
{
    int rv = ap->engine.view_open(ap->engine.user, rguard__applied(ap->raft), &ap->view.handle);
    ap->view.open = rv == 0;
    atomic_store(&ap->view.canceled, false);
    return rv;
}

static int make_files(void *user, const char *dir)
{
    struct rguard_apply *ap = user;
    int rv = ap->engine.view_files(ap->engine.user, ap->view.handle, dir);
    return rv != 0 ? rv : rguard__check_content(ap, (struct rguard_load){.dir = dir});
}

int rguard__view_write(struct rguard_apply *ap, rguard_stream *out)
{
    out->canceled = &ap->view.canceled;
    pthread_mutex_lock(&ap->view.in_use);
    int rv = rguard_stream_write(out, NULL, 0); /* is it still wanted? */
    if (rv == 0) {
        rv = ap->engine.view_files != NULL
                 ? rguard__bundle_pack(ap->node->opt.dir, make_files, ap, out)
                 : ap->engine.view_write(ap->engine.user, ap->view.handle, out);
    }
    pthread_mutex_unlock(&ap->view.in_use);
    return out->status != 0 ? out->status : rv;
}

void rguard__view_close(struct rguard_apply *ap)
{
    if (!ap->view.open) {
        return;
    }
    ap->view.open = false;
    atomic_store(&ap->view.canceled, true);
    pthread_mutex_lock(&ap->view.in_use);
    ap->engine.view_close(ap->engine.user, ap->view.handle);
    pthread_mutex_unlock(&ap->view.in_use);
}
