/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots that are bad although their checksums match. The engine here keeps its state in plain
 * memory, with an incremental digest.
 * test_kv_bad_snapshot.py has the cases in which a process ends. */
#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster.h"
#include "sh.h"
#include "unit.h"

#define THRESHOLD   20u
#define PATIENCE_MS 20000u

enum way { PIECE, STREAM, FILES };

struct sum
{
    uint64_t value, digest;
    uint64_t view;
    uint64_t
        refuses_from; /* a snapshot with this value or a greater one does not load; 0: all do */
};

static struct sum sums[3];
static enum way way;
static struct cluster cluster;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct sum *s = user;
    (void)index;
    (void)cmd;
    (void)len;
    (void)result;
    s->value++;
    s->digest++;
    return 0;
}

static uint64_t digest(void *user)
{
    return ((struct sum *)user)->digest;
}

static int snapshot(void *user, void **data, size_t *len)
{
    *len = sizeof(uint64_t);
    *data = malloc(*len);
    if (*data == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, &((struct sum *)user)->value, *len);
    return 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    struct sum *s = user;
    (void)index;
    s->view = s->value;
    *view = &s->view;
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    (void)user;
    return rguard_stream_write(out, view, sizeof(uint64_t));
}

static FILE *open_in(const char *dir, const char *mode)
{
    char path[512];
    snprintf(path, sizeof path, "%s/value", dir);
    return fopen(path, mode);
}

static int view_files(void *user, void *view, const char *dir)
{
    FILE *f = open_in(dir, "we");
    (void)user;
    if (f == NULL) {
        return -errno;
    }
    const size_t n = fwrite(view, sizeof(uint64_t), 1, f);
    return fclose(f) == 0 && n == 1 ? 0 : -EIO;
}

static void view_close(void *user, void *view)
{
    (void)user;
    (void)view;
}

/* The digest of a state is its value. */
static int read_value(void *user, const struct rguard_load *what, uint64_t *value)
{
    (void)user;
    *value = 0;
    if (what->dir == NULL) {
        return what->bytes > 0 ? rguard_stream_read(what->stream, value, sizeof *value) : 0;
    }
    FILE *f = open_in(what->dir, "re");
    if (f == NULL) {
        return -errno;
    }
    const size_t n = fread(value, sizeof *value, 1, f);
    return fclose(f) == 0 && n == 1 ? 0 : -EIO;
}

static int load(void *user, const struct rguard_load *what)
{
    struct sum *s = user;
    int rv = read_value(user, what, &s->value);
    s->digest = s->value;
    return rv == 0 && s->refuses_from != 0 && s->value >= s->refuses_from ? -EINVAL : rv;
}

static void prepare(struct test_node *node, struct rguard_replica_options *o)
{
    struct sum *s = &sums[o->id - 1];
    s->value = s->digest = 0;
    node->engine.engine = (struct rguard_engine){.size = sizeof node->engine.engine,
                                                 .user = s,
                                                 .apply = apply,
                                                 .digest = digest,
                                                 .digest_snapshot = read_value,
                                                 .load = load,
                                                 .snapshot = way == PIECE ? snapshot : NULL,
                                                 .view_open = way != PIECE ? view_open : NULL,
                                                 .view_close = way != PIECE ? view_close : NULL,
                                                 .view_write = way == STREAM ? view_write : NULL,
                                                 .view_files = way == FILES ? view_files : NULL};
}

static uint64_t snapshot_of(unsigned i)
{
    sh_exited(sh_run("ls %s | sed -n 's/^snapshot-0*//p' | tail -n 1", cluster.nodes[i].dir), 0);
    return strtoull(sh_output, NULL, 10);
}

static void write_until_snapshot(unsigned i)
{
    const uint64_t before = snapshot_of(i);
    for (unsigned n = 0; snapshot_of(i) == before; n++) {
        assert_true(n < 2000);
        cluster_commit(&cluster, 1, 1);
        cluster_run(&cluster, 5);
    }
}

static void begin(enum way how)
{
    way = how;
    memset(sums, 0, sizeof sums);
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = THRESHOLD;
    cluster.snapshot_trailing = 2;
    cluster.prepare = prepare;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&cluster, i);
    }
    write_until_snapshot(0);
}

static int end(void **state)
{
    (void)state;
    cluster_destroy(&cluster);
    return unsetenv("RGUARD_TEST_OFF");
}

static bool all_are_right(struct cluster *c)
{
    return cluster_has_converged(c) && cluster_info(c, 0).ladder == RGUARD_LADDER_SERVING &&
           sums[0].value == sums[1].value && sums[0].value == sums[2].value;
}

static bool has_reloaded(struct cluster *c)
{
    return cluster_info(c, 0).reloads > 0;
}

static void test_a_stray_write_is_found_and_undone(void **state)
{
    /* The switch is "snapshot_content". */
    begin(*(enum way *)*state);
    sums[0].value += 1000000;
    cluster_commit(&cluster, THRESHOLD + 2, 1);
    assert_true(cluster_until(&cluster, has_reloaded, PATIENCE_MS));
    assert_true(cluster_until(&cluster, all_are_right, PATIENCE_MS));
    assert_int_equal(cluster_info(&cluster, 1).reloads + cluster_info(&cluster, 2).reloads, 0);
}

TEST_WITH(test_without_the_check_a_stray_write_is_stored, NULL, end)
{
    /* The comparison after a load would refuse the stored snapshot, and so hide it. */
    setenv("RGUARD_TEST_OFF", "snapshot_content,load_digest", 1);
    begin(STREAM);
    sums[0].value += 1000000;
    write_until_snapshot(0);
    cluster_down(&cluster, 0);
    cluster_up(&cluster, 0);
    assert_true(sums[0].value > 1000000);
}

TEST_WITH(test_a_repair_takes_the_older_snapshot, NULL, end)
{
    begin(STREAM);
    const uint64_t behind_the_older = sums[0].view + 1;
    write_until_snapshot(0);
    sums[0].refuses_from = behind_the_older;
    sums[0].value += 1000000;
    cluster_commit(&cluster, THRESHOLD + 2, 1);
    assert_true(cluster_until(&cluster, has_reloaded, PATIENCE_MS));
    assert_true(cluster_until(&cluster, all_are_right, PATIENCE_MS));
}

static uint64_t unloadable;

static bool has_replaced_it(struct cluster *c)
{
    (void)c;
    return snapshot_of(0) > unloadable;
}

/* Node 1 starts from its older snapshot and makes a new one. Returns whether the bad one stays. */
static bool keeps_the_bad_snapshot(void)
{
    begin(STREAM);
    const uint64_t behind_the_older = sums[0].view + 1;
    write_until_snapshot(0);
    cluster_commit(&cluster, 2, 1);
    assert_true(cluster_until(&cluster, all_are_right, PATIENCE_MS));
    cluster_down(&cluster, 0);
    unloadable = snapshot_of(0);
    sums[0].refuses_from = behind_the_older;
    cluster_commit(&cluster, 1, 1);
    cluster_up(&cluster, 0);
    assert_true(cluster_until(&cluster, has_replaced_it, PATIENCE_MS));
    cluster_down(&cluster, 0);
    return sh_run("ls %s/snapshot-%020llu-*", cluster.nodes[0].dir,
                  (unsigned long long)unloadable) == 0;
}

TEST_WITH(test_a_snapshot_that_does_not_load_goes_once_it_is_replaced, NULL, end)
{
    assert_false(keeps_the_bad_snapshot());
}

TEST_WITH(test_a_node_whose_snapshots_do_not_load_takes_a_peers, NULL, end)
{
    begin(STREAM);
    write_until_snapshot(0);
    cluster_down(&cluster, 0);
    sums[0].refuses_from = 1;
    cluster_up(&cluster, 0);
    assert_int_equal(sums[0].value, 0); /* no part of a snapshot is left */
    sums[0].refuses_from = 0;
    assert_true(cluster_until(&cluster, all_are_right, PATIENCE_MS));
}

static int know_no_format(void *user, const void *data, size_t len)
{
    (void)user, (void)data;
    return len != 0 ? RGUARD_EPROTO : 0;
}

static void set_flag(void *flag)
{
    *(bool *)flag = true;
}

/* Tries two wrong builds before the right one starts: one of release 0.2, and one compiled anew. */
static void prepare_after_wrong_builds(struct test_node *node, struct rguard_replica_options *o)
{
    prepare(node, o);
    struct rguard_engine wrong[] = {*o->engine, *o->engine};
    struct rguard_replica_options options = *o;
    wrong[0].size = offsetof(struct rguard_engine, digest_snapshot);
    wrong[1].load = NULL;
    wrong[1].restore = know_no_format;
    sums[0].refuses_from = 1;
    for (options.engine = wrong; options.engine < wrong + 2; options.engine++) {
        rguard_replica *rep;
        bool closed = false;
        assert_int_equal(rguard_replica_open(&options, &rep, NULL, 0), 0);
        assert_int_equal(rguard_replica_start(rep, NULL, 0), -EIO);
        rguard_replica_close(rep, set_flag, &closed);
        while (!closed) {
            cluster_run(&cluster, 5);
        }
    }
    sums[0].refuses_from = 0;
}

TEST_WITH(test_a_wrong_build_does_not_start_and_keeps_the_directory, NULL, end)
{
    begin(PIECE);
    write_until_snapshot(0);
    write_until_snapshot(0);
    cluster_down(&cluster, 0);
    cluster.prepare = prepare_after_wrong_builds;
    cluster_up(&cluster, 0);
    assert_true(sums[0].value >= THRESHOLD); /* It has loaded a snapshot of its own. */
}

static atomic_uint shortages;

static int run_short(void *user, const struct rguard_load *what, uint64_t *value)
{
    return atomic_fetch_add(&shortages, 1) < 2 ? -ENOMEM : read_value(user, what, value);
}

static void prepare_shortage(struct test_node *node, struct rguard_replica_options *o)
{
    prepare(node, o);
    node->engine.engine.digest_snapshot = run_short;
}

TEST_WITH(test_a_shortage_is_no_damage, NULL, end)
{
    begin(STREAM);
    cluster_down(&cluster, 0);
    cluster.prepare = prepare_shortage;
    cluster_up(&cluster, 0);
    write_until_snapshot(0);
    assert_true(atomic_load(&shortages) > 2);
    assert_int_equal(cluster_info(&cluster, 0).violations, 0);
}

int main(void)
{
    static enum way ways[] = {PIECE, STREAM, FILES};
    ADD_TEST("a stray write, one piece", test_a_stray_write_is_found_and_undone, NULL, end,
             &ways[0]);
    ADD_TEST("a stray write, a stream", test_a_stray_write_is_found_and_undone, NULL, end,
             &ways[1]);
    ADD_TEST("a stray write, files", test_a_stray_write_is_found_and_undone, NULL, end, &ways[2]);
    return run_all_tests(NULL, NULL);
}
