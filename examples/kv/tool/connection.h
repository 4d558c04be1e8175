/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOL_CONNECTION_H
#define KV_TOOL_CONNECTION_H

#include "examples/kv/support/member_list.h"
#include "examples/kv/support/tls.h"
#include "examples/kv/support/users.h"

/* The operator's connection to one node. Every call blocks, but not beyond the deadline. */

struct kv_conn
{
    SSL_CTX *tls;     /* NULL: plain text */
    const char *user; /* NULL: no AUTH */
    struct kv_password password;
    uint64_t deadline_ms;
    BIO *bio;                      /* NULL: not connected */
    char text[KV_MEMBER_LIST_CAP]; /* the last reply, or what has gone wrong */
};

enum kv_reply {
    KV_REPLY_OK,
    KV_REPLY_ERROR, /* the node's */
    KV_REPLY_NONE,  /* the node is down, silent or has hung up */
    KV_REPLY_FATAL  /* trying again will not help */
};

/* Connects, verifies that the certificate bears the host of @address, and logs in. */
enum kv_reply kv_conn_open(struct kv_conn *conn, const char *address);

/* Sends MEMBER with @words, and waits for the reply. */
enum kv_reply kv_conn_ask(struct kv_conn *conn, const char *words);

/* The second half of that. */
enum kv_reply kv_conn_receive(struct kv_conn *conn);

/* Does the text begin with @prefix? */
bool kv_conn_reply_starts(const struct kv_conn *conn, const char *prefix);

void kv_conn_close(struct kv_conn *conn);

uint64_t kv_now_ms(void);

#endif
