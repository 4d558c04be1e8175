/* SPDX-License-Identifier: Apache-2.0 */
/* The engine, which is a sum. All that runs on the replica's thread is in C, and so on the guarded heap. */
#include "engine.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* main.go exports this function. */
int serveClients(void *user, rguard_service *svc, int listener);

/* ---- the engine ------------------------------------------------------------------------------ */

static uint64_t sum;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    uint64_t amount = 0;
    (void)user, (void)index;
    if (len == sizeof amount) {
        memcpy(&amount, cmd, len);
    }
    sum += amount;
    *result = &sum;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    if ((*data = malloc(sizeof sum)) == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, &sum, *len = sizeof sum);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    sum = 0;
    return apply(user, 0, data, len, &(void *){NULL});
}

static uint64_t digest(void *user)
{
    (void)user;
    return sum;
}

/* ---- requests -------------------------------------------------------------------------------- */

#define TIMEOUT_MS 10000

static void copy_sum(void *answer, void *result)
{
    memcpy(answer, result, sizeof sum);
}

static int read_sum(void *answer, const void *query, size_t len)
{
    (void)query, (void)len;
    copy_sum(answer, &sum);
    return 0;
}

int tally_add(rguard_service *svc, uint64_t amount, uint64_t *answer)
{
    return rguard_submit(svc, &amount, sizeof amount, TIMEOUT_MS, copy_sum, answer);
}

int tally_read(rguard_service *svc, uint64_t *answer)
{
    return rguard_query(svc, NULL, 0, TIMEOUT_MS, read_sum, answer);
}

/* ---- its test -------------------------------------------------------------------------------- */

/* Command number n adds n + 1, so the sum tells whether each was applied once. */
static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    (void)user, (void)cap;
    memcpy(buf, &(uint64_t){n + 1}, sizeof n);
    return sizeof n;
}

static bool check(void *user, uint64_t n, uint64_t count)
{
    (void)user, (void)n;
    return sum == count * (count + 1) / 2;
}

/* A leak checker does not search the stacks of Go, so this keeps the arguments reachable. */
static char **volatile arguments;

int tally_main(int argc, char **argv)
{
    arguments = argv;
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest};
    const struct rguard_program program = {.size = sizeof program,
                                           .engine = &engine,
                                           .serve = serveClients,
                                           .command = command,
                                           .check = check};
    return rguard_main(&program, argc, argv);
}
