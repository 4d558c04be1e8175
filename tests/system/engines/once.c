/* SPDX-License-Identifier: Apache-2.0 */
/* One bug of `make detect` that strikes once. A replica repeats one round of work on a new block, and a single round has
 * the bug. That round makes the same calls from the same places as all others, so an allocator that trusts a busy call
 * path misses it. once.py starts this in an empty directory.
 *
 * The program prints "guilty" before the bug, "answered" for each entry up to the guilty one, and
 * "closed" at its end. */
#include "solo.h"

#include <err.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

/* An entry has this many rounds, and this many entries follow the guilty one. */
#define ROUNDS        100u
#define LATER_ENTRIES 20u
#define MAX_LENGTH    65536u

enum bug {
    NONE,
    OVERRUN,
    UNDERRUN,
    LONG_MEMCPY,
    LONG_MEMCMP,
    STALE_WRITE,
    STALE_MEMCPY,
    STALE_MEMCMP,
    DOUBLE_FREE,
    BUGS
};
static const char *const names[BUGS] = {"no_bug",       "overrun",      "underrun",
                                        "long_memcpy",  "long_memcmp",  "stale_write",
                                        "stale_memcpy", "stale_memcmp", "double_free"};

static enum bug planted;
static size_t length, offset;
static unsigned guilty_round;
static char outside[MAX_LENGTH + 1], copy[MAX_LENGTH];
static volatile int compared;

/* The bug changes only the arguments. This file is not optimised, so each call has one place. */
static void run_round(enum bug bug)
{
    char *block = malloc(length);
    must(block != NULL ? 0 : -ENOMEM, "a block");
    memcpy(block, outside, length + (bug == LONG_MEMCPY));
    compared = memcmp(block, outside, length + (bug == LONG_MEMCMP));
    block[bug == UNDERRUN ? -1 : 0] = 'x';
    block[bug == OVERRUN ? length : length - 1] = 'x';
    for (int frees = bug == DOUBLE_FREE ? 2 : 1; frees > 0; frees--) {
        free(block);
    }
    (bug == STALE_WRITE ? block : copy)[offset] = 'y';
    memcpy(copy, bug == STALE_MEMCPY ? block : outside, length);
    compared = memcmp(copy, bug == STALE_MEMCMP ? block : outside, length);
}

static void apply(unsigned entry, uint64_t index)
{
    (void)index;
    for (unsigned round = entry * ROUNDS; round < (entry + 1) * ROUNDS; round++) {
        if (round == guilty_round) {
            say("guilty");
        }
        run_round(round == guilty_round ? planted : NONE);
    }
}

static bool parse(int argc, char **argv)
{
    if (argc != 6) {
        return false;
    }
    while (planted < BUGS && strcmp(names[planted], argv[2]) != 0) {
        planted++;
    }
    length = strtoul(argv[3], NULL, 10);
    offset = strtoul(argv[4], NULL, 10);
    guilty_round = (unsigned)strtoul(argv[5], NULL, 10);
    return planted < BUGS && offset < length && length <= MAX_LENGTH;
}

int main(int argc, char **argv)
{
    if (!parse(argc, argv)) {
        errx(64, "usage: once ADDRESS BUG LENGTH OFFSET ROUND");
    }
    /* A damaged allocator may spin for ever. */
    setrlimit(RLIMIT_CPU, &(struct rlimit){20, 21});
    solo_open(argv[1], apply, 0);
    /* The entries up to the guilty one form one batch. Between two batches the replica's own call
     * paths would run, and a path that is still new makes the guarded heap more wary. */
    const unsigned guilty = guilty_round / ROUNDS;
    solo_propose_up_to(guilty + 1, "answered");
    solo_propose_up_to(guilty + 1 + LATER_ENTRIES, NULL);
    solo_close();
    say("closed");
    return 0;
}
