/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_BACKEND_H
#define KV_BACKEND_H

#include "examples/kv/data/store.h"

#include <raftguard/raftlog.h>
#include <uv.h>

/* What replicates the engine: raftguard's replica (backend/guarded.c), or, to measure against,
 * stock libraft on its own raft_uv (backend/bare.c). The server knows only this. */

struct kv_backend;

struct kv_backend_options
{
    uv_loop_t *loop;
    const struct kv_store *store;
    const char *dir;
    uint64_t id;
    const char *address;     /* raft, "host:port" */
    const char *announce;    /* RESP, "host:port"; other nodes send clients there */
    const char *bind, *join; /* these and the files: NULL, or as in rguard_replica_options */
    const char *key_file, *cert, *cert_key, *ca;
    void (*removed)(void *user); /* NULL: it waits to be added again */
    void *user;
    const struct rguard_peer *peers;
    size_t n_peers;
    unsigned election_ms, heartbeat_ms, stall_ms;
    unsigned snapshot_threshold, digest_every; /* 0 = default */
    unsigned image_every;                      /* 0 = none */
    unsigned listen_ms; /* This and the next are as in rguard_replica_options. */
    int founding;
    bool no_notice, no_repair, torn_waits, unwatched;
    bool unguarded; /* no windows, scrub, images or comparisons */
};

struct kv_backend_info
{
    int role; /* enum rguard_role */
    uint64_t term, last_index, commit_index, applied_index, leader_id;
    const char *leader_announce; /* NULL: not known */
    bool upgraded;               /* no member runs release 0.1, or ever will again */
};

/* Results and rules are those of rguard_propose(), rguard_read_barrier() and
 * rguard_replica_close(). */
struct kv_backend_ops
{
    const char *name;
    /* Opens and starts. On failure nothing is left open and @errmsg explains. */
    int (*open)(const struct kv_backend_options *options, struct kv_backend **out, char *errmsg,
                size_t cap);
    void (*close)(struct kv_backend *b, void (*cb)(void *user), void *user);
    int (*propose)(struct kv_backend *b, const void *cmd, size_t len, rguard_propose_cb cb,
                   void *user);
    int (*read)(struct kv_backend *b, rguard_read_cb cb, void *user);
    /* Runs @body, which looks into the engine: see rguard_replica_read(). */
    int (*read_window)(struct kv_backend *b, int (*body)(void *user), void *user);
    void (*info)(struct kv_backend *b, struct kv_backend_info *info);
    /* Counters of its own for INFO, "name:value\r\n" each. */
    void (*counters)(struct kv_backend *b, char *buf, size_t cap);
    /* rguard_members(), rguard_members_change(), rguard_replica_reload_keys(); NULL if bare. */
    int (*members)(struct kv_backend *b, rguard_member_cb each, void *user);
    int (*change)(struct kv_backend *b, const struct rguard_change *change, rguard_change_cb cb,
                  void *user, char *errmsg, size_t cap);
    int (*reload_keys)(struct kv_backend *b, char *errmsg, size_t cap);
    /* rguard_register_client(), rguard_propose_once(); NULL if bare. */
    int (*register_client)(struct kv_backend *b, rguard_propose_cb cb, void *user);
    int (*propose_once)(struct kv_backend *b, const struct rguard_once *once, const void *cmd,
                        size_t len, rguard_propose_cb cb, void *user);
};

extern const struct kv_backend_ops kv_backend_bare, kv_backend_guarded;

#endif
