/* SPDX-License-Identifier: Apache-2.0 */

/* Active expiry: the leader looks for expired keys that nobody asks for, and proposes to remove
 * them.
 *
 * It scans all keys in small steps and notes the earliest deadline. No further pass begins before
 * that time. Where many keys have expired it skips the pauses, to keep up with the clients that
 * write them.
 *
 * Before that, the same timer proposes the entries that free what FLUSHALL has left, one at a
 * time. */

#include "client.h"

#include "guard/support/testing.h"

#define IDLE_MS    100u
#define STEP_MS    10u
#define BACKOFF_MS 1u
/* During a pass the log gets the leader's time this often, for followers that meet expired keys. */
#define STAMP_MS 500
/* One step looks at this many keys. Each KiB of a value counts as one more. */
#define STEP_KEYS   768
#define MAX_ENTRIES 8u /* At most this many REAP entries are in flight. */

struct step
{
    struct kv_context *ctx;
    uint64_t from, to; /* These are the scan's cursor before and after the step. */
    int64_t now;
    int64_t seen, expired; /* These count keys in the same way as STEP_KEYS. */
};

static bool see(void *user, const struct kv_pair *p)
{
    struct step *step = user;
    const int64_t weight = 1 + (int64_t)(p->value.len >> 10);
    kv_lower_to(&step->ctx->store->soonest,
                p->deadline); /* An expired key counts too, as its REAP may be lost. */
    if (p->deadline != 0 && p->deadline < step->now) {
        (void)kv_expired_add(&step->ctx->workspace->expired, p->key);
        step->expired += weight;
    }
    step->seen += weight;
    return step->seen < STEP_KEYS;
}

static int read_body(void *user)
{
    struct step *step = user;
    const struct kv_store *store = step->ctx->store;
    step->ctx->workspace->expired.n = 0;
    step->to = step->from;
    int rc = store->check(store->engine.user);
    return rc != 0 ? rc : store->scan(store->engine.user, &step->to, see, step);
}

static void on_reaped(void *user, int status, void *result, uint64_t index)
{
    (void)status;
    (void)result;
    (void)index;
    ((struct active_expiry *)user)->entries--;
}

/* Scans the next keys, and proposes to remove the expired ones. Returns the ms to wait before the
 * next step. */
static unsigned take_step(struct kv_context *ctx, struct active_expiry *expiry)
{
    struct kv_store *store = ctx->store;
    const struct kv_backend_info info = kv_info(ctx);
    if (info.role != RGUARD_ROLE_LEADER || store->stats(store->engine.user).expiring == 0) {
        return IDLE_MS;
    }
    if (kv_lacks_time(ctx)) {
        return IDLE_MS;
    }
    if (expiry->term != info.term) { /* A snapshot may have brought any deadline. */
        expiry->term = info.term;
        expiry->cursor = 0;
        store->soonest = 0;
    }
    struct step step = {.ctx = ctx, .from = expiry->cursor, .now = kv_clock(ctx)};
    if (step.from == 0 && (store->soonest >= step.now || expiry->entries > 0)) {
        return IDLE_MS;
    }
    if (expiry->entries == MAX_ENTRIES) {
        return BACKOFF_MS;
    }
    store->soonest = step.from == 0 ? INT64_MAX : store->soonest;
    int rc = kv_in_read_window(ctx, read_body, &step);
    const bool stamps =
        step.from != 0 && expiry->entries == 0 && step.now - store->stamp > STAMP_MS;
    if (rc == 0 && (ctx->workspace->expired.n > 0 || stamps)) {
        rc = kv_propose_reap(ctx, ctx->workspace, step.now, on_reaped, expiry);
        expiry->entries += rc == 0;
    }
    if (rc != 0) {
        store->soonest = 0;
        return IDLE_MS;
    }
    expiry->cursor = step.to;
    return step.to == 0 ? IDLE_MS : step.expired > step.seen / 8 ? 0 : STEP_MS;
}

/* Proposes a DEL without keys if the store has garbage. Returns whether there is more to do. */
static bool free_garbage(struct kv_server *s)
{
    const struct kv_store *store = s->ctx.store;
    if (store->has_garbage == NULL || kv_info(&s->ctx).role != RGUARD_ROLE_LEADER ||
        !store->has_garbage(store->engine.user)) {
        return false;
    }
    if (s->expiry.entries > 0) {
        return true;
    }
    kv_encode(&s->scratch, KV_OP_DEL, NULL, 0);
    const int rc = kv_propose(&s->ctx, (struct rguard_once){0}, &s->scratch, on_reaped, &s->expiry);
    s->expiry.entries += rc == 0;
    return rc == 0;
}

static void on_timer(uv_timer_t *timer)
{
    struct kv_server *s = timer->data;
    unsigned wait_ms = 0;
    if (s->stopped || RGUARD_TEST_OFF("kv_sweep")) {
        return;
    }
    if (s->listings.holds_writes) {
        wait_ms = STEP_MS;
    } else if (free_garbage(s)) {
        wait_ms = BACKOFF_MS;
    }
    while (wait_ms == 0) {
        wait_ms = take_step(&s->ctx, &s->expiry);
    }
    uv_timer_start(timer, on_timer, wait_ms, 0);
}

void kv_active_expiry_start(struct kv_server *s)
{
    uv_timer_init(s->loop, &s->expiry.timer);
    s->expiry.timer.data = s;
    uv_timer_start(&s->expiry.timer, on_timer, IDLE_MS, 0);
}
