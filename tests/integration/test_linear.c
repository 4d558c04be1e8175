/* SPDX-License-Identifier: Apache-2.0 */
/* What clients see of three rguard-kv whose memory is hurt again and again: each read gives the value that was
 * written last, or no answer. A bit of a value flips while it is stored, on one node after the other; nothing
 * but the check of what is read stands between that and a client until the replicas compare their digests.
 *
 * RGUARD_TEST_HISTORY=DIR keeps the histories there, for another judge (history.h). */
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "history.h"
#include "lab.h"

#define CLIENTS 6u
#define KEYS    4u
#define SECONDS 6
#define OPS     200000u

static struct
{
    struct history *history;
    pthread_t clients[CLIENTS];
    unsigned n_clients;
    atomic_bool stop;
    atomic_uint written, processes;
} t;

/* What a reply says of a command: 1: carried out, 0: not, and never will be; -1: nobody knows. */
static int outcome(const char *reply)
{
    return reply[0] == '\0' || strncmp(reply, "-UNKNOWN", 8) == 0 ? -1 : reply[0] != '-';
}

/* "$3\r\nw.7\r\n" */
static void value_of(const char *reply, char *value)
{
    const char *at = strstr(reply, "\r\n");
    size_t len = reply[0] == '$' && reply[1] != '-' && at != NULL ? (size_t)atoi(reply + 1) : 0;
    len = len < HISTORY_VALUE ? len : HISTORY_VALUE - 1;
    memcpy(value, len > 0 ? at + 2 : "", len);
    value[len] = '\0';
}

/* One command after the other, at whoever takes them. */
static void *work(void *arg)
{
    unsigned random = (unsigned)(uintptr_t)arg, process = t.processes++, node = 0;
    while (!t.stop) {
        char line[64], reply[256], value[HISTORY_VALUE];
        unsigned key = (unsigned)rand_r(&random) % KEYS;
        bool writes = rand_r(&random) % 4 == 0;
        (void)snprintf(value, sizeof value, "w.%u", writes ? ++t.written : 0);
        int len = writes ? snprintf(line, sizeof line, "SET r%u %s\r\n", key, value)
                         : snprintf(line, sizeof line, "GET r%u\r\n", key);
        size_t op = history_invoke(t.history, process, key, writes ? value : NULL);
        lab_converse(lab.nodes[node].port, line, (size_t)len, reply, sizeof reply);
        int done = outcome(reply);
        if (done > 0) {
            value_of(reply, value);
            history_complete(t.history, op, writes ? NULL : value);
            continue;
        }
        if (done == 0) {
            history_refuse(t.history, op);
        } else {
            process = t.processes++; /* this one is never heard of again */
        }
        node = (unsigned)rand_r(&random) % LAB_NODES;
        lab_nap();
    }
    return NULL;
}

/* Flips a bit of the next value that @node stores. It lasts until a client reads it, the replicas compare their
 * digests, or the value is written again: mostly less than a pause. Two replicas that are wrong at a time, each
 * in its own way, can be one too many for the third, and end: then a supervisor starts them again. */
static void hurt(int node)
{
    (void)lab_try_arm(&lab, node, "kv/apply", "1*bitflip(1)");
    for (int naps = 0; naps < 20; naps++) {
        lab_nap();
    }
    for (int i = 0; i < LAB_NODES; i++) {
        if (!lab_is_running(&lab, i)) {
            lab.nodes[i].pid = 0;
            lab_start(&lab, i);
        }
    }
}

static void stop_clients(void)
{
    t.stop = true;
    while (t.n_clients > 0) {
        pthread_join(t.clients[--t.n_clients], NULL);
    }
}

static void run(const char *off)
{
    int leader = lab_begin(&lab, "guarded", off);
    if (off != NULL && lab_on_lmdb(&lab)) {
        skip(); /* its check is another one, and test_kv_lmdb.py goes without it */
    }
    lab_arm(&lab, leader, "kv/node", "1*bitflip(1)"); /* one of the keys */
    t.history = history_new(OPS);
    t.stop = false;
    while (t.n_clients < CLIENTS) {
        void *seed = (void *)(uintptr_t)(t.n_clients + 1);
        assert_int_equal(pthread_create(&t.clients[t.n_clients++], NULL, work, seed), 0);
    }
    double end = lab_now() + SECONDS;
    for (int i = 0; lab_now() < end; i++) {
        hurt(i % 2 == 0 ? lab_leader(&lab) : i / 2 % LAB_NODES); /* only leaders read */
    }
    stop_clients();
}

static int tear_down(void **state)
{
    stop_clients();
    history_free(t.history);
    t.history = NULL;
    return lab_tear_down(state);
}

static bool judge(const char *name, char *why, size_t cap)
{
    char path[256];
    const char *dir = getenv("RGUARD_TEST_HISTORY");
    (void)snprintf(path, sizeof path, "%s/%s", dir != NULL ? dir : "", name);
    FILE *f = dir != NULL ? fopen(path, "we") : NULL;
    if (f != NULL) {
        history_print(t.history, f);
        fclose(f);
    }
    return history_is_linear(t.history, why, cap);
}

static void test_no_client_sees_the_damage(void **state)
{
    char why[128] = "";
    int met = 0;
    (void)state;
    run(NULL);
    for (int i = 0; i < LAB_NODES; i++) {
        met += lab_count_in_log(&lab, i, "violation=value", "index=");
    }
    print_message("# %u writes, %zu reads; damage was met %d times\n", t.written,
                  history_reads(t.history), met);
    if (!judge("checked", why, sizeof why)) {
        lab_fail("%s", why);
    }
    REQUIRE(met > 0 && history_reads(t.history) > 100);
    lab_require_equal(&lab);
}

static void test_without_the_check_they_do(void **state)
{
    char why[128] = "";
    (void)state;
    run("expect");
    REQUIRE(!judge("unchecked", why, sizeof why));
    print_message("# %s\n", why);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_no_client_sees_the_damage, tear_down),
        cmocka_unit_test_teardown(test_without_the_check_they_do, tear_down),
    };
    return cmocka_run_group_tests_name("linear", tests, lab_set_up, NULL);
}
