/* SPDX-License-Identifier: Apache-2.0 */
/* The arena table maps addresses to arenas. Any thread and the signal handler read it without a
 * lock. It has its own copy of each address range, because another thread may be unmapping the
 * arena.
 *
 * Invariant: each entry is a sequence lock. What was read from it belongs to one arena if its seq
 * was the same odd number before and after. */
#include "guard/arena/memory/memory.h"

#include <errno.h>

struct entry
{
    /* This is incremented by each add and remove, so it is odd while the entry has an arena. */
    uint64_t seq;
    /* This is NULL while the entry is free. */
    rguard_arena *arena;
    /* These are the start and the length of each view (enum rguard__view), guards included. */
    uintptr_t from[2];
    size_t bytes[2];
};

struct table
{
    /* Only the first `used` entries have ever been taken, so readers stop there. */
    uint32_t used;
    /* The search for a free entry starts at this index. */
    uint32_t hint;
    struct entry entries[RGUARD__ARENAS];
};

static struct table *table;

rguard_arena *rguard__arena_at(uintptr_t address, enum rguard__view view)
{
    const struct table *t = table;
    uint32_t used = t != NULL ? __atomic_load_n(&t->used, __ATOMIC_ACQUIRE) : 0;
    for (uint32_t i = 0; i < used; i++) {
        const struct entry *p = &t->entries[i];
        uint64_t seq = __atomic_load_n(&p->seq, __ATOMIC_ACQUIRE);
        uintptr_t from = __atomic_load_n(&p->from[view], __ATOMIC_ACQUIRE);
        size_t bytes = __atomic_load_n(&p->bytes[view], __ATOMIC_ACQUIRE);
        if (seq % 2 == 0 || address - from >= bytes) {
            continue;
        }
        rguard_arena *a = __atomic_load_n(&p->arena, __ATOMIC_ACQUIRE);
        if (__atomic_load_n(&p->seq, __ATOMIC_RELAXED) == seq) { /* the read was consistent */
            return a;
        }
    }
    return NULL;
}

rguard_arena *rguard__arena_by_id(uint32_t id)
{
    const struct entry *p = &table->entries[id - 1];
    return id <= table->used && p->seq % 2 != 0 ? p->arena : NULL;
}

int rguard__table_init(void)
{
    table = rguard__control_map(sizeof *table);
    return table != NULL ? 0 : -ENOMEM;
}

static void set_range(struct entry *p, enum rguard__view view, const uint8_t *from, size_t bytes)
{
    __atomic_store_n(&p->from[view], (uintptr_t)from, __ATOMIC_RELEASE);
    __atomic_store_n(&p->bytes[view], bytes, __ATOMIC_RELEASE);
}

int rguard__table_add(rguard_arena *a)
{
    struct table *t = table;
    const uint32_t hint = __atomic_load_n(&t->hint, __ATOMIC_ACQUIRE);
    for (uint32_t k = 0; k < RGUARD__ARENAS; k++) {
        const uint32_t i = (hint + k) % RGUARD__ARENAS;
        struct entry *p = &t->entries[i];
        uint32_t below = i; /* entries are taken in order, so `used` grows by one */
        rguard_arena *nobody = NULL;
        (void)__atomic_compare_exchange_n(&t->used, &below, i + 1, false, __ATOMIC_ACQ_REL,
                                          __ATOMIC_RELAXED);
        if (!__atomic_compare_exchange_n(&p->arena, &nobody, a, false, __ATOMIC_ACQ_REL,
                                         __ATOMIC_RELAXED)) {
            continue;
        }
        a->id = i + 1;
        __atomic_store_n(&t->hint, i, __ATOMIC_RELEASE);
        set_range(p, RGUARD__PUBLIC, a->map, a->map_bytes);
        if (a->alias != 0) { /* include the guards of its control mapping */
            set_range(p, RGUARD__HIDDEN, a->hidden - rguard__page,
                      a->hidden_bytes + 2 * rguard__page);
        }
        __atomic_add_fetch(&p->seq, 1, __ATOMIC_RELEASE);
        return 0;
    }
    return RGUARD_EBUSY;
}

void rguard__table_remove(const rguard_arena *a)
{
    struct entry *p = &table->entries[a->id - 1];
    RGUARD_ASSERT(__atomic_load_n(&p->arena, __ATOMIC_RELAXED) == a &&
                  __atomic_load_n(&p->seq, __ATOMIC_RELAXED) % 2 != 0);
    __atomic_add_fetch(&p->seq, 1, __ATOMIC_RELEASE);
    set_range(p, RGUARD__HIDDEN, NULL, 0);
    __atomic_store_n(&p->arena, NULL, __ATOMIC_RELEASE);
    __atomic_store_n(&table->hint, 0, __ATOMIC_RELEASE);
}

void rguard__table_remove_hidden(const rguard_arena *a)
{
    set_range(&table->entries[a->id - 1], RGUARD__HIDDEN, NULL, 0);
}
