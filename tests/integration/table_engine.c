/* SPDX-License-Identifier: Apache-2.0 */
/* The engine of test_links.py. Like RocksDB it keeps its state in files that never change, and one
 * that does. Each entry adds the table db/<count>.sst, and only the last TABLES are kept. db/CURRENT
 * has the count and the applied position. Nothing is synced, and a load checks no table. Its words
 * are:
 *
 *     links_alone          RGUARD_ENGINE_LINK_ALONE
 *     declares_nothing     it has no immutable_files
 *     verifies_nothing     it has no digest_snapshot()
 *     no_digest            it has no digest()
 *     no_scrub             the scrub is off
 *     slow_scrub           it takes a step every 100 ms
 *     ballast              snapshots also have the files a.blob and b.blob
 *     refuses              "put odd" fails in this process
 *     reports              it reports a bad table with RGUARD_ECORRUPT
 *     crashes              it crashes at a bad table
 *     other_disk_full      view_open() fails with -ENOSPC
 *     not_durable          it has no durable(), and starts empty
 *     verified_later       RGUARD_ENGINE_VERIFY_AFTER_LOAD
 *     snapshot_every=N     the entries between two snapshots
 *
 * "put slow" takes 250 ms. "read check" fails unless every table is right. "put fault" is fatal while the file "armed"
 * exists, and removes that. With "reports", "put check" checks the tables too, and the bug "wrong" reports
 * damage where there is none. commit() fails with RGUARD_ECHECKSUM, once, if the file "compaction" exists. */
#include "front_end.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#define TABLES      12u
#define TABLE_WORDS 5001u

static struct current
{
    struct rguard_mark mark;
    uint64_t count;
} db;

static const char *table_path(char path[PATH_MAX], const char *dir, uint64_t table)
{
    snprintf(path, PATH_MAX, "%s/%" PRIu64 ".sst", dir, table);
    return path;
}

static uint64_t first_table(void)
{
    return db.count > TABLES ? db.count - TABLES + 1 : 1;
}

static void fill(uint32_t data[TABLE_WORDS], uint64_t table)
{
    for (uint32_t i = 0; i < TABLE_WORDS; i++) {
        data[i] = (uint32_t)table + i;
    }
}

static int put(const char *path, const void *data, size_t len)
{
    FILE *f = fopen("draft", "w");
    const bool written = f != NULL && fwrite(data, len, 1, f) == 1;
    return f != NULL && fclose(f) == 0 && written && rename("draft", path) == 0 ? 0 : -EIO;
}

static bool get(const char *path, void *data, size_t len)
{
    FILE *f = fopen(path, "r");
    const bool is_whole = f != NULL && fread(data, len, 1, f) == 1 && fgetc(f) == EOF;
    return f != NULL && fclose(f) == 0 && is_whole;
}

static int remove_one(const char *path, const struct stat *st, int kind, struct FTW *at)
{
    (void)st, (void)kind, (void)at;
    return remove(path);
}

static int empty_folder(const char *path)
{
    (void)nftw(path, remove_one, 4, FTW_DEPTH | FTW_PHYS);
    return mkdir(path, 0700) == 0 ? 0 : -errno;
}

/* Gives the tables in the folder @from a name in @to, and then CURRENT. */
static int carry(const char *from, const char *to, uint64_t count,
                 int (*how)(const char *, const char *))
{
    char a[PATH_MAX], b[PATH_MAX];
    for (uint64_t t = count; t > 0 && t + TABLES > count; t--) {
        if (how(table_path(a, from, t), table_path(b, to, t)) != 0) {
            return -errno;
        }
    }
    snprintf(a, sizeof a, "%s/CURRENT", from);
    snprintf(b, sizeof b, "%s/CURRENT", to);
    return how(a, b) == 0 ? 0 : -errno;
}

static void crash(void)
{
    *(volatile char *)mmap(NULL, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) = 1;
}

static bool is_right(const char *dir, uint64_t table)
{
    uint32_t data[TABLE_WORDS], expected[TABLE_WORDS];
    char path[PATH_MAX];
    fill(expected, table);
    return get(table_path(path, dir, table), data, sizeof data) &&
           memcmp(data, expected, sizeof data) == 0;
}

static int strike(const char *bug)
{
    if (strcmp(bug, "fault") == 0 && unlink("armed") == 0) {
        crash();
    }
    if (strcmp(bug, "slow") == 0) {
        (void)usleep(250000);
    }
    for (uint64_t t = first_table(); strcmp(bug, "check") == 0 && t <= db.count; t++) {
        if (!is_right("db", t)) {
            if (has("crashes")) {
                crash();
            }
            return has("reports") ? RGUARD_ECORRUPT : -EBADMSG;
        }
    }
    return strcmp(bug, "wrong") == 0 ? RGUARD_ECORRUPT : 0;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    uint32_t data[TABLE_WORDS];
    char path[PATH_MAX];
    (void)user, (void)index, (void)len, (void)result;
    if (strike(cmd) == RGUARD_ECORRUPT) {
        return RGUARD_ECORRUPT;
    }
    if (has("refuses") && strcmp(cmd, "odd") == 0) {
        return -EINVAL;
    }
    fill(data, ++db.count);
    return put(table_path(path, "db", db.count), data, sizeof data);
}

static int commit(void *user, const struct rguard_mark *mark)
{
    char path[PATH_MAX];
    (void)user;
    if (unlink("compaction") == 0) {
        return RGUARD_ECHECKSUM;
    }
    db.mark = *mark;
    const int rv = put("db/CURRENT", &db, sizeof db);
    (void)unlink(table_path(path, "db", first_table() - 1));
    return rv;
}

static uint64_t counted(void)
{
    return db.count;
}

static uint64_t digest(void *user)
{
    (void)user;
    return db.count;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = db.mark;
    return 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    static uint64_t count;
    (void)user, (void)index;
    if (has("other_disk_full")) {
        return -ENOSPC;
    }
    count = db.count;
    *view = &count;
    const int rv = empty_folder("view");
    return rv != 0 ? rv : carry("db", "view", count, link);
}

static int view_files(void *user, void *view, const char *dir)
{
    char path[PATH_MAX];
    (void)user;
    for (char name = 'a'; name <= 'b' && has("ballast"); name++) {
        snprintf(path, sizeof path, "%s/%c.blob", dir, name);
        if (link(strrchr(path, '/') + 1, path) != 0) {
            return -errno;
        }
    }
    return carry("view", dir, *(const uint64_t *)view, rename);
}

static void view_close(void *user, void *view)
{
    (void)user, (void)view;
}

static int load(void *user, const struct rguard_load *what)
{
    char path[PATH_MAX];
    (void)user;
    db = (struct current){.count = 0};
    (void)unlink("db/CURRENT");
    const int rv = empty_folder("db");
    if (rv != 0 || what->dir == NULL) {
        return rv;
    }
    snprintf(path, sizeof path, "%s/CURRENT", what->dir);
    return get(path, &db, sizeof db) ? carry(what->dir, "db", db.count, rename) : RGUARD_ECORRUPT;
}

static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *result)
{
    struct current saved = {.count = 0};
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/CURRENT", what->dir);
    bool is_intact = get(path, &saved, sizeof saved);
    for (const char *const *name = what->new_files; *name != NULL && is_intact; name++) {
        is_intact = strstr(*name, ".sst") == NULL || is_right(what->dir, strtoull(*name, NULL, 10));
    }
    *result = saved.count;
    return is_intact ? 0 : RGUARD_ECHECKSUM;
}

static void configure(struct rguard_replica_options *o)
{
    static struct rguard_engine engine = {.size = sizeof engine,
                                          .apply = apply,
                                          .commit = commit,
                                          .durable = durable,
                                          .view_open = view_open,
                                          .view_files = view_files,
                                          .view_close = view_close,
                                          .load = load};
    engine.digest = has("no_digest") ? NULL : digest;
    engine.digest_snapshot = has("verifies_nothing") ? NULL : digest_snapshot;
    engine.immutable_files = has("declares_nothing") ? NULL : "*.blob *.sst";
    engine.flags = has("links_alone") ? RGUARD_ENGINE_LINK_ALONE : 0;
    engine.flags |= has("verified_later") ? RGUARD_ENGINE_VERIFY_AFTER_LOAD : 0;
    const char *every = value_of("snapshot_every=");
    o->engine = &engine;
    o->election_ms = 200;
    o->heartbeat_ms = 10;
    o->snapshot_threshold = every != NULL ? (unsigned)atoi(every) : 0;
    o->snapshot_trailing = 1;
    o->max_entry_bytes = 1 << 16;
    o->scrub_bytes_per_second = has("no_scrub")     ? UINT64_MAX
                                : has("slow_scrub") ? 2560 << 10
                                                    : 100 << 20;
    o->policy = RGUARD_POLICY_RESTART;
    o->on_repeat =
        has("refuses") || has("reports") ? RGUARD_REPEAT_TOLERATE : RGUARD_REPEAT_DEFAULT;
    (void)mkdir("db", 0700);
    if (has("not_durable")) {
        engine.durable = NULL;
    } else {
        (void)get("db/CURRENT", &db, sizeof db);
    }
}

const struct node_engine node_engine = {.configure = configure, .count = counted, .strike = strike};
