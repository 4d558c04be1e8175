/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FRONT_END_H
#define RGUARD_TEST_FRONT_END_H

/* A node program for the tests is front_end.c, linked with one engine. */
#include <raftguard/raftlog.h>
#include <stdio.h>

struct rguard_service;

/* The engine's file defines this. It leaves out what its tests do not ask for. */
extern const struct node_engine
{
    /* Sets the engine, and the options that its tests need. */
    void (*configure)(struct rguard_replica_options *o);
    /* Returns the count that "info" shows. */
    uint64_t (*count)(void);
    /* Does what @bug names, and returns a status. After "now" it may return ANSWERS_LATER. */
    int (*strike)(const char *bug);
    /* Runs the loop, in place of uv_run(). */
    int (*run)(struct uv_loop_s *loop);
    /* Runs a client's line on that client's thread, writes numbers to @reply, and returns a status. */
    int (*execute)(struct rguard_service *service, const char *line, FILE *reply);
} node_engine;

/* The engine will call answer() itself. */
#define ANSWERS_LATER 1

/* These are the words of the command line, and the directory in which the program was started. */
extern char **words;
extern int home;

bool has(const char *word);

/* Returns the replica, unless the program is a service. */
rguard_replica *own_replica(void);

/* Returns what follows @prefix in a word, such as "7" for "port=", or NULL. */
const char *value_of(const char *prefix);

/* Writes a line to the standard error. */
void say(void *user, int level, const char *line);

/* Answers a line of the standard input with a status and an index. */
void answer(void *user, int status, void *result, uint64_t index);

#endif
