/* SPDX-License-Identifier: Apache-2.0 */
/* One run of the census of `make detect`: a replica executes one shape of bug again and again (shapes.h).
 * A round is one apply, one read, or one turn of a background thread. census.py starts this in an empty
 * directory. */
#include "shapes.h"
#include "solo.h"

#include <err.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static bool in_apply;
static unsigned rounds;

static void apply(unsigned entry, uint64_t index)
{
    (void)entry;
    if (in_apply) {
        (void)shapes_run_round(index, true);
    }
}

static int read_body(void *user)
{
    (void)user;
    (void)shapes_run_round(0, true);
    return 0;
}

static void *background(void *user)
{
    while (shapes_rounds_done() < rounds) {
        (void)shapes_run_round(0, true);
    }
    return user;
}

int main(int argc, char **argv)
{
    if (argc != 8 || !shapes_open(argv[2], argv[4], (unsigned)atoi(argv[6]))) {
        errx(64,
             "usage: census ADDRESS SHAPE apply|read|background rare|busy EXECUTIONS RECORDS SEED");
    }
    const bool in_read = strcmp(argv[3], "read") == 0;
    in_apply = strcmp(argv[3], "apply") == 0;
    shapes_seed((unsigned)atoi(argv[7]));
    rounds = SHAPES_WARM_UP + (unsigned)atoi(argv[5]) + shapes_has_two_parts();
    rguard_replica *replica = solo_open(argv[1], apply, 0);
    pthread_t thread;
    if (!in_apply && !in_read) {
        must(-pthread_create(&thread, NULL, background, NULL), "a thread");
    }
    /* The replica applies entries all the while, wherever the rounds run. */
    for (unsigned entries = 1; shapes_rounds_done() < rounds; entries++) {
        solo_propose_up_to(entries, NULL);
        must(in_read ? rguard_replica_read(replica, read_body, NULL) : 0, "a read");
        if (!in_apply && !in_read) {
            usleep(1000);
        }
    }
    must(in_apply || in_read ? 0 : -pthread_join(thread, NULL), "the thread");
    solo_close();
    say("closed");
    return 0;
}
