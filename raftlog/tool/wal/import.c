/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal import appends records that export has written to the end of a log.
 *
 * Invariant: a record is appended only if it is unchanged and continues the log. The first record
 * that fails either test ends the import. */
#include "guard/support/testing.h"
#include "raftlog/tool/wal/tool.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The log is flushed whenever more than this many bytes are queued. */
#define FLUSH_BYTES (1024u * 1024u)

static int open_log(const struct tool_args *a, rguard_wal **w);
static int import_records(rguard_wal *w, const struct tool_args *a);

int tool_import(const struct tool_args *a)
{
    return tool_append(a, open_log, import_records);
}

/* Opens an existing log for writing. The read-only open comes first because a writable one would
 * create a missing log. */
static int open_log(const struct tool_args *a, rguard_wal **w)
{
    const struct rguard_wal_options options = {.size = sizeof options,
                                               .max_record_bytes = WAL_RECORD_MAX};
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *existing = NULL;
    int rc = tool_open(a->dir, &existing, &r);
    (void)rguard_wal_close(existing);
    if (rc == 0) {
        rc = rguard_wal_open(a->dir, &options, w, &r);
    }
    return rc != 0 ? tool_open_failed(a->dir, rc, &r) : CODE_CLEAN;
}

static void appended(void *data, int status)
{
    /* The next flush reports any error. */
    (void)status;
    free(data);
}

/* Appends @r, and takes ownership of @data. Returns NULL, or the reason why @r cannot be the next
 * record of the log. */
static const char *append(rguard_wal *w, struct rguard_wal_record r, uint8_t *data)
{
    uint64_t term, vote;
    RGUARD_ASSERT(data != NULL);
    r.data = data;
    rguard_wal_meta_get(w, &term, &vote);
    const char *why = NULL;
    if (r.index != rguard_wal_last_index(w) + 1) {
        why = "the next record does not continue the log";
    } else if (term != 0 && r.term > term) {
        why = "the next record has a term that this log has not seen";
    } else {
        int rc = rguard_wal_append(w, &r, 1, appended, data);
        why = rc != 0 ? rguard_strerror(rc) : NULL;
    }
    if (why != NULL) {
        free(data);
    }
    return why;
}

/* Flushes the log. Returns NULL, or the reason why some records are not durable. */
static const char *flush(rguard_wal *w)
{
    int rc = rguard_wal_flush(w), poisoned = rguard_wal_poisoned(w);
    return rc != 0 ? rguard_strerror(poisoned != 0 ? poisoned : rc) : NULL;
}

/* Appends all records of @in and flushes them. Returns NULL, or the reason why it has stopped. */
static const char *append_all(rguard_wal *w, struct tool_input *in)
{
    const char *why = NULL;
    uint64_t before = rguard_wal_last_index(w);
    size_t waiting = 0;
    struct rguard_wal_record r;
    for (uint8_t *data; why == NULL && (data = tool_input_next(in, &r)) != NULL;) {
        waiting += r.len + sizeof r;
        why = append(w, r, data);
        if (why != NULL) {
            (void)tool_input_refuse(in, "%s", why);
        } else if (waiting > FLUSH_BYTES) {
            why = flush(w);
            waiting = 0;
        }
    }
    if (in->why[0] != '\0') {
        why = in->why;
    } else if (why == NULL && rguard_wal_last_index(w) == before) {
        why = "there is nothing to import";
    }
    const char *failed = flush(w);
    return failed != NULL ? failed : why;
}

/* Imports from the file or standard input. Interrupts are not caught: one ends the process, and the
 * records that were durable by then stay in the log. */
static int import_records(rguard_wal *w, const struct tool_args *a)
{
    FILE *from = a->in != NULL ? fopen(a->in, "re") : stdin;
    if (from == NULL) {
        return tool_complain(a->in, strerror(errno), CODE_IO);
    }
    struct tool_input in = {.file = from};
    const char *why = append_all(w, &in);
    int code = why != NULL ? tool_append_failed(w, a, why, CODE_IO) : CODE_CLEAN;
    if (from != stdin) {
        (void)fclose(from);
    }
    return code;
}
