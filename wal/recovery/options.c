/* SPDX-License-Identifier: Apache-2.0 */
/* Options in, report out. The caller may have been built for another release.
 *
 * Invariant: nothing is read or written beyond the size that the caller's struct says it has. */
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>

#define DEFAULT_SEGMENT (8u * 1024u * 1024u)
#define DEFAULT_RECORD  (8u * 1024u * 1024u)
#define DEFAULT_MARK_MS 20u

/* Of a caller of this release, an earlier or a later one. 0 is a struct whose size was forgotten:
 * whatever else it says would go unheard. */
static bool plausible_size(size_t size)
{
    return size >= 2 * sizeof(size_t) && size <= 4096;
}

int rguard__wal_resolve(const struct rguard_wal_options *in, struct rguard_wal_options *out,
                        struct rguard_wal_report *report)
{
    char why[128];
    memset(out, 0, sizeof *out);
    if (in != NULL && !plausible_size(in->size)) {
        (void)snprintf(why, sizeof why,
                       "options.size is %zu, not sizeof(struct rguard_wal_options)", in->size);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    if (in != NULL) {
        memcpy(out, in, in->size < sizeof *out ? in->size : sizeof *out);
    }
    out->size = sizeof *out;
    out->segment_bytes = out->segment_bytes == 0 ? DEFAULT_SEGMENT : out->segment_bytes;
    out->max_record_bytes = out->max_record_bytes == 0 ? DEFAULT_RECORD : out->max_record_bytes;
    out->mark_idle_ms = out->mark_idle_ms == 0 ? DEFAULT_MARK_MS : out->mark_idle_ms;
    if (out->segment_bytes % WAL_BLOCK != 0 || out->segment_bytes < WAL_SEGMENT_MIN ||
        out->segment_bytes > WAL_SEGMENT_MAX) {
        (void)snprintf(why, sizeof why,
                       "options.segment_bytes is %zu, not a multiple of %u from %zu to %zu",
                       out->segment_bytes, (unsigned)WAL_BLOCK, (size_t)WAL_SEGMENT_MIN,
                       (size_t)WAL_SEGMENT_MAX);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    if (out->max_record_bytes > WAL_RECORD_MAX) {
        (void)snprintf(why, sizeof why, "options.max_record_bytes is %zu, more than %zu",
                       out->max_record_bytes, (size_t)WAL_RECORD_MAX);
        return rguard__wal_explain(report, -EINVAL, why);
    }
    return 0;
}

bool rguard__wal_report_usable(const struct rguard_wal_report *report)
{
    return report == NULL || plausible_size(report->size);
}

void rguard__wal_report_out(const struct rguard_wal_report *r, struct rguard_wal_report *out)
{
    if (out != NULL) {
        size_t size = out->size < sizeof *r ? out->size : sizeof *r;
        memcpy(out, r, size);
        out->size = size;
    }
}

int rguard__wal_explain(struct rguard_wal_report *report, int rc, const char *what)
{
    if (report != NULL) {
        struct rguard_wal_report r = {.size = report->size};
        (void)snprintf(r.message, sizeof r.message, "%s: %s", what, rguard_strerror(rc));
        size_t size = report->size < sizeof r ? report->size : sizeof r;
        memcpy(report, &r, size);
    }
    return rc;
}
