/* SPDX-License-Identifier: Apache-2.0 */
/* The journal that --resume continues from. <out>/journal is a raftguard write-ahead log, which
 * provides checksums, a lock, and recovery from a torn write.
 *
 *     record 1   the settings, and checksums of the programs
 *     the rest   struct entry; if the run was the worst of its row, the arrays of its timeline
 *
 * Structs are stored as they are in memory. That is safe because record 1 admits only the program
 * that wrote them. Mixing the runs of two builds would measure neither anyway. */
#include <err.h>
#include <inttypes.h>
#include <raftguard/crc32c.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "converge.h"

#define MAX_RECORD (8u << 20)

struct entry
{
    ptrdiff_t fault;
    int system, engine, role;
    struct cv_run run;
    /* The stored pointers in the timeline are meaningless. Its arrays follow the entry. */
    struct cv_timeline worst;
};

static uint32_t checksum_of(const char *path)
{
    char bytes[1 << 16];
    uint32_t crc = 0;
    FILE *f = path != NULL ? fopen(path, "re") : NULL;
    if (f == NULL) {
        return 0;
    }
    for (size_t n; (n = fread(bytes, 1, sizeof bytes, f)) > 0;) {
        crc = rguard_crc32c(crc, bytes, n);
    }
    fclose(f);
    return crc;
}

static int append(rguard_wal *w, const void *data, size_t len)
{
    const struct rguard_wal_record r = {
        .index = rguard_wal_last_index(w) + 1, .term = 1, .len = (uint32_t)len, .data = data};
    int rv = rguard_wal_append(w, &r, 1, NULL, NULL);
    rv = rv == 0 ? rguard_wal_flush(w) : rv;
    if (rv != 0) {
        warnx("journal: %s", rguard_strerror(rv));
    }
    return rv != 0 ? -1 : 0;
}

static void put(struct cv_text *to, const void *bytes, size_t len)
{
    if (len != 0) {
        to->data = cv_grow(to->data, to->len + len);
        memcpy(to->data + to->len, bytes, len);
        to->len += len;
    }
}

static void *take(const char **from, size_t len)
{
    *from += len;
    return len != 0 ? memcpy(cv_grow(NULL, len), *from - len, len) : NULL;
}

int cv_journal_add(rguard_wal *w, const struct cv_row *row, const struct cv_run *run, bool worst)
{
    const struct entry e = {row->fault - cv_faults,
                            row->system,
                            row->engine,
                            row->role,
                            *run,
                            worst ? row->worst : (struct cv_timeline){0}};
    struct cv_text bytes = {0};
    put(&bytes, &e, sizeof e);
    for (unsigned n = 0; n < CV_MAX_NODES; n++) {
        put(&bytes, e.worst.ev[n].v, e.worst.ev[n].n * sizeof *e.worst.ev[n].v);
    }
    put(&bytes, e.worst.acks.v, e.worst.acks.n * sizeof *e.worst.acks.v);
    int rv = append(w, bytes.data, bytes.len);
    cv_text_free(&bytes);
    return rv;
}

/* Adds one stored run to its row. If this invocation has no such row, the run just stays in the
 * journal. */
static void restore_run(struct cv_report *r, const char *bytes)
{
    struct entry *e = take(&bytes, sizeof *e);
    r->last_number = e->run.number;
    for (struct cv_row *row = r->rows; row < r->rows + r->n_rows; row++) {
        if (row->fault - cv_faults != e->fault || row->system != e->system ||
            row->engine != e->engine || row->role != e->role || !cv_row_add(row, &e->run, NULL)) {
            continue;
        }
        for (unsigned n = 0; n < CV_MAX_NODES; n++) {
            e->worst.ev[n].v = take(&bytes, e->worst.ev[n].n * sizeof *e->worst.ev[n].v);
        }
        e->worst.acks.v = take(&bytes, e->worst.acks.n * sizeof *e->worst.acks.v);
        row->worst = e->worst;
    }
    free(e);
}

/* Checks the stored settings, and adds all stored runs to their rows. Returns NULL, or an error
 * text. */
static const char *restore_runs(struct cv_report *r, rguard_wal *w, const char *settings)
{
    char *buf = cv_grow(NULL, MAX_RECORD);
    const char *wrong = NULL;
    for (uint64_t i = 1; wrong == NULL && i <= rguard_wal_last_index(w); i++) {
        struct rguard_wal_record record;
        int rv = rguard_wal_read(w, i, &record, buf, MAX_RECORD);
        if (rv != 0) {
            wrong = rguard_strerror(rv);
        } else if (i > 1) {
            restore_run(r, record.data);
        } else if (record.len != strlen(settings) ||
                   memcmp(record.data, settings, record.len) != 0) {
            wrong =
                "its runs are of another build or other settings; remove it, or give another --out";
        }
    }
    free(buf);
    return wrong;
}

int cv_journal_open(struct cv_report *r, rguard_wal **w)
{
    const struct cv_options *o = r->options;
    const struct rguard_wal_options how = {.size = sizeof how, .backend = "sync"};
    struct rguard_wal_report found = {.size = sizeof found};
    char dir[600], settings[1200];
    snprintf(dir, sizeof dir, "%s/journal", o->out);
    snprintf(settings, sizeof settings, "%x %x %x %u %u %u %u %d %d %d %" PRIu64 " %s",
             checksum_of("/proc/self/exe"), checksum_of(o->kv),
             checksum_of(o->sqlite[CV_RAFTGUARD]), o->nodes, o->rate, o->election_ms,
             o->heartbeat_ms, o->timeout_handover, o->key_file != NULL, o->defaults, o->state_bytes,
             o->node != NULL ? o->node : "");
    (void)mkdir(dir, 0755);
    int rv = rguard_wal_open(dir, &how, w, &found);
    const char *wrong = rv != 0 ? rguard_strerror(rv) : restore_runs(r, *w, settings);
    if (wrong != NULL) {
        warnx("%s: %s", dir, wrong);
        return -1;
    }
    return rguard_wal_last_index(*w) == 0 ? append(*w, settings, strlen(settings)) : 0;
}
