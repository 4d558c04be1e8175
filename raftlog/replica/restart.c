/* SPDX-License-Identifier: Apache-2.0 */
/* This file prepares a replica for fatal faults, and acts on the one that ended the last process
 * image. Such a fault is handled in a signal handler, which can only write a crash file
 * (guard/violation/fatal.c). So its consequences are drawn here, whoever has started this image:
 *
 *     the crash file says           what follows
 *     a fault, anywhere             a durable engine's state is replaced
 *     a fault in the apply of N     N has failed once more; from the second time on it is tried
 *                                   again only under a new mitigation (tolerate.c)
 *     that apply has timed out      the same, and N gets twice the time; but it has not failed if
 *                                   that would poison the replica
 *     faults in a row elsewhere     the last one gets a mitigation
 *     a finding by chance, at a     the site gets a mitigation, whichever entry was running; where
 *       site that has had one       no bug is tolerated, that entry has failed for good
 *
 * Invariant: the crash file is removed after the doubt about the state is on the disk, and before
 * the failure is counted, so that none counts twice. A start that finds no crash file tries a failed
 * entry again. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include "guard/violation/restart.h"

#include <raftguard/data_dir.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

static int open_guard(rguard_replica *rep, char *errmsg, size_t cap);
static int follow_crash(rguard_replica *rep, const struct rguard__crash *crash, bool site_repeats);
static void continue_counting(rguard_replica *rep, const struct rguard__crash *crash);

int rguard__expect_faults(rguard_replica *rep, bool may_restart, char *errmsg, size_t cap)
{
    struct rguard_node *node = &rep->node;
    const int policy = node->opt.policy;
    const char *other;
    if (rguard__heap(&other) == NULL && other != NULL) {
        return rguard__fail(errmsg, cap, RGUARD_EUNSUPPORTED, RGUARD__HEAP_MISFITS, other);
    }
    node->restarts = may_restart && policy != RGUARD_POLICY_ALWAYS_ABORT &&
                     (policy == RGUARD_POLICY_RESTART || rguard__heap(NULL) != NULL);
    int rv = open_guard(rep, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    const char *path = rep->apply.guard.entry.crash_file;
    const struct rguard__crash crash = rguard__last_crash(node, path);
    const uint32_t at_site = rguard__history_of_site(&crash.diagnosis);
    rv = follow_crash(rep, &crash, at_site > 1);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            "the engine's state is in doubt after a fault, and %s takes no note of "
                            "that: %s",
                            node->opt.dir, rguard_strerror(rv));
    }
    if (at_site >= RGUARD__INCURABLE && node->opt.on_repeat == RGUARD_REPEAT_STOP) {
        return rguard__fail(errmsg, cap, RGUARD_EVIOLATION,
                            "the blocks of one allocation site were found damaged in %u runs in "
                            "turn; fix the engine, or let it tolerate bugs that repeat",
                            at_site);
    }
    continue_counting(rep, &crash);
    return 0;
}

/* ---- the policy ------------------------------------------------------------------------------ */

static int open_guard(rguard_replica *rep, char *errmsg, size_t cap)
{
    struct rguard_node *node = &rep->node;
    struct rguard__apply_guard *g = &rep->apply.guard;
    /* A host has one crash file for all its groups, of which only the durable need their own. */
    *g = (struct rguard__apply_guard){
        .dir = node->opt.dir,
        .every_fault = node->opt.host == NULL || rep->apply.engine.durable != NULL,
        .restarts = node->restarts,
        .stops = node->opt.on_repeat == RGUARD_REPEAT_STOP,
        .has_arenas = rep->apply.engine.n_arenas > 0,
        .timeout_ms = node->opt.apply_timeout_ms};
    int rv = rguard__apply_guard_open(g);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "preparing for faults in %s%s: %s", node->opt.dir,
                            node->restarts ? ", and for a restart in place, which needs /proc" : "",
                            rguard_strerror(rv));
    }
    if (node->restarts && node->opt.policy == RGUARD_POLICY_ABORT) {
        node->opt.policy = RGUARD_POLICY_RESTART;
    }
    g->entry.is_bounded = node->opt.on_repeat != RGUARD_REPEAT_STOP;
    rguard__apply_limit_jumps(&rep->apply);
    if (node->opt.log != NULL) {
        rguard__crash_to_stderr(true);
    }
    return 0;
}

void rguard__say_policy(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    const struct rguard__heap *heap = rguard__heap(NULL);
    const char *policy = node->opt.policy == RGUARD_POLICY_RESTART  ? "restart"
                         : node->opt.policy != RGUARD_POLICY_REWIND ? "abort"
                         : node->restarts                           ? "rewind, or else restart"
                                                                    : "rewind";
    if (!rguard__is_first_group(node)) {
        return;
    }
    rguard__say(node, RGUARD_LOG_INFO, "policy for memory faults: %s; guarded heap: %s", policy,
                heap == NULL     ? "none"
                : heap->thorough ? "thorough"
                                 : "on");
    if (node->restarts && node->opt.keep_signals) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "with keep_signals, a fault that raises a signal causes no restart");
    }
}

/* ---- the last image -------------------------------------------------------------------------- */

/* Returns true if the program's file has changed since the file @record was written, which suggests
 * that somebody has fixed the engine. */
static bool is_new_program(const char *record)
{
    struct stat program, crash;
    return rguard__history()->restarts == 0 && stat("/proc/self/exe", &program) == 0 &&
           stat(record, &crash) == 0 && program.st_ctime > crash.st_mtime;
}

static int follow_crash(rguard_replica *rep, const struct rguard__crash *crash, bool site_repeats)
{
    struct rguard_apply *ap = &rep->apply;
    const struct rguard_violation *v = &crash->v;
    const bool stops = rep->node.opt.on_repeat == RGUARD_REPEAT_STOP;
    const bool doubts =
        (crash->flags & RGUARD__CRASH_FAULT) != 0 && !RGUARD_TEST_OFF("crash_doubt");
    const int rv = doubts ? rguard__durable_distrust(ap) : 0;
    if (rv != 0) {
        return rv;
    }
    const bool fixed = is_new_program(ap->guard.entry.crash_file);
    (void)unlink(ap->guard.entry.crash_file);
    if ((crash->flags & RGUARD__CRASH_IN_ENTRY) == 0) {
        if (!stops && (crash->flags & RGUARD__CRASH_FAULT) != 0 &&
            (site_repeats || rguard__history()->in_a_row > 1)) {
            (void)rguard__tolerate(rep, v, crash);
        }
        return 0;
    }
    if ((v->kind == RGUARD_V_TIMEOUT && stops) || RGUARD_TEST_OFF("crash_counts")) {
        return 0;
    }
    rguard__poison_load(ap);
    const bool entry_repeats =
        rguard__poison_count(ap, v->index, (crash->flags & RGUARD__CRASH_NEVER_APPLIED) != 0) > 1;
    if (site_repeats && !entry_repeats && !stops) {
        struct rguard_violation of_no_entry = *v;
        of_no_entry.index = 0;
        (void)rguard__tolerate(rep, &of_no_entry, crash);
    } else if ((entry_repeats || site_repeats) && !fixed &&
               (stops || !rguard__tolerate(rep, v, crash))) {
        rep->recovery.given_up = v->index;
        ap->poison.given_up = !stops;
    }
    rguard__poison_store(ap, v->term);
    rep->recovery.follows_fault = !stops;
    return 0;
}

/* A fault elsewhere may have ended the last image, in another group of a host for example. If that
 * made this replica try its entry again, the two would restart the process in turn for ever. */
void rguard__poison_resume(rguard_replica *rep)
{
    struct rguard_apply *ap = &rep->apply;
    char path[PATH_MAX];
    rguard__poison_load(ap);
    if (!ap->poison.given_up || rep->recovery.given_up == ap->poison.index) {
        return;
    }
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_POISON, rep->node.opt.dir);
    const bool after_fault = (rguard__history()->restarts > 0 || rep->node.opt.host != NULL) &&
                             !RGUARD_TEST_OFF("stays_given_up");
    if (!(ap->poison.ends || after_fault) ||
        (rep->node.seams.die == NULL && is_new_program(path))) {
        rguard__poison_release(ap);
        return;
    }
    rep->recovery.given_up = ap->poison.index;
    rep->recovery.follows_fault = true;
    if (ap->poison.ends) {
        ap->poison.ends = false;
        rguard__poison_store(ap, ap->poison.term);
    }
}

/* Takes over the counts of the earlier images, reports the restart, and backs off. The groups of a
 * host each take over only the fault in their own apply. */
static void continue_counting(rguard_replica *rep, const struct rguard__crash *crash)
{
    _Static_assert(RGUARD_KINDS <= RGUARD__MAX_KINDS, "the history has room for every kind");
    struct rguard_node *node = &rep->node;
    const struct rguard__history *h = rguard__history();
    const bool own = (crash->flags & RGUARD__CRASH_IN_ENTRY) != 0;
    if (h->restarts == 0) {
        return;
    }
    for (uint32_t kind = 0; kind < RGUARD_KINDS; kind++) {
        node->violations[kind] =
            node->opt.host == NULL ? h->violations[kind] : own && kind == crash->v.kind;
        rep->recovery.violations += node->violations[kind];
    }
    if (crash->v.kind != RGUARD_V_NONE && (node->opt.host == NULL || own)) {
        rguard__violation_event(node, &crash->v);
    }
    const unsigned ms = rguard__restart_pause_ms();
    if (rguard__is_first_group(node)) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "the process has been restarted in place: restart %" PRIu64
                    ", %u in a row; it goes on in %u ms",
                    h->restarts, h->in_a_row, ms);
        rguard__event(node, "restart", "\"restarts\":%" PRIu64 ",\"in_a_row\":%u,\"pause_ms\":%u",
                      h->restarts, h->in_a_row, ms);
    }
    /* A signal ends the pause, so that the program can act on SIGTERM. */
    if (ms > 0) {
        (void)nanosleep(&(struct timespec){ms / 1000, ms % 1000 * 1000000L}, NULL);
    }
}
