/* SPDX-License-Identifier: Apache-2.0 */
/* The example tally.c with troubles, for the tests of the status. These amounts do more:
 *
 *     2          needs engine.version 2, which $VERSION sets
 *     3          holds the loop while the file "hold" exists, for which a load waits too
 *     4          also adds the process id, unless $FIXED is set
 *     5          is sent as a command of 500 kB
 *     6          fails, which with $RESTARTS restarts the process in place
 *     10 and up  take that many ms
 *
 * A command has $DEADLINE_MS. SIGHUP drains the service, and the process goes on. */
#include <raftguard/raftguard.h>
#include <raftguard/service.h>

static typeof(rguard_submit) submit;
static typeof(rguard_main) run;

#undef _GNU_SOURCE
#define rguard_submit submit
#define rguard_main   run
#include "examples/tally.c"
#undef rguard_main

static uint64_t number_in(const char *name, uint64_t otherwise)
{
    const char *number = getenv(name);
    return number != NULL ? strtoull(number, NULL, 10) : otherwise;
}

static int submit(rguard_service *svc, const void *cmd, size_t len, uint32_t timeout_ms,
                  rguard_result_cb copy, void *user)
{
    static uint64_t large[62500] = {5};
    const uint64_t amount = *(const uint64_t *)cmd;
    return rguard_submit_versioned(svc, amount == 2 ? 2 : 0, amount == 5 ? large : cmd,
                                   amount == 5 ? sizeof large : len,
                                   (uint32_t)number_in("DEADLINE_MS", timeout_ms), copy, user);
}

static int apply_with_trouble(void *user, uint64_t index, const void *cmd, size_t len,
                              void **result)
{
    uint64_t amount;
    (void)len;
    memcpy(&amount, cmd, sizeof amount);
    while (amount == 3 && access("hold", F_OK) == 0) {
        usleep(10000);
    }
    if (amount >= 10) {
        usleep((useconds_t)amount * 1000);
    }
    sum += amount == 4 && getenv("FIXED") == NULL ? (uint64_t)getpid() : 0;
    return amount == 6 ? -ENOENT : apply(user, index, cmd, sizeof amount, result);
}

static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    sum = 0;
    while (access("hold", F_OK) == 0) {
        usleep(10000);
    }
    return what->bytes > 0 ? rguard_stream_read(what->stream, &sum, sizeof sum) : 0;
}

static int configure(void *user, struct rguard_replica_options *options)
{
    (void)user;
    options->policy = getenv("RESTARTS") != NULL ? RGUARD_POLICY_RESTART : options->policy;
    return 0;
}

static void drain(void *user)
{
    (void)user;
    (void)rguard_service_drain(service);
}

static int run(const struct rguard_program *of_tally, int argc, char **argv)
{
    struct rguard_program program = *of_tally;
    struct rguard_engine engine = *program.engine;
    engine.apply = apply_with_trouble;
    engine.version = number_in("VERSION", 1);
    program.engine = &engine;
    engine.restore = NULL;
    engine.load = load;
    program.configure = configure;
    program.reload = drain;
    return rguard_main(&program, argc, argv);
}
