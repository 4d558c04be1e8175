/* SPDX-License-Identifier: Apache-2.0 */

/* GET, SET and the other commands on string values. */

#include "run.h"

#include <sys/param.h>

enum {
    EX,
    PX = KV_MS,
    EXAT = KV_AT,
    PXAT = KV_MS | KV_AT,
    KEEPTTL,
    PERSIST,
    NX,
    XX,
    GET,
    N_OPTIONS
};
#define BIT(option) (1u << (option))
#define TIMES       (BIT(EX) | BIT(PX) | BIT(EXAT) | BIT(PXAT))

struct options
{
    unsigned given; /* This has BIT(option) for each option that was given. */
    int form;       /* With one of TIMES, this holds KV_MS and KV_AT for time. */
    struct kv_slice time;
};

/* Parses the options of SET or GETEX from word @i on. @allowed has a BIT() for each valid one. */
static bool take_options(struct kv_run *r, unsigned i, unsigned allowed, struct options *o)
{
    static const char *const names[N_OPTIONS] = {"EX",      "PX", "EXAT", "PXAT", "KEEPTTL",
                                                 "PERSIST", "NX", "XX",   "GET"};
    *o = (struct options){0};
    for (; i < r->argc; i++) {
        int option = 0;
        while (option < N_OPTIONS && !kv_is_word(r->argv[i], names[option])) {
            option++;
        }
        if (!(BIT(option) & allowed) || (option <= PXAT && ++i == r->argc)) {
            return kv_refuse(r, KV_SYNTAX);
        }
        o->given |= BIT(option);
        if (option <= PXAT) {
            o->form = option;
            o->time = r->argv[i];
        }
    }
    const bool clash = __builtin_popcount(o->given & (TIMES | BIT(KEEPTTL) | BIT(PERSIST))) > 1 ||
                       __builtin_popcount(o->given & (BIT(NX) | BIT(XX))) > 1;
    return !clash || kv_refuse(r, KV_SYNTAX);
}

static bool take_time(struct kv_run *r, const struct options *o, int64_t *deadline)
{
    *deadline = 0;
    return !(o->given & TIMES) || kv_take_deadline(r, o->time, o->form, 1, deadline);
}

/* ---- whole values ---------------------------------------------------------------------------- */

void kv_get(struct kv_run *r)
{
    struct kv_lookup at;
    (void)kv_find(r, r->argv[1], &at);
    kv_reply_value(r, &at);
}

void kv_mget(struct kv_run *r)
{
    resp_array(&r->out, r->argc - 1);
    for (unsigned i = 1; i < r->argc && kv_reply_fits(r); i++) {
        struct kv_lookup at;
        (void)kv_find(r, r->argv[i], &at);
        kv_reply_value(r, &at);
    }
}

void kv_getdel(struct kv_run *r)
{
    struct kv_lookup at;
    (void)kv_find(r, r->argv[1], &at);
    kv_reply_value(r, &at);
    kv_remove(r, &at);
}

void kv_getex(struct kv_run *r)
{
    struct options o;
    struct kv_lookup at;
    int64_t deadline = 0;
    if (!take_options(r, 2, TIMES | BIT(PERSIST), &o) ||
        (kv_find(r, r->argv[1], &at) && !take_time(r, &o, &deadline))) {
        return;
    }
    kv_reply_value(r, &at);
    if (at.exists && o.given != 0) {
        kv_set_deadline(r, &at, deadline);
    }
}

static void set(struct kv_run *r, struct kv_slice value, const struct options *o)
{
    struct kv_lookup at;
    int64_t deadline;
    if (!take_time(r, o, &deadline)) {
        return;
    }
    const bool wanted = !(o->given & BIT(kv_find(r, r->argv[1], &at) ? NX : XX));
    if (o->given & BIT(GET)) {
        kv_reply_value(r, &at);
    } else if (wanted) {
        resp_simple(&r->out, "OK");
    } else {
        resp_nothing(&r->out, r->resp3, '$');
    }
    if (wanted) {
        (void)kv_put(r, &at, value, o->given & BIT(KEEPTTL) ? at.pair.deadline : deadline);
    }
}

void kv_set(struct kv_run *r)
{
    struct options o;
    if (take_options(r, 3, TIMES | BIT(KEEPTTL) | BIT(NX) | BIT(XX) | BIT(GET), &o)) {
        set(r, r->argv[2], &o);
    }
}

void kv_setex(struct kv_run *r)
{
    set(r, r->argv[3],
        &(struct options){BIT(r->command->variant), r->command->variant, r->argv[2]});
}

void kv_getset(struct kv_run *r)
{
    set(r, r->argv[2], &(struct options){.given = BIT(GET)});
}

/* MSET stores all pairs or none. So it first checks that there is space for the values that grow,
 * without counting on those that shrink. */
void kv_mset(struct kv_run *r)
{
    const bool if_new = r->command->variant == KV_IF_NEW;
    uint64_t keys = 0, bytes = 0;
    struct kv_lookup at;
    if (r->argc % 2 == 0) {
        kv_reply_arity(r->command->name, &r->out);
        return;
    }
    for (unsigned i = 1; i < r->argc; i += 2) {
        const size_t len = r->argv[i + 1].len;
        if (!kv_value_fits(r, len) || !kv_may_go_on(r)) {
            return;
        }
        if (kv_find(r, r->argv[i], &at) && if_new) {
            resp_integer(&r->out, 0);
            return;
        }
        keys += !at.exists;
        bytes += at.exists ? len - MIN(len, at.pair.value.len) : r->argv[i].len + len;
    }
    if (!kv_has_space(r, keys, bytes)) {
        return;
    }
    for (unsigned i = 1; i < r->argc; i += 2) {
        (void)kv_find(r, r->argv[i], &at);
        (void)kv_try_put(r, &at, r->argv[i + 1], 0);
    }
    kv_reply_done(r);
}

/* ---- parts of values ------------------------------------------------------------------------- */

void kv_strlen(struct kv_run *r)
{
    struct kv_lookup at;
    (void)kv_find(r, r->argv[1], &at);
    resp_integer(&r->out, (int64_t)at.pair.value.len);
}

void kv_getrange(struct kv_run *r)
{
    struct kv_lookup at;
    int64_t from, to;
    if (!kv_take_integer(r, r->argv[2], &from) || !kv_take_integer(r, r->argv[3], &to)) {
        return;
    }
    (void)kv_find(r, r->argv[1], &at);
    const struct kv_slice value = kv_value(r, &at);
    const int64_t len = (int64_t)value.len;
    const bool backwards = to < from && from < 0;
    from = MIN(from < 0 ? MAX(len + from, 0) : from, len);
    to = MIN(to < 0 ? MAX(len + to, 0) : to, len - 1);
    resp_bulk(&r->out, (const char *)value.data + from,
              backwards || to < from ? 0 : (size_t)(to - from + 1));
}

static void overwrite(struct kv_run *r, struct kv_lookup *at, uint64_t offset, struct kv_slice part)
{
    if (!kv_value_fits(r, offset + part.len)) {
        return;
    }
    const struct kv_slice value = kv_value_with(r, at, offset, part);
    if (kv_put(r, at, value, at->pair.deadline)) {
        resp_integer(&r->out, (int64_t)value.len);
    }
}

void kv_setrange(struct kv_run *r)
{
    struct kv_lookup at;
    int64_t offset;
    if (!kv_take_integer(r, r->argv[2], &offset)) {
        return;
    }
    if (offset < 0) {
        resp_error(&r->out, "ERR offset is out of range");
    } else if (r->argv[3].len == 0) {
        kv_strlen(r);
    } else {
        (void)kv_find(r, r->argv[1], &at);
        overwrite(r, &at, (uint64_t)offset, r->argv[3]);
    }
}

void kv_append(struct kv_run *r)
{
    struct kv_lookup at;
    (void)kv_find(r, r->argv[1], &at);
    overwrite(r, &at, at.pair.value.len, r->argv[2]);
}
