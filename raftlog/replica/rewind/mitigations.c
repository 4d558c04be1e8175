/* SPDX-License-Identifier: Apache-2.0 */
/* This file gives the engine's arenas the mitigations of the replica's table
 * (failed_entry/mitigation_table.c), and reads what they have absorbed. */
#include "guard/arena/window/window.h"
#include "raftlog/replica/replica.h"

#include <string.h>

static uint16_t bit_of_arena(size_t i)
{
    return (uint16_t)(1u << i % 16);
}

static void say_unpadded(const rguard_replica *rep, const rguard_arena *a)
{
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "arena %s has no room for padding, so its overruns and underruns are not "
                "tolerated; fix the engine",
                a->name);
}

void rguard__arenas_mitigate(rguard_replica *rep, const struct rguard__mitigation *m,
                             uintptr_t site)
{
    const struct rguard__mitigations *table = rep->tolerance.table;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rguard_arena *a = rep->apply.engine.arenas[i];
        if (strcmp(a->name, m->arena) == 0) {
            rguard__arena_mitigate(a, site, m->flags);
            a->unpadded = table != NULL && (table->unpadded & bit_of_arena(i)) != 0;
        }
    }
}

void rguard__arenas_withdraw(rguard_replica *rep)
{
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rguard__rules_clear(&rep->apply.engine.arenas[i]->rules);
    }
}

void rguard__arenas_reset(rguard_replica *rep)
{
    rguard__arenas_withdraw(rep);
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rguard_arena *a = rep->apply.engine.arenas[i];
        a->crowded = a->unpadded = false;
        a->over_budget = 0;
    }
}

void rguard__arenas_forget_crowding(rguard_replica *rep)
{
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rep->apply.engine.arenas[i]->crowded = false;
    }
}

bool rguard__arenas_unpad(rguard_replica *rep)
{
    bool any = false;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rguard_arena *a = rep->apply.engine.arenas[i];
        if (a->crowded && !a->unpadded) {
            say_unpadded(rep, a);
            a->unpadded = any = true;
            rep->tolerance.table->unpadded |= bit_of_arena(i);
        }
    }
    return any;
}

void rguard__arenas_say_unpadded(const rguard_replica *rep)
{
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        if (rep->apply.engine.arenas[i]->unpadded) {
            say_unpadded(rep, rep->apply.engine.arenas[i]);
        }
    }
}

bool rguard__arenas_over_budget(const rguard_replica *rep)
{
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        if (__atomic_load_n(&rep->apply.engine.arenas[i]->over_budget, __ATOMIC_RELAXED) > 0) {
            return true;
        }
    }
    return false;
}

uint64_t rguard__arenas_hits(const rguard_replica *rep, unsigned error)
{
    uint64_t hits = 0;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        hits += __atomic_load_n(&rep->apply.engine.arenas[i]->hits[error], __ATOMIC_RELAXED);
    }
    return hits;
}
