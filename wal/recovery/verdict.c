/* SPDX-License-Identifier: Apache-2.0 */
/* Turns the findings of a scan into a verdict, by one ordered table, and into a report for the
 * operator.
 *
 * Invariant: the verdict depends only on which conditions were found. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

struct row
{
    /* The WAL_C_* condition under which the row applies. The last row has 0, and always applies. */
    uint32_t condition;
    uint32_t verdict;
    /* The conditions of later rows that would give another verdict if they came first. */
    uint32_t outranks;
    const char *advice;
};

/* Within each of these groups of conditions, the order affects only the message. */
#define NOT_OURS (WAL_C_VERSION | WAL_C_FOREIGN)
#define LOST                                                                           \
    (WAL_C_META | WAL_C_STALE_META | WAL_C_SEGMENT | WAL_C_LOGIC | WAL_C_VALID_AFTER | \
     WAL_C_ACKED | WAL_C_NOT_CLOSED | WAL_C_MISPLACED)
#define TAIL (WAL_C_CLOSED | WAL_C_ROTTEN | WAL_C_TORN | WAL_C_STALE)

static const char resync[] = "nothing was changed; keep this directory";
static const char repair[] = "nothing was changed; `rguard-wal repair` fixes it or says what to do";
static const char dropped[] = "taken for a write that was never acknowledged, and dropped";
static const char to_drop[] =
    "taken for a write that was never acknowledged; the next open drops it";

/* The verdict is that of the first row whose condition was found. The order matters wherever
 * `outranks` says so, and the row's comment says why. Among the rows with the verdict CORRUPT, the
 * order decides which finding is reported: causes come before symptoms. */
static const struct row verdicts[] = {
    /* Bytes that could not be read may be anything: a later version, another node's log, a torn
     * batch. No later row may draw conclusions from their absence, so this row comes first. A
     * failing device is never the end of a file. */
    {WAL_C_IO, RGUARD_WAL_UNREADABLE, NOT_OURS | LOST | TAIL,
     "nothing was changed; `rguard-wal repair` fixes it or says what to do, on a device that "
     "works"},

    /* Another release may have changed the meaning of everything below, even of who owns a log. */
    {WAL_C_VERSION, RGUARD_WAL_UNSUPPORTED, WAL_C_FOREIGN | LOST | TAIL,
     "nothing was changed; open it with that release"},

    /* In a foreign directory, what looks like damage may be somebody's healthy data. */
    {WAL_C_FOREIGN, RGUARD_WAL_FOREIGN, LOST | TAIL,
     "nothing was changed; use this node's own directory"},

    /* Term and vote are lost. A node that guesses them may vote twice in one term. So this row
     * comes before all that the segments can say, even that the log was closed cleanly. */
    {WAL_C_META, RGUARD_WAL_CORRUPT, TAIL, resync},

    /* Both copies of term and vote are good but stale: the device lost their newest writes, and
     * batches were written under a later generation. The node may have voted again since. */
    {WAL_C_STALE_META, RGUARD_WAL_CORRUPT, TAIL, resync},

    /* A whole segment is missing or has lost both headers. The log then seems to have a hole, and
     * this row names the cause instead of that symptom. */
    {WAL_C_SEGMENT, RGUARD_WAL_CORRUPT, TAIL,
     "nothing was changed; bring the file back, or see what `rguard-wal repair` says"},

    /* The checksums are good, but the contents contradict each other: a write was lost or replaced
     * by an older one, or a program has a bug. Truncating the log would hide that. */
    {WAL_C_LOGIC, RGUARD_WAL_CORRUPT, TAIL, resync},

    /* One write is in flight at a time, so the valid batch after the damage was written only after
     * the damaged one was complete and acknowledged. This row comes before those for the tail: the
     * damage is not at the tail, whatever its sectors look like. */
    {WAL_C_VALID_AFTER, RGUARD_WAL_CORRUPT, TAIL, repair},

    /* No valid batch follows, but the metadata, the high-water mark or a damaged batch's own header
     * has an acknowledged LSN beyond the end, or a file is cut short. Acknowledged records are
     * lost, even if only zeros are left of them. */
    {WAL_C_ACKED, RGUARD_WAL_CORRUPT, TAIL, repair},

    /* The clean flag is set after CLOSE and cleared before the next batch. If CLOSE is not the last
     * valid batch, then batches are missing or came from nowhere. */
    {WAL_C_NOT_CLOSED, RGUARD_WAL_CORRUPT, TAIL, repair},

    /* The device has misdirected a write, so the position that it was meant for cannot be trusted
     * although it looks empty. This row comes before the next, because a clean close does not make
     * that harmless. */
    {WAL_C_MISPLACED, RGUARD_WAL_CORRUPT, TAIL, repair},

    /* CLOSE is last and the clean flag is set. No write was in flight, so bytes after the end are
     * not records, damaged or not. The same holds if the metadata proves that the one missing block
     * was CLOSE itself. This row comes before the two that would suspect those bytes. */
    {WAL_C_CLOSED, RGUARD_WAL_CLEAN_END, WAL_C_ROTTEN | WAL_C_TORN, ""},

    /* The last batch is damaged, and there is no evidence whether it was acknowledged. One of its
     * sectors holds something that no interrupted write leaves. One such sector outweighs any
     * number that look torn or stale. */
    {WAL_C_ROTTEN, RGUARD_WAL_SUSPECT_TAIL, WAL_C_TORN | WAL_C_STALE,
     "nothing was changed; it may have been acknowledged: see what `rguard-wal repair` says"},

    /* Every damaged sector is zero or has its earlier contents, as after an interrupted write. The
     * batch was never acknowledged, unless corruption imitates a torn write; see "What no local log
     * can know" in wal.h. Stale blocks beside it do not change that. */
    {WAL_C_TORN, RGUARD_WAL_TORN_TAIL, WAL_C_STALE, dropped},

    /* Only whole batches from an earlier use of the file follow the end of the log. */
    {WAL_C_STALE, RGUARD_WAL_CLEAN_END, 0, ""},

    /* Only blank sectors follow the end of the log. */
    {0, RGUARD_WAL_CLEAN_END, 0, ""},
};

bool rguard__wal_verdict_row(size_t i, uint32_t *condition, uint32_t *verdict, uint32_t *outranks)
{
    if (i >= sizeof verdicts / sizeof verdicts[0]) {
        return false;
    }
    *condition = verdicts[i].condition;
    *verdict = verdicts[i].verdict;
    *outranks = verdicts[i].outranks;
    return true;
}

static const struct row *first_row(uint32_t conditions)
{
    const struct row *row = verdicts;
    while (row->condition != 0 && (conditions & row->condition) == 0) {
        row++;
    }
    return row;
}

enum rguard_wal_verdict rguard__wal_verdict(uint32_t conditions, const char **advice)
{
    const struct row *row = first_row(conditions);
    if (advice != NULL) {
        *advice = row->advice;
    }
    if (row->verdict == RGUARD_WAL_CORRUPT && (conditions & WAL_C_SEGMENT) == 0 &&
        RGUARD_TEST_OFF("drop_corrupt")) {
        return RGUARD_WAL_TORN_TAIL; /* This bug is planted for tests. */
    }
    return (enum rguard_wal_verdict)row->verdict;
}

const char *rguard_wal_verdict_name(uint32_t verdict)
{
    switch (verdict) {
#define RGUARD_WAL_VERDICT_NAME(name, value, text) \
    case name:                                     \
        return text;
        RGUARD_WAL_VERDICTS(RGUARD_WAL_VERDICT_NAME)
#undef RGUARD_WAL_VERDICT_NAME
        default:
            return "?";
    }
}

/* ---- what can be done with the log ---- */

int rguard__wal_scan_result(const struct wal_scan *s)
{
    static const int errors[] = {
        [RGUARD_WAL_SUSPECT_TAIL] = RGUARD_ESUSPECT,
        [RGUARD_WAL_CORRUPT] = RGUARD_ECORRUPT,
        [RGUARD_WAL_UNREADABLE] = -EIO,
        [RGUARD_WAL_FOREIGN] = RGUARD_EFOREIGN,
        [RGUARD_WAL_UNSUPPORTED] = RGUARD_EUNSUPPORTED,
    };
    return s->error != 0 ? s->error : errors[rguard__wal_verdict(s->conditions, NULL)];
}

/* Returns true if a segment is lost that does not lie between two surviving ones. Nothing then
 * tells what its batches did to the records before it. */
static bool lost_at_the_end(const struct wal_scan *s)
{
    for (size_t i = 0; i < s->faults.n; i++) {
        if (is_beyond_repair(&s->faults.v[i]) && !s->faults.v[i].tail) {
            return false;
        }
    }
    return (s->conditions & WAL_C_SEGMENT) != 0;
}

bool rguard__wal_openable(const struct wal_scan *s)
{
    const uint32_t never =
        WAL_C_VERSION | WAL_C_FOREIGN | WAL_C_META | WAL_C_STALE_META | WAL_C_LOGIC;
    return s->error == 0 && !s->empty && !s->aborted && (s->conditions & never) == 0 &&
           s->faults.n > 0 && !lost_at_the_end(s);
}

/* A reader can neither vote nor overwrite anything, so lost metadata and contradictions do not stop
 * it. */
bool rguard__wal_readable(const struct wal_scan *s)
{
    return s->error == 0 && !s->empty && !s->aborted && s->index.n > 0 &&
           (s->conditions & (WAL_C_VERSION | WAL_C_FOREIGN)) == 0;
}

/* ---- report ---- */

/* Returns the finding on which the verdict rests: that of the first row that applies. */
static const struct wal_finding *finding(const struct wal_scan *s)
{
    const struct row *row = first_row(s->conditions);
    static const struct wal_finding none = {"", 0, 0};
    return row->condition == 0 ? &none : &s->found[__builtin_ctz(row->condition)];
}

/* Sets the damaged range in @r. It covers the fault that the finding @f lies in, or else the first
 * fault, and the faults that directly follow it. */
static void damaged_range(const struct wal_scan *s, const struct wal_finding *f,
                          struct rguard_wal_report *r)
{
    size_t i = 0;
    for (size_t k = 0; k < s->faults.n; k++) {
        const struct wal_fault *fault = &s->faults.v[k];
        uint64_t from = fault->pub.lsn - fault->segment.first_lsn;
        if (fault->segment.sequence == f->segment && f->offset >= from &&
            f->offset - from < fault->pub.bytes) {
            i = k;
            break;
        }
    }
    for (; i < s->faults.n; i++) {
        const struct rguard_wal_fault *pub = &s->faults.v[i].pub;
        if (r->damage_first_index == 0) {
            r->damage_first_index = pub->first_index;
        }
        r->damage_last_index = pub->last_index;
        if (i + 1 == s->faults.n || pub->lsn + pub->bytes != s->faults.v[i + 1].pub.lsn ||
            s->faults.v[i + 1].pub.first_index == 0) {
            break;
        }
    }
}

void rguard__wal_range(uint64_t first, uint64_t last, char *text, size_t len)
{
    if (first == 0) {
        text[0] = '\0';
    } else if (first == last) {
        (void)snprintf(text, len, "record %" PRIu64, first);
    } else if (last == 0) {
        (void)snprintf(text, len, "records from %" PRIu64 " on", first);
    } else {
        (void)snprintf(text, len, "records %" PRIu64 " to %" PRIu64, first, last);
    }
}

static void explain(const struct wal_scan *s, struct rguard_wal_report *r, const char *advice)
{
    const struct wal_finding *f = finding(s);
    uint64_t first, last;
    if (r->verdict == RGUARD_WAL_CLEAN_END) {
        /* The text is empty or harmless. */
        (void)snprintf(r->message, sizeof r->message, "%s", f->what);
        return;
    }
    if (r->verdict == RGUARD_WAL_TORN_TAIL) {
        r->dropped_records = s->gap_records;
        first = s->gap_records != 0 ? s->last_index + 1 : 0;
        last = s->last_index + s->gap_records;
        advice = s->options->read_only ? to_drop : advice;
    } else {
        damaged_range(s, f, r);
        first = r->damage_first_index;
        last = r->damage_last_index;
    }
    r->offset = f->offset;
    if (f->segment == 0) {
        (void)snprintf(r->file, sizeof r->file, "%s", s->have_meta ? RGUARD_FILE_META : "");
        if (s->have_meta && (first_row(s->conditions)->condition & NOT_OURS) == 0) {
            (void)snprintf(r->message, sizeof r->message, "meta offset %u: %.120s; %s",
                           (unsigned)f->offset, f->what, advice);
        } else {
            (void)snprintf(r->message, sizeof r->message, "%s; %s", f->what, advice);
        }
        return;
    }
    char name[WAL_NAME_MAX], range[64] = ", ";
    rguard__wal_segment_name(f->segment, name);
    rguard__wal_range(first, last, range + 2, sizeof range - 2);
    (void)snprintf(r->file, sizeof r->file, "%s", name);
    (void)snprintf(r->message, sizeof r->message, "%s offset %" PRIu64 "%s: %.120s; ", name,
                   f->offset, first != 0 ? range : "", f->what);
    const size_t len = strlen(r->message); /* The advice gets the space that is left. */
    (void)snprintf(r->message + len, sizeof r->message - len, "%s", advice);
}

void rguard__wal_report(const struct wal_scan *s, struct rguard_wal_report *r)
{
    const char *advice;
    memset(r, 0, sizeof *r);
    r->size = sizeof *r;
    r->verdict = rguard__wal_verdict(s->conditions, &advice);
    r->clean_close = (s->conditions & WAL_C_CLOSED) != 0;
    r->first_index = s->index.n > 0 ? s->index.first : 0;
    r->last_index = s->last_index;
    r->last_term = s->last_term;
    r->base_index = s->base_index;
    r->base_term = s->base_term;
    r->node_id = s->meta.node_id;
    r->term = s->meta.term;
    r->vote = s->meta.vote;
    r->acked_lsn = s->acked_lsn;
    r->warnings = s->warnings;
    if (s->error != 0) {
        (void)snprintf(r->message, sizeof r->message, "%s", s->what);
    } else {
        explain(s, r, advice);
    }
}

int rguard__wal_report_no_log(struct rguard_wal_report *r)
{
    r->verdict = RGUARD_WAL_FOREIGN;
    (void)snprintf(r->message, sizeof r->message, "there is no log in this directory");
    return RGUARD_EFOREIGN;
}
