/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_SERVER_H
#define KV_SERVER_H

#include "examples/kv/backend/backend.h"

/* RESP over TCP for many clients on one loop. */

struct kv_server;

/* Each may be NULL. The names must outlive the server. */
struct kv_server_files
{
    const char *cert, *key, *users;
};

struct kv_server_options
{
    uv_loop_t *loop;
    const char *listen; /* "host:port" */
    struct kv_server_files files;
    /* The peers are on loopback. Without files, any address is then taken, for local clients. */
    bool one_machine;
    uint64_t id;
    struct kv_store *store;
    unsigned max_clients;         /* 0 = 1024 */
    void (*shutdown)(void *user); /* a client sent SHUTDOWN */
    void *user;
};

/* Binds and listens; nobody is accepted before the loop runs. On failure nothing is left open. */
int kv_server_open(const struct kv_server_options *options, struct kv_server **out, char *errmsg,
                   size_t cap);

/* Whom to propose to and read from. Before the loop runs. */
void kv_server_attach(struct kv_server *s, const struct kv_backend_ops *ops,
                      struct kv_backend *backend);
/* While the server is @held, new connections wait in the kernel's queue. */
void kv_server_hold(struct kv_server *s, bool held);

/* Reads the certificate and the users again; if one is faulty, that one stays as it was. A user
 * whose line has changed or gone is disconnected. */
int kv_server_reload(struct kv_server *s, char *errmsg, size_t cap);

/* Accepts nobody and reads nothing from now on; what was read is still answered. */
void kv_server_stop(struct kv_server *s);

/* After stop, and after the backend has closed: gives the last replies half a second to leave, then
 * closes every connection. @cb runs when the server is gone. */
void kv_server_close(struct kv_server *s, void (*cb)(void *user), void *user);

#endif
