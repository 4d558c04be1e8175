/* SPDX-License-Identifier: Apache-2.0 */
/* This file adds bugs that repeat to a schedule. A cluster deals with one in a few milliseconds, so
 * each comes with faults that are aimed at that time. None of those damages a disk for good, so
 * they fit into any fault budget. All draws come from a stream of their own. */
#include "sim.h"

#include <raftguard/raftlog.h>

struct maker
{
    struct schedule *s;
    uint64_t random;
    /* True if the schedule has no other faults, so that one node may lose its data or its vote. */
    bool alone;
    uint64_t victim;
};

static uint64_t below(struct maker *m, uint64_t n)
{
    return sim_below(&m->random, n);
}

static void put(struct maker *m, vtime at, enum step_kind kind, uint64_t a, uint64_t b, uint64_t c,
                uint64_t d)
{
    const struct step x = {at, kind, {a, b, c, d}};
    schedule_add(m->s, &x);
    m->s->end = at + 50 * MS > m->s->end ? at + 50 * MS : m->s->end;
}

/* Returns all nodes, all but the leader, the leader, one node or any set. */
static uint64_t some_nodes(struct maker *m)
{
    const uint64_t all = (UINT64_C(2) << m->s->nodes) - 2;
    const uint64_t one = UINT64_C(2) << below(m, m->s->nodes);
    const uint64_t any = below(m, all + 2);
    const uint64_t sets[] = {all, all, all, all, all | 1, 1, one, all ^ one, any};
    return sets[below(m, sizeof sets / sizeof sets[0])];
}

/* Returns a time that is less than a millisecond in some draws, and up to a second in others. */
static vtime soon(struct maker *m)
{
    const uint64_t most = MS << below(m, 11);
    return below(m, most);
}

/* The victim loses its data or its place among the members. */
static void make_loss(struct maker *m, vtime at, uint64_t ms)
{
    const uint64_t which = below(m, 6), what = below(m, DAMAGE_OWN_SHARE), chance = below(m, 1000);
    if (which < 2) {
        put(m, at, STEP_EMPTY, m->victim, ms, 0, 0);
    } else if (which == 2) {
        put(m, at, STEP_DAMAGE, m->victim, what, chance, ms);
    } else if (which == 5) {
        put(m, at, STEP_RESYNC, m->victim, 0, 0, 0);
    } else {
        put(m, at, which == 3 ? STEP_REMOVE : STEP_ROLE, m->victim, 0, 0, 0);
        put(m, at + ms * MS, STEP_ADD, m->victim, 0, 0, 0);
    }
}

/* A disk refuses or delays a call, or the network loses and delays frames. */
static void make_trouble(struct maker *m, vtime at, uint64_t id, uint64_t ms)
{
    static const uint64_t ops[] = {SIM_CREATE, SIM_READ,   SIM_WRITE,   SIM_SYNC,
                                   SIM_RENAME, SIM_UNLINK, SIM_SYNC_DIR};
    static const enum step_kind lasting[] = {STEP_FULL, STEP_SLOW, STEP_BLOCK, STEP_LACK};
    const uint64_t which = below(m, 7), op = ops[below(m, sizeof ops / sizeof ops[0])];
    const uint64_t amount = 1 + below(m, 20000), drop = below(m, 1000);
    if (which < 4) {
        put(m, at, lasting[which], id, amount, 0, 0);
        put(m, at + ms * MS, lasting[which], id, 0, 0, 0);
    } else if (which == 4) {
        put(m, at, STEP_DISK, id, op, SIM_EIO, amount % 3);
    } else {
        const struct step x = {at, STEP_NET, {0, 0, drop, drop, drop, 0, amount}};
        schedule_add(m->s, &x);
        put(m, at + 4 * ms * MS, STEP_NET, 0, 0, 0, 0);
    }
}

static void make_fault(struct maker *m, vtime at)
{
    const uint64_t id = 1 + below(m, m->s->nodes), node = below(m, 3) == 0 ? 0 : id;
    const uint64_t ms = 1 + soon(m) / MS, how = below(m, 4), operations = 1 + below(m, 24);
    const uint64_t set = some_nodes(m), amount = 1 + below(m, 30000);
    switch (below(m, m->alone ? 15 : 12)) {
        case 0:
            put(m, at, how == 0 ? STEP_STOP : STEP_KILL, node, ms, 0, 0);
            break;
        case 1:
            put(m, at, STEP_CRASH, node, how, ms, 0);
            break;
        case 2:
        case 3:
            put(m, at, STEP_CRASH_AT, node, operations, how, ms);
            break;
        case 4:
            put(m, at, STEP_PARTITION, node == 0 ? 1 : UINT64_C(1) << node, 0, 0, 0);
            put(m, at + ms * MS, STEP_HEAL, 0, 0, 0, 0);
            break;
        case 5:
            put(m, at, how < 2 ? STEP_HANDOVER : STEP_PAUSE, node, ms, 0, 0);
            break;
        case 6:
        case 7: /* A new build brings the bugs or takes them away, on some nodes or on all. */
            put(m, at, STEP_BUILD, set, how / 2, 0, 0);
            for (uint64_t k = 1; k <= m->s->nodes; k++) {
                if (k == id || how % 2 == 0) {
                    put(m, at, STEP_CRASH, k, SIM_CRASH_RANDOM, ms, 0);
                }
            }
            break;
        case 8:
        case 11:
            make_trouble(m, at, id, ms);
            break;
        case 9:
            put(m, at, how == 0 ? STEP_FLIP : STEP_MEMORY, node, how == 0 ? amount : how, 0, 0);
            break;
        case 10:
            put(m, at, STEP_CUT, node, id % m->s->nodes + 1, 0, 0);
            put(m, at + ms * MS, STEP_HEAL, 0, 0, 0, 0);
            break;
        default:
            make_loss(m, at, ms);
    }
}

static void make_bug(struct maker *m, vtime at, unsigned kinds)
{
    uint64_t kind;
    do {
        kind = below(m, BUG_DIFFERS + 1);
    } while ((kinds >> kind & 1) == 0);
    const uint64_t nodes = some_nodes(m), spares = below(m, 5) == 0 ? below(m, 60) : 0;
    const uint64_t back = below(m, 5) == 0 ? 1 + below(m, 30) : 0;
    put(m, at, STEP_BUG, nodes, kind, spares, back);
    /* A bug in an old entry comes with a new build, which the nodes get one by one or at once. */
    const vtime pause = below(m, 2) == 0 ? 0 : soon(m) / 4;
    for (uint64_t id = 1; id <= m->s->nodes && back != 0; id++) {
        put(m, at + id * pause, STEP_KILL, id, 10, 0, 0);
    }
    for (uint64_t n = below(m, 10); n > 0; n--) {
        const vtime later = soon(m), earlier = below(m, 4) == 0 ? soon(m) / 8 : 0;
        make_fault(m, at + later - earlier);
    }
}

void schedule_bugs(struct schedule *s, unsigned kinds)
{
    struct maker m = {.s = s, .random = sim_fork(s->seed, 60), .alone = s->n == 0};
    const vtime span = s->end - 300 * MS;
    const uint64_t rejects = below(&m, 2), policy = below(&m, 6), sessions = below(&m, 2);
    m.victim = 1 + below(&m, s->nodes);
    put(&m, 0, STEP_REPEAT, rejects, policy == 0 ? 1 : policy < 3 ? 2 : 0, sessions, 0);
    /* With one or two voters, each is needed for every step. */
    if (m.alone && below(&m, 4) == 0) {
        m.alone = false;
        for (uint64_t id = 2 + (below(&m, 4) != 0); id <= s->nodes; id++) {
            put(&m, (280 + 4 * id) * MS, STEP_ROLE, id, 0, 0, 0);
        }
    }
    for (uint64_t n = below(&m, 3); n > 0; n--) {
        const vtime at = below(&m, 2) == 0 ? 300 * MS : 300 * MS + below(&m, span);
        const uint64_t mode = below(&m, 3), ms = 1 + soon(&m) / 4 / MS;
        put(&m, at, STEP_OPERATOR, mode, ms, 0, 0);
    }
    for (uint64_t n = below(&m, 2) == 0 ? 1 : 1 + below(&m, MAX_BUGS); n > 0; n--) {
        make_bug(&m, 300 * MS + below(&m, span), kinds);
    }
}
