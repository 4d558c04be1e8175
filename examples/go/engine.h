/* SPDX-License-Identifier: Apache-2.0 */
/* main.go calls these functions of engine.c. Each returns 0 or an error of raftguard, unless it says otherwise. */
#ifndef ENGINE_H
#define ENGINE_H

#include <raftguard/raftguard.h>

/* Runs the node, and returns the status for exit(). */
int tally_main(int argc, char **argv);

/* Has the cluster add @amount, and gives the new sum. */
int tally_add(rguard_service *svc, uint64_t amount, uint64_t *answer);

/* Gives the sum, by a linearizable read. */
int tally_read(rguard_service *svc, uint64_t *answer);

#endif
