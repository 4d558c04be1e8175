/* SPDX-License-Identifier: Apache-2.0 */
/* This file derives times from a setup: how often the callers may write, and how long the cluster may
 * take for each thing. It knows the costs that were drawn and the rules in the manual, and asks no
 * replica. */
#include "tests/sim/sim.h"

#include <sys/param.h>

/* A member takes from 100 - SPREAD to 100 + SPREAD percent of the drawn times. */
#define SPREAD 40u

#define HOT_BYTES      230u /* The value of a hot key has so many bytes, on average. */
#define OVERHEAD_BYTES 200u /* An entry counts for so many bytes more than its value. */

/* A trip to a worker and back takes at most this long (sim_channel.c). */
#define WORKER_TRIP (5 * MS)

/* The callers use at least this percentage of what the cluster can carry. */
#define LEAST_LOAD 25u

/* As a rule there are at most so many writes in an election timeout, so that a run stays short. */
#define MOST_WRITES 12u

static vtime election(const struct schedule *s)
{
    return setup_election_ms(&s->setup) * MS;
}

static vtime slowest(vtime time)
{
    return time * (100 + SPREAD) / 100;
}

vtime cost_on(const struct node *n, vtime time)
{
    return time * (100 - SPREAD + sim_fork(n->w->schedule->seed, 900 + n->id) % (2 * SPREAD + 1)) /
           100;
}

uint64_t cost_state_bytes(uint64_t cold_bytes)
{
    return KEYS * HOT_BYTES + (MOST_KEYS - KEYS) * (LEAST_COLD_BYTES + cold_bytes);
}

uint64_t cost_entry_bytes(const struct schedule *s)
{
    return OVERHEAD_BYTES + HOT_BYTES + s->setup.cold_bytes / COLD_ONE_IN;
}

vtime cost_longest_entry(const struct schedule *s)
{
    return slowest(s->setup.apply_us * US);
}

vtime cost_blocking_save(const struct schedule *s)
{
    return s->setup.saves == SAVES_BUFFER ? slowest(s->setup.save_ms * MS) : 0;
}

static vtime at_rate(uint64_t bytes, unsigned kb_a_second)
{
    return kb_a_second != 0 ? bytes * MS / kb_a_second : 0;
}

/* view_prepare() and digest_snapshot() each take a quarter of a save. */
static vtime save_time(const struct schedule *s)
{
    const uint64_t slices = cost_state_bytes(s->setup.cold_bytes) / (SETUP_SLICE_BYTES / 8);
    return slowest(s->setup.save_ms * MS * 3 / 2) +
           (s->setup.saves == SAVES_SLICES ? slices + 4 : 4) * WORKER_TRIP;
}

/* Returns how long it takes to send a snapshot and load it. The log takes half of the link. */
static vtime install_time(const struct schedule *s)
{
    const uint64_t bytes = cost_state_bytes(s->setup.cold_bytes);
    const vtime on_link = at_rate(2 * bytes, s->setup.link_kb);
    return MAX(on_link, at_rate(bytes, s->setup.transfer_kb)) +
           (bytes / SETUP_CHUNK_BYTES + 4) * WORKER_TRIP + slowest(s->setup.load_ms * MS);
}

/* Returns by how many bytes the log grows between two snapshots, at least. */
static uint64_t budget_bytes(const struct schedule *s)
{
    const uint64_t base = s->trailing * UINT64_C(512);
    const uint64_t copied = base + cost_state_bytes(s->setup.cold_bytes) / 2;
    return s->threshold != 0 ? s->threshold * cost_entry_bytes(s)
           : s->setup.saves == SAVES_FILES && s->setup.immutable ? MIN(4 * base, copied)
                                                                 : copied;
}

uint64_t cost_small_budget(const struct schedule *s)
{
    return MIN(s->trailing * UINT64_C(512), 2 * SIM_SEGMENT_BYTES);
}

/* A write needs its apply, its way over a link, and its part of the snapshots. Blocking ones are taken
 * in turn. A leader keeps four budgets of log for a member that it fills, so the load must not write
 * more than half of that meanwhile. A small disk keeps less, and counts the padding too. */
vtime cost_gap(const struct schedule *s)
{
    const uint64_t entry = cost_entry_bytes(s), entries = MAX(budget_bytes(s) / entry, 1);
    const vtime saves = s->setup.saves == SAVES_BUFFER ? s->nodes * save_time(s) : save_time(s);
    const vtime write =
        cost_longest_entry(s) + at_rate(2 * entry, s->setup.link_kb) + saves / entries;
    const vtime carried = write * 100 / (LEAST_LOAD + s->setup.load);
    const uint64_t kept = schedule_has(s, STEP_SMALL_DISKS)
                              ? MIN(entries / 8, cost_small_budget(s) / (2 * BLOCK_BYTES))
                              : 2 * entries;
    const vtime filled = s->threshold == 0 ? install_time(s) / MAX(kept, 1) : 0;
    return MAX(MAX(carried, filled), election(s) / (MOST_WRITES + s->setup.writes));
}

/* A call may wait for a save on the leader, on its own member and on the one that completes the
 * majority. A save that outlasts the election timeout may cost an election too. On a small disk, writes wait
 * for the snapshot that frees the log. */
vtime bound_answer(const struct schedule *s)
{
    const vtime save = cost_blocking_save(s);
    const vtime others = s->nodes * cost_longest_entry(s);
    return (save >= election(s) / 2 ? 6 : 2) * election(s) + 3 * save + 2 * others +
           at_rate(4 * VALUE_BYTES, s->setup.link_kb) +
           (schedule_has(s, STEP_SMALL_DISKS) ? 4 * election(s) + 2 * save_time(s) : 0);
}

/* Those writes are all large, and so may be more than a link carries. */
vtime bound_first_writes(const struct world *w, vtime since)
{
    const vtime time = at_rate(cost_state_bytes(w->cold_bytes), w->schedule->setup.link_kb);
    return since < w->fills_at + time ? MIN(time, w->fills_at + time - since) : 0;
}

/* Returns how long a member takes for a backlog of @entries while further ones come in. */
static vtime replay_time(const struct schedule *s, uint64_t entries)
{
    const vtime entry = cost_longest_entry(s) + at_rate(cost_entry_bytes(s), s->setup.link_kb);
    return entries * entry * 100 / (100 - LEAST_LOAD - s->setup.load);
}

/* The member may first load a snapshot of its own, and the leader may have to make one. */
vtime bound_catch_up(const struct schedule *s, uint64_t entries)
{
    const vtime filled = save_time(s) + install_time(s) + slowest(s->setup.load_ms * MS);
    return 4 * election(s) + bound_answer(s) + 2 * filled +
           replay_time(s, entries + filled / cost_gap(s));
}

/* A recovery takes longer for each of these kinds of fault that has struck. */
enum trouble { NO_TROUBLE, SHORTAGE, LOSS, WRONG_STATE, BUG, MEMBERS, DEAD_LINK, TROUBLES };

static const enum trouble troubles[STEP_KINDS] = {[STEP_FULL] = SHORTAGE,
                                                  [STEP_LACK] = SHORTAGE,
                                                  [STEP_EXDEV] = SHORTAGE,
                                                  [STEP_SMALL_DISKS] = SHORTAGE,
                                                  [STEP_DISK] = LOSS,
                                                  [STEP_ROT] = LOSS,
                                                  [STEP_UNREADABLE] = LOSS,
                                                  [STEP_STALE] = LOSS,
                                                  [STEP_DAMAGE] = LOSS,
                                                  [STEP_EMPTY] = LOSS,
                                                  [STEP_PUT_BACK] = LOSS,
                                                  [STEP_RESYNC] = LOSS,
                                                  [STEP_FLIP_VALUE] = WRONG_STATE,
                                                  [STEP_ROT_TABLE] = WRONG_STATE,
                                                  [STEP_WRONG] = WRONG_STATE,
                                                  [STEP_LOAD_BUG] = WRONG_STATE,
                                                  [STEP_OLD_BUILD] = WRONG_STATE,
                                                  [STEP_BUG] = BUG,
                                                  [STEP_FINDING] = BUG,
                                                  [STEP_BAD_REQUEST] = BUG,
                                                  [STEP_DEADLY_QUERIES] = BUG,
                                                  [STEP_MISUSE] = BUG,
                                                  [STEP_MEMBER] = MEMBERS,
                                                  [STEP_REMOVE] = MEMBERS,
                                                  [STEP_ADD] = MEMBERS,
                                                  [STEP_ROLE] = MEMBERS,
                                                  [STEP_EARLY] = MEMBERS,
                                                  [STEP_REPLACE] = MEMBERS,
                                                  [STEP_MISTYPE] = MEMBERS,
                                                  [STEP_SEVER] = DEAD_LINK,
                                                  [STEP_LOST] = DEAD_LINK,
                                                  [STEP_LAG] = DEAD_LINK};

/* Each row gives the election timeouts that the manual's pauses may take, and how often a member may have
 * to catch up. */
static const struct
{
    unsigned timeouts, catch_ups;
} allowances[TROUBLES] = {
    [NO_TROUBLE] = {4, 1}, /* The members elect a leader, and split their votes once. */
    [SHORTAGE] = {20,
                  1}, /* The pause after a failed snapshot is no longer than the shortage was. */
    [LOSS] = {40, 1}, /* A member asks for records, then for a snapshot, and then re-syncs. */
    [WRONG_STATE] =
        {100, 2},    /* The pause between two tries grows to 64 timeouts, and a dispute is slow. */
    [BUG] = {70, 2}, /* A query is refused for 60 timeouts. */
    [MEMBERS] = {30, 1},   /* A founder expects a late voter for 30 timeouts. */
    [DEAD_LINK] = {20, 0}, /* The members notice the fault, and hand over. */
};

/* Each caller has to write once more. */
vtime bound_recovery(const struct world *w, bool after_faults)
{
    const struct schedule *s = w->schedule;
    bool has[TROUBLES] = {[NO_TROUBLE] = true};
    for (const struct step *x = s->steps; x < s->steps + s->n; x++) {
        const bool lasts = x->kind >= STEP_LOST && x->kind <= STEP_SMALL_DISKS;
        has[troubles[x->kind]] |= after_faults || lasts;
    }
    vtime bound = 4 * s->nodes * cost_gap(s) + bound_lag(w) +
                  (after_faults ? save_bug_delay(w) + bug_error_delay(w) : 0);
    for (enum trouble t = NO_TROUBLE; t < TROUBLES; t++) {
        bound += has[t] * (allowances[t].timeouts * election(s) +
                           allowances[t].catch_ups * bound_catch_up(s, w->model.n));
    }
    return bound;
}

/* The damage may lie just behind the scrub, and a pass has a step more for each file. */
vtime bound_scrub(const struct node *n)
{
    const struct setup *s = &n->w->schedule->setup;
    const uint64_t step_bytes = 256u << 10, steps = sim_disk_used(n->disk) / step_bytes + 4;
    const vtime step =
        at_rate(step_bytes, s->scrub_kb != 0 ? s->scrub_kb : 1024) + setup_heartbeat_ms(s) * MS;
    return 2 * steps * step + bound_answer(n->w->schedule) + save_time(n->w->schedule);
}

/* A member hears nothing during a call of its engine. A call of a client needs a few round trips,
 * and an election a few more. */
vtime bound_lag(const struct world *w)
{
    vtime lag = 0;
    for (const struct node *n = w->nodes; n < w->nodes + w->n; n++) {
        lag = MAX(lag, cost_on(n, n->lasting.lag));
    }
    return 8 * lag;
}
