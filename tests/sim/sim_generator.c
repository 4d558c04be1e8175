/* SPDX-License-Identifier: Apache-2.0 */
/* This file draws the faults of processes, disks, the network and the membership from a seed. They are
 * the whole schedule of the profile `arenas`, and the general generator takes a part of them.
 *
 * Each seed enables only some kinds of fault (swarm testing). A run with nothing but pauses and
 * crashes reaches states that small doses of everything never would.
 *
 * The fault budget limits silent disk faults (lost, torn and misdirected writes, bit rot,
 * unreadable sectors) to as many nodes as the cluster can lose, because repairing what no peer has
 * takes a leader. All other faults may hit every node. */
#include "sim.h"

#include <raftguard/raftlog.h>

#include <string.h>

struct maker
{
    struct schedule *s;
    uint64_t random;
    vtime from;       /* The steps that are being generated start at this time. */
    uint32_t victims; /* This is the bit set of the nodes that may get silent disk faults. */
    bool membership;
};

static uint64_t below(struct maker *m, uint64_t n)
{
    return sim_below(&m->random, n);
}

static uint64_t any_node(struct maker *m)
{
    return 1 + below(m, m->s->nodes);
}

/* Returns a random node, or 0 for whichever node leads when the step runs. */
static uint64_t some_node(struct maker *m)
{
    uint64_t id = any_node(m);
    return below(m, 3) == 0 ? 0 : id;
}

/* Returns a node that may get silent disk faults, or 0 if there is none. */
static uint64_t any_victim(struct maker *m)
{
    uint64_t id = any_node(m);
    for (unsigned i = 0; i < m->s->nodes; i++, id = id % m->s->nodes + 1) {
        if ((m->victims >> id & 1) != 0) {
            return id;
        }
    }
    return 0;
}

static void put(struct maker *m, vtime at, enum step_kind kind, uint64_t a, uint64_t b, uint64_t c,
                uint64_t d)
{
    const struct step x = {at, kind, {a, b, c, d}};
    if (at < m->s->end) {
        schedule_add(m->s, &x);
    }
}

static uint64_t restart_ms(struct maker *m)
{
    uint64_t long_one = below(m, 5);
    return long_one == 0 ? 500 + below(m, 1000) : 10 + below(m, 200);
}

static void make_crash(struct maker *m, vtime at)
{
    uint64_t node = some_node(m), how = below(m, 4), after = restart_ms(m), which = below(m, 4);
    if (which == 0) {
        put(m, at, STEP_KILL, node, after, 0, 0);
    } else if (which == 1) {
        put(m, at, STEP_CRASH, node, how, after, 0);
    } else if (which == 2) {
        uint64_t operations = 1 + below(m, 30);
        put(m, at, STEP_CRASH_AT, node, operations, how, after);
    } else {
        put(m, at, STEP_STOP, node, after, 0, 0);
    }
}

/* All nodes lose power at about the same time. */
static void make_blackout(struct maker *m, vtime at)
{
    uint64_t how = below(m, 4);
    for (uint64_t id = 1; id <= m->s->nodes; id++) {
        vtime when = at + below(m, 3 * MS);
        uint64_t after = restart_ms(m);
        put(m, when, STEP_CRASH, id, how, after, 0);
    }
}

static void make_partition(struct maker *m, vtime at)
{
    vtime lasts = (20 + below(m, 600)) * MS;
    uint64_t which = below(m, 3);
    if (which == 0) {
        uint64_t from = any_node(m), to = any_node(m);
        if (from != to) {
            put(m, at, STEP_CUT, from, to, 0, 0);
            put(m, at + lasts, STEP_HEAL, from, to, 0, 0);
        }
        return;
    }
    uint64_t set = below(m, UINT64_C(1) << (m->s->nodes + 1));
    set = which == 1 ? 1 : set; /* The set 1 isolates the leader. */
    put(m, at, STEP_PARTITION, set, 0, 0, 0);
    put(m, at + lasts, STEP_HEAL, 0, 0, 0, 0);
}

static void make_network_faults(struct maker *m, vtime at)
{
    uint64_t from = 0, to = 0;
    vtime lasts = (50 + below(m, 1000)) * MS;
    if (below(m, 2) == 0) {
        from = any_node(m);
        to = any_node(m);
    }
    struct step x = {at, STEP_NET, {from, to}};
    static const uint64_t most[] = {1000, 1000, 1000, 200, 20000};
    for (size_t i = 0; i < 5; i++) {
        uint64_t much = below(m, most[i]);
        x.arg[2 + i] = below(m, 2) == 0 ? much : 0;
    }
    schedule_add(m->s, &x);
    put(m, at + lasts, STEP_NET, from, to, 0, 0);
}

static void make_pause(struct maker *m, vtime at)
{
    uint64_t node = some_node(m), ms = 5 + below(m, below(m, 3) == 0 ? 800 : 100);
    put(m, at, STEP_PAUSE, node, ms, 0, 0);
}

static void make_slow(struct maker *m, vtime at)
{
    uint64_t node = some_node(m), us = below(m, 30000);
    vtime lasts = (50 + below(m, 500)) * MS;
    put(m, at, STEP_SLOW, node, us, 0, 0);
    put(m, at + lasts, STEP_SLOW, node, 0, 0, 0);
}

static void make_rate(struct maker *m, vtime at)
{
    uint64_t node = any_node(m), ppm = 700000 + below(m, 600000);
    put(m, at, STEP_RATE, node, ppm, 0, 0);
}

/* A disk fails or fills up, and reports the error. */
static void make_reported_disk_fault(struct maker *m, vtime at)
{
    static const uint64_t ops[] = {SIM_CREATE, SIM_READ,   SIM_WRITE,  SIM_WRITE,   SIM_ZERO,
                                   SIM_SYNC,   SIM_RENAME, SIM_UNLINK, SIM_SYNC_DIR};
    uint64_t node = some_node(m), op = ops[below(m, sizeof ops / sizeof ops[0])];
    uint64_t kind = below(m, 3), skip = below(m, 12);
    if (below(m, 4) == 0) {
        uint64_t free_bytes = 1 + below(m, 200000);
        node = node != 0 ? node : 1;
        vtime lasts = (50 + below(m, 500)) * MS;
        put(m, at, STEP_FULL, node, free_bytes, 0, 0);
        put(m, at + lasts, STEP_FULL, node, 0, 0, 0);
        return;
    }
    kind = op == SIM_SYNC || op == SIM_SYNC_DIR ? SIM_EIO : kind;
    put(m, at, STEP_DISK, node, op, kind, skip);
}

/* A disk loses or damages data silently. */
static void make_silent_disk_fault(struct maker *m, vtime at)
{
    static const uint64_t ops[] = {SIM_WRITE, SIM_WRITE,    SIM_WRITE,
                                   SIM_SYNC,  SIM_SYNC_DIR, SIM_ZERO};
    uint64_t node = any_victim(m), which = below(m, 4), chance = sim_random(&m->random);
    uint64_t op = ops[below(m, sizeof ops / sizeof ops[0])], kind = SIM_LOST + below(m, 3);
    if (node == 0) {
        return;
    }
    if (which == 0 || m->s->beyond) {
        put(m, at, STEP_ROT, node, chance, 0, 0);
    } else if (which == 1) {
        put(m, at, STEP_UNREADABLE, node, chance, 0, 0);
    } else {
        put(m, at, STEP_DISK, node, op, kind, below(m, 12));
    }
    if (below(m, 3) != 0) {
        uint64_t after = restart_ms(m);
        /* The restart makes the node read its log and snapshots. */
        vtime later = below(m, 2) == 0 ? 1 : 30 * MS;
        put(m, at + later, STEP_KILL, node, after, 0, 0);
    }
}

/* Stale blocks appear behind the end of a log, which must ignore them over several crashes. */
static void make_stale(struct maker *m, vtime at)
{
    uint64_t node = any_node(m), chance = sim_random(&m->random), lives = 1 + below(m, 4);
    put(m, at, STEP_STALE, node, chance, 0, 0);
    for (uint64_t i = 0; i < lives; i++) {
        uint64_t how = below(m, 4), after = restart_ms(m);
        at += (5 + below(m, 100)) * MS;
        put(m, at, STEP_CRASH, node, how, after, 0);
    }
}

static void make_memory(struct maker *m, vtime at)
{
    uint64_t node = some_node(m), what = below(m, 20);
    put(m, at, STEP_MEMORY, node, what == 0 ? 4 : what % 4, 0, 0);
}

static void make_handover(struct maker *m, vtime at)
{
    uint64_t node = any_node(m), which = below(m, 32);
    put(m, at, STEP_HANDOVER, 0, 0, 0, 0);
    vtime later = at + below(m, 300 * MS);
    put(m, later, STEP_FORGE, node, which, 0, 0);
}

static void make_change(struct maker *m, vtime at)
{
    uint64_t id = any_node(m);
    vtime later = at + (50 + below(m, 500)) * MS;
    put(m, at, STEP_REMOVE, id, 0, 0, 0);
    for (unsigned i = 1; i < m->s->nodes && m->victims == 0 && below(m, 3) == 0; i++) {
        id = any_node(m); /* The cluster may shrink to one voter. */
        put(m, at + i * 40 * MS, STEP_REMOVE, id, 0, 0, 0);
    }
    put(m, later, STEP_ADD, id, 0, 0, 0);
    put(m, later + 200 * MS, STEP_ADD, 0, 0, 0, 0);
}

/* One leader after another is deposed before it has made progress. */
static void make_storm(struct maker *m, vtime at)
{
    uint64_t rounds = 3 + below(m, 8);
    for (uint64_t i = 0; i < rounds; i++) {
        uint64_t which = below(m, 6), how = below(m, 4), after = 5 + below(m, 150);
        uint64_t operations = 1 + below(m, 12), us = below(m, 20000);
        if (which < 2) {
            put(m, at, STEP_PARTITION, 1, 0, 0, 0);
        } else if (which == 2) {
            put(m, at, STEP_CRASH_AT, 0, operations, how, after);
        } else if (which == 3) {
            put(m, at, STEP_CRASH, 0, how, after, 0);
        } else if (which == 4) {
            put(m, at, STEP_PAUSE, 0, after, 0, 0);
        } else {
            put(m, at, STEP_SLOW, 0, us, 0, 0);
        }
        at += (20 + below(m, 250)) * MS;
        if (below(m, 3) == 0) {
            put(m, at, STEP_HEAL, 0, 0, 0, 0);
        }
    }
    put(m, at, STEP_HEAL, 0, 0, 0, 0);
    put(m, at, STEP_SLOW, 0, 0, 0, 0);
}

/* An isolated leader returns with entries that only it has, and soon its successor crashes. */
static void make_old_leader(struct maker *m, vtime at)
{
    vtime alone = (200 + below(m, 500)) * MS, later = below(m, 60 * MS);
    uint64_t us = below(m, 10000), after = 100 + below(m, 600), which = below(m, 3);
    struct step x = {at, STEP_NET, {0}};
    x.arg[6] = us;
    schedule_add(m->s, &x);
    put(m, at, STEP_PARTITION, 1, 0, 0, 0);
    if (which == 0) {
        uint64_t id = any_node(m);
        put(m, at + 50 * MS, STEP_REMOVE, id, 0, 0, 0);
    }
    put(m, at + alone, STEP_HEAL, 0, 0, 0, 0);
    put(m, at + alone + later, STEP_CRASH, 0, SIM_CRASH_ALL, after, 0);
    put(m, at + alone + 200 * MS, STEP_NET, 0, 0, 0, 0);
}

/* A disk blocks its node's loop, for each vote and each truncation. */
static void make_block(struct maker *m, vtime at)
{
    uint64_t node = any_node(m), us = below(m, below(m, 3) == 0 ? 60000 : 6000);
    vtime lasts = (100 + below(m, 1500)) * MS;
    put(m, at, STEP_BLOCK, node, us, 0, 0);
    put(m, at + lasts, STEP_BLOCK, node, 0, 0, 0);
}

/* A leader is isolated or killed, perhaps with a membership change that no other node has. The next
 * leader begins with another change. */
static void make_early(struct maker *m, vtime at)
{
    uint64_t id = any_node(m), other = any_node(m), which = below(m, 3),
             after = 100 + below(m, 400);
    put(m, at, STEP_EARLY, id, 0, 0, 0);
    put(m, at, which == 0 ? STEP_KILL : STEP_PARTITION, which == 0 ? 0 : 1, after, 0, 0);
    if (which == 1) {
        put(m, at + 2 * MS, STEP_REMOVE, other, 0, 0, 0);
    }
    at += (after + below(m, 300)) * MS;
    put(m, at, STEP_HEAL, 0, 0, 0, 0);
    put(m, at + 100 * MS, STEP_ADD, 0, 0, 0, 0);
    put(m, at + 300 * MS, STEP_ADD, 0, 0, 0, 0);
}

static void (*const makers[])(struct maker *m, vtime at) = {make_crash,
                                                            make_crash,
                                                            make_blackout,
                                                            make_partition,
                                                            make_partition,
                                                            make_network_faults,
                                                            make_pause,
                                                            make_slow,
                                                            make_rate,
                                                            make_reported_disk_fault,
                                                            make_silent_disk_fault,
                                                            make_silent_disk_fault,
                                                            make_stale,
                                                            make_memory,
                                                            make_handover,
                                                            make_storm,
                                                            make_old_leader,
                                                            make_change};
#define MAKERS (sizeof makers / sizeof makers[0])

/* Chooses as many victims as the cluster can lose for good. With membership changes, one voter may
 * be missing already. */
static void choose_victims(struct maker *m, bool changes)
{
    unsigned voters = m->s->nodes - (changes ? 1 : 0);
    unsigned spare = voters < 3 ? 0 : voters - (voters / 2 + 1);
    for (unsigned k = 0; k < spare; k++) {
        m->victims |= 1u << any_node(m);
    }
    if (m->s->beyond) {
        m->victims = ~0u;
    }
}

/* Adds bit flips and wrong results. A reloaded node has to agree with peers that may have faults of
 * their own. */
static void make_flips(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 4);
    uint64_t n = below(m, 4) == 0 ? 1 + below(m, 4) : 0;
    for (uint64_t i = 0; i < n; i++) {
        vtime at = 150 * MS + below(m, m->s->end - 150 * MS);
        uint64_t node = some_node(m), chance = sim_random(&m->random);
        put(m, at, STEP_FLIP, node, chance, 0, 0);
    }
    n = below(m, 8) == 0 ? 1 + below(m, 5) : 0;
    for (uint64_t i = 0; i < n; i++) {
        vtime at = 150 * MS + below(m, m->s->end - 150 * MS);
        uint64_t node = some_node(m);
        if (n == 1 && below(m, 2) == 0) {
            put(m, at, STEP_OTHER_BUILD, node, 1, 20, 0);
        } else {
            put(m, at, STEP_MEMORY, node, n == 1 ? 6 : 5, 0, 0);
        }
        m->s->digests = 24;
    }
}

/* Adds blocking disks or early removals. They have their own random stream, so that seeds without
 * them are unaffected. A removal needs a voter to spare. */
static void make_more(struct maker *m, bool changes)
{
    m->random = sim_fork(m->s->seed, 3);
    uint64_t which = below(m, 8), n = 1 + below(m, 4);
    for (uint64_t i = 0; i < n && which < 2; i++) {
        vtime at = 150 * MS + below(m, m->s->end - 150 * MS);
        if (which == 0) {
            make_block(m, at);
        } else if (changes || m->victims == 0) {
            make_early(m, at);
        }
    }
}

/* Victims lose their directories or get another cluster's. A cut may bring back a node whose log
 * was refused. */
static void make_directories(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 5);
    uint64_t n = below(m, 4) == 0 && !m->s->beyond ? 1 + below(m, 4) : 0;
    for (uint64_t i = 0; i < n; i++) {
        vtime at = 300 * MS + below(m, m->s->end - 300 * MS);
        uint64_t node = any_victim(m), which = below(m, 8), after = restart_ms(m);
        if (node == 0) {
            return;
        }
        if (which == 0) {
            uint64_t without_id = below(m, 2);
            put(m, at, STEP_FOREIGN, node, without_id, after, 0);
        } else {
            put(m, at, which < 4 ? STEP_CUT_LOG : STEP_EMPTY, node, after, 0, 0);
        }
    }
}

/* One cluster in eight begins with directories that have no cluster id. */
static void make_old_directories(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 6);
    if (below(m, 8) != 0) {
        return;
    }
    /* A node that misses the cluster id must find its proposal in the log, as it does with the usual
     * thousands of trailing entries. */
    m->s->trailing += 100;
    const uint64_t behind = below(m, UINT64_C(2) << m->s->nodes), entries = below(m, 12);
    put(m, 0, STEP_NO_ID, behind, entries, 0, 0);
}

/* Makes snapshots go by size, and adds temporary shortages of descriptors and memory. */
static void make_shortage(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 7);
    if (below(m, 4) == 0) {
        m->s->threshold = 0;
        m->s->trailing = 4 + (unsigned)below(m, 200);
    }
    uint64_t n = below(m, 4) == 0 ? 1 + below(m, 5) : 0;
    for (uint64_t i = 0; i < n; i++) {
        vtime at = 150 * MS + below(m, m->s->end - 150 * MS), lasts = below(m, 400 * MS);
        uint64_t node = any_node(m);
        put(m, at, STEP_LACK, node, 1, 0, 0);
        put(m, at + lasts, STEP_LACK, node, 0, 0, 0);
    }
}

/* Several disks, or all, are full at the same time. */
static void make_full_disks(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 41);
    vtime at = 150 * MS + below(m, m->s->end - 150 * MS);
    uint64_t n = below(m, 6) == 0 ? 1 + below(m, m->s->nodes) : 0;
    for (uint64_t node = 1; node <= n; node++) {
        uint64_t free_bytes = 1 + below(m, 100000), lasts = below(m, 1500 * MS);
        put(m, at, STEP_FULL, node, free_bytes, 0, 0);
        put(m, at + lasts, STEP_FULL, node, 0, 0, 0);
    }
}

/* In every other seed an operator changes the membership, and sometimes the leader dies during a
 * change. If there are victims, only they lose their votes, so that a majority is left. */
static void make_members(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 8);
    for (uint64_t n = below(m, 2) == 0 ? 1 + below(m, 8) : 0; n > 0; n--) {
        vtime at = 300 * MS + below(m, m->s->end - 300 * MS);
        uint64_t id = m->victims != 0 ? any_victim(m) : any_node(m);
        uint64_t other = m->victims != 0 ? any_victim(m) : some_node(m);
        uint64_t successor = any_node(m), how = below(m, 4);
        const uint64_t steps[][3] = {
            {id, how & 1 ? RGUARD_CHANGE_REMOVE : RGUARD_CHANGE_DEMOTE},
            {id, RGUARD_CHANGE_ADD},
            {other, how & 2 ? RGUARD_CHANGE_REPLACE : RGUARD_CHANGE_ADD, id},
            {id, RGUARD_CHANGE_PROMOTE},
            {successor, RGUARD_CHANGE_LEAD}};
        for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
            vtime soon = below(m, 3 * MS), pause = below(m, 250 * MS);
            put(m, at, STEP_MEMBER, steps[i][0], steps[i][1], steps[i][2], 0);
            if (below(m, 12) == 0) {
                put(m, at + soon, STEP_KILL, 0, pause / MS + 1, 0, 0);
            }
            at += pause;
        }
    }
}

/* Adds damage that needs repair, often two kinds at once or while the leader dies. */
static void make_damage(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 40);
    for (uint64_t n = below(m, 3) == 0 ? 1 + below(m, 3) : 0; n > 0; n--) {
        vtime at = 300 * MS + below(m, m->s->end - 300 * MS), later = below(m, 100 * MS);
        uint64_t node = any_victim(m), after = below(m, 4) == 0 ? 0 : restart_ms(m);
        for (uint64_t k = 1 + below(m, 2); k > 0 && node != 0; k--) {
            uint64_t what = below(m, DAMAGE_OWN_SHARE), chance = below(m, 1000);
            const bool at_end = (what == DAMAGE_TAIL || what == DAMAGE_SEGMENT) && chance >= 500;
            put(m, at, STEP_DAMAGE, node, at_end ? DAMAGE_END : what, chance, after);
        }
        uint64_t with = below(m, 4), other = any_node(m);
        if (with == 0) {
            put(m, at + after * MS + later, STEP_KILL, 0, 100, 0, 0);
        } else if (with == 1) {
            put(m, at + later, STEP_RESYNC, other, 0, 0, 0);
        }
    }
}

/* Half of the runs have watchdogs. Every other hang coincides with another fault. */
static void make_hangs(struct maker *m)
{
    m->random = sim_fork(m->s->seed, 57);
    if (below(m, 2) == 0) {
        return;
    }
    put(m, MS, STEP_WATCH, 0, 0, 0, 0);
    for (uint64_t left = below(m, 4); left > 0; left--) {
        uint64_t node = some_node(m), ms = 10 + below(m, 300), other = below(m, m->s->n);
        vtime any = below(m, m->s->end), soon = m->s->steps[other].at + below(m, 20 * MS);
        put(m, left % 2 == 0 ? any : soon, STEP_HANG, node, ms, 0, 0);
    }
}

/* One seed in eight has bugs that repeat, and one in eight has clients that submit to any node. */
static void make_bugs(struct maker *m)
{
    if (sim_fork(m->s->seed, 59) % 8 == 0) {
        schedule_bugs(m->s, ~0u);
    }
    if (sim_fork(m->s->seed, 67) % 8 == 0) {
        put(m, 0, STEP_SUBMIT, 0, 0, 0, 0);
    }
}

/* Half of the seeds found their cluster by a majority. Half of the seeds keep only from two to a hundred
 * entries in memory, so that followers catch up from the disk. */
void schedule_choose_options(struct schedule *s)
{
    const uint64_t memory = sim_fork(s->seed, 161) % 8;
    s->memory = memory < 4 ? 384u << 2 * memory : 0;
    s->setup.founding =
        sim_fork(s->seed, 72) % 2 == 0 ? RGUARD_FOUNDING_MAJORITY : RGUARD_FOUNDING_AUTO;
}

void schedule_generate(struct schedule *s, uint64_t seed, unsigned nodes, bool faults)
{
    struct maker m = {.s = s, .random = sim_fork(seed, 1)};
    bool enabled[MAKERS] = {false};
    memset(s, 0, sizeof *s);
    s->seed = seed;
    uint64_t by_seed = below(&m, 20);
    s->nodes = nodes != 0 ? nodes : by_seed < 12 ? 3 : by_seed < 14 ? 4 : by_seed < 19 ? 5 : 7;
    s->end = (1200 + below(&m, 2000)) * MS;
    s->threshold = 8 + (unsigned)below(&m, 120);
    s->trailing = 4 + (unsigned)below(&m, s->threshold);
    s->think_us = 1600u << below(&m, 5);
    s->images = seed % 4 == 0 ? 48 : 0;
    s->digests = seed / 4 % 2 == 0 ? 24 : 0;
    uint64_t beyond = below(&m, 16);
    s->beyond = beyond == 0;
    uint64_t density = below(&m, 4);
    for (size_t i = 0; i < MAKERS; i++) {
        enabled[i] = below(&m, 4) <= density;
    }
    /* Both of these generators may remove a voter. */
    bool changes = enabled[MAKERS - 1] || enabled[MAKERS - 2];
    choose_victims(&m, changes);
    uint64_t n = 3 + below(&m, 25);
    for (uint64_t i = 0; i < n && faults; i++) {
        size_t which = (size_t)below(&m, MAKERS);
        vtime at = 150 * MS + below(&m, s->end - 150 * MS);
        if (enabled[which]) {
            makers[which](&m, at);
        }
    }
    if (faults) {
        make_more(&m, changes);
        make_flips(&m);
        make_directories(&m);
        make_shortage(&m);
        make_full_disks(&m);
        make_old_directories(&m);
        make_members(&m);
        make_damage(&m);
        make_hangs(&m);
        make_bugs(&m);
        schedule_elections(s);
    }
    schedule_choose_options(s);
    schedule_sort(s);
}
