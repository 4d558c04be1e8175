/* SPDX-License-Identifier: Apache-2.0 */
/* Tests group logs in a shared log against a model, on a simulated disk. Wherever the power
 * fails, they must be as they were after some call, and not one before the last flush. */
#include "tests/sim/disk_sim.h"
#include "unit.h"
#include "wal/repair/repair.h"
#include "wal/shared/shared.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

enum { GROUPS = 5, IDLE = 1, CALLS = 1500, SEGMENT = 16384 };

struct model
{
    uint64_t base, last, term;
    uint64_t values[2 * CALLS];
};

struct log
{
    rguard_wal *wal;
    struct rguard_shared *shared;
};

static struct world
{
    struct sim_disk *disk;
    struct log log;
    rguard_wal *groups[GROUPS];
    struct model models[GROUPS];
    uint64_t sums[CALLS + 16]; /* of all models, after each call */
    size_t calls, flushed, crashes, losses;
    /* A test may give a mount these operations, to change some of the simulated disk's own. */
    struct rguard_disk_ops ops;
    const struct rguard_disk_ops *sim_ops;
    uint64_t segment;
    /* This is the logs' clock, or 0 if they use the real one. */
    uint64_t now_ms;
} w;

static uint64_t dice(uint64_t sides)
{
    return (uint64_t)random() % sides;
}

static void wake(void *owner)
{
    (void)owner;
}

static void take_over_ops(struct rguard_disk *mount)
{
    w.sim_ops = mount->ops;
    w.ops = *mount->ops;
    mount->ops = &w.ops;
}

static uint64_t now_ms(struct rguard_disk *mount)
{
    (void)mount;
    return w.now_ms;
}

static int open_log(struct sim_disk *disk, struct log *log)
{
    const struct rguard_wal_options o = {.size = sizeof o, .segment_bytes = w.segment, .seed = 1};
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_disk *mount;
    *log = (struct log){0};
    sim_disk_mount(disk, &mount);
    if (w.now_ms != 0) {
        take_over_ops(mount);
        w.ops.now_ms = now_ms;
    }
    assert_int_equal(rguard__wal_open_disk(mount, &o, &log->wal, &report), 0);
    return rguard__shared_open(log->wal, wake, &log->shared);
}

static void close_log(const struct log *log)
{
    rguard__shared_close(log->shared);
    rguard_wal_close(log->wal);
}

static rguard_wal *open_group(const struct log *log, size_t i)
{
    rguard_wal *group;
    assert_int_equal(rguard__group_log_open(log->shared, i + 1, &w, &group), 0);
    return group;
}

static void start(void)
{
    assert_int_equal(open_log(w.disk, &w.log), 0);
    for (size_t i = 0; i < GROUPS; i++) {
        w.groups[i] = open_group(&w.log, i);
    }
}

static void stop(void)
{
    for (size_t i = 0; i < GROUPS; i++) {
        rguard_wal_close(w.groups[i]);
    }
    close_log(&w.log);
}

/* ---- the oracle ---- */

static uint64_t mix(uint64_t sum, uint64_t value)
{
    return (sum ^ sum >> 31 ^ value) * 0xbf58476d1ce4e5b9u + 1;
}

static void note(void)
{
    uint64_t sum = 0;
    for (const struct model *m = w.models; m < w.models + GROUPS; m++) {
        sum = mix(mix(sum, m->term), m->last);
        for (uint64_t i = m->base + 1; i <= m->last; i++) {
            sum = mix(sum, m->values[i]);
        }
    }
    w.sums[w.calls++] = sum;
}

static uint64_t add_group(uint64_t sum, rguard_wal *group)
{
    struct rguard_wal_record r;
    uint64_t term, vote, value, last = rguard_wal_last_index(group);
    rguard_wal_meta_get(group, &term, &vote);
    assert_int_equal(vote, 2 * term);
    sum = mix(mix(sum, term), last);
    for (uint64_t i = rguard_wal_first_index(group); i != 0 && i <= last; i++) {
        sum = mix(sum, rguard_wal_read(group, i, &r, &value, sizeof value) == 0 ? value : 0);
    }
    return sum;
}

static void crash(void *user, const struct sim_event *event)
{
    (void)user, (void)event;
    struct sim_disk *after = sim_disk_clone(w.disk, ++w.crashes);
    struct log log;
    uint64_t sum = 0;
    sim_disk_crash(after, w.crashes % 3 == 0 ? SIM_CRASH_NOTHING : SIM_CRASH_RANDOM);
    const bool opens = open_log(after, &log) == 0;
    for (size_t i = 0; opens && i < GROUPS; i++) {
        rguard_wal *group = open_group(&log, i);
        sum = add_group(sum, group);
        rguard_wal_close(group);
    }
    size_t call = w.flushed;
    while (call < w.calls && w.sums[call] != sum) {
        call++;
    }
    w.losses += call == w.calls;
    close_log(&log);
    sim_disk_free(after);
}

/* ---- calls: the model first ---- */

static int append(size_t i)
{
    struct model *m = &w.models[i];
    const uint64_t value = dice(UINT64_MAX);
    const struct rguard_wal_record r = {
        .index = ++m->last, .term = m->term, .len = sizeof value, .data = &value};
    m->values[m->last] = value;
    note();
    return rguard_wal_append(w.groups[i], &r, 1, NULL, NULL);
}

static int recreate(size_t i)
{
    w.models[i].base = w.models[i].last = w.models[i].term = 0;
    note();
    rguard_wal_close(w.groups[i]);
    int rc = rguard__group_log_delete(w.log.shared, i + 1);
    w.groups[i] = open_group(&w.log, i);
    return rc;
}

static int any_call(size_t i)
{
    struct model *m = &w.models[i];
    const uint64_t within = m->base + dice(m->last - m->base + 1);
    switch (dice(20)) {
        case 0:
        case 1:
            m->last = within;
            note();
            return rguard_wal_truncate_suffix(w.groups[i], within + 1);
        case 2:
            m->base = within;
            note();
            return rguard_wal_truncate_prefix(w.groups[i], within);
        case 3:
            m->term++;
            note();
            return rguard_wal_meta_set(w.groups[i], m->term, 2 * m->term);
        case 4:
            if (dice(2) == 0) {
                return recreate(i);
            }
            m->base = m->last = within + 1;
            note();
            return rguard_wal_reset(w.groups[i], m->base, m->term);
        default:
            return append(i);
    }
}

static void flush(void)
{
    uint64_t sum = 0;
    assert_int_equal(rguard__shared_flush(w.log.shared), 0);
    w.flushed = w.calls - 1;
    for (size_t i = 0; i < GROUPS; i++) {
        sum = add_group(sum, w.groups[i]);
    }
    w.losses += sum != w.sums[w.flushed];
}

static void work(void)
{
    assert_int_equal(append(0), 0);
    sim_disk_watch(w.disk, crash, NULL);
    for (int n = 1; n <= CALLS && w.losses == 0; n++) {
        assert_int_equal(any_call(IDLE + dice(GROUPS - IDLE)), 0);
        if (dice(2) == 0) {
            rguard__shared_process(w.log.shared);
        }
        if (dice(30) == 0) {
            flush();
        }
        if (n == CALLS / 2) {
            stop();
            start();
        }
    }
    sim_disk_watch(w.disk, NULL, NULL);
}

/* ---- tests ---- */

static int set_up(void **state)
{
    (void)state;
    const char *seed = getenv("RGUARD_LANES_SEED");
    srandom(seed != NULL ? (unsigned)atoi(seed) : 1);
    memset(&w, 0, sizeof w);
    w.segment = SEGMENT;
    w.disk = sim_disk_new(1);
    sim_disk_latency(w.disk, 4);
    note();
    start();
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    stop();
    sim_disk_free(w.disk);
    return unsetenv("RGUARD_TEST_OFF");
}

TEST_WITH(test_no_power_failure_loses_anything_and_an_idle_group_holds_no_segment, set_up,
          tear_down)
{
    work();
    assert_int_equal(w.losses, 0);
    assert_true(w.log.wal->segments.v[0].sequence > 50 && w.log.wal->segments.n < 10);
}

TEST_WITH(test_without_copies_the_oracle_sees_a_loss, set_up, tear_down)
{
    setenv("RGUARD_TEST_OFF", "lane_copy", 1);
    work();
    assert_int_not_equal(w.losses, 0);
}

/* Returns the commit mark that the first group would have after a power failure. */
static uint64_t stored_commit_mark(void)
{
    struct sim_disk *after = sim_disk_clone(w.disk, 1);
    struct log log;
    sim_disk_crash(after, SIM_CRASH_NOTHING);
    assert_int_equal(open_log(after, &log), 0);
    rguard_wal *group = open_group(&log, 0);
    const uint64_t index = rguard__wal_commit_mark(group).index;
    rguard_wal_close(group);
    close_log(&log);
    sim_disk_free(after);
    return index;
}

static void let_time_pass(uint64_t ms)
{
    w.now_ms += ms;
    rguard__shared_process(w.log.shared);
    flush();
}

TEST_WITH(test_a_commit_mark_is_stored_in_time_once_the_log_is_upgraded, set_up, tear_down)
{
    stop();
    sim_disk_free(w.disk);
    w.disk = sim_disk_new(1);
    w.segment = 16 * SEGMENT; /* A mark waits while less than half a segment is ready. */
    w.now_ms = 1;
    start();
    let_time_pass(1);
    rguard__wal_commit_mark_raise(w.groups[0], 1, 2, 3);
    let_time_pass(RGUARD_COMMIT_MARK_MS);
    assert_int_equal(stored_commit_mark(), 0);
    assert_int_equal(rguard__wal_commit_mark_persist(w.groups[0]), 0);
    let_time_pass(RGUARD_COMMIT_MARK_MS);
    assert_int_equal(stored_commit_mark(), 1);
    rguard__wal_commit_mark_raise(w.groups[0], 2, 2, 3);
    assert_in_range(rguard__shared_timeout_ms(w.log.shared), 0, RGUARD_COMMIT_MARK_MS);
    let_time_pass(RGUARD_COMMIT_MARK_MS);
    assert_int_equal(stored_commit_mark(), 2);
}

TEST_WITH(test_a_commit_mark_outlasts_compaction_and_giving_the_log_up, set_up, tear_down)
{
    assert_int_equal(rguard__wal_commit_mark_persist(w.groups[0]), 0);
    rguard__wal_commit_mark_raise(w.groups[0], 1, 2, 3);
    work();
    assert_int_equal(w.losses, 0);
    assert_int_equal(rguard__group_log_give_up(w.groups[0], true, 0), 0);
    assert_int_equal(stored_commit_mark(), 1);
}

TEST_WITH(test_a_failed_write_poisons_all, set_up, tear_down)
{
    flush();
    sim_disk_plan(w.disk, SIM_WRITE, SIM_EIO, 0);
    assert_int_equal(rguard_wal_meta_set(w.groups[0], 1, 2), 0);
    assert_int_equal(rguard_wal_meta_set(w.groups[0], 1, 3), RGUARD_EVOTED);
    assert_int_equal(rguard_wal_flush(w.groups[0]), RGUARD_EPOISONED);
    assert_true(rguard__shared_durable(w.log.shared) < rguard__group_log_vote_index(w.groups[0]));
    assert_int_equal(rguard_wal_poisoned(w.groups[1]), -EIO);
    assert_int_equal(append(1), RGUARD_EPOISONED);
}

static void churn(void)
{
    for (int i = 0; i < 50; i++) {
        assert_int_equal(append(1), 0);
        assert_int_equal(rguard_wal_reset(w.groups[1], w.models[1].last, 0), 0);
        w.log.shared->again_ms = 0;
        rguard__shared_process(w.log.shared);
    }
}

/* Flips a bit wherever the disk has @value. */
static void rot(struct sim_disk *disk, uint64_t value)
{
    for (size_t i = 0, size; sim_file_name(disk, i) != NULL; i++) {
        uint8_t *bytes = sim_file(disk, sim_file_name(disk, i), &size);
        uint8_t *found = size > 0 ? memmem(bytes, size, &value, sizeof value) : NULL;
        if (found != NULL) {
            *found ^= 1;
        }
    }
}

TEST_WITH(test_compaction_stops_at_a_damaged_live_record, set_up, tear_down)
{
    assert_int_equal(append(0), 0);
    flush();
    rot(w.disk, w.models[0].values[1]);
    churn();
    assert_int_equal(rguard__shared_stuck(w.log.shared), RGUARD_ECHECKSUM);
    assert_int_equal(w.log.wal->segments.v[0].sequence, 1);
    assert_int_equal(rguard_wal_truncate_prefix(w.groups[0], 1), 0);
    churn();
    assert_int_equal(rguard__shared_stuck(w.log.shared), 0);
    stop();
    start();
}

static uint64_t returning_after_restart(void)
{
    struct rguard_wal_member m = {.size = sizeof m};
    stop();
    start();
    rguard_wal_member_get(w.groups[2], &m);
    return m.returning;
}

TEST_WITH(test_a_cut_of_the_shared_log_is_a_loss_in_every_group, set_up, tear_down)
{
    const struct rguard_wal_member cut = {.size = sizeof cut, .returning = 7};
    assert_int_equal(rguard_wal_member_set(w.log.wal, &cut), 0);
    assert_int_equal(returning_after_restart(), 7);
    assert_int_equal(w.log.wal->meta.returning, 0);
    assert_int_equal(returning_after_restart(), 7);
}

/* ---- a purge ---- */

static int set_up(void **state);
static int tear_down(void **state);

/* Begins the test anew, with the safety rule @off switched off. */

/* Leaves so many @segments of free space on the disk. */
static void leave_space(uint64_t segments)
{
    struct rguard_disk *mount = w.log.wal->disk;
    sim_disk_capacity(w.disk, INT64_MAX);
    sim_disk_capacity(w.disk, INT64_MAX - mount->ops->free_bytes(mount) + segments * w.segment);
}

/* Fills about twenty segments with live records of all groups. The segments are larger than usual,
 * so that their headers do not make the log long enough for compaction. */
static void fill(void)
{
    stop();
    sim_disk_free(w.disk);
    w.disk = sim_disk_new(1);
    w.segment = 2 * SEGMENT;
    w.now_ms = 1;
    start();
    for (uint64_t i = 1; i <= CALLS; i++) {
        for (size_t g = 0; g < GROUPS; g++) {
            struct model *m = &w.models[g];
            const struct rguard_wal_record r = {
                .index = ++m->last, .len = sizeof m->values[i], .data = &m->values[i]};
            m->values[i] = dice(UINT64_MAX);
            assert_int_equal(rguard_wal_append(w.groups[g], &r, 1, NULL, NULL), 0);
        }
    }
    note();
    flush();
}

/* Purges the whole log for as long as that makes progress. Returns whether it has got through. */
static bool purge(void)
{
    struct rguard_shared *s = w.log.shared;
    rguard__shared_purge(s, s->purge != 0 ? s->purge : UINT64_MAX);
    s->again_ms = 0;
    for (int i = 0; i < 2000 && s->failed == 0 && s->purge > w.log.wal->base_index; i++) {
        w.now_ms++;
        rguard__shared_process(s);
    }
    return s->purge <= w.log.wal->base_index;
}

static bool purges_with_space_of(uint64_t segments)
{
    fill();
    leave_space(segments);
    return purge();
}

TEST_WITH(test_a_purge_frees_the_front_as_it_goes, set_up, tear_down)
{
    assert_true(purges_with_space_of(8));
    flush();
    assert_int_equal(w.losses, 0);
}

TEST_WITH(test_a_purge_waits_for_space_and_leaves_the_rest_to_the_groups, set_up, tear_down)
{
    assert_false(purges_with_space_of(1));
    assert_int_equal(rguard__shared_stuck(w.log.shared), -ENOSPC);
    assert_int_equal(append(1), 0);
    flush();
    leave_space(8);
    assert_true(purge());
}

/* Deletes the first segment, and has all groups put back what they have lost. Returns whether that
 * has blocked for a write. */
static bool repair_blocks(void)
{
    char name[WAL_NAME_MAX];
    struct rguard_wal_record r;
    size_t lost = 0;
    fill();
    struct rguard_shared *s = w.log.shared;
    rguard__wal_segment_name(1, name);
    sim_file_remove(w.disk, name);
    assert_false(purge());
    assert_int_equal(rguard__shared_flush(s), 0);
    assert_int_equal(s->searches, 1);
    const uint64_t durable = s->durable;
    for (size_t g = 0; g < GROUPS; g++) {
        for (uint64_t i = 1; rguard__wal_misses(w.groups[g], i); i++, lost++) {
            assert_int_equal(rguard_wal_fault_record(w.groups[g], i, &r), 0);
            r.data = &w.models[g].values[i];
            assert_int_equal(rguard__wal_offer(w.groups[g], &r, 0), 0);
        }
        assert_int_equal(rguard__wal_repair_offered(w.groups[g]), 0);
        assert_int_equal(rguard__wal_damage(w.groups[g]).extents, 0);
    }
    assert_true(lost >= 50);
    return s->durable != durable;
}

TEST_WITH(test_a_deleted_segment_costs_one_search_and_no_blocking_write, set_up, tear_down)
{
    struct rguard_wal_record r;
    uint64_t value;
    assert_false(repair_blocks());
    assert_int_equal(rguard_wal_read(w.groups[0], 1, &r, &value, sizeof value), 0);
    assert_true(purge());
    stop();
    start();
    flush();
    assert_int_equal(w.losses, 0);
}

/* ---- a salvage ---- */

/* Each value follows from the one before it, so records of two histories do not fit together. */
static void append_chained(size_t i)
{
    struct model *m = &w.models[i];
    const uint64_t value = mix(m->values[m->last], m->term);
    const struct rguard_wal_record r = {
        .index = ++m->last, .term = m->term, .len = sizeof value, .data = &value};
    m->values[m->last] = value;
    assert_int_equal(rguard_wal_append(w.groups[i], &r, 1, NULL, NULL), 0);
}

/* As in Raft, only the leader of a new term replaces records. The first group stays idle. */
static void follow_leaders(void)
{
    const struct rguard_wal_member member = {.size = sizeof member, .cluster = 7};
    for (int n = 0; n < 150; n++) {
        const size_t i = n < GROUPS ? (size_t)n : IDLE + dice(GROUPS - IDLE);
        struct model *m = &w.models[i];
        if (n < GROUPS || dice(4) == 0) {
            m->term++;
            assert_int_equal(rguard_wal_member_set(w.groups[i], &member), 0);
            assert_int_equal(rguard_wal_meta_set(w.groups[i], m->term, 2 * m->term), 0);
            m->last -= dice(m->last < 3 ? m->last + 1 : 3);
            assert_int_equal(rguard_wal_truncate_suffix(w.groups[i], m->last + 1), 0);
        }
        if (dice(8) == 0) {
            assert_int_equal(rguard__shared_flush(w.log.shared), 0);
        }
        append_chained(i);
    }
    assert_int_equal(rguard__shared_flush(w.log.shared), 0);
}

struct outcome
{
    /* These count the groups that are wrong, that lack records, and that are in doubt. */
    size_t wrong, hurt, in_doubt;
};

/* A group that is not a recovering member must be as it was, less some records. */
static void judge(rguard_wal *group, const struct model *m, struct outcome *o)
{
    struct rguard_wal_member member = {.size = sizeof member};
    struct rguard_wal_record r;
    uint64_t term, vote, value, before = 0;
    rguard_wal_member_get(group, &member);
    rguard_wal_meta_get(group, &term, &vote);
    const bool certain = member.returning == 0;
    bool wrong =
        certain && (term != m->term || vote != 2 * term || rguard_wal_last_index(group) != m->last);
    for (uint64_t i = 1; i <= rguard_wal_last_index(group); i++) {
        const bool read = rguard_wal_read(group, i, &r, &value, sizeof value) == 0;
        wrong |= read && certain && value != m->values[i];
        wrong |= read && before != 0 && value != mix(before, r.term);
        wrong |= certain && rguard__wal_term(group, i) != 0 &&
                 m->values[i] != mix(m->values[i - 1], rguard__wal_term(group, i));
        wrong |= read == rguard__wal_misses(group, i);
        before = read ? value : 0;
    }
    o->wrong += wrong;
    o->hurt += rguard__wal_damage(group).records > 0;
    o->in_doubt += !certain;
}

static int open_remains(struct rguard_disk *mount, struct log *left)
{
    const struct rguard_wal_options options = {.size = sizeof options, .seed = 2};
    *left = (struct log){0};
    assert_int_equal(rguard__wal_open_unrepairable(mount, NULL, &options, &left->wal), 0);
    return rguard__shared_salvage(left->wal, &left->shared);
}

/* Salvages @disk into a new one, which it returns, and frees @disk. */
static struct sim_disk *salvaged(struct sim_disk *disk)
{
    struct sim_disk *fresh = sim_disk_new(2);
    struct rguard_disk *mount;
    struct log left, log;
    sim_disk_mount(disk, &mount);
    assert_int_equal(open_remains(mount, &left), 0);
    for (size_t i = 0; i < GROUPS; i++) {
        assert_in_range(rguard__shared_expect(left.shared, i + 1), 0, 1);
    }
    assert_int_equal(open_log(fresh, &log), 0);
    assert_int_equal(rguard__shared_copy(left.shared, 0, log.wal), 0);
    close_log(&left);
    close_log(&log);
    sim_disk_free(disk);
    return fresh;
}

/* Salvages @disk, judges the groups, and frees @disk. */
static void salvage(struct sim_disk *disk, struct outcome *o)
{
    struct sim_disk *fresh = salvaged(disk);
    struct log log;
    assert_int_equal(open_log(fresh, &log), 0);
    for (size_t i = 0; i < GROUPS; i++) {
        rguard_wal *group = open_group(&log, i);
        judge(group, &w.models[i], o);
        rguard_wal_close(group);
    }
    close_log(&log);
    sim_disk_free(fresh);
}

/* Zeroes each batch in turn and each segment, and flips a bit among each batch's records. The last
 * @spared files are left alone. */
static struct outcome damage_everywhere(size_t spared)
{
    struct outcome o = {0};
    const struct wal_segments *all = &w.log.wal->segments;
    for (size_t k = 0; k + spared < all->n; k++) {
        for (size_t harm = 0, size; harm < 5; harm++) {
            char name[WAL_NAME_MAX];
            struct sim_disk *disk = sim_disk_clone(w.disk, 1);
            rguard__wal_segment_name(all->v[k].sequence, name);
            uint8_t *file = sim_file(disk, name, &size), *batch = file + WAL_BLOCK * (1 + harm % 2);
            size_t used = WAL_BLOCK;
            while (used > 0 && batch[used - 1] == 0) {
                used--;
            }
            if (harm < 2) {
                memset(batch, 0, WAL_BLOCK);
            } else if (harm < 4 && used > 100) {
                batch[used - 1 - dice(100)] ^= 1;
            } else {
                memset(file, 0, size);
            }
            salvage(disk, &o);
        }
    }
    return o;
}

TEST_WITH(test_a_salvage_keeps_only_what_a_group_had, set_up, tear_down)
{
    follow_leaders();
    /* The log's last write is a close, so that no zeroed batch passes for a torn one. */
    setenv("RGUARD_TEST_OFF", "checkpoint", 1);
    stop();
    start();
    const struct outcome o = damage_everywhere(0);
    assert_int_equal(o.wrong, 0);
    assert_true(o.hurt > 0 && o.in_doubt > 0);
    setenv("RGUARD_TEST_OFF", "salvage_doubt", 1);
    assert_int_not_equal(damage_everywhere(0).wrong, 0);
}

TEST_WITH(test_damage_before_a_checkpoint_puts_no_group_in_doubt, set_up, tear_down)
{
    follow_leaders();
    assert_int_not_equal(damage_everywhere(2).in_doubt, 0);
    assert_int_equal(rguard__shared_checkpoint(w.log.shared), 0);
    stop();
    start();
    const struct outcome o = damage_everywhere(2);
    assert_int_equal(o.wrong + o.in_doubt, 0);
}

static int open_all_but_segment_2(struct rguard_disk *mount, const char *name, int flags,
                                  struct rguard_file **out)
{
    return rguard__wal_segment_parse(name) == 2 ? -EIO : w.sim_ops->open(mount, name, flags, out);
}

static int salvage_without_segment_2(void)
{
    struct rguard_disk *mount;
    struct log left;
    sim_disk_mount(w.disk, &mount);
    take_over_ops(mount);
    w.ops.open = open_all_but_segment_2;
    const int rc = open_remains(mount, &left);
    assert_true(rc != 0 || rguard__shared_next(left.shared, 0) == 0);
    close_log(&left);
    return rc;
}

TEST_WITH(test_a_segment_that_cannot_be_opened_does_not_empty_the_groups, set_up, tear_down)
{
    follow_leaders();
    assert_int_equal(salvage_without_segment_2(), -EIO);
}

/* A follower has entry 9 of term 1, and stale entries of term 2 from 10 on. It has stored a
 * snapshot at entry 10 of term 3 when that entry is lost. Returns the result of the second open. */
static int open_after_a_cover(void)
{
    struct log log;
    assert_int_equal(rguard_wal_meta_set(w.groups[0], 3, 6), 0);
    for (int i = 1; i <= 12; i++) {
        w.models[0].term = i < 10 ? 1 : 2;
        assert_int_equal(append(0), 0);
    }
    stop();
    start();
    struct sim_disk *disk = sim_disk_clone(w.disk, 1);
    rot(disk, w.models[0].values[10]);
    disk = salvaged(disk);
    assert_int_equal(open_log(disk, &log), 0);
    rguard_wal *group = open_group(&log, 0);
    assert_true(rguard__wal_misses(group, 10) && rguard__wal_term(group, 10) == 0);
    assert_int_equal(rguard_wal_cover(group, 10, 3), 0);
    const uint64_t last = rguard_wal_last_index(group);
    rguard_wal_close(group);
    close_log(&log);
    const int rc = open_log(disk, &log);
    assert_true(rc != 0 || last == 10);
    close_log(&log);
    sim_disk_free(disk);
    return rc;
}

TEST_WITH(test_a_snapshot_is_not_joined_to_entries_of_an_earlier_term, set_up, tear_down)
{
    assert_int_equal(open_after_a_cover(), 0);
}

static uint64_t returning_after_giving_up(void)
{
    uint64_t term, vote;
    assert_int_equal(append(2), 0);
    assert_int_equal(rguard_wal_meta_set(w.groups[2], 1, 2), 0);
    assert_int_equal(rguard__group_log_give_up(w.groups[2], true, 0), 0);
    const uint64_t returning = returning_after_restart();
    rguard_wal_meta_get(w.groups[2], &term, &vote);
    assert_true(term == 1 && vote == 2 && rguard_wal_last_index(w.groups[2]) == 0);
    w.models[2].last = 0;
    return returning;
}

TEST_WITH(test_a_group_that_gives_up_its_log_keeps_its_vote_and_is_recovering, set_up, tear_down)
{
    assert_int_not_equal(returning_after_giving_up(), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
