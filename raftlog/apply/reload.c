/* SPDX-License-Identifier: Apache-2.0 */
/* A reload rebuilds the engine's state, and uses nothing of what is in the arenas:
 *
 *     an image (images.c)        ->  the entries up to last_applied  ->  the state of last_applied
 *     or else a snapshot             (read from disk, checked, each in a window)
 *
 * It cures damage that the undo log knows nothing of (class IMPRECISE). It does not rebuild
 * libraft's memory or the library's, so a fault that may have hit those ends the process.
 *
 * Invariant: a state goes into use only when every entry up to last_applied was applied to a valid
 * image or snapshot. */
#include "guard/support/testing.h"
#include "raftlog/apply/arenas.h"

#include <errno.h>
#include <stdlib.h>

struct entry
{
    struct rguard_wal_record rec;
    void *buf;
};

/* Reads entry @index from the log on disk. A leader may have applied an entry that only the others
 * have stored so far. Such an entry is taken from libraft's memory, where its checksum protects
 * it. */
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
    e->buf = malloc(e->rec.len);
    if (e->buf == NULL && e->rec.len > 0) {
        return -ENOMEM;
    }
    rv = rguard_wal_read(ap->node->wal, index, &e->rec, e->buf, e->rec.len);
    e->rec.data = e->buf;
    return rv;
}

int rguard__replay_entry(struct rguard_apply *ap, uint64_t index)
{
    struct entry e = {.buf = NULL};
    int rv = read_entry(ap, index, &e);
    if (rv == 0 && e.rec.type == RAFT_COMMAND && !RGUARD_TEST_OFF("replay")) {
        struct rguard_command c = {e.rec.term, index, {(void *)(uintptr_t)e.rec.data, e.rec.len}};
        rv = rguard__apply_again(ap, &c);
    }
    free(e.buf);
    return rv;
}

void rguard__replay_begins(struct rguard_apply *ap)
{
    ap->replay_may_repeat = false;
}

void rguard__replay_pauses(struct rguard_apply *ap, bool is_paused)
{
    ap->loading.what.reason = is_paused ? RGUARD_LOAD_REPAIR : 0;
    rguard__set_engine_state(ap->node, is_paused ? RGUARD_ENGINE_LOADING : RGUARD_ENGINE_CURRENT);
}
