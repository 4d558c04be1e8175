/* SPDX-License-Identifier: Apache-2.0 */
/* The nodes of `make detect-cluster` get lines from their clients, and answer each with one (lines.c). */
#ifndef RGUARD_TESTS_LINES_H
#define RGUARD_TESTS_LINES_H

#include <raftguard/main.h>

#define LINES_TIMEOUT_MS 5000u

/* This callback writes the answer to @line to @fd, or returns an error, which the client is then told. */
typedef int (*lines_answer_cb)(rguard_service *svc, int fd, const char *line);

/* Runs @engine in rguard_main(), with a thread for each client. The line "state" gets "serving" or
 * "stuck", and all others go to @answer. */
int lines_main(const struct rguard_engine *engine, lines_answer_cb answer, int argc, char **argv);

#endif
