/* SPDX-License-Identifier: Apache-2.0 */
/* This file checks the scrubber on a log that is in use. A batch is damaged if it would be invalid
 * at the next open, or if one of its sectors cannot be read. Then:
 *
 *     - One pass of the scrubber finds that batch, and nothing else.
 *     - The listed fault lies in the batch, and names only its records, including every one that
 *       can no longer be read.
 *     - The model's records, and no others, repair the log. The next pass and open confirm that.
 */
#include "wal_scrub.h"

#include "guard/support/testing.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FAULTS 32u

struct scrubbing
{
    struct life life;
    struct model *m;
    struct fault fault;
    bool damaged[MODEL_BATCHES];
    bool any; /* At least one batch is damaged. */
    char *why;
    size_t why_len;
};

__attribute__((format(printf, 2, 3))) static int wrong(struct scrubbing *s, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    (void)vsnprintf(s->why, s->why_len, format, args);
    va_end(args);
    return -1;
}

static void feed(void *user, const struct sim_event *event)
{
    model_event(user, event);
}

/* Opens the log and appends a few records, all of which are acknowledged. */
static int begin(struct scrubbing *s)
{
    struct life *l = &s->life;
    sim_disk_watch(l->disk, feed, s->m);
    int rc = workload_open(l);
    if (rc == 0) {
        rc = workload_append(l, (unsigned)sim_below(&l->random, 4));
    }
    sim_disk_watch(l->disk, NULL, NULL);
    return rc == 0 ? 0 : wrong(s, "%s", l->why);
}

static bool is_damaged(const struct scrubbing *s, const struct model_batch *b)
{
    const rguard_wal *w = s->life.wal;
    const struct wal_segment *g = rguard__wal_segments_find(&w->segments, b->lsn);
    const struct fault *f = &s->fault;
    size_t size;
    const uint8_t *data = sim_file(s->life.disk, b->file, &size);
    if (g == NULL || b->lsn >= w->acked_lsn) {
        return false; /* The batch is no longer needed, or not yet acknowledged. */
    }
    if (f->kind == FAULT_BAD_SECTOR && strcmp(f->file, b->file) == 0 &&
        f->offset + f->len > b->offset && f->offset < b->offset + b->length) {
        return true;
    }
    struct wal_batch_pos place = {w->meta.uuid, g->sequence, g->salt, b->lsn, b->length};
    struct wal_batch_header h;
    uint8_t *now = calloc(1, b->length);
    RGUARD_ASSERT(now != NULL);
    if (data != NULL && b->offset < size) {
        memcpy(now, data + b->offset,
               size - b->offset < b->length ? size - (size_t)b->offset : b->length);
    }
    bool valid = rguard__wal_batch_check(now, &place, &h) == WAL_VALID;
    free(now);
    return !valid;
}

/* Returns true for a fault that the scrubber must find. That excludes files that vanish or appear,
 * a segment that is still being prepared, and the metadata. */
static bool is_rot(const struct fault *f, const rguard_wal *w)
{
    uint64_t sequence = rguard__wal_segment_parse(f->file);
    return f->kind != FAULT_REMOVED && f->kind != FAULT_DUPLICATED && sequence != 0 &&
           sequence <= w->segments.v[w->segments.n - 1].sequence && strcmp(f->file2, "meta") != 0;
}

static void strike(struct scrubbing *s)
{
    struct life *l = &s->life;
    do {
        s->fault = fault_random(l->disk, s->m, &l->random);
    } while (!is_rot(&s->fault, l->wal));
    fault_apply(l->disk, s->m, &s->fault);
    for (uint32_t i = 0; i < s->m->durable; i++) {
        s->damaged[i] = is_damaged(s, &s->m->batches[i]);
        s->any = s->any || s->damaged[i];
    }
}

/* Runs one pass of the scrubber, and sets *@found if it reports damage. */
static int scrub(struct scrubbing *s, bool *found)
{
    int done = 0;
    *found = false;
    for (unsigned steps = 0; !done; steps++) {
        size_t bytes = sim_below(&s->life.random, 2) == 0 ? 1 : 1024 * 1024;
        int rc = rguard_wal_scrub_step(s->life.wal, bytes, &done);
        *found = *found || rc == RGUARD_ECORRUPT;
        if (rc != 0 && rc != RGUARD_ECORRUPT) {
            return wrong(s, "scrub: %s", rguard_strerror(rc));
        }
        if (steps > 4 * MODEL_BATCHES) {
            return wrong(s, "the scrubber does not come round");
        }
    }
    return 0;
}

static uint32_t batch_of(const struct scrubbing *s, uint64_t index)
{
    const struct model_log *log = model_log(s->m, s->m->n_batches);
    return index > log->base && index <= log->last ? s->m->records[log->serial[index]].batch : 0;
}

/* A listed fault must lie in damaged batches, and name only their records. Returns 1 for a TRUNC or
 * RESET of which nothing is left: it has no record, so no peer can replace it. */
static int check_fault(struct scrubbing *s, const struct rguard_wal_fault *f)
{
    bool inside = false, cut = false;
    for (uint32_t i = 0; i < s->m->durable; i++) {
        const struct model_batch *b = &s->m->batches[i];
        bool here = s->damaged[i] && f->lsn < b->lsn + b->length && f->lsn + f->bytes > b->lsn;
        inside = inside || here;
        cut = cut || (here && (b->type == WAL_TRUNC || b->type == WAL_RESET));
    }
    if (!inside) {
        return wrong(s, "LSN %" PRIu64 " is healthy and listed: %s", f->lsn, f->text);
    }
    if (f->first_index == 0 && cut) {
        return 1;
    }
    if (f->first_index == 0 || f->last_index < f->first_index) {
        return wrong(s, "the scrubber names no range: %s", f->text);
    }
    for (uint64_t i = f->first_index; i <= f->last_index; i++) {
        uint32_t batch = batch_of(s, i);
        if (batch == 0 || !s->damaged[batch - 1]) {
            return wrong(s, "record %" PRIu64 " is healthy and listed: %s", i, f->text);
        }
    }
    return 0;
}

static size_t list(const struct scrubbing *s, struct rguard_wal_fault faults[FAULTS])
{
    size_t n = 0;
    memset(faults, 0, FAULTS * sizeof *faults);
    RGUARD_ASSERT(rguard_wal_faults(s->life.wal, faults, FAULTS, &n) == 0 && n <= FAULTS);
    return n;
}

/* Every record must read back as appended, or be unreadable and listed. The exception is a record
 * with only zeros in the unreadable sector, whose checksum is good all the same. */
static int check_records(struct scrubbing *s)
{
    static thread_local uint8_t want[65536], got[65536];
    struct rguard_wal_fault faults[FAULTS];
    size_t n = list(s, faults);
    const struct model_log *log = model_log(s->m, s->m->n_batches);
    rguard_wal *w = s->life.wal;
    for (uint64_t i = w->base_index + 1; i <= rguard_wal_last_index(w); i++) {
        struct rguard_wal_record r;
        bool listed = false;
        int rc = rguard_wal_read(w, i, &r, got, sizeof got);
        for (size_t k = 0; k < n; k++) {
            listed = listed || (i >= faults[k].first_index && i <= faults[k].last_index);
        }
        model_contents(s->m, log->serial[i], want);
        listed = listed || (rc == -EIO && n > 0 && s->fault.kind == FAULT_BAD_SECTOR &&
                            s->damaged[batch_of(s, i) - 1]);
        if (rc == 0 ? memcmp(want, got, r.len) != 0 : !listed) {
            return wrong(s, "record %" PRIu64 " %s: %s", i,
                         rc == 0 ? "reads as something else" : "is damaged and not listed",
                         rguard_strerror(rc));
        }
    }
    return 0;
}

static int put(struct scrubbing *s, uint64_t index)
{
    static thread_local uint8_t data[65536];
    uint32_t serial = model_log(s->m, s->m->n_batches)->serial[index];
    const struct model_record *want = &s->m->records[serial];
    model_contents(s->m, serial, data);
    struct rguard_wal_record r = {
        .index = index, .term = want->term, .type = want->type, .len = want->len, .data = data};
    struct rguard_wal_record known;
    if (rguard_wal_fault_record(s->life.wal, index, &known) == 0) {
        r.term++;
        int rc = rguard_wal_repair_put(s->life.wal, &r, 0, UINT64_MAX);
        if (rc != RGUARD_ECHECKSUM && rc != RGUARD_ENOTSUP) {
            return wrong(s, "another record %" PRIu64 " was not refused: %d", index, rc);
        }
        r.term--;
    } /* Otherwise the record is in a listed range, but not damaged itself. */
    int rc = rguard_wal_repair_put(s->life.wal, &r, 0, 0);
    if (rc == RGUARD_ENOTSUP) {
        return 1; /* A TRUNC is lost as well, and no peer can replace that. */
    }
    return rc == 0 || rc == -ENOENT
               ? 0
               : wrong(s, "record %" PRIu64 " was refused: %s", index, rguard_strerror(rc));
}

static int put_all(struct scrubbing *s)
{
    struct rguard_wal_fault faults[FAULTS];
    size_t n = list(s, faults);
    int rc = 0;
    for (size_t k = 0; k < n && rc == 0; k++) {
        rc = check_fault(s, &faults[k]);
    }
    for (size_t k = 0; k < n && rc == 0; k++) {
        for (uint64_t i = faults[k].first_index; i <= faults[k].last_index && rc == 0; i++) {
            rc = put(s, i);
        }
    }
    n = rc == 0 ? list(s, faults) : 0;
    return n == 0 || rc != 0 ? rc : wrong(s, "everything was put, and yet: %s", faults[0].text);
}

/* The repaired log must close and reopen cleanly. With @strays it is not reopened, because the
 * scrubber does not cover a stray block or an unreadable sector behind the end. */
static int check_reopened(struct scrubbing *s, bool strays)
{
    struct life *l = &s->life;
    int rc = rguard_wal_close(l->wal);
    l->wal = NULL;
    if (rc != 0) {
        return wrong(s, "close: %s", rguard_strerror(rc));
    }
    if (strays) {
        return 0;
    }
    struct rguard_disk *mount;
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_wal_options o = workload_options(l);
    sim_disk_mount(l->disk, &mount);
    if (rguard__wal_open_disk(mount, &o, &l->wal, &report) != 0 ||
        report.verdict != RGUARD_WAL_CLEAN_END) {
        return wrong(s, "repaired and closed, but it opens as %s: %s",
                     rguard_wal_verdict_name(report.verdict), report.message);
    }
    return check_records(s);
}

static int check(struct scrubbing *s, const struct sim_disk *before, struct tally *tally)
{
    struct damage d;
    bool found;
    damage_assess(before, s->life.disk, s->m, &s->fault, 1, &d);
    if (scrub(s, &found) != 0 || check_records(s) != 0) {
        return -1;
    }
    if (found != s->any) {
        return wrong(s,
                     found ? "a healthy log is said to be damaged" : "a damaged batch is not seen");
    }
    tally->verdicts[found ? RGUARD_WAL_CORRUPT : RGUARD_WAL_CLEAN_END]++;
    int rc = put_all(s);
    if (rc != 0) {
        tally->closed += rc > 0;
        return rc > 0 ? 0 : -1;
    }
    if (scrub(s, &s->any) != 0) {
        return -1;
    }
    if (s->any) {
        return wrong(s, "the log is repaired, but the next pass reports damage");
    }
    tally->repaired += found;
    return check_records(s) == 0 ? check_reopened(s, d.beyond && (d.moved || d.unreadable)) : -1;
}

int check_scrub(struct sim_disk *disk, struct model *m, uint64_t random, bool print,
                struct tally *tally, char *why, size_t why_len)
{
    struct scrubbing s = {.m = m, .why = why, .why_len = why_len};
    s.life = (struct life){
        .disk = disk, .model = m, .random = random, .segment_bytes = 32768, .print = print};
    int rc = begin(&s);
    if (rc == 0) {
        struct sim_disk *before = sim_disk_clone(disk, sim_random(&s.life.random));
        strike(&s);
        if (print) {
            model_print(m);
            fault_print(&s.fault);
        }
        rc = check(&s, before, tally);
        sim_disk_free(before);
    }
    workload_abandon(&s.life);
    return rc;
}
