/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FILES_ENGINE_H
#define RGUARD_TEST_FILES_ENGINE_H

/* This engine counts entries, and its snapshots consist of plain files, most of them immutable.
 *
 * A snapshot has FILES_TABLES tables with consecutive numbers. After every FILES_STEP entries the
 * oldest gives way to a new one. A table's contents follow from its number, but its name also
 * depends on the node, so that two nodes use the same names for different contents. load() checks
 * every byte. */
#include <raftguard/raftlog.h>

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define FILES_TABLES 8u
#define FILES_STEP   20u
#define FILES_WORDS  7001u
#define FILES_BYTES  (FILES_WORDS * sizeof(uint32_t)) /* A table has this many bytes. */

struct files_engine
{
    struct rguard_engine engine;
    uint64_t count, viewed;
    unsigned id, loads;
    char dir[160]; /* The tables in use lie in this folder, under their numbers. */
};

static inline void files_contents(uint32_t table, uint32_t words[FILES_WORDS])
{
    for (uint32_t i = 0; i < FILES_WORDS; i++) {
        words[i] = table + i * (2 * table + 1);
    }
}

static inline int files_put(const char *path, const void *data, size_t len)
{
    const int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        return errno == EEXIST ? 0 : -errno;
    }
    const ssize_t n = write(fd, data, len);
    close(fd);
    return n == (ssize_t)len ? 0 : -EIO;
}

static inline bool files_get(const char *path, void *data, size_t len)
{
    char more;
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }
    const bool is_whole = read(fd, data, len) == (ssize_t)len && read(fd, &more, 1) == 0;
    close(fd);
    return is_whole;
}

static inline int files_apply(void *user, uint64_t index, const void *cmd, size_t len,
                              void **result)
{
    struct files_engine *e = user;
    (void)index, (void)cmd, (void)len, (void)result;
    e->count++;
    return 0;
}

static inline uint64_t files_digest(void *user)
{
    return ((const struct files_engine *)user)->count;
}

static inline int files_view_open(void *user, uint64_t index, void **view)
{
    struct files_engine *e = user;
    (void)index;
    e->viewed = e->count;
    *view = &e->viewed;
    return 0;
}

static inline int files_view_files(void *user, void *view, const char *dir)
{
    const struct files_engine *e = user;
    const uint32_t first = (uint32_t)(*(const uint64_t *)view / FILES_STEP);
    uint32_t words[FILES_WORDS];
    char own[256], path[512];
    snprintf(path, sizeof path, "%s/count", dir);
    int rv = files_put(path, view, sizeof e->viewed);
    for (uint32_t table = first; table < first + FILES_TABLES && rv == 0; table++) {
        files_contents(table, words);
        snprintf(own, sizeof own, "%s/%u", e->dir, table);
        snprintf(path, sizeof path, "%s/%02u.sst", dir, (3 * table + e->id) % 16);
        rv = files_put(own, words, sizeof words);
        rv = rv == 0 && link(own, path) != 0 ? -errno : rv;
    }
    for (char twin = 'a'; twin <= 'b' && rv == 0; twin++) {
        snprintf(path, sizeof path, "%s/empty-%c.sst", dir, twin);
        rv = files_put(path, "", 0);
    }
    return rv;
}

static inline void files_view_close(void *user, void *view)
{
    (void)user, (void)view;
}

/* Tells whether the file at @path is an intact table, and sets *@table to its number. */
static inline bool files_check(const char *path, uint32_t *table)
{
    uint32_t words[FILES_WORDS], expected[FILES_WORDS];
    if (!files_get(path, words, sizeof words)) {
        return false;
    }
    *table = words[0];
    files_contents(*table, expected);
    return memcmp(words, expected, sizeof words) == 0;
}

static inline int files_digest_snapshot(void *user, const struct rguard_load *what,
                                        uint64_t *digest)
{
    char path[512];
    uint32_t table;
    (void)user;
    snprintf(path, sizeof path, "%s/count", what->dir);
    bool is_good = files_get(path, digest, sizeof *digest);
    for (const char *const *name = what->new_files; *name != NULL && is_good; name++) {
        snprintf(path, sizeof path, "%s/%s", what->dir, *name);
        is_good = !isdigit((unsigned char)**name) || files_check(path, &table);
    }
    return is_good ? 0 : RGUARD_ECHECKSUM;
}

/* Checks the table at @path, and takes it over. Returns its bit among those from @first on, or 0. */
static inline unsigned files_take(const struct files_engine *e, const char *path, uint32_t first)
{
    uint32_t table;
    char own[256];
    if (!files_check(path, &table) || table - first >= FILES_TABLES) {
        return 0;
    }
    snprintf(own, sizeof own, "%s/%u", e->dir, table);
    return rename(path, own) == 0 ? 1u << (table - first) : 0;
}

static inline int files_load(void *user, const struct rguard_load *what)
{
    struct files_engine *e = user;
    char path[512];
    unsigned found = 0;
    e->count = 0;
    if (what->dir == NULL) {
        return 0;
    }
    e->loads++;
    snprintf(path, sizeof path, "%s/count", what->dir);
    bool is_good = files_get(path, &e->count, sizeof e->count);
    for (unsigned name = 0; name < 16; name++) {
        snprintf(path, sizeof path, "%s/%02u.sst", what->dir, name);
        found |= files_take(e, path, (uint32_t)(e->count / FILES_STEP));
    }
    for (char twin = 'a'; twin <= 'b'; twin++) {
        snprintf(path, sizeof path, "%s/empty-%c.sst", what->dir, twin);
        is_good = is_good && files_get(path, &twin, 0);
    }
    return is_good && found == (1u << FILES_TABLES) - 1 ? 0 : RGUARD_ECORRUPT;
}

/* Makes @e the empty engine of node @id. Its folder is named after @parent, @id and @group. */
static inline void files_engine_init(struct files_engine *e, const char *parent, unsigned id,
                                     unsigned group)
{
    *e = (struct files_engine){.engine = {.size = sizeof e->engine,
                                          .user = e,
                                          .apply = files_apply,
                                          .digest = files_digest,
                                          .view_open = files_view_open,
                                          .view_files = files_view_files,
                                          .view_close = files_view_close,
                                          .load = files_load,
                                          .digest_snapshot = files_digest_snapshot,
                                          .immutable_files = "*.sst"},
                               .id = id};
    snprintf(e->dir, sizeof e->dir, "%s/tables-%u-%u", parent, id, group);
    (void)mkdir(e->dir, 0700);
}

#endif
