/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_REPLY_H
#define CV_REPLY_H

#include <netinet/in.h>
#include <stddef.h>
#include <stdint.h>

#include "raftlog/resp/resp.h"

/* A client for the codec of resp.h, and helpers for sockets on 127.0.0.1. */

/* Copies the value of the line "@name:" in the INFO text @info. Returns false if there is none. */
bool cv_info_text(const char *info, const char *name, char *buf, size_t cap);
/* Parses the value of the line "@name:" as a number. Returns false if it is absent or no number. */
bool cv_info_uint(const char *info, const char *name, int base, uint64_t *out);

/* A connection to 127.0.0.1 whose calls wait. It serves requests that are no part of the load. */
struct cv_conn
{
    /* The descriptor is negative while the connection is closed. */
    int fd;
    /* The buffer holds @len received bytes. The first @used are the reply last returned. */
    char *buf;
    size_t len, cap, used;
};

/* Begins to connect to @port. Returns 0 or -errno. */
int cv_conn_open(struct cv_conn *c, unsigned port);
/* Sends all of @data, and waits up to 2 s for that. Returns 0 or -errno. */
int cv_conn_send(struct cv_conn *c, const char *data, size_t len);
/* Sends the short request whose words are in @words, which ends with NULL, in the same way. */
int cv_conn_ask(struct cv_conn *c, const char *const *words);
/* Waits until @deadline_ns for the next reply. Returns 0, -ETIMEDOUT, -EPROTO, -EPIPE or another
 * -errno. @out is valid until the next call. */
int cv_conn_reply(struct cv_conn *c, uint64_t deadline_ns, struct resp_reply *out);
/* Reads into c->buf until the server closes, and terminates the text. Returns 0 or -errno. */
int cv_conn_all(struct cv_conn *c, uint64_t deadline_ns);
/* Closes the connection and frees its buffer. */
void cv_conn_close(struct cv_conn *c);

/* Sends INFO on a new connection, and copies the answer's text to @buf. Returns 0 or -errno. */
int cv_info(unsigned port, unsigned timeout_ms, char *buf, size_t cap);

/* Returns the address 127.0.0.1:@port. */
struct sockaddr_in cv_loopback(unsigned port);

/* Returns a non-blocking socket of @type that is bound to 127.0.0.1:@port, or -1. */
int cv_bind(unsigned port, int type);

/* Returns a non-blocking TCP socket that has begun to connect to 127.0.0.1:@port, or -errno. */
int cv_connect_start(unsigned port);

/* Returns the time of CLOCK_MONOTONIC in ns. */
uint64_t cv_now(void);

#endif
