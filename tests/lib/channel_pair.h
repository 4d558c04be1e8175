/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_CHANNEL_PAIR_H
#define RGUARD_TEST_CHANNEL_PAIR_H

/* This header provides the two nodes of channel_world.h unopened, so that a test can choose their
 * keys and addresses. Tests run in a folder with the keys "red" and "blue" and the files that
 * credentials.sh makes. */
#include "channel_world.h"
#include "sh.h"

#include "raftlog/net/transport.h"

#include <sys/stat.h>

#define AWAIT_TIMEOUT_NS      UINT64_C(20000000000)
#define LARGE_FRAME           (4u << 20)
#define KEY(file)             ((struct rguard_tls_files){.key = (file)})
#define CERT(file, authority) ((struct rguard_tls_files){NULL, (file), "node.key", (authority)})
#define PLAIN                 KEY(NULL)

#define AWAIT(w, condition)                                                                    \
    for (uint64_t end_ = uv_hrtime() + AWAIT_TIMEOUT_NS; !(condition); step(w)) {              \
        if (uv_hrtime() > end_) {                                                              \
            fail_msg("never: %s\nnode 1:\n%snode 2:\n%s", #condition, (w)->a.log, (w)->b.log); \
        }                                                                                      \
    }

static char folder[256];

static inline void step(struct world *w)
{
    uv_run(&w->loop, UV_RUN_NOWAIT);
    usleep(20);
}

static inline int make_credentials(void **state)
{
    (void)state;
    signal(SIGPIPE, SIG_IGN);
    umask(077);
    sh_make_dir(folder, sizeof folder);
    sh_exited(sh_run("sh tests/lib/credentials.sh %s", folder), 0);
    return chdir(folder) || rguard_keygen("red", NULL, 0) || rguard_keygen("blue", NULL, 0);
}

static inline int remove_credentials(void **state)
{
    (void)state;
    return sh_remove_dir(folder);
}

static inline int setup_pair(void **state)
{
    struct world *w = *state = calloc(1, sizeof *w);
    w->a = (struct node){.w = w, .id = 1};
    w->b = (struct node){.w = w, .id = 2};
    return uv_loop_init(&w->loop);
}

static inline void stop(struct node *n)
{
    close_node(n);
    AWAIT(n->w, n->c == NULL || n->closed)
}

/* Restarts the node on a free port of @host, without peers. */
static inline void start_at(struct node *n, const char *host, struct rguard_tls_files tls)
{
    int rv;
    stop(n);
    *n = (struct node){.w = n->w, .id = n->id, .more = n->more};
    n->more.tls = tls;
    do {
        snprintf(n->address, sizeof n->address, "%s:%u", host, free_port());
        rv = open_node(n, n->address, NONCE(n->id), LARGE_FRAME);
    } while (rv == -EADDRINUSE);
    assert_int_equal(rv, 0);
    n->c->ops->start(n->c);
}

static inline void start_both(struct world *w, struct rguard_tls_files a, struct rguard_tls_files b)
{
    stop(&w->b);
    start_at(&w->a, "127.0.0.1", a);
    start_at(&w->b, "127.0.0.1", b);
}

/* Adds the peer @id at @address, which the node then dials. */
static inline void call(struct node *n, uint64_t id, const char *address)
{
    assert_int_equal(n->c->ops->peer(n->c, id, address), 0);
}

/* Makes each of the two nodes a peer of the other. */
static inline void introduce(struct world *w)
{
    call(&w->a, 2, w->b.address);
    call(&w->b, 1, w->a.address);
}

static inline void connect_both(struct world *w, struct rguard_tls_files a,
                                struct rguard_tls_files b)
{
    start_both(w, a, b);
    introduce(w);
    AWAIT(w, both_connected(w))
}

/* Returns how many bad frames the node has counted. */
static inline uint64_t counted(const struct node *n)
{
    return n->c->ops->bad_frames(n->c);
}

/* Returns how often the node has logged @words. */
static inline unsigned said(const struct node *n, const char *words)
{
    unsigned times = 0;
    for (const char *at = n->log; (at = strstr(at, words)) != NULL; at++) {
        times++;
    }
    return times;
}

#endif
