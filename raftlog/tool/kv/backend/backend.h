/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_BACKEND_H
#define KV_BACKEND_H

#include "raftlog/tool/kv/data/store.h"

#include <raftguard/raftlog.h>
#include <uv.h>

/* The interface between the server and what replicates the engine. That is a raftguard replica
 * (guarded.c) or, as a baseline for measurements, stock libraft with raft_uv (bare.c). */

struct kv_backend;

/* The options of a backend. Most are passed on to struct rguard_replica_options, which describes
 * them. */
struct kv_backend_options
{
    uv_loop_t *loop;
    const struct kv_store *store;
    const char *dir;
    uint64_t id;
    const char *address;     /* The peers reach this node at this "host:port". */
    const char *announce;    /* Other nodes redirect clients to this "host:port". */
    const char *bind, *join; /* These two and the four files below may be NULL. */
    const char *key_file, *cert, *cert_key, *ca;
    /* This is called when the node is removed from the cluster. If it is NULL, the node waits to be
     * added again. */
    void (*removed)(void *user);
    void (*event)(void *user, const char *json); /* This may be NULL. */
    void *user;
    const struct rguard_peer *peers;
    size_t n_peers;
    unsigned election_ms, heartbeat_ms, stall_ms;
    unsigned snapshot_threshold, digest_every; /* 0 selects the default. */
    unsigned image_every;                      /* 0 means no images. */
    int64_t priority;
    unsigned listen_ms; /* An empty node waits this long for a cluster before it bootstraps one. */
    int founding;       /* This says whether the node may bootstrap a cluster: RGUARD_FOUNDING_*. */
    int on_repeat;      /* This is an enum rguard_on_repeat. */
    /* These stand for --handover timeout, --repair off, --torn-tail wait and --watch off. */
    bool no_notice, no_repair, torn_waits, unwatched;
    bool unguarded; /* If true, there are no windows, scrubs, images or digest comparisons. */
};

struct kv_backend_info
{
    int role; /* This is an enum rguard_role. */
    uint64_t term, last_index, commit_index, applied_index, leader_id;
    /* This is the leader's address for clients, or NULL if it is not known. */
    const char *leader_announce;
    /* These three are as in struct rguard_replica_info. */
    uint64_t blocked_index, rejected, reloads;
    const char *state; /* This is rguard_replica_info.state. The bare backend leaves it NULL. */
};

/* The functions of a backend. close, propose and read have the results and rules of
 * rguard_replica_close(), rguard_propose() and rguard_read_barrier(). */
struct kv_backend_ops
{
    const char *name;
    /* Opens and starts the backend. On failure nothing is left open, and @errmsg explains. */
    int (*open)(const struct kv_backend_options *options, struct kv_backend **out, char *errmsg,
                size_t cap);
    void (*close)(struct kv_backend *b, void (*cb)(void *user), void *user);
    int (*propose)(struct kv_backend *b, const void *cmd, size_t len, rguard_propose_cb cb,
                   void *user);
    int (*read)(struct kv_backend *b, rguard_read_cb cb, void *user);
    /* This is rguard_follower_read_barrier(). The bare backend leaves it NULL. */
    int (*follower_read)(struct kv_backend *b, rguard_read_cb cb, void *user);
    /* Runs @body, which reads the engine's state, as rguard_replica_read() does. */
    int (*read_window)(struct kv_backend *b, int (*body)(void *user), void *user);
    void (*info)(struct kv_backend *b, struct kv_backend_info *info);
    /* Writes the backend's own counters for INFO, as lines of "name:value\r\n". */
    void (*counters)(struct kv_backend *b, char *buf, size_t cap);
    /* These three are rguard_members(), rguard_members_change() and rguard_replica_reload_keys().
     * The bare backend leaves them NULL. */
    int (*members)(struct kv_backend *b, rguard_member_cb each, void *user);
    int (*change)(struct kv_backend *b, const struct rguard_change *change, rguard_change_cb cb,
                  void *user, char *errmsg, size_t cap);
    int (*reload_keys)(struct kv_backend *b, char *errmsg, size_t cap);
    /* These three are rguard_members_change_cause(), rguard_replica_time_ms() and rguard__cluster_time_ms().
     * The bare backend leaves them NULL. */
    const char *(*change_cause)(struct kv_backend *b);
    int64_t (*time_ms)(struct kv_backend *b);
    int64_t (*cluster_time_ms)(struct kv_backend *b, int64_t floor_ms);
    /* These two are rguard_register_client() and rguard_propose_once(). The bare backend leaves
     * them NULL. */
    int (*register_client)(struct kv_backend *b, rguard_propose_cb cb, void *user);
    int (*propose_once)(struct kv_backend *b, const struct rguard_once *once, const void *cmd,
                        size_t len, rguard_propose_cb cb, void *user);
};

extern const struct kv_backend_ops kv_backend_bare, kv_backend_guarded;

#endif
