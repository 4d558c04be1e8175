/* SPDX-License-Identifier: Apache-2.0 */
/* The failpoints that commit memory errors. They follow the engine's apply(), so that the recovery
 * has that entry's writes to undo. Most of the errors are those of plant.h. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "parts.h"

#define ARENA_BYTES (16u << 20)

static struct rguard_engine inner;
static void (*plant_in_program)(void);
/* Only a command that contains this text reaches the failpoints. */
static const char *guilty_text;
static void *(*allocate)(size_t bytes) = malloc;
static void (*release)(void *block) = free;
/* The blocks come from this arena, unless it is NULL. It holds nothing between two entries. */
static rguard_arena *arena;

/* The failpoint kv/keep has a command allocate a block and keep it. kv/older has a later command
 * write past the end of that block with plain stores, as many bytes as its return() says. */
static void err_on_older_block(void)
{
    enum { BYTES = 64 };
    static volatile char *kept;
    if (RGUARD_FP_IF("kv/keep", "the engine keeps a block for later commands") && arena == NULL) {
        /* The first blocks of a call path get guard pages, which most blocks of a store lack. */
        for (int i = 0; i < 1000; i++) {
            if (kept != NULL) {
                release((void *)(uintptr_t)kept);
            }
            kept = allocate(BYTES);
        }
    }
    const char *text = RGUARD_FP_TEXT("kv/older", "the engine overruns the block that it has kept");
    const long excess = text != NULL && kept != NULL ? MIN(strtol(text, NULL, 10), 4096) : 0;
    for (long i = 0; i < excess; i++) {
        kept[BYTES + i] = 'x';
    }
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const int rc = inner.apply(user, index, cmd, len, result);
    const size_t n = strlen(guilty_text);
    /* An entry with only a time is no write of a tool, which would wait for the fault. */
    if (rc == 0 && cmd != NULL && (n == 0 || memmem(cmd, len, guilty_text, n) != NULL)) {
        RGUARD_FP_PLANT_HEAP(allocate, release);
        plant_in_program();
        err_on_older_block();
    }
    return rc;
}

/* ---- in an arena ----------------------------------------------------------------------------- */

static void *allocate_slot(size_t bytes)
{
    void *slot = NULL;
    return rguard_alloc(arena, bytes, &slot) == 0 ? slot : NULL;
}

static void release_slot(void *slot)
{
    (void)rguard_free(arena, slot);
}

/* A reload empties the library's arena as the engine empties its own, since it may be damaged. */
static int restore(void *user, const void *data, size_t len)
{
    const int rc = rguard_arena_reset(arena);
    return rc == 0 ? inner.restore(user, data, len) : rc;
}

static int load(void *user, const struct rguard_load *what)
{
    const int rc = what->reason == RGUARD_LOAD_REPAIR ? rguard_arena_reset(arena) : 0;
    return rc == 0 ? inner.load(user, what) : rc;
}

static int add_arena(struct rguard_engine *engine)
{
    static rguard_arena **all;
    const struct rguard_arena_options options = {.size = sizeof options,
                                                 .name = "planted",
                                                 .bytes = ARENA_BYTES,
                                                 .slots = RGUARD_SLOTS_QUARANTINED};
    all = calloc(inner.n_arenas + 1, sizeof *all);
    if (all == NULL) {
        return -ENOMEM;
    }
    const int rc = rguard_arena_create(&options, &arena);
    if (rc != 0) {
        return rc;
    }
    memcpy(all, inner.arenas, inner.n_arenas * sizeof *all);
    all[engine->n_arenas++] = arena;
    engine->arenas = all;
    engine->restore = inner.restore != NULL ? restore : NULL;
    engine->load = inner.load != NULL ? load : NULL;
    allocate = allocate_slot;
    release = release_slot;
    return 0;
}

int rguard__test_add_faults(struct rguard_engine *engine, const struct rguard_test_node *node,
                            void (*plant)(void), const char *guilty)
{
    inner = *engine;
    engine->apply = apply;
    plant_in_program = plant;
    guilty_text = guilty;
    if (node->allocate != NULL) {
        allocate = node->allocate;
        release = node->release;
        return 0;
    }
    return inner.n_arenas > 0 ? add_arena(engine) : 0;
}
