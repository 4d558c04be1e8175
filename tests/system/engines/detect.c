/* SPDX-License-Identifier: Apache-2.0 */
/* One planted bug of `make detect`: a replica that is its cluster's only voter applies a fixed list
 * of entries, one of which has the bug. matrix.py starts it in an empty directory.
 *
 *     work    an old block is     work    the guilty entry:         work    snapshot    close
 *             allocated, and              a new block is allocated,
 *             perhaps freed               and perhaps freed; the bug
 *
 * The program prints a line at each stage, so the last one says how far the process came:
 *
 *     guilty     the bug comes next
 *     answered   the proposer of the guilty entry has been told that it succeeded
 *     worked     all later entries have been answered too
 *     snapshot   a snapshot has been kept
 *     closed     replica and engine are closed */
#include "bug.h"
#include "engine.h"
#include "solo.h"

#include <err.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>

/* Each stretch of work has this many entries, and overwrites this many keys. */
#define WORK 30u
#define KEYS 24u
/* After a "reused" block is freed, at most this many of its length are allocated and freed. */
#define CHURN 300u

/* An entry is its number in the list. These are the ones that do not belong to the work. */
enum { PUT_VICTIM = WORK, OLD_BLOCK, GUILTY = OLD_BLOCK + WORK + 1, END = GUILTY + WORK + 1 };

static const char usage[] =
    "usage: detect-ENGINE ADDRESS LENGTH new|old SOURCE ACCESS OFFSET COUNT\n"
    "SOURCE is live, freed or reused for a block of the engine, array for new[], or mapped.\n"
    "ACCESS is one of bug.h, or \"control\" for each of them within the block's bounds.";

static struct
{
    size_t length, count;
    long offset;
    bool old;
    const char *source;
    /* This is NULL for the control. */
    bug_access *access;
} bug;

/* The bug strikes this block. If that was freed, `reuser` may be a live block at its address. */
static char *block, *reuser;

/* ---- the entries ----------------------------------------------------------------------------- */

static void put(const char *key, size_t length)
{
    static char value[BUG_MAX_BYTES];
    memset(value, 'v', length - 1);
    value[length - 1] = '\0';
    engine_put(key, value);
}

/* Two of three entries store a value, and the third copies and frees the last of those. Some
 * values are as long as the victim, so that an allocator has cause to use a freed victim again. */
static void work(unsigned step)
{
    char key[16];
    snprintf(key, sizeof key, "key-%u", (step % 3 == 2 ? step - 1 : step) % KEYS);
    if (step % 3 == 2) {
        engine_release(key, engine_block(key));
    } else {
        put(key, step % 15 == 1 || step % 45 == 0 ? bug.length : 17 + step * step * 7 % 2000);
    }
}

static bool from(const char *source)
{
    return strcmp(bug.source, source) == 0;
}

/* Allocates and frees @n blocks, but keeps the first one that gets the freed victim's address. */
static void churn(unsigned n)
{
    for (unsigned i = 0; i < n && from("reused") && reuser == NULL; i++) {
        char *p = engine_alloc(bug.length);
        must(p != NULL ? 0 : -ENOMEM, "a block");
        if (p == block) {
            reuser = p;
        } else {
            engine_free(p);
        }
    }
}

static void allocate(void)
{
    if (from("array")) {
        block = bug_new_array(bug.length);
    } else if (from("mapped")) {
        block = mmap(NULL, bug.length, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        must(block == MAP_FAILED ? -errno : 0, "mmap");
    } else {
        block = engine_block("victim");
        must(strlen(block) + 1 == bug.length ? 0 : RGUARD_EPROTO, "the victim's length");
    }
    if (from("freed") || from("reused")) {
        engine_release("victim", block);
    }
}

static void guilty(void)
{
    static const char *const harmless[] = {"zero",   "store",  "load",       "memcpy",
                                           "memset", "strcpy", "memcpy-from"};
    if (!bug.old) {
        allocate();
        churn(CHURN);
    }
    say("guilty");
    if (bug.access != NULL) {
        bug.access(block + bug.offset, bug.count);
        return;
    }
    for (size_t i = 0; i < sizeof harmless / sizeof harmless[0]; i++) {
        bug_named(harmless[i])(block, bug.length);
    }
}

static void apply(unsigned entry, uint64_t index)
{
    (void)index;
    static unsigned steps;
    if (entry == PUT_VICTIM) {
        put("victim", bug.length);
    } else if (entry == GUILTY) {
        guilty();
    } else if (entry != OLD_BLOCK) {
        work(steps++);
        churn(block != NULL && entry < GUILTY ? CHURN / WORK : 0);
    } else if (bug.old) {
        allocate();
    }
}

/* ---- the process ----------------------------------------------------------------------------- */

static bool parse(int argc, char **argv)
{
    if (argc != 8) {
        return false;
    }
    bug.length = strtoul(argv[2], NULL, 10);
    bug.old = strcmp(argv[3], "old") == 0;
    bug.source = argv[4];
    bug.access = bug_named(argv[5]);
    bug.offset = strtol(argv[6], NULL, 10);
    bug.count = strtoul(argv[7], NULL, 10);
    /* A string of 16 bytes or fewer lies inside a std::string, and has no block. */
    return bug.length > 16 && bug.length < BUG_MAX_BYTES && bug.count > 0 &&
           bug.count < BUG_MAX_BYTES && (bug.old || strcmp(argv[3], "new") == 0) &&
           (from("live") || from("freed") || from("reused") || from("array") || from("mapped")) &&
           (bug.access != NULL || strcmp(argv[5], "control") == 0);
}

int main(int argc, char **argv)
{
    if (!parse(argc, argv)) {
        errx(64, "%s", usage);
    }
    /* A damaged allocator may spin for ever. */
    setrlimit(RLIMIT_CPU, &(struct rlimit){3, 4});
    solo_open(argv[1], apply, END);
    solo_propose_up_to(OLD_BLOCK + 1, NULL);
    solo_propose_up_to(GUILTY, NULL);
    solo_propose_up_to(GUILTY + 1, "answered");
    solo_propose_up_to(END, NULL);
    say("worked");
    solo_await_snapshot();
    say("snapshot");
    solo_close();
    if (from("live") && bug.access != bug_named("engine-free")) {
        engine_release("victim", block);
    }
    engine_free(reuser);
    engine_close();
    say("closed");
    return 0;
}
