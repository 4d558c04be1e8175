/* SPDX-License-Identifier: Apache-2.0 */
/* Tries each row of the table of the data directory on a real directory, and the markers. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "raftlog/storage/storage.h"
#include "sh.h"
#include "unit.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#define FOR_EACH_ROW(r) \
    size_t n_rows;      \
    for (const struct rguard_dir_row *r = rguard__dir_rows(&n_rows); n_rows-- > 0; r++)

static const struct rguard_wal_options options = {.size = sizeof options,
                                                  .node_id = 1,
                                                  .segment_bytes = 1u << 20};
static char dir[128];

/* Returns a name that matches the row @r. It is valid until the next call. */
static const char *example_of(const struct rguard_dir_row *r)
{
    static char name[96];
    snprintf(name, sizeof name, "%s", r->pattern);
    for (char *c = name; *c != '\0'; c++) {
        *c = *c == '#' && c[1] == '#' ? '0' : strchr("#+*", *c) != NULL ? '1' : *c;
    }
    return name;
}

static bool has(const char *prefix, const char *name)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%s%s", dir, prefix, name);
    return access(path, F_OK) == 0;
}

static void touch(const char *prefix, const char *name)
{
    sh_exited(sh_run("touch %s/%s%s", dir, prefix, name), 0);
}

static void empty_the_directory(void)
{
    sh_exited(sh_run("rm -f %s/*", dir), 0);
}

static int open_and_close(void)
{
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *wal;
    const int rv = rguard__real_log(NULL, dir, &options, &wal, &report);
    return rv != 0 ? rv : rguard_wal_close(wal);
}

TEST(test_no_row_hides_another)
{
    unsigned i = 0;
    FOR_EACH_ROW (r) {
        assert_ptr_equal(rguard__dir_row(example_of(r)), r);
        const bool is_marker =
            strchr(r->pattern, '+') != NULL &&
            sh_run("grep -q '^#define RGUARD_MARKER_.* \"%.*s\"' wal/disk/data_dir.h",
                   (int)strcspn(r->pattern, "-"), r->pattern) == 0;
        assert_int_equal(is_marker, i++ < RGUARD_MARKERS);
    }
}

TEST(test_each_name_of_the_header_has_a_row)
{
    sh_exited(sh_run("sed -n 's/^#define RGUARD_\\(FILE\\|FOLDER\\|PREFIX\\|MARKER\\)_[A-Z_]* *"
                     "\"\\(.*\\)\"$/\\2/p' wal/disk/data_dir.h"),
              0);
    assert_non_null(strstr(sh_output, RGUARD_MARKER_COPIED));
    for (char *name = strtok(sh_output, "\n"); name != NULL; name = strtok(NULL, "\n")) {
        bool found = rguard__dir_row(name) != NULL;
        FOR_EACH_ROW (r) {
            found = found || strncmp(r->pattern, name, strlen(name)) == 0;
        }
        if (!found) {
            fail_msg("%s has no row", name);
        }
    }
}

TEST(test_each_row_without_a_log)
{
    FOR_EACH_ROW (r) {
        const char *name = example_of(r);
        const bool opens = r->without_log == RGUARD_DIR_KEEP || r->without_log == RGUARD_DIR_DROP;
        const bool stays = r->without_log != RGUARD_DIR_DROP && r->cleaned != RGUARD_DIR_ITSELF;
        if (r->without_log == RGUARD_DIR_IS_LOG || strcmp(name, RGUARD_FILE_JOURNAL) == 0) {
            continue; /* The log judges these files by their contents. */
        }
        empty_the_directory();
        touch("", name);
        if ((open_and_close() == 0) != opens || has("", RGUARD_FILE_META) != opens ||
            has("", name) != stays) {
            fail_msg("%s is not treated as its row says", name);
        }
    }
}

TEST(test_a_marker_stays_with_its_snapshot)
{
    empty_the_directory();
    touch("", "withheld-30");
    touch("", "snapshot-00000000000000000030-00000000000000000002");
    assert_int_equal(open_and_close(), 0);
    assert_true(has("", "withheld-30"));
}

TEST(test_each_row_is_cleaned)
{
    empty_the_directory();
    assert_int_equal(open_and_close(), 0);
    touch(RGUARD_PREFIX_TMP, "notes");
    touch(RGUARD_PREFIX_TMP, "rejected-mail");
    FOR_EACH_ROW (r) {
        touch(RGUARD_PREFIX_TMP, example_of(r));
        assert_int_equal(open_and_close(), 0);
        if (has(RGUARD_PREFIX_TMP, example_of(r)) != (r->cleaned != RGUARD_DIR_ITS_TMP)) {
            fail_msg("tmp-%s is not treated as its row says", example_of(r));
        }
    }
    assert_true(has(RGUARD_PREFIX_TMP, "notes") && has(RGUARD_PREFIX_TMP, "rejected-mail"));
}

TEST(test_each_row_in_a_resync)
{
    struct rguard_disk *disk;
    rguard_wal *old;
    FOR_EACH_ROW (r) {
        const char *name = example_of(r);
        empty_the_directory();
        assert_int_equal(open_and_close(), 0);
        touch("", name);
        assert_int_equal(rguard__real_unrepairable(NULL, dir, &options, &old), 0);
        assert_int_equal(rguard__real_disk(NULL, dir, &disk), 0);
        assert_int_equal(rguard__wal_start_over(disk, &options, old, 1, 0), 0);
        (void)rguard_wal_close(old);
        const bool goes = r->in_resync == RGUARD_DIR_QUARANTINED;
        if (has(RGUARD_PREFIX_QUARANTINE, name) != goes ||
            has("", name) != (!goes || r->without_log == RGUARD_DIR_IS_LOG)) {
            fail_msg("%s is not treated as its row says", name);
        }
    }
}

TEST(test_each_row_is_in_the_manual)
{
    FOR_EACH_ROW (r) {
        const bool is_segment = r->pattern[0] == '#';
        const char *word = is_segment ? "<20 digits>" : r->pattern;
        if (sh_run("grep -q '`%.*s[-`./]' docs/reference/log-format.md", (int)strcspn(word, "-"),
                   word) != 0) {
            fail_msg("the manual does not name %s", r->pattern);
        }
    }
}

TEST(test_earlier_releases_wrote_only_their_rows)
{
    static const char *const releases[][2] = {
        {"4f00214-killed", "0.1"}, {"206130a-killed", "0.2"}, {"6a032323-bugs", "0.3"}};
    for (size_t i = 0; i < sizeof releases / sizeof releases[0]; i++) {
        sh_exited(sh_run("tar tf tests/fixtures/%s.tar.gz | grep -v '/$' | sed 's|.*/||' | sort -u",
                         releases[i][0]),
                  0);
        assert_non_null(strstr(sh_output, RGUARD_FILE_META));
        for (char *name = strtok(sh_output, "\n"); name != NULL; name = strtok(NULL, "\n")) {
            const struct rguard_dir_row *r = rguard__dir_row(name);
            if (r == NULL || strcmp(r->since, releases[i][1]) > 0) {
                fail_msg("%s has %s", releases[i][0], name);
            }
        }
    }
}

TEST(test_markers_are_answered_from_memory)
{
    static struct rguard_node node;
    empty_the_directory();
    sh_exited(sh_run("cd %s && touch torn-3 torn-12 torn-099 torn-99x source-2", dir), 0);
    assert_int_equal(rguard__real_disk(NULL, dir, &node.disk), 0);
    assert_int_equal(rguard__markers_load(&node), 0);
    touch("", "source-5");
    assert_int_equal(rguard__marker(&node, RGUARD_MARKER_SOURCE), 2);
    assert_int_equal(rguard__marker(&node, RGUARD_MARKER_REFUSED), 0);

    assert_int_equal(rguard__marker_make(&node, RGUARD_MARKER_TORN, 7), 0);
    assert_int_equal(rguard__marker(&node, RGUARD_MARKER_TORN), 12);
    assert_int_equal(rguard__marker_make(&node, RGUARD_MARKER_TORN, UINT64_MAX), 0);
    assert_int_equal(rguard__marker(&node, RGUARD_MARKER_TORN), UINT64_MAX);

    rguard__marker_drop(&node, RGUARD_MARKER_TORN);
    assert_int_equal(rguard__marker(&node, RGUARD_MARKER_TORN), 0);
    assert_false(has("", "torn-3") || has("", "torn-7") || has("", "torn-12"));
    assert_true(has("", "torn-099") && has("", "torn-99x"));
    node.disk->ops->destroy(node.disk);
}

int main(void)
{
    sh_make_dir(dir, sizeof dir);
    const int failed = run_all_tests(NULL, NULL);
    return sh_remove_dir(dir) != 0 || failed;
}
