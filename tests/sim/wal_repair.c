/* SPDX-License-Identifier: Apache-2.0 */
/* This file checks the repair of damaged logs. The model acts as the peer, which has every record
 * of the newest state. */
#include "wal_repair.h"

#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FAULTS 64u

struct repair
{
    const struct model *m;
    const struct damage *d;
    struct sim_disk *disk;
    uint64_t random;
    rguard_wal *wal;
    uint64_t events, crash_at;
    struct sim_disk *crashed;
    char *why;
    size_t why_len;
};

__attribute__((format(printf, 2, 3))) static int wrong(struct repair *r, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    (void)vsnprintf(r->why, r->why_len, format, args);
    va_end(args);
    return -1;
}

/* Returns true if a TRUNC or RESET was hit. That leaves older records standing, and the log cannot
 * know what the lost batch was. */
static bool order_lost(const struct repair *r)
{
    bool lost = false;
    for (uint32_t i = 0; i < r->m->durable; i++) {
        lost = lost || (r->d->hit[i] &&
                        (r->m->batches[i].type == WAL_TRUNC || r->m->batches[i].type == WAL_RESET));
    }
    return lost;
}

static const struct model_log *newest(const struct repair *r)
{
    return model_log(r->m, r->m->n_batches);
}

static struct rguard_wal_record record_of(const struct repair *r, const struct model_log *log,
                                          uint64_t index, uint8_t *data)
{
    uint32_t serial = log->serial[index];
    const struct model_record *want = &r->m->records[serial];
    model_contents(r->m, serial, data);
    return (struct rguard_wal_record){.index = index,
                                      .term = want->term,
                                      .type = want->type,
                                      .len = want->len,
                                      .crc = want->crc,
                                      .data = data};
}

/* Returns the peer's copy of the record at @index. */
static struct rguard_wal_record peer(const struct repair *r, uint64_t index, uint8_t *data)
{
    return record_of(r, newest(r), index, data);
}

static uint64_t peer_term(const struct repair *r, uint64_t index)
{
    const struct model_log *log = newest(r);
    return index > log->base ? r->m->records[log->serial[index]].term : log->base_term;
}

/* Returns true if @record was appended at its index at some time. */
static bool once_appended(const struct repair *r, const struct rguard_wal_record *record)
{
    bool found = false;
    for (uint32_t i = 0; i < r->m->n_records; i++) {
        const struct model_record *old = &r->m->records[i];
        found = found || (old->index == record->index && old->term == record->term &&
                          old->len == record->len && old->crc == record->crc);
    }
    return found;
}

static int open_damaged(struct repair *r, struct rguard_wal_report *report)
{
    struct rguard_disk *mount;
    struct life l = {.random = r->random, .segment_bytes = 32768};
    struct rguard_wal_options o = workload_options(&l);
    o.open_damaged = true;
    memset(report, 0, sizeof *report);
    report->size = sizeof *report;
    sim_disk_mount(r->disk, &mount);
    return rguard__wal_open_disk(mount, &o, &r->wal, report);
}

/* Every record of an undamaged batch must read back, as far as the log reaches. */
static int check_intact(struct repair *r)
{
    static thread_local uint8_t want[65536], got[65536];
    const struct model_log *log = newest(r);
    uint64_t last = rguard_wal_last_index(r->wal);
    for (uint64_t i = r->wal->base_index + 1; i <= log->last && i <= last; i++) {
        struct rguard_wal_record record, good = peer(r, i, want);
        uint32_t batch = r->m->records[log->serial[i]].batch;
        bool hit = batch == 0 || batch > r->m->durable || r->d->hit[batch - 1];
        int rc = rguard_wal_read(r->wal, i, &record, got, sizeof got);
        if (rc != 0 && !hit && !r->d->headers_hit && !r->d->files) {
            return wrong(r, "record %" PRIu64 " is intact and cannot be read: %s", i,
                         rguard_strerror(rc));
        }
        bool same = rc == 0 && record.len == good.len && record.term == good.term &&
                    memcmp(got, want, good.len) == 0;
        if (rc == 0 && !same && !(order_lost(r) && once_appended(r, &record))) {
            return wrong(r, "record %" PRIu64 " reads as something else", i);
        }
    }
    return 0;
}

static size_t list(const struct repair *r, struct rguard_wal_fault faults[FAULTS])
{
    size_t n = 0;
    for (size_t i = 0; i < FAULTS; i++) {
        faults[i].size = sizeof faults[i];
    }
    RGUARD_ASSERT(rguard_wal_faults(r->wal, faults, FAULTS, &n) == 0);
    return n;
}

/* A listed fault must not include a record of an intact batch. */
static int check_listed(struct repair *r, const struct rguard_wal_fault *f, uint64_t last)
{
    const struct model_log *log = newest(r);
    for (uint64_t i = f->first_index; i != 0 && i <= last; i++) {
        uint32_t batch = i <= log->last ? r->m->records[log->serial[i]].batch : 0;
        bool intact = batch != 0 && batch <= r->m->durable && !r->d->hit[batch - 1];
        if (intact && !r->d->headers_hit && !r->d->files) {
            return wrong(r, "record %" PRIu64 " is intact and listed as damaged: %s", i, f->text);
        }
    }
    return 0;
}

/* Puts the peer's copy of a record. If the log knows the record's checksum, it must first refuse a
 * false copy. Returns 1 if the record cannot be put back. */
static int put(struct repair *r, uint64_t index)
{
    static thread_local uint8_t data[65536];
    uint64_t committed = newest(r)->last;
    struct rguard_wal_record known, record = peer(r, index, data);
    if (rguard_wal_fault_record(r->wal, index, &known) == 0 && record.len > 0) {
        bool same = known.term == record.term && known.len == record.len && known.crc == record.crc;
        if (!same && order_lost(r)) {
            return 1; /* The log wants an older record, which the peer has replaced. */
        }
        if (!same) {
            return wrong(r, "the identity of record %" PRIu64 " is not what was written", index);
        }
        data[record.len / 2] ^= 1;
        int rc = rguard_wal_repair_put(r->wal, &record, peer_term(r, index - 1), committed);
        if (rc != RGUARD_ECHECKSUM) {
            return wrong(r, "a false copy of record %" PRIu64 " was not refused: %d", index, rc);
        }
        data[record.len / 2] ^= 1;
    }
    int rc = rguard_wal_repair_put(r->wal, &record, peer_term(r, index - 1), committed);
    if (rc == RGUARD_ENOTSUP || (rc == -EIO && r->d->unreadable)) {
        return 1; /* A file is missing, or the device fails. */
    }
    if (order_lost(r) && (rc == RGUARD_ECORRUPT || rc == RGUARD_ECHECKSUM)) {
        return 1; /* The log has noticed that the remains belong to truncated records. */
    }
    return rc == 0 || rc == -ENOENT
               ? 0
               : wrong(r, "the peer's copy of record %" PRIu64 " was refused: %s", index,
                       rguard_strerror(rc));
}

/* Puts every record that the log asks for. Returns 1 if some loss cannot be repaired. */
static int put_all(struct repair *r)
{
    struct rguard_wal_fault faults[FAULTS];
    size_t n, before = SIZE_MAX;
    while ((n = list(r, faults)) > 0 && n < before) {
        const struct rguard_wal_fault *f = &faults[0];
        uint64_t last = f->last_index != 0 ? f->last_index : newest(r)->last;
        before = n;
        if (f->first_index == 0 || f->first_index > newest(r)->last) {
            return 1;
        }
        int rc = check_listed(r, f, f->last_index);
        for (uint64_t i = f->first_index; i <= last && rc == 0; i++) {
            rc = i > newest(r)->last || i <= newest(r)->base ? 1 : put(r, i);
        }
        if (rc != 0) {
            return rc;
        }
    }
    return n == 0 ? 0 : 1;
}

static void on_event(void *user, const struct sim_event *event)
{
    struct repair *r = user;
    (void)event;
    if (++r->events == r->crash_at) {
        r->crashed = sim_disk_clone(r->disk, sim_random(&r->random));
        sim_disk_crash(r->crashed, SIM_CRASH_RANDOM);
    }
}

/* Returns NULL if every record matches @log, or else what differs at *@index. Records below the
 * base of @log are skipped: if a RESET was lost, a snapshot covers them. */
static const char *differs(struct repair *r, const struct model_log *log, uint64_t *index)
{
    static thread_local uint8_t want[65536], got[65536];
    uint64_t last = rguard_wal_last_index(r->wal), base = r->wal->base_index;
    if (last > log->last) {
        *index = log->last + 1;
        return "it never was";
    }
    base = base > log->base ? base : log->base;
    for (uint64_t i = base + 1; i <= last; i++) {
        struct rguard_wal_record record, good = record_of(r, log, i, want);
        int rc = rguard_wal_read(r->wal, i, &record, got, sizeof got);
        *index = i;
        if (rc != 0) {
            return rguard_strerror(rc);
        }
        if (record.term != good.term || record.type != good.type || record.len != good.len ||
            memcmp(got, want, good.len) != 0) {
            return "it is another";
        }
    }
    return NULL;
}

/* Returns true if the log is in an earlier state, and all later batches were hit and have left no
 * evidence. The log cannot know that they existed. */
static bool never_heard(struct repair *r)
{
    uint64_t index;
    for (uint32_t k = r->m->n_batches; k > r->d->evidence && r->d->hit[k - 1]; k--) {
        const struct model_log *log = model_log(r->m, k - 1);
        if (rguard_wal_last_index(r->wal) == log->last && differs(r, log, &index) == NULL) {
            return true;
        }
    }
    return false;
}

/* Every record must be the newest, and none may be missing that is provably acknowledged. A tail of
 * which nothing is known may end anywhere after that. */
static int check_prefix(struct repair *r)
{
    const struct model_log *log = newest(r);
    uint64_t last = rguard_wal_last_index(r->wal), least = log->last, index = last + 1;
    for (uint32_t k = r->d->evidence; k < r->m->n_batches; k++) {
        least = model_log(r->m, k)->last < least ? model_log(r->m, k)->last : least;
    }
    const char *what = last < least ? "acknowledged records are missing" : differs(r, log, &index);
    if (what == NULL || (last >= least && never_heard(r))) {
        return 0;
    }
    return wrong(r, "repaired up to record %" PRIu64 " of %" PRIu64 ", but record %" PRIu64 ": %s",
                 last, log->last, index, what);
}

static int use_and_close(rguard_wal *wal, const struct rguard_wal_record *more)
{
    int rc = rguard_wal_append(wal, more, 1, NULL, NULL);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_wal_flush(wal);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_wal_truncate_suffix(wal, more->index);
    if (rc != 0) {
        return rc;
    }
    return rguard_wal_close(wal);
}

/* A repaired log must take an append, and the next open must find all of it. */
static int check_repaired(struct repair *r, struct tally *tally)
{
    static const uint8_t zero;
    uint64_t last = rguard_wal_last_index(r->wal);
    if (check_prefix(r) != 0) {
        return -1;
    }
    struct rguard_wal_record more = {
        .index = last + 1, .term = r->m->term + 1, .type = 1, .len = 1, .data = &zero};
    int rc = use_and_close(r->wal, &more);
    if (rc != 0) {
        return wrong(r, "repaired, but not in use again: %s", rguard_strerror(rc));
    }
    r->wal = NULL;
    struct rguard_wal_report report;
    rc = open_damaged(r, &report);
    if (rc != 0 || report.verdict != RGUARD_WAL_CLEAN_END) {
        return wrong(r, "repaired and closed, but it opens as %s: %s",
                     rguard_wal_verdict_name(report.verdict), report.message);
    }
    tally->repaired++;
    if (rguard_wal_last_index(r->wal) != last) {
        return wrong(r, "repaired to %" PRIu64 ", but the next open finds %" PRIu64, last,
                     rguard_wal_last_index(r->wal));
    }
    return check_prefix(r);
}

static int once(struct repair *r, struct tally *tally)
{
    struct rguard_wal_report report;
    sim_disk_watch(r->disk, on_event, r);
    int rc = open_damaged(r, &report);
    if (rc != 0) {
        sim_disk_watch(r->disk, NULL, NULL);
        bool expected = rc == RGUARD_ECORRUPT || rc == RGUARD_ESUSPECT || rc == -EIO ||
                        rc == RGUARD_EFOREIGN || rc == RGUARD_EUNSUPPORTED;
        tally->closed++;
        return expected ? 0 : wrong(r, "open_damaged: %s", rguard_strerror(rc));
    }
    if (!model_vote_ok(r->m, r->wal, r->m->metas.acked)) {
        rc = wrong(r, "opened with its damage, and an older vote came back");
    } else if ((rc = check_intact(r)) == 0) {
        rc = put_all(r);
    }
    sim_disk_watch(r->disk, NULL, NULL);
    if (rc == 0) {
        rc = check_repaired(r, tally);
    }
    (void)rguard_wal_close(r->wal);
    r->wal = NULL;
    return rc < 0 ? -1 : 0;
}

int check_repair(struct sim_disk *disk, const struct model *m, const struct damage *d,
                 uint64_t random, struct tally *tally, char *why, size_t why_len)
{
    struct repair r = {.m = m, .d = d, .disk = disk, .random = random, .why = why};
    r.why_len = why_len;
    r.crash_at = 1 + sim_below(&r.random, 40);
    int rc = once(&r, tally);
    if (rc == 0 && r.crashed != NULL) {
        /* The power has failed during the repair. That must leave only old damage or repaired
         * data. */
        struct repair again = r;
        again.disk = r.crashed;
        again.crash_at = 0;
        rc = once(&again, tally);
    }
    sim_disk_free(r.crashed);
    return rc;
}
