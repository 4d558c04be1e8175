/* SPDX-License-Identifier: Apache-2.0 */
/* How each kind of fault is carried out.
 *
 *     begin ........................ lift
 *       `-> writes are back            `-> all replicas are level
 *
 * Some faults last: a partition, a node that is kept down while its files are damaged. No replica
 * can be level before they are lifted. Scripts wait for events, except where the passing of election
 * timeouts is itself the fault, or what has to be seen. */
#include <raftguard/raftlog.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "relay.h"
#include "reply.h"
#include "session.h"

#define SOME_WRITES  20u
#define LADDER_MOVES 5u     /* of a rewind */
#define SCRUB_MS     20000u /* more than a pass over 1 GiB, at the default rate */

/* ---- steps ----------------------------------------------------------------------------------- */

static struct cv_node *node(const struct cv_session *s, unsigned id)
{
    return &s->cluster->nodes[id - 1];
}

static void begin(struct cv_session *s)
{
    cv_load_probe(s->load, s->t->victim);
    s->t->inject_ns = cv_now();
}

static void lift(struct cv_session *s)
{
    s->t->lifted_ns = cv_now();
    cv_measure(s->t, &s->times);
}

static void let_timeouts_pass(struct cv_session *s, unsigned n)
{
    CV_AWAIT(s, false, n * s->cluster->election_ms);
}

/* With some more, so that the victim has something to miss, and a read of it can be stale. */
static void await_writes(struct cv_session *s)
{
    CV_AWAIT(s, s->times.first_ack != 0, cv_patience_ms(s));
    if (s->times.first_ack != 0) {
        cv_await_acks(s, SOME_WRITES);
    }
}

/* Until another leads; where none has to, until every timer has run out once. */
static void endure(struct cv_session *s)
{
    if (!s->t->leader_fault) {
        let_timeouts_pass(s, 2);
    }
    await_writes(s);
}

static void send_signal(struct cv_session *s, unsigned id, int signo)
{
    s->missed |= node(s, id)->pid == 0 || kill(node(s, id)->pid, signo) != 0;
    s->may_die[id - 1] += signo == SIGKILL;
}

static void put_down(struct cv_session *s, unsigned id)
{
    s->kept_down[id - 1] = true;
    send_signal(s, id, SIGKILL);
    CV_AWAIT(s, node(s, id)->pid == 0, cv_patience_ms(s));
}

static void bring_back(struct cv_session *s, unsigned id)
{
    s->kept_down[id - 1] = false;
    s->given_up |= node(s, id)->pid == 0 && cv_cluster_start(s->cluster, id) != 0;
}

/* In a process of its own, or the clients would wait for the disk. */
static void damage(struct cv_session *s, unsigned id, int what, size_t from)
{
    int status = -1;
    pid_t pid = fork(), ended = 0;
    if (pid == 0) {
        _exit(cv_damage(s, id, what, from) ? 0 : 1);
    }
    CV_AWAIT(s, pid < 0 || (ended = waitpid(pid, &status, WNOHANG)) != 0, cv_patience_ms(s));
    if (pid > 0 && ended == 0) {
        waitpid(pid, &status, 0);
    }
    s->missed |= status != 0;
    s->t->damaged[id - 1] = true;
}

static void set_weather(struct cv_session *s, int weather)
{
    int rv = cv_relay_set(s->cluster, s->t->victim, weather);
    s->missed |= rv > 0;
    s->error = rv < 0 ? rv : s->error;
}

/* Bare libraft has only the engine's. */
static const char *site(const struct cv_session *s)
{
    bool instead = !s->t->guarded && strcmp(s->fault->failpoint, "raftlog/apply") == 0;
    return instead ? "kv/apply" : s->fault->failpoint;
}

static void arm_at_start(struct cv_session *s, bool on)
{
    struct cv_node *victim = node(s, s->t->victim);
    victim->failpoints[0] = '\0';
    if (on) {
        snprintf(victim->failpoints, sizeof victim->failpoints, "%s=%s", site(s),
                 s->fault->program);
    }
}

static void await_firing(struct cv_session *s, uint64_t since)
{
    const struct cv_events *e = &s->t->ev[s->t->victim - 1];
    CV_AWAIT(s, cv_event_after(e, RGUARD_TRACE_FAULT, since) != 0, cv_patience_ms(s));
    s->missed |= cv_event_after(e, RGUARD_TRACE_FAULT, since) == 0;
}

/* ---- one fault ------------------------------------------------------------------------------- */

void cv_fire(struct cv_session *s)
{
    s->t->by_failpoint = true;
    begin(s);
    cv_arm(s, s->t->victim, site(s), s->fault->program);
    await_firing(s, s->t->inject_ns);
}

/* The bit flips once the scrubber has seen its page, and is found when it comes by again. Both take
 * longer as the state grows. A bit that flipped after the wait would have no time to be found. */
void cv_rot(struct cv_session *s)
{
    cv_fire(s);
    if (s->missed) {
        cv_arm(s, s->t->victim, site(s), NULL);
        cv_await_acks(s, SOME_WRITES);
    }
    cv_measure(s->t, &s->times);
    CV_AWAIT(s, !s->times.unnoticed, SCRUB_MS);
}

/* What is wrong with a disk is still wrong after a restart. */
void cv_fire_a_while(struct cv_session *s)
{
    arm_at_start(s, s->fault->fault_class == CV_FAULT_DISK);
    cv_fire(s);
    endure(s);
    arm_at_start(s, false);
    lift(s);
    cv_arm(s, s->t->victim, site(s), NULL);
}

void cv_kill(struct cv_session *s)
{
    begin(s);
    send_signal(s, s->t->victim, SIGKILL);
}

void cv_stop(struct cv_session *s)
{
    begin(s);
    send_signal(s, s->t->victim, SIGSTOP);
    endure(s);
    lift(s);
    send_signal(s, s->t->victim, SIGCONT);
}

void cv_bad_weather(struct cv_session *s)
{
    set_weather(s, s->fault->how);
    begin(s);
    endure(s);
    lift(s);
    set_weather(s, CV_FAIR);
}

void cv_damage_at_rest(struct cv_session *s)
{
    const int what = s->fault->how;
    cv_await_acks(s, what == CV_MANY_RECORDS ? CV_MANY + SOME_WRITES : 0);
    CV_AWAIT(s, what != CV_SNAPSHOTS || cv_has_snapshot(s, s->t->victim), cv_patience_ms(s));
    begin(s);
    put_down(s, s->t->victim);
    await_writes(s);
    damage(s, s->t->victim, what, 0);
    lift(s);
    bring_back(s, s->t->victim);
}

/* A running node has no reason to read what it wrote: times count from the kill that makes it. */
void cv_write_astray(struct cv_session *s)
{
    uint64_t armed = cv_now();
    s->t->damaged[s->t->victim - 1] = true;
    cv_arm(s, s->t->victim, site(s), s->fault->program);
    await_firing(s, armed);
    cv_await_acks(s, SOME_WRITES);
    cv_kill(s);
}

void cv_fire_at_start(struct cv_session *s)
{
    begin(s);
    put_down(s, s->t->victim);
    arm_at_start(s, true);
    bring_back(s, s->t->victim);
    arm_at_start(s, false);
    await_firing(s, s->t->inject_ns);
}

static unsigned poisoned(const struct cv_trial *t)
{
    unsigned n = 0;
    for (unsigned i = 0; i < t->nodes; i++) {
        n += cv_poisoned_at(&t->ev[i]) != 0;
    }
    return n;
}

/* All engines are armed for an entry that is still to come, so that they meet the same one. The last
 * of them may never hear that it is committed. */
void cv_poison(struct cv_session *s)
{
    struct cv_trial *t = s->t;
    char program[80];
    uint64_t index = cv_applied_by(t, UINT64_MAX) + 5ull * SOME_WRITES;
    snprintf(program, sizeof program, "%s[index>=%llu]", s->fault->program,
             (unsigned long long)index);
    t->must_stop = t->leader_fault ? (t->nodes + 1) / 2 : 1;
    begin(s);
    for (unsigned id = 1; id <= t->nodes; id++) {
        if (t->leader_fault || id == t->victim) {
            cv_arm(s, id, site(s), program);
        }
    }
    s->missed |= cv_applied_by(t, UINT64_MAX) >= index;
    CV_AWAIT(s, poisoned(t) >= t->must_stop, cv_patience_ms(s));
    let_timeouts_pass(s, 4);
}

/* ---- several --------------------------------------------------------------------------------- */

/* Writes are acknowledged by a bare majority, and then whole on the leader alone. The others must
 * not go on without it, however often their timers run out.
 * @source Alagappan et al., Protocol-Aware Recovery for Consensus-Based Storage, FAST 2018. */
void cv_ctrl(struct cv_session *s)
{
    const unsigned n = s->t->nodes, leader = s->t->victim, lagging = (n - 1) / 2;
    for (unsigned k = 0; k < lagging; k++) {
        put_down(s, (leader + k) % n + 1);
    }
    size_t unseen = s->t->ops.n;
    cv_await_acks(s, 2 * SOME_WRITES);
    begin(s);
    for (unsigned k = lagging; k < n; k++) {
        put_down(s, (leader + k) % n + 1);
    }
    for (unsigned k = 0; k < n - 1; k++) {
        if (k >= lagging) {
            damage(s, (leader + k) % n + 1, CV_ONE_RECORD, unseen);
        }
        bring_back(s, (leader + k) % n + 1);
    }
    /* A baseline takes longer than that just to start and elect. */
    CV_AWAIT(s, s->times.first_ack != 0,
             s->t->guarded ? 6 * s->cluster->election_ms : cv_patience_ms(s));
    lift(s);
    bring_back(s, leader);
}

void cv_old_leader(struct cv_session *s)
{
    set_weather(s, CV_CUT);
    begin(s);
    await_writes(s);
    put_down(s, s->t->victim);
    set_weather(s, CV_RESET);
    set_weather(s, CV_FAIR);
    lift(s);
    bring_back(s, s->t->victim);
}

void cv_second_fault(struct cv_session *s)
{
    char program[32];
    snprintf(program, sizeof program, "@at(%u)kill", 1 + s->turn % LADDER_MOVES);
    cv_arm(s, s->t->victim, "raftlog/ladder", program);
    cv_fire(s);
    CV_AWAIT(s, s->times.restarted != 0 || s->times.serving != 0, cv_patience_ms(s));
    s->missed |= s->t->victim_down_ns == 0 && s->times.serving != 0;
}
