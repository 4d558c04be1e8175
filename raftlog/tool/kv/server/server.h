/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_SERVER_H
#define KV_SERVER_H

#include "raftlog/tool/kv/backend/backend.h"

/* The client port of rguard-kv: RESP over TCP, for many clients on one loop. */

struct kv_server;

/* The paths of the certificate, its key and the users file. Each may be NULL, and must outlive the
 * server. */
struct kv_server_files
{
    const char *cert, *key, *users;
};

struct kv_server_options
{
    uv_loop_t *loop;
    const char *listen; /* The server listens at this "host:port". */
    struct kv_server_files files;
    /* True if the peers are on loopback. A server without files may then listen at any address, but
     * serves only local clients. */
    bool one_machine;
    uint64_t id;
    struct kv_store *store;
    unsigned max_clients; /* 0 means 1024. */
    /* This is called when a client sends SHUTDOWN. */
    void (*shutdown)(void *user);
    void *user;
};

/* Binds and listens. No client is accepted before the loop runs. On failure nothing is left open,
 * and @errmsg explains. */
int kv_server_open(const struct kv_server_options *options, struct kv_server **out, char *errmsg,
                   size_t cap);

/* Gives the server the backend to propose to and read from. Call it before the loop runs. */
void kv_server_attach(struct kv_server *s, const struct kv_backend_ops *ops,
                      struct kv_backend *backend);
/* While the server is @held, new connections wait in the kernel's queue. */
void kv_server_hold(struct kv_server *s, bool held);

/* Reads the certificate and the users again; if one is faulty, that one stays as it was. A user
 * whose line has changed or gone is disconnected. */
int kv_server_reload(struct kv_server *s, char *errmsg, size_t cap);

/* Writes the metrics of the certificate and the users file, and returns their length. @s may be
 * NULL. */
size_t kv_server_metrics(const struct kv_server *s, char *buf, size_t cap);

/* Stops accepting and reading. Requests that have begun are still answered. */
void kv_server_stop(struct kv_server *s);

/* Gives the last replies half a second to leave, then closes every connection and frees the server.
 * Call it after kv_server_stop(), once the backend has closed. @cb runs at the end. */
void kv_server_close(struct kv_server *s, void (*cb)(void *user), void *user);

#endif
