/* SPDX-License-Identifier: Apache-2.0 */
/* The commands of the control protocol. A request is one line, and its reply is one JSON object on
 * one line. failpoints/README.md has the exact text.
 *
 * Invariant: a reply is one line whatever the request held, and a refused request has changed
 * nothing. */
#include "failpoints/control/control.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static char *next_word(char **rest)
{
    char *p = *rest + strspn(*rest, " \t");
    char *end = p + strcspn(p, " \t");
    *rest = end + strspn(end, " \t");
    *end = '\0';
    return p;
}

void rguard__fp_refuse(struct fp_buf *reply, int code, const char *why)
{
    rguard__fp_put(reply, "{\"ok\":false,\"code\":\"%s\",\"error\":", rguard_err_name(code));
    rguard__fp_put_string(reply, why);
    rguard__fp_put(reply, "}\n");
}

/* ---- one command each ------------------------------------------------------------------------ */

static void refuse_spec(struct fp_buf *reply, int code, const struct rguard_fp_error *err)
{
    rguard__fp_put(reply, "{\"ok\":false,\"code\":\"%s\",\"error\":", rguard_err_name(code));
    rguard__fp_put_string(reply, err->message);
    if (code == RGUARD_ESPEC || code == RGUARD_EREFUSED) {
        rguard__fp_put(reply, ",\"offset\":%zu,\"length\":%zu", err->offset, err->length);
    }
    rguard__fp_put(reply, "}\n");
}

static void do_check(char *rest, struct fp_answer *answer)
{
    struct rguard_fp_error err;
    int rv = rguard_fp_check(rest, &err);
    if (rv != 0) {
        refuse_spec(&answer->reply, rv, &err);
        return;
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true}\n");
}

static void arm_one(const char *name, const char *program, struct fp_answer *answer)
{
    struct rguard_fp_error err;
    int rv = rguard__fp_plan(name, program, &answer->plan, &err);
    if (rv != 0) {
        refuse_spec(&answer->reply, rv, &err);
        return;
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true,\"name\":");
    rguard__fp_put_string(&answer->reply, name);
    rguard__fp_put(&answer->reply, ",\"program\":");
    rguard__fp_put_string(&answer->reply, program);
    rguard__fp_put(&answer->reply, "}\n");
}

static void do_set(char *rest, struct fp_answer *answer)
{
    const char *name = next_word(&rest);
    arm_one(name, rest, answer);
}

static void do_pause(char *rest, struct fp_answer *answer)
{
    arm_one(next_word(&rest), "pause", answer);
}

/* Arms a whole config, or nothing of it. A request is one line, so ";" takes the place of
 * newlines. */
static void do_configure(char *rest, struct fp_answer *answer)
{
    struct rguard_fp_error err;
    int rv = rguard__fp_plan(NULL, rest, &answer->plan, &err);
    if (rv != 0) {
        refuse_spec(&answer->reply, rv, &err);
        return;
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true}\n");
}

static void do_order(char *rest, struct fp_answer *answer)
{
    struct fp_buf line = {0};
    rguard__fp_put(&line, "order %s", rest);
    if (line.failed || strpbrk(rest, ";=") != NULL) {
        rguard__fp_refuse(&answer->reply, RGUARD_EPROTO, "expected order A < B [timeout D]");
    } else {
        do_configure(line.data, answer);
    }
    free(line.data);
}

static void refuse_name(struct fp_buf *reply, int code)
{
    rguard__fp_refuse(reply, code, rguard_strerror(code));
}

static void do_release(char *rest, struct fp_answer *answer)
{
    const char *name = next_word(&rest);
    uint64_t n = UINT32_MAX;
    if (*rest != '\0' && (!rguard__fp_number(next_word(&rest), UINT32_MAX, &n) || n == 0)) {
        rguard__fp_refuse(&answer->reply, RGUARD_EPROTO, "expected release NAME [N], N from 1 on");
        return;
    }
    int rv = rguard_fp_release(name, (uint32_t)n);
    if (rv < 0) {
        refuse_name(&answer->reply, rv);
        return;
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true,\"released\":%d}\n", rv);
}

static void put_happened(struct fp_answer *answer)
{
    rguard__fp_put(&answer->reply, "{\"ok\":true,\"event\":\"%s\",\"n\":%" PRIu64 "}\n",
                   rguard__fp_events[answer->waiting.event], answer->waiting.n);
}

static void do_wait(char *rest, struct fp_answer *answer)
{
    const char *name = next_word(&rest);
    const char *event = next_word(&rest);
    uint64_t n;
    uint64_t ms;
    size_t i = 0;
    while (i < FP_EVENTS && strcmp(rguard__fp_events[i], event) != 0) {
        i++;
    }
    if (i == FP_EVENTS || !rguard__fp_number(next_word(&rest), UINT64_MAX, &n) ||
        !rguard__fp_number(next_word(&rest), FP_MAX_SLEEP_NS / 1000000, &ms)) {
        rguard__fp_refuse(&answer->reply, RGUARD_EPROTO,
                          "expected wait NAME hit|fired|paused|released N TIMEOUT_MS");
        return;
    }
    int rv = rguard__fp_wait_begin(&answer->waiting, name, (enum rguard_fp_event)i, n);
    answer->waits = rv == FP_PENDING;
    answer->wait_until_ms = fp_now_ms() + (int64_t)ms;
    if (rv == RGUARD_EUNKNOWN) {
        refuse_name(&answer->reply, rv);
    } else if (rv == RGUARD_ECANCELED) {
        rguard__fp_refuse(&answer->reply, rv, "is not armed: nothing to wait for");
    } else if (rv == 0) {
        put_happened(answer);
    }
}

void rguard__fp_poll_wait(struct fp_answer *answer)
{
    RGUARD_ASSERT(answer->waits);
    int rv = rguard__fp_wait_state(&answer->waiting);
    if (rv == FP_PENDING && fp_now_ms() < answer->wait_until_ms) {
        return;
    }
    rguard__fp_wait_end(&answer->waiting);
    answer->waits = false;
    if (rv == 0) {
        put_happened(answer);
    } else if (rv == FP_PENDING) {
        rguard__fp_refuse(&answer->reply, -ETIMEDOUT, "it has not happened in time");
    } else {
        rguard__fp_refuse(&answer->reply, rv, "disarmed, or armed anew, before it happened");
    }
}

static void do_seed(char *rest, struct fp_answer *answer)
{
    uint64_t seed;
    if (*rest != '\0') {
        if (!rguard__fp_number(next_word(&rest), UINT64_MAX, &seed)) {
            rguard__fp_refuse(&answer->reply, RGUARD_EPROTO, "expected seed [N]");
            return;
        }
        rguard_fp_seed(seed);
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true,\"seed\":\"%" PRIu64 "\"}\n",
                   rguard__fp_seed().value);
}

static void do_off(char *rest, struct fp_answer *answer)
{
    int rv = rguard_fp_off(next_word(&rest));
    if (rv != 0) {
        refuse_name(&answer->reply, rv);
        return;
    }
    rguard__fp_put(&answer->reply, "{\"ok\":true}\n");
}

static void do_off_all(char *rest, struct fp_answer *answer)
{
    (void)rest;
    rguard_fp_off_all();
    rguard__fp_put(&answer->reply, "{\"ok\":true}\n");
}

static void put_stat(struct fp_buf *reply, const char *name)
{
    struct rguard_fp_stat s = {.size = sizeof s};
    (void)rguard_fp_stat(name, &s); /* a name that was just unregistered shows zeros */
    rguard__fp_put(reply, ",\"hits\":%" PRIu64 ",\"fired\":%" PRIu64 ",\"last_ns\":%" PRIu64,
                   s.hits, s.fired, s.last_ns);
    rguard__fp_put(reply,
                   ",\"arming\":%" PRIu64 ",\"paused\":%" PRIu64 ",\"released\":%" PRIu64
                   ",\"paused_now\":%u,\"paused_ns\":%" PRIu64 ",\"waits_for\":[",
                   s.arming, s.paused, s.released, s.paused_now, s.paused_ns);
    rguard__fp_put_order(reply, name);
    rguard__fp_put(reply, "]");
}

struct find
{
    const char *name;
    struct fp_buf *reply;
    bool found;
};

static void put_armed(void *user, const struct rguard_fp_site *site, const char *spec)
{
    struct find *f = user;
    if (!f->found && strcmp(site->name, f->name) == 0) {
        f->found = true;
        rguard__fp_put(f->reply, "{\"ok\":true,\"name\":");
        rguard__fp_put_string(f->reply, site->name);
        rguard__fp_put(f->reply, ",\"program\":");
        rguard__fp_put_string(f->reply, spec);
    }
}

static void do_stat(char *rest, struct fp_answer *answer)
{
    struct find f = {next_word(&rest), &answer->reply, false};
    rguard_fp_foreach(put_armed, &f);
    if (!f.found) {
        refuse_name(&answer->reply, RGUARD_EUNKNOWN);
        return;
    }
    put_stat(&answer->reply, f.name);
    rguard__fp_put(&answer->reply, ",\"node\":\"%s\"}\n", rguard__fp_seed().node);
}

struct listing
{
    struct fp_buf *reply;
    size_t n;
};

static void put_caps(struct fp_buf *reply, uint32_t caps)
{
    static const enum rguard_fp_action listed[] = {
        RGUARD_FP_RETURN, RGUARD_FP_ERRNO,   RGUARD_FP_BITFLIP,   RGUARD_FP_TORN,
        RGUARD_FP_ZERO,   RGUARD_FP_GARBAGE, RGUARD_FP_OVERRUN,   RGUARD_FP_TRUNCATE,
        RGUARD_FP_SHORT,  RGUARD_FP_LOST,    RGUARD_FP_MISDIRECT, RGUARD_FP_DOUBLE_FREE};
    const char *comma = "";
    rguard__fp_put(reply, ",\"can\":[");
    for (size_t i = 0; i < sizeof listed / sizeof *listed; i++) {
        const struct fp_action *action = &rguard__fp_actions[listed[i]];
        if (caps & action->needs) {
            rguard__fp_put(reply, "%s\"%s\"", comma, action->name);
            comma = ",";
        }
    }
    rguard__fp_put(reply, "]%s", caps & RGUARD_FP_ASYNC ? ",\"async\":true" : "");
}

static void put_site(void *user, const struct rguard_fp_site *site, const char *spec)
{
    struct listing *l = user;
    rguard__fp_put(l->reply, "%s{\"name\":", l->n++ > 0 ? "," : "");
    rguard__fp_put_string(l->reply, site->name);
    rguard__fp_put(l->reply, ",\"desc\":");
    rguard__fp_put_string(l->reply, site->desc);
    rguard__fp_put(l->reply, ",\"file\":");
    rguard__fp_put_string(l->reply, site->file);
    rguard__fp_put(l->reply, ",\"line\":%u,\"function\":", site->line);
    rguard__fp_put_string(l->reply, site->function);
    put_caps(l->reply, site->caps);
    rguard__fp_put(l->reply, ",\"program\":");
    rguard__fp_put_string(l->reply, spec);
    put_stat(l->reply, site->name);
    rguard__fp_put(l->reply, "}");
}

static void do_list(char *rest, struct fp_answer *answer)
{
    (void)rest;
    struct fp_buf *reply = &answer->reply;
    struct fp_seed seed = rguard__fp_seed();
    uint64_t role = rguard__fp_context_value(RGUARD_FP_KEY_ROLE);
    struct listing l = {reply, 0};
    rguard__fp_put(reply, "{\"ok\":true,\"pid\":%ld,\"node\":\"%s\",\"seed\":\"%" PRIu64 "\"",
                   (long)getpid(), seed.node, seed.value);
    rguard__fp_put(reply, ",\"role\":\"%s\",\"term\":%" PRIu64 ",\"armed\":%u",
                   role < FP_ROLES ? rguard__fp_roles[role] : "none",
                   rguard__fp_context_value(RGUARD_FP_KEY_TERM), rguard_fp_armed());
    rguard__fp_put(reply, ",\"sites\":[");
    rguard_fp_foreach(put_site, &l);
    rguard__fp_put(reply, "]}\n");
}

/* ---- which command --------------------------------------------------------------------------- */

static const struct command
{
    const char *word;
    /* This describes the command's arguments, for the error message. */
    const char *use;
    /* At least this many words must follow the command. */
    int least;
    /* At most this many words may follow the command. -1 means that the rest of the line is a
     * text. */
    int most;
    void (*run)(char *rest, struct fp_answer *answer);
} commands[] = {
    {"list", "", 0, 0, do_list},
    {"check", " SPEC", 1, -1, do_check},
    {"set", " NAME PROGRAM", 1, -1, do_set},
    {"configure", " CONFIG", 1, -1, do_configure},
    {"order", " A < B [timeout D]", 3, -1, do_order},
    {"pause", " NAME", 1, 1, do_pause},
    {"release", " NAME [N]", 1, 2, do_release},
    {"wait", " NAME hit|fired|paused|released N TIMEOUT_MS", 4, 4, do_wait},
    {"off", " NAME", 1, 1, do_off},
    {"off-all", "", 0, 0, do_off_all},
    {"stat", " NAME", 1, 1, do_stat},
    {"seed", " [N]", 0, 1, do_seed},
};

static int count_words(const char *rest)
{
    int n = 0;
    for (const char *p = rest + strspn(rest, " \t"); *p != '\0'; p += strspn(p, " \t")) {
        p += strcspn(p, " \t");
        n++;
    }
    return n;
}

void rguard__fp_command(char *line, size_t len, struct fp_answer *answer)
{
    if (strlen(line) != len) {
        rguard__fp_refuse(&answer->reply, RGUARD_EPROTO, "the line holds a NUL byte");
        return;
    }
    char *rest = line;
    const char *word = next_word(&rest);
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        const struct command *c = &commands[i];
        if (strcmp(c->word, word) != 0) {
            continue;
        }
        int words = count_words(rest);
        if (words < c->least || (c->most >= 0 && words > c->most)) {
            char why[80];
            snprintf(why, sizeof why, "expected %s%s", c->word, c->use);
            rguard__fp_refuse(&answer->reply, RGUARD_EPROTO, why);
            return;
        }
        c->run(rest, answer);
        return;
    }
    rguard__fp_refuse(&answer->reply, RGUARD_EPROTO,
                      "unknown command; expected list, check, set, configure, order, pause, "
                      "release, wait, off, off-all, stat or seed");
}

#endif
