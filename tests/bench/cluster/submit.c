/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps a fixed number of calls to a service in flight, for the LOAD request of table.c.
 * Each call that succeeds is followed by another, until the time is over. */
#include "submit.h"

#include <pthread.h>
#include <stdatomic.h>
#include <unistd.h>

static struct load load;
static atomic_ulong count;
static atomic_uint running;
static atomic_int error;
static atomic_bool stops;

static void end_one(int status)
{
    if (status != 0) {
        error = status;
    }
    running--;
}

/* Counts a call that has ended with @status. If another is to follow, this writes its command to
 * @cmd and returns the length. Otherwise it returns 0. */
static size_t next(int status, void *cmd)
{
    const uint64_t n = status == 0 ? count++ : 0;
    if (status != 0 || stops) {
        end_one(status);
        return 0;
    }
    return load.make(cmd, n);
}

static void on_proposed(void *rep, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    alignas(max_align_t) char cmd[LOAD_MOST_BYTES];
    const size_t len = next(status, cmd);
    if (len > 0 && (status = rguard_propose(rep, cmd, len, on_proposed, rep)) != 0) {
        end_one(status);
    }
}

static void on_submitted(void *user, int status)
{
    alignas(max_align_t) char cmd[LOAD_MOST_BYTES];
    const size_t len = next(status, cmd);
    if (len > 0 &&
        (status = rguard_submit_async(load.service, cmd, len, 0, NULL, on_submitted, user)) != 0) {
        end_one(status);
    }
}

static int read_nothing(void *user, const void *query, size_t len)
{
    (void)user, (void)query, (void)len;
    return 0;
}

static void *call_again(void *user)
{
    alignas(max_align_t) char cmd[LOAD_MOST_BYTES];
    int status = 0;
    for (size_t len; (len = next(status, cmd)) > 0;) {
        status = load.way == QUERY ? rguard_query(load.service, cmd, len, 0, read_nothing, NULL)
                                   : rguard_submit(load.service, cmd, len, 0, NULL, NULL);
    }
    return user;
}

static int begin_on_loop(void *user, rguard_replica *rep)
{
    for (unsigned i = 0; i < load.in_flight; i++) {
        if (load.way == PROPOSE) {
            on_proposed(rep, 0, NULL, 0);
        } else {
            on_submitted(user, 0);
        }
    }
    return 0;
}

int load_run(const struct load *wanted, unsigned ms, uint64_t *n)
{
    load = *wanted;
    stops = false;
    error = 0;
    const uint64_t before = count;
    running = load.in_flight;
    int rv = load.way < SUBMIT ? rguard_service_call(load.service, begin_on_loop, NULL) : 0;
    if (rv != 0) {
        return rv;
    }
    for (unsigned i = 0; load.way >= SUBMIT && i < load.in_flight; i++) {
        pthread_t thread;
        rv = pthread_create(&thread, NULL, call_again, NULL);
        if (rv == 0) {
            pthread_detach(thread);
        } else {
            end_one(-rv);
        }
    }
    usleep(ms * 1000);
    for (stops = true; running > 0;) {
        usleep(200);
    }
    *n = count - before - load.in_flight; /* Each row of calls begins as if one had succeeded. */
    return error;
}
