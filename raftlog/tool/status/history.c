/* SPDX-License-Identifier: Apache-2.0 */
/* Gathers the histories of the members, and prints them as one, in the order of the members' clocks.
 *
 * Invariant: a history that could not be read is named, so that nobody takes it for a quiet one. */
#include "raftlog/tool/status/history.h"

#include "raftlog/trouble/table.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { EXIT_INCOMPLETE = 2 };

/* A node may add records while it is asked, but no more than these are taken from one. */
#define MOST_RECORDS (2 * RGUARD_RECORDS)

#define SET_ERROR(source, ...) snprintf((source)->error, sizeof(source)->error, __VA_ARGS__)

bool st_history_take_directories(struct st_options *o, struct st_history *h)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < o->n_addresses; i++) {
        char *word = o->addresses[i];
        struct stat file;
        if (stat(word, &file) == 0 && S_ISDIR(file.st_mode)) {
            if (h->n_sources == RGUARD_MAX_MEMBERS) {
                return st_complain(o, false, "usage", "at most 16 directories can be given");
            }
            h->sources[h->n_sources++] = (struct st_source){.name = word, .is_directory = true};
        } else if (strchr(word, ':') == NULL) {
            return st_complain(o, false, word, "neither a directory nor a HOST:PORT");
        } else {
            o->addresses[kept++] = word;
        }
    }
    o->n_addresses = kept;
    return true;
}

/* ---- gathering ------------------------------------------------------------------------------- */

/* What has happened to a host has happened to each of its groups. */
static void add(const struct st_options *o, struct st_history *h,
                const struct rguard_trouble_record *r)
{
    if (o->group == 0 || r->group == 0 || r->group == o->group) {
        h->records[h->n_records++] = *r;
    }
}

static void read_directory(const struct st_options *o, struct st_history *h, struct st_source *s)
{
    static struct rguard_trouble_record records[RGUARD_RECORDS];
    char path[PATH_MAX];
    const int fd = snprintf(path, sizeof path, "%s/" RGUARD_FILE_HISTORY, s->name) < PATH_MAX
                       ? rguard__records_open(path, O_RDONLY)
                       : -ENAMETOOLONG;
    if (fd < 0) {
        SET_ERROR(s, RGUARD_FILE_HISTORY ": %s",
                  fd == -EINVAL ? "not a regular file" : strerror(-fd));
        return;
    }
    memset(records, 0, sizeof records);
    s->damaged = rguard__records_read(fd, records);
    close(fd);
    for (const struct rguard_trouble_record *r = records; r < records + RGUARD_RECORDS; r++) {
        if (r->serial != 0) {
            s->member = r->member;
            add(o, h, r);
        }
    }
}

static void ask_node(const struct st_options *o, struct st_history *h, struct st_source *s)
{
    struct rguard_status_request request = {.kind = RGUARD_STATUS_HISTORY, .group = o->group};
    const struct st_node *node = h->answer.nodes;
    for (unsigned taken = 0, before = UINT_MAX; taken != before;) {
        if (!st_ask_one(o, o->timeout_ms, s->name, &request, &h->answer)) {
            SET_ERROR(s, "it cannot be asked");
            return;
        }
        if (node->outcome != ST_ANSWERED || node->reply.options == NULL) {
            SET_ERROR(s, "%s", node->outcome != ST_ANSWERED ? node->why : "it is busy or closing");
            return;
        }
        snprintf(s->options, sizeof s->options, "%s", node->reply.options);
        before = taken;
        for (unsigned i = 0; i < node->reply.n_records && taken < MOST_RECORDS; i++) {
            struct rguard_trouble_record r;
            if (rguard__record_parse(node->reply.records[i], &r) && r.serial > request.index) {
                request.index = r.serial;
                taken++;
                add(o, h, &r);
            }
        }
    }
}

static bool was_read(const struct st_history *h, uint64_t member)
{
    for (const struct st_source *s = h->sources; s < h->sources + h->n_sources; s++) {
        if (s->member == member && member != 0 && s->error[0] == '\0') {
            return true;
        }
    }
    return false;
}

/* A member that does not answer is not missing if its directory was given. */
static void add_node(const struct st_options *o, struct st_history *h, const struct st_node *node)
{
    const struct st_diagnosis *d = &h->diagnosis;
    struct st_source s = {.name = node->address, .member = node->id};
    for (const struct st_member *m = d->members; m < d->members + d->n_members; m++) {
        s.member = s.member == 0 && strcmp(m->address, node->address) == 0 ? m->id : s.member;
    }
    if (node->outcome != ST_ANSWERED) {
        SET_ERROR(&s, "%s", node->why);
    } else if (node->reply.cluster != d->cluster && node->reply.cluster != 0) {
        SET_ERROR(&s, "that node is of another cluster");
    } else {
        ask_node(o, h, &s);
    }
    if (s.error[0] == '\0' || !was_read(h, s.member)) {
        h->sources[h->n_sources++] = s;
    }
}

static int by_time(const void *first, const void *second)
{
    const struct rguard_trouble_record *a = first, *b = second;
    return a->time_ms != b->time_ms ? (a->time_ms > b->time_ms ? 1 : -1)
           : a->member != b->member ? (a->member > b->member ? 1 : -1)
                                    : (a->serial > b->serial) - (a->serial < b->serial);
}

/* Two sources may be the same member. */
static void merge(struct st_history *h)
{
    size_t n = 0;
    qsort(h->records, h->n_records, sizeof *h->records, by_time);
    for (size_t i = 0; i < h->n_records; i++) {
        if (n == 0 || by_time(&h->records[n - 1], &h->records[i]) != 0) {
            h->records[n++] = h->records[i];
        }
    }
    h->n_records = n;
}

static int name_missing(const struct st_options *o, const struct st_history *h)
{
    unsigned missing = 0, damaged = 0;
    for (const struct st_source *s = h->sources; s < h->sources + h->n_sources; s++) {
        char why[sizeof s->error + 64];
        if (s->error[0] != '\0') {
            snprintf(why, sizeof why, "its history is missing: %s", s->error);
            missing += (unsigned)st_complain(o, 1, s->name, why);
        } else if (s->damaged > 0) {
            snprintf(why, sizeof why, "its history is corrupt, and may lack up to %u records",
                     s->damaged);
            damaged += (unsigned)st_complain(o, 1, s->name, why);
        }
    }
    return missing == h->n_sources ? ST_EXIT_FAILED : missing + damaged > 0 ? EXIT_INCOMPLETE : 0;
}

int st_history_gather(const struct st_options *o, struct st_history *h)
{
    if (o->n_addresses > 0 && !st_ask_all(o, o->timeout_ms, &h->survey)) {
        return ST_EXIT_FAILED;
    }
    h->has_diagnosis = st_diagnose(&h->survey, &h->diagnosis);
    h->records = calloc((size_t)(h->n_sources + h->survey.n) * MOST_RECORDS, sizeof *h->records);
    if (h->records == NULL) {
        return st_complain(o, ST_EXIT_FAILED, "the history", "out of memory");
    }
    for (unsigned i = 0; i < h->n_sources; i++) {
        read_directory(o, h, &h->sources[i]);
    }
    for (unsigned i = 0; i < h->survey.n; i++) {
        add_node(o, h, &h->survey.nodes[i]);
    }
    merge(h);
    return name_missing(o, h);
}

/* ---- printing -------------------------------------------------------------------------------- */

static const char *time_of(const struct rguard_trouble_record *r, char text[40])
{
    struct tm tm;
    const size_t len = strftime(text, 32, "%Y-%m-%dT%H:%M:%S",
                                gmtime_r(&(time_t){(time_t)(r->time_ms / 1000)}, &tm));
    snprintf(text + len, 8, ".%03uZ", (unsigned)(r->time_ms % 1000));
    return text;
}

/* A later release may have codes that this one does not know. */
static const char *severity_of(const struct rguard_trouble_record *r)
{
    const struct rguard_trouble *row = rguard__trouble(r->code);
    return row != NULL ? rguard__severity_name(row->severity) : "unknown";
}

json_object *st_history_json(const struct st_history *h)
{
    char time[40];
    json_object *records = json_array(), *sources = json_array();
    for (size_t i = 0; i < h->n_records; i++) {
        const struct rguard_trouble_record *r = &h->records[i];
        json_append(
            records,
            JSON_OBJECT({"time", json_text(time_of(r, time))}, {"member", json_uint(r->member)},
                        {"group", r->group != 0 ? json_uint(r->group) : NULL},
                        {"severity", json_text(severity_of(r))}, {"code", json_text(r->code)},
                        {"phase", json_text(rguard__record_phase_name(r->phase))},
                        {"text", json_text(r->text)}));
    }
    for (const struct st_source *s = h->sources; s < h->sources + h->n_sources; s++) {
        json_append(sources,
                    JSON_OBJECT({"source", json_text(s->name)},
                                {"member", s->member != 0 ? json_uint(s->member) : NULL},
                                {"error", json_text(s->error[0] != '\0' ? s->error : NULL)},
                                {"damaged_records", json_uint(s->damaged)}));
    }
    return JSON_OBJECT({"records", records}, {"sources", sources});
}

void st_history_print(FILE *to, const struct st_options *o, const struct st_history *h)
{
    char time[40];
    if (o->json) {
        json_print(to, st_history_json(h), JSON_COMPACT);
        return;
    }
    for (size_t i = 0; i < h->n_records; i++) {
        const struct rguard_trouble_record *r = &h->records[i];
        fprintf(to, "%s  member %" PRIu64, time_of(r, time), r->member);
        if (r->group != 0) {
            fprintf(to, ", group %" PRIu64, r->group);
        }
        fprintf(to, "  %-8s  %s", severity_of(r), r->code);
        if (r->phase != RGUARD_RECORD_HAPPENS) {
            fprintf(to, " %s", rguard__record_phase_name(r->phase));
        }
        fputs(": ", to);
        st_print_escaped(to, r->text);
        fputc('\n', to);
    }
}
