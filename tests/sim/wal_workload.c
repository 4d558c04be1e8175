/* SPDX-License-Identifier: Apache-2.0 */
/* This file uses a log at random, and compares every answer with what wal.h promises. */
#include "wal_workload.h"

#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DATA_BYTES (512u * 1024u)

/* An append's callback gets this struct as its argument. */
struct append_context
{
    struct life *life;
    uint32_t serial;
};

static int fail(struct life *l, const char *what, int rc)
{
    if (l->why[0] == '\0') {
        (void)snprintf(l->why, sizeof l->why, "%s%s%s", what, rc != 0 ? ": " : "",
                       rc != 0 ? rguard_strerror(rc) : "");
    }
    return -1;
}

static void say(const struct life *l, const char *what, uint64_t a, uint64_t b)
{
    if (l->print) {
        printf("  step %-3u %s %" PRIu64 " %" PRIu64 "\n", l->lived, what, a, b);
    }
}

struct rguard_wal_options workload_options(const struct life *l)
{
    /* The clock writes no MARK, because the workload asks for them itself. */
    struct rguard_wal_options o = {.size = sizeof o,
                                   .node_id = 7,
                                   .segment_bytes = l->segment_bytes,
                                   .mark_idle_ms = UINT32_MAX,
                                   .seed = l->random | 1};
    return o;
}

int workload_open(struct life *l)
{
    struct rguard_disk *disk;
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_wal_options o = workload_options(l);
    (void)sim_random(&l->random);
    sim_disk_mount(l->disk, &disk);
    l->model->recovering = true;
    int rc = rguard__wal_open_disk(disk, &o, &l->wal, &report);
    if (rc != 0) {
        l->wal = NULL;
        if (l->errors && (rc == -EIO || rc == -ENOSPC)) {
            return rc;
        }
        (void)snprintf(l->why, sizeof l->why, "open: %s: %s",
                       rguard_wal_verdict_name(report.verdict), report.message);
        return rc;
    }
    int k = model_find(l->model, l->wal, model_floor(l->model), l->why, sizeof l->why);
    if (k < 0) {
        return -1;
    }
    if (!model_vote_ok(l->model, l->wal, l->model->metas.acked)) {
        return fail(l, "an older vote came back", 0);
    }
    model_adopt(l->model, (uint32_t)k, l->wal);
    l->model->term++; /* A new term tells new records from those that a crash has taken. */
    if (l->data == NULL) {
        l->data = malloc(DATA_BYTES);
        l->contexts = calloc(MODEL_RECORDS, sizeof *l->contexts);
        RGUARD_ASSERT(l->data != NULL && l->contexts != NULL);
    }
    l->data_used = 0;
    l->refused = false;
    return 0;
}

/* ---- steps ---- */

static void on_append(void *user, int status)
{
    const struct append_context *t = user;
    if (status == 0) {
        model_ack(t->life->model, t->serial);
    } else if (rguard_wal_poisoned(t->life->wal) == 0) {
        t->life->refused = true;
    }
}

static uint32_t random_len(uint64_t *r)
{
    static const uint32_t limits[] = {1, 64, 64, 512, 512, 3000, 3000, 12000};
    return (uint32_t)sim_below(r, limits[sim_below(r, 8)]);
}

static int step_append(struct life *l)
{
    struct rguard_wal_record records[4];
    struct model *m = l->model;
    size_t n = 1 + sim_below(&l->random, 4);
    uint64_t next = rguard_wal_last_index(l->wal) + 1;
    if (sim_below(&l->random, 6) == 0) {
        m->term++;
    }
    uint32_t serial = 0;
    for (size_t i = 0; i < n; i++) {
        uint32_t len = random_len(&l->random);
        serial = model_record(m, next + i, len);
        struct model_record *r = &m->records[serial];
        uint8_t *data = l->data + l->data_used;
        model_contents(m, serial, data);
        r->crc = rguard_crc32c(0, data, len);
        l->data_used += len;
        records[i] = (struct rguard_wal_record){
            .index = r->index, .term = r->term, .type = r->type, .len = len, .data = data};
    }
    say(l, "append", next, next + n - 1);
    l->contexts[serial] = (struct append_context){l, serial};
    int rc = rguard_wal_append(l->wal, records, n, on_append, &l->contexts[serial]);
    return rc == 0 || rc == RGUARD_EPOISONED ? rc : fail(l, "append", rc);
}

static int flush(struct life *l)
{
    int rc = rguard_wal_flush(l->wal);
    if (rc == 0) {
        model_ack_all(l->model);
        l->data_used = 0;
        if (l->model->acked_records != l->model->n_records) {
            return fail(l, "flush left an append without its callback", 0);
        }
    }
    return rc;
}

static int step_truncate(struct life *l)
{
    uint64_t last = rguard_wal_last_index(l->wal), base = l->wal->base_index;
    if (last <= base) {
        return 0;
    }
    uint64_t depth = sim_below(&l->random, last - base < 6 ? last - base : 6);
    say(l, "truncate_suffix", last - depth, last);
    /* Within one term an index has only one record, so its replacement needs a new term. */
    l->model->term++;
    return rguard_wal_truncate_suffix(l->wal, last - depth);
}

static int step_prefix(struct life *l, bool all)
{
    uint64_t last = rguard_wal_last_index(l->wal), base = l->wal->base_index;
    if (last <= base) {
        return 0;
    }
    uint64_t upto = all ? last : base + 1 + sim_below(&l->random, last - base);
    say(l, "truncate_prefix", upto, 0);
    l->model->base_ceiling = upto > l->model->base_ceiling ? upto : l->model->base_ceiling;
    int rc = rguard_wal_truncate_prefix(l->wal, upto);
    if (rc == 0) {
        l->model->base_floor = upto;
    }
    return rc;
}

static int step_reset(struct life *l)
{
    uint64_t index = rguard_wal_last_index(l->wal) + sim_below(&l->random, 4);
    say(l, "reset", index, l->model->term);
    l->model->base_ceiling = index > l->model->base_ceiling ? index : l->model->base_ceiling;
    int rc = rguard_wal_reset(l->wal, index, l->model->term);
    if (rc == 0) {
        l->model->base_floor = index;
        model_ack_all(l->model);
        l->data_used = 0;
    }
    return rc;
}

/* Stores a vote, or sometimes a second one in the same term, which the log must refuse. */
static int step_vote(struct life *l)
{
    uint64_t term, vote;
    rguard_wal_meta_get(l->wal, &term, &vote);
    bool again = vote != 0 && sim_below(&l->random, 3) == 0;
    uint64_t next = again ? term : term + 1;
    uint64_t candidate = again ? vote % 3 + 1 : sim_below(&l->random, 4);
    say(l, again ? "second vote" : "vote", next, candidate);
    int rc = rguard_wal_meta_set(l->wal, next, candidate);
    if (again && rc != RGUARD_EVOTED && rc != RGUARD_EPOISONED) {
        return fail(l, "a second vote in one term was not refused", rc);
    }
    return again && rc == RGUARD_EVOTED ? 0 : rc;
}

static int step_mark(struct life *l)
{
    int rc = flush(l);
    if (rc == 0 && l->wal->last.lsn != 0 && l->wal->last.type != WAL_MARK) {
        say(l, "mark", 0, 0);
        rc = rguard__wal_control(l->wal, WAL_MARK, 0, 0);
    }
    return rc == 0 ? flush(l) : rc;
}

/* Time passes until a high-water mark is due. It is written beside the next steps, or the log stays
 * idle until it has been. */
static int step_high_water(struct life *l)
{
    const bool idle = sim_below(&l->random, 3) != 0;
    say(l, "high-water mark", idle, 0);
    int rc = idle ? flush(l) : 0;
    for (unsigned turns = idle ? 64 : 1; turns > 0 && rc == 0; turns--) {
        l->wal->high_water.due_ms = 0;
        rc = rguard_wal_process(l->wal);
    }
    if (rc == 0 && idle) {
        model_idle(l->model);
    }
    return rc;
}

static int step_reopen(struct life *l)
{
    say(l, "close and open", 0, 0);
    int rc = rguard_wal_close(l->wal);
    l->wal = NULL;
    if (rc == 0) {
        model_ack_all(l->model);
        rc = workload_open(l);
    }
    return rc;
}

/* Appends, and compacts whenever that frees a file, until the log writes to a reused segment. */
static int step_towards_reuse(struct life *l)
{
    int rc = step_append(l);
    rc = rc == 0 ? flush(l) : rc;
    rc = rc == 0 ? rguard_wal_process(l->wal) : rc;
    l->compacting = current_segment(l->wal)->fingerprint_bytes != 0 ? 0 : l->compacting - 1;
    return rc == 0 && l->compacting > 0 && l->wal->segments.n > 1 ? step_prefix(l, true) : rc;
}

static int step(struct life *l)
{
    uint64_t dice = sim_below(&l->random, 100);
    struct model *m = l->model;
    bool full = rguard_wal_last_index(l->wal) + 24 > MODEL_INDEXES ||
                m->n_records + 24 > MODEL_RECORDS || m->n_batches + 24 > MODEL_BATCHES ||
                m->metas.n + 8 > MODEL_METAS;
    if (full || l->data_used + 64 * 1024 > DATA_BYTES) {
        return flush(l);
    }
    if (l->compacting > 0) {
        return step_towards_reuse(l);
    }
    if (dice < 50) {
        return step_append(l);
    }
    if (dice < 62) {
        return rguard_wal_process(l->wal);
    }
    if (dice < 72) {
        return flush(l);
    }
    if (dice < 76) {
        return step_high_water(l);
    }
    if (dice < 82) {
        return step_truncate(l);
    }
    if (dice < 88) {
        return step_vote(l);
    }
    if (dice < 92) {
        return step_mark(l);
    }
    if (dice < 95) {
        return step_prefix(l, false);
    }
    return dice < 97 ? step_reset(l) : step_reopen(l);
}

/* Returns true if @rc is a disk error that the log has reported properly, which is no failure. */
static bool is_reported_error(const struct life *l, int rc)
{
    return l->why[0] == '\0' && (rc == RGUARD_EPOISONED || rguard_wal_poisoned(l->wal) != 0 ||
                                 (l->errors && rc == -ENOSPC));
}

/* Returns true if @rc only means a full disk. That refuses the queued appends, and the log goes
 * on. */
static bool is_disk_full(struct life *l, int rc)
{
    if (l->refused) {
        l->refused = false;
        l->model->n_records = l->model->written_records;
        l->data_used = 0;
    }
    return l->errors && rc == -ENOSPC && l->wal != NULL && rguard_wal_poisoned(l->wal) == 0;
}

int workload_run(struct life *l)
{
    int rc = 0;
    for (; l->lived < l->steps && rc == 0; l->lived++) {
        rc = step(l);
        rc = is_disk_full(l, rc) ? 0 : rc;
    }
    if (rc == 0 && (l->close || l->quiet)) {
        rc = flush(l);
    }
    if (rc == 0 && l->quiet && !l->close && sim_below(&l->random, 3) == 0) {
        rc = step_high_water(l);
    }
    if (rc == 0 && l->close) {
        say(l, "close", 0, 0);
        rc = rguard_wal_close(l->wal);
        l->wal = NULL;
        if (rc == 0) {
            model_ack_all(l->model);
        }
    }
    if (l->wal == NULL) {
        return rc == 0 || l->why[0] == '\0' ? 0 : -1;
    }
    return rc == 0 || is_reported_error(l, rc) ? 0 : fail(l, "a step failed", rc);
}

int workload_append(struct life *l, unsigned n)
{
    int rc = 0;
    for (unsigned i = 0; i < n && rc == 0; i++) {
        rc = step_append(l);
        if (rc == 0) {
            rc = flush(l);
        }
    }
    return rc == 0 ? 0 : fail(l, "appending", rc);
}

void workload_abandon(struct life *l)
{
    if (sim_below(&l->random, 2) == 0) {
        sim_disk_kill(l->disk);
    } else {
        sim_disk_crash(l->disk, SIM_CRASH_RANDOM);
    }
    (void)rguard_wal_close(l->wal);
    l->wal = NULL;
    free(l->data);
    free(l->contexts);
    l->data = NULL;
    l->contexts = NULL;
}
