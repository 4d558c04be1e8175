/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal fill makes logs for tests. tool_append(), which import uses too, is also here.
 *
 * Invariant: fill appends only to a log that has no node id, and the same arguments make the same
 * bytes. */
#include "guard/support/hash.h"
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* The records of one append (--batch) may hold at most this many bytes. */
#define FILL_BYTES_MAX (64u * 1024u * 1024u)

static int count_file(void *user, const char *name)
{
    *(size_t *)user += strcmp(name, RGUARD_FILE_LOCK) != 0;
    return 0;
}

/* Accepts @dir only if it is missing, is empty, or holds a log without a node id, such as fill
 * makes. Creates a missing one, and says so in @made. Returns the exit code. */
static int may_fill(const char *dir, bool *made)
{
    struct rguard_disk *disk;
    struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct wal_scan s = {.options = &options};
    size_t files = 0;
    *made = mkdir(dir, 0700) == 0;
    if (*made) {
        return CODE_CLEAN;
    }
    int rc = errno == EEXIST ? rguard__disk_open(dir, "sync", &disk) : -errno;
    if (rc != 0) {
        return tool_complain(dir, rguard_strerror(rc), CODE_IO);
    }
    s.disk = disk;
    rc = disk->ops->list(disk, count_file, &files);
    rguard__wal_scan(&s);
    int code = CODE_CLEAN;
    if (rc != 0) {
        code = tool_complain(dir, rguard_strerror(rc), CODE_IO);
    } else if (s.error == 0 && s.empty && files > s.n_sequences) {
        code = tool_complain(dir, "not empty, and not a log without a node id", CODE_FOREIGN);
    } else if (s.meta.node_id != 0) {
        code = tool_complain(dir, "a node's log; fill makes logs of its own", CODE_FOREIGN);
    }
    rguard__wal_scan_free(&s);
    disk->ops->destroy(disk);
    return code;
}

/* Removes the directory that may_fill() has made, after no log could be created in it. */
static void remove_empty(const char *dir)
{
    int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0) {
        (void)unlinkat(fd, RGUARD_FILE_LOCK, 0);
        (void)close(fd);
        /* This fails, as it should, if anything else is in the directory. */
        (void)rmdir(dir);
    }
}

static void make_contents(uint64_t seed, uint64_t index, uint8_t *buf, size_t len)
{
    uint64_t x = seed * RGUARD__GOLDEN + index;
    for (size_t i = 0; i < len; i++) {
        x = x * 6364136223846793005ULL + 1442695040888963407ULL;
        buf[i] = (uint8_t)(x >> 56);
    }
}

/* A filling has the buffers of one batch, and the status with which its append has completed. */
struct filling
{
    struct rguard_wal_record *records;
    uint8_t *data;
    int status;
};

static void filled(void *user, int status)
{
    ((struct filling *)user)->status = status;
}

static int append_batch(rguard_wal *w, const struct tool_args *a, struct filling *f, uint64_t n)
{
    uint64_t index = rguard_wal_last_index(w);
    RGUARD_ASSERT(n > 0 && n <= a->batch);
    for (uint64_t i = 0; i < n; i++) {
        uint8_t *data = f->data + i * a->size;
        make_contents(a->seed, ++index, data, a->size);
        f->records[i] = (struct rguard_wal_record){
            .index = index, .term = 1, .type = 1, .len = (uint32_t)a->size, .data = data};
    }
    int rc = rguard_wal_append(w, f->records, n, filled, f);
    if (rc == 0) {
        /* The status of the append names the cause; the flush would only say "poisoned". */
        rc = rguard_wal_flush(w) != 0 ? f->status : 0;
    }
    return rc;
}

int tool_append_failed(const rguard_wal *w, const struct tool_args *a, const char *why, int code)
{
    char text[256];
    if (rguard_wal_poisoned(w) != 0) {
        (void)snprintf(text, sizeof text, "%s; `rguard-wal verify` says what is there", why);
    } else {
        (void)snprintf(text, sizeof text, "%s; the log ends with record %" PRIu64, why,
                       rguard_wal_last_index(w));
    }
    return tool_complain(a->dir, text, code);
}

static int append_all(rguard_wal *w, const struct tool_args *a, struct filling *f)
{
    uint64_t done = 0;
    while (done < a->records && !tool_interrupted) {
        uint64_t n = a->records - done < a->batch ? a->records - done : a->batch;
        int rc = append_batch(w, a, f, n);
        if (rc != 0) {
            tool_progress(NULL, 0, "");
            return tool_append_failed(w, a, rguard_strerror(rc), CODE_IO);
        }
        done += n;
        tool_progress("appended", done, "records");
    }
    tool_progress(NULL, 0, "");
    return tool_interrupted ? tool_append_failed(w, a, "interrupted", CODE_INTERRUPTED)
                            : CODE_CLEAN;
}

static void print(const struct tool_args *a, uint64_t first, uint64_t last, bool closed, int code)
{
    if (a->json) {
        json_print_line(stdout,
                        JSON_OBJECT({"dir", json_text(a->dir)}, {"code", json_int(code)},
                                    {"last_index", json_uint(last)}, {"closed", json_flag(closed)},
                                    {"message", json_text(tool_complaint())}));
    } else if (code == CODE_CLEAN) {
        char range[64];
        rguard__wal_range(first, last, range, sizeof range);
        (void)printf("appended: %s; %s\n", range,
                     closed ? "closed" : "left as a killed process would");
    }
}

int tool_append(const struct tool_args *a, tool_open_log open_log, tool_append_to append_to)
{
    /* The handle is static so that a leak checker does not report it when --no-close leaves it
     * open. */
    static rguard_wal *w;
    uint64_t before = 0, last = 0;
    bool closed = false;
    int code = open_log(a, &w);
    if (code == CODE_CLEAN) {
        before = rguard_wal_last_index(w);
        code = append_to(w, a);
        last = rguard_wal_last_index(w);
        /* With --no-close the process exits with the log open, as if it had been killed. */
        closed = !a->no_close || code != CODE_CLEAN;
    }
    int rc = closed ? rguard_wal_close(w) : 0;
    if (rc != 0) {
        closed = false;
        code = code != CODE_CLEAN ? code : tool_complain(a->dir, rguard_strerror(rc), CODE_IO);
    }
    print(a, before + 1, last, closed, code);
    return code;
}

/* ---- fill ------------------------------------------------------------------------------------ */

static int fill(rguard_wal *w, const struct tool_args *a)
{
    struct filling f = {calloc(a->batch, sizeof *f.records), malloc(a->batch * a->size + 1), 0};
    int code;
    tool_catch_interrupts();
    if (f.records == NULL || f.data == NULL) {
        code = tool_complain("records", "out of memory", CODE_IO);
    } else {
        code = append_all(w, a, &f);
    }
    free(f.records);
    free(f.data);
    return code;
}

static int open_log(const struct tool_args *a, rguard_wal **w)
{
    /* The timer that writes a MARK batch to an idle log is off, so that the same seed always gives
     * the same bytes. */
    struct rguard_wal_options options = {.size = sizeof options,
                                         .mark_idle_ms = UINT32_MAX,
                                         .seed = a->seed != 0 ? a->seed : UINT64_MAX};
    struct rguard_wal_report r = {.size = sizeof r};
    bool made;
    int code = may_fill(a->dir, &made);
    if (code != CODE_CLEAN) {
        return code;
    }
    int rc = rguard_wal_open(a->dir, &options, w, &r);
    if (rc != 0 && made) {
        remove_empty(a->dir);
    }
    return rc != 0 ? tool_open_failed(a->dir, rc, &r) : CODE_CLEAN;
}

int tool_fill(const struct tool_args *a)
{
    if (a->batch * a->size > FILL_BYTES_MAX) {
        return tool_complain("--batch", "more than 64 MiB in one batch", CODE_USAGE);
    }
    return tool_append(a, open_log, fill);
}
