/* SPDX-License-Identifier: Apache-2.0 */
/* This program measures rguard_submit() beside rguard_propose(), on one of three member processes.
 * The rows take turns, and each shows its median round. The directory DIR must be empty.
 * usage: rguard-bench-submit DIR [MS_PER_ROUND [FIRST_PORT]] */
#include <err.h>
#include <raftguard/service.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

enum { ROUNDS = 5, MOST = 64 };
enum way { PROPOSE, CALLBACKS, THREADS };

static struct row
{
    const char *name;
    enum way way;
    unsigned in_flight;
    uint64_t leader; /* The member that is measured has the id 1. */
    double rates[ROUNDS];
} rows[] = {
    {"rguard_propose()", PROPOSE, MOST, 1, {0}},
    {"rguard_submit_async(), leader", CALLBACKS, MOST, 1, {0}},
    {"rguard_submit(), leader", THREADS, MOST, 1, {0}},
    {"rguard_submit(), follower", THREADS, MOST, 2, {0}},
    {"rguard_propose()", PROPOSE, 1, 1, {0}},
    {"rguard_submit(), leader", THREADS, 1, 1, {0}},
    {"rguard_submit(), follower", THREADS, 1, 2, {0}},
};
#define ROWS (sizeof rows / sizeof *rows)

static rguard_service *svc;
static const char command[64];
/* The engine's state is the id of the member that should lead, which a command of one byte sets. */
static atomic_ulong wanted_leader, leader, applied, running;
static atomic_bool stops;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    if (len == 1) {
        wanted_leader = *(const uint8_t *)cmd;
    }
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    uint8_t *state = *data = malloc(*len = 1);
    return state != NULL ? *state = (uint8_t)wanted_leader, 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    return apply(user, 0, data, len, NULL);
}

static void on_role(void *user, int role, uint64_t leader_id)
{
    (void)user, (void)role;
    leader = leader_id;
}

static int hand_over(void *user, rguard_replica *rep)
{
    const struct rguard_change lead = {sizeof lead, RGUARD_CHANGE_LEAD, wanted_leader, 0, NULL};
    return rguard_members_change(rep, &lead, NULL, user, NULL, 0);
}

static void let_wanted_lead(void)
{
    (void)rguard_service_call(svc, hand_over, NULL);
    usleep(50000);
}

static void check(int status)
{
    if (status != 0) {
        errx(1, "%s", rguard_strerror(status));
    }
}

/* Counts a command, and returns whether another is to follow it. */
static bool goes_on(int status)
{
    check(status);
    applied++;
    if (stops) {
        running--;
        return false;
    }
    return true;
}

static void on_proposed(void *rep, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    if (goes_on(status)) {
        check(rguard_propose(rep, command, sizeof command, on_proposed, rep));
    }
}

static int begin_proposing(void *user, rguard_replica *rep)
{
    (void)user;
    for (unsigned i = 0; i < running; i++) {
        on_proposed(rep, 0, NULL, 0);
    }
    return 0;
}

static void on_submitted(void *user, int status)
{
    if (goes_on(status)) {
        check(rguard_submit_async(svc, command, sizeof command, 0, NULL, on_submitted, user));
    }
}

static void *submit(void *user)
{
    while (goes_on(rguard_submit(svc, command, sizeof command, 0, NULL, NULL))) {
    }
    return user;
}

static double measure(const struct row *r, unsigned ms)
{
    const uint8_t id = (uint8_t)r->leader;
    check(rguard_submit(svc, &id, 1, 30000, NULL, NULL));
    while (leader != r->leader) {
        let_wanted_lead();
    }
    stops = false;
    running = r->in_flight;
    check(r->way == PROPOSE ? rguard_service_call(svc, begin_proposing, NULL) : 0);
    for (unsigned i = 0; i < r->in_flight; i++) {
        pthread_t thread;
        if (r->way == CALLBACKS) {
            on_submitted(NULL, 0);
        } else if (r->way == THREADS) {
            check(-pthread_create(&thread, NULL, submit, NULL));
            pthread_detach(thread);
        }
    }
    usleep(ms * 100);
    const uint64_t began_ns = uv_hrtime(), before = applied;
    usleep(ms * 1000);
    const double rate = (double)(applied - before) * 1e9 / (double)(uv_hrtime() - began_ns);
    for (stops = true; running > 0;) {
        usleep(1000);
    }
    return rate;
}

static void open_member(unsigned id, int port)
{
    static char addresses[3][32], dir[16];
    struct rguard_peer peers[3];
    char why[512];
    for (unsigned i = 0; i < 3; i++) {
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%d", port++);
        peers[i] = (struct rguard_peer){i + 1, addresses[i]};
    }
    snprintf(dir, sizeof dir, "%u", id);
    const struct rguard_engine engine = {
        .size = sizeof engine, .apply = apply, .snapshot = snapshot, .restore = restore};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .dir = dir,
                                                   .id = id,
                                                   .address = addresses[id - 1],
                                                   .peers = peers,
                                                   .n_peers = 3,
                                                   .engine = &engine,
                                                   .role_changed = on_role};
    if (mkdir(dir, 0700) != 0) {
        err(1, "directory %s", dir);
    }
    if (rguard_service_open(&options, &svc, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
}

static int ascending(const void *a, const void *b)
{
    return (*(const double *)a > *(const double *)b) - (*(const double *)a < *(const double *)b);
}

int main(int argc, char **argv)
{
    const int ms = argc > 2 ? atoi(argv[2]) : 1000, port = argc > 3 ? atoi(argv[3]) : 7101;
    if (argc < 2 || argc > 4 || ms <= 0 || port <= 0 || chdir(argv[1]) != 0) {
        errx(64, "usage: rguard-bench-submit DIR [MS_PER_ROUND [FIRST_PORT]]");
    }
    for (unsigned id = 2; id <= 3; id++) {
        if (fork() == 0) {
            prctl(PR_SET_PDEATHSIG, SIGKILL);
            for (open_member(id, port);;) {
                let_wanted_lead();
            }
        }
    }
    open_member(1, port);
    for (size_t i = 0; i < ROUNDS * ROWS; i++) {
        rows[i % ROWS].rates[i / ROWS] = measure(&rows[i % ROWS], (unsigned)ms);
    }
    printf(
        "| call | in flight | commands a second | of rguard_propose() | mean latency, µs |\n"
        "|---|---|---|---|---|\n");
    double baseline = 1;
    for (struct row *r = rows; r < rows + ROWS; r++) {
        qsort(r->rates, ROUNDS, sizeof *r->rates, ascending);
        const double rate = r->rates[ROUNDS / 2];
        baseline = r->way == PROPOSE ? rate : baseline;
        printf("| %s | %u | %.0f | %.2f | %.0f |\n", r->name, r->in_flight, rate, rate / baseline,
               r->in_flight * 1e6 / rate);
    }
    rguard_service_close(svc);
    return 0;
}
