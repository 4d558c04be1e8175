/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes status requests and writes the lines of a reply. A request is little-endian:
 *
 *     an empty membership query of 44 bytes, whose echo is "RGSTATUS";
 *     kind u32, force u32, group, cluster, index u64;
 *     change u32, term, id, by u64, an address padded with zeros;
 *     later releases may append fields
 *
 * Invariant: a reply consists of whole lines, whatever bytes a name or a message has. */
#include "raftlog/net/status.h"

#include "guard/support/escape.h"
#include "guard/support/output.h"
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/trouble/recorder.h"

#include <raftguard/credentials.h>

#include <fcntl.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>

#define MAGIC UINT64_C(0x5355544154534752)
/* These are the offsets of two fields of the membership query, of the trailer, and of its change. */
enum { MEMBERS_LENGTH_AT = 4, ECHO_AT = 32, TRAILER_AT = 44, CHANGE_AT = 76 };

/* From this round-trip time on, in ms, the network is mentioned as slow. */
#define SLOW_NETWORK_MS 20u

void rguard__status_request_encode(const struct rguard_status_request *request, uint8_t *bytes)
{
    memset(bytes, 0, RGUARD_STATUS_REQUEST_BYTES);
    rguard__put32(bytes + MEMBERS_LENGTH_AT, 4);
    rguard__put64(bytes + ECHO_AT, MAGIC);
    uint8_t *p = rguard__put32(rguard__put32(bytes + TRAILER_AT, request->kind), request->force);
    p = rguard__put64(rguard__put64(p, request->group), request->cluster);
    p = rguard__put64(p, request->index);
    p = rguard__put64(rguard__put32(p, request->change), request->term);
    p = rguard__put64(rguard__put64(p, request->id), request->by);
    memcpy(p, request->address, strlen(request->address) + 1);
    RGUARD_ASSERT(p + sizeof request->address == bytes + RGUARD_STATUS_REQUEST_BYTES);
}

bool rguard__status_request_decode(const uint8_t *bytes, size_t len,
                                   struct rguard_status_request *request)
{
    if (len < CHANGE_AT || rguard__get64(bytes + ECHO_AT) != MAGIC) {
        return false;
    }
    const uint8_t *p = bytes + TRAILER_AT;
    *request = (struct rguard_status_request){.kind = rguard__get32(p),
                                              .force = rguard__get32(p + 4) != 0,
                                              .group = rguard__get64(p + 8),
                                              .cluster = rguard__get64(p + 16),
                                              .index = rguard__get64(p + 24)};
    if (len >= RGUARD_STATUS_REQUEST_BYTES && bytes[RGUARD_STATUS_REQUEST_BYTES - 1] == 0) {
        p = bytes + CHANGE_AT;
        request->change = rguard__get32(p);
        request->term = rguard__get64(p + 4);
        request->id = rguard__get64(p + 12);
        request->by = rguard__get64(p + 20);
        memcpy(request->address, p + 28, sizeof request->address);
    }
    return true;
}

/* ---- lines ----------------------------------------------------------------------------------- */

/* Appends the line that consists of @key, @code and the formatted text. */
__attribute__((format(printf, 4, 0))) static void append(struct rguard_status_reply *out,
                                                         const char *key, const char *code,
                                                         const char *fmt, va_list args)
{
    char line[RGUARD_STATUS_LINE_BYTES - 1];
    const int head = snprintf(line, sizeof line, "%s%s%s", key, code, code[0] != '\0' ? " " : "");
    RGUARD_ASSERT(head >= 0 && (size_t)head < sizeof line);
    vsnprintf(line + head, sizeof line - (size_t)head, fmt, args);
    /* The reader of a reply escapes what it prints, but the history stores this text as it is. */
    if (out->see != NULL) {
        char escaped[sizeof line];
        rguard__escape(escaped, sizeof escaped, line + head);
        out->see(out->user, code, escaped);
        return;
    }
    const size_t len = strlen(line);
    if (len >= RGUARD_QUERY_BYTES - out->len) {
        return;
    }
    for (size_t i = 0; i < len; i++) {
        out->bytes[out->len++] = line[i] != '\n' ? line[i] : ' ';
    }
    out->bytes[out->len++] = '\n';
}

void rguard__status_line(struct rguard_status_reply *out, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    if (!out->brief && out->see == NULL) {
        append(out, "", "", fmt, args);
    }
    va_end(args);
}

void rguard__status_trouble(struct rguard_status_reply *out, const char *code, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    if (!out->brief || out->len == 0) {
        append(out, out->brief ? "" : "trouble ", code, fmt, args);
    }
    va_end(args);
}

void rguard__status_note(struct rguard_status_reply *out, const char *code, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    if (!out->brief || out->see != NULL) {
        append(out, "note ", code, fmt, args);
    }
    va_end(args);
}

/* ---- what every node reports ----------------------------------------------------------------- */

void rguard__status_begin(struct rguard_status_reply *out, const struct rguard_node *node)
{
    struct rguard_disk *d = node->disk;
    RGUARD_ASSERT(out->len == 0 && !out->brief);
    out->len = strlen(RGUARD_STATUS_FIRST_LINE);
    memcpy(out->bytes, RGUARD_STATUS_FIRST_LINE, out->len);
    rguard__status_line(out, "release %s", rguard_version());
    if (d != NULL && d->ops->free_bytes != NULL) {
        rguard__status_line(out, "disk_free %" PRIu64, d->ops->free_bytes(d));
    }
}

static void of_credentials(struct rguard_status_reply *out, const struct rguard_node *node)
{
    struct rguard_credentials_info k = {.size = sizeof k};
    int64_t first = INT64_MAX;
    if (node->net->credentials == NULL || !node->net->credentials(node->channel, &k)) {
        return;
    }
    for (unsigned kind = 0; kind < RGUARD_CERT_KINDS; kind++) {
        first = k.expires[kind] != 0 && k.expires[kind] < first ? k.expires[kind] : first;
    }
    if (k.expires_soon) {
        const int64_t hours = (first - time(NULL)) / 3600;
        rguard__status_trouble(
            out, "certificate",
            first <= time(NULL) ? "%s has expired" : "%s expires in %" PRId64 " hours",
            first == k.expires[RGUARD_CERT_OWN] ? "its certificate"
                                                : "the certificate of one of its authorities",
            hours);
    }
    if (k.stale) {
        rguard__status_trouble(out, "stale_credentials",
                               "it cannot use its key or certificate files as they are now");
    }
}

/* The kernel hands out the lowest free descriptor, so it is enough to look at the highest ones. */
static void of_descriptors(struct rguard_status_reply *out)
{
    enum { HIGHEST = 64 };
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur > INT32_MAX) {
        return;
    }
    const int most = (int)limit.rlim_cur;
    for (int fd = most - 1; fd >= 0 && fd >= most - HIGHEST; fd--) {
        if (fcntl(fd, F_GETFD) < 0) {
            return;
        }
    }
    rguard__status_note(out, "no_descriptors", "it has reached its limit of %d open files", most);
}

void rguard__status_of_node(struct rguard_status_reply *out, const struct rguard_node *node)
{
    const struct rguard_channel_ops *net = node->net;
    const bool measures =
        net->round_trip_ms != NULL && rguard__host_allows(node, RGUARD_NOTES_SLOWNESS);
    const unsigned round_trip_ms = measures ? net->round_trip_ms(node->channel) : 0;
    if (node->last_violation.text[0] != '\0') {
        const int64_t ago = time(NULL) - node->last_violation.time;
        rguard__status_line(out, "violation %" PRId64 " %s %s", ago > 0 ? ago : 0,
                            rguard_violation_kind_name(node->last_violation.kind),
                            node->last_violation.text);
    }
    of_descriptors(out);
    of_credentials(out, node);
    const int error = rguard__recorder_error(node->env.recorder);
    if (error != 0) {
        rguard__status_note(out, "no_history", "it cannot write its history: %s",
                            rguard_strerror(error));
    }
    const char *obstacle = out->see == NULL ? rguard__restart_obstacle() : NULL;
    if (obstacle != NULL) {
        rguard__status_note(out, "restart_in_doubt", RGUARD__RESTART_IN_DOUBT "%s", obstacle);
    }
    if (rguard__output_dropped() > 0) {
        rguard__status_note(out, "dropped_log_lines", "it has dropped %" PRIu64 " log lines",
                            rguard__output_dropped());
    }
    if (round_trip_ms >= SLOW_NETWORK_MS) {
        rguard__status_note(out, "slow_network", "a round trip to its farthest peer takes %u ms",
                            round_trip_ms);
    }
}

void rguard__status_of_peer(struct rguard_status_reply *out, const struct rguard_node *node,
                            uint64_t id)
{
    if (node->net->health == NULL) {
        return;
    }
    const struct rguard_peer_health own = node->net->health(node->channel, node->opt.id),
                                    h = node->net->health(node->channel, id);
    const char *way = h.clock_offset_ms > 0 ? "ahead of" : "behind";
    const uint64_t ms =
        h.clock_offset_ms > 0 ? (uint64_t)h.clock_offset_ms : 0 - (uint64_t)h.clock_offset_ms;
    if (h.duplicate) {
        rguard__status_trouble(out, "duplicate_id", "it finds two processes with the id %" PRIu64,
                               id);
    }
    if (h.udp_known && h.udp_blocked) {
        rguard__status_trouble(out, "udp_blocked", "its datagrams do not reach member %" PRIu64,
                               id);
    }
    if (h.clock_off && id == node->opt.id) {
        rguard__status_trouble(out, "clock", "its clock is %" PRIu64 " ms %s the majority's", ms,
                               way);
    } else if (h.clock_off && !own.clock_off) {
        rguard__status_trouble(out, "clock",
                               "the clock of member %" PRIu64 " is %" PRIu64 " ms %s its own", id,
                               ms, way);
    }
}
