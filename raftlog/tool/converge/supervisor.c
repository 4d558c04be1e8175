/* SPDX-License-Identifier: Apache-2.0 */
/* The supervisor's loop. A node that exits is restarted at once, whatever the cause, unless a
 * script keeps it down. The supervisor does nothing else to help a node recover. */
#include "supervisor.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <sys/param.h>
#include <sys/wait.h>
#include <unistd.h>

#include "reply.h"

#define RECOVERY_MS 10000u
/* A baseline may never recover, so the supervisor gives up on it sooner. */
#define BASELINE_MS 5000u
/* One wait is extended by at most so many ms of loads. */
#define MOST_LOAD_MS 600000u
#define MEASURE_NS   5000000u
#define SAMPLE_NS    10000000u
#define IDLE_NS      1000000u

uint64_t cv_in_ms(unsigned ms)
{
    return cv_now() + ms * 1000000ull;
}

unsigned cv_recovery_timeout_ms(const struct cv_supervisor *s)
{
    unsigned least = s->t->guarded ? RECOVERY_MS : BASELINE_MS,
             elections = 10 * s->cluster->election_ms;
    return (elections > least ? elections : least) + cv_extra_ms(s->cluster);
}

bool cv_keeps_crashing(const struct cv_supervisor *s)
{
    return cv_hits_all(s->fault) && s->exits > (s->t->guarded ? CV_TRIES : 1) * s->t->nodes;
}

/* Returns true if the fault calls for this exit of @node. A baseline's victim has no protection,
 * and may always exit. */
static bool exit_expected(struct cv_supervisor *s, unsigned node)
{
    if (s->may_die[node - 1] == 0) {
        return !s->t->guarded && node == s->t->victim;
    }
    s->may_die[node - 1]--;
    return true;
}

void cv_reap(struct cv_supervisor *s)
{
    unsigned node;
    int status;
    while (cv_cluster_reap(s->cluster, &node, &status)) {
        s->t->last_exit_ns = cv_now();
        if (s->exits++ == 0 && s->t->older_block && !s->t->guarded) {
            s->t->victim = node; /* A baseline finds the damage only by a crash. */
        }
        if (!exit_expected(s, node) && s->t->died_wrongly++ == 0) {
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

/* Updates s->times. It does so less often as the run gets longer, because each update scans all
 * records. */
static void measure(struct cv_supervisor *s)
{
    uint64_t now = cv_now(), since = now - s->measured;
    if (s->t->inject_ns != 0 && since >= MEASURE_NS && since >= (now - s->t->inject_ns) / 20) {
        s->measured = now;
        cv_measure(s->t, &s->times);
    }
}

static void sample_waits(struct cv_supervisor *s)
{
    struct cv_cluster *c = s->cluster;
    if (cv_now() - s->sampled >= SAMPLE_NS) {
        s->sampled = cv_now();
        for (struct cv_node *node = c->nodes; node < c->nodes + c->n; node++) {
            cv_stalls_sample(&c->stalls, node->pid, &node->waited_ns);
        }
    }
}

static void time_loads(struct cv_supervisor *s)
{
    const struct cv_cluster *c = s->cluster;
    const uint64_t now = cv_now();
    bool loads = false;
    for (const struct cv_node *node = c->nodes; node < c->nodes + c->n; node++) {
        loads = loads || (node->pid != 0 && node->loads);
    }
    s->loading_ns += loads && s->stepped != 0 ? now - s->stepped : 0;
    s->stepped = now;
}

bool cv_step(struct cv_supervisor *s, uint64_t deadline)
{
    s->error = cv_interrupted ? CV_INTERRUPTED : s->error;
    if (s->error != 0 || cv_now() >= deadline) {
        return false;
    }
    struct pollfd p[CV_MAX_CLIENTS];
    size_t n = cv_load_step(s->load, p);
    cv_reap(s);
    cv_cluster_trace(s->cluster, s->t->ev);
    time_loads(s);
    measure(s);
    sample_waits(s);
    uint64_t now = cv_now(), due = cv_load_due(s->load);
    due = due < now + IDLE_NS ? due : now + IDLE_NS;
    struct timespec ts = {.tv_nsec = due > now ? (long)(due - now) : 0};
    sigset_t none;
    sigemptyset(&none);
    ppoll(p, (nfds_t)n, &ts, &none);
    return true;
}

bool cv_step_patiently(struct cv_supervisor *s, const struct cv_wait *w, unsigned ms)
{
    const uint64_t load_ms = MIN((s->loading_ns - w->loading_ns) / 1000000, MOST_LOAD_MS);
    const bool goes_on = cv_step(s, w->began + (ms + load_ms) * 1000000);
    if (!goes_on && s->error == 0 && s->passed_ms == 0) {
        s->passed_ms = ms;
        s->passed_load_ms = (unsigned)load_ms;
    }
    return goes_on;
}

bool cv_await_acks(struct cv_supervisor *s, unsigned n)
{
    uint64_t goal = cv_load_acked(s->load) + n;
    CV_AWAIT_NODES(s, cv_load_acked(s->load) >= goal,
                   cv_recovery_timeout_ms(s) + cv_pace_extra_ms(s->cluster->options, n));
    return cv_load_acked(s->load) >= goal;
}

void cv_arm(struct cv_supervisor *s, unsigned id, const char *site, const char *program)
{
    char refusal[400];
    int fd = cv_cluster_arm(s->cluster, id, site, program), rv = 0;
    if (fd < 0) {
        return;
    }
    CV_AWAIT(s, (rv = cv_cluster_armed(fd, refusal, sizeof refusal)) != -EAGAIN, RECOVERY_MS);
    close(fd);
    if (rv == -EINVAL) {
        fprintf(stderr, "rguard-converge: failpoint: %s\n", refusal);
        s->error = -1;
    }
}
