/* SPDX-License-Identifier: Apache-2.0 */
/* The front end for Redis clients. server.c has their connections, and verbs.c their requests. All
 * of it runs on libuv's default loop, which the service shares. */
#ifndef SQL_SERVER_H
#define SQL_SERVER_H

#include <raftguard/service.h>

#include "resp.h"

struct request
{
    struct request *next;
    struct client *client;   /* This is NULL once the client has disconnected. */
    const struct verb *verb; /* This is NULL if the request was wrong. */
    struct buffer command, reply;
    bool is_done;     /* True once the reply counts. */
    bool is_unwanted; /* True if a slow query has found that the client has left. */
    /* A write needs the engine version @wanted, and has been submitted as one of @version. */
    unsigned wanted, version;
    bool runs_alone;
};

/* Both are set before the first client. A request that has waited for @deadline_ms ends with an error. */
extern rguard_service *service;
extern uint32_t deadline_ms;

/* ---- server.c -------------------------------------------------------------------------------- */

/* Exits if the well-formed "host:port" @address is not on loopback. */
void server_check_address(const char *address);
/* Begins to accept clients at the listening @socket, which must be on loopback. Returns 0 or -errno. */
int server_start(void *user, rguard_service *svc, int socket);
/* Closes all connections. */
void server_stop(void *user);
/* Sends the reply of @r, which was running, in its turn. */
void server_finish(struct request *r);
/* Has the next request of @c started again when any other one has finished. */
void server_stall(struct client *c);
/* Returns whether @c has closed its connection, or only its sending half. */
bool server_has_left(struct client *c);

/* ---- verbs.c --------------------------------------------------------------------------------- */

/* Makes the command of @r from the words in @p, or else the reply that says what is wrong. */
void request_parse(struct request *r, const struct resp_parser *p);
/* Gives @r the reply for the error @status of raftguard. */
void request_fail(struct request *r, int status);
/* Starts @r. Returns false instead if it must wait for room in the service, or for the client's
 * @running request, which may be NULL. Unless @r is done at once, server_finish() follows. */
bool request_start(struct request *r, const struct request *running);

#endif
