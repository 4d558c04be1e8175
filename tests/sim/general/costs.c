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

/* There are at most so many writes in an election timeout, so that a run stays short. */
#define MOST_WRITES 12u

/* The pauses that double after a failure, as before a re-sync, end within so many election timeouts. */
#define RECOVERY_TIMEOUTS 140u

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

/* A write needs its apply, its way over a link, and its part of the snapshots. Blocking ones are taken
 * in turn. A leader keeps four budgets of log for a member that it fills, so the load must not write
 * more than half of that meanwhile. A small disk keeps less, and counts the padding too. */
vtime cost_gap(const struct schedule *s)
{
    const uint64_t entry = cost_entry_bytes(s), entries = MAX(budget_bytes(s) / entry, 1);
    const vtime saves = s->setup.saves == SAVES_BUFFER ? s->nodes * save_time(s) : save_time(s);
    const vtime write =
        slowest(s->setup.apply_us * US) + at_rate(2 * entry, s->setup.link_kb) + saves / entries;
    const vtime carried = write * 100 / (LEAST_LOAD + s->setup.load);
    const uint64_t kept = schedule_has(s, STEP_SMALL_DISKS)
                              ? MIN(entries / 8, s->trailing * 512 / (2 * BLOCK_BYTES))
                              : 2 * entries;
    const vtime filled = s->threshold == 0 ? install_time(s) / MAX(kept, 1) : 0;
    return MAX(MAX(carried, filled), election(s) / MOST_WRITES);
}

/* A call may wait for a save on the leader, on its own member and on the one that completes the
 * majority. A save that outlasts the election timeout may cost an election too. */
vtime bound_answer(const struct schedule *s)
{
    const vtime save = cost_blocking_save(s);
    const vtime others = s->nodes * slowest(s->setup.apply_us * US);
    return (save >= election(s) / 2 ? 6 : 2) * election(s) + 3 * save + 2 * others +
           at_rate(4 * VALUE_BYTES, s->setup.link_kb);
}

/* Returns how long a member takes for a backlog of @entries while further ones come in. */
static vtime replay_time(const struct schedule *s, uint64_t entries)
{
    const vtime entry =
        slowest(s->setup.apply_us * US) + at_rate(cost_entry_bytes(s), s->setup.link_kb);
    return entries * entry * 100 / (100 - LEAST_LOAD - s->setup.load);
}

/* The member may first load a snapshot of its own, and the leader may have to make one. */
vtime bound_catch_up(const struct schedule *s, uint64_t entries)
{
    const vtime filled = save_time(s) + install_time(s) + slowest(s->setup.load_ms * MS);
    return 4 * election(s) + bound_answer(s) + 2 * filled +
           replay_time(s, entries + filled / cost_gap(s));
}

/* A state may be rebuilt from the whole log, and several times. Each caller has to write once more. */
vtime bound_recovery(const struct world *w)
{
    const struct schedule *s = w->schedule;
    return RECOVERY_TIMEOUTS * election(s) + 16 * cost_gap(s) + 3 * bound_catch_up(s, w->model.n);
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
