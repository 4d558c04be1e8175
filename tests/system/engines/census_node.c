/* SPDX-License-Identifier: Apache-2.0 */
/* This is a node of `make detect-cluster`: the engine of the census behind rguard_main().
 * CENSUS_SHAPE and CENSUS_SITE choose its bug. A client sends lines, and gets one for each:
 *
 *     command GUILTY SEED   a round in an entry; the answer is its number of wrong values
 *     query GUILTY SEED     the same in a query
 *     state                 "serving" or "stuck"
 *
 * The replicated state is the number of wrong values that all commands have met. */
#include "lines.h"
#include "shapes.h"

#include <err.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define RECORDS 10000u

struct request
{
    unsigned is_guilty, seed;
};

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

static int answer(rguard_service *svc, int fd, const char *line)
{
    struct request r = {0, 0};
    unsigned wrong = 0;
    int rv = -EINVAL;
    if (sscanf(line, "command %u %u", &r.is_guilty, &r.seed) == 2) {
        rv = rguard_submit(svc, &r, sizeof r, LINES_TIMEOUT_MS, copy_result, &wrong);
    } else if (sscanf(line, "query %u %u", &r.is_guilty, &r.seed) == 2) {
        rv = rguard_query(svc, &r, sizeof r, LINES_TIMEOUT_MS, query, &wrong);
    }
    if (rv == 0) {
        dprintf(fd, "%u\n", wrong);
    }
    return rv;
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
    return lines_main(&engine, answer, argc, argv);
}
