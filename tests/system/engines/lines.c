/* SPDX-License-Identifier: Apache-2.0 */
/* This is the server of the nodes of `make detect-cluster` (lines.h). */
#include "lines.h"

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>

static rguard_service *service;
static lines_answer_cb answer_request;

static int is_stuck(void *to, rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    const int rv = rguard_replica_info(rep, &info);
    *(bool *)to = info.blocked_index != 0 || info.ladder == RGUARD_LADDER_POISONED;
    return rv;
}

static int answer_state(int fd)
{
    bool stuck = false;
    const int rv = rguard_service_call(service, is_stuck, &stuck);
    if (rv == 0) {
        dprintf(fd, "%s\n", stuck ? "stuck" : "serving");
    }
    return rv;
}

static void *talk(void *connection)
{
    char line[64];
    FILE *from = connection;
    while (fgets(line, sizeof line, from) != NULL) {
        const int fd = fileno(from);
        const int rv =
            strcmp(line, "state\n") == 0 ? answer_state(fd) : answer_request(service, fd, line);
        if (rv != 0) {
            dprintf(fd, "error %s\n", rguard_strerror(rv));
        }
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

int lines_main(const struct rguard_engine *engine, lines_answer_cb answer, int argc, char **argv)
{
    answer_request = answer;
    const struct rguard_program program = {
        .size = sizeof program, .engine = engine, .serve = serve};
    return rguard_main(&program, argc, argv);
}
