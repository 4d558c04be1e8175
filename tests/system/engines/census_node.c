/* SPDX-License-Identifier: Apache-2.0 */
/* This is a node of `make detect-cluster`: the engine of the census behind rguard_main(), with the newest
 * defaults. CENSUS_SHAPE and CENSUS_SITE choose its bug. A client sends lines, and gets one for each:
 *
 *     command GUILTY SEED   a round in an entry; the answer is its number of wrong values
 *     query GUILTY SEED     the same in a query
 *     state                 "serving" or "stuck"
 *
 * The replicated state is the number of wrong values that all commands have met. */
#include "shapes.h"

#include <raftguard/main.h>

#include <err.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define RECORDS    10000u
#define TIMEOUT_MS 5000u

struct request
{
    unsigned is_guilty, seed;
};

static rguard_service *service;
static uint64_t all_wrong;

static unsigned run(uint64_t index, const void *bytes)
{
    struct request r;
    memcpy(&r, bytes, sizeof r);
    shapes_seed(r.seed);
    return shapes_run_round(index, r.is_guilty != 0);
}

/* ---- the engine ------------------------------------------------------------------------------ */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    static unsigned wrong;
    (void)user, (void)len;
    wrong = run(index, cmd);
    all_wrong += wrong;
    *result = &wrong;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    if ((*data = malloc(sizeof all_wrong)) == NULL) {
        return -ENOMEM;
    }
    *len = sizeof all_wrong;
    memcpy(*data, &all_wrong, *len);
    return 0;
}

/* A state that has a snapshot has had its warm-up. */
static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    all_wrong = 0;
    if (len == sizeof all_wrong) {
        memcpy(&all_wrong, data, len);
    }
    while (len != 0 && shapes_rounds_done() < SHAPES_WARM_UP) {
        (void)shapes_run_round(0, false);
    }
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return all_wrong;
}

/* ---- the clients ----------------------------------------------------------------------------- */

static void copy_result(void *to, void *result)
{
    memcpy(to, result, sizeof(unsigned));
}

static int query(void *wrong, const void *bytes, size_t len)
{
    (void)len;
    *(unsigned *)wrong = run(0, bytes);
    return 0;
}

static int is_stuck(void *to, rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    const int rv = rguard_replica_info(rep, &info);
    *(bool *)to = info.blocked_index != 0 || info.ladder == RGUARD_LADDER_POISONED;
    return rv;
}

static void answer(int fd, const char *line)
{
    struct request r = {0, 0};
    unsigned wrong = 0;
    bool stuck = false;
    const bool is_command = sscanf(line, "command %u %u", &r.is_guilty, &r.seed) == 2;
    const bool is_query = sscanf(line, "query %u %u", &r.is_guilty, &r.seed) == 2;
    const int rv = is_command
                       ? rguard_submit(service, &r, sizeof r, TIMEOUT_MS, copy_result, &wrong)
                   : is_query ? rguard_query(service, &r, sizeof r, TIMEOUT_MS, query, &wrong)
                              : rguard_service_call(service, is_stuck, &stuck);
    if (rv != 0) {
        dprintf(fd, "error %s\n", rguard_strerror(rv));
    } else if (is_command || is_query) {
        dprintf(fd, "%u\n", wrong);
    } else {
        dprintf(fd, "%s\n", stuck ? "stuck" : "serving");
    }
}

static void *talk(void *connection)
{
    char line[64];
    FILE *from = connection;
    while (fgets(line, sizeof line, from) != NULL) {
        answer(fileno(from), line);
    }
    fclose(from);
    return NULL;
}

static int serve(void *user, rguard_service *svc, int listener)
{
    (void)user;
    service = svc;
    for (int fd; (fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0 || errno != EINVAL;) {
        pthread_t thread;
        FILE *from = fd >= 0 ? fdopen(fd, "r") : NULL;
        if (from != NULL && pthread_create(&thread, NULL, talk, from) == 0) {
            pthread_detach(thread);
        }
    }
    return 0;
}

int main(int argc, char **argv)
{
    const char *shape = getenv("CENSUS_SHAPE"), *site = getenv("CENSUS_SITE");
    if (shape == NULL || site == NULL || !shapes_open(shape, site, RECORDS)) {
        errx(64, "CENSUS_SHAPE must name a shape, and CENSUS_SITE must be rare or busy");
    }
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest};
    const struct rguard_program program = {
        .size = sizeof program, .engine = &engine, .serve = serve, .defaults = RGUARD_DEFAULTS_0_8};
    return rguard_main(&program, argc, argv);
}
