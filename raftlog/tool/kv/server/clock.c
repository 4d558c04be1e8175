/* SPDX-License-Identifier: Apache-2.0 */

/* Deadlines go by the cluster's time (raftlog/protocol/clock.h). Clients know only wall clocks, so
 * while the cluster's time is far ahead of those, a deadline since 1970 is moved by the difference. */

#include "client.h"

#include "raftlog/protocol/clock.h"

#include <inttypes.h>
#include <raftguard/failpoint.h>
#include <stdckdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

#define HOUR_MS (3600 * 1000)

static bool is_replicated(const struct kv_context *ctx)
{
    return ctx->backend != NULL && ctx->ops->time_ms != NULL;
}

int64_t kv_wall_clock(const struct kv_context *ctx)
{
    struct timespec t = {0};
    if (is_replicated(ctx)) {
        return ctx->ops->time_ms(ctx->backend);
    }
    (void)clock_gettime(CLOCK_REALTIME, &t);
    return t.tv_sec * 1000 + t.tv_nsec / 1000000;
}

static int64_t injected_ms(void)
{
    return RGUARD_FP_IF("kv/clock", "the clock for deadlines is an hour ahead") ? HOUR_MS : 0;
}

/* Returns the cluster's time, without the @fault that is injected into this node's stamps. */
static int64_t cluster_time(const struct kv_context *ctx, int64_t fault)
{
    /* Followers take a key for gone once the log has a later time, so no leader may go back behind that. */
    const int64_t floor_ms = ctx->store->stamp - fault;
    const int64_t ms = is_replicated(ctx) ? ctx->ops->cluster_time_ms(ctx->backend, floor_ms) : 0;
    /* A node that has just started has yet to learn the cluster's time. */
    const int64_t wall = ms == 0 ? kv_wall_clock(ctx) : 0;
    return MAX(ms != 0 ? ms : wall, floor_ms);
}

int64_t kv_clock(const struct kv_context *ctx)
{
    const int64_t fault = injected_ms();
    const int64_t ms = cluster_time(ctx, fault) + fault;
    return MAX(ms, 1);
}

bool kv_lacks_time(const struct kv_context *ctx)
{
    return is_replicated(ctx) && ctx->ops->cluster_time_ms(ctx->backend, 0) == 0 &&
           kv_info(ctx).role == RGUARD_ROLE_LEADER;
}

bool kv_awaits_time(struct call *call)
{
    if (!kv_lacks_time(call->ctx)) {
        return false;
    }
    call->deferred = kv_throttle_retry(call->client);
    if (!call->deferred) {
        kv_reply_failure(call->ctx, (struct kv_failure){.status = RGUARD_EBUSY}, call->out);
    }
    return true;
}

int64_t kv_clock_ahead(const struct kv_context *ctx)
{
    const int64_t ms = cluster_time(ctx, injected_ms());
    const int64_t ahead = ms - kv_wall_clock(ctx);
    /* It is rounded up, so that nothing expires early. */
    return ahead > RGUARD_CLOCK_FAR_MS ? roundup(ahead, 1000) : 0;
}

/* Returns the position of the word that is a deadline since 1970, and sets *@is_ms; or returns 0. */
static unsigned find_deadline(const struct kv_slice *argv, unsigned argc, bool *is_ms)
{
    *is_ms = kv_is_word(argv[0], "PEXPIREAT");
    if (*is_ms || kv_is_word(argv[0], "EXPIREAT")) {
        return argc > 2 ? 2 : 0;
    }
    const unsigned options = kv_is_word(argv[0], "SET")     ? 3
                             : kv_is_word(argv[0], "GETEX") ? 2
                                                            : argc;
    /* If an option is repeated, the last one counts. */
    for (unsigned i = argc - 1; i > options; i--) {
        *is_ms = kv_is_word(argv[i - 1], "PXAT");
        if (*is_ms || kv_is_word(argv[i - 1], "EXAT")) {
            return i;
        }
    }
    return 0;
}

void kv_add_request(const struct kv_context *ctx, struct resp_out *to, const struct kv_slice *argv,
                    unsigned argc)
{
    bool is_ms;
    int64_t time;
    const unsigned at = find_deadline(argv, argc, &is_ms);
    const int64_t ahead = at != 0 ? kv_clock_ahead(ctx) : 0;
    /* The command itself refuses a word that is no time. */
    if (ahead == 0 || !kv_integer(argv[at], &time) || time <= 0 ||
        ckd_add(&time, time, is_ms ? ahead : ahead / 1000)) {
        kv_add_step(to, argv, argc);
        return;
    }
    char text[24];
    struct kv_slice *moved = memcpy(ctx->workspace->argv, argv, argc * sizeof *argv);
    moved[at] = (struct kv_slice){text, (size_t)snprintf(text, sizeof text, "%" PRId64, time)};
    kv_add_step(to, moved, argc);
}
