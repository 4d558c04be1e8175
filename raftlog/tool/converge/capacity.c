/* SPDX-License-Identifier: Apache-2.0 */
/* Measures what the engine of --node carries, for pace.c. Nothing is judged here: a node that fails
 * now fails in a run too, which says how. */
#include <errno.h>
#include <poll.h>
#include <sys/param.h>

#include "cluster.h"
#include "reply.h"

/* A measurement sends this many requests at once. */
#define BURST 16u
/* Each of the two measurements ends after this time at the latest. */
#define LIMIT_NS 5000000000u
/* Reads are measured up to this many times, until they turn out to be fast. */
#define READ_ROUNDS 6u
#define FAST_US     100u

/* Returns the id of a node that leads, or 0 if none does before @deadline. */
static unsigned find_leader(const struct cv_cluster *c, uint64_t deadline)
{
    for (unsigned n = 0; cv_now() < deadline && !cv_interrupted; n++) {
        struct cv_status s;
        if (cv_cluster_status(c, n % c->n + 1, &s) == 0 && s.leads) {
            return n % c->n + 1;
        }
        poll(NULL, 0, n < c->n ? 0 : 5);
    }
    return 0;
}

/* Sends @request BURST times to node @id in one piece. Returns how many answers were no errors. */
static unsigned send_burst(const struct cv_cluster *c, unsigned id, const char *const *request,
                           uint64_t deadline)
{
    struct resp_out all = {0};
    struct cv_conn conn;
    struct resp_reply r;
    unsigned served = 0;
    for (unsigned i = 0; i < BURST; i++) {
        resp_command(&all, request);
    }
    int rv = cv_conn_open(&conn, c->nodes[id - 1].port);
    rv = rv != 0 ? rv : all.failed ? -ENOMEM : cv_conn_send(&conn, all.data, all.len);
    for (unsigned i = 0; i < BURST && rv == 0; i++) {
        rv = cv_conn_reply(&conn, deadline, &r);
        served += rv == 0 && r.type != '-';
    }
    cv_conn_close(&conn);
    resp_out_free(&all);
    return served;
}

/* A busy machine can only make reads look slower, so the best round counts. */
static unsigned measure_reads(const struct cv_cluster *c)
{
    const uint64_t deadline = cv_now() + LIMIT_NS;
    uint64_t best_us = UINT64_MAX;
    for (unsigned round = 0, id;
         round < READ_ROUNDS && best_us > FAST_US && (id = find_leader(c, deadline)) != 0;
         round++) {
        const uint64_t began = cv_now();
        const unsigned served = send_burst(c, id, (const char *[]){"GET", "k", NULL}, deadline);
        const uint64_t us = (cv_now() - began) / 1000;
        best_us = served != 0 ? MIN(best_us, us / served) : best_us;
    }
    return best_us != UINT64_MAX ? (unsigned)best_us : 0;
}

/* Returns the median time between two applies of a burst in the leader's trace. That has neither the
 * wait for the disk nor that for the peers, which all writes of a burst share. */
static unsigned measure_writes(struct cv_cluster *c)
{
    const uint64_t deadline = cv_now() + LIMIT_NS;
    struct cv_samples gaps_us = {0};
    for (unsigned id; gaps_us.n < BURST / 2 && (id = find_leader(c, deadline)) != 0;) {
        struct cv_events ev = {0};
        const uint64_t began = cv_now();
        (void)send_burst(c, id, (const char *[]){"SET", "k", "v", NULL}, deadline);
        cv_ring_read(&c->nodes[id - 1].ring, &ev);
        for (uint64_t i = 0, last = 0; i < ev.n; i++) {
            if (ev.v[i].event == RGUARD_TRACE_APPLIED && ev.v[i].ns > began) {
                if (last != 0) {
                    cv_samples_add(&gaps_us, (double)(ev.v[i].ns - last) / 1000);
                }
                last = ev.v[i].ns;
            }
        }
        cv_events_free(&ev);
    }
    const unsigned us = gaps_us.n != 0 ? (unsigned)cv_summarise(&gaps_us).p50 : 0;
    cv_samples_free(&gaps_us);
    return us;
}

void cv_capacity_measure(struct cv_cluster *c, struct cv_options *o)
{
    o->read_us = measure_reads(c);
    o->write_us = measure_writes(c);
    const uint64_t deadline = cv_now() + LIMIT_NS;
    const unsigned leader = find_leader(c, deadline);
    struct cv_status s;
    /* A node that has just become the leader would take the writes too. */
    o->followers_forward =
        leader != 0 &&
        send_burst(c, leader % c->n + 1, (const char *[]){"SET", "k", "v", NULL}, deadline) != 0 &&
        cv_cluster_status(c, leader, &s) == 0 && s.leads;
}
