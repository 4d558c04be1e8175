/* SPDX-License-Identifier: Apache-2.0 */
/* The command line and the environment of a node. All of it runs between fork and exec. */
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster.h"

static char *words[48];
static size_t n_words;

/* Adds two words. */
__attribute__((format(printf, 2, 3))) static void flag(const char *name, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    words[n_words++] = strdup(name);
    if (vasprintf(&words[n_words++], fmt, ap) < 0) {
        _exit(127);
    }
    va_end(ap);
}

static void peers_flag(const struct cv_cluster *c, const char *name, const char *scheme)
{
    struct cv_text t = {0};
    for (unsigned i = 0; i < c->n; i++) {
        cv_text_add(&t, ",%u=%s127.0.0.1:%u", i + 1, scheme, c->nodes[i].raft_port);
    }
    flag(name, "%s", t.data + 1);
}

/* No ETCD_* of the user's may add an address or a directory. */
static void etcd_command(const struct cv_cluster *c, const struct cv_node *node)
{
    static char *only[] = {"ETCD_UNSUPPORTED_ARCH=arm64", NULL};
    environ = only;
    words[n_words++] = CV_ETCD_PATH;
    flag("--name", "%u", node->id);
    flag("--data-dir", "n%u", node->id);
    flag("--listen-client-urls", "http://127.0.0.1:%u", node->port);
    flag("--advertise-client-urls", "http://127.0.0.1:%u", node->port);
    flag("--listen-peer-urls", "http://127.0.0.1:%u", node->raft_port);
    flag("--initial-advertise-peer-urls", "http://127.0.0.1:%u", node->raft_port);
    peers_flag(c, "--initial-cluster", "http://");
    flag("--election-timeout", "%u", c->election_ms);
    flag("--heartbeat-interval", "%u", c->heartbeat_ms);
}

static void node_command(const struct cv_cluster *c, const struct cv_node *node, pid_t supervisor)
{
    const struct cv_options *o = c->options;
    if (c->engine == CV_OWN) {
        words[n_words++] = "/bin/sh";
        flag("-c", "exec %s \"$@\"", o->node);
        words[n_words++] = "sh";
    } else {
        words[n_words++] = strdup(o->kv);
        flag("--engine", "%s", cv_engine_name(c->engine));
    }
    flag("--id", "%u", node->id);
    flag("--listen", "127.0.0.1:%u", node->port);
    peers_flag(c, "--peers", "");
    flag("--dir", "%s/n%u", c->dir, node->id);
    flag("--election", "%u", c->election_ms);
    flag("--heartbeat", "%u", c->heartbeat_ms);
    flag("--trace", "/proc/%d/fd/%d", (int)supervisor, node->ring.fd);
    if (o->timeout_handover) {
        flag("--handover", "timeout");
    }
    if (c->needs & CV_NEEDS_RELAY) {
        flag("--bind", "127.0.0.1:%u", node->bind_port);
    }
    if (c->needs & CV_NEEDS_SNAPSHOTS) {
        flag("--snapshot-threshold", "300");
    } else if (c->needs & CV_NEEDS_AUDIT) {
        flag("--snapshot-threshold", "5000"); /* a start audits each entry behind the snapshot */
    }
    if (c->system == CV_LIBRAFT) {
        flag("--raft", "bare");
    } else if (o->key_file != NULL) {
        flag("--key-file", "%s", o->key_file);
    }
}

static void node_environment(const struct cv_cluster *c, const struct cv_node *node,
                             pid_t supervisor)
{
    char text[64]; /* the path of a socket has to be short */
    snprintf(text, sizeof text, "/proc/%d/fd/%d/n%u.fp", (int)supervisor, c->dir_fd, node->id);
    unlink(text);
    setenv("RGUARD_FAILPOINTS_SOCK", text, 1);
    snprintf(text, sizeof text, "%s%s%s", c->needs & CV_NEEDS_QUARANTINE ? "quarantine," : "",
             c->needs & CV_NEEDS_SEAL ? "seal," : "", c->needs & CV_NEEDS_AUDIT ? "audit" : "");
    setenv("RGUARD_KV_DETECT", text, 1);
    if (c->needs & CV_NEEDS_THREAD) {
        setenv("RGUARD_WAL_BACKEND", "thread", 1);
    }
    const char *armed = c->needs & CV_NEEDS_BALLAST ? "kv/ballast=return" : node->failpoints;
    if (armed[0] != '\0') {
        setenv("RGUARD_FAILPOINTS", armed, 1);
    }
}

void cv_become_node(const struct cv_cluster *c, unsigned id, pid_t supervisor)
{
    if (c->system == CV_ETCD) {
        etcd_command(c, &c->nodes[id - 1]);
    } else {
        node_command(c, &c->nodes[id - 1], supervisor);
        node_environment(c, &c->nodes[id - 1], supervisor);
    }
    execv(words[0], words);
    dprintf(2, "rguard-converge: %s: %s\n", words[0], strerror(errno));
}
