/* SPDX-License-Identifier: Apache-2.0 */
/* The example tally.c with stamps, for test_stamps.py and test_after_restore.py.
 * It answers a command with that command's time.
 *
 *     $TIME           sets RGUARD_ENGINE_TIME
 *     $STAMP_BYTES    begins each command with so many bytes, of which eight differ each time
 *     $STAMP_VERSION  is engine.stamp_version, and $VERSION is engine.version
 *     $NEEDS          is the version that commands need
 *     $ENTRY_BYTES    is options.max_entry_bytes
 *     $AFTER_RESTORE  is the amount in engine.after_restore
 *     $DIES           kills the process when it is to apply VERSIONED */
#include <raftguard/raftguard.h>

static typeof(rguard_submit) submit;
static typeof(rguard_main) run;

#undef _GNU_SOURCE
#define rguard_submit submit
#define rguard_main   run
#include "examples/tally.c"
#undef rguard_submit
#undef rguard_main

#include <signal.h>
#include <stdatomic.h>
#include <time.h>

/* These amounts do more. One that sends several commands is answered at once. */
enum amount {
    EMPTY = 0,        /* It is sent as a command without bytes. */
    PILL = -1,        /* It crashes apply(). */
    VERSIONED = -2,   /* It needs engine.version 2. */
    PILLS = -3,       /* It sends five pills and the amount 1 in one batch. */
    SWITCHES = -4,    /* It sends VERSIONED and the amount 1 in one batch. */
    SPOILS = -5,      /* With a time, it makes each later READS with a time crash. */
    READS = -6,       /* It does nothing else. */
    FRAGILE = -7,     /* It makes each later entry with only a time crash. */
    OTHER_PILLS = -8, /* This and all lower amounts crash apply() too. */
    LARGE =
        1000000, /* This and all higher amounts are sent as commands of as many bytes as they are above it. */
};

static struct
{
    uint64_t sum, highest_ms, idle, empty, untimed, is_spoilt, is_fragile;
} state;

static size_t stamp_bytes;
static atomic_bool holds_loop, batch_is_queued;

static uint64_t number_in(const char *name)
{
    return getenv(name) != NULL ? strtoull(getenv(name), NULL, 10) : 0;
}

/* ---- the engine ------------------------------------------------------------------------------ */

static int apply_stamped(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    static uint64_t time_ms;
    int64_t amount = 0;
    (void)user, (void)index;
    if (len >= sizeof amount) {
        memcpy(&amount, (const char *)cmd + len - sizeof amount, sizeof amount);
    }
    if (amount == VERSIONED && getenv("DIES") != NULL) {
        (void)raise(SIGKILL);
    }
    const bool is_pill = amount == PILL || amount <= OTHER_PILLS;
    if (is_pill || (amount == READS && state.is_spoilt && rguard_command_time_ms() != 0) ||
        (cmd == NULL && state.is_fragile)) {
        *(volatile int *)(uintptr_t)(len + 8) = 1;
    }
    time_ms = (uint64_t)rguard_command_time_ms();
    state.highest_ms = time_ms > state.highest_ms ? time_ms : state.highest_ms;
    state.untimed += time_ms == 0;
    state.is_spoilt |= amount == SPOILS && time_ms != 0;
    state.is_fragile |= amount == FRAGILE;
    state.idle += cmd == NULL;
    state.empty += cmd != NULL && len == 0;
    sum = state.sum += amount > 0 ? (uint64_t)amount : 0;
    *result = &time_ms;
    return 0;
}

static int snapshot_state(void *user, void **data, size_t *len)
{
    (void)user;
    if ((*data = malloc(sizeof state)) == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, &state, *len = sizeof state);
    return 0;
}

static int restore_state(void *user, const void *data, size_t len)
{
    (void)user;
    memset(&state, 0, sizeof state);
    if (len == sizeof state) {
        memcpy(&state, data, len);
    }
    sum = state.sum;
    return 0;
}

static uint64_t digest_state(void *user)
{
    (void)user;
    return state.sum + 31 * state.highest_ms + state.idle;
}

static size_t metrics(void *user, char *buf, size_t cap)
{
    (void)user;
    return (size_t)snprintf(buf, cap,
                            "raftguard_test_highest_ms %" PRIu64 "\nraftguard_test_idle %" PRIu64
                            "\nraftguard_test_empty %" PRIu64 "\nraftguard_test_untimed %" PRIu64
                            "\n",
                            state.highest_ms, state.idle, state.empty, state.untimed);
}

/* ---- its clients ----------------------------------------------------------------------------- */

static void ignore_status(void *user, int status)
{
    (void)user, (void)status;
}

/* Submits @amount, and waits for its answer unless @answer is NULL. */
static int send_amount(int64_t amount, void *answer)
{
    const size_t len = amount >= LARGE ? (size_t)(amount - LARGE) : stamp_bytes + sizeof amount;
    const uint64_t version = amount == VERSIONED ? 2 : number_in("NEEDS");
    char *cmd = calloc(1, len);
    if (cmd == NULL) {
        return -ENOMEM;
    }
    struct timespec now;
    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    memcpy(cmd, &now.tv_nsec, sizeof now.tv_nsec);
    memcpy(cmd + len - sizeof amount, &amount, sizeof amount);
    const int rc =
        answer != NULL
            ? rguard_submit_versioned(service, version, amount != EMPTY ? cmd : NULL,
                                      amount != EMPTY ? len : 0, TIMEOUT_MS, copy_sum, answer)
            : rguard_submit_versioned_async(service, version, cmd, len, TIMEOUT_MS, NULL,
                                            ignore_status, NULL);
    free(cmd);
    return rc;
}

static int hold_loop(void *user, const void *query, size_t len)
{
    (void)user, (void)query, (void)len;
    for (holds_loop = true; !batch_is_queued;) {
        usleep(1000);
    }
    return 0;
}

/* Sends @amount so many @times, and then the amount 1. All are proposed before the first is applied. */
static int send_batch(int64_t amount, int times)
{
    holds_loop = batch_is_queued = false;
    int rc = rguard_query_async(service, NULL, 0, TIMEOUT_MS, hold_loop, ignore_status, NULL);
    while (rc == 0 && !holds_loop) {
        usleep(1000);
    }
    for (int i = 0; i <= times && rc == 0; i++) {
        rc = send_amount(i < times ? amount : 1, NULL);
    }
    batch_is_queued = true;
    return rc;
}

static int submit(rguard_service *svc, const void *cmd, size_t len, uint32_t timeout_ms,
                  rguard_result_cb copy, void *user)
{
    const int64_t amount = *(const int64_t *)cmd;
    (void)svc, (void)len, (void)timeout_ms, (void)copy;
    switch (amount) {
        case PILLS:
            return send_batch(PILL, 5);
        case SWITCHES:
            return send_batch(VERSIONED, 1);
        default:
            return send_amount(amount, user);
    }
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->max_entry_bytes = number_in("ENTRY_BYTES");
    return 0;
}

static int run(const struct rguard_program *of_tally, int argc, char **argv)
{
    struct rguard_program program = *of_tally;
    const uint64_t after_restore = number_in("AFTER_RESTORE");
    const struct rguard_engine engine = {
        .size = sizeof engine,
        .apply = apply_stamped,
        .snapshot = snapshot_state,
        .restore = restore_state,
        .digest = digest_state,
        .version = number_in("VERSION"),
        .flags = number_in("TIME") != 0 ? RGUARD_ENGINE_TIME : 0,
        .stamp_bytes = number_in("STAMP_BYTES"),
        .stamp_version = number_in("STAMP_VERSION"),
        .after_restore = after_restore != 0 ? &after_restore : NULL,
        .after_restore_len = after_restore != 0 ? sizeof after_restore : 0};
    stamp_bytes = engine.stamp_bytes;
    program.engine = &engine;
    program.configure = configure;
    program.metrics = metrics;
    return rguard_main(&program, argc, argv);
}
