/* SPDX-License-Identifier: Apache-2.0 */
/* A reload makes the engine's state again, using nothing of what is in the arenas:
 *
 *     image (images.c)           ->  entries behind it .. last_applied  ->  the state of last_applied
 *     else snapshot, restored        (read from disk, checked, each in a window)
 *
 * That is the answer to damage that the undo log knows nothing of (class IMPRECISE). What else a
 * fault may have hit, libraft's memory and ours, stays as it is; faults that point there end the
 * process.
 *
 * Invariant: a state goes into use only when every entry up to last_applied was applied to a valid
 * image or snapshot. */
#include "raftlog/apply/apply.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

struct entry
{
    struct rguard_wal_record rec;
    void *buf;
    size_t cap;
};

/* A fault at an address that is nobody's, a stack that ended, a signal, a report by ASan: the
 * engine ran wild, and what it wrote before that may lie anywhere in the process. */
bool rguard__reload_helps(const struct rguard_violation *v)
{
    return v->class_ <= RGUARD_CLASS_IMPRECISE && v->kind != RGUARD_V_WILD &&
           v->kind != RGUARD_V_SIGNAL && v->kind != RGUARD_V_STACK_OVERFLOW &&
           v->kind != RGUARD_V_ASAN;
}

/* A leader may have applied what its own disk has not got yet, because the others have: such an
 * entry is taken from libraft's memory, where its envelope vouches for it. */
static int read_entry(struct rguard_apply *ap, uint64_t index, struct entry *e)
{
    int rv = rguard_wal_stat(ap->node->wal, index, &e->rec);
    const struct raft_entry *m = rguard__log_entry(ap->raft, index);
    if (rv == -ENOENT && m != NULL && index > rguard__stored(ap->raft)) {
        e->rec = (struct rguard_wal_record){.index = index,
                                            .term = m->term,
                                            .type = m->type,
                                            .len = (uint32_t)m->buf.len,
                                            .data = m->buf.base};
        return 0;
    }
    if (rv != 0 || e->rec.type != RAFT_COMMAND) {
        return rv;
    }
    if (e->rec.len > e->cap) {
        void *grown = realloc(e->buf, e->rec.len);
        if (grown == NULL) {
            return -ENOMEM;
        }
        e->buf = grown;
        e->cap = e->rec.len;
    }
    rv = rguard_wal_read(ap->node->wal, index, &e->rec, e->buf, e->cap);
    e->rec.data = e->buf;
    return rv;
}

int rguard__replay(struct rguard_apply *ap, uint64_t base, uint64_t to)
{
    struct entry e = {.cap = 0};
    int rv = 0;
    rguard__digests_forget(&ap->digests);
    rguard__digest_remember(ap, base);
    for (uint64_t i = base + 1; i <= to && rv == 0; i++) {
        rv = read_entry(ap, i, &e);
        if (rv == 0 && e.rec.type == RAFT_COMMAND && !RGUARD_TEST_OFF("replay")) {
            struct rguard_command c = {e.rec.term, i, {(void *)(uintptr_t)e.rec.data, e.rec.len}};
            rv = rguard__apply_again(ap, &c);
        }
    }
    free(e.buf);
    return rv;
}

int rguard__reload_from_image(struct rguard_apply *ap, uint64_t to, uint64_t *base)
{
    int rv = rguard__images_restore(ap, base);
    return rv != 0 ? rv : rguard__replay(ap, *base, to);
}
