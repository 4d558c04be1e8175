/* SPDX-License-Identifier: Apache-2.0 */
/* Each profile generates schedules in which one kind of defect, mostly of libraft 0.15, can show.
 * It places the few faults that the defect needs at the critical moments, and the seed decides the
 * rest. */
#include "sim.h"

#include <string.h>

struct maker
{
    struct schedule *s;
    uint64_t random;
    vtime at;
};

static uint64_t between(struct maker *m, uint64_t from, uint64_t to)
{
    return from + sim_below(&m->random, to - from + 1);
}

static bool once_in(struct maker *m, uint64_t n)
{
    return sim_below(&m->random, n) == 0;
}

static uint64_t node(struct maker *m)
{
    return between(m, 1, m->s->nodes);
}

/* Adds a step @ms after the generator's current time. */
static void put(struct maker *m, uint64_t ms, enum step_kind kind, uint64_t a, uint64_t b,
                uint64_t c, uint64_t d)
{
    const struct step x = {m->at + ms * MS, kind, {a, b, c, d}};
    schedule_add(m->s, &x);
}

static void delay_everything(struct maker *m, uint64_t most_us)
{
    const struct step x = {m->at, STEP_NET, {0, 0, 0, 0, 0, 0, between(m, 0, most_us)}};
    schedule_add(m->s, &x);
}

static void pass(struct maker *m, uint64_t from_ms, uint64_t to_ms)
{
    m->at += between(m, from_ms, to_ms) * MS;
}

/* Cuts the leader's outgoing wires: it hears every node, and no node hears it. */
static void cut_leader_off(struct maker *m, uint64_t ms)
{
    for (uint64_t id = 1; id <= m->s->nodes; id++) {
        put(m, ms, STEP_CUT, 0, id, 0, 0);
    }
}

/* ---- profiles -------------------------------------------------------------------------------- */

static void make_append(struct maker *m)
{
    for (uint64_t n = between(m, 1, 2); n > 0; n--) {
        uint64_t skip = between(m, 0, 3);
        put(m, 0, STEP_DISK, 0, SIM_WRITE, SIM_EIO, skip);
        pass(m, 20, 300);
    }
}

/* A disk, most often a follower's, refuses a write. Later its node restarts from that disk. */
static void make_follower(struct maker *m)
{
    for (uint64_t n = between(m, 1, 4); n > 0; n--) {
        uint64_t id = node(m), skip = between(m, 0, 3), restart = between(m, 10, 100);
        put(m, 0, STEP_DISK, id, SIM_WRITE, SIM_EIO, skip);
        pass(m, 20, 200);
        put(m, 0, STEP_KILL, id, restart, 0, 0);
        pass(m, 150, 400);
    }
}

static void make_failover(struct maker *m)
{
    put(m, 0, STEP_KILL, 0, 5000, 0, 0);
    put(m, 0, STEP_LEADER, ELECTION_MS * 5 / 2, 0, 0, 0);
    pass(m, 400, 400);
}

/* The leader is isolated for about as long as the others need to elect a new one. It then hears the
 * first heartbeat while it has entries that no other node has. */
static void make_leftovers(struct maker *m)
{
    delay_everything(m, 8000);
    if (once_in(m, 2)) {
        put(m, 0, STEP_PARTITION, 1, 0, 0, 0);
    } else {
        cut_leader_off(m, 0);
    }
    put(m, between(m, 130, 400), STEP_HEAL, 0, 0, 0, 0);
    pass(m, 500, 600);
}

/* Each leader in turn is isolated, as in figure 8 of the Raft paper. Clients write rarely, because
 * an entry of its own term on two nodes makes a leader's commit safe. A leader that proposes such
 * an entry at once can go wrong only with a slow disk. */
static void make_figure8(struct maker *m)
{
    uint64_t slow = node(m), chosen = between(m, 0, 1);
    m->s->think_us = 50000;
    delay_everything(m, 12000);
    put(m, 0, STEP_SLOW, slow, chosen * between(m, 50000, 250000), 0, 0);
    for (uint64_t n = between(m, 4, 12); n > 0; n--) {
        uint64_t lasts = between(m, 100, 350);
        put(m, 0, STEP_PARTITION, 1, 0, 0, 0);
        pass(m, lasts, lasts);
    }
}

static void clock_of(struct maker *m, uint64_t id, uint64_t ms, uint64_t rate)
{
    put(m, ms, STEP_RATE, id, rate, 0, 0);
}

/* A leadership transfer is delayed while another node campaigns: the successor is paused, the rival
 * hears nothing, and the old leader gives up. */
static void make_transfer(struct maker *m)
{
    vtime now = m->at;
    uint64_t leader = node(m), successor = leader % 3 + 1, rival = successor % 3 + 1;
    uint64_t hands = between(m, 100, 200), heals = between(m, 200, 300), wakes = hands + 140;
    m->s->nodes = 3;
    m->s->think_us = 2000000;
    m->at = MS;
    clock_of(m, successor, 0, 100000);
    clock_of(m, rival, 0, 100000);
    m->at = now;
    put(m, 0, STEP_PAUSE, successor, wakes, 0, 0);
    put(m, 0, STEP_CUT, leader, rival, 0, 0);
    put(m, 0, STEP_CUT, rival, leader, 0, 0);
    put(m, hands, STEP_HANDOVER, 0, 0, 0, 0);
    clock_of(m, rival, between(m, 0, 200), 1000000);
    put(m, heals, STEP_HEAL, 0, 0, 0, 0);
    put(m, heals, STEP_CUT, rival, successor, 0, 0);
    clock_of(m, rival, heals, between(m, 1000000, 10000000));
    pass(m, 400, 400);
}

/* The leader hands over while one node is heard late and is deaf to one peer. If that node is the
 * successor, another has meanwhile asked for the same vote and won. */
static void make_handover(struct maker *m)
{
    /* With few writes all logs are equally long, so no candidate is refused for its log. */
    m->s->think_us = 2000000;
    for (uint64_t n = between(m, 4, 10); n > 0; n--) {
        uint64_t late = node(m), deaf_to = late % m->s->nodes + 1, us = between(m, 12000, 20000);
        for (uint64_t id = 1; id <= m->s->nodes; id++) {
            const struct step x = {m->at, STEP_NET, {late, id, 0, 0, 0, 0, us}};
            schedule_add(m->s, &x);
        }
        deaf_to = once_in(m, 2) ? deaf_to % m->s->nodes + 1 : deaf_to;
        put(m, 48, STEP_CUT, deaf_to, late, 0, 0);
        put(m, 50, STEP_HANDOVER, 0, 0, 0, 0);
        pass(m, 100, 100);
        put(m, 0, STEP_HEAL, 0, 0, 0, 0);
        put(m, 0, STEP_NET, 0, 0, 0, 0);
        pass(m, 50, 100);
    }
}

/* An isolated leader changes the configuration, and is usually killed. */
static void make_members(struct maker *m)
{
    m->s->threshold = (unsigned)between(m, 8, 200);
    m->s->trailing = (unsigned)between(m, 1, m->s->threshold);
    for (uint64_t n = between(m, 1, 3); n > 0; n--) {
        uint64_t who = node(m), changes = between(m, 1, 120), ends = between(m, 1, 100);
        uint64_t restart = between(m, 10, 200);
        put(m, 0, STEP_PARTITION, 1, 0, 0, 0);
        put(m, changes, STEP_REMOVE, who, 0, 0, 0);
        if (!once_in(m, 4)) {
            put(m, changes + ends, STEP_KILL, 0, restart, 0, 0);
        }
        put(m, between(m, changes + ends, 600), STEP_HEAL, 0, 0, 0, 0);
        pass(m, 700, 1100);
    }
}

/* Of four nodes, 1 leads and is isolated with a removal in its log. Node 2 takes over and begins
 * with another change. Node 3 has voted for 2, and loses what it had not yet stored. Nodes 1 and 3
 * then form a majority of three. */
static void make_early(struct maker *m)
{
    uint64_t restart = between(m, 5, 60), lasts = between(m, 105, 180);
    vtime now = m->at + 150 * MS;
    m->s->nodes = 4;
    m->at = MS;
    for (uint64_t id = 2; id <= 4; id++) {
        clock_of(m, id, 0, 300000);
    }
    m->at = now;
    clock_of(m, 2, 0, 3000000);
    clock_of(m, 3, 0, 1500000);
    clock_of(m, 4, 0, 1500000);
    put(m, 0, STEP_SLOW, 3, 900000, 0, 0);
    put(m, 0, STEP_EARLY, 1, 0, 0, 0);
    put(m, 1, STEP_PARTITION, 2, 0, 0, 0);
    put(m, 2, STEP_REMOVE, 4, 0, 0, 0);
    put(m, lasts, STEP_PARTITION, 2 | 8, 0, 0, 0);
    put(m, lasts, STEP_CRASH, 3, SIM_CRASH_NOTHING, restart, 0);
    put(m, lasts, STEP_SLOW, 3, 0, 0, 0);
    pass(m, 1000, 1200);
}

/* Members come and go, and before all nodes know of a change, the leader is isolated, dies or hands
 * over, or the next leader makes another change. No disk loses data, so every node must be back in
 * the end. */
static void make_churn(struct maker *m)
{
    m->s->threshold = (unsigned)between(m, 1, 40);
    m->s->trailing = (unsigned)between(m, 1, 2 * m->s->threshold);
    m->s->think_us = (unsigned)between(m, 500, 20000);
    for (uint64_t n = between(m, 3, 9); n > 0; n--) {
        uint64_t id = node(m), soon = between(m, 0, 8), lasts = between(m, 50, 600);
        uint64_t slow = once_in(m, 2) ? between(m, 10000, 400000) : 0;
        delay_everything(m, 4000);
        put(m, 0, STEP_SLOW, node(m), slow, 0, 0);
        pass(m, 0, 50);
        put(m, 0, once_in(m, 2) ? STEP_REMOVE : STEP_ADD, id, 0, 0, 0);
        if (once_in(m, 3)) {
            put(m, soon, STEP_PARTITION, 1, 0, 0, 0);
        } else if (once_in(m, 2)) {
            put(m, soon, STEP_PARTITION, 1 | UINT64_C(1) << node(m), 0, 0, 0);
        }
        if (once_in(m, 2)) {
            put(m, soon, STEP_CRASH, once_in(m, 3) ? id : 0, SIM_CRASH_RANDOM, lasts, 0);
        }
        /* The next leader, which may not know of this change, makes another. */
        if (once_in(m, 2)) {
            uint64_t next = node(m), later = between(m, 150, 400);
            put(m, later, once_in(m, 2) ? STEP_REMOVE : STEP_ADD, next, 0, 0, 0);
        }
        if (once_in(m, 3)) {
            uint64_t victim = once_in(m, 2) ? id : 0, later = between(m, 0, lasts);
            put(m, later, STEP_MEMORY, victim, between(m, 0, 1), 0, 0);
        } else if (once_in(m, 2)) {
            put(m, soon, STEP_HANDOVER, 0, 0, 0, 0);
        }
        put(m, lasts, STEP_SLOW, 0, 0, 0, 0);
        put(m, lasts, STEP_HEAL, 0, 0, 0, 0);
        put(m, lasts + 100, STEP_ADD, 0, 0, 0, 0);
        pass(m, lasts, lasts + 300);
    }
}

/* Roles change, the leader's too, and a fault at once hits the leader or the changed node. */
static void make_roles(struct maker *m)
{
    m->s->threshold = (unsigned)between(m, 1, 40);
    m->s->trailing = (unsigned)between(m, 1, 2 * m->s->threshold);
    m->s->think_us = (unsigned)between(m, 500, 20000);
    for (uint64_t n = between(m, 3, 9); n > 0; n--) {
        uint64_t id = once_in(m, 3) ? 0 : node(m), soon = between(m, 0, 8);
        uint64_t lasts = between(m, 50, 600);
        uint64_t slow = once_in(m, 2) ? between(m, 10000, 400000) : 0;
        delay_everything(m, 4000);
        put(m, 0, STEP_SLOW, node(m), slow, 0, 0);
        pass(m, 0, 50);
        put(m, 0, STEP_ROLE, id, once_in(m, 3) ? 1 : once_in(m, 2) ? 0 : 2, 0, 0);
        if (once_in(m, 3)) {
            put(m, soon, STEP_PARTITION, 1, 0, 0, 0);
        } else if (once_in(m, 2)) {
            put(m, soon, STEP_PARTITION, 1 | UINT64_C(1) << node(m), 0, 0, 0);
        }
        if (once_in(m, 2)) {
            put(m, soon, STEP_CRASH, once_in(m, 3) ? id : 0, SIM_CRASH_RANDOM, lasts, 0);
        }
        if (once_in(m, 2)) {
            uint64_t next = node(m), later = between(m, 20, 400);
            put(m, later, STEP_ROLE, next, once_in(m, 2) ? 1 : once_in(m, 2) ? 0 : 2, 0, 0);
        }
        if (once_in(m, 3)) {
            put(m, between(m, 0, lasts), STEP_MEMORY, once_in(m, 2) ? id : 0, between(m, 0, 1), 0,
                0);
        } else if (once_in(m, 2)) {
            put(m, soon, STEP_HANDOVER, 0, 0, 0, 0);
        }
        put(m, lasts, STEP_SLOW, 0, 0, 0, 0);
        put(m, lasts, STEP_HEAL, 0, 0, 0, 0);
        put(m, lasts + 100, STEP_ADD, 0, 0, 0, 0);
        pass(m, lasts, lasts + 300);
    }
}

/* A node's disk is corrupted, and a restart makes it read its log and snapshots. This hits only as
 * many nodes as the cluster can lose for good. */
static void make_rot(struct maker *m)
{
    m->s->threshold = (unsigned)between(m, 20, 120);
    m->s->trailing = (unsigned)between(m, 1, m->s->threshold);
    uint64_t victim = node(m);
    for (uint64_t n = between(m, 2, 5); n > 0; n--) {
        uint64_t chance = sim_random(&m->random), restart = between(m, 10, 200);
        if (m->s->nodes > 3 && once_in(m, 2)) {
            victim = victim < 3 ? 3 - victim : victim; /* Choose between two victims. */
        }
        put(m, 0, once_in(m, 5) ? STEP_UNREADABLE : STEP_ROT, victim, chance, 0, 0);
        put(m, 0, STEP_KILL, victim, restart, 0, 0);
        pass(m, 100, 700);
    }
}

/* A node applies an entry wrongly, and cannot notice. Writes are rare, so the wrong value stays. */
static void make_errs(struct maker *m)
{
    m->s->digests = (unsigned)between(m, 2, 4);
    m->s->think_us = (unsigned)between(m, 10000, 40000);
    m->s->threshold = (unsigned)between(m, 20, 100);
    m->s->trailing = m->s->threshold;
    for (uint64_t n = between(m, 3, 12); n > 0; n--) {
        uint64_t who = once_in(m, 3) ? 0 : node(m);
        uint64_t ends = once_in(m, 4) ? node(m) : 0, later = between(m, 0, 100);
        put(m, 0, STEP_MEMORY, who, 5, 0, 0);
        if (ends != 0) {
            uint64_t restart = between(m, 10, 400);
            put(m, later, STEP_KILL, ends, restart, 0, 0);
        }
        pass(m, 200, 500);
    }
}

/* One node after the other tries a build with other results, while nodes restart or are cut off. */
static void make_builds(struct maker *m)
{
    m->s->digests = (unsigned)between(m, 2, 24);
    m->s->think_us = (unsigned)between(m, 2000, 40000);
    m->s->threshold = (unsigned)between(m, 20, 100);
    m->s->trailing = (unsigned)between(m, 1, m->s->threshold);
    for (uint64_t n = between(m, 1, 3); n > 0; n--) {
        const uint64_t who = node(m);
        put(m, 0, STEP_OTHER_BUILD, who, 1, between(m, 10, 200), 0);
        for (uint64_t faults = between(m, 0, 3); faults > 0; faults--) {
            const uint64_t victim = node(m), lasts = between(m, 10, 400);
            pass(m, 50, 500);
            if (once_in(m, 2)) {
                put(m, 0, STEP_KILL, victim, lasts, 0, 0);
            } else {
                put(m, 0, STEP_PARTITION, UINT64_C(1) << victim, 0, 0, 0);
                put(m, lasts, STEP_HEAL, 0, 0, 0, 0);
            }
        }
        pass(m, 500, 1500);
        put(m, 0, STEP_OTHER_BUILD, who, 0, between(m, 10, 200), 0);
        pass(m, 1000, 2000);
    }
}

/* Node 1 leads. Node 2 is rolled back, its digest queries are lost, and it is sent a snapshot. Node
 * 3 falls behind or gets ahead, and node 1 dies. A new leader is possible only if probation ends,
 * whichever messages were lost or digests forgotten. */
static void make_probation(struct maker *m)
{
    vtime now = m->at + 50 * MS;
    m->s->threshold = (unsigned)between(m, 2, 25);
    m->s->trailing = (unsigned)between(m, 1, 5);
    m->at = MS;
    clock_of(m, 2, 0, 300000);
    clock_of(m, 3, 0, 300000);
    m->at = now;
    clock_of(m, 2, 0, 1000000);
    clock_of(m, 3, 0, 1000000);
    uint64_t alone = between(m, 0, 60), back = alone + between(m, 0, 500);
    uint64_t third = back + between(m, 0, 200), dies = third + between(m, 0, 150);
    put(m, 0, STEP_CUT, 2, 1, 0, 0);
    put(m, 0, STEP_CUT, 2, 3, 0, 0);
    put(m, 0, STEP_MEMORY, 2, between(m, 0, 3), 0, 0);
    put(m, alone, STEP_PARTITION, once_in(m, 4) ? 8 : 4, 0, 0, 0);
    put(m, back, STEP_NET, 2, 1, 5000, 0);
    put(m, back, STEP_HEAL, 0, 0, 0, 0);
    put(m, third, STEP_PARTITION, once_in(m, 4) ? 4 : 8, 0, 0, 0);
    put(m, dies, STEP_KILL, 1, 5000, 0, 0);
    put(m, dies + 1, STEP_HEAL, 0, 0, 0, 0);
    put(m, dies + 1, STEP_LEADER, 1500, 0, 0, 0);
    pass(m, dies + 1700, dies + 1700);
}

/* A node loses its directory, again and again, while other faults hit the leader or a peer. */
static void make_directories(struct maker *m)
{
    m->s->threshold = (unsigned)between(m, 5, 200);
    m->s->trailing = (unsigned)between(m, 1, m->s->threshold);
    uint64_t victim = node(m);
    delay_everything(m, 3000);
    for (uint64_t n = between(m, 1, 4); n > 0; n--) {
        uint64_t restart = between(m, 5, 200), soon = between(m, 0, 80),
                 lasts = between(m, 50, 500);
        uint64_t other = node(m), how = between(m, 0, 5);
        put(m, 0, STEP_EMPTY, victim, restart, 0, 0);
        if (how == 0) {
            put(m, restart + soon, STEP_KILL, 0, lasts, 0, 0);
        } else if (how == 1) {
            put(m, restart + soon, STEP_PARTITION, 1, 0, 0, 0);
            /* This may leave only the emptied node and one that has missed entries. */
        } else if (how == 2) {
            put(m, 0, STEP_PARTITION, UINT64_C(1) << other, 0, 0, 0);
            put(m, restart + soon, STEP_PARTITION, 1, 0, 0, 0);
        } else if (how == 3) {
            put(m, restart + soon, STEP_HANDOVER, 0, 0, 0, 0);
        } else if (how == 4) {
            put(m, restart + soon, STEP_CRASH, other, SIM_CRASH_RANDOM, lasts, 0);
        }
        put(m, restart + soon + lasts, STEP_HEAL, 0, 0, 0, 0);
        pass(m, restart + soon + lasts, restart + soon + lasts + 400);
    }
}

/* A write is on two of three nodes. One of them loses its directory or the end of its log, and the
 * other dies. The remaining nodes must not go on without the write. */
static void make_amnesia(struct maker *m)
{
    uint64_t away = node(m), victim = away % m->s->nodes + 1;
    uint64_t writes = between(m, 20, 120), restart = between(m, 1, 60),
             lasts = between(m, 300, 900);
    victim = once_in(m, 2) ? victim % m->s->nodes + 1 : victim;
    uint64_t chance = sim_random(&m->random), damage = between(m, 1, writes);
    put(m, 0, STEP_PARTITION, UINT64_C(1) << away, 0, 0, 0);
    put(m, writes, STEP_KILL, 0, lasts, 0, 0);
    if (once_in(m, 2)) {
        put(m, writes, STEP_EMPTY, victim, restart, 0, 0);
    } else {
        put(m, damage, STEP_ROT, victim, chance, 0, 0);
        put(m, writes, STEP_KILL, victim, 1, 0, 0);
        put(m, writes + 3, STEP_CUT_LOG, victim, restart, 0, 0);
    }
    put(m, writes, STEP_HEAL, 0, 0, 0, 0);
    pass(m, writes + lasts, writes + lasts + 500);
}

/* Node 1 leads and is isolated, and 2 and 3 elect a leader. Its follower loses its directory and
 * meets node 1, which knows nothing of the new term, while the new leader goes on. */
static void make_old_term(struct maker *m)
{
    vtime now = m->at;
    uint64_t victim = between(m, 2, 3), alone = between(m, 60, 130), restart = between(m, 1, 10);
    uint64_t lasts = between(m, 50, 300);
    m->at = MS;
    clock_of(m, 2, 0, 300000);
    clock_of(m, 3, 0, 300000);
    m->at = now;
    clock_of(m, 1, 0, 100000);
    clock_of(m, 2, 0, 4000000);
    clock_of(m, 3, 0, 4000000);
    put(m, 0, STEP_PARTITION, 2, 0, 0, 0);
    put(m, alone, STEP_EMPTY, victim, restart, 0, 0);
    put(m, alone, STEP_PARTITION, 2 | UINT64_C(1) << victim, 0, 0, 0);
    put(m, alone + lasts, STEP_HEAL, 0, 0, 0, 0);
    pass(m, alone + lasts, alone + lasts + 300);
}

/* A member gets the directory of another cluster that has the same terms. */
static void make_strangers(struct maker *m)
{
    uint64_t victim = node(m), without_id = between(m, 0, 1), restart = between(m, 5, 100);
    uint64_t other = victim % m->s->nodes + 1, soon = between(m, 0, 300),
             lasts = between(m, 50, 400);
    put(m, 0, STEP_FOREIGN, victim, without_id, restart, 0);
    put(m, restart + soon, STEP_PARTITION, UINT64_C(1) << other, 0, 0, 0);
    put(m, restart + soon + lasts, STEP_HEAL, 0, 0, 0, 0);
    pass(m, restart + soon + lasts, restart + soon + lasts + 400);
}

/* A majority loses its directories. The survivors must neither count as a cluster nor form one. */
static void make_lost(struct maker *m)
{
    uint64_t survivor = node(m), set = 0, restart = between(m, 5, 100);
    for (uint64_t id = 1; id <= m->s->nodes; id++) {
        set |= id != survivor ? UINT64_C(1) << id : 0;
    }
    put(m, 0, STEP_LOSE, set, restart, 0, 0);
    pass(m, 500, 1500);
}

/* Faults hit the bootstrap and the first election. A voter is then removed, or loses its directory.
 * The manual does not promise that a cluster survives that if a majority has founded it. */
static void make_founding(struct maker *m)
{
    m->at = 0;
    for (uint64_t n = between(m, 1, 5); n > 0; n--) {
        const uint64_t id = node(m), which = between(m, 0, 5);
        const uint64_t ms = once_in(m, 2) ? between(m, 0, 25) : between(m, 140, 330);
        const uint64_t lasts = between(m, 1, once_in(m, 2) ? 30 : 900);
        if (which < 2) {
            put(m, ms, STEP_KILL, id, lasts, 0, 0);
        } else if (which == 2) {
            put(m, ms, STEP_CRASH_AT, id, between(m, 1, 12), SIM_CRASH_RANDOM, lasts);
        } else if (which == 3) {
            put(m, ms, STEP_PAUSE, id, lasts, 0, 0);
        } else if (which == 4) {
            put(m, ms, STEP_PARTITION, UINT64_C(1) << id, 0, 0, 0);
            put(m, ms + lasts, STEP_HEAL, 0, 0, 0, 0);
        } else {
            for (uint64_t each = 1; each <= m->s->nodes; each++) {
                put(m, ms, STEP_PAUSE, each, 320, 0, 0); /* They all campaign when they wake. */
            }
        }
    }
    pass(m, 200, 900);
    if (once_in(m, 3)) {
        put(m, 0, STEP_KILL, 0, 20, 0, 0);
        pass(m, 100, 400);
    }
    const uint64_t id = node(m), restart = between(m, 5, 100), which = between(m, 0, 3);
    schedule_choose_options(m->s);
    m->s->setup.by_command = sim_fork(m->s->seed, 189) % 2 == 0;
    if (m->s->setup.founding != RGUARD_FOUNDING_MAJORITY) {
        put(m, 0,
            which < 2    ? STEP_EMPTY
            : which == 2 ? STEP_REMOVE
                         : STEP_EARLY,
            id, restart, 0, 0);
    }
    pass(m, 100, 400);
}

/* Nodes restart or are cut off, and leaders change, while a cluster without an id gets one. */
static void make_no_id(struct maker *m)
{
    const uint64_t behind = between(m, 0, 63), entries = between(m, 0, 12);
    m->at = 0;
    put(m, 0, STEP_NO_ID, behind, entries, 0, 0);
    pass(m, 10, 300);
    for (uint64_t n = between(m, 2, 8); n > 0; n--) {
        const uint64_t id = node(m), lasts = between(m, 10, 600);
        if (once_in(m, 3)) {
            put(m, 0, STEP_PARTITION, UINT64_C(1) << id, 0, 0, 0);
            put(m, lasts, STEP_HEAL, 0, 0, 0, 0);
        } else {
            put(m, 0, STEP_KILL, id, lasts, 0, 0);
        }
        if (once_in(m, 2)) {
            put(m, lasts, STEP_KILL, 0, lasts, 0, 0);
        }
        pass(m, lasts, lasts + 60);
    }
}

/* Every log is damaged, each in other records. No node can lead until they have repaired each
 * other. */
static void make_all_rot(struct maker *m)
{
    m->s->threshold = m->s->trailing = 100000;
    for (uint64_t id = 1; id <= m->s->nodes; id++) {
        uint64_t chance = between(m, 0, 1000), restart = between(m, 1, 300);
        put(m, 200, STEP_DAMAGE, id, DAMAGE_OWN_SHARE, chance, restart);
    }
    pass(m, 400, 700);
}

/* Entries fail again and again. @kinds is the bit set of their bugs. */
static void make_bugs(struct maker *m, unsigned kinds)
{
    m->s->threshold = (unsigned)between(m, 4, 150);
    m->s->trailing = (unsigned)between(m, 1, 2 * m->s->threshold);
    m->s->think_us = (unsigned)between(m, 3000, 30000);
    m->s->images = once_in(m, 4) ? 16 : 0;
    m->s->digests = once_in(m, 2) ? 24 : 0;
    m->s->end = m->at + between(m, 0, 600) * MS;
    schedule_bugs(m->s, kinds);
    m->at = m->s->end;
}

static void make_reject(struct maker *m)
{
    make_bugs(m, (1u << BUG_OVERRUN) - 1);
}

static void make_tolerate(struct maker *m)
{
    make_bugs(m, 1u << BUG_OVERRUN | 1u << BUG_DIFFERS);
}

static void make_any_bugs(struct maker *m)
{
    make_bugs(m, ~0u);
}

/* One node errs shortly before or after an entry that blocks all the others, so that they need its
 * state and cannot confirm it. In some seeds it errs again during its replay, or a node restarts. */
static void make_donor(struct maker *m)
{
    const uint64_t all = (UINT64_C(2) << m->s->nodes) - 2, policy = between(m, 0, 2);
    m->s->threshold = (unsigned)between(m, 4, 150);
    m->s->trailing = (unsigned)between(m, 1, 2 * m->s->threshold);
    /* Frequent writes overwrite the error before anybody asks for an unconfirmed state. */
    m->s->think_us = (unsigned)between(m, 2000, once_in(m, 2) ? 30000 : 600000);
    m->s->images = once_in(m, 4) ? 16 : 0;
    m->s->digests = once_in(m, 3) ? 24 : 256;
    schedule_add(m->s, &(struct step){0, STEP_REPEAT, {once_in(m, 2), policy, once_in(m, 2)}});
    if (once_in(m, 2)) {
        schedule_add(m->s, &(struct step){0, STEP_REMEMBER, {UINT64_C(8) << between(m, 0, 3)}});
    }
    pass(m, 0, 400);
    const uint64_t donor = once_in(m, 3) ? node(m) : 0,
                   errs = between(m, 0, once_in(m, 2) ? 80 : 400);
    put(m, 40, STEP_BUG, donor == 0 ? all | 1 : all ^ UINT64_C(1) << donor,
        between(m, 0, BUG_OVERRUN - 1), 0, 0);
    put(m, errs, STEP_MEMORY, donor, 5, 0, 0);
    for (uint64_t n = between(m, 0, 3); n > 0; n--) {
        const uint64_t id = node(m), later = between(m, 40, 1200), lasts = between(m, 5, 400);
        if (once_in(m, 2)) {
            put(m, later, STEP_MEMORY, id, 5, 0, 0);
        } else {
            put(m, later, STEP_CRASH, id, SIM_CRASH_RANDOM, lasts, 0);
        }
    }
    pass(m, 400, 1200);
}

/* The ordinary schedule of the seed gets bugs, unless it has some. */
static void make_bugs_and_all(struct maker *m)
{
    schedule_generate(m->s, m->s->seed, m->s->nodes, true);
    if (!schedule_has(m->s, STEP_REPEAT)) {
        schedule_bugs(m->s, ~0u);
    }
    m->at = m->s->end;
}

/* The ordinary schedule of the seed gets slow applies, and in every other seed bugs too. */
static void make_slow_applies(struct maker *m)
{
    if (once_in(m, 2)) {
        make_bugs_and_all(m);
    } else {
        schedule_generate(m->s, m->s->seed, m->s->nodes, true);
    }
    for (uint64_t n = between(m, 1, 6); n > 0; n--) {
        const uint64_t nodes = once_in(m, 3) ? between(m, 0, 255) : 255;
        const uint64_t ms = between(m, 1, once_in(m, 2) ? 30 : 400);
        m->at = between(m, 0, m->s->end);
        put(m, 0, STEP_SLOW_APPLY, nodes, ms, between(m, 1, 600 / ms), 0);
    }
    m->at = m->s->end;
}

/* The seeds take turns among all faults, bugs that repeat, both, and slow applies. */
static void make_submit(struct maker *m)
{
    const uint64_t turn = m->s->seed % 4;
    if (turn == 0) {
        schedule_generate(m->s, m->s->seed, m->s->nodes, true);
        m->at = m->s->end;
    } else {
        (turn == 1 ? make_any_bugs : turn == 2 ? make_bugs_and_all : make_slow_applies)(m);
    }
    if (!schedule_has(m->s, STEP_SUBMIT)) {
        schedule_add(m->s, &(struct step){.kind = STEP_SUBMIT});
    }
}

/* Links are slow, and lose, repeat and reorder frames, so rounds and queries overlap. Now and then a
 * leader is cut off or hands over, or a node pauses. */
static void make_reads(struct maker *m)
{
    if (!once_in(m, 4)) {
        schedule_add(m->s, &(struct step){.kind = STEP_SUBMIT});
    }
    const uint64_t drop = between(m, 0, 300), repeat = between(m, 0, 1000),
                   reorder = between(m, 0, 2000), us = between(m, 4000, 20000);
    schedule_add(m->s, &(struct step){m->at, STEP_NET, {0, 0, drop, repeat, reorder, 0, us}});
    for (uint64_t n = between(m, 2, 5); n > 0; n--) {
        const uint64_t which = between(m, 0, 2), id = node(m), lasts = between(m, 200, 500);
        pass(m, 300, 900);
        if (which == 0) {
            put(m, 0, STEP_PARTITION, 1, 0, 0, 0);
            put(m, lasts, STEP_HEAL, 0, 0, 0, 0);
        } else if (which == 1) {
            put(m, 0, STEP_HANDOVER, 0, 0, 0, 0);
        } else {
            put(m, 0, STEP_PAUSE, id, lasts, 0, 0);
        }
        pass(m, lasts, lasts);
    }
}

/* Two members commit entries without the third. One of them returns on an older copy, and meets only the third. */
static void make_old_copy(struct maker *m)
{
    const uint64_t copied = node(m), absent = copied % 3 + 1, witness = absent % 3 + 1;
    const uint64_t writes = between(m, 300, 900), away = between(m, 300, 1200);
    put(m, 0, STEP_COPY, copied, 0, 0, 0);
    put(m, between(m, 0, 50), STEP_STOP, absent, writes, 0, 0);
    pass(m, writes, writes);
    put(m, 0, once_in(m, 2) ? STEP_PAUSE : STEP_KILL, witness, away, 0, 0);
    put(m, 0, STEP_PUT_BACK, copied, BOTH_VOLUMES, between(m, 10, 100), 0);
    pass(m, away + 100, away + 300);
    put(m, 0, STEP_KILL, witness, between(m, 10, 100), 0, 0);
}

static const struct profile
{
    const char *name, *what;
    void (*make)(struct maker *m);
    unsigned most_nodes;
} profiles[] = {
    {"append", "the leader's disk refuses a write (D1)", make_append, 5},
    {"follower", "a follower's disk refuses a write (D2)", make_follower, 5},
    {"failover", "the leader dies, everything else is well (D8)", make_failover, 3},
    {"figure8", "leaders of several terms, each with one follower (D11)", make_figure8, 3},
    {"leftovers", "a leader that was alone follows the next one (D13)", make_leftovers, 3},
    {"transfer", "planned handovers while others want to lead (D14)", make_transfer, 3},
    {"handover", "handovers while one node is heard late (D14)", make_handover, 3},
    {"members", "a configuration that is never committed (D15)", make_members, 5},
    {"early", "a new leader changes the configuration at once (D20)", make_early, 3},
    {"churn", "members come and go (D15, D23 to D25)", make_churn, 5},
    {"roles", "voters become standbys and spares, the leader itself too (D17)", make_roles, 5},
    {"errs", "wrong results, which only the others can notice", make_errs, 5},
    {"builds", "a build that computes other results than the majority's", make_builds, 5},
    {"probation", "a replica on probation, and the leader dies", make_probation, 3},
    {"rot", "a disk that rots, and is read", make_rot, 5},
    {"all_rot", "all logs are damaged, in different records", make_all_rot, 5},
    {"directories", "a member's directory is lost", make_directories, 5},
    {"amnesia", "one of two that have a write forgets it, the other one ends", make_amnesia, 3},
    {"old_term", "a member forgets the term, and meets its old leader", make_old_term, 3},
    {"old_copy", "a member returns on an old copy, and elects a leader that lacks writes",
     make_old_copy, 3},
    {"strangers", "a member has another cluster's directory", make_strangers, 5},
    {"lost", "a majority has lost its directories", make_lost, 5},
    {"founding", "nodes miss the founding or the first election", make_founding, 5},
    {"no_id", "the directories have no cluster id, and get one under faults", make_no_id, 5},
    {"reject", "entries keep failing, and no mitigation helps", make_reject, 5},
    {"tolerate", "entries need a mitigation, and their results may differ", make_tolerate, 5},
    {"bugs", "bugs of both kinds", make_any_bugs, 5},
    {"donor", "the only replica that gets past an entry is wrong", make_donor, 5},
    {"bugs_all", "bugs of both kinds among all other faults", make_bugs_and_all, 5},
    {"slow", "slow applies among all other faults", make_slow_applies, 5},
    {"submit", "clients submit to any node, which forwards and retries", make_submit, 5},
    {"reads", "rounds of reads overlap on slow and unreliable links", make_reads, 5},
};
#define PROFILES (sizeof profiles / sizeof profiles[0])

void profile_list(FILE *to)
{
    fprintf(to, "%-12s%s\n", "arenas", "every fault, on the engine of rguard-kv");
    for (size_t i = 0; i < PROFILES; i++) {
        fprintf(to, "%-12s%s\n", profiles[i].name, profiles[i].what);
    }
}

int schedule_profile(struct schedule *s, const char *profile, uint64_t seed, unsigned nodes)
{
    struct maker m = {.s = s, .random = sim_fork(seed, 2), .at = 350 * MS};
    memset(s, 0, sizeof *s);
    if (strcmp(profile, "arenas") == 0) {
        schedule_generate(s, seed, nodes, true);
        return 0;
    }
    for (size_t i = 0; i < PROFILES; i++) {
        if (strcmp(profiles[i].name, profile) != 0) {
            continue;
        }
        s->seed = seed;
        s->nodes = nodes != 0 ? nodes : profiles[i].most_nodes > 3 && once_in(&m, 3) ? 5 : 3;
        s->threshold = 1000;
        s->trailing = 1000;
        s->think_us = (unsigned)between(&m, 500, 6000);
        m.at += between(&m, 0, 100 * 1000) * US;
        profiles[i].make(&m);
        s->end = m.at + 200 * MS;
        schedule_choose_options(s);
        schedule_sort(s);
        return 0;
    }
    return -1;
}
