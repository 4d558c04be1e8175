/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal import: what export took out of a log goes back to its end. Invariant: a record gets
 * in only as it came out, and only where it continues the log; the first one that does not ends
 * it. */
#include "wal/tool/tool.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <inttypes.h>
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

/* ---- a record, in either form of export ---- */

static bool get_json_head(FILE *from, struct rguard_wal_record *r)
{
    return fscanf(from,
                  "{ \"index\" : %" SCNu64 " , \"term\" : %" SCNu64 " , \"type\" : %" SCNu32
                  " , \"len\" : %" SCNu32 " , \"crc\" : %" SCNu32 " , \"data\" : \"",
                  &r->index, &r->term, &r->type, &r->len, &r->crc) == 5;
}

static bool get_hex(FILE *from, uint8_t *data, uint32_t len)
{
    char digits[3] = "";
    for (uint32_t i = 0; i < len; i++) {
        if (fread(digits, 1, 2, from) != 2) {
            return false;
        }
        data[i] = (uint8_t)strtoul(digits, NULL, 16); /* the checksum judges */
    }
    (void)fscanf(from, "\" } "); /* up to the next record */
    return true;
}

static bool get_frame(FILE *from, struct rguard_wal_record *r)
{
    struct tool_frame f;
    if (fread(&f, sizeof f, 1, from) != 1) {
        return false;
    }
    uint32_t crc = f.header_crc;
    f.header_crc = 0;
    *r = (struct rguard_wal_record){
        .index = f.index, .term = f.term, .type = f.type, .len = f.len, .crc = f.crc};
    return rguard_crc32c(0, &f, sizeof f) == crc;
}

/* Its data, which is the caller's to free; NULL: this is not what export wrote. */
static uint8_t *get_record(FILE *from, bool json, struct rguard_wal_record *r)
{
    bool good = json ? get_json_head(from, r) : get_frame(from, r);
    uint8_t *data = good && r->len <= WAL_RECORD_MAX ? malloc(r->len + 1u) : NULL;
    if (data == NULL) {
        return NULL;
    }
    good = json ? get_hex(from, data, r->len) : fread(data, 1, r->len, from) == r->len;
    if (!good || rguard_crc32c(0, data, r->len) != r->crc) {
        free(data);
        return NULL;
    }
    return data;
}

/* ---- appending ---- */

static void appended(void *data, int status)
{
    (void)status; /* the flush says it */
    free(data);
}

/* Takes the next record of @from. NULL, or why it cannot be the next one of the log. */
static const char *append_next(rguard_wal *w, FILE *from, bool json, size_t *waiting)
{
    struct rguard_wal_record r = {0};
    uint64_t term, vote;
    uint8_t *data = get_record(from, json, &r);
    if (data == NULL) {
        return "what follows is not as export wrote it";
    }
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
    *waiting += r.len + sizeof r;
    return why;
}

/* NULL, or why not all of it is durable. */
static const char *flush(rguard_wal *w)
{
    int rc = rguard_wal_flush(w), poisoned = rguard_wal_poisoned(w);
    return rc != 0 ? rguard_strerror(poisoned != 0 ? poisoned : rc) : NULL;
}

static const char *append_all(rguard_wal *w, FILE *from)
{
    const char *why = NULL;
    uint64_t before = rguard_wal_last_index(w);
    size_t waiting = 0;
    int c;
    while (why == NULL && (c = getc(from)) != EOF) {
        (void)ungetc(c, from);
        why = append_next(w, from, c == '{', &waiting);
        if (why == NULL && waiting > AT_ONCE) {
            why = flush(w);
            waiting = 0;
        }
    }
    if (ferror(from)) {
        why = strerror(errno);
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
    const char *why = append_all(w, from);
    int code = why != NULL ? tool_broke_off(w, a, why, CODE_IO) : CODE_CLEAN;
    if (from != stdin) {
        (void)fclose(from);
    }
    return code;
}
