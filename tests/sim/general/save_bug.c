/* SPDX-License-Identifier: Apache-2.0 */
/* A bug in a callback that saves a snapshot crashes its process, or has it killed. After the second such
 * end, a member has to pause for 60 election timeouts, and then for twice as long each time. */
#include "tests/sim/sim_guarded_internal.h"

#include <sys/param.h>

/* Each run has a process of its own, so these begin empty. */
static struct saver
{
    enum save_bug bug;
    enum save_call call;
    /* The node's file has this count, which is about the build with or without the fix. */
    struct rguard__end stored;
    bool has_fix;
    /* The bug has struck so often, and must not do so again before this time. */
    unsigned strikes;
    vtime pause_ends;
    /* It has last struck at this time, which a real node has in its file. */
    vtime struck_at;
} savers[MAX_NODES];

static const struct world *world;

static vtime pause_of(const struct world *w, const struct saver *s)
{
    return s->strikes >= 2 ? 60 * w->election << MIN(s->strikes - 2, 6) : 0;
}

void save_bug_step(struct world *w, const struct step *s)
{
    FOR_EACH_NODE (n, w) {
        if ((s->arg[0] >> n->id & 1) != 0) {
            savers[n->id - 1].bug = (enum save_bug)s->arg[1];
            savers[n->id - 1].call = (enum save_call)s->arg[2];
            savers[n->id - 1].strikes = 0;
            savers[n->id - 1].pause_ends = 0;
        }
    }
}

/* A node's clock may run fast, but not twice as fast. */
void save_bug_strike(struct node *n, enum save_call call)
{
    struct saver *s = &savers[n->id - 1];
    struct world *w = n->w;
    if (s->bug == SAVE_IS_RIGHT || s->call != call || n->sharing.has_fix || w->liveness_phase) {
        return;
    }
    if (w->now < s->pause_ends) {
        world_fail(w, RUN_LIVENESS, "node %u saves again too soon after %u crashes",
                   (unsigned)n->id, s->strikes);
    }
    const struct rguard__call here = rguard__call_here();
    s->stored = (struct rguard__end){here.callback, here.subject, .count = s->stored.count + 1};
    s->strikes++;
    s->struck_at = w->now;
    s->pause_ends = w->now + pause_of(w, s) / 2;
    shared_count_strike(n);
    if (s->bug == SAVE_CRASHES) {
        guarded_fault_in_load(n);
    }
    w->death = DEATH_KILL;
    siglongjmp(w->landing, 1);
}

void save_bug_boot(struct node *n)
{
    struct saver *s = &savers[n->id - 1];
    world = n->w;
    s->stored.count = s->has_fix == n->sharing.has_fix ? s->stored.count : 0;
    s->has_fix = n->sharing.has_fix;
    replica_of(n)->apply.guard.ends.record.of[RGUARD__TASK_SAVE] = s->stored;
}

void save_bug_request(const struct node *n)
{
    savers[n->id - 1].pause_ends = 0;
}

bool save_bug_is_open(const struct node *n)
{
    return savers[n->id - 1].stored.count > 0;
}

/* A member that cannot be spared waits for two pauses, and then for its turn. */
vtime save_bug_delay(const struct world *w)
{
    vtime most = 0;
    for (const struct saver *s = savers; s < savers + MAX_NODES; s++) {
        most = MAX(most, s->strikes > 0 ? 2 * pause_of(w, s) + 10 * w->election : 0);
    }
    return most;
}

WRAP(void, rguard__ends_clear, struct rguard__ends *e, enum rguard__task task)
{
    if (task == RGUARD__TASK_SAVE && world != NULL) {
        savers[world->current->id - 1].stored.count = 0;
    }
    __real_rguard__ends_clear(e, task);
}

WRAP(uint64_t, rguard__save_ended_ago_ms, const rguard_replica *rep)
{
    (void)rep;
    return (uint64_t)(world->now - savers[world->current->id - 1].struck_at) / MS;
}
