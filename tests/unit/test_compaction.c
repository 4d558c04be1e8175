/* SPDX-License-Identifier: Apache-2.0 */
/* Tests when a snapshot is due, how many trailing entries the log keeps, and what follows a
 * failure to store one. */

#include "shell.h"

#include <fcntl.h>
#include <sys/file.h>

#include "raftlog/storage/snapshot.h"
#include "unit.h"
#include "wal/disk/data_dir.h"

#if RGUARD_LIBRAFT < 22
#define HEARD recent_recv
#else
#define HEARD last_recv
#endif

#define KIB   1024u
#define ENTRY (2 * KIB - 128) /* counts as 2 KiB */

struct fixture
{
    struct shell s;
    struct raft_progress progress[3];
    struct rguard_followers followers;
};

/* Sets up @n applied entries of @bytes each, which count 128 more. An empty state has a budget
 * of 20 KiB. */
static void set_up(struct fixture *f, unsigned n, size_t bytes)
{
    shell_init(&f->s, 1, 3);
    f->s.rep.node.env.log_budget = 20 * KIB;
    f->s.rep.node.env.log_memory = SIZE_MAX; /* The entries have no data to free. */
    f->s.rep.node.opt.snapshot_threshold = 1000;
    for (unsigned i = 0; i < n; i++) {
        shell_append(&f->s, 2, true);
        f->s.entries[i].buf.len = bytes;
    }
    f->s.raft.last_applied = n;
    f->followers.n = 0;
    memset(f->progress, 0, sizeof f->progress);
}

static void lead(struct fixture *f)
{
    shell_lead(&f->s, 2);
    f->s.raft.leader_state.progress = f->progress;
    f->progress[1] = f->progress[2] = (struct raft_progress){.match_index = 50, .HEARD = 1};
}

static void based(struct fixture *f, uint64_t index, size_t bytes)
{
    struct raft_buffer buf = {.len = bytes};
    const struct raft_snapshot s = {.index = index, .bufs = &buf, .n_bufs = 1};
    rguard__compaction_restart(&f->s.rep.storage, &s);
}

static uint64_t kept(struct fixture *f, uint64_t index)
{
    return rguard__compaction_keep(&f->s.rep.storage, index, &f->followers);
}

static bool due(struct fixture *f)
{
    return rguard__compaction_step(&f->s.rep.storage);
}

TEST(test_due_by_size)
{
    struct fixture f;
    set_up(&f, 9, ENTRY);
    assert_false(due(&f)); /* 18 KiB */
    shell_append(&f.s, 2, true);
    f.s.entries[9].buf.len = ENTRY;
    f.s.raft.last_applied++;
    assert_true(due(&f));
    based(&f, 10, 0);
    assert_false(due(&f));
    shell_fini(&f.s);
}

TEST(test_budget_grows_with_the_state)
{
    struct fixture f;
    set_up(&f, 40, ENTRY); /* 80 KiB */
    based(&f, 0, 100 * KIB);
    assert_true(due(&f));
    based(&f, 0, 121 * KIB);
    assert_false(due(&f));
    assert_int_equal(kept(&f, 40), 40);
    based(&f, 0, 30 * KIB);
    assert_int_equal(kept(&f, 40), 20); /* The state and half of the base budget have 40 KiB. */
    shell_fini(&f.s);
}

TEST(test_a_snapshot_that_links_is_due_whatever_the_state)
{
    const struct rguard_engine engine = {.immutable_files = "*.sst"};
    for (unsigned i = 0; i < 4; i++) {
        struct fixture f;
        set_up(&f, 39 + i % 2, ENTRY); /* Four times the base budget are 40 entries. */
        f.s.rep.node.opt.engine = &engine;
        based(&f, 0, i / 2 * KIB * KIB * KIB);
        assert_int_equal(due(&f), i % 2);
        shell_fini(&f.s);
    }
}

TEST(test_heavy_load_postpones_a_snapshot_within_a_bound)
{
    static const struct
    {
        unsigned extra_kib, passed_ms, tight;
        bool due;
    } cases[] = {{61, 0, 0, false}, {60, 0, 0, true}, {61, 1, 0, true}, {99, 0, 1, true}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct fixture f;
        struct rguard_compaction *c = &f.s.rep.storage.compaction;
        set_up(&f, 40, ENTRY); /* 80 KiB */
        c->extra_bytes = cases[i].extra_kib * KIB;
        c->stored_ms = rguard__now(&f.s.rep.node) - cases[i].passed_ms;
        c->tight = cases[i].tight;
        assert_int_equal(due(&f), cases[i].due);
        shell_fini(&f.s);
    }
}

/* What was written while the snapshot was stored counts for the next one. */
TEST(test_counts_from_the_snapshot_on)
{
    struct fixture f;
    set_up(&f, 20, ENTRY);
    assert_true(due(&f));
    based(&f, 12, 0);
    assert_false(due(&f));
    based(&f, 10, 0);
    assert_true(due(&f));
    shell_fini(&f.s);
}

/* An entry larger than the whole budget is still kept: zero trailing entries would mean that the
 * snapshot replaces the log. */
TEST(test_one_entry_is_kept)
{
    struct fixture f;
    set_up(&f, 10, 1u << 20);
    assert_int_equal(kept(&f, 10), 1);
    f.s.rep.node.opt.snapshot_trailing = 4;
    assert_int_equal(kept(&f, 10), 4);
    shell_fini(&f.s);
}

TEST(test_kept_for_a_peer)
{
    struct fixture f;
    set_up(&f, 50, ENTRY);
    lead(&f);
    assert_int_equal(kept(&f, 50), 5);
    f.progress[1].match_index = 30;
    assert_int_equal(kept(&f, 50), 21); /* entry 30 is the prevLogIndex for 31 */
    switch_off("log_for_peers");
    assert_int_equal(kept(&f, 50), 5);
    switch_on();
    f.progress[1].HEARD = 0; /* gone */
    assert_int_equal(kept(&f, 50), 5);
    f.progress[1] = (struct raft_progress){.match_index = 5, .HEARD = 1};
    assert_int_equal(kept(&f, 50), 5); /* more than four budgets behind */
    shell_fini(&f.s);
}

/* The peer is being sent a snapshot, or stores one. libraft knows only of the sending, and
 * forgets it after two seconds. */
TEST(test_kept_for_a_peer_that_loads_a_snapshot)
{
    struct fixture f;
    set_up(&f, 50, ENTRY);
    lead(&f);
    f.progress[2] = (struct raft_progress){.snapshot_index = 40, .HEARD = 1};
    assert_int_equal(kept(&f, 50), 11);
    f.progress[2].snapshot_index = 0;
    assert_int_equal(kept(&f, 50), 5);
    f.followers = (struct rguard_followers){{{.peer = 3, .snapshot_sent = 35}}, 1};
    assert_int_equal(kept(&f, 50), 16);
    shell_fini(&f.s);
}

/* libraft has cleared its flag that the peer answers. */
TEST(test_kept_for_a_silent_peer)
{
    struct fixture f;
    set_up(&f, 50, ENTRY);
    lead(&f);
    f.s.net.now_ms = 100000;
    f.progress[2] = (struct raft_progress){.match_index = 40};
    assert_int_equal(kept(&f, 50), 5);
    f.followers = (struct rguard_followers){{{.peer = 3, .heard_ms = 91000}}, 1};
    assert_int_equal(kept(&f, 50), 11);
    f.s.net.now_ms = 101000;
    assert_int_equal(kept(&f, 50), 5);
    f.followers.each[0].snapshot_sent = 40;
    assert_int_equal(kept(&f, 50), 5); /* It has acknowledged its snapshot. */
    f.progress[2].match_index = 0;
    f.s.net.now_ms += 3600000;
    assert_int_equal(kept(&f, 50), 11); /* It is still loading. */
    shell_fini(&f.s);
}

static unsigned entries_until_due(uint64_t id, bool first)
{
    struct fixture f;
    unsigned n = 0;
    set_up(&f, 20, ENTRY);
    f.s.rep.node.opt.id = id;
    f.s.rep.node.opt.snapshot_threshold = UINT32_MAX;
    f.s.rep.storage.compaction.staggered = !first;
    do {
        f.s.raft.last_applied = ++n;
    } while (!due(&f));
    shell_fini(&f.s);
    return n;
}

TEST(test_members_stagger_their_snapshots)
{
    assert_int_equal(entries_until_due(1, true), 10);
    assert_int_equal(entries_until_due(2, true), 7);
    assert_int_equal(entries_until_due(3, true), 3);
    assert_int_equal(entries_until_due(3, false), 10);
}

/* ---- a disk that is short of space ----------------------------------------------------------- */

#define MIB   (KIB * KIB)
#define STATE (10 * MIB)

static uint64_t free_on_disk;
static char dir[256];

static uint64_t free_bytes(struct rguard_disk *d)
{
    (void)d;
    return free_on_disk;
}

/* Sets up a replica with a real directory, whose engine links its files, and which has a snapshot at 10
 * and has applied @n entries. */
static void set_up_linking(struct fixture *f, unsigned n)
{
    static const struct rguard_engine engine = {.immutable_files = "*.sst"};
    static struct rguard_disk_ops ops;
    struct rguard_node *node = &f->s.rep.node;
    set_up(f, n, ENTRY);
    snprintf(dir, sizeof dir, "%s/rguard-compaction-XXXXXX", P_tmpdir);
    assert_non_null(mkdtemp(dir));
    shell_open(&f->s, dir, "sync");
    ops = *node->disk->ops;
    ops.free_bytes = free_bytes;
    node->disk->ops = &ops;
    node->opt.engine = &engine;
    node->opt.wal_segment_bytes = MIB;
    RGUARD_RAFT_LOG(&f->s.raft)->snapshot.last_index = 10;
    based(f, 10, STATE);
}

static void tear_down(struct fixture *f)
{
    shell_fini(&f->s);
    sh_exited(sh_run("rm -r %s", dir), 0);
}

TEST(test_space_is_kept_for_the_snapshot_that_frees_dropped_files)
{
    static const struct
    {
        unsigned copied, kept_kib;
    } cases[] = {{0, 20}, {7 * KIB, 27}, {STATE, 0}};
    struct fixture f;
    struct rguard_storage *st = &f.s.rep.storage;
    set_up_linking(&f, 20);
    assert_false(due(&f)); /* The log has 20 KiB more than the snapshot. */
    free_on_disk = 2 * MIB;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        st->compaction.copied_bytes = cases[i].copied;
        assert_int_equal(rguard__log_space(st, UINT32_MAX),
                         rguard_wal_room(f.s.rep.node.wal) + MIB - cases[i].kept_kib * KIB);
    }
    tear_down(&f);
}

static int has_no_state(void *user, struct rguard_mark *mark)
{
    (void)user;
    mark->index = 0;
    return 0;
}

TEST(test_the_log_and_the_snapshots_leave_a_database_an_eighth_of_its_size)
{
    static const struct rguard_engine database = {.immutable_files = "*.sst",
                                                  .durable = has_no_state};
    struct fixture f;
    struct rguard_storage *st = &f.s.rep.storage;
    set_up_linking(&f, 10);
    f.s.rep.node.opt.engine = &database;
    based(&f, 10, STATE);
    rguard__compaction_measure_disk(st, NULL);
    for (free_on_disk = 0; free_on_disk <= 8 * MIB; free_on_disk += MIB / 8) {
        const struct rguard_disk_budget budget = rguard__disk_budget(st);
        const uint64_t rest = free_on_disk > STATE / 8 ? free_on_disk - STATE / 8 : 0;
        /* The log also preallocates a segment. */
        assert_int_equal(budget.log, rest > MIB ? rest - MIB : 0);
        assert_true(budget.snapshot <= rest);
    }
    tear_down(&f);
}

static bool wants_to_free_space(struct fixture *f)
{
    rguard__schedule_tick(&f->s.rep);
    return (f->s.rep.schedule.reasons >> RGUARD_SNAPSHOT_FREES_SPACE & 1) != 0;
}

TEST(test_a_pinned_snapshot_is_not_replaced_at_its_own_entry)
{
    struct fixture f;
    char name[64], path[sizeof dir + sizeof name];
    set_up_linking(&f, 11);
    rguard__snapshot_name(name, 10, 2);
    snprintf(path, sizeof path, "%s/%s", dir, name);
    sh_exited(sh_run("touch %s %s/linked-10-2-0", path, dir), 0);
    f.s.raft.last_applied = 10;
    f.s.rep.full.now = true;
    assert_true(wants_to_free_space(&f));
    const int reader = open(path, O_RDONLY);
    assert_int_equal(flock(reader, LOCK_SH), 0);
    assert_false(wants_to_free_space(&f));
    f.s.raft.last_applied = 11;
    assert_true(wants_to_free_space(&f));
    close(reader);
    tear_down(&f);
}

/* Lets the log work until it has its next segment, or until it has none, as @has_spare says. */
static void await_spare(rguard_wal *wal, bool has_spare)
{
    for (unsigned ms = 0; (rguard_wal_room(wal) > MIB) != has_spare; ms++) {
        assert_true(ms < 10000);
        assert_int_equal(rguard_wal_process(wal), 0);
        (void)usleep(1000);
    }
}

TEST(test_the_log_leaves_its_next_segment_to_a_snapshot_that_has_failed)
{
    static const char data[MIB / 3];
    const struct rguard_wal_record record = {
        .index = 1, .term = 1, .data = data, .len = sizeof data};
    struct fixture f;
    struct rguard_storage *st = &f.s.rep.storage;
    set_up_linking(&f, 10);
    rguard_wal *wal = f.s.rep.node.wal;
    assert_int_equal(rguard_wal_append(wal, &record, 1, NULL, NULL), 0);
    await_spare(wal, true);
    free_on_disk = 0;
    (void)rguard__compaction_tick(st);
    assert_true(rguard_wal_room(wal) > MIB);
    st->compaction.yielded = true; /* The log has preallocated again since that failure. */
    free_on_disk = UINT64_MAX;
    (void)rguard__compaction_tick(st);
    assert_true(rguard_wal_room(wal) > MIB);
    free_on_disk = 0;
    (void)rguard__compaction_tick(st);
    await_spare(wal, false);
    tear_down(&f);
}

TEST(test_members_that_are_away_get_the_whole_budget)
{
    static const char data[ENTRY];
    const unsigned last = 50;
    struct fixture f;
    struct rguard_node *node = &f.s.rep.node;
    set_up_linking(&f, last);
    node->opt.snapshot_threshold = UINT32_MAX;
    for (uint64_t index = 1; index <= last; index++) {
        const struct rguard_wal_record record = {
            .index = index, .term = 2, .data = data, .len = sizeof data};
        assert_int_equal(rguard_wal_append(node->wal, &record, 1, NULL, NULL), 0);
        assert_int_equal(rguard_wal_flush(node->wal), 0);
    }
    based(&f, 10, 0);
    /* Each entry takes 4 KiB with its padding. The newest one is kept in any case. */
    for (unsigned kib = 8; kib < 4 * last; kib++) {
        node->env.log_budget = kib * KIB;
        assert_int_equal(rguard__compaction_staying(&f.s.rep.storage, last, last, &f.followers),
                         kib / 4 + 1);
    }
    tear_down(&f);
}

/* Ends the storing of a snapshot at 10, of whose linked files the engine has @shared bytes too. */
static void stored(struct fixture *f, uint64_t shared)
{
    struct raft_buffer buf = {.len = STATE};
    const struct raft_snapshot s = {.index = 10, .bufs = &buf, .n_bufs = 1};
    struct rguard_put p = rguard__put_begin(&f->s.rep.storage, &s, false);
    p.writer = (struct rguard_snapshot_writer){.head = {.index = 10, .bytes = STATE},
                                               .shared_bytes = shared,
                                               .unshared_bytes = STATE - shared};
    rguard__put_end(&f->s.rep.storage, &p, &f->followers);
}

TEST(test_a_start_remembers_that_files_are_copied)
{
    struct fixture f;
    set_up_linking(&f, 50); /* A snapshot that links is due after 40 entries. */
    for (unsigned links = 0; links < 2; links++) {
        stored(&f, links ? STATE : 0);
        f.s.rep.node.markers = (struct rguard_markers){{0}};
        assert_int_equal(rguard__markers_load(&f.s.rep.node), 0);
        based(&f, 10, STATE);
        assert_int_equal(due(&f), links);
    }
    tear_down(&f);
}

/* Works like set_up_linking(), for a replica that takes interim snapshots. */
static void set_up_interim(struct fixture *f, unsigned n)
{
    set_up_linking(f, n);
    f->s.rep.node.opt.snapshot_threshold = UINT32_MAX;
    free_on_disk = UINT64_MAX;
}

TEST(test_an_interim_snapshot_does_not_put_the_regular_one_off)
{
    struct raft_buffer buf = {.len = STATE};
    struct fixture f;
    set_up_interim(&f, 50); /* The regular one is due 40 entries after the one at 10. */
    f.s.raft.last_applied = 49;
    assert_false(due(&f));
    rguard__compaction_interim(&f.s.rep.storage,
                               &(struct raft_snapshot){.index = 49, .bufs = &buf, .n_bufs = 1});
    RGUARD_RAFT_LOG(&f.s.raft)->snapshot.last_index = 49;
    assert_false(due(&f));
    f.s.raft.last_applied = 50;
    assert_true(due(&f));
    tear_down(&f);
}

TEST(test_an_interim_snapshot_is_due_after_a_long_replay_and_a_pause)
{
    static const struct
    {
        unsigned replay_ms, last_ms, before_last_ms, tight;
        bool due;
    } cases[] = {{199, 0, 0, 0, false},       {200, 0, 0, 0, true},    {200, 0, 0, 1, false},
                 {999, 9000, 9000, 0, false}, {200, 9000, 0, 0, true}, {200, 0, 9000, 0, true}};
    struct fixture f;
    struct rguard_storage *st = &f.s.rep.storage;
    set_up_interim(&f, 20);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        st->put_times = (struct rguard_put_times){.ended_ms = rguard__now(st->node),
                                                  .last_ms = cases[i].last_ms,
                                                  .before_last_ms = cases[i].before_last_ms};
        st->compaction.tight = cases[i].tight;
        assert_int_equal(rguard__interim_is_due(st, cases[i].replay_ms), cases[i].due);
    }
    tear_down(&f);
}

static bool wants_interim(struct fixture *f)
{
    rguard__schedule_tick(&f->s.rep);
    return (f->s.rep.schedule.reasons >> RGUARD_SNAPSHOT_INTERIM & 1) != 0;
}

TEST(test_a_database_that_is_to_be_rebuilt_gets_no_interim_snapshot)
{
    const uint64_t due_for_rebuild = 3;
    struct fixture f;
    set_up_interim(&f, 20);
    f.s.rep.catch_up.cost.total_ms = 1000;
    assert_true(wants_interim(&f));
    assert_int_equal(rguard__marker_make(&f.s.rep.node, RGUARD_MARKER_KEPT, due_for_rebuild), 0);
    assert_false(wants_interim(&f));
    tear_down(&f);
}

/* Stores an interim snapshot at @index, as far as the schedule can tell. */
static void interim_at(struct fixture *f, uint64_t index)
{
    struct raft_buffer buf = {.len = STATE};
    rguard__compaction_interim(&f->s.rep.storage,
                               &(struct raft_snapshot){.index = index, .bufs = &buf, .n_bufs = 1});
    RGUARD_RAFT_LOG(&f->s.raft)->snapshot.last_index = index;
}

static void make_snapshot_file(uint64_t index)
{
    char name[64];
    rguard__snapshot_name(name, index, 2);
    sh_exited(sh_run("touch %s/%s", dir, name), 0);
}

TEST(test_interim_snapshots_that_a_restart_finds_do_not_put_the_regular_one_off)
{
    struct fixture f;
    set_up_interim(&f, 50);
    make_snapshot_file(5);
    make_snapshot_file(10);
    for (uint64_t index = 20; index < 50; index += 10) {
        make_snapshot_file(index);
        RGUARD_RAFT_LOG(&f.s.raft)->snapshot.last_index = index;
        based(&f, index, STATE);
        rguard__compaction_resume(
            &f.s.rep.storage,
            &(struct raft_snapshot){.index = index, .configuration = f.s.raft.configuration});
        f.s.raft.last_applied = 49;
        assert_false(due(&f));
        f.s.raft.last_applied = 50;
        assert_true(due(&f));
    }
    tear_down(&f);
}

TEST(test_a_planned_snapshot_is_interim_only_if_all_that_it_repeats_were)
{
    struct fixture f;
    rguard_replica *rep = &f.s.rep;
    set_up_interim(&f, 20);
    rep->apply.digests.every = 8;
    rep->peers.confirmation.own.index = 11;
    rep->peers.confirmation.replies.unknown = 1;
    for (unsigned kinds = 0; kinds < 4; kinds++) {
        rguard__planned_drop(rep);
        assert_int_equal(rguard__snapshot_decide(rep, kinds & 1), RGUARD_SNAPSHOT_DISCARD);
        assert_int_equal(rguard__snapshot_decide(rep, kinds & 2), RGUARD_SNAPSHOT_DISCARD);
        assert_int_equal(rep->unconfirmed.planned, 24);
        rguard__snapshot_before_command(rep, 25);
        assert_int_equal(rep->schedule.is_interim, kinds == 3);
    }
    tear_down(&f);
}

TEST(test_a_long_replay_counts_from_the_last_regular_snapshot)
{
    struct fixture f;
    rguard_replica *rep = &f.s.rep;
    uint64_t index = 10;
    set_up_interim(&f, 50);
    for (unsigned round = 0; round < 2; round++) {
        for (unsigned ms = 2000; ms <= RGUARD_REPLAY_MS; ms += 2000) {
            rguard__cost_spent(rep, 2000);
            assert_int_equal(rep->schedule.reasons >> RGUARD_SNAPSHOT_CHEAPER_LOAD & 1, ms > 3000);
            assert_int_equal(rep->schedule.reasons >> RGUARD_SNAPSHOT_LONG_REPLAY & 1,
                             ms == RGUARD_REPLAY_MS);
            interim_at(&f, ++index);
            rguard__snapshot_attempted(&rep->schedule, true);
        }
        based(&f, index, STATE);
    }
    tear_down(&f);
}

TEST(test_an_interim_snapshot_that_is_left_alone_counts_as_regular)
{
    struct fixture f;
    set_up_interim(&f, 50);
    interim_at(&f, 30);
    rguard__snapshot_keep_least(&f.s.rep.storage, 30);
    assert_int_equal(rguard__last_regular(&f.s.rep.storage), 30);
    tear_down(&f);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
