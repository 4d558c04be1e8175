/* SPDX-License-Identifier: Apache-2.0 */
/* A node tells rguard-status of its history. The tool asks again until a reply has no record:
 *
 *     options election_ms=1000 heartbeat_ms=100     for a report of a fault
 *     record 17 1798942041123 2 0 388 begins ...    as in trouble/record.h */
#include "raftlog/history/history.h"

#include "raftlog/libraft/version.h"

#include <inttypes.h>
#include <stdio.h>
#include <time.h>

/* The status notes at most so many kinds of incident of a member, from the last so many ms. */
#define MOST_HEALED 4u
#define HEALED_MS   (24u * 3600 * 1000)
/* The leadership flaps if a process sees so many leaders in so many minutes, and has seen so many unplanned changes. */
#define FLAP_LEADERS   6u
#define FLAP_MINUTES   10
#define FLAP_UNPLANNED 3u

/* Only numbers are named, so that no key or other secret can get into a report. */
static void of_options(struct rguard_status_reply *out, const struct rguard_replica_options *o)
{
#define OPTION(name) {#name, (uint64_t)o->name}
    const struct
    {
        const char *name;
        uint64_t value;
    } options[] = {OPTION(election_ms),
                   OPTION(heartbeat_ms),
                   OPTION(policy),
                   OPTION(on_repeat),
                   OPTION(founding),
                   OPTION(repair),
                   OPTION(watch),
                   OPTION(stall_ms),
                   OPTION(apply_timeout_ms),
                   OPTION(read_timeout_ms),
                   OPTION(digest_every),
                   OPTION(snapshot_threshold),
                   OPTION(max_entry_bytes),
                   OPTION(wal_segment_bytes),
                   OPTION(scrub_bytes_per_second),
                   OPTION(keep_signals),
                   OPTION(no_notice),
                   {"engine.flags", o->engine != NULL ? o->engine->flags : 0},
                   {"engine.version", o->engine != NULL ? o->engine->version : 0}};
    char line[RGUARD_STATUS_LINE_BYTES];
    struct rguard_text t = {line, sizeof line, 0};
    for (size_t i = 0; i < sizeof options / sizeof options[0]; i++) {
        rguard__text_add(&t, " %s=%" PRIu64, options[i].name, options[i].value);
    }
    rguard__status_line(out, "options libraft=" RGUARD_LIBRAFT_NAME "%s", line);
}

void rguard__status_of_history(struct rguard_status_reply *out, const struct rguard_node *node,
                               uint64_t after)
{
    struct rguard_trouble_record r = {.serial = after};
    char line[RGUARD_SLOT_BYTES];
    if (node->env.recorder == NULL) {
        rguard__status_line(out, "error its process keeps no history");
        return;
    }
    of_options(out, &node->opt);
    for (unsigned n = 0; n < RGUARD_STATUS_RECORDS &&
                         out->len + sizeof "record " + sizeof line < RGUARD_QUERY_BYTES &&
                         rguard__recorder_next(node->env.recorder, r.serial, &r);
         n++) {
        rguard__status_line(out, "record %s", rguard__record_format(&r, line));
    }
}

static bool has_line(const struct rguard_status_reply *out, const char *key, const char *code)
{
    char start[64];
    snprintf(start, sizeof start, "\n%s %s ", key, code);
    return memmem(out->bytes, out->len, start, strlen(start)) != NULL;
}

/* Returns when the trouble or incident of @first was over. A trouble also ends with its process. */
static uint64_t over_ms(struct rguard_recorder *h, const struct rguard_trouble_record *first)
{
    struct rguard_trouble_record r = *first;
    if (first->phase != RGUARD_RECORD_BEGINS) {
        return first->time_ms;
    }
    while (rguard__recorder_next(h, r.serial, &r)) {
        if (strcmp(r.code, "started") == 0 ||
            (r.group == first->group && strcmp(r.code, first->code) == 0)) {
            return r.time_ms;
        }
    }
    return (uint64_t)time(NULL) * 1000; /* The watch has yet to see the end. */
}

static void note(struct rguard_status_reply *out, const struct rguard_node *node,
                 struct rguard_recent recent)
{
    struct rguard_trouble_record r;
    char times[48] = "";
    if (!rguard__recorder_next(node->env.recorder, recent.serial - 1, &r)) {
        return;
    }
    const int64_t age = time(NULL) - (int64_t)(over_ms(node->env.recorder, &r) / 1000);
    const int64_t unit = age < 120 ? 1 : age < 7200 ? 60 : 3600;
    if (recent.count > 1) {
        snprintf(times, sizeof times, "%u times, the last ", recent.count);
    }
    /* A trouble's words leave the status with it, because scripts look for them. */
    const bool is_incident = r.phase != RGUARD_RECORD_BEGINS && r.phase != RGUARD_RECORD_ENDS;
    rguard__status_note(out, "healed", "%s, %s%" PRId64 " %s ago%s%s", r.code, times,
                        age > 0 ? age / unit : 0,
                        unit == 1    ? "s"
                        : unit == 60 ? "min"
                                     : "h",
                        is_incident ? ": " : "", is_incident ? r.text : "");
}

void rguard__status_of_healed(struct rguard_status_reply *out, const struct rguard_node *node)
{
    size_t n;
    const struct rguard_trouble *rows = rguard__troubles(&n);
    struct rguard_recent recent[RGUARD_MAX_TROUBLES];
    rguard__recorder_recent(node->env.recorder, node->opt.group, HEALED_MS, recent);
    for (unsigned noted = 0; noted < MOST_HEALED;) {
        size_t newest = 0;
        for (size_t i = 1; i < n; i++) {
            newest = recent[i].serial > recent[newest].serial ? i : newest;
        }
        if (recent[newest].serial == 0) {
            return;
        }
        if (!has_line(out, "trouble", rows[newest].code) &&
            !has_line(out, "note", rows[newest].code)) {
            note(out, node, recent[newest]);
            noted++;
        }
        recent[newest].serial = 0;
    }
}

void rguard__status_of_leaders(struct rguard_status_reply *out, const struct rguard_node *node,
                               uint64_t unplanned)
{
    if (unplanned < FLAP_UNPLANNED) {
        return;
    }
    struct rguard_recorder *h = node->env.recorder;
    struct rguard_trouble_record r = {.serial = rguard__recorder_newest(h, "started")};
    unsigned n = 0;
    while (rguard__recorder_next(h, r.serial, &r)) {
        n += r.group == node->opt.group && strcmp(r.code, "leader") == 0 &&
             (time(NULL) - (int64_t)(r.time_ms / 1000)) / 60 < FLAP_MINUTES;
    }
    if (n >= FLAP_LEADERS) {
        rguard__status_note(
            out, "leader_flaps",
            "it has seen %u changes of leader in the last %d min; its heartbeat is %" PRIu64
            " ms, and its election timeout %" PRIu64 " ms",
            n, FLAP_MINUTES, (uint64_t)node->opt.heartbeat_ms, (uint64_t)node->opt.election_ms);
    }
}
