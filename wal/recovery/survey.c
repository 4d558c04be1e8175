/* SPDX-License-Identifier: Apache-2.0 */
/* The first look at a directory. Whoever holds the lock first finishes a repair that a crash has
 * interrupted; whoever does not scans until two scans agree.
 *
 * Invariant: nothing is written but what the journal has committed. */
#include "wal/recovery/recovery.h"

#include <string.h>

static void reset_scan(struct wal_scan *s)
{
    struct wal_scan fresh = {.disk = s->disk,
                             .options = s->options,
                             .visit = s->visit,
                             .visit_user = s->visit_user,
                             .buf = s->buf,
                             .bad = s->bad,
                             .buf_bytes = s->buf_bytes};
    s->buf = s->bad = NULL;
    rguard__wal_scan_free(s);
    *s = fresh;
}

/* Without the lock, a writer may be at work: what looks torn is being written, what looks like a
 * hole was filled after we had passed it, a file that was listed has been dropped. All that moves
 * on; damage does not. So a finding counts when two scans in a row agree on it. */
static void scan_until_stable(struct wal_scan *s, struct rguard_wal_report *report)
{
    struct rguard_wal_report before;
    rguard__wal_scan(s);
    rguard__wal_report(s, report);
    for (int i = 0; i < 8 && (report->verdict != RGUARD_WAL_CLEAN_END || s->error != 0); i++) {
        int error = s->error;
        before = *report;
        reset_scan(s);
        rguard__wal_scan(s);
        rguard__wal_report(s, report);
        if (s->error == error && report->verdict == before.verdict &&
            report->offset == before.offset && strcmp(report->file, before.file) == 0) {
            return;
        }
    }
}

void rguard__wal_survey(struct wal_scan *s, struct rguard_wal_report *report)
{
    if (s->options->read_only) {
        scan_until_stable(s, report);
        return;
    }
    int rc = rguard__wal_journal_redo(s->disk);
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, "finishing a repair");
    }
    rguard__wal_scan(s);
    rguard__wal_report(s, report);
}
