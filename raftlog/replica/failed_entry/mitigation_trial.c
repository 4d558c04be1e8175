/* SPDX-License-Identifier: Apache-2.0 */
/* This file tries a mitigation against a memory error that another member has reported (fault_message.h).
 *
 * For example, entry 17 overruns a buffer. Leader 1 tells the others, and restarts. They pad that
 * site's blocks before they apply 17, find the padding written to, and add the mitigation to their
 * tables. Node 1 is sent such a table before it replays 17.
 *
 * If no entry needs the mitigation, it is dropped when node 1 has got past 17. It stays until then,
 * because a read, or a write of zeros, leaves no trace in the padding.
 *
 * A finding that proves the bug needs no such evidence. Its trial only puts off the work of keeping the
 * mitigation, which would delay the election, until the entry is applied or the next tick comes.
 *
 * A block that is older than the entry has no padding, and grows into its gap instead (heap/grow.c).
 * If a plain store has overrun it, each member's sweep finds that in its own time. So such a trial
 * begins at once, and lasts until the sweep has been everywhere. The member that has restarted holds
 * one too, because it loads its state before it hears of its peers' findings.
 *
 * If a second member fails in spite of its trial, the block cannot grow that far. The others then
 * restart at once, so that all load their states at the same time.
 *
 * Invariant: a mitigation that is on trial is neither stored nor sent. */
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/replica/failed_entry/mitigation_table.h"

#include <signal.h>
#include <string.h>

/* A trial ends after this many election timeouts, if the member that has failed has not come back. */
#define TRIAL_TIMEOUTS 60u
/* To the heap's sample, every path to a mitigated block is new and gets guard pages. That would slow
 * the handover down, so the sample pauses for this many ms. */
#define SAMPLE_PAUSE_MS 10u
/* Every block of the heap can grow by this many bytes. */
#define SURE_GROWTH 7u

/* Makes @crash say what @msg does, with the addresses of this process. */
static void translate(const struct rguard_fault_message *msg, struct rguard__crash *crash)
{
    struct rguard_violation *v = &crash->v;
    *crash = (struct rguard__crash){.v.index = msg->index, .diagnosis = msg->diagnosis};
    crash->diagnosis.site = rguard__code_address(msg->site, RGUARD__BY_PATH);
    memcpy(v->arena, msg->arena, sizeof msg->arena);
    for (uint32_t i = 0; i < RGUARD_SLOT_FRAMES && msg->allocated[i].module != 0; i++) {
        v->alloc_frames[v->n_alloc_frames++] =
            rguard__code_address(msg->allocated[i], RGUARD__BY_PATH);
    }
    for (uint32_t i = 0; i < RGUARD_FAULT_MESSAGE_FRAMES && msg->frames[i].module != 0; i++) {
        v->frames[v->n_frames++] = rguard__code_address(msg->frames[i], RGUARD__BY_PATH);
    }
    /* A fault message has frames only if they show the access itself, as those of a signal do. */
    v->pc = v->frames[0];
    v->signo = SIGSEGV;
}

/* Returns the guarded heap's count of the blocks that have grown under the trial. */
static uint64_t grown(const rguard_replica *rep)
{
    const struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    const uintptr_t site = rguard__code_address(t->mitigation.site, RGUARD__BY_BUILD);
    return t->mitigation.in_heap && site != 0 ? rguard__heap_of(rep)->grown(site) : 0;
}

static bool has_grown(const rguard_replica *rep)
{
    const struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    return t->is_in_force && grown(rep) != t->grown;
}

static bool is_proven(const struct rguard_mitigation_trial *t)
{
    return t->peer != 0 && (t->fault.flags & RGUARD_FAULT_MESSAGE_PROVES_BUG) != 0;
}

/* Has the heap record the callers of the blocks on trial, or with @site 0 of none, so that a hit can
 * narrow the scope. An older block has its callers already, and a replay's recording goes first. */
static void record_callers(const rguard_replica *rep, uintptr_t site)
{
    const struct rguard__diagnosis *d = &rep->fault_messages.trial.fault.diagnosis;
    if (d->in_heap && !rguard__hits_older_block(d) && rep->tolerance.records_until == 0) {
        rguard__heap_of(rep)->record_callers(site, d->len);
    }
}

static void enforce(rguard_replica *rep)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    t->grown = grown(rep);
    rguard__mitigation_enforce(rep, &t->mitigation);
    const uintptr_t site = rguard__code_address(t->fault.site, RGUARD__BY_PATH);
    record_callers(rep, site);
    if (t->mitigation.in_heap) {
        rguard__heap_of(rep)->record_stacks(site, t->fault.diagnosis.len);
    }
    t->is_in_force = true;
}

void rguard__trial_start_clock(rguard_replica *rep)
{
    rguard__timeout_start(&rep->fault_messages.trial.lasts, rguard__now(&rep->node),
                          (uint64_t)TRIAL_TIMEOUTS * rep->node.opt.election_ms);
}

static bool is_same_site(struct rguard__code_location a, struct rguard__code_location b)
{
    return a.module == b.module && a.offset == b.offset;
}

/* Returns true if the table has a mitigation in the heap for the site of @m, that does all it does. */
static bool is_in_table(const rguard_replica *rep, const struct rguard__mitigation *m)
{
    for (unsigned i = 0; i < rguard__mitigation_count(rep); i++) {
        const struct rguard__mitigation *x = &rep->tolerance.table->each[i];
        if (x->in_heap && is_same_site(x->site, m->site) &&
            rguard__flags_join(rguard__flags_in(x), rguard__flags_in(m)) == rguard__flags_in(x)) {
            return true;
        }
    }
    return false;
}

/* A withdrawal leaves the site without any mitigation for a moment, in which the sweep may come across
 * the next damaged block. So that against an older block's overrun stays if the table has it too. */
static void end(rguard_replica *rep)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (t->is_in_force &&
        !(rguard__hits_older_block(&t->fault.diagnosis) && is_in_table(rep, &t->mitigation))) {
        rguard__mitigation_withdraw(rep, &t->mitigation);
    }
    record_callers(rep, 0);
    *t = (struct rguard_mitigation_trial){.peer = 0};
}

/* Ends the trial, and adds a mitigation against the error of @msg to the table, for the entry @index.
 * Most blocks of the heap know too few callers for a scope, but padding that was hit here knows all. */
static void keep(rguard_replica *rep, const struct rguard_fault_message *msg, uint64_t index)
{
    struct rguard__crash crash;
    uint64_t hit[RGUARD_SLOT_FRAMES] = {0};
    translate(msg, &crash);
    const bool was_padded = msg->diagnosis.in_heap && !has_grown(rep);
    const uint32_t n = was_padded ? rguard__heap_of(rep)->last_hit(hit) : 0;
    if (n > 1 && hit[0] == crash.diagnosis.site) {
        memcpy(crash.v.alloc_frames, hit, sizeof hit);
        crash.v.n_alloc_frames = n;
    }
    crash.v.index = index;
    rguard__mitigation_keep(rep, &crash.v, &crash.diagnosis,
                            (msg->flags & RGUARD_FAULT_MESSAGE_PROVES_BUG) != 0);
    end(rep);
}

/* Keeps the mitigation between two entries. The last one's result has been shown, so it cannot wait for
 * a majority, and the digests are compared at once instead. */
static void keep_between_entries(rguard_replica *rep, const struct rguard_fault_message *msg,
                                 uint64_t index)
{
    keep(rep, msg, index != 0 ? index : rguard__state_index(&rep->apply));
    rguard__agreement_hurry(&rep->peers);
}

/* Keeps the mitigation on trial, and returns true, if it needs no further evidence. */
static bool keep_if_due(rguard_replica *rep)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (is_proven(t) && t->fault.index > rguard__state_index(&rep->apply)) {
        struct rguard__crash crash;
        translate(&t->fault, &crash);
        /* Padding would have to cover all blocks of a wrapper. The trial goes on, since the entry will show the
         * caller. */
        if (rguard__lacks_caller(rep, &crash.diagnosis, crash.v.alloc_frames)) {
            t->fault.flags &= (uint8_t)~RGUARD_FAULT_MESSAGE_PROVES_BUG;
        }
    }
    /* A block grows only when it is overrun, so the bug has struck here too. */
    if (has_grown(rep)) {
        keep_between_entries(rep, &t->fault, 0);
    } else if (is_proven(t)) {
        keep(rep, &t->fault, t->fault.index);
    } else {
        return false;
    }
    return true;
}

/* Returns true if @a and @b both report an overrun of an older block, and of the same allocation site. */
static bool is_same_damage(const struct rguard_fault_message *a,
                           const struct rguard_fault_message *b)
{
    return rguard__hits_older_block(&a->diagnosis) && rguard__hits_older_block(&b->diagnosis) &&
           is_same_site(a->site, b->site);
}

/* Returns true if @msg shows that the trial @t will fail here, because it has on @peer. */
static bool is_doomed(const rguard_replica *rep, const struct rguard_mitigation_trial *t,
                      uint64_t peer, const struct rguard_fault_message *msg)
{
    /* The reports of one member are not enough, since a flipped bit must not restart every member. */
    if (t->peer == 0 || t->peer == peer) {
        return false;
    }
    /* This member has restarted for the bug, and so has loaded its state with padding. */
    if (t->peer == rep->node.opt.id) {
        return false;
    }
    /* The peer's trial has failed only if the site had its mitigation when the same overrun struck. */
    if (!is_same_damage(&t->fault, msg) || !msg->diagnosis.was_expected) {
        return false;
    }
    /* The remedy is a restart in place, which not every process can make. */
    return rep->node.restarts && rguard__restarts();
}

/* Keeps the mitigation against the overrun in @msg, and restarts if that is done here, or is about to be.
 * Damage that is done has to be found, because a durable state may have it too. */
static void reload_at_once(rguard_replica *rep, struct rguard_fault_message msg)
{
    const bool is_ahead = msg.index > rguard__state_index(&rep->apply);
    keep_between_entries(rep, &msg, msg.index);
    if (!is_ahead || msg.diagnosis.by_chance) {
        rguard__heap_of(rep)->check_all();
    }
    if (is_ahead) {
        /* Unless the next process image knows that the entry was never applied, its rejection needs force. */
        (void)rguard__never_applied_store(&rep->apply, msg.term, msg.index);
        rguard__node_end(&rep->node, RGUARD_END_LACKS_PADDING);
    }
}

void rguard__trial_begin(rguard_replica *rep, uint64_t peer, const struct rguard_fault_message *msg)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    struct rguard__mitigation m;
    struct rguard__crash crash;
    translate(msg, &crash);
    /* A leader's fault message comes twice: by itself, and in its handover message. */
    const bool is_repeated =
        is_proven(t) && t->peer == peer && memcmp(&t->fault, msg, sizeof *msg) == 0;
    if (crash.diagnosis.site == 0 || is_repeated || !rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return;
    }
    const uint64_t applied = rguard__state_index(&rep->apply);
    (void)keep_if_due(rep);
    if (is_doomed(rep, t, peer, msg)) {
        reload_at_once(rep, *msg);
        return;
    }
    if (t->is_in_force && is_same_damage(&t->fault, msg)) {
        if (peer != t->peer) { /* Two members have found it, so it repeats. */
            keep_between_entries(rep, msg, msg->index);
        }
        return;
    }
    crash.v.index = msg->index != 0 ? msg->index : applied;
    if (!rguard__mitigation_choose(rep, &crash.v, &crash.diagnosis, &m)) {
        return;
    }
    end(rep);
    if (m.in_heap) {
        rguard__heap_of(rep)->pause_sample(SAMPLE_PAUSE_MS);
    }
    *t = (struct rguard_mitigation_trial){.peer = peer, .fault = *msg, .mitigation = m};
    rguard__trial_start_clock(rep);
    /* As a rule the mitigation waits for its entry. It cannot if there is none ahead, or if the sweep may come across
     * the damage at any time. */
    if (msg->index <= applied ||
        (rguard__hits_older_block(&msg->diagnosis) && msg->diagnosis.by_chance)) {
        enforce(rep);
    }
}

/* Returns true if the overrun @d, which has ended the last process image, calls for a trial. */
static bool needs_own_trial(const rguard_replica *rep, const struct rguard__diagnosis *d)
{
    /* Only an older block has to get its padding while the state loads. */
    if (!rguard__hits_older_block(d)) {
        return false;
    }
    if (d->site == 0 || RGUARD_TEST_OFF("own_trial")) {
        return false;
    }
    /* Without a peer, nobody else would see a bug that the padding hides. */
    return rguard__knows_a_peer(&rep->node, rep->node.wal);
}

void rguard__trial_after_crash(rguard_replica *rep, const struct rguard__crash *crash)
{
    const struct rguard__diagnosis *d = &crash->diagnosis;
    const bool in_entry = (crash->flags & RGUARD__CRASH_IN_ENTRY) != 0;
    struct rguard_fault_message msg = {.index = in_entry ? crash->v.index : 0, .diagnosis = *d};
    struct rguard_violation v = crash->v;
    struct rguard__mitigation m;
    v.n_alloc_frames = 0;
    if (!needs_own_trial(rep, d) || !rguard__mitigation_choose(rep, &v, d, &m)) {
        return;
    }
    const unsigned step = rguard__step_behind(rguard__flags_in(&m));
    /* A single finding may be a flipped bit, which must not cost much memory. So if the block can grow, or if the
     * padding would take over a quarter of the budget, the scope is empty, and padding is given only while it is cheap.
     * Otherwise the scope has all callers, since a load allocates by other ways than an entry. */
    if (d->distance <= SURE_GROWTH || (step > 1 && step >= d->affordable_step)) {
        memset(&m.scope, 0xff, sizeof m.scope);
    } else {
        rguard__heap_of(rep)->record_callers(0, 0); /* The load need not walk each block's stack. */
    }
    msg.site = rguard__locate_by_path(d->site);
    rep->fault_messages.trial = (struct rguard_mitigation_trial){
        .peer = rep->node.opt.id, .fault = msg, .mitigation = m, .lasts = {UINT64_MAX}};
    enforce(rep);
    rep->fault_messages.padded_retry = msg.index;
}

void rguard__trial_before(rguard_replica *rep, uint64_t index)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (t->peer != 0 && !t->is_in_force && index >= t->fault.index) {
        enforce(rep);
    }
    if (t->is_in_force) {
        t->hits = rguard__hits(rep, t->mitigation.in_heap, t->mitigation.error);
    }
    rguard__find_site_before(rep, index);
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

/* Returns true if the entry @index, which has just been tried, has needed the mitigation on trial. */
static bool was_needed(const rguard_replica *rep, uint64_t index)
{
    const struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (has_grown(rep)) {
        return true;
    }
    /* A bug that is proven for this entry needs no hit, and a read would leave none. */
    if (is_proven(t) && index == t->fault.index) {
        return true;
    }
    if (!t->is_in_force) {
        return false;
    }
    /* A hit in another entry may be that of a mitigation in the table, if the two are counted together. */
    if (index != t->fault.index && shares_count(rep, &t->mitigation)) {
        return false;
    }
    return t->hits != rguard__hits(rep, t->mitigation.in_heap, t->mitigation.error);
}

bool rguard__trial_after(rguard_replica *rep, uint64_t index)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (rguard__find_site_after(rep, index)) {
        /* The hits are those of the traps, and the site on trial may be innocent. */
        if (!keep_if_due(rep)) {
            end(rep);
        }
        return true;
    }
    const bool is_needed = was_needed(rep, index);
    if (is_needed) {
        keep(rep, &t->fault, index);
    }
    return is_needed;
}

/* Returns true if the heap may have damage that the trial is for, and that its sweep has yet to come
 * to. That ends with the first whole pass after the first call. */
static bool awaits_sweep(rguard_replica *rep, uint64_t now)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    struct rguard__heap_stats stats;
    if (!t->is_in_force || !rguard__hits_older_block(&t->fault.diagnosis)) {
        return false;
    }
    t->sweep_awaited_ms = t->sweep_awaited_ms != 0 ? t->sweep_awaited_ms : now;
    rguard__heap_of(rep)->stats(&stats);
    return stats.sweeps == 0 || stats.sweep_age_ns / 1000000 >= now - t->sweep_awaited_ms;
}

void rguard__trial_expire(rguard_replica *rep)
{
    struct rguard_mitigation_trial *t = &rep->fault_messages.trial;
    if (t->peer == 0 || !rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return;
    }
    const uint64_t now = rguard__now(&rep->node);
    const bool is_over = !rguard__timeout_runs(&t->lasts, now) && !awaits_sweep(rep, now);
    if (!keep_if_due(rep) && is_over) {
        end(rep);
    }
}
