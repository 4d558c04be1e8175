/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal verify and rguard-wal dump scan a log and print what they find.
 *
 * Invariant: they take no lock and write nothing, so they may run beside a replica. A write in
 * progress can look like damage; a second scan tells the two apart. */
#include "raftlog/tool/wal/tool.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

/* This remembers one write batch of the log by its header and its byte offset in its segment. */
struct batch
{
    struct wal_batch_header h;
    uint64_t offset;
};

/* The view collects the batches that the scan passes, for dump to print. */
struct view
{
    struct batch *v;
    size_t n, capacity;
    /* This is false for verify, which needs no list of batches. */
    bool keep;
    bool out_of_memory;
};

/* The scan calls this for each batch. A byte offset in the log (LSN) that does not grow means that
 * a second scan has begun, so the list starts over. */
static void visit(void *user, const struct wal_segment *segment, uint64_t offset,
                  const uint8_t *buf, const struct wal_batch_header *h)
{
    struct view *view = user;
    (void)buf;
    tool_progress("scanned", (segment->first_lsn + offset) >> 20, "MiB");
    if (!view->keep) {
        return;
    }
    if (view->n > 0 && h->lsn <= view->v[view->n - 1].h.lsn) {
        view->n = 0;
    }
    if (view->n == view->capacity) {
        size_t capacity = view->capacity == 0 ? 256 : 2 * view->capacity;
        struct batch *v = realloc(view->v, capacity * sizeof *v);
        if (v == NULL) {
            view->out_of_memory = true;
            return;
        }
        view->v = v;
        view->capacity = capacity;
    }
    view->v[view->n++] = (struct batch){*h, offset};
}

/* Writes the name of the file that @warning is about. Segment 0 stands for the metadata file. */
static void warning_file(const struct wal_warning *warning, char name[WAL_NAME_MAX])
{
    if (warning->segment == 0) {
        (void)snprintf(name, WAL_NAME_MAX, "%s", RGUARD_FILE_META);
    } else {
        rguard__wal_segment_name(warning->segment, name);
    }
}

/* Returns the cluster id as 16 hex digits, or "" if the log has none. */
static const char *cluster_name(const struct wal_scan *s, char text[WAL_NAME_MAX])
{
    (void)snprintf(text, WAL_NAME_MAX, "%016" PRIx64, s->meta.cluster);
    return s->meta.cluster != 0 ? text : "";
}

static json_object *report_json(const char *dir, const struct rguard_wal_report *r, int code,
                                const struct wal_scan *s)
{
    char name[WAL_NAME_MAX];
    json_object *harmless = json_array();
    for (unsigned i = 0; i < s->warnings && i < WAL_WARNINGS_KEPT; i++) {
        warning_file(&s->warned[i], name);
        json_append(harmless, JSON_OBJECT({"file", json_text(name)},
                                          {"offset", json_uint(s->warned[i].offset)},
                                          {"text", json_text(s->warned[i].what)}));
    }
    const char *verdict = s->error != 0 ? "error" : rguard_wal_verdict_name(r->verdict);
    return JSON_OBJECT(
        {"dir", json_text(dir)}, {"verdict", json_text(verdict)}, {"code", json_int(code)},
        {"clean_close", json_flag(r->clean_close)}, {"warnings", json_uint(r->warnings)},
        {"node_id", json_uint(s->meta.node_id)}, {"term", json_uint(r->term)},
        {"vote", json_uint(r->vote)}, {"cluster", json_text(cluster_name(s, name))},
        {"returning", json_flag(s->meta.returning != 0)},
        {"first_index", json_uint(r->first_index)}, {"last_index", json_uint(r->last_index)},
        {"last_term", json_uint(r->last_term)}, {"base_index", json_uint(r->base_index)},
        {"base_term", json_uint(r->base_term)}, {"segment_count", json_uint(s->segments.n)},
        {"batch_count", json_uint(s->batches)}, {"acked_lsn", json_uint(r->acked_lsn)},
        {"end_lsn", json_uint(s->end)}, {"dropped_records", json_uint(r->dropped_records)},
        {"damage_first_index", json_uint(r->damage_first_index)},
        {"damage_last_index", json_uint(r->damage_last_index)}, {"file", json_text(r->file)},
        {"offset", json_uint(r->offset)}, {"message", json_text(r->message)},
        {"harmless", harmless});
}

static json_object *batch_json(const struct json_generator *g, size_t i)
{
    const struct batch *b = (const struct batch *)g->items + i;
    char name[WAL_NAME_MAX];
    rguard__wal_segment_name(b->h.segment, name);
    return JSON_OBJECT(
        {"type", json_text(rguard__wal_type_name(b->h.type))}, {"file", json_text(name)},
        {"offset", json_uint(b->offset)}, {"length", json_uint(b->h.length)},
        {"lsn", json_uint(b->h.lsn)}, {"acked_lsn", json_uint(b->h.acked_lsn)},
        {"first_index", json_uint(b->h.first_index)}, {"last_index", json_uint(b->h.last_index)},
        {"arg_index", json_uint(b->h.arg_index)});
}

/* Returns NULL for a record that was lost with a damaged batch. */
static json_object *record_json(const struct json_generator *g, size_t i)
{
    const struct wal_scan *s = g->items;
    const struct wal_locator *e = rguard__wal_index_get(&s->index, s->index.first + i);
    const struct wal_segment *segment = rguard__wal_segments_find(&s->segments, e->lsn);
    char name[WAL_NAME_MAX];
    if (e->lsn == 0 || segment == NULL) {
        return NULL;
    }
    rguard__wal_segment_name(segment->sequence, name);
    return JSON_OBJECT({"index", json_uint(s->index.first + i)}, {"term", json_uint(e->term)},
                       {"type", json_uint(e->type)}, {"len", json_uint(e->len)},
                       {"crc", json_uint(e->crc)}, {"file", json_text(name)},
                       {"offset", json_uint(e->lsn - segment->first_lsn)});
}

static void text_dump(const struct wal_scan *s, const struct view *view)
{
    char name[WAL_NAME_MAX];
    for (size_t i = 0; i < view->n; i++) {
        const struct wal_batch_header *h = &view->v[i].h;
        rguard__wal_segment_name(h->segment, name);
        (void)printf("%s offset %" PRIu64 ": %s, %u bytes, acked below %" PRIu64, name,
                     view->v[i].offset, rguard__wal_type_name(h->type), h->length, h->acked_lsn);
        if (h->type == WAL_TRUNC) {
            (void)printf(", from record %" PRIu64 " on", h->arg_index);
        } else if (h->type == WAL_RESET) {
            (void)printf(", to record %" PRIu64 " of term %" PRIu64, h->arg_index, h->arg_term);
        } else if (h->type == WAL_DATA) {
            char range[64];
            rguard__wal_range(h->first_index, h->last_index, range, sizeof range);
            (void)printf(", %s", range);
        }
        (void)putchar('\n');
        for (uint64_t k = h->first_index; h->type == WAL_DATA && k <= h->last_index; k++) {
            const struct wal_locator *e = rguard__wal_index_get(&s->index, k);
            bool live = e != NULL && e->lsn >= h->lsn && e->lsn < h->lsn + h->length;
            if (live) {
                (void)printf("  %" PRIu64 " term %" PRIu64 " type %u len %u crc %08x\n", k, e->term,
                             e->type, e->len, e->crc);
            } else {
                (void)printf("  %" PRIu64 " no longer part of the log\n", k);
            }
        }
    }
}

static void text_report(const struct rguard_wal_report *r, const struct wal_scan *s)
{
    char range[64], name[WAL_NAME_MAX];
    if (r->first_index != 0) {
        rguard__wal_range(r->first_index, r->last_index, range, sizeof range);
        (void)printf("%s: %s (term %" PRIu64 ")", rguard_wal_verdict_name(r->verdict), range,
                     r->last_term);
    } else {
        (void)printf("%s: no records, the next is %" PRIu64, rguard_wal_verdict_name(r->verdict),
                     r->last_index + 1);
    }
    (void)printf(" in %zu segment%s, %" PRIu64 " batch%s; term %" PRIu64 ", vote %" PRIu64 "%s",
                 s->segments.n, tool_plural(s->segments.n), s->batches, s->batches == 1 ? "" : "es",
                 r->term, r->vote, r->clean_close ? ", closed cleanly" : "");
    (void)printf("%s%s%s\n", s->meta.cluster != 0 ? "; cluster " : "", cluster_name(s, name),
                 s->meta.returning != 0 ? "; returning: no vote yet" : "");
}

/* Prints the harmless findings that the scan has kept, and the number of the others. */
static void warn(const char *dir, const struct wal_scan *s)
{
    unsigned i;
    for (i = 0; i < s->warnings && i < WAL_WARNINGS_KEPT; i++) {
        char name[WAL_NAME_MAX], why[256];
        warning_file(&s->warned[i], name);
        (void)snprintf(why, sizeof why, "%s offset %" PRIu64 ": %s (harmless)", name,
                       s->warned[i].offset, s->warned[i].what);
        (void)tool_complain(dir, why, CODE_CLEAN);
    }
    if (i < s->warnings) {
        char why[64];
        (void)snprintf(why, sizeof why, "%u more harmless findings", s->warnings - i);
        (void)tool_complain(dir, why, CODE_CLEAN);
    }
}

/* Prints the result of scan @s, with faults and advice if the log is damaged. Returns the exit
 * code. */
static int show(const struct tool_args *a, bool dump, const struct wal_scan *s,
                const struct rguard_wal_report *r, const struct view *view)
{
    int code = tool_code(r, s->error), rc = 0;
    struct tool_advice advice = {0};
    struct tool_state again = {.w = NULL};
    if (s->error == 0 && tool_damaged(r)) {
        /* The faults come from opening the log as repair does. A log that is in use may be intact
         * by now, and then the list is empty. */
        rc = tool_state_open(a->dir, &again) == -ENOMEM ? -ENOMEM : 0;
        if (tool_damaged(&again.r)) {
            tool_advise(a->dir, &again, false, &advice);
        }
    }
    if (a->json) {
        json_object *all = report_json(a->dir, r, code, s);
        JSON_EXTEND(all, {"faults", tool_faults_json(again.w, &again.faults)});
        tool_advice_json(all, &advice);
        if (dump) {
            const struct json_generator batches = {view->n, batch_json, view->v, NULL};
            const struct json_generator records = {s->index.n, record_json, s, NULL};
            JSON_EXTEND(all, {"batches", json_generate(batches)},
                        {"records", json_generate(records)});
        }
        json_print_rows(stdout, all);
    } else if (s->error == 0 && r->verdict != RGUARD_WAL_FOREIGN) {
        if (dump) {
            text_dump(s, view);
        }
        text_report(r, s);
        tool_faults_text("", &again.faults);
    }
    if (code != CODE_CLEAN) {
        (void)tool_complain(a->dir, r->message, code);
        tool_advice_print(&advice);
    }
    warn(a->dir, s);
    tool_state_close(&again);
    return rc == 0 ? code : tool_complain(a->dir, rguard_strerror(rc), CODE_IO);
}

/* Returns true if @dir has raft_uv's metadata1. rguard_storage_init() also leaves a file of that
 * name, but of another length. */
static bool is_of_raft_uv(const char *dir)
{
    enum { METADATA_BYTES = 32 };
    char path[PATH_MAX];
    struct stat st;
    (void)snprintf(path, sizeof path, "%s/metadata1", dir);
    return stat(path, &st) == 0 && st.st_size == METADATA_BYTES;
}

static int inspect(const struct tool_args *a, bool dump)
{
    struct rguard_disk *disk = NULL;
    struct rguard_wal_report r;
    struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct view view = {.keep = dump};
    struct wal_scan s = {.options = &options, .visit = visit, .visit_user = &view};
    s.error = rguard__disk_open(a->dir, "sync", &disk);
    if (s.error == 0) {
        s.disk = disk;
        rguard__wal_scan_stable(&s, &r);
        tool_progress(NULL, 0, "");
    } else {
        (void)snprintf(s.what, sizeof s.what, "%s", rguard_strerror(s.error));
        rguard__wal_report(&s, &r);
    }
    if (s.error == 0 && s.empty) {
        r.verdict = RGUARD_WAL_FOREIGN;
        (void)snprintf(r.message, sizeof r.message, "there is no log in this directory");
    }
    if (r.verdict == RGUARD_WAL_FOREIGN && is_of_raft_uv(a->dir)) {
        (void)snprintf(
            r.message, sizeof r.message,
            "a directory of raft_uv; `rguard-wal import NEW --raft-uv DIR` checks and converts it");
    }
    if (view.out_of_memory) {
        s.error = -ENOMEM;
        (void)snprintf(r.message, sizeof r.message, "out of memory");
    }
    int code = show(a, dump, &s, &r, &view);
    free(view.v);
    rguard__wal_scan_free(&s);
    if (disk != NULL) {
        disk->ops->destroy(disk);
    }
    return code;
}

int tool_verify(const struct tool_args *a)
{
    return inspect(a, false);
}

int tool_dump(const struct tool_args *a)
{
    return inspect(a, true);
}
