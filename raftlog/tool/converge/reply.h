/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_REPLY_H
#define CV_REPLY_H

#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A client for RESP, the protocol of Redis, and helpers for sockets on 127.0.0.1. It parses only
 * the replies that the harness needs: simple strings, errors, integers and bulk strings. */

struct cv_reply
{
    /* The type is the reply's first byte: '+', '-', ':' or '$'. */
    char type;
    /* True if the reply is the nil bulk string, "$-1". */
    bool nil;
    /* The text points into the buffer that was parsed, and is not terminated. */
    const char *text;
    size_t len;
};

/* Parses one reply at the start of @data. Returns its length in bytes, 0 if it is incomplete, or -1
 * if it is malformed, of another type, or a bulk string of more than 16 MiB. */
long cv_resp_parse(const char *data, size_t len, struct cv_reply *out);

/* Returns true if @reply begins with @word, such as "MOVED". */
bool cv_resp_is(const struct cv_reply *reply, const char *word);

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
/* Waits until @deadline_ns for the next reply. Returns 0, -ETIMEDOUT, -EPROTO, -EPIPE or another
 * -errno. @out is valid until the next call. */
int cv_conn_reply(struct cv_conn *c, uint64_t deadline_ns, struct cv_reply *out);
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
