/* SPDX-License-Identifier: Apache-2.0 */
/* Workarounds for this symptom: a follower never catches up.
 *
 * For example, a large snapshot is on its way, and the follower refuses a heartbeat meanwhile.
 * Stock libraft takes that for a refusal of the snapshot and sends another copy, and another. Here
 * it only counts as a sign of life (D29).
 *
 * Tests: tests/unit/test_workarounds.c, test_raft_io.c, tests/integration/test_large_snapshot.c. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <string.h>

/* ---- D19: an old snapshot is sent for ever --------------------------------------------------- */

/* A follower whose log begins after its snapshot rejects entries that begin before it. A leader
 * that once could not reach it probes further and further back, and then sends its own, older
 * snapshot for ever. Entries from index 1 on are even appended at the end of such a log. What a
 * snapshot covers is committed, so every leader has it, and the message is cut to begin at the
 * snapshot. */

void rguard__begin_at_snapshot(const struct raft *r, struct raft_append_entries *a)
{
    raft_index base = rguard__snapshot_index(r);
    bool known = a->prev_log_index == 0 ? rguard__log_offset(r) == 0
                                        : rguard__log_term(r, a->prev_log_index) != 0;
    if (a->term < r->current_term || a->prev_log_index >= base || known || rguard__installing(r) ||
        RGUARD_TEST_OFF("d19")) {
        return;
    }
    raft_index covered = base - a->prev_log_index;
    if (a->n_entries > covered) {
        a->n_entries -= (unsigned)covered;
        memmove(a->entries, a->entries + covered, a->n_entries * sizeof *a->entries);
    } else if (a->entries != NULL) {
        raft_free(a->entries[0].batch);
        raft_free(a->entries);
        a->entries = NULL;
        a->n_entries = 0;
    }
    a->prev_log_index = base;
    a->prev_log_term = RGUARD_RAFT_LOG(r)->snapshot.last_term;
}

/* ---- D26: leftovers keep a snapshot out ------------------------------------------------------ */

/* A follower whose entry at the last index of a snapshot has a newer term answers that it has got
 * everything, and the leader sends the snapshot for ever. That entry is a leftover: it is
 * truncated, and the process starts over without it. */

struct rguard_restart rguard__drop_leftovers(const struct raft *r,
                                             const struct raft_install_snapshot *s)
{
    bool in_the_way = s->term >= r->current_term && s->last_index > r->commit_index &&
                      rguard__log_term(r, s->last_index) > s->last_term &&
                      !rguard__has_snapshot_to_store(r) && !RGUARD_TEST_OFF("d26");
    return (struct rguard_restart){in_the_way ? s->last_index : 0, RGUARD_END_LEFTOVERS};
}

/* ---- D29: a large snapshot is sent again at each heartbeat ----------------------------------- */

/* While a snapshot is on its way, the leader's heartbeats name its last entry, and the follower
 * rejects them. If the snapshot ends at that entry too, the leader takes the rejection for the
 * answer to the snapshot, and reads and sends another copy at each heartbeat. So such a
 * rejection counts only as a sign of life (replication.c); a follower that cannot store a snapshot
 * ends its process instead. Nor is a second copy sent while the first has not left. */

static struct rguard_install *find_install(struct rguard_libraft *lr, uint64_t peer)
{
    for (unsigned i = 0; i < RGUARD_CHANNEL_MAX_PEERS; i++) {
        if (lr->installs[i].peer == peer) {
            return &lr->installs[i];
        }
    }
    return NULL;
}

/* Tells whether the snapshot of @i has left, and the wait for its answer has timed out. */
static bool is_over(const struct rguard_libraft *lr, const struct rguard_install *i)
{
    return !i->queued && rguard__now(lr->node) - i->sent_ms >= RGUARD_INSTALL_MS;
}

/* Returns a free slot, or NULL. A timed-out slot is reused, because a removed peer never
 * answers. */
static struct rguard_install *free_install(struct rguard_libraft *lr)
{
    struct rguard_install *i = find_install(lr, 0);
    for (unsigned k = 0; i == NULL && k < RGUARD_CHANNEL_MAX_PEERS; k++) {
        i = is_over(lr, &lr->installs[k]) ? &lr->installs[k] : NULL;
    }
    return i;
}

struct rguard_install *rguard__install_begin(struct rguard_libraft *lr, uint64_t peer)
{
    RGUARD_ASSERT(peer != 0);
    struct rguard_install *i = find_install(lr, peer);
    i = i != NULL ? i : free_install(lr);
    if (i == NULL || (i->queued && !RGUARD_TEST_OFF("d29"))) {
        return NULL;
    }
    *i = (struct rguard_install){.peer = peer, .queued = true};
    return i;
}

void rguard__install_sent(struct rguard_libraft *lr, struct rguard_install *i, int status)
{
    i->queued = false;
    i->peer = status == 0 ? i->peer : 0;
    i->sent_ms = lr->node->channel != NULL ? rguard__now(lr->node) : 0;
}

/* The older versions go back to probing by themselves, when they hear that the send has failed. */
void rguard__install_refused(struct rguard_libraft *lr, uint64_t peer)
{
    if (RGUARD_LIBRAFT >= 22) {
        rguard__await_snapshot(lr, peer, 0);
    }
}

void rguard__install_answered(struct rguard_libraft *lr, const struct raft_message *m)
{
    struct rguard_install *i = find_install(lr, m->server_id);
    if (i != NULL && !i->queued && (m->append_entries_result.rejected == 0 || is_over(lr, i))) {
        i->peer = 0;
    }
}

/* ---- the members of a snapshot, which libraft does not remember ------------------------------ */

void rguard__snapshot_base(struct rguard_libraft *lr, const struct raft_snapshot *s)
{
    raft_configuration_close(&lr->base_conf);
    /* It is left empty if memory is short. */
    (void)rguard__conf_copy(&s->configuration, &lr->base_conf);
    lr->base_conf_index = s->configuration_index;
}

/* Gives @s the last configuration up to the applied index, not the one in force (D24). */
static int describe(const struct rguard_libraft *lr, struct raft_snapshot *s)
{
    const struct raft *r = lr->raft;
    raft_index index = rguard__log_configuration(r, 1, rguard__engine_index(lr->node, r));
    s->configuration_index = index != 0 ? index : lr->base_conf_index;
    int rv = index != 0
                 ? rguard__conf_of_entry(&rguard__log_entry(r, index)->buf, &s->configuration)
                 : rguard__conf_copy(&lr->base_conf, &s->configuration);
    return rv == 0 && s->configuration.n == 0 ? RGUARD_ESTATE : rv;
}

/* ---- a snapshot without a new entry ---------------------------------------------------------- */

/* libraft takes a snapshot only when an entry is committed, and the follower that waits for the
 * snapshot may be needed for that commit. These functions repeat libraft's own steps, except
 * that no entry leaves the log (storage/put.c does that). */

static void taken(struct raft_io_snapshot_put *req, int status)
{
    struct raft *r = req->data;
    struct raft_snapshot *s = &RGUARD_RAFT_PENDING(r);
    if (status == 0) {
        RGUARD_RAFT_LOG(r)->snapshot.last_index = s->index;
        RGUARD_RAFT_LOG(r)->snapshot.last_term = s->term;
        rguard__note_snapshot(r, s);
    }
    raft_configuration_close(&s->configuration);
    r->fsm->snapshot_finalize(r->fsm, &s->bufs, &s->n_bufs);
    s->term = 0;
    req->data = NULL;
}

void rguard__snapshot_take(struct rguard_libraft *lr, struct raft_snapshot s)
{
    RGUARD_ASSERT(!rguard__has_snapshot_to_store(lr->raft));
    struct raft *r = lr->raft;
    s.index = rguard__engine_index(lr->node, r);
    s.term = rguard__log_term(r, s.index);
    if (r->fsm->snapshot(r->fsm, &s.bufs, &s.n_bufs) != 0) {
        raft_configuration_close(&s.configuration);
        return;
    }
    RGUARD_RAFT_PENDING(r) = s;
    RGUARD_RAFT_PUT(r).data = r;
    int rv = lr->io.snapshot_put(&lr->io, RGUARD_RAFT_TRAILING(r), &RGUARD_RAFT_PUT(r),
                                 &RGUARD_RAFT_PENDING(r), taken);
    if (rv != 0) {
        taken(&RGUARD_RAFT_PUT(r), rv);
    }
}

void rguard__snapshot_now(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    struct raft_snapshot s = {.index = 0};
    if (rguard__has_snapshot_to_store(r) ||
        rguard__log_term(r, rguard__engine_index(lr->node, r)) == 0 || describe(lr, &s) != 0) {
        return;
    }
    rguard__snapshot_take(lr, s);
}

/* ---- a snapshot from the leader -------------------------------------------------------------- */

bool rguard__lacks_snapshot(const struct raft *r, const struct raft_install_snapshot *s)
{
    raft_term own = rguard__log_term(r, s->last_index);
    return s->term >= r->current_term && s->last_index > rguard__snapshot_index(r) &&
           (own == 0 || own < s->last_term);
}
