/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and writes times, and finds that of an entry (times.h).
 *
 * Invariant: nothing here depends on the machine's time zone, so the same words choose the same entry on all nodes. */
#include "raftlog/tool/backup/times.h"

#include "raftlog/apply/apply.h"

#include <ctype.h>
#include <stdlib.h>
#include <time.h>

/* No zone is further from UTC than this many seconds. */
#define LARGEST_OFFSET (14 * 3600)

/* Reads the fraction of a second that may begin at @text, for which strptime() has no field. Returns what follows. */
static const char *take_fraction(const char *text, unsigned *ms)
{
    if ((text[0] != '.' && text[0] != ',') || !isdigit((unsigned char)text[1])) {
        return text;
    }
    for (unsigned unit = 100; isdigit((unsigned char)*++text); unit /= 10) {
        *ms += unit * (unsigned)(*text - '0');
    }
    return text;
}

uint64_t bk_time_parse(const char *text, bool *has_zone)
{
    struct tm tm = {.tm_sec = 0};
    unsigned ms = 0;
    const char *rest = strptime(text, "%F", &tm);
    rest = rest != NULL && (*rest == 'T' || *rest == ' ') ? strptime(rest + 1, "%R", &tm) : NULL;
    if (rest != NULL && *rest == ':') {
        rest = strptime(rest, ":%S", &tm);
        rest = rest != NULL ? take_fraction(rest, &ms) : NULL;
    }
    *has_zone = rest != NULL && *rest != '\0';
    rest = *has_zone ? strptime(rest, "%z", &tm) : rest;
    if (rest == NULL || *rest != '\0' || labs(tm.tm_gmtoff) > LARGEST_OFFSET) {
        return 0;
    }
    const struct tm given = tm;
    const int64_t seconds = (int64_t)timegm(&tm) - given.tm_gmtoff;
    /* timegm() carries February 30 over into March. */
    const bool exists = tm.tm_mday == given.tm_mday && tm.tm_sec == given.tm_sec;
    return exists && seconds > 0 ? (uint64_t)seconds * 1000 + ms : 0;
}

struct bk_text bk_time_text(uint64_t ms)
{
    struct bk_text out = {"?"};
    struct tm tm;
    const time_t seconds = (time_t)(ms / 1000);
    if (gmtime_r(&seconds, &tm) != NULL) {
        const size_t len = strftime(out.text, sizeof out.text, "%FT%T", &tm);
        snprintf(out.text + len, sizeof out.text - len, ".%03uZ", (unsigned)(ms % 1000));
    }
    return out;
}

struct bk_text bk_moment_text(struct bk_moment m)
{
    struct bk_text out = {"at an unknown time"};
    const struct bk_text since = bk_time_text(m.since_ms), by = bk_time_text(m.by_ms);
    if (m.clock == BK_ROUND && m.since_ms != 0) {
        snprintf(out.text, sizeof out.text, "between %.40s and %.40s", since.text, by.text);
    } else if (m.clock != BK_UNKNOWN) {
        snprintf(out.text, sizeof out.text, "%s %.40s", m.clock == BK_STAMP ? "at" : "by", by.text);
    }
    return out;
}

bool bk_content(const struct rguard_wal_record *e, struct rguard_content *out)
{
    static const struct rguard_engine timed = {.flags = RGUARD_ENGINE_TIME};
    const struct raft_buffer buf = {(void *)e->data, e->len};
    struct rguard_request_id id;
    if (e->type != RAFT_COMMAND || (rguard__request_id_read(&buf, &id) && id.registers)) {
        return false;
    }
    *out = rguard__content(&timed, &buf);
    return true;
}

struct bk_moment bk_moment_of(uint64_t index, int64_t stamp_ms, const struct rguard_round *round)
{
    if (stamp_ms != 0) {
        return (struct bk_moment){index, BK_STAMP, (uint64_t)stamp_ms, (uint64_t)stamp_ms};
    }
    if (round->by_ms != 0) {
        return (struct bk_moment){index, BK_ROUND, round->since_ms, round->by_ms};
    }
    if (round->taken_at != 0) {
        return (struct bk_moment){index, BK_DATE, 0, round->taken_at * 1000 + BK_DATE_MARGIN_MS};
    }
    return (struct bk_moment){.index = index, .clock = BK_UNKNOWN};
}
