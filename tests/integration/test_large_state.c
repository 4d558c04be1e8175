/* SPDX-License-Identifier: Apache-2.0 */
/* A start reads a large snapshot once, and a follower applies a long backlog in slices. The engine
 * counts its entries, and as a rule has RGUARD_ENGINE_LOAD_UNVERIFIED or restore(). */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "sh.h"
#include "unit.h"

#define PATIENCE_MS 20000u
#define THRESHOLD   20u
#define BACKLOG     400u
/* A snapshot has this many words, and word i is the count plus i. That is enough to read ahead. */
#define WORDS (640u << 10)
/* With this many words, the reads are longer and a second thread provides the buffer's pages. */
#define MANY_WORDS ((33u << 17) + 1)

static size_t n_words = WORDS;
static uint64_t counts[3];
static const uint64_t *slow_count; /* The engine with this count takes 10 ms for an entry. */
static unsigned wrong_loads, restores;
static bool is_starting;
static struct cluster cluster;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)index;
    (void)cmd;
    (void)len;
    (void)result;
    if (user == slow_count) {
        usleep(10000);
    }
    ++*(uint64_t *)user;
    return 0;
}

static uint64_t digest(void *user)
{
    return *(uint64_t *)user;
}

static int snapshot(void *user, void **data, size_t *len)
{
    uint64_t *words = *data = malloc(n_words * sizeof *words);
    for (size_t i = 0; words != NULL && i < n_words; i++) {
        words[i] = *(uint64_t *)user + i;
    }
    *len = n_words * sizeof *words;
    return words != NULL ? 0 : -ENOMEM;
}

/* Accepts any bytes, and overlooks errors. Each wrong word makes the count wrong. */
static int load(void *user, const struct rguard_load *what)
{
    static uint64_t words[WORDS];
    uint64_t wrong = 0;
    words[0] = 0;
    (void)rguard_stream_read(what->stream, words, what->bytes);
    for (size_t i = 0; i < what->bytes / sizeof words[0]; i++) {
        wrong += words[i] != words[0] + i;
    }
    wrong_loads += wrong != 0;
    *(uint64_t *)user = words[0] + wrong * 1000;
    return 0;
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    counts[o->id - 1] = 0;
    node->engine.engine = (struct rguard_engine){.size = sizeof node->engine.engine,
                                                 .user = &counts[o->id - 1],
                                                 .apply = apply,
                                                 .digest = digest,
                                                 .snapshot = snapshot,
                                                 .load = load,
                                                 .flags = RGUARD_ENGINE_LOAD_UNVERIFIED};
}

static int restore(void *user, const void *data, size_t len)
{
    const uint64_t *words = data;
    restores++;
    wrong_loads += len != 0 && len != n_words * sizeof *words;
    *(uint64_t *)user = len > 0 ? words[0] : 0;
    for (size_t i = 0; i < len / sizeof *words; i++) {
        wrong_loads += words[i] != words[0] + i;
    }
    return 0;
}

static const struct rguard_disk_ops *real_ops;
static _Atomic uint64_t bytes_read;

static int64_t counting_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                             uint64_t offset)
{
    bytes_read += restores == 0 ? len : 0;
    return real_ops->read(d, f, buf, len, offset);
}

/* A start asks for the digest before it loads. From then on, the reads of snapshots are counted. */
static uint64_t digest_and_count(void *user)
{
    static struct rguard_disk_ops counting;
    const rguard_replica *rep = cluster.nodes[0].rep;
    if (rep != NULL && real_ops == NULL) {
        real_ops = rep->node.disk->ops;
        counting = *real_ops;
        counting.read = counting_read;
        rep->node.disk->ops = &counting;
    }
    return digest(user);
}

static void prepare_restore(struct test_node *node, struct rguard_replica_options *o)
{
    prepare(node, o);
    node->rep = NULL;
    real_ops = NULL;
    bytes_read = restores = 0;
    node->engine.engine.digest = digest_and_count;
    node->engine.engine.load = NULL;
    node->engine.engine.flags = 0;
    node->engine.engine.restore = restore;
}

static int teardown(void **state)
{
    (void)state;
    n_words = WORDS;
    if (is_starting) { /* The loop cannot be closed after a start has failed. */
        is_starting = false;
        return sh_remove_dir(cluster.dir);
    }
    cluster_destroy(&cluster);
    return 0;
}

/* ---- the start ------------------------------------------------------------------------------- */

static unsigned wanted;

static bool has_snapshots(struct cluster *c)
{
    return sh_count_names(c->nodes[0].dir, "snapshot-") == wanted;
}

/* Writes until the lone node has one more snapshot, stops it, and returns its count. */
static uint64_t run_until_snapshot(void)
{
    wanted++;
    cluster_up(&cluster, 0);
    cluster_commit(&cluster, THRESHOLD + 2, 1);
    AWAIT(&cluster, has_snapshots(&cluster));
    cluster_down(&cluster, 0);
    return counts[0];
}

static uint64_t begin_alone(void)
{
    wanted = wrong_loads = 0;
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = THRESHOLD;
    cluster.prepare = prepare;
    return run_until_snapshot();
}

static void damage_newest_snapshot_at(unsigned offset)
{
    sh_exited(sh_run("printf damage | dd of=$(ls %s/snapshot-* | tail -n 1) bs=1 seek=%u "
                     "conv=notrunc",
                     cluster.nodes[0].dir, offset),
              0);
}

static void damage_newest_snapshot(void)
{
    damage_newest_snapshot_at(3000000);
}

static void expect_start_with(uint64_t count)
{
    is_starting = true;
    cluster_up(&cluster, 0);
    is_starting = false;
    AWAIT(&cluster, cluster_has_converged(&cluster));
    assert_int_equal(counts[0], count);
}

TEST_WITH(test_an_intact_snapshot_loads, NULL, teardown)
{
    expect_start_with(begin_alone());
}

TEST_WITH(test_a_damaged_snapshot_gives_way_to_the_log, NULL, teardown)
{
    (void)state; /* It goes red with the switch "snapshot_crc". */
    const uint64_t count = begin_alone();
    damage_newest_snapshot();
    expect_start_with(count);
    assert_int_equal(wrong_loads, 1); /* So the file was not read before. */
}

TEST_WITH(test_a_damaged_snapshot_gives_way_to_the_older_one, NULL, teardown)
{
    (void)begin_alone();
    const uint64_t count = run_until_snapshot();
    damage_newest_snapshot();
    expect_start_with(count);
}

/* A crash after a snapshot from the leader was stored leaves such a directory. */
TEST_WITH(test_a_damaged_snapshot_does_not_replace_the_log, NULL, teardown)
{
    const uint64_t count = begin_alone();
    sh_exited(sh_run("cd %s && cp -a 1 before", cluster.dir), 0);
    (void)run_until_snapshot();
    sh_exited(sh_run("cd %s && cp 1/snapshot-* before && rm -r 1 && mv before 1", cluster.dir), 0);
    damage_newest_snapshot();
    expect_start_with(count);
    assert_int_equal(wrong_loads, 0);
}

TEST_WITH(test_a_snapshot_is_read_once_for_restore, NULL, teardown)
{
    const uint64_t count = begin_alone(), bytes = WORDS * sizeof(uint64_t);
    cluster.prepare = prepare_restore;
    expect_start_with(count);
    assert_int_equal(wrong_loads, 0);
    assert_in_range(bytes_read, bytes, 2 * bytes - 1);
}

TEST_WITH(test_restore_gets_nothing_of_a_damaged_snapshot, NULL, teardown)
{
    (void)state; /* It goes red with the switch "snapshot_crc". */
    (void)begin_alone();
    const uint64_t count = run_until_snapshot();
    damage_newest_snapshot();
    cluster.prepare = prepare_restore;
    expect_start_with(count);
    assert_int_equal(wrong_loads, 0);
    assert_int_equal(restores, 1);
}

/* Starts from a snapshot of MANY_WORDS that is damaged at @offset, unless that is 0. */
static void start_with_many_words(unsigned offset)
{
    n_words = MANY_WORDS;
    const uint64_t count = begin_alone();
    if (offset != 0) {
        damage_newest_snapshot_at(offset);
    }
    cluster.prepare = prepare_restore;
    expect_start_with(count);
    assert_int_equal(wrong_loads, 0);
    assert_int_equal(restores, offset == 0);
}

TEST_WITH(test_restore_gets_all_of_a_huge_snapshot, NULL, teardown)
{
    start_with_many_words(0);
}

TEST_WITH(test_restore_gets_no_huge_snapshot_with_early_damage, NULL, teardown)
{
    (void)state; /* It goes red with the switch "snapshot_crc". */
    start_with_many_words(6u << 20);
}

TEST_WITH(test_restore_gets_no_huge_snapshot_with_late_damage, NULL, teardown)
{
    (void)state; /* It goes red with the switch "snapshot_crc". */
    start_with_many_words(MANY_WORDS * sizeof(uint64_t) - 100);
}

/* ---- the start of a member, whose worker loads ----------------------------------------------- */

static uint64_t member_flags;
static int (*member_load)(void *user, const struct rguard_load *what);

/* Takes a wrong word for a size that it cannot allocate, long before the checksum is reached. */
static int load_until_wrong(void *user, const struct rguard_load *what)
{
    uint64_t first = 0, word = 0;
    for (size_t i = 0; i < what->bytes / sizeof word; i++) {
        (void)rguard_stream_read(what->stream, &word, sizeof word);
        first = i == 0 ? word : first;
        if (word != first + i) {
            wrong_loads++;
            return -ENOMEM;
        }
    }
    *(uint64_t *)user = first;
    return 0;
}

/* A start asks for the digest before it loads. A service makes the same choice as this function. */
static uint64_t digest_and_load_meanwhile(void *user)
{
    rguard_replica *rep = cluster.nodes[0].rep;
    if (is_starting && rep != NULL && !rguard__has_started(&rep->node)) {
        rguard__first_load_may_wait(&rep->loads);
    }
    return digest(user);
}

static void prepare_member(struct test_node *node, struct rguard_replica_options *o)
{
    prepare(node, o);
    node->rep = NULL;
    node->engine.engine.digest = digest_and_load_meanwhile;
    node->engine.engine.load = member_load;
    node->engine.engine.flags = member_flags;
}

static bool member_has_recovered(struct cluster *c)
{
    return cluster_has_converged(c) && counts[0] == counts[1];
}

/* Starts a member whose newest snapshot is corrupt, with @flags and @how for its load(). */
static void start_corrupt_member(uint64_t flags, int (*how)(void *, const struct rguard_load *))
{
    cluster_init(&cluster, 3);
    cluster.election_ms = CLUSTER_NEVER_MS;
    cluster.snapshot_threshold = THRESHOLD;
    cluster.prepare = prepare;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&cluster, i);
    }
    cluster_elect(&cluster, 1);
    cluster_commit_snapshots(&cluster, 1);
    AWAIT(&cluster, cluster_has_converged(&cluster));
    cluster_down(&cluster, 0);
    damage_newest_snapshot_at(1500000);

    wrong_loads = 0;
    member_flags = flags;
    member_load = how;
    cluster.prepare = prepare_member;
    is_starting = true;
    cluster_up(&cluster, 0);
    is_starting = false;
    assert_true(rguard__lacks_state(&cluster.nodes[0].rep->node));
    AWAIT(&cluster, member_has_recovered(&cluster));
}

TEST_WITH(test_a_worker_reads_once_and_refuses_a_corrupt_snapshot, NULL, teardown)
{
    start_corrupt_member(RGUARD_ENGINE_LOAD_UNVERIFIED, load);
    assert_int_equal(wrong_loads, 1); /* So the file was not read before. */
}

TEST_WITH(test_a_worker_blames_the_disk_for_what_corrupt_bytes_make_the_engine_say, NULL, teardown)
{
    start_corrupt_member(RGUARD_ENGINE_LOAD_UNVERIFIED, load_until_wrong);
    assert_int_equal(wrong_loads, 1);
}

TEST_WITH(test_a_worker_gives_no_corrupt_byte_to_an_engine_without_the_flag, NULL, teardown)
{
    start_corrupt_member(0, load);
    assert_int_equal(wrong_loads, 0);
}

/* ---- the backlog ----------------------------------------------------------------------------- */

static uint64_t seen, most_at_once;

static void after_poll(uv_check_t *check)
{
    (void)check;
    most_at_once = counts[2] - seen > most_at_once ? counts[2] - seen : most_at_once;
    seen = counts[2];
}

/* Node 3 is too patient to become the leader, which would apply all at once. */
static void prepare_patient(struct test_node *node, struct rguard_replica_options *o)
{
    prepare(node, o);
    o->election_ms = o->id == 3 ? 3 * PATIENCE_MS : o->election_ms;
}

TEST_WITH(test_a_restarted_follower_applies_its_log_in_slices, NULL, teardown)
{
    static uv_check_t check;
    cluster_init(&cluster, 3);
    cluster.command_bytes = 32u << 10;
    cluster.snapshot_threshold = 100 * BACKLOG;
    cluster.prepare = prepare_patient;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&cluster, i);
    }
    for (unsigned i = 0; i < BACKLOG / 20; i++) {
        cluster_commit(&cluster, 20, 1);
    }
    AWAIT(&cluster, cluster_has_converged(&cluster));
    cluster_down(&cluster, 2);
    cluster_up(&cluster, 2);
    uv_check_init(&cluster.loop, &check);
    uv_check_start(&check, after_poll);
    const bool converged = cluster_until(&cluster, cluster_has_converged, PATIENCE_MS);
    uv_close((uv_handle_t *)&check, NULL);
    after_poll(NULL);
    assert_true(converged && counts[2] >= BACKLOG);
    assert_in_range(most_at_once, 1, BACKLOG * 3 / 4);
}

static void count_answer(void *user, int status, void *result, uint64_t index)
{
    (void)status, (void)result, (void)index;
    ++*(unsigned *)user;
}

static bool slow_engine_has_begun(struct cluster *c)
{
    return *slow_count > 0 || cluster_leader(c) != slow_count - counts;
}

TEST_WITH(test_a_close_does_not_wait_for_a_long_backlog, NULL, teardown)
{
    unsigned answers = 0;
    cluster_init(&cluster, 3);
    cluster.prepare = prepare;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&cluster, i);
    }
    AWAIT(&cluster, cluster_has_converged(&cluster));
    const unsigned leader = cluster_await_leader(&cluster);
    slow_count = &counts[leader];
    const unsigned taken = cluster_propose(&cluster, leader, BACKLOG, 1, count_answer, &answers);
    AWAIT(&cluster, slow_engine_has_begun(&cluster));
    const bool leads = cluster_leader(&cluster) == (int)leader;
    const uint64_t before = counts[leader];
    cluster.nodes[leader].rep->catch_up.cost.closing_ms = 4900; /* This spares the test the wait. */
    cluster_down(&cluster, leader);
    slow_count = NULL;
    assert_int_equal(answers, taken);
    assert_true(!leads || counts[leader] - before < BACKLOG / 2);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
