/* SPDX-License-Identifier: Apache-2.0 */
/* Measures what the engine of --node carries, for pace.c. Nothing is judged here: a node that fails
 * now fails in a run too, which says how. */
#include <errno.h>
#include <poll.h>
#include <sys/param.h>

#include "cluster.h"
#include "reply.h"

/* The first burst of a measurement has so many requests, and none has more than the second number. */
#define FIRST_BURST   16u
#define LARGEST_BURST 1024u
/* The next burst is four times as large, unless this one has taken so long. */
#define LONG_US 200000u
/* A measurement ends when so many bursts could not grow, or when a request takes at most FAST_US, or
 * after LIMIT_NS. */
#define FULL_BURSTS 4u
#define FAST_US     60u
#define LIMIT_NS    5000000000u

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

/* Sends @request @n times to node @id in one piece. Returns how many answers were no errors. */
static unsigned send_burst(const struct cv_cluster *c, unsigned id, const char *const *request,
                           unsigned n, uint64_t deadline)
{
    struct resp_out all = {0};
    struct cv_conn conn;
    struct resp_reply r;
    unsigned served = 0;
    for (unsigned i = 0; i < n; i++) {
        resp_command(&all, request);
    }
    int rv = cv_conn_open(&conn, c->nodes[id - 1].port);
    rv = rv != 0 ? rv : all.failed ? -ENOMEM : cv_conn_send(&conn, all.data, all.len);
    for (unsigned i = 0; i < n && rv == 0; i++) {
        rv = cv_conn_reply(&conn, deadline, &r);
        served += rv == 0 && r.type != '-';
    }
    cv_conn_close(&conn);
    resp_out_free(&all);
    return served;
}

/* Returns the microseconds that @request takes, or 0 if no node leads. Large bursts share the waits
 * for the disk and the peers, and include what an engine leaves to commit(). One fast burst settles
 * it. Otherwise the mean of the largest ones counts, because a busy machine favours a short effort. */
static unsigned measure(const struct cv_cluster *c, const char *const *request)
{
    const uint64_t deadline = cv_now() + LIMIT_NS;
    uint64_t each_us = 0, full_us = 0, full_served = 0;
    for (unsigned n = FIRST_BURST, full = 0, id;
         full < FULL_BURSTS && (id = find_leader(c, deadline)) != 0;) {
        const uint64_t began = cv_now();
        const unsigned served = send_burst(c, id, request, n, deadline);
        const uint64_t us = (cv_now() - began) / 1000;
        if (served == 0) { /* The burst may have been so slow that the leader has handed over. */
            each_us = MAX(each_us, us / n);
            n = MAX(n / 4, 1);
            poll(NULL, 0, 10);
        } else if (us / served <= FAST_US) {
            return (unsigned)(us / served);
        } else if (served == n && us < LONG_US && n < LARGEST_BURST) {
            each_us = us / served;
            n *= 4;
        } else {
            full++;
            full_us += us;
            full_served += served;
        }
    }
    return (unsigned)(full_served != 0 ? full_us / full_served : each_us);
}

void cv_capacity_measure(const struct cv_cluster *c, struct cv_options *o)
{
    static const char *const get[] = {"GET", "k", NULL}, *const set[] = {"SET", "k", "v", NULL};
    const uint64_t deadline = cv_now() + LIMIT_NS;
    const unsigned leader = find_leader(c, deadline);
    struct cv_status s;
    /* A node that has just become the leader would take the write too. */
    o->followers_forward = leader != 0 && send_burst(c, leader % c->n + 1, set, 1, deadline) != 0 &&
                           cv_cluster_status(c, leader, &s) == 0 && s.leads;
    o->read_us = measure(c, get);
    o->write_us = measure(c, set);
}
