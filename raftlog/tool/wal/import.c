/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal import: what export took out of a log goes back to its end. Invariant: a record gets
 * in only as it came out, and only where it continues the log; the first one that does not ends
 * it. */
#include "raftlog/tool/wal/tool.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define AT_ONCE (1024u * 1024u) /* bytes that wait for one flush */

static int open_log(const struct tool_args *a, rguard_wal **w);
static int put_back(rguard_wal *w, const struct tool_args *a);

int tool_import(const struct tool_args *a)
{
    return tool_append(a, open_log, put_back);
}

/* One that is there: an open that may write would make one. */
static int open_log(const struct tool_args *a, rguard_wal **w)
{
    const struct rguard_wal_options options = {.size = sizeof options,
                                               .max_record_bytes = WAL_RECORD_MAX};
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *look = NULL;
    int rc = tool_open(a->dir, &look, &r);
    (void)rguard_wal_close(look);
    if (rc == 0) {
        rc = rguard_wal_open(a->dir, &options, w, &r);
    }
    return rc != 0 ? tool_open_failed(a->dir, rc, &r) : CODE_CLEAN;
}

static void appended(void *data, int status)
{
    (void)status; /* the flush says it */
    free(data);
}

/* Takes @data. NULL, or why @r cannot be the next record of the log. */
static const char *append(rguard_wal *w, struct rguard_wal_record r, uint8_t *data)
{
    uint64_t term, vote;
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

/* NULL, or why not all of it is durable. */
static const char *flush(rguard_wal *w)
{
    int rc = rguard_wal_flush(w), poisoned = rguard_wal_poisoned(w);
    return rc != 0 ? rguard_strerror(poisoned != 0 ? poisoned : rc) : NULL;
}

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
        } else if (waiting > AT_ONCE) {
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

/* An interrupt ends the process: what was durable by then is in the log. */
static int put_back(rguard_wal *w, const struct tool_args *a)
{
    FILE *from = a->in != NULL ? fopen(a->in, "re") : stdin;
    if (from == NULL) {
        return tool_complain(a->in, strerror(errno), CODE_IO);
    }
    struct tool_input in = {.file = from};
    const char *why = append_all(w, &in);
    int code = why != NULL ? tool_broke_off(w, a, why, CODE_IO) : CODE_CLEAN;
    if (from != stdin) {
        (void)fclose(from);
    }
    return code;
}
