/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot's file becomes the engine's state. */
#include "raftlog/replica/replica.h"

/* Any thread. What the engine leaves unread is read for the checksum's sake. */
static int read_into_state(struct rguard_apply *ap, struct rguard_snapshot_reader *r)
{
    rguard_stream in = {.read = rguard__reader_read, .user = r};
    int rv = ap->loading.status != 0 ? ap->loading.status
                                     : rguard__reader_section(r, &ap->loading.section);
    if (rv != 0 || ap->loading.keeps) {
        return rv;
    }
    rv = rguard__loading_read(ap, &in, r->head.form.files != 0);
    return rv != 0 ? rv : rguard__reader_read(r, NULL, r->head.bytes - r->at);
}

int rguard__load_now(rguard_replica *rep, int reason, uint64_t index, uint64_t term)
{
    struct rguard_snapshot_reader r = {.file = NULL};
    int rv = index != 0 ? rguard__reader_open(&r, rep->node.disk, index, term) : 0;
    if (rv == 0) {
        rv = rguard__loading_begin(&rep->apply, reason, index, r.head.bytes - r.head.form.section);
    }
    if (rv == 0) {
        rep->apply.loading.status = read_into_state(&rep->apply, &r);
        rv = rguard__loading_end(&rep->apply);
    }
    rguard__reader_close(&r);
    return rv;
}

/* On the worker. The disk has to give back what it was given before the state is given up. */
int rguard__load_stored(rguard_replica *rep, const struct raft_snapshot *s)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, rep->node.disk, s->index, s->term);
    if (rv == 0 && rep->apply.engine.load != NULL) {
        rv = rguard__reader_read(&r, NULL, r.head.bytes);
        r.at = r.checked = r.crc = 0;
    }
    if (rv == 0) {
        rv = read_into_state(&rep->apply, &r);
    }
    rguard__reader_close(&r);
    return rv;
}
