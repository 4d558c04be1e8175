/* SPDX-License-Identifier: Apache-2.0 */
/* These oracles check what becomes of an entry that keeps failing.
 *
 *     no undoing    no client has seen a state with a rejected entry, before or after the
 *                   rejection, unless an operator has forced that after a warning
 *     agreement     a node that knows of a rejection has the model's state, which lacks the entry
 *                   (sim_oracle.c)
 *     order         no engine is given an entry whose rejection its node has, or could have been
 *                   sent (rules 1 and 2 of raftlog/node/failed_entry.h)
 *     the verdict   a result that has needed a mitigation is shown first when a majority has
 *                   computed it */
#include "sim.h"

#include <string.h>

#include "raftlog/protocol/protocol.h"

#define UINT(x) ((unsigned long long)(x))

/* ---- rejections ------------------------------------------------------------------------------ */

uint64_t rejected_by(const struct raft_entry *e)
{
    const uint8_t *p = e->buf.base;
    const bool rejects = e->type == RAFT_BARRIER && e->buf.len == RGUARD_CONTROL_ENTRY_BYTES &&
                         memcmp(p, "RRGRSAYS", 8) == 0 &&
                         rguard__get32(p + 8) == RGUARD_CONTROL_REJECT;
    return rejects ? rguard__get64(p + 16) : 0;
}

static const struct rejection *rejection_of(const struct bugs *all, uint64_t index)
{
    for (unsigned i = 0; i < all->n_rejections; i++) {
        if (all->rejections[i].index == index) {
            return &all->rejections[i];
        }
    }
    return NULL;
}

void oracle_undone(struct world *w, uint64_t index)
{
    for (unsigned i = 0; i < w->bugs.n_forced; i++) {
        if (w->bugs.forced[i] == index && excused(w, EXCUSE_FORCED_REJECTION)) {
            return;
        }
    }
    world_fail(w, RUN_SAFETY, "entry %llu is rejected, and a client has seen a state that has it",
               UINT(index));
}

/* Returns true if @b has struck node @id a second time, an error has had its time to pass, and a timeout
 * has been doubled. A look at the clock may be a few ms ahead. */
static bool has_lasted_on(const struct bug *b, uint64_t id)
{
    const vtime time = b->last_struck[id - 1] - b->first_struck[id - 1];
    return b->strikes[id - 1] > 1 && (b->kind == BUG_ERROR ? time >= (ERROR_MS - 10) * MS
                                                           : (b->had_their_time >> id & 1) != 0);
}

/* Returns true if that holds for each member that was sent the entry. The members that a later entry adds or
 * promotes have not been asked. */
static bool has_lasted_on_all(struct world *w, const struct bug *b)
{
    const struct raft_configuration *members = world_members(w);
    bool on_any = false, on_all = true, members_changed = members == NULL;
    FOR_EACH_NODE (n, w) {
        const struct raft_server *s = members != NULL ? rguard__conf_find(members, n->id) : NULL;
        on_any |= has_lasted_on(b, n->id);
        on_all &= s == NULL || s->role == RAFT_SPARE || has_lasted_on(b, n->id);
        members_changed |= node_up(n) && n->raft != NULL &&
                           rguard__log_configuration(n->raft, b->index, log_last(n->raft)) != 0;
    }
    return members_changed ? on_any : on_all;
}

/* By default the cluster rejects an entry for a timeout, or for an error that the engine returns, only if that has
 * lasted on every member, or the entry has crashed too. */
static void check_unasked(struct world *w, uint64_t index)
{
    const struct bugs *all = &w->bugs;
    bool may_have_crashed = w->damage.strikes > 0 || w->count.shared_restarts > 0;
    FOR_EACH_NODE (n, w) {
        may_have_crashed = may_have_crashed || n->struck > 0;
    }
    for (const struct bug *b = all->each; b < all->each + all->n; b++) {
        if (b->index != index || (b->kind != BUG_ERROR && b->kind != BUG_TIMEOUT)) {
            continue;
        }
        if (!all->takes_default || all->asked >= index || may_have_crashed) {
            continue;
        }
        if (!has_lasted_on_all(w, b)) {
            world_fail(w, RUN_SAFETY, "entry %llu may yet succeed, and is rejected unasked",
                       UINT(index));
        }
    }
}

bool oracle_rejection(struct world *w, uint64_t index)
{
    struct bugs *all = &w->bugs;
    if (rejection_of(all, index) != NULL) {
        return false;
    }
    if (index >= w->model.n || w->model.v[index - 1].type != RAFT_COMMAND ||
        all->n_rejections == MAX_REJECTIONS) {
        world_fail(w, RUN_SAFETY, "entry %llu is rejected, and cannot have failed", UINT(index));
        return false;
    }
    check_unasked(w, index);
    struct rejection *r = &all->rejections[all->n_rejections++];
    *r = (struct rejection){.index = index, .at = w->model.n};
    for (unsigned i = 0; i < w->n; i++) {
        r->boots[i] = w->nodes[i].boot;
    }
    w->count.rejected++;
    if (w->model.acked >= index) {
        oracle_undone(w, index);
    }
    return true;
}

/* Whatever a process hears that has started after the commit of the rejection, from a leader of
 * that term or a later one, was sent with the rejection in the sender's log. */
void oracle_rejection_told(struct node *n, uint64_t index)
{
    const struct rejection *r = rejection_of(&n->w->bugs, index);
    if (r == NULL || n->boot == r->boots[n->id - 1] || index <= rguard__snapshot_index(n->raft)) {
        return;
    }
    const struct model_entry *x = &n->w->model.v[r->at - 1];
    if (n->raft->current_term >= x->committed_in && rguard__log_term(n->raft, r->at) != x->term) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u is told of the commit of entry %llu, and not of its "
                   "rejection",
                   (unsigned)n->id, UINT(index));
    }
}

void oracle_rejection_awaited(struct node *n, uint64_t index)
{
    /* A lone voter applies entries during its start, before n->raft is set. */
    for (uint64_t i = index + 1; n->raft != NULL && i <= log_last(n->raft); i++) {
        const struct raft_entry *e = log_entry(n->raft, i);
        if (e != NULL && rejected_by(e) == index) {
            world_fail(n->w, RUN_SAFETY, "node %u applies entry %llu, which its entry %llu rejects",
                       (unsigned)n->id, UINT(index), UINT(i));
        }
    }
}

const struct rejection *rejection_unknown_to(const struct node *n, uint64_t index)
{
    const struct bugs *all = &n->w->bugs;
    for (const struct rejection *r = all->rejections; r < all->rejections + all->n_rejections;
         r++) {
        if (r->index <= index && n->raft->commit_index < r->at) {
            return r;
        }
    }
    return NULL;
}

/* ---- tolerated results ----------------------------------------------------------------------- */

static void check_verdict(struct node *n, const struct bug *b)
{
    const struct raft_configuration *c = &n->raft->configuration;
    const unsigned voters = rguard__conf_voters(c);
    unsigned agree = 0;
    for (uint64_t id = 1; id <= n->w->n; id++) {
        /* The wrong results all differ from each other. */
        const bool same = id == n->id || ((b->right >> n->id & b->right >> id & 1) != 0);
        agree += same && rguard__conf_votes(c, id);
    }
    if (agree <= voters / 2) {
        world_fail(n->w, RUN_SAFETY,
                   "node %u shows the tolerated result of entry %llu, which %u of %u voters have",
                   (unsigned)n->id, UINT(b->index), agree, voters);
    }
    n->w->count.tolerated++;
}

void oracle_tolerated(struct node *n, uint64_t index)
{
    struct bugs *all = &n->w->bugs;
    for (struct bug *b = all->each; b < all->each + all->n; b++) {
        /* A lone voter is its own majority. */
        if (b->kind == BUG_DIFFERS && ((b->tolerated & b->chosen) >> n->id & 1) != 0 &&
            rguard__conf_lone(&n->raft->configuration, n->id)) {
            n->unjudged_result = true;
        }
        if (b->index == 0 || b->index > index || b->counts || rejection_of(all, b->index) != NULL) {
            continue;
        }
        b->counts = true;
        if ((b->tolerated >> n->id & 1) != 0) {
            check_verdict(n, b);
        }
    }
}
