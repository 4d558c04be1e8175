/* SPDX-License-Identifier: Apache-2.0 */
/* The guard alone. A write past an object hits a guard page, and its command is rolled back.
 *
 *     cc guard.c $(pkg-config --cflags --libs raftguard-guard) -o guard */
#include <err.h>
#include <raftguard/guard.h>
#include <stdio.h>

static int deposit(void *slot)
{
    volatile long *balance = slot;
    rguard_touch(slot, sizeof *balance); /* This saves the old value. */
    balance[0] += 100;
    balance[2] = 0; /* The bug. */
    return 0;
}

int main(void)
{
    rguard_arena *arena;
    rguard_window *window;
    void *slot;
    struct rguard_arena_options a = {
        .size = sizeof a, .bytes = 1 << 20, .slots = RGUARD_SLOTS_GUARDED};
    struct rguard_window_options w = {.size = sizeof w, .arenas = &arena, .n_arenas = 1};
    struct rguard_violation v;
    if (rguard_guard_init(NULL) || rguard_arena_create(&a, &arena) ||
        rguard_window_create(&w, &window) || rguard_alloc(arena, sizeof(long), &slot)) {
        errx(1, "cannot set up the guard");
    }
    *(long *)slot = 7;
    if (rguard_window_run(window, 1, 1, deposit, slot, &v) == RGUARD_EVIOLATION) {
        printf("%s: the balance is still %ld\n", rguard_violation_kind_name(v.kind), *(long *)slot);
    }
}
