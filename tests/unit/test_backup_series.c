/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how several backups are joined (backup_series.h). */
#include "raftlog/storage/backup_series.h"
#include "sh.h"
#include "unit.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define MOST_PARTS 4
#define ENTRIES    40

/* A log has one digit for each entry from 1 on, which is its term. The backup has the entries after @snapshot. */
struct part
{
    const char *log;
    uint64_t snapshot;
    uint64_t stopped; /* This is the id of the node, among three voters, if it had stopped. */
    uint64_t cluster;
    uint8_t content; /* Each command is this byte. */
};

static const char *const names[MOST_PARTS] = {"a", "b", "c", "d"};
static char folder[256], why[1024];
/* The series begins after this snapshot, and has these terms from there on. */
static uint64_t base;
static char terms[ENTRIES + 1];

static int setup(void **state)
{
    (void)state;
    sh_make_dir(folder, sizeof folder);
    return chdir(folder);
}

static int teardown(void **state)
{
    (void)state;
    return chdir("/") | sh_remove_dir(folder);
}

static uint64_t term_at(const char *log, uint64_t index)
{
    return index == 0 ? 0 : (uint64_t)(log[index - 1] - '0');
}

static int read_state(void *user, void *buf, size_t len)
{
    (void)user;
    memset(buf, 's', len);
    return 0;
}

static void write_part(const char *name, const struct part *p)
{
    const uint64_t last = strlen(p->log);
    struct rguard_backup b = {.file = fopen(name, "w"),
                              .is_stopped = p->stopped != 0,
                              .voters = {1, 2, 3},
                              .info = {.cluster = p->cluster,
                                       .node = p->stopped,
                                       .snapshot_index = p->snapshot,
                                       .snapshot_term = term_at(p->log, p->snapshot),
                                       .snapshot_bytes = p->snapshot != 0,
                                       .last_index = last,
                                       .last_term = term_at(p->log, last)}};
    uint8_t command[RGUARD_ENVELOPE_BYTES + 1] = {[RGUARD_ENVELOPE_BYTES] = p->content};
    rguard__envelope_write(command, command + RGUARD_ENVELOPE_BYTES, 1);
    assert_int_equal(rguard__backup_put_head(&b, &(rguard_stream){.read = read_state}), 0);
    for (uint64_t index = p->snapshot + 1; index <= last; index++) {
        const struct rguard_wal_record e = {.term = term_at(p->log, index),
                                            .type = index == 1 ? RAFT_CHANGE : RAFT_COMMAND,
                                            .len = sizeof command,
                                            .data = command};
        assert_int_equal(rguard__backup_put_entry(&b, &e), 0);
    }
    assert_int_equal(fclose(b.file), 0);
}

static int take_state(void *user, const struct rguard_backup *b, rguard_stream *in)
{
    (void)user, (void)in;
    base = b->info.snapshot_index;
    memset(terms, 0, sizeof terms);
    return 0;
}

static int take_entry(void *user, const struct rguard_wal_record *e)
{
    (void)user;
    assert_int_equal(e->index, base + strlen(terms) + 1);
    terms[strlen(terms)] = (char)('0' + e->term);
    return 0;
}

/* Joins the @n @parts as a restore does, with the files in the order that begins at @first. */
static int join_from(const struct part *parts, size_t n, size_t first)
{
    const struct rguard_backup_sink sink = {NULL, take_state, take_entry};
    struct rguard_series s = {.n = 0};
    for (size_t i = 0; i < n; i++) {
        write_part(names[i], &parts[(first + i) % n]);
    }
    int rv = rguard__series_open(&s, names, n, why, sizeof why);
    rv = rv != 0 ? rv : rguard__series_check_quorum(&s, why, sizeof why);
    rv = rv != 0 ? rv : rguard__series_read(&s, &sink, NULL, why, sizeof why);
    rguard__series_close(&s);
    return rv;
}

static void joins_to(const struct part *parts, size_t n, uint64_t snapshot, const char *log)
{
    for (size_t first = 0; first < n; first++) {
        assert_int_equal(join_from(parts, n, first), 0);
        assert_int_equal(base, snapshot);
        assert_string_equal(terms, log + snapshot);
    }
}

static void is_refused(const struct part *parts, size_t n, const char *reason)
{
    for (size_t first = 0; first < n; first++) {
        assert_int_equal(join_from(parts, n, first), RGUARD_EREFUSED);
        assert_non_null(strstr(why, reason));
    }
}

TEST_WITH(the_end_has_the_highest_term_though_another_log_is_longer, setup, teardown)
{
    const struct part parts[] = {{.log = "11222222", .snapshot = 1},
                                 {.log = "11223", .snapshot = 3}};
    joins_to(parts, 2, 1, "11223");
}

TEST_WITH(a_gap_is_refused_with_the_entries_that_would_be_lost, setup, teardown)
{
    const struct part parts[] = {{.log = "111"}, {.log = "11111111", .snapshot = 5}};
    is_refused(parts, 2, "no backup has the entries 4 to 5");
    is_refused(parts, 2, "would lose the entries 4 to 8");
}

TEST_WITH(logs_that_disagree_on_a_committed_entry_are_refused, setup, teardown)
{
    const struct part terms_differ[] = {{.log = "11222"}, {.log = "113333", .snapshot = 4}},
                      bytes_differ[] = {{.log = "1111"}, {.log = "11111", .content = 1}},
                      lacks_snapshot[] = {{.log = "113"}, {.log = "11222", .snapshot = 5}},
                      clusters_differ[] = {{.log = "11"}, {.log = "11", .cluster = 7}};
    is_refused(terms_differ, 2, "disagree on entry 4");
    is_refused(bytes_differ, 2, "disagree on entry 2");
    is_refused(lacks_snapshot, 2, "disagree on entry 5");
    is_refused(clusters_differ, 2, "of cluster");
}

TEST_WITH(stopped_members_must_be_a_majority, setup, teardown)
{
    const struct part parts[] = {{.log = "1111", .stopped = 2},
                                 {.log = "1111", .stopped = 2},
                                 {.log = "111"},
                                 {.log = "111111", .stopped = 3, .snapshot = 2}};
    is_refused(parts, 3, "only 1 of the 3 voters");
    joins_to(parts, 4, 0, "111111");
}

TEST_WITH(stopped_members_must_not_have_run_again, setup, teardown)
{
    const struct part parts[] = {
        {.log = "11", .stopped = 1}, {.log = "11", .stopped = 2}, {.log = "112"}};
    is_refused(parts, 3, "may have run again");
}

TEST_WITH(a_stopped_member_that_lags_behind_all_snapshots_still_counts, setup, teardown)
{
    const struct part parts[] = {{.log = "11", .stopped = 1},
                                 {.log = "111111", .stopped = 2, .snapshot = 4}};
    joins_to(parts, 2, 4, "111111");
}

/* Each backup but the last may end with entries that a later leader has replaced. */
TEST_WITH(backups_that_overlap_give_the_committed_log, setup, teardown)
{
    unsigned seed = 1;
    for (int round = 0; round < 200; round++) {
        char truth[ENTRIES + 1] = "1", logs[MOST_PARTS][ENTRIES + 1] = {""};
        struct part parts[MOST_PARTS];
        for (size_t i = 1; i < ENTRIES; i++) {
            truth[i] = (char)(truth[i - 1] + (truth[i - 1] < '8' && rand_r(&seed) % 6 == 0));
        }
        truth[ENTRIES - 1] = '9';
        size_t snapshot = (size_t)rand_r(&seed) % 10;
        for (size_t i = 0; i < MOST_PARTS; i++) {
            const bool is_last = i == MOST_PARTS - 1;
            const size_t end = is_last ? ENTRIES : snapshot + 1 + (size_t)rand_r(&seed) % 8;
            memcpy(logs[i], truth, end);
            if (!is_last && truth[end] != truth[end - 1]) {
                memset(logs[i] + end, truth[end - 1], 3);
            }
            parts[i] = (struct part){.log = logs[i], .snapshot = snapshot};
            snapshot += (size_t)rand_r(&seed) % (end - snapshot + 1);
        }
        joins_to(parts, MOST_PARTS, parts[0].snapshot, truth);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
