/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TOOL_CONNECTION_H
#define KV_TOOL_CONNECTION_H

#include "raftlog/tool/kv/support/member_list.h"
#include "raftlog/tool/kv/support/tls.h"
#include "raftlog/tool/kv/support/users.h"

/* The connection of rguard-kv member to one node. Every call blocks, but not beyond deadline_ms. */

struct kv_conn
{
    SSL_CTX *tls;     /* This is NULL for plain text. */
    const char *user; /* If this is NULL, no AUTH is sent. */
    struct kv_password password;
    uint64_t deadline_ms;
    BIO *bio;                      /* This is NULL while there is no connection. */
    char text[KV_MEMBER_LIST_CAP]; /* This holds the last reply, or what has gone wrong. */
};

enum kv_reply {
    KV_REPLY_OK,
    KV_REPLY_ERROR, /* The node has replied with an error. */
    KV_REPLY_NONE,  /* The node is down or silent, or has hung up. */
    KV_REPLY_FATAL  /* Trying again will not help. */
};

/* Connects, verifies that the certificate bears the host of @address, and logs in. */
enum kv_reply kv_conn_open(struct kv_conn *conn, const char *address);

/* Sends MEMBER with @words, and waits for the reply. */
enum kv_reply kv_conn_ask(struct kv_conn *conn, const char *words);

/* Waits for one reply, and stores it in conn->text. */
enum kv_reply kv_conn_receive(struct kv_conn *conn);

/* Returns whether conn->text begins with @prefix. */
bool kv_conn_reply_starts(const struct kv_conn *conn, const char *prefix);

/* Closes the connection, if there is one. */
void kv_conn_close(struct kv_conn *conn);

/* Returns the monotonic clock in ms, on which deadline_ms is based. */
uint64_t kv_now_ms(void);

#endif
