/* SPDX-License-Identifier: Apache-2.0 */
/* The supervisor's loop. A node that dies is started again at once, by whatever it died, unless a
 * script keeps it down. Nothing else is ever done for it. */
#include "supervisor.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "reply.h"

#define PATIENCE_MS 10000u
#define BASELINE_MS 5000u /* it may be beyond repair; that need not take long to say */
#define MEASURE_NS  5000000u
#define IDLE_NS     1000000u

uint64_t cv_in_ms(unsigned ms)
{
    return cv_now() + ms * 1000000ull;
}

unsigned cv_patience_ms(const struct cv_session *s)
{
    unsigned least = s->t->guarded ? PATIENCE_MS : BASELINE_MS,
             elections = 10 * s->cluster->election_ms;
    return elections > least ? elections : least;
}

/* Is this death part of the plan? In a baseline nothing protects the victim. */
static bool meant(struct cv_session *s, unsigned node)
{
    if (s->may_die[node - 1] == 0) {
        return !s->t->guarded && node == s->t->victim;
    }
    s->may_die[node - 1]--;
    return true;
}

void cv_reap(struct cv_session *s)
{
    unsigned node;
    int status;
    while (cv_cluster_reap(s->cluster, &node, &status)) {
        if (!meant(s, node) && s->t->died_wrongly++ == 0) {
            snprintf(s->t->death, sizeof s->t->death, "node %u died unasked: %s %d", node,
                     WIFEXITED(status) ? "exit status" : "signal",
                     WIFEXITED(status) ? WEXITSTATUS(status) : WTERMSIG(status));
        }
        if (node == s->t->victim && s->t->inject_ns != 0 && s->t->victim_down_ns == 0) {
            s->t->victim_down_ns = cv_now();
        }
        s->given_up |= !s->kept_down[node - 1] && cv_cluster_start(s->cluster, node) != 0;
    }
}

/* The longer it takes, the more there is to look through. */
static void measure(struct cv_session *s)
{
    uint64_t now = cv_now(), since = now - s->measured;
    if (s->t->inject_ns != 0 && since >= MEASURE_NS && since >= (now - s->t->inject_ns) / 20) {
        s->measured = now;
        cv_measure(s->t, &s->times);
    }
}

bool cv_turn(struct cv_session *s, uint64_t deadline)
{
    s->error = cv_interrupted ? CV_INTERRUPTED : s->error;
    if (s->error != 0 || cv_now() >= deadline) {
        return false;
    }
    struct pollfd p[CV_MAX_CLIENTS];
    size_t n = cv_load_turn(s->load, p);
    cv_reap(s);
    cv_cluster_trace(s->cluster, s->t->ev);
    measure(s);
    uint64_t now = cv_now(), due = cv_load_due(s->load);
    due = due < now + IDLE_NS ? due : now + IDLE_NS;
    struct timespec ts = {.tv_nsec = due > now ? (long)(due - now) : 0};
    sigset_t none;
    sigemptyset(&none);
    ppoll(p, (nfds_t)n, &ts, &none);
    return true;
}

bool cv_await_acks(struct cv_session *s, unsigned n)
{
    uint64_t goal = cv_load_acked(s->load) + n;
    CV_AWAIT(s, cv_load_acked(s->load) >= goal, cv_patience_ms(s));
    return cv_load_acked(s->load) >= goal;
}

void cv_arm(struct cv_session *s, unsigned id, const char *site, const char *program)
{
    char refusal[400];
    int fd = cv_cluster_arm(s->cluster, id, site, program), rv = 0;
    if (fd < 0) {
        return;
    }
    CV_AWAIT(s, (rv = cv_cluster_armed(fd, refusal, sizeof refusal)) != -EAGAIN, PATIENCE_MS);
    close(fd);
    if (rv == -EINVAL) {
        fprintf(stderr, "rguard-converge: failpoint: %s\n", refusal);
        s->error = -1;
    }
}
