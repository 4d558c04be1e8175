/* SPDX-License-Identifier: Apache-2.0 */
/* The general generator draws a setup, faults and trials from a seed. None of them aims at a defect.
 *
 * A setup starts from the options of rguard_main(). Half of the setups change
 * none, and have three or five voters: they are on the default path. The others draw how likely an option
 * is to be changed. Each seed also draws which families of fault it has (swarm testing). Times are
 * multiples of the election timeout.
 *
 * One seed in eight runs the engine of rguard-kv instead, which alone has arenas and mitigations.
 *
 * @source Groce, Zhang, Eide, Chen, Regehr: Swarm Testing (2012) */
#include "tests/sim/sim.h"

#include <limits.h>
#include <string.h>
#include <sys/param.h>

/* A short disk quarters the log's budget. Where a save costs an election, that quarter must hold more than the entries
 * which begin two terms, or each save would make the next one due. A real one holds a thousand blocks. */
#define LEAST_SMALL_BUDGET (24 * BLOCK_BYTES)
/* This budget is more than most small disks have left. */
#define LARGE_BUDGET (16 * SIM_SEGMENT_BYTES)

/* This bit set has the nodes from 1 to MAX_NODES. */
#define ALL_MEMBERS ((2u << MAX_NODES) - 2)

struct maker
{
    struct schedule *s;
    uint64_t random;
    unsigned percent; /* Each option is changed with this chance, which is 0 on the default path. */
    uint64_t ms;      /* This is the election timeout. */
};

static unsigned below(struct maker *m, uint64_t n)
{
    return (unsigned)sim_below(&m->random, n);
}

static bool one_in(struct maker *m, unsigned n)
{
    return below(m, n) == 0;
}

static bool is_set(struct maker *m)
{
    return below(m, 100) < m->percent;
}

/* Returns true one time in @n, for a change of an option, and never on the default path. */
static bool deviates(struct maker *m, unsigned n)
{
    return one_in(m, n) && m->percent != 0;
}

/* Returns a number from @least to @most, with about equal chances for each power of two. */
static unsigned spread(struct maker *m, uint64_t least, uint64_t most)
{
    unsigned doublings = 0;
    while (least << (doublings + 1) <= most) {
        doublings++;
    }
    const uint64_t from = MAX(least, 1) << below(m, doublings + 1);
    return (unsigned)(from + below(m, MIN(from, most - from + 1)));
}

/* Returns a number as spread() does if the option is set, and otherwise 0. */
static unsigned maybe(struct maker *m, uint64_t least, uint64_t most)
{
    return is_set(m) ? spread(m, least, most) : 0;
}

static void put(struct maker *m, vtime at, enum step_kind kind, uint64_t a, uint64_t b, uint64_t c)
{
    schedule_add(m->s, &(struct step){at, kind, {a, b, c, sim_random(&m->random) >> 48}});
    m->s->steps[m->s->n - 1].arg[3] *= kind == STEP_WRONG;
}

/* Returns a time in the fault phase by which the cluster has probably been founded. */
static vtime some_time(struct maker *m)
{
    const vtime first = 3 * m->ms * MS;
    return first + sim_below(&m->random, m->s->end - first);
}

static uint64_t any_node(struct maker *m)
{
    return 1 + below(m, m->s->nodes);
}

/* Returns a node, or 0 for whichever leads when the step runs. */
static uint64_t some_node(struct maker *m)
{
    return one_in(m, 3) ? 0 : any_node(m);
}

/* ---- the setup ------------------------------------------------------------------------------- */

static void draw_engine(struct maker *m, struct setup *s)
{
    static const enum saves ways[] = {SAVES_BUFFER, SAVES_BUFFER, SAVES_BUFFER, SAVES_STREAM,
                                      SAVES_STREAM, SAVES_FILES,  SAVES_FILES,  SAVES_FILES,
                                      SAVES_FILES,  SAVES_SLICES};
    s->saves = ways[below(m, sizeof ways / sizeof ways[0])];
    const bool files = s->saves == SAVES_FILES;
    s->loads = !files && below(m, 4) < (s->saves == SAVES_STREAM ? 3u : 1u);
    s->on_disk = below(m, 4) < (files ? 3u : 1u);
    s->immutable = files && !one_in(m, 5);
    s->link_alone = s->immutable && one_in(m, 2);
    s->two_volumes = files && one_in(m, 8);
    s->renames = files && one_in(m, 2);
    s->prepares = (files || s->saves == SAVES_STREAM) && one_in(m, 2);
    s->flush_every = files || s->on_disk ? spread(m, 1, 32) : 0;
    s->merge_every = s->flush_every != 0 && one_in(m, 2) ? spread(m, 1, 8) : 0;
    s->checksums = below(m, 4) < (s->on_disk ? 3u : 1u);
    s->commit_fails = s->checksums && s->on_disk && one_in(m, 2);
    s->reports = s->checksums && s->on_disk && sim_fork(m->s->seed, 70) % 4 != 0;
    s->verified_later = s->checksums && s->immutable && sim_fork(m->s->seed, 71) % 2 != 0;
    s->history = files && s->checksums && sim_fork(m->s->seed, 177) % 3 == 0;
    s->silent = s->on_disk && sim_fork(m->s->seed, 181) % 2 != 0;
    s->loses_every =
        sim_fork(m->s->seed, 182) % 8 == 0 ? 2 + (unsigned)(sim_fork(m->s->seed, 183) % 20) : 0;
    s->no_digest = one_in(m, 8);
    s->checks_snapshots = one_in(m, 3);
    s->load_hooks = one_in(m, 8);
    s->unverified = one_in(m, 8);
    s->rolls_back = one_in(m, 8);
    s->prefetches = one_in(m, 8);
    s->concurrent = (s->on_disk || s->rolls_back) && sim_fork(m->s->seed, 72) % 2 != 0;
    s->version = one_in(m, 8) ? spread(m, 1, 3) : 0;
}

static void draw_options(struct maker *m, struct setup *s)
{
    s->proposes = is_set(m);
    s->meanwhile = s->proposes && one_in(m, 2);
    s->own_raft = is_set(m);
    s->callbacks = !is_set(m);
    s->heartbeats = maybe(m, 2, 14);
    s->policy = is_set(m) ? 1 + below(m, POLICY_ABORT) : POLICY_RESTART;
    s->stops = is_set(m);
    s->no_notice = is_set(m) && one_in(m, 3);
    s->no_repair = is_set(m) && one_in(m, 3);
    s->torn_wait = is_set(m);
    s->no_scrub = is_set(m) && one_in(m, 2);
    /* A step of the scrub, of 256 KiB, then takes up to eight election timeouts. */
    s->scrub_kb = maybe(m, 32000 / m->ms, 256000 / m->ms);
    s->stall_ms = maybe(m, m->ms / 10, m->ms / 2);
    s->founding = is_set(m) ? 1 + below(m, RGUARD_FOUNDING_MAJORITY) : 0;
    s->listen_ms = maybe(m, m->ms / 8, m->ms);
    s->inflight_kb = maybe(m, 1, 64);
    s->entry_kb = maybe(m, 1, 64);
    if (deviates(m, 2) && one_in(m, 4) && s->founding == RGUARD_FOUNDING_AUTO) {
        s->founding = RGUARD_FOUNDING_MAJORITY;
    }
    m->s->digests = !is_set(m) ? 0 : one_in(m, 4) ? UINT_MAX : spread(m, 8, 64);
}

/* A transfer takes up to twelve election timeouts, on a slow link or at a rate that is set. */
static void draw_costs(struct maker *m, struct setup *s)
{
    s->cold_bytes = spread(m, 32, one_in(m, 2) ? 2000 : 12000);
    s->apply_us = spread(m, m->ms, one_in(m, 2) ? 4 * m->ms : 64 * m->ms);
    s->save_ms = spread(m, MAX(m->ms / 128, 1), one_in(m, 4) ? 2 * m->ms : m->ms / 3);
    s->load_ms = spread(m, MAX(m->ms / 128, 1), one_in(m, 4) ? 3 * m->ms : m->ms / 3);
    s->load = below(m, 51);
    const uint64_t least_kb = MAX(cost_state_bytes(s->cold_bytes) / (12 * m->ms), 1);
    s->transfer_kb = maybe(m, least_kb, 8 * least_kb);
    /* The largest entry crosses a link in an election timeout. */
    const uint64_t link_kb = MAX(least_kb, VALUE_BYTES / m->ms);
    s->link_kb = one_in(m, 3) ? spread(m, link_kb, 16 * link_kb) : 0;
    m->s->threshold = maybe(m, 16, 256);
    m->s->trailing = m->s->threshold != 0 ? 4 + below(m, m->s->threshold) : spread(m, 8, 256);
    m->s->memory = one_in(m, 2) ? spread(m, 384, 24000) : 0;
}

static void draw_setup(struct maker *m, unsigned nodes)
{
    static const unsigned voters[] = {1, 1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5, 6, 7};
    static const unsigned percents[] = {2, 4, 8, 16, 40, 40};
    struct schedule *s = m->s;
    m->percent = one_in(m, 2) ? 0 : percents[below(m, sizeof percents / sizeof percents[0])];
    const unsigned drawn = m->percent != 0 ? voters[below(m, sizeof voters / sizeof voters[0])]
                           : one_in(m, 5)  ? 5
                                           : 3;
    s->nodes = nodes != 0 ? nodes : drawn;
    s->setup.is_drawn = true;
    s->setup.election_ms = maybe(m, 150, 600);
    m->ms = setup_election_ms(&s->setup);
    draw_engine(m, &s->setup);
    draw_options(m, &s->setup);
    draw_costs(m, &s->setup);
    s->think_us = (unsigned)(CLIENTS * cost_gap(s) / US) >> below(m, 3);
    if (!deviates(m, 3) && !s->setup.no_notice) {
        put(m, 0, STEP_WATCH, 0, 0, 0);
    }
    for (unsigned left = deviates(m, 3) ? 1 + maybe(m, 1, s->nodes) : 0; left > 0; left--) {
        const uint64_t id = any_node(m);
        put(m, 0, STEP_PRIORITY, id, RGUARD_MAX_PRIORITY + left, 0);
    }
}

/* ---- faults of processes, disks, the network and the membership ------------------------------ */

enum family { UNUSED, PROCESSES, NETWORK, DISKS, LOSSES, MEMBERS, RAW_MEMBERS, MEMORY, FAMILIES };

/* Each row gives the family of a step of sim_generator.c, and the argument that is a time, from 1. */
static const struct
{
    enum family family;
    unsigned time;
} borrowed[STEP_KINDS] = {[STEP_CRASH] = {PROCESSES, 3},    [STEP_CRASH_AT] = {PROCESSES, 4},
                          [STEP_KILL] = {PROCESSES, 2},     [STEP_STOP] = {PROCESSES, 2},
                          [STEP_PAUSE] = {PROCESSES, 2},    [STEP_HANG] = {PROCESSES, 2},
                          [STEP_RATE] = {PROCESSES, 0},     [STEP_CUT] = {NETWORK, 0},
                          [STEP_HEAL] = {NETWORK, 0},       [STEP_PARTITION] = {NETWORK, 0},
                          [STEP_NET] = {NETWORK, 7},        [STEP_RESET] = {NETWORK, 3},
                          [STEP_FORGE] = {NETWORK, 0},      [STEP_SLOW] = {DISKS, 2},
                          [STEP_BLOCK] = {DISKS, 2},        [STEP_DISK] = {DISKS, 0},
                          [STEP_FULL] = {DISKS, 0},         [STEP_LACK] = {DISKS, 0},
                          [STEP_STALE] = {DISKS, 0},        [STEP_ROT] = {LOSSES, 0},
                          [STEP_UNREADABLE] = {LOSSES, 0},  [STEP_DAMAGE] = {LOSSES, 4},
                          [STEP_EMPTY] = {LOSSES, 2},       [STEP_RESYNC] = {LOSSES, 0},
                          [STEP_HANDOVER] = {MEMBERS, 0},   [STEP_MEMBER] = {MEMBERS, 0},
                          [STEP_REMOVE] = {RAW_MEMBERS, 0}, [STEP_ADD] = {RAW_MEMBERS, 0},
                          [STEP_EARLY] = {RAW_MEMBERS, 0},  [STEP_MEMORY] = {MEMORY, 0}};

static uint64_t scaled(const struct maker *m, uint64_t time)
{
    return time * m->ms / ELECTION_MS;
}

/* Adds the step @x, which was drawn for an election timeout of ELECTION_MS. */
static void borrow(struct maker *m, struct step x)
{
    x.at = scaled(m, x.at) / US * US;
    if (borrowed[x.kind].time != 0) {
        uint64_t *time = &x.arg[borrowed[x.kind].time - 1];
        *time = scaled(m, *time);
    }
    if (x.kind == STEP_MEMORY) {
        x = (struct step){x.at, STEP_FINDING, {x.arg[0], x.arg[1] % (FINDING_BY_SWEEP + 1)}};
    }
    /* The manual demands checksums of an engine whose files a disk may damage silently. */
    const bool is_silent = x.kind == STEP_DISK && x.arg[2] >= SIM_LOST;
    m->s->setup.checksums |= is_silent && m->s->setup.flush_every != 0;
    schedule_add(m->s, &x);
}

static void draw_faults(struct maker *m)
{
    struct schedule all;
    bool has[FAMILIES];
    const unsigned density = below(m, 5);
    for (unsigned family = 0; family < FAMILIES; family++) {
        has[family] = below(m, 4) < density && family != UNUSED;
    }
    schedule_generate(&all, m->s->seed, m->s->nodes, true);
    has[RAW_MEMBERS] = has[RAW_MEMBERS] && m->s->setup.own_raft;
    has[LOSSES] = has[LOSSES] && (!all.beyond || m->s->nodes == 1);
    m->s->end = scaled(m, all.end) / MS * MS;
    for (const struct step *x = all.steps; x < all.steps + all.n; x++) {
        if (has[borrowed[x->kind].family]) {
            borrow(m, *x);
        }
    }
    schedule_free(&all);
}

/* Entries keep failing on some replicas or on all, and no mitigation helps. */
static void draw_bugs(struct maker *m)
{
    static const enum bug_kind kinds[] = {BUG_ERROR, BUG_TIMEOUT, BUG_FATAL};
    const uint64_t rejects = m->percent != 0 ? below(m, REPEATS) : REPEAT_DEFAULT;
    const uint64_t sessions = below(m, 2), mode = below(m, 3);
    put(m, 0, STEP_REPEAT, rejects, 0, sessions);
    put(m, 0, STEP_OPERATOR, mode, m->ms / 2, 0);
    for (unsigned left = 1 + below(m, 2); left > 0; left--) {
        const uint64_t nodes = one_in(m, 2) ? ALL_MEMBERS : below(m, 256);
        const uint64_t kind = kinds[below(m, sizeof kinds / sizeof kinds[0])];
        put(m, some_time(m), STEP_BUG, nodes, kind, 0);
    }
}

/* ---- faults of the state, the operator, and faults that last --------------------------------- */

/* The victim is often restarted later, so that it loads what it has saved. */
static void draw_damage(struct maker *m)
{
    const uint64_t victim = some_node(m);
    for (unsigned left = 1 + one_in(m, 4); left > 0; left--) {
        const vtime at = some_time(m);
        const unsigned which = below(m, m->s->setup.flush_every != 0 ? 10 : 5);
        const uint64_t chance = below(m, 1 << 20), more = one_in(m, 4) ? below(m, 3) : 0;
        if (which < 3) {
            put(m, at, STEP_FLIP_VALUE, victim, chance, 0);
        } else if (which < 5) {
            put(m, at, STEP_WRONG, victim, which == 3 ? WRONG_LOAD : WRONG_SAVE, more);
        } else {
            put(m, at, STEP_ROT_TABLE, victim, which >= 7 && m->s->setup.immutable, chance);
        }
        if (one_in(m, 2)) {
            put(m, at + sim_below(&m->random, m->s->end - at), STEP_STOP, victim, m->ms / 4, 0);
        }
    }
}

/* Adds a step of @kind for one node, with one more argument, @percent times in a hundred. */
static void sometimes(struct maker *m, unsigned percent, enum step_kind kind, uint64_t arg)
{
    if (below(m, 100) < percent) {
        const vtime at = some_time(m);
        put(m, at, kind, some_node(m), arg, 0);
    }
}

static void draw_typo(struct maker *m, uint64_t id, enum typo typo)
{
    put(m, 0, STEP_MISTYPE, id, typo, 0);
    put(m, some_time(m), STEP_CORRECT, id, 0, 0);
}

/* A second member suffers what one has, or two founders get lists that are too short, and equally long. */
static void draw_second_victim(struct maker *m)
{
    struct schedule *s = m->s;
    const bool has_damage = schedule_has(s, STEP_FLIP_VALUE) || schedule_has(s, STEP_WRONG) ||
                            schedule_has(s, STEP_ROT_TABLE);
    if (has_damage && s->nodes > 1 && one_in(m, 4)) {
        s->setup.more_victims = 1;
        draw_damage(m);
    }
    const bool has_typo = schedule_has(s, STEP_MISTYPE);
    if (s->nodes > 2 && one_in(m, has_typo ? 3 : s->nodes == 3 ? 40 : 8)) {
        s->setup.founding =
            !has_typo && deviates(m, 2) ? RGUARD_FOUNDING_MAJORITY : s->setup.founding;
        for (unsigned left = has_typo ? 1 : 2; left > 0; left--) {
            const uint64_t id = any_node(m);
            draw_typo(m, id, has_typo ? 1 + below(m, TYPO_OWN_PORT) : TYPO_SHORT_LIST);
        }
    }
}

static void draw_operator(struct maker *m)
{
    if (one_in(m, 24) && m->s->nodes > 1) {
        const uint64_t id = any_node(m);
        draw_typo(m, id, 1 + below(m, TYPO_OWN_PORT));
    }
    if (one_in(m, 8)) {
        put(m, some_time(m), STEP_RESTART_ALL, 0, 0, 0);
    }
    sometimes(m, 10, STEP_REPLACE, 0);
    for (unsigned left = below(m, 4); left > 0; left--) {
        put(m, some_time(m), STEP_PROBE, 0, 0, 0);
    }
    for (unsigned left = one_in(m, 2) ? below(m, 8) : 0; left > 0; left--) {
        sometimes(m, 100, one_in(m, 3) ? STEP_INSPECT : STEP_SNAPSHOT, 0);
    }
    if (m->s->setup.saves == SAVES_FILES && one_in(m, 3)) {
        const vtime at = some_time(m), lasts = below(m, 8 * m->ms) * MS;
        const uint64_t id = any_node(m);
        put(m, at, STEP_EXDEV, id, 1, 0);
        put(m, MIN(at + lasts, m->s->end), STEP_EXDEV, id, 0, 0);
    }
    if (one_in(m, 8)) {
        put(m, some_time(m), STEP_RESIZE, 0, 0, 0);
    }
    if (m->s->threshold == 0 && one_in(m, 10)) {
        if (cost_blocking_save(m->s) > m->ms * MS) {
            m->s->trailing = MAX(m->s->trailing, LEAST_SMALL_BUDGET / 512);
        }
        put(m, m->s->end - MS, STEP_SMALL_DISKS, below(m, SIM_SEGMENT_BYTES), 0, 0);
    }
}

/* At most a minority gets a fault for good. */
static void draw_lasting(struct maker *m)
{
    for (unsigned left = one_in(m, 2) ? 0 : below(m, (m->s->nodes + 1) / 2 + 1); left > 0; left--) {
        const unsigned which = below(m, 3);
        const uint64_t other = any_node(m), lag = spread(m, 160, 480);
        if (left <= (m->s->nodes - 1) / 2) {
            sometimes(m, 100,
                      which == 0   ? STEP_LOST
                      : which == 1 ? STEP_SEVER
                                   : STEP_LAG,
                      which == 0   ? 0
                      : which == 1 ? other
                                   : lag);
        }
    }
}

static void draw_trials(struct maker *m)
{
    for (unsigned left = 1 + below(m, 2); left > 0; left--) {
        const unsigned which = below(m, 10);
        const uint64_t node = some_node(m), timeouts = spread(m, 4, one_in(m, 4) ? 128 : 16);
        if (which < 3) {
            put(m, 0, STEP_THEN_REST, timeouts, 0, 0);
        } else if (which < 5) {
            put(m, 0, STEP_THEN_KILL, 0, 0, 0);
        } else if (which < 8) {
            put(m, 0, STEP_THEN_AWAY, node, timeouts / 2, which == 7);
        } else {
            put(m, 0, which == 8 ? STEP_THEN_REPLACE : STEP_THEN_RESTART, which == 8 ? node : 0, 0,
                0);
        }
    }
}

/* ---- bugs that all members share, and loads near the capacity -------------------------------- */

/* A member loads after a restart, and after it has been slow or away. */
static void draw_load_bug(struct maker *m, vtime at)
{
    const uint64_t bug = LOAD_REFUSES + below(m, LOAD_ERRS), key = below(m, MOST_KEYS);
    const uint64_t lasts = bug == LOAD_ERRS && one_in(m, 2) ? spread(m, m->ms, 8 * m->ms) : 0;
    const bool restarts_all = one_in(m, 2);
    put(m, at, STEP_LOAD_BUG, bug, key, lasts);
    for (uint64_t id = 1; id <= m->s->nodes; id++) {
        if (restarts_all || one_in(m, 3)) {
            put(m, restarts_all ? at : some_time(m), STEP_KILL, id, m->ms / 10, 0);
        }
    }
    m->s->end += one_in(m, 3) ? spread(m, 8, 48) * m->ms * MS : 0;
}

/* Some members cannot keep up for a while, and another may be stopped meanwhile. */
static void draw_slow_members(struct maker *m)
{
    const vtime at = some_time(m), lasts = spread(m, 6000, 24000) * MS;
    m->s->end = MAX(m->s->end, at + lasts) / MS * MS + MS;
    for (unsigned left = one_in(m, 2) ? 1 : 1 + below(m, m->s->nodes); left > 0; left--) {
        const uint64_t id = any_node(m);
        put(m, at, STEP_LAG, id, spread(m, 300, 1000), 0);
        put(m, at + lasts, STEP_LAG, id, 0, 0);
    }
    if (one_in(m, 2)) {
        const vtime stops = at + sim_below(&m->random, lasts / 2);
        put(m, stops, STEP_STOP, any_node(m), lasts / MS, 0);
    }
}

/* Some commands crash each member that tries them, and the default of options.on_repeat decides what follows. */
static void draw_deadly_commands(struct maker *m)
{
    put(m, 0, STEP_REPEAT, REPEAT_DEFAULT, 0, 0);
    for (unsigned left = spread(m, 1, 3); left > 0; left--) {
        put(m, some_time(m), STEP_BUG, ALL_MEMBERS, BUG_FATAL, 0);
    }
}

static void draw_shared_bug(struct maker *m)
{
    const vtime at = some_time(m);
    const unsigned which = below(m, 10), count = 1 + below(m, 4), key = below(m, KEYS);
    if (which < 4) {
        draw_load_bug(m, at);
    } else if (which < 7) {
        const bool is_slow = which == 6 && !m->s->setup.stops;
        const uint64_t pause = spread(m, one_in(m, 2) ? 1 : m->ms / 4, 2 * m->ms);
        put(m, at, STEP_BAD_REQUEST, is_slow, count, pause);
        /* The client gets to the first member again before the faults end. */
        m->s->end = MAX(m->s->end, (at / MS + 1 + m->s->nodes * pause) * MS);
    } else if (which == 7) {
        put(m, at, STEP_DEADLY_QUERIES, spread(m, 1, 16), 0, 0);
    } else if (!m->s->setup.stops) {
        const uint64_t how = MISUSE_SAMPLED + below(m, MISUSE_SKIPS);
        put(m, at, STEP_MISUSE, how, below(m, FINDING_IN_QUERY + 1), key);
    }
    if (one_in(m, 3)) {
        put(m, at + sim_below(&m->random, m->s->end - at), STEP_DEPLOY, 0, 0, 0);
    }
}

/* A command may fail in only some of its tries, as a race would, even after it has been applied. Or it
 * is the first of several. */
static void vary_bugs(struct maker *m)
{
    for (size_t i = m->s->n; i-- > 0;) {
        struct step *x = &m->s->steps[i];
        if (x->kind == STEP_BUG && one_in(m, 2)) {
            x->arg[2] = 20 + below(m, 50);
            x->arg[3] = one_in(m, 2) ? 1 + below(m, 4) : 0;
            const struct step bug = *x;
            for (uint64_t id = 1; bug.arg[3] != 0 && id <= m->s->nodes; id++) {
                put(m, bug.at, STEP_KILL, id, m->ms / 10, 0);
            }
        } else if (x->kind == STEP_BUG && one_in(m, 3)) {
            put(m, x->at, STEP_BUG, x->arg[0], x->arg[1], 0);
        }
    }
}

/* A disk often fills up while its member recovers from damage, or while a snapshot is due. */
static void draw_full_disk(struct maker *m)
{
    for (size_t i = m->s->n; i-- > 0;) {
        const struct step x = m->s->steps[i];
        if ((x.kind == STEP_ROT_TABLE || x.kind == STEP_FLIP_VALUE) && x.arg[0] != 0 &&
            one_in(m, m->s->setup.on_disk ? 2 : 4)) {
            put(m, x.at, STEP_FULL, x.arg[0], 1, 0);
        }
    }
    if (m->s->setup.needs_space && one_in(m, 2)) {
        const uint64_t id = any_node(m), state = cost_state_bytes(m->s->setup.cold_bytes);
        const vtime at = some_time(m);
        put(m, at, STEP_FULL, id, state / 4 + below(m, 2 * state), 0);
        put(m, at, STEP_SNAPSHOT, id, 0, 0);
    }
}

static void draw_shared(struct maker *m)
{
    struct setup *s = &m->s->setup;
    s->asserts = !s->checksums && one_in(m, 3);
    s->needs_space = s->on_disk && one_in(m, 3);
    vary_bugs(m);
    draw_full_disk(m);
    if (!schedule_has(m->s, STEP_BUG) && one_in(m, 4)) {
        draw_shared_bug(m);
    } else if (!schedule_has(m->s, STEP_BUG) && !s->stops && one_in(m, 8)) {
        draw_deadly_commands(m);
    }
    const bool has_lasting = schedule_has(m->s, STEP_LOST) || schedule_has(m->s, STEP_SEVER) ||
                             schedule_has(m->s, STEP_LAG);
    if (!schedule_has(m->s, STEP_LAG) && one_in(m, schedule_has(m->s, STEP_LOAD_BUG) ? 3 : 24)) {
        draw_slow_members(m);
    } else if (!has_lasting && m->s->nodes >= 3 && one_in(m, 24)) {
        const vtime at = some_time(m);
        const uint64_t id = any_node(m);
        put(m, at, STEP_OLD_BUILD, id, 0, 0);
        put(m, at, STEP_STOP, id, 8 * m->ms, 0);
    }
}

/* A run with many writes takes long, so few seeds have one. */
static void draw_high_load(struct maker *m)
{
    struct setup *s = &m->s->setup;
    if (one_in(m, 24)) {
        s->apply_us = MAX(s->apply_us, 8 * (unsigned)m->ms);
        s->load = 55 + below(m, 16);
        s->writes = 100;
        m->s->think_us = (unsigned)(CLIENTS * cost_gap(m->s) / US);
    }
}

/* A reload goes on in slices only if it has many slow entries to replay. */
static void draw_long_reload(struct maker *m)
{
    struct setup *s = &m->s->setup;
    if (deviates(m, 24) && !schedule_has(m->s, STEP_BUG)) {
        s->policy = POLICY_REWIND;
        s->rolls_back = true;
        s->apply_us = MAX(s->apply_us, 16 * (unsigned)m->ms);
        m->s->think_us = (unsigned)(CLIENTS * cost_gap(m->s) / US);
        sometimes(m, 100, STEP_FINDING, FINDING_IN_QUERY);
    }
}

/* The log fills the small disks before a snapshot is due by its budget. */
static void draw_large_budget(struct maker *m)
{
    if (schedule_has(m->s, STEP_SMALL_DISKS) && one_in(m, 8)) {
        m->s->trailing = LARGE_BUDGET / 512;
        put(m, 0, STEP_THEN_REST, 32, 0, 0);
    }
}

/* Two members save wrongly for a while, and are restarted together, so that neither has a state for the other. */
static void draw_wrong_pair(struct maker *m)
{
    struct schedule *s = m->s;
    if (s->nodes < 3 || s->setup.more_victims != 0 || schedule_has(s, STEP_BUG) || !one_in(m, 32)) {
        return;
    }
    const uint64_t first = one_in(m, 2) ? 1 : 1 + below(m, s->nodes - 1),
                   key = below(m, MOST_KEYS - 1);
    s->setup.more_victims = 1;
    for (uint64_t id = first; id <= first + 1; id++) {
        schedule_add(
            s, &(struct step){m->ms * MS, STEP_WRONG, {id, WRONG_SAVE, 30, key + id - first}});
        put(m, s->end, STEP_KILL, id, m->ms / 10, 0);
    }
}

/* Tells whether a step of @s may cost a member some of its data. */
static bool has_loss(const struct schedule *s)
{
    bool has = false;
    for (const struct step *x = s->steps; x < s->steps + s->n; x++) {
        has = has || borrowed[x->kind].family == LOSSES || x->kind == STEP_DISK;
    }
    return has;
}

/* A member returns with a new disk, and the snapshot that it then gets is saved or loaded wrongly. */
static void draw_wrong_install(struct maker *m)
{
    struct schedule *s = m->s;
    if (s->nodes < 3 || has_loss(s) || !one_in(m, 12)) {
        return;
    }
    const uint64_t id = any_node(m);
    const bool is_load = one_in(m, 2);
    put(m, is_load ? s->end : some_time(m), STEP_WRONG, is_load ? id : 0,
        is_load ? WRONG_LOAD : WRONG_SAVE, is_load ? 0 : 8);
    put(m, s->end, STEP_EMPTY, id, m->ms / 10, 0);
    s->end += 4 * m->ms * MS;
}

/* Each save crashes or is killed, on one member or on all. */
static void draw_save_bug(struct maker *m)
{
    if (!one_in(m, 12)) {
        return;
    }
    const vtime at = some_time(m);
    const uint64_t id = any_node(m), who = one_in(m, 2) ? ALL_MEMBERS : UINT64_C(1) << id;
    const uint64_t bug = SAVE_CRASHES + below(m, 2), call = below(m, SAVE_CALLS);
    put(m, at, STEP_SAVE_BUG, who, bug, call);
    put(m, at, STEP_SNAPSHOT, id, 0, 0);
}

/* A member returns on an old copy of its disk. One volume alone is put back only if no file is linked across the two. */
static void draw_old_copy(struct maker *m)
{
    struct schedule *s = m->s;
    const bool has_volumes = s->setup.on_disk && (!s->setup.immutable || s->setup.two_volumes);
    if (s->nodes < 3 || has_loss(s) || !one_in(m, has_volumes ? 3 : 12)) {
        return;
    }
    const vtime copied = some_time(m), put_back = copied + sim_below(&m->random, s->end - copied);
    const uint64_t id = any_node(m), volume = has_volumes ? below(m, VOLUMES) : BOTH_VOLUMES;
    put(m, copied, STEP_COPY, id, 0, 0);
    put(m, put_back, STEP_PUT_BACK, id, volume, m->ms / 10);
}

/* In half of the seeds the nodes wait for the command to found. In half of those, some are killed around it. */
static void draw_command(struct maker *m, bool faults)
{
    m->s->setup.by_command = one_in(m, 2);
    for (unsigned left = faults && m->s->setup.by_command && one_in(m, 2) ? 1 + below(m, 3) : 0;
         left > 0; left--) {
        const vtime at = below(m, m->ms) * MS;
        const uint64_t id = any_node(m);
        put(m, at, STEP_KILL, id, 1 + below(m, m->ms / 2), 0);
    }
}

/* One engine in six has a time. Wall clocks then go wrong by seconds or by a year, for a while or for good. */
static void draw_clocks(struct maker *m, bool faults)
{
    struct schedule *s = m->s;
    s->setup.timed = one_in(m, 6) ? 1 + below(m, 2) : 0;
    for (unsigned left = faults && s->setup.timed != 0 ? below(m, 4) : 0; left > 0; left--) {
        const uint64_t nodes = one_in(m, 2)   ? UINT64_C(1) << any_node(m)
                               : one_in(m, 2) ? ALL_MEMBERS
                                              : below(m, ALL_MEMBERS);
        const uint64_t seconds = spread(m, 2, 1 << 25);
        const bool is_ahead = !one_in(m, 3);
        const vtime at = one_in(m, 8) ? 0 : some_time(m);
        put(m, at, STEP_WALL, nodes, is_ahead ? seconds : 0, is_ahead ? 0 : seconds);
        if (one_in(m, 2)) {
            put(m, at + spread(m, m->ms, 8 * m->ms) * MS, STEP_WALL, nodes, 0, 0);
        }
    }
    /* Only a long rest shows the step that follows the wall clocks. */
    if (schedule_has(s, STEP_WALL) && one_in(m, 32)) {
        put(m, 0, STEP_THEN_REST, MIN(330000 / m->ms, 1000), 0, 0);
    }
}

void schedule_general(struct schedule *s, uint64_t seed, unsigned nodes, bool faults)
{
    struct maker m = {.s = s, .random = sim_fork(seed, 80)};
    if (one_in(&m, 8) && (nodes == 0 || nodes >= 3)) {
        schedule_generate(s, seed, nodes, faults);
        return;
    }
    *s = (struct schedule){.seed = seed};
    draw_setup(&m, nodes);
    s->end = 12 * m.ms * MS;
    if (faults) {
        draw_faults(&m);
        if (one_in(&m, 3)) {
            draw_damage(&m);
        } else if (!s->setup.stops && one_in(&m, 8)) {
            draw_bugs(&m);
        }
        draw_operator(&m);
        draw_lasting(&m);
        draw_trials(&m);
        draw_second_victim(&m);
        draw_shared(&m);
        draw_high_load(&m);
        draw_long_reload(&m);
        draw_large_budget(&m);
        draw_wrong_pair(&m);
        draw_wrong_install(&m);
        draw_save_bug(&m);
        draw_old_copy(&m);
    }
    draw_command(&m, faults);
    draw_clocks(&m, faults);
    /* The end is rounded down to a millisecond, and a fault that began after it would never end. */
    for (struct step *step = s->steps; step < s->steps + s->n; step++) {
        step->at = MIN(step->at, s->end);
    }
    schedule_sort(s);
}
