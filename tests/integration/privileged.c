/* SPDX-License-Identifier: Apache-2.0 */
/* test_privileges.py runs this member of a cluster of one with raised privileges. It says how it was
 * started, and submits one command, in which it faults if the file "bugs/one" is there. With
 * "bugs/slow" that command takes longer than the timeout, but not twice as long.
 *
 *     privileged ADDRESS [root]     with "root" it makes its effective user the real one too */
#include <err.h>
#include <raftguard/service.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/auxv.h>
#include <sys/prctl.h>
#include <unistd.h>

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)len, (void)result;
    if (unlink("bugs/one") == 0) {
        abort();
    }
    if (*(const char *)cmd == 's') {
        usleep(1400000);
    }
    return 0;
}

static int show_restarts(void *user, rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    (void)user;
    return rguard_replica_info(rep, &info) == 0 ? printf("restarts: %d\n", (int)info.restarts) : -1;
}

int main(int argc, char **argv)
{
    const struct rguard_peer self = {1, argv[1]};
    const struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .dir = "data",
                                                   .id = 1,
                                                   .address = self.address,
                                                   .peers = &self,
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .founding = RGUARD_FOUNDING_ALL_EMPTY,
                                                   .watch = true,
                                                   .apply_timeout_ms = 1000,
                                                   .log = rguard_log_stderr};
    rguard_service *svc;
    char why[512], name[16] = "";
    setvbuf(stdout, NULL, _IOLBF, 0);
    prctl(PR_GET_NAME, name);
    printf("name: %s\n", name);
    printf("privileged: %lu, real user: %d\n", getauxval(AT_SECURE), (int)getuid());
    if (argc > 2 && setuid(geteuid()) != 0) {
        err(1, "setuid");
    }
    if (rguard_service_open(&options, &svc, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    const int rv = rguard_submit(svc, unlink("bugs/slow") == 0 ? "s" : "a", 1, 30000, NULL, NULL);
    (void)rguard_service_call(svc, show_restarts, NULL);
    rguard_service_close(svc);
    return rv != 0;
}
