/* SPDX-License-Identifier: Apache-2.0 */
/* Between its crashes, a member in a crash loop looks healthy. So it counts the starts in its history that
 * have followed an unclean end. The loop is over once a process has lived three times as long as those before
 * it or for two minutes, or is stopped cleanly. */
#include "raftlog/history/history.h"

#include "guard/support/support.h"

#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

/* A loop has at least this many ends, with at most so many ms from one to the next. */
#define LEAST_ENDS     3u
#define LONGEST_GAP_MS (15u * 60 * 1000)
#define HEALED_MS      (2u * 60 * 1000)

static bool is(const struct rguard_trouble_record *r, const char *code)
{
    return strcmp(r->code, code) == 0;
}

/* The median keeps one end long after a burst from being taken for a slow loop. */
static uint64_t median(const uint64_t v[3])
{
    return MAX(MIN(v[0], v[1]), MIN(MAX(v[0], v[1]), v[2]));
}

static void count_ends(struct rguard_crash_loop *loop, struct rguard_recorder *h)
{
    struct rguard_trouble_record r = {.serial = 0};
    uint64_t gaps_ms[3] = {0};
    bool has_ended = false;
    while (rguard__recorder_next(h, r.serial, &r)) {
        if (is(&r, "crash") || is(&r, "unclean_end") || is(&r, "ended")) {
            has_ended = true;
            memcpy(loop->cause, r.text, sizeof loop->cause);
        } else if (is(&r, "started")) {
            const uint64_t ms = r.time_ms - loop->started_ms;
            if (!has_ended || ms > LONGEST_GAP_MS) {
                loop->ends = 0;
                memset(gaps_ms, 0, sizeof gaps_ms);
            }
            gaps_ms[loop->ends % 3] = loop->ends > 0 ? ms : 0;
            loop->ends += has_ended;
            loop->started_ms = r.time_ms;
            has_ended = false;
        }
    }
    loop->gap_ms = median(gaps_ms);
    loop->is_counted = true;
}

void rguard__status_of_crash_loop(struct rguard_status_reply *out, const struct rguard_node *node,
                                  struct rguard_crash_loop *loop)
{
    if (!loop->is_counted && node->owns_recorder) {
        count_ends(loop, node->env.recorder);
    }
    if (loop->ends >= LEAST_ENDS && rguard__clock_ns(CLOCK_REALTIME) / 1000000 - loop->started_ms <
                                        MIN(3 * loop->gap_ms, HEALED_MS)) {
        rguard__status_trouble(out, "crash_loop",
                               "it keeps ending, %u times in a row and about every %" PRIu64
                               " s; the last time, %s",
                               loop->ends, MAX((loop->gap_ms + 500) / 1000, 1), loop->cause);
    }
}
