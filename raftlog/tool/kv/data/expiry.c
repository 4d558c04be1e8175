/* SPDX-License-Identifier: Apache-2.0 */

/* The commands that set or report a deadline. access.c enforces deadlines. */

#include "run.h"

#include <stdckdint.h>

bool kv_take_deadline(struct kv_run *r, struct kv_slice word, int form, int64_t least, int64_t *out)
{
    int64_t t;
    if (!kv_take_integer(r, word, &t)) {
        return false;
    }
    if (t < least || ckd_mul(&t, t, form & KV_MS ? 1 : 1000) ||
        ckd_add(&t, t, form & KV_AT ? 0 : r->now)) {
        resp_error(&r->out, "ERR invalid expire time in '%s' command", kv_lower(r->command->name));
        return false;
    }
    *out = t > 0 ? t : 1; /* A deadline of 0 would mean none. */
    return true;
}

void kv_set_deadline(struct kv_run *r, struct kv_lookup *at, int64_t deadline)
{
    if (deadline != 0 && deadline <= r->now) {
        kv_remove(r, at);
    } else if (deadline != at->pair.deadline) {
        /* The size stays, so no limit is met. */
        (void)kv_try_put(r, at, kv_value(r, at), deadline);
    }
}

/* The options NX, XX, GT and LT of EXPIRE. */
struct conditions
{
    bool nx, xx, gt, lt;
};

static bool take_conditions(struct kv_run *r, struct conditions *c)
{
    for (unsigned i = 3; i < r->argc; i++) {
        const struct kv_slice word = r->argv[i];
        bool *which = kv_is_word(word, "NX")   ? &c->nx
                      : kv_is_word(word, "XX") ? &c->xx
                      : kv_is_word(word, "GT") ? &c->gt
                      : kv_is_word(word, "LT") ? &c->lt
                                               : NULL;
        if (which == NULL) {
            resp_error(&r->out, "ERR Unsupported option %.*s", KV_QUOTED(word));
            return false;
        }
        *which = true;
    }
    if (c->nx && (c->xx || c->gt || c->lt)) {
        return kv_refuse(r, "ERR NX and XX, GT or LT options at the same time are not compatible");
    }
    return !(c->gt && c->lt) ||
           kv_refuse(r, "ERR GT and LT options at the same time are not compatible");
}

static bool allows(struct conditions c, int64_t old, int64_t deadline)
{
    return old == 0 ? !c.xx && !c.gt
                    : !c.nx && (!c.gt || deadline > old) && (!c.lt || deadline < old);
}

void kv_expire(struct kv_run *r)
{
    struct conditions c = {0};
    struct kv_lookup at;
    int64_t deadline;
    if (!take_conditions(r, &c) ||
        !kv_take_deadline(r, r->argv[2], r->command->variant, INT64_MIN, &deadline)) {
        return;
    }
    const bool changes = kv_find(r, r->argv[1], &at) && allows(c, at.pair.deadline, deadline);
    if (changes) {
        kv_set_deadline(r, &at, deadline);
    }
    resp_integer(&r->out, changes);
}

void kv_persist(struct kv_run *r)
{
    struct kv_lookup at;
    const bool changes = kv_find(r, r->argv[1], &at) && at.pair.deadline != 0;
    if (changes) {
        kv_set_deadline(r, &at, 0);
    }
    resp_integer(&r->out, changes);
}

void kv_ttl(struct kv_run *r)
{
    const int form = r->command->variant;
    struct kv_lookup at;
    if (!kv_find(r, r->argv[1], &at) || at.pair.deadline == 0) {
        resp_integer(&r->out, at.exists ? -1 : -2);
        return;
    }
    /* The reply of an entry is the same on all members, whatever their wall clocks. */
    const int64_t ahead = r->logged ? 0 : r->workspace->ahead;
    const int64_t ms = at.pair.deadline - (form & KV_AT ? ahead : r->now);
    resp_integer(&r->out, form & KV_MS ? ms : ms / 1000 + (ms % 1000 >= 500));
}
