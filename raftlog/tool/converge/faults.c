/* SPDX-License-Identifier: Apache-2.0 */
/* The table of all faults, and the scripts that inject them. */
#include <raftguard/raftlog.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "guard/support/testing.h"
#include "guard/support/words.h"
#include "relay.h"
#include "reply.h"
#include "supervisor.h"
#include "wal/disk/data_dir.h"

typedef void fault_script(struct cv_supervisor *s);
static fault_script fire_once, flip_bit_at_rest, fire_for_a_while, kill_victim, stop_victim,
    disturb_network, damage_at_rest, lose_write, fire_at_start, poison_entry, meet_bug,
    damage_all_but_leader, restart_old_leader, kill_during_rollback, read_freed, take_snapshot,
    restart_from_snapshots, overrun_older_block;

const struct cv_fault cv_faults[] = {
    {"oob_write", "an out-of-bounds write", CV_FAULT_MEMORY,
     "the engine stores 16 bytes past the end of a value while it applies a command", fire_once,
     .failpoint = "kv/apply", .program = "1*overrun(16)", .libraft = true, .heap = true},
    {"double_free", "a double free", CV_FAULT_MEMORY,
     "the engine frees the slot of a value twice while it applies a command", fire_once,
     .failpoint = "kv/apply", .program = "1*double_free", .libraft = true, .heap = true},
    {"kill", "kill -9", CV_FAULT_PROCESS,
     "SIGKILL; the supervisor starts the process again at once", kill_victim, .libraft = true,
     .etcd = true},
    {"oob_read", "an out-of-bounds read", CV_FAULT_MEMORY,
     "the engine reads one byte past the end of a value while it applies a command", fire_once,
     .failpoint = "kv/stray", .program = "1*return(oob_read)", .libraft = true},
    {"use_after_free", "a write after free", CV_FAULT_MEMORY,
     "the engine stores through a pointer to a value that it has freed", fire_once,
     .failpoint = "kv/stray", .program = "1*return(use_after_free)", .needs = CV_NEEDS_QUARANTINE,
     .libraft = true, .heap = true},
    {"read_after_free", "a read after free", CV_FAULT_MEMORY,
     "the engine reads a block that it has just freed, and makes no use of the value", read_freed,
     .failpoint = "kv/stale", .program = "1*return(1)", .needs = CV_NEEDS_QUARANTINE,
     .leader_may_stay = true, .alone = true, .libraft = true, .heap = true},
    {"sealed_write", "a write to sealed memory", CV_FAULT_MEMORY,
     "the engine stores into its settings, which are sealed", fire_once, .failpoint = "kv/stray",
     .program = "1*return(sealed_write)", .needs = CV_NEEDS_SEAL, .libraft = true},
    {"canary_smash", "a one-byte overrun", CV_FAULT_MEMORY,
     "the engine stores one byte past a packed slot, then frees it", fire_once,
     .failpoint = "kv/stray", .program = "1*return(canary_smash)", .libraft = true, .heap = true},
    {"bit_flip", "a flipped bit", CV_FAULT_MEMORY,
     "a bit of a stored value flips, in memory that nobody writes", flip_bit_at_rest,
     .failpoint = "kv/rest", .program = "1*bitflip"},
    {"undeclared_write", "an undeclared write", CV_FAULT_MEMORY,
     "the engine changes a byte of its table that it has not declared", fire_once,
     .failpoint = "kv/stray", .program = "1*return(undeclared_write)", .needs = CV_NEEDS_AUDIT,
     .libraft = true},
    {"stack_overflow", "a stack overflow", CV_FAULT_MEMORY,
     "the engine calls itself until its stack ends", fire_once, .failpoint = "kv/stray",
     .program = "1*return(stack_overflow)", .dies = true, .libraft = true},
    {"wild_pointer", "a wild pointer", CV_FAULT_MEMORY,
     "the engine stores to an address that nobody owns", fire_once, .failpoint = "kv/stray",
     .program = "1*return(wild_pointer)", .dies = true, .libraft = true, .heap = true},
    {"poison_entry", "a poisoned entry", CV_FAULT_MEMORY,
     "an entry fails at every try, on all replicas or on one follower; they must stop quietly",
     poison_entry, .failpoint = "kv/apply", .program = "overrun(16)", .needs = CV_NEEDS_STOP,
     .permanent = true},
    {"repeated_overrun", "the same overrun", CV_FAULT_MEMORY,
     "from one entry on, every apply on every node stores 16 bytes past the end of a block",
     meet_bug, .failpoint = "kv/apply", .program = "overrun(16)", .needs = CV_NEEDS_TOLERATE,
     .leader_only = true, .libraft = true, .heap = true, .repeat = CV_TOLERATED},
    {"repeated_underrun", "the same underrun", CV_FAULT_MEMORY,
     "from one entry on, every apply on every node stores just before the start of a block",
     meet_bug, .failpoint = "kv/stray", .program = "return(underrun)", .needs = CV_NEEDS_TOLERATE,
     .leader_only = true, .libraft = true, .heap = true, .repeat = CV_TOLERATED},
    {"repeated_use_after_free", "the same write after free", CV_FAULT_MEMORY,
     "from one entry on, every apply on every node stores into a block that it has freed", meet_bug,
     .failpoint = "kv/stray", .program = "return(use_after_free)",
     .needs = CV_NEEDS_TOLERATE | CV_NEEDS_QUARANTINE, .leader_only = true, .libraft = true,
     .heap = true, .repeat = CV_TOLERATED},
    {"repeated_double_free", "the same double free", CV_FAULT_MEMORY,
     "from one entry on, every apply on every node frees a block twice", meet_bug,
     .failpoint = "kv/apply", .program = "double_free", .needs = CV_NEEDS_TOLERATE,
     .leader_only = true, .libraft = true, .heap = true, .repeat = CV_TOLERATED},
    {"rejected_entry", "the same wild pointer", CV_FAULT_MEMORY,
     "one entry stores through a wild pointer, on every node and at every try; it must be rejected",
     meet_bug, .failpoint = "kv/stray", .program = "return(wild_pointer)", .needs = CV_NEEDS_REJECT,
     .leader_only = true, .dies = true, .libraft = true, .heap = true, .repeat = CV_REJECTED},
    {"old_overrun", "an overrun of an older block by 16 bytes", CV_FAULT_MEMORY,
     "on every node, one command stores 16 bytes past a block that an earlier one has allocated",
     overrun_older_block, .failpoint = "kv/older", .program = "return(16)",
     .title = "All nodes overrun an older block by 16 bytes", .leader_only = true,
     .leader_may_stay = true, .alone = true, .libraft = true, .heap = true, .older_block = true},
    {"old_off_by_one", "an overrun of an older block by 1 byte", CV_FAULT_MEMORY,
     "on every node, one command stores one byte past a block that an earlier one has allocated",
     overrun_older_block, .failpoint = "kv/older", .program = "return(1)",
     .title = "All nodes overrun an older block by 1 byte", .leader_only = true,
     .leader_may_stay = true, .alone = true, .libraft = true, .heap = true, .older_block = true},
    {"abort", "an abort", CV_FAULT_PROCESS, "abort() on the thread of the loop", fire_once,
     .failpoint = "raftlog/apply", .program = "1*abort", .dies = true, .libraft = true},
    {"hang", "a hang of its loop", CV_FAULT_PROCESS,
     "the thread of the loop stands still for a while; other threads go on", fire_for_a_while,
     .failpoint = "raftlog/apply", .program = "1*hang", .needs = CV_NEEDS_WATCH, .libraft = true,
     .raises_stall_timeout = true},
    {"stop", "SIGSTOP", CV_FAULT_PROCESS, "the whole process is stopped for a while", stop_victim,
     .libraft = true, .raises_stall_timeout = true},
    {"kill_resident", "kill -9, with 1 GiB resident", CV_FAULT_PROCESS,
     "SIGKILL of a process with 1 GiB more in pages of 4 KiB, which it fills at each start",
     kill_victim, .failpoint = "kv/ballast", .program = "return", .needs = CV_NEEDS_BALLAST},
    {"kill_default", "kill -9, at default timeouts", CV_FAULT_PROCESS,
     "SIGKILL, with an election timeout of 1000 ms and a heartbeat of 100 ms", kill_victim,
     .needs = CV_NEEDS_DEFAULTS, .libraft = true, .etcd = true},
    {"snapshot", "a snapshot", CV_FAULT_PROCESS,
     "no fault: the node takes a snapshot; the longest pause of writes counts as their recovery",
     take_snapshot, .failpoint = "raftlog/snapshot.request", .program = "1*return",
     .leader_may_stay = true, .alone = true, .takes_snapshot = true},
    {"snapshot_restart", "kill -9 of all, after a snapshot", CV_FAULT_PROCESS,
     "SIGKILL of all nodes once each has a snapshot, which must bring the whole state back",
     restart_from_snapshots, .title = "All nodes hit by kill -9, after a snapshot",
     .needs = CV_NEEDS_SNAPSHOTS, .leader_only = true, .alone = true, .loads_snapshot = true},
    {"torn_tail", "a torn disk write", CV_FAULT_DISK,
     "one sector of a batch reaches the disk, and the process dies", fire_once,
     .failpoint = "wal/batch", .program = "1*torn(512)+kill", .dies = true},
    {"wal_bit_flip", "a flipped bit in its log", CV_FAULT_DISK,
     "SIGKILL, and a bit of an acknowledged record flips before the next start", damage_at_rest,
     .how = CV_ONE_RECORD, .libraft = true, .etcd = true},
    {"wal_zero_sector", "a zeroed sector in its log", CV_FAULT_DISK,
     "SIGKILL, and the sector of an acknowledged record becomes zeros", damage_at_rest,
     .how = CV_SECTOR, .libraft = true},
    {"wal_1000_records", "1,000 damaged records", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in each of 1,000 acknowledged records", damage_at_rest,
     .how = CV_MANY_RECORDS},
    {"lost_write", "a lost disk write", CV_FAULT_DISK,
     "two batches are confirmed and never written; later SIGKILL, from which times count",
     lose_write, .failpoint = "wal/batch", .program = "2*lost"},
    {"misdirected_write", "a misdirected disk write", CV_FAULT_DISK,
     "a batch lands on an older one; later SIGKILL, from which times count", lose_write,
     .failpoint = "wal/batch", .program = "1*misdirect(-16384)"},
    {"read_eio", "a failed disk read", CV_FAULT_DISK,
     "SIGKILL, and at the next start one read of a record fails with EIO", fire_at_start,
     .failpoint = "wal/read", .program = "1*errno(EIO)", .dies = true},
    {"sync_eio", "a failed disk write", CV_FAULT_DISK, "a durable write of the log fails with EIO",
     fire_once, .failpoint = "wal/write", .program = "1*errno(EIO)", .dies = true},
    {"no_space", "a full disk", CV_FAULT_DISK,
     "for a while every append fails with ENOSPC; the process must stay", fire_for_a_while,
     .failpoint = "wal/append", .program = "errno(ENOSPC)"},
    {"slow_disk", "a slow disk", CV_FAULT_DISK,
     "for a while every write of the log takes 20 ms more; the loop goes on", fire_for_a_while,
     .failpoint = "wal/device", .program = "sleep(20ms)", .needs = CV_NEEDS_THREAD,
     .leader_may_stay = true, .raises_stall_timeout = true},
    {"disk_stall", "a disk that stalls", CV_FAULT_DISK,
     "for a while a write of the log does not return; the loop goes on", fire_for_a_while,
     .failpoint = "wal/device", .program = "hang", .needs = CV_NEEDS_THREAD,
     .raises_stall_timeout = true},
    {"meta_bit_flip", "a flipped bit in its term", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in one of the two copies of term and vote", damage_at_rest,
     .how = CV_META},
    {"snapshot_bit_flip", "a flipped bit in its snapshots", CV_FAULT_DISK,
     "SIGKILL, and a bit flips in each snapshot", damage_at_rest, .how = CV_SNAPSHOTS,
     .needs = CV_NEEDS_SNAPSHOTS},
    {"directory_gone", "the loss of its directory", CV_FAULT_DISK,
     "SIGKILL, and the node comes back with an empty directory", damage_at_rest,
     .how = CV_DIRECTORY, .libraft = true},
    {"partition", "a partition", CV_FAULT_NETWORK,
     "for a while only clients reach the node, and it reaches no peer", disturb_network,
     .how = CV_NET_CUT, .needs = CV_NEEDS_RELAY},
    {"partition_one_way", "a one-way partition", CV_FAULT_NETWORK,
     "for a while its peers hear the node, and it hears none of them", disturb_network,
     .how = CV_NET_CUT_INBOUND, .needs = CV_NEEDS_RELAY, .raises_stall_timeout = true},
    {"delay", "a slow network", CV_FAULT_NETWORK,
     "for a while its connections take 20 ms in each direction", disturb_network,
     .how = CV_NET_SLOW, .needs = CV_NEEDS_RELAY, .leader_may_stay = true},
    {"drop", "lost messages", CV_FAULT_NETWORK,
     "for a while three in ten messages to the node are lost", fire_for_a_while,
     .failpoint = "raftlog/receive", .program = "30%return", .leader_may_stay = true},
    {"duplicate", "repeated messages", CV_FAULT_NETWORK,
     "for a while each message of the node arrives twice", fire_for_a_while,
     .failpoint = "raftlog/duplicate", .program = "return", .leader_may_stay = true},
    {"message_bit_flip", "flipped bits on the wire", CV_FAULT_NETWORK,
     "for a while a bit flips in every 50th packet of its connections", disturb_network,
     .how = CV_NET_CORRUPT, .needs = CV_NEEDS_RELAY, .leader_may_stay = true},
    {"ctrl", "kill -9, with no intact follower", CV_FAULT_COMBINED,
     "one follower lags, the other is damaged, and the leader is down for six election timeouts",
     damage_all_but_leader, .title = "Leader kept down, with no intact follower",
     .leader_only = true, .libraft = true},
    {"old_leader", "a partition, then kill -9", CV_FAULT_COMBINED,
     "cut off, it stores entries that nobody else has; it is killed and returns under a new leader",
     restart_old_leader, .needs = CV_NEEDS_RELAY, .leader_only = true},
    {"second_fault", "kill -9 during a rollback", CV_FAULT_COMBINED,
     "an overrun, then SIGKILL in one of the recovery states, a different one in each run",
     kill_during_rollback, .failpoint = "kv/apply", .program = "1*overrun(16)", .dies = true},
    {0},
};

const struct cv_fault *cv_fault_find(const char *name, size_t len)
{
    for (const struct cv_fault *f = cv_faults; f->name != NULL; f++) {
        if (rguard__word_choice((struct rguard__word){name, len}, f->name) == 0) {
            return f;
        }
    }
    return NULL;
}

bool cv_heap_can_have(const struct cv_fault *f)
{
    return f->heap || f->failpoint == NULL || strncmp(f->failpoint, "kv/", 3) != 0;
}

/* ---- scripts --------------------------------------------------------------------------------- */

/* A script injects one kind of fault.
 *
 *     begin ........................ lift
 *       `-> writes resume              `-> all replicas have caught up
 *
 * Some faults last, such as a partition, or a node that is kept down while its files are damaged.
 * The victim cannot catch up before such a fault is lifted. Scripts wait for events, not for time,
 * except where expiring election timeouts are the fault or are what has to be observed. */

#define SOME_WRITES 20u
/* A rollback that rewinds memory changes the node's recovery state this many times. */
#define ROLLBACK_STEPS 5u
/* This many ms is longer than the memory scrubber needs for a pass over 1 GiB, at its default
 * rate. */
#define SCRUB_MS 20000u

/* ---- steps ----------------------------------------------------------------------------------- */

static struct cv_node *node(const struct cv_supervisor *s, unsigned id)
{
    RGUARD_ASSERT(id >= 1 && id <= s->cluster->n);
    return &s->cluster->nodes[id - 1];
}

static void begin(struct cv_supervisor *s)
{
    cv_load_probe(s->load, s->t->victim);
    s->t->inject_ns = cv_now();
}

static void lift(struct cv_supervisor *s)
{
    s->t->lifted_ns = cv_now();
    cv_measure(s->t, &s->times);
}

static void let_timeouts_pass(struct cv_supervisor *s, unsigned n)
{
    CV_AWAIT(s, false, n * s->cluster->election_ms);
}

/* Waits until writes have resumed, and then for a few more. The victim thus misses some writes, and
 * a read at it could be stale. */
static void await_writes(struct cv_supervisor *s)
{
    CV_AWAIT(s, s->times.first_ack != 0, cv_recovery_timeout_ms(s));
    if (s->times.first_ack != 0) {
        cv_await_acks(s, SOME_WRITES);
    }
}

/* Keeps a lasting fault in place until another node leads. If none has to, it waits until every
 * election timer has expired once. */
static void hold_fault(struct cv_supervisor *s)
{
    if (!s->t->leader_fault) {
        let_timeouts_pass(s, 2);
    }
    await_writes(s);
}

static void send_signal(struct cv_supervisor *s, unsigned id, int signo)
{
    s->missed |= node(s, id)->pid == 0 || kill(node(s, id)->pid, signo) != 0;
    s->may_die[id - 1] += signo == SIGKILL;
}

static void kill_and_keep_down(struct cv_supervisor *s, unsigned id)
{
    s->kept_down[id - 1] = true;
    send_signal(s, id, SIGKILL);
    CV_AWAIT(s, node(s, id)->pid == 0, cv_recovery_timeout_ms(s));
}

static void restart(struct cv_supervisor *s, unsigned id)
{
    s->kept_down[id - 1] = false;
    s->given_up |= node(s, id)->pid == 0 && cv_cluster_start(s->cluster, id) != 0;
}

/* Damages the files of node @id. A child process does it, so that the load does not wait for the
 * disk. */
static void damage(struct cv_supervisor *s, unsigned id, int what, size_t from)
{
    int status = -1;
    pid_t pid = fork(), ended = 0;
    if (pid == 0) {
        _exit(cv_damage(s, id, what, from) ? 0 : 1);
    }
    CV_AWAIT(s, pid < 0 || (ended = waitpid(pid, &status, WNOHANG)) != 0,
             cv_recovery_timeout_ms(s));
    if (pid > 0 && ended == 0) {
        waitpid(pid, &status, 0);
    }
    s->missed |= status != 0;
    s->t->damaged[id - 1] = true;
}

static void set_net_fault(struct cv_supervisor *s, int net_fault)
{
    int rv = cv_relay_set(s->cluster, s->t->victim, net_fault);
    s->missed |= rv > 0;
    s->error = rv < 0 ? rv : s->error;
}

/* Returns the fault's failpoint. Stock libraft has only the engine's failpoints, so one of those
 * stands in for raftlog/apply. */
static const char *site(const struct cv_supervisor *s)
{
    bool instead = !s->t->guarded && strcmp(s->fault->failpoint, "raftlog/apply") == 0;
    return instead ? "kv/apply" : s->fault->failpoint;
}

static void arm_at_start(struct cv_supervisor *s, bool on)
{
    struct cv_node *victim = node(s, s->t->victim);
    victim->failpoints[0] = '\0';
    if (on) {
        snprintf(victim->failpoints, sizeof victim->failpoints, "%s=%s", site(s),
                 s->fault->program);
    }
}

static void await_firing(struct cv_supervisor *s, uint64_t since)
{
    const struct cv_events *e = &s->t->ev[s->t->victim - 1];
    CV_AWAIT(s, cv_event_after(e, RGUARD_TRACE_FAULT, since) != 0, cv_recovery_timeout_ms(s));
    s->missed |= cv_event_after(e, RGUARD_TRACE_FAULT, since) == 0;
}

/* ---- one fault ------------------------------------------------------------------------------- */

static void fire_once(struct cv_supervisor *s)
{
    s->t->by_failpoint = true;
    begin(s);
    cv_arm(s, s->t->victim, site(s), s->fault->program);
    await_firing(s, s->t->inject_ns);
}

/* Has the engine read a freed block. An arena traps that. The guarded heap lets the program go on,
 * and its report is only in the node's log. */
static void read_freed(struct cv_supervisor *s)
{
    struct cv_trial *t = s->t;
    fire_once(s);
    cv_measure(t, &s->times);
    CV_AWAIT(s,
             !t->guarded || !s->times.unnoticed ||
                 cv_cluster_said(s->cluster, t->victim, "read after free of", false, t->bad_read,
                                 sizeof t->bad_read),
             cv_recovery_timeout_ms(s));
    cv_measure(t, &s->times);
}

/* Flips a bit in memory at rest. The bit flips once the scrubber has seen its page, and is detected
 * on the scrubber's next pass. Both take longer as the state grows. If the bit has not flipped in
 * time, the failpoint is disarmed, since a later flip could not be detected within the run. */
static void flip_bit_at_rest(struct cv_supervisor *s)
{
    fire_once(s);
    if (s->missed) {
        cv_arm(s, s->t->victim, site(s), NULL);
        cv_await_acks(s, SOME_WRITES);
    }
    cv_measure(s->t, &s->times);
    CV_AWAIT(s, !s->times.unnoticed, SCRUB_MS);
}

/* Keeps a failpoint armed for a while. A disk fault is also armed in a restarted victim, since a
 * restart does not repair a disk. */
static void fire_for_a_while(struct cv_supervisor *s)
{
    arm_at_start(s, s->fault->fault_class == CV_FAULT_DISK);
    fire_once(s);
    hold_fault(s);
    arm_at_start(s, false);
    lift(s);
    cv_arm(s, s->t->victim, site(s), NULL);
}

static void kill_victim(struct cv_supervisor *s)
{
    begin(s);
    send_signal(s, s->t->victim, SIGKILL);
}

/* Has the victim take a snapshot. That counts as a lasting fault, which ends when it is stored. */
static void take_snapshot(struct cv_supervisor *s)
{
    fire_once(s);
    CV_AWAIT(s, s->times.snapshot != 0 || s->missed || s->exits != 0, cv_recovery_timeout_ms(s));
    s->t->lifted_ns = s->times.snapshot;
    s->timed_out = s->times.snapshot == 0 && s->exits == 0;
    cv_measure(s->t, &s->times);
}

/* Kills all nodes, so that no peer can supply what a snapshot lacks. The entries after the snapshot
 * must then reach their old digests, and the writes before it must be readable. */
static void restart_from_snapshots(struct cv_supervisor *s)
{
    cv_await_snapshots(s);
    cv_await_acks(s, SOME_WRITES);
    begin(s);
    for (unsigned id = 1; id <= s->t->nodes; id++) {
        s->kept_down[id - 1] = true;
        send_signal(s, id, SIGKILL);
    }
    for (unsigned id = 1; id <= s->t->nodes; id++) {
        CV_AWAIT(s, node(s, id)->pid == 0, cv_recovery_timeout_ms(s));
        /* Without this file an engine on disk cannot keep its state, and loads the snapshot too. */
        char name[40];
        snprintf(name, sizeof name, "n%u/" RGUARD_FILE_DURABLE, id);
        unlinkat(s->cluster->dir_fd, name, 0);
        restart(s, id);
    }
}

static void stop_victim(struct cv_supervisor *s)
{
    begin(s);
    send_signal(s, s->t->victim, SIGSTOP);
    hold_fault(s);
    lift(s);
    send_signal(s, s->t->victim, SIGCONT);
}

static void disturb_network(struct cv_supervisor *s)
{
    set_net_fault(s, s->fault->how);
    begin(s);
    hold_fault(s);
    lift(s);
    set_net_fault(s, CV_NET_OK);
}

static void damage_at_rest(struct cv_supervisor *s)
{
    const int what = s->fault->how;
    cv_await_acks(s, what == CV_MANY_RECORDS ? CV_MANY + SOME_WRITES : 0);
    CV_AWAIT(s, what != CV_SNAPSHOTS || cv_snapshot_bytes(s->cluster, s->t->victim) != 0,
             cv_recovery_timeout_ms(s));
    begin(s);
    kill_and_keep_down(s, s->t->victim);
    await_writes(s);
    damage(s, s->t->victim, what, 0);
    lift(s);
    restart(s, s->t->victim);
}

/* Loses or misdirects a write of the log. A running node has no reason to read what it wrote, so it
 * is killed afterwards, and times count from the kill. */
static void lose_write(struct cv_supervisor *s)
{
    uint64_t armed = cv_now();
    s->t->damaged[s->t->victim - 1] = true;
    cv_arm(s, s->t->victim, site(s), s->fault->program);
    await_firing(s, armed);
    cv_await_acks(s, SOME_WRITES);
    kill_victim(s);
}

static void fire_at_start(struct cv_supervisor *s)
{
    begin(s);
    kill_and_keep_down(s, s->t->victim);
    arm_at_start(s, true);
    restart(s, s->t->victim);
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

/* Arms the engines to fail from a future index on, so that all fail at the same entry. Only a
 * majority has to stop, because the last replica may never learn that the entry is committed. */
static void poison_entry(struct cv_supervisor *s)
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
    CV_AWAIT(s, poisoned(t) >= t->must_stop, cv_recovery_timeout_ms(s));
    let_timeouts_pass(s, 4);
}

/* Waits for CV_FURTHER writes that are sent from now on, for as long as any are acknowledged. A crash
 * loop also ends the wait. */
static void send_further_writes(struct cv_supervisor *s)
{
    const uint64_t goal = cv_load_acked(s->load) + cv_load_pending(s->load) + CV_FURTHER;
    cv_load_hurry(s->load, true);
    while (cv_load_acked(s->load) < goal && s->error == 0 && !s->timed_out) {
        const uint64_t next = cv_load_acked(s->load) + SOME_WRITES;
        CV_AWAIT(s, cv_load_acked(s->load) >= next || cv_keeps_crashing(s),
                 cv_recovery_timeout_ms(s));
        s->timed_out = cv_load_acked(s->load) < next;
    }
    cv_load_hurry(s->load, false);
}

/* Waits for the bug with which every node was started, and for the recovery. Further writes then
 * show whether the cluster stays up. A baseline that has noticed nothing gets them too. */
static void meet_bug(struct cv_supervisor *s)
{
    await_firing(s, s->t->inject_ns);
    if (s->missed) {
        return;
    }
    /* Reads and writes of the register begin only now, so that the guilty entry is neither. */
    cv_load_probe(s->load, s->t->victim);
    cv_load_use_register(s->load, true);
    const uint64_t serves_on = cv_load_acked(s->load) + CV_GUILTY_INDEX;
    CV_AWAIT(s,
             (s->times.first_ack != 0 && s->times.converged != 0) || s->given_up ||
                 (!s->t->guarded && cv_keeps_crashing(s)) ||
                 (s->times.unnoticed && cv_load_acked(s->load) > serves_on),
             cv_recovery_timeout_ms(s));
    s->timed_out = s->times.first_ack == 0 && !s->times.unnoticed;
    send_further_writes(s);
}

/* Makes the node that has first detected an error the victim. Returns false if none has. */
static bool choose_finder(struct cv_trial *t)
{
    uint64_t first = UINT64_MAX;
    for (unsigned id = 1; id <= t->nodes; id++) {
        const uint64_t at = cv_event_after(&t->ev[id - 1], RGUARD_TRACE_DETECTED, t->inject_ns);
        if (at != 0 && at < first) {
            first = at;
            t->victim = id;
        }
    }
    return first != UINT64_MAX;
}

/* Returns true if node @id has restarted, or has tolerated an error. One that is about to restart
 * is not asked, since the load would stand still until it answers. */
static bool has_met_error(const struct cv_supervisor *s, unsigned id)
{
    const struct cv_events *e = &s->t->ev[id - 1];
    struct cv_status status;
    if (cv_event_after(e, RGUARD_TRACE_DETECTED, s->t->inject_ns) != 0) {
        return cv_event_after(e, RGUARD_TRACE_START, s->t->inject_ns) != 0;
    }
    return cv_cluster_status(s->cluster, id, &status) == 0 && status.tolerated != 0;
}

/* Watches a baseline until it has been whole for a while without an exit, or keeps crashing. */
static void await_crashes(struct cv_supervisor *s)
{
    while (!s->missed && !cv_keeps_crashing(s)) {
        const unsigned exits = s->exits;
        CV_AWAIT(s, s->exits != exits, CV_SILENT_MS);
        if (s->exits == exits) {
            return;
        }
        cv_measure(s->t, &s->times);
        CV_AWAIT(s, s->times.caught_up != 0 || cv_keeps_crashing(s), cv_recovery_timeout_ms(s));
    }
}

/* Waits for the overrun with which every node was started, and until each node has found it. */
static void overrun_older_block(struct cv_supervisor *s)
{
    struct cv_trial *t = s->t;
    CV_AWAIT(s, s->times.fault != 0, cv_recovery_timeout_ms(s));
    s->missed |= s->times.fault == 0;
    cv_load_probe(s->load, t->victim);
    if (s->missed || !t->guarded) {
        await_crashes(s);
        return;
    }
    const uint64_t deadline = cv_in_ms(SCRUB_MS);
    CV_AWAIT(s, choose_finder(t), SCRUB_MS);
    for (unsigned id = 1; id <= t->nodes; id++) {
        do {
            CV_AWAIT(s, false, 20);
        } while (s->error == 0 && cv_now() < deadline && !has_met_error(s, id));
    }
    cv_measure(t, &s->times);
}

/* ---- combined faults ------------------------------------------------------------------------- */

/* Has a bare majority acknowledge writes, and then damages them on the followers, so that only the
 * leader has them intact. While the leader is down the others must not go on, however often their
 * election timers expire. @source Alagappan et al., Protocol-Aware Recovery for Consensus-Based
 * Storage, FAST 2018. */
static void damage_all_but_leader(struct cv_supervisor *s)
{
    const unsigned n = s->t->nodes, leader = s->t->victim, lagging = (n - 1) / 2;
    for (unsigned k = 0; k < lagging; k++) {
        kill_and_keep_down(s, (leader + k) % n + 1);
    }
    size_t unseen = s->t->ops.n;
    /* The writes that are under way are older, and may already be with the lagging nodes. */
    cv_await_acks(s, (unsigned)cv_load_pending(s->load) + 2 * SOME_WRITES);
    begin(s);
    for (unsigned k = lagging; k < n; k++) {
        kill_and_keep_down(s, (leader + k) % n + 1);
    }
    for (unsigned k = 0; k < n - 1; k++) {
        if (k >= lagging) {
            damage(s, (leader + k) % n + 1, CV_ONE_RECORD, unseen);
        }
        restart(s, (leader + k) % n + 1);
    }
    /* A baseline needs more than six election timeouts just to start and elect a leader. */
    CV_AWAIT(s, s->times.first_ack != 0,
             s->t->guarded ? 6 * s->cluster->election_ms : cv_recovery_timeout_ms(s));
    lift(s);
    restart(s, leader);
}

/* Partitions the leader so that it appends entries that nobody else has, and then restarts it. */
static void restart_old_leader(struct cv_supervisor *s)
{
    set_net_fault(s, CV_NET_CUT);
    begin(s);
    await_writes(s);
    kill_and_keep_down(s, s->t->victim);
    set_net_fault(s, CV_NET_RESET);
    set_net_fault(s, CV_NET_OK);
    lift(s);
    restart(s, s->t->victim);
}

/* Causes an overrun, and kills the victim at one step of its rollback. Each run picks the next. */
static void kill_during_rollback(struct cv_supervisor *s)
{
    char program[32];
    snprintf(program, sizeof program, "@at(%u)kill", 1 + s->earlier_runs % ROLLBACK_STEPS);
    cv_arm(s, s->t->victim, "raftlog/ladder", program);
    fire_once(s);
    CV_AWAIT(s, s->times.restarted != 0 || s->times.serving != 0, cv_recovery_timeout_ms(s));
    s->missed |= s->t->victim_down_ns == 0 && s->times.serving != 0;
}
