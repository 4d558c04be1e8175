/* SPDX-License-Identifier: Apache-2.0 */
/* The folder of an archive, with its checksums turned off. Each file is "FILE", its name, a newline, and its content. */
#include "fuzz.h"
#include "raftlog/storage/archive_grow.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#define MOST_FILES 16

static void put_file(const struct rguard_archive *a, const uint8_t *at, const uint8_t *end)
{
    char name[RGUARD_ARCHIVE_NAME_BYTES + 1] = "", path[PATH_MAX];
    const uint8_t *line = memchr(at, '\n', MIN((size_t)(end - at), sizeof name));
    if (line == NULL || memchr(at, '/', (size_t)(line - at)) != NULL) {
        return;
    }
    memcpy(name, at, (size_t)(line - at));
    FILE *file = fopen(rguard__archive_path(a, name, path), "w");
    if (file != NULL) {
        (void)fwrite(line + 1, 1, (size_t)(end - line - 1), file);
        fclose(file);
    }
}

static int remove_file(void *archive, const char *name)
{
    char path[PATH_MAX];
    (void)unlink(rguard__archive_path(archive, name, path));
    return 0;
}

static int take_state(void *next, const struct rguard_backup *b, rguard_stream *in)
{
    (void)in;
    *(uint64_t *)next = b->info.snapshot_index + 1;
    return 0;
}

static int take_entry(void *next, const struct rguard_wal_record *e)
{
    RGUARD_ASSERT(e->index == (*(uint64_t *)next)++);
    return 0;
}

static int skip_entry(void *user, const struct rguard_wal_record *e)
{
    (void)user, (void)e;
    return 0;
}

/* What is read has one state, and then each entry once. Returns the last of them, or 0. */
static uint64_t read_to(const char *path, uint64_t index)
{
    uint64_t next = 0;
    const struct rguard_backup_sink sink = {&next, take_state, take_entry};
    struct rguard_backup b = {.choice = {.last_index = index, .is_oldest = index % 2}};
    if (rguard__backup_read_any(&b, path, &sink, NULL, 0) != 0) {
        return 0;
    }
    RGUARD_ASSERT(next == b.info.last_index + 1 && b.info.last_index >= index);
    return b.info.last_index;
}

static void use(struct rguard_archive *a)
{
    const struct rguard_backup_sink sink = {.entry = skip_entry};
    (void)rguard__archive_list(a, &sink);
    const uint64_t end = rguard__archive_check(a) == 0 ? read_to(a->path, 0) : 0;
    for (uint64_t first = 0, last = 0; rguard__archive_next_span(a, &first, &last);) {
        (void)read_to(a->path, first);
    }
    /* No clean-up costs an intact archive its end. */
    (void)rguard__archive_complete_open(a);
    (void)rguard__archive_prune(a, 2);
    RGUARD_ASSERT(end == 0 || read_to(a->path, 0) == end);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct rguard_archive a = {.observer = NULL};
    const char *tmp = getenv("TMPDIR");
    const uint8_t *end = data + size, *at = size > 0 ? memmem(data, size, "FILE", 4) : NULL;
    setenv("RGUARD_TEST_OFF", "backup_crc", 0);
    snprintf(a.path, sizeof a.path, "%s/rguard-fuzz-XXXXXX", tmp != NULL ? tmp : "/tmp");
    RGUARD_ASSERT(mkdtemp(a.path) != NULL);
    for (unsigned i = 0; i < MOST_FILES && at != NULL; i++) {
        const uint8_t *name = at + 4;
        at = memmem(name, (size_t)(end - name), "FILE", 4);
        put_file(&a, name, at != NULL ? at : end);
    }
    if (rguard__archive_load(&a) == 0) {
        use(&a);
    }
    rguard__archive_close(&a);
    (void)rguard__each_name(a.path, "*", remove_file, &a);
    RGUARD_ASSERT(rmdir(a.path) == 0);
    return 0;
}
