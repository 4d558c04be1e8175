/* SPDX-License-Identifier: Apache-2.0 */
/* This program runs sole voters as services. Each line of its input has a verb and a port, which also
 * names the replica's directory, and is answered with a status:
 *
 *     open, close   opens the replica and has it apply commands, or closes it
 *     hold          submits a command whose apply lasts while the file "hold" exists
 *     fork          has a child open the replica, hold it once the file "go" exists, and close it
 *     wait          waits for that child */
#define _GNU_SOURCE 1
#include <raftguard/service.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define HEARTBEAT_MS 50u

static struct replica
{
    char dir[16], address[32];
    struct rguard_peer peer;
    rguard_service *service;
} replicas[65536];

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    while (len > 0 && *(const char *)cmd == 'h' && access("hold", F_OK) == 0) {
        usleep(10000);
    }
    return 0;
}

static int open_replica(struct replica *r, unsigned port)
{
    static const struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    char why[512] = "";
    snprintf(r->dir, sizeof r->dir, "%u", port);
    snprintf(r->address, sizeof r->address, "127.0.0.1:%u", port);
    (void)mkdir(r->dir, 0700);
    r->peer = (struct rguard_peer){1, r->address};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .dir = r->dir,
                                                   .id = 1,
                                                   .address = r->address,
                                                   .peers = &r->peer,
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .heartbeat_ms = HEARTBEAT_MS,
                                                   .wal_segment_bytes = 1 << 20};
    int rv = rguard_service_open(&options, &r->service, why, sizeof why);
    fputs(why, stderr);
    /* The stand-in is briefed at a tick. The loop runs a timer that is due before it has served two more commands. */
    for (unsigned i = 0; i < 3 && rv == 0; i++) {
        usleep(i == 1 ? 2000 * HEARTBEAT_MS : 0);
        rv = rguard_submit(r->service, "x", 1, 0, NULL, NULL);
    }
    return rv;
}

static int fork_replica(struct replica *r, unsigned port)
{
    const pid_t child = fork();
    if (child != 0) {
        return child < 0;
    }
    int rv = open_replica(r, port);
    while (access("go", F_OK) != 0) {
        usleep(10000);
    }
    rv = rv != 0 ? rv : rguard_submit(r->service, "h", 1, 0, NULL, NULL);
    rguard_service_close(r->service);
    _exit(rv != 0);
}

static int obey(const char *verb, unsigned port)
{
    struct replica *r = &replicas[port % 65536];
    int status = -1;
    if (strcmp(verb, "open") == 0) {
        status = open_replica(r, port);
    } else if (strcmp(verb, "close") == 0) {
        rguard_service_close(r->service);
        status = 0;
    } else if (strcmp(verb, "hold") == 0) {
        status = rguard_submit_async(r->service, "h", 1, 0, NULL, NULL, NULL);
    } else if (strcmp(verb, "fork") == 0) {
        status = fork_replica(r, port);
    } else if (strcmp(verb, "wait") == 0) {
        wait(&status);
    }
    return status;
}

int main(void)
{
    char verb[16];
    for (unsigned port; scanf("%15s %u", verb, &port) == 2;) {
        dprintf(STDOUT_FILENO, "%d\n", obey(verb, port));
    }
    return 0;
}
