/* SPDX-License-Identifier: Apache-2.0 */
/* This file tries a mitigation against a memory error that another member has warned of (warning.h).
 *
 * For example, entry 17 overruns a buffer. Leader 1 warns the others, and restarts. They pad that
 * site's blocks before they apply 17, find the padding written to, and add the mitigation to their
 * tables. Node 1 is sent such a table before it replays 17.
 *
 * If no entry needs the mitigation, it is dropped when node 1 has got past 17. It stays until then,
 * because a read, or a write of zeros, leaves no trace in the padding.
 *
 * Invariant: a mitigation that is on trial is neither stored nor sent. */
#include "raftlog/replica/replica.h"

#include <signal.h>
#include <string.h>

/* A trial ends after this many election timeouts, if the member that warned has not come back. */
#define TRIAL_TIMEOUTS 60u
/* To the heap's sample, every path to a mitigated block is new and gets guard pages. That would slow
 * the handover down, so the sample pauses for this many ms. */
#define SAMPLE_PAUSE_MS 10u

/* Makes @crash say what @w does, with the addresses of this process. */
static void translate(const struct rguard_warning *w, struct rguard__crash *crash)
{
    struct rguard_violation *v = &crash->v;
    *crash = (struct rguard__crash){.v.index = w->index, .diagnosis = w->diagnosis};
    crash->diagnosis.site = rguard__code_address(w->site, RGUARD__BY_PATH);
    memcpy(v->arena, w->arena, sizeof w->arena - 1);
    for (uint32_t i = 0; i < RGUARD_SLOT_FRAMES && w->allocated[i].module != 0; i++) {
        v->alloc_frames[v->n_alloc_frames++] =
            rguard__code_address(w->allocated[i], RGUARD__BY_PATH);
    }
    for (uint32_t i = 0; i < RGUARD_WARNING_FRAMES && w->frames[i].module != 0; i++) {
        v->frames[v->n_frames++] = rguard__code_address(w->frames[i], RGUARD__BY_PATH);
    }
    /* A warning has frames only if they show the access itself, as those of a signal do. */
    v->pc = v->frames[0];
    v->signo = SIGSEGV;
}

static void end(rguard_replica *rep)
{
    struct rguard_trial *t = &rep->warnings.trial;
    if (t->is_in_force) {
        rguard__mitigation_withdraw(rep, &t->mitigation);
    }
    *t = (struct rguard_trial){.peer = 0};
}

void rguard__trial_begin(rguard_replica *rep, uint64_t peer, const struct rguard_warning *w)
{
    struct rguard_trial *t = &rep->warnings.trial;
    struct rguard__mitigation m;
    struct rguard__crash crash;
    translate(w, &crash);
    if (crash.diagnosis.site == 0 || !rguard__may(&rep->node, RGUARD_MAY_CHANGE) ||
        !rguard__mitigation_choose(rep, &crash.v, &crash.diagnosis, &m)) {
        return;
    }
    end(rep);
    if (m.in_heap) {
        rguard__heap(NULL)->pause_sample(SAMPLE_PAUSE_MS);
    }
    *t = (struct rguard_trial){.peer = peer, .warning = *w, .mitigation = m};
    rguard__timeout_start(&t->lasts, rguard__now(&rep->node),
                          (uint64_t)TRIAL_TIMEOUTS * rep->node.opt.election_ms);
}

void rguard__trial_before(rguard_replica *rep, uint64_t index)
{
    struct rguard_trial *t = &rep->warnings.trial;
    if (t->peer == 0 || index < t->warning.index) {
        return;
    }
    if (!t->is_in_force) {
        rguard__mitigation_enforce(rep, &t->mitigation);
        t->is_in_force = true;
    }
    t->hits = rguard__hits(rep, t->mitigation.in_heap, t->mitigation.error);
}

/* Returns true if the table has a mitigation whose hits are counted together with those of @m. */
static bool shares_count(const rguard_replica *rep, const struct rguard__mitigation *m)
{
    bool shares = false;
    for (unsigned i = 0; i < rguard__mitigation_count(rep); i++) {
        shares = shares || (rep->tolerance.table->each[i].flags & m->flags) != 0 ||
                 rep->tolerance.table->each[i].error == m->error;
    }
    return shares;
}

/* Most blocks of the heap know only their site, but the one that was hit here knows its callers. */
bool rguard__trial_after(rguard_replica *rep, uint64_t index)
{
    struct rguard_trial *t = &rep->warnings.trial;
    if (!t->is_in_force || (index != t->warning.index && shares_count(rep, &t->mitigation)) ||
        t->hits == rguard__hits(rep, t->mitigation.in_heap, t->mitigation.error)) {
        return false;
    }
    struct rguard__crash crash;
    uint64_t hit[RGUARD_SLOT_FRAMES] = {0};
    translate(&t->warning, &crash);
    const uint32_t n = t->mitigation.in_heap ? rguard__heap(NULL)->last_hit(hit) : 0;
    if (n > 1 && hit[0] == crash.diagnosis.site) {
        memcpy(crash.v.alloc_frames, hit, sizeof hit);
        crash.v.n_alloc_frames = n;
    }
    crash.v.index = index;
    rguard__mitigation_keep(rep, &crash.v, &crash.diagnosis);
    end(rep);
    return true;
}

void rguard__trial_expire(rguard_replica *rep)
{
    const struct rguard_trial *t = &rep->warnings.trial;
    if (t->peer != 0 && !rguard__timeout_runs(&t->lasts, rguard__now(&rep->node)) &&
        rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        end(rep);
    }
}
