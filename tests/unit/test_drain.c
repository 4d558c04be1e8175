/* SPDX-License-Identifier: Apache-2.0 */
/* This test shows what a service admits while it runs, drains and stops (service/threads.c). */
#include "ports.h"
#include "sh.h"
#include "unit.h"

#include <raftguard/service.h>

#define PATIENCE_MS (SH_PATIENCE_S * 1000)

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return 0;
}

static int answer_query(void *user, const void *query, size_t len)
{
    (void)user, (void)query, (void)len;
    return 0;
}

static int answer_call(void *user, rguard_replica *rep)
{
    (void)user, (void)rep;
    return 0;
}

/* Requires that commands and queries end with the first status, and calls with the second. */
static void assert_answers(rguard_service *svc, int of_requests, int of_calls)
{
    assert_int_equal(rguard_submit(svc, "x", 1, PATIENCE_MS, NULL, NULL), of_requests);
    assert_int_equal(rguard_query(svc, "x", 1, PATIENCE_MS, answer_query, NULL), of_requests);
    assert_int_equal(rguard_service_call(svc, answer_call, NULL), of_calls);
}

TEST(a_drain_refuses_commands_and_queries_and_only_a_stop_refuses_calls)
{
    static const struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    char dir[128], address[32];
    rguard_service *svc;
    sh_make_dir(dir, sizeof dir);
    snprintf(address, sizeof address, "127.0.0.1:%u", free_port());
    const struct rguard_peer self = {.id = 1, .address = address};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .dir = dir,
                                                   .id = 1,
                                                   .address = address,
                                                   .peers = &self,
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .wal_segment_bytes = 1 << 20};
    assert_int_equal(rguard_service_open(&options, &svc, NULL, 0), 0);
    assert_answers(svc, 0, 0);
    (void)rguard_service_drain(svc);
    assert_answers(svc, RGUARD_EDRAINING, 0);
    rguard_service_stop(svc);
    assert_answers(svc, RGUARD_ECANCELED, RGUARD_ECANCELED);
    rguard_service_close(svc);
    assert_int_equal(sh_remove_dir(dir), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
