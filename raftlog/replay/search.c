/* SPDX-License-Identifier: Apache-2.0 */
/* This file bisects a log (search.h), and says what it has found.
 *
 * Invariant: a search changes neither the exit code of a replay nor its last line.
 *
 * Tests: tests/integration/test_search.py. */
#include "raftlog/replay/search.h"

#include "guard/support/carried.h"
#include "guard/support/sanitizers.h"
#include "guard/violation/restart.h"
#include "raftlog/apply/apply.h"
#include "raftlog/replay/try.h"
#include "raftlog/storage/bundle.h"

#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* The order travels to the new image in the carried words with this key. */
#define ORDER_KEY   UINT64_C(0x7365617263680001)
#define ORDER_WORDS (sizeof(struct rguard_search_order) / sizeof(uint64_t))
/* At most this many bytes of a command are printed. */
#define SHOWN_BYTES 512u

enum finding {
    /* This process is a try, and goes on into main(). */
    IS_TRY,
    /* A try has not got as far as the entries. */
    IMPOSSIBLE,
    NEVER_FAILS,
    FAILS_AT_BASE,
    FOUND
};

static uint64_t *carried;
static bool has_begun;

static uint64_t *carry(void)
{
    static const uint64_t none[ORDER_WORDS];
    return rguard__carry(ORDER_KEY, none, ORDER_WORDS);
}

static bool is_traced(void)
{
    char line[128];
    long tracer = 0;
    FILE *status = fopen("/proc/self/status", "re");
    while (status != NULL && fgets(line, sizeof line, status) != NULL) {
        tracer = strncmp(line, "TracerPid:", 10) == 0 ? strtol(line + 10, NULL, 10) : tracer;
    }
    if (status != NULL) {
        fclose(status);
    }
    return tracer != 0;
}

void rguard__search_prepare(void)
{
    /* A debugger is there for the fault itself, and Valgrind would lose its summary with the process image. */
    const bool is_watched = (rguard__valgrind || is_traced()) && rguard__replay_query() == NULL;
    carried = has_begun || is_watched ? NULL : carry();
}

bool rguard__search_has_begun(void)
{
    return has_begun;
}

bool rguard__search_is_possible(void)
{
    return carried != NULL;
}

void rguard__search(const struct rguard_search_order *order)
{
    if (carried != NULL && rguard__restart_enable() == 0) {
        memcpy(carried, order, sizeof *order);
        rguard__restart();
        rguard__restart_disable();
    }
}

/* ---- the bisection --------------------------------------------------------------------------- */

static enum finding finding_of(enum rguard_try_outcome outcome, enum finding otherwise)
{
    return outcome == RGUARD_TRY_IS_HERE      ? IS_TRY
           : outcome == RGUARD_TRY_IMPOSSIBLE ? IMPOSSIBLE
                                              : otherwise;
}

static enum rguard_try_outcome try_after(const struct rguard_search_order *order, uint64_t index)
{
    char how[RGUARD_TRY_TEXT];
    const enum rguard_try_outcome outcome = rguard__try_run(order, index, how);
    if (outcome == RGUARD_TRY_IMPOSSIBLE) {
        rguard__replay_say("the search cannot go on: %s", how);
    } else if (outcome == RGUARD_TRY_FAILS) {
        rguard__replay_say("  up to %" PRIu64 ": fails (%s)", index, how);
    } else if (outcome == RGUARD_TRY_PASSES) {
        rguard__replay_say("  up to %" PRIu64 ": passes", index);
    }
    return outcome;
}

/* Sets *@index to the entry that it has FOUND. */
static enum finding bisect(const struct rguard_search_order *order, uint64_t *index)
{
    uint64_t passes = order->base, fails = order->last;
    enum rguard_try_outcome outcome = try_after(order, fails);
    if (outcome != RGUARD_TRY_FAILS) {
        return finding_of(outcome, NEVER_FAILS);
    }
    outcome = passes < fails ? try_after(order, passes) : outcome;
    if (outcome != RGUARD_TRY_PASSES) {
        return finding_of(outcome, FAILS_AT_BASE);
    }
    while (fails - passes > 1) {
        const uint64_t middle = passes + (fails - passes) / 2;
        outcome = try_after(order, middle);
        if (outcome == RGUARD_TRY_FAILS) {
            fails = middle;
        } else if (outcome == RGUARD_TRY_PASSES) {
            passes = middle;
        } else {
            return finding_of(outcome, IMPOSSIBLE);
        }
    }
    *index = fails;
    return FOUND;
}

/* ---- the answer ------------------------------------------------------------------------------ */

static int skip_state(void *index, const struct rguard_backup *b, rguard_stream *in)
{
    (void)index, (void)b, (void)in;
    return 0;
}

/* The search has found the entry @index, which is one for this @engine. */
struct culprit
{
    uint64_t index;
    struct rguard_engine engine;
};

static int show_entry(void *user, const struct rguard_wal_record *e)
{
    const struct culprit *culprit = user;
    if (e->index != culprit->index) {
        return 0;
    }
    /* Such an entry changes no state, so the tries before and after it differ by chance. */
    if (e->type != RAFT_COMMAND) {
        rguard__replay_say("the search has ended at entry %" PRIu64
                           ", which is no command, so the fault does not come every time",
                           e->index);
        return 0;
    }
    const struct rguard_content c = rguard__content(
        &culprit->engine, &(struct raft_buffer){(void *)(uintptr_t)e->data, e->len});
    if (c.cmd == NULL) {
        rguard__replay_say("the first entry after which this fails is entry %" PRIu64
                           ", which has only the time %" PRId64,
                           e->index, c.time_ms);
        return 0;
    }
    const struct iovec bytes = {(void *)(uintptr_t)c.cmd, c.len};
    char *text =
        rguard__command_text((struct iovec){bytes.iov_base, MIN(bytes.iov_len, SHOWN_BYTES)});
    rguard__replay_say("the first entry after which this fails is entry %" PRIu64 ": %s", e->index,
                       text != NULL ? text : "");
    if (bytes.iov_len > SHOWN_BYTES) {
        rguard__replay_say("that command has %zu bytes, all of which `rguard-backup list` prints",
                           bytes.iov_len);
    }
    free(text);
    return 0;
}

static void say_found(const struct rguard_search_order *order, uint64_t index)
{
    struct culprit culprit = {index,
                              {.flags = order->flags, .stamp_version = order->stamp_version}};
    const struct rguard_backup_sink sink = {&culprit, skip_state, show_entry};
    char why[PATH_MAX + 128];
    if (rguard__replay_read(&sink, NULL, why, sizeof why) != 0) {
        rguard__replay_say("the search has ended at entry %" PRIu64 ", but %s", index, why);
    }
}

static void say_fails_at_base(const struct rguard_search_order *order)
{
    if (order->base == 0) {
        rguard__replay_say("this fails on the empty state too, so no earlier entry is to blame");
        return;
    }
    rguard__replay_say(
        "this fails on the snapshot at %" PRIu64 " already, so %sthat is spoilt", order->base,
        order->probe == RGUARD_PROBE_COMMAND ? "the command fails by itself, or " : "");
    if (!rguard__replay_has_bundle()) {
        rguard__replay_say("to search from an older snapshot, replay an earlier backup");
        return;
    }
    rguard__replay_say(
        "to search from an older snapshot, take an earlier backup, or save one with `rguard-backup "
        "save DIR BACKUP --oldest`. Then replay the FILE that `rguard-backup export BACKUP... %s "
        "FILE` makes",
        rguard__replay_file());
}

static void say_begins(const struct rguard_search_order *order)
{
    static const char *const names[] = {[RGUARD_PROBE_COMMAND] = "that command",
                                        [RGUARD_PROBE_SNAPSHOT] = "a snapshot",
                                        [RGUARD_PROBE_DIGEST] = "the digest",
                                        [RGUARD_PROBE_QUERY] = "the query"};
    const uint64_t n = order->last - order->base;
    const int halvings = n > 1 ? 64 - __builtin_clzll(n - 1) : 0;
    rguard__replay_say("searching %" PRIu64
                       " entries for the first after which %s fails, in up to %d "
                       "tries",
                       n, names[order->probe], 2 + halvings);
}

/* Returns only in a try, or if the replay is yet to be run. */
static void search(const struct rguard_search_order *order)
{
    uint64_t index = 0;
    say_begins(order);
    const enum finding finding = bisect(order, &index);
    switch (finding) {
        case IS_TRY:
            return;
        case IMPOSSIBLE:
            break;
        case NEVER_FAILS:
            rguard__replay_say("this passes after the last entry, %" PRIu64
                               ", so there is nothing to search for",
                               order->last);
            break;
        case FAILS_AT_BASE:
            say_fails_at_base(order);
            break;
        case FOUND:
            say_found(order, index);
    }
    if (order->probe == RGUARD_PROBE_QUERY) {
        _Exit(finding == IMPOSSIBLE    ? RGUARD_REPLAY_IMPOSSIBLE
              : finding == NEVER_FAILS ? RGUARD_REPLAY_NO_FAULT
                                       : RGUARD_REPLAY_FAULT);
    }
    if (order->fault[0] != '\0') {
        rguard__replay_end(NULL, RGUARD_REPLAY_FAULT, "%s", order->fault);
    }
}

/* This runs just after the constructor of restart.c, which has read the carried words. The program's own
 * constructors have yet to run, so they open nothing that a try would inherit. */
__attribute__((constructor(102))) static void search_if_ordered(void)
{
    struct rguard_search_order order;
    const uint64_t *words =
        rguard__history()->restarts > 0 && rguard__replay_file() != NULL ? carry() : NULL;
    if (words == NULL) {
        return;
    }
    memcpy(&order, words, sizeof order);
    if (order.probe != RGUARD_PROBE_NONE) {
        has_begun = true;
        search(&order);
    }
}
