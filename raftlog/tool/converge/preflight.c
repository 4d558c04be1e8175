/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the program of --node before it is measured. One cluster of it is asked for everything
 * that the runs rely on. A wrong answer is named here, because later it would look like a lost
 * write or a slow recovery. */
#include <errno.h>
#include <poll.h>
#include <raftguard/raftlog.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cluster.h"
#include "reply.h"

#define ANSWER_NS 5000000000u

static const struct question
{
    const char *words, *request[4], *expected;
} questions[] = {
    {"GET of a missing key", {"GET", "x"}, "$-1\r\n"},
    {"SET k v", {"SET", "k", "v"}, "+OK\r\n"},
    {"GET k", {"GET", "k"}, "$1\r\nv\r\n"},
};

static void quote(const char *bytes, size_t len)
{
    fputc('\'', stderr);
    for (size_t i = 0; i < len && i < 100; i++) {
        if (bytes[i] == '\r' || bytes[i] == '\n') {
            fputs(bytes[i] == '\r' ? "\\r" : "\\n", stderr);
        } else {
            fputc(bytes[i] >= ' ' && bytes[i] <= '~' ? bytes[i] : '?', stderr);
        }
    }
    fputc('\'', stderr);
}

/* Sends one request and compares the answer. Returns 0, -1 after a message, or -EAGAIN if the node
 * answered with an error, as it does when it has just lost leadership. */
static int ask_once(unsigned port, const struct question *q, uint64_t deadline)
{
    struct cv_conn conn;
    struct resp_reply r = {0};
    int rv = cv_conn_open(&conn, port);
    rv = rv == 0 ? cv_conn_ask(&conn, q->request) : rv;
    rv = rv == 0 ? cv_conn_reply(&conn, cv_now() + ANSWER_NS, &r) : rv;
    if (rv == 0 && r.type == '-' && cv_now() < deadline) {
        rv = -EAGAIN;
    } else if (conn.len != strlen(q->expected) || memcmp(conn.buf, q->expected, conn.len) != 0) {
        fprintf(stderr, "rguard-converge: --node: the leader answers %s with ", q->words);
        quote(conn.buf, conn.len);
        fputs(" instead of ", stderr);
        quote(q->expected, strlen(q->expected));
        fputc('\n', stderr);
        rv = -1;
    }
    cv_conn_close(&conn);
    return rv;
}

static int ask(struct cv_cluster *c, const struct question *q)
{
    for (uint64_t deadline = cv_now() + ANSWER_NS, term;; poll(NULL, 0, 10)) {
        unsigned leader;
        int rv = cv_cluster_ready(c, &leader, &term);
        rv = rv == 0 ? ask_once(c->nodes[leader - 1].port, q, deadline) : rv;
        if (rv != -EAGAIN) {
            return rv;
        }
    }
}

static int check_trace(struct cv_cluster *c, struct cv_own *own)
{
    struct cv_events ev[CV_MAX_NODES] = {0};
    struct cv_status s;
    bool traced = false, digested = false;
    cv_cluster_trace(c, ev);
    own->lacks_snapshots = cv_lacks_snapshots(&ev[0]);
    /* The test library runs the author's check on every replica, which can stand in for a digest. */
    const bool is_checked =
        cv_lacks_digest(&c->node_options) && cv_cluster_status(c, 1, &s) == 0 && s.table_bytes != 0;
    for (unsigned n = 0; n < c->n; n++) {
        for (size_t i = 0; i < ev[n].n; i++) {
            traced = true;
            digested |= ev[n].v[i].event == RGUARD_TRACE_APPLIED && ev[n].v[i].a != 0;
        }
        cv_events_free(&ev[n]);
    }
    if (!digested && !is_checked) {
        fprintf(stderr, "rguard-converge: --node: %s\n",
                traced ? "a SET left no digest in the trace: the engine needs digest()"
                       : "its trace is empty: pass the value of --trace to rguard_trace_open()");
    }
    return digested || is_checked ? 0 : -1;
}

/* Returns 1 if the node's failpoint accepts the fault's program, 0 if not, or -1 after a message.
 * The program is restricted to a node id that does not exist, so it never fires. */
static int has_site(const struct cv_cluster *c, const struct cv_fault *f)
{
    char text[400];
    snprintf(text, sizeof text, "%s[node=99]", f->program);
    struct pollfd p = {.fd = cv_cluster_arm(c, 1, f->failpoint, text), .events = POLLIN};
    if (p.fd < 0) {
        fputs(
            "rguard-converge: --node: no failpoint socket: call rguard_fp_init_from_env(), in a "
            "build with failpoints\n",
            stderr);
        return -1;
    }
    int rv = -EAGAIN;
    while (rv == -EAGAIN && poll(&p, 1, ANSWER_NS / 1000000) > 0) {
        rv = cv_cluster_armed(p.fd, text, sizeof text);
    }
    close(p.fd);
    return rv == 0;
}

/* Returns true if a node of the test library, with the guard @guard, cannot have the fault. Its
 * failpoint kv/stray takes any text, but commits only the errors that the heap can have too. Only
 * the guarded heap is searched for the overrun of an older block. */
static bool library_lacks(const char *guard, const struct cv_fault *f)
{
    if (f->older_block) {
        return guard[0] != '\0' && strcmp(guard, "heap") != 0;
    }
    return guard[0] != '\0' && !cv_heap_can_have(f) &&
           (strcmp(guard, "heap") == 0 || strcmp(f->failpoint, "kv/stray") == 0);
}

static int check_sites(struct cv_cluster *c, struct cv_own *own)
{
    const struct cv_options *o = c->options;
    struct cv_status s;
    if (cv_cluster_status(c, 1, &s) != 0) {
        fputs("rguard-converge: --node: node 1 has stopped answering INFO\n", stderr);
        return -1;
    }
    own->on_heap = strcmp(s.guard, "heap") == 0;
    for (size_t i = 0; i < o->n_faults; i++) {
        const struct cv_fault *f = o->faults[i];
        int takes = f->failpoint != NULL ? has_site(c, f) : 1;
        if (takes == 0) {
            fprintf(stderr,
                    "rguard-converge: --node: no %s: it has no failpoint %s that takes %s\n",
                    f->name, f->failpoint, f->program);
        } else if (takes == 1 && library_lacks(s.guard, f)) {
            fprintf(stderr, "rguard-converge: --node: no %s: %s\n", f->name,
                    f->older_block ? "it is for an engine on raftguard-heap, without arenas"
                                   : "the test library cannot inject it here");
            takes = 0;
        } else if (takes == 1 && own->lacks_snapshots &&
                   (f->takes_snapshot || (f->needs & CV_NEEDS_SNAPSHOTS) != 0)) {
            fprintf(stderr, "rguard-converge: --node: no %s: the engine has no snapshots\n",
                    f->name);
            takes = 0;
        }
        if (takes < 0 || (takes == 0 && !o->all_faults)) {
            return -1;
        }
        own->lacks[i] = takes == 0;
    }
    return 0;
}

/* Returns the number after @name in @said, or else @otherwise. */
static unsigned said_number(const struct cv_node_options *said, const char *name,
                            unsigned otherwise)
{
    const char *at = strstr(said->text, name);
    return at != NULL ? (unsigned)strtoul(at + strlen(name), NULL, 10) : otherwise;
}

/* Returns true if node 1 takes clients, but gives them no text for INFO, as a production build. */
static bool serves_own_clients(const struct cv_cluster *c)
{
    char info[8];
    const int rv = cv_info(c->nodes[0].port, 1000, info, sizeof info);
    return rv != 0 && rv != -ECONNREFUSED;
}

/* Starts a cluster without the state of --state, and reads what it says about its options. */
static int open_cluster(struct cv_cluster *c, const struct cv_options *unfilled)
{
    struct cv_events ev = {0};
    unsigned leader;
    uint64_t term;
    int rv = cv_cluster_open(c, unfilled, CV_RAFTGUARD, CV_OWN, 0, NULL);
    if (rv == 0 && (rv = cv_cluster_ready(c, &leader, &term)) == -1 && serves_own_clients(c)) {
        fputs(
            "rguard-converge: --node: it does not answer INFO as a test node does: link the "
            "program with raftguard-test-node\n",
            stderr);
    }
    if (rv == 0) {
        struct cv_ring unread = c->nodes[0].ring;
        cv_ring_read(&unread, &ev);
        c->node_options = cv_node_options(&ev);
    }
    cv_events_free(&ev);
    return rv;
}

/* Returns true if the program is tested with its own timeouts, as every service is. */
static bool ships_timeouts(const struct cv_node_options *said)
{
    return said_number(said, "service=", 0) != 0;
}

/* Adapts the load and the timeouts to the program. It may also overrule the flags with timeouts of
 * its own, by which the runs must then wait, and which the reports must give. */
static void adapt(struct cv_cluster *c, struct cv_options *o)
{
    struct cv_text line = {0};
    o->election_ms = said_number(&c->node_options, "election_ms=", c->election_ms);
    o->heartbeat_ms = said_number(&c->node_options, "heartbeat_ms=", c->heartbeat_ms);
    if (o->timeouts == CV_TIMEOUTS_CHOSEN && o->election_ms != c->election_ms) {
        o->timeouts = CV_TIMEOUTS_GIVEN;
    }
    cv_capacity_measure(c, o);
    cv_pace_choose(o);
    cv_options_replay(o);
    cv_say_pace(o, &line);
    fputs(line.data, stderr);
    cv_text_free(&line);
}

int cv_preflight(struct cv_options *o, struct cv_own *own)
{
    struct cv_cluster c;
    struct cv_options unfilled = *o;
    unfilled.state_bytes = 0;
    int rv = open_cluster(&c, &unfilled);
    if (rv == 0 && o->timeouts == CV_TIMEOUTS_CHOSEN && ships_timeouts(&c.node_options)) {
        cv_cluster_close(&c, false);
        o->timeouts = unfilled.timeouts = CV_TIMEOUTS_SHIPPED;
        rv = open_cluster(&c, &unfilled);
    }
    for (size_t i = 0; rv == 0 && i < sizeof questions / sizeof *questions; i++) {
        rv = ask(&c, &questions[i]);
    }
    rv = rv == 0 ? check_trace(&c, own) : rv;
    rv = rv == 0 ? check_sites(&c, own) : rv;
    if (rv == 0 && o->state != NULL && own->lacks_snapshots) {
        fputs("rguard-converge: --state: the engine has no snapshots to start from\n", stderr);
        rv = -1;
    }
    if (rv == 0) {
        adapt(&c, o);
    }
    cv_cluster_close(&c, false);
    if (rv < 0) {
        fputs("rguard-converge: docs/testing/measuring-recovery.md says what a node must do\n",
              stderr);
    }
    return rv;
}
