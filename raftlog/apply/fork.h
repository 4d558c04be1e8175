/* SPDX-License-Identifier: Apache-2.0 */
/* With RGUARD_ENGINE_FORK a forked child runs engine.snapshot(). For snapshot.c that child is one more
 * kind of view: the fork pins the state, and a worker copies the child's bytes to the file. */
#ifndef RGUARD_RAFTLOG_APPLY_FORK_H
#define RGUARD_RAFTLOG_APPLY_FORK_H

#include <raftguard/raftlog.h>

#include <sys/types.h>

struct rguard_apply;

struct rguard_child
{
    /* The child has this process id, or there is none if it is 0. It writes to this pipe. */
    pid_t pid;
    int pipe;
    /* The child is killed after this many ms without progress. With @may_compute, any use of a
     * processor counts as progress. */
    uint64_t patience_ms;
    bool may_compute;
    /* The worker has waited this many ms for the child: in all, and since its last progress. */
    _Atomic uint64_t waited_ms, quiet_ms;
    /* This is the sum of the kernel's counters for the child, when the worker last looked. */
    uint64_t work;
    /* The worker sets how the child has ended. An ABANDONED one was not read to its end, for a reason
     * of the replica's. With FAULTED, @signo is the signal. From FAULTED on, it has crashed. */
    enum rguard_child_end {
        RGUARD_CHILD_ABANDONED,
        RGUARD_CHILD_SAVED,
        RGUARD_CHILD_REFUSED,
        RGUARD_CHILD_FAULTED,
        RGUARD_CHILD_VANISHED,
        RGUARD_CHILD_OVERDUE
    } end;
    int signo;
    /* So many children have failed in a row, and so many snapshots are yet to be taken on the loop. */
    unsigned failures, on_loop;
    /* So many children of this process have been killed as overdue. */
    unsigned overdue;
};

/* The forked process that saves a snapshot is SLOW if it has run for long, and HANGS if it has made no
 * progress for long. */
enum rguard_child_pace { RGUARD_CHILD_TIMELY, RGUARD_CHILD_SLOW, RGUARD_CHILD_HANGS };

/* Returns true if a child is to take the next snapshot. */
bool rguard__forks(const struct rguard_apply *ap);
/* Returns true if the next snapshot must wait, because too many forked children are saving one. */
bool rguard__fork_must_wait(const struct rguard_apply *ap);
/* Forks the child for a state of about @bytes. Returns 0 or -errno. */
int rguard__fork_begin(struct rguard_apply *ap, uint64_t bytes);
/* Returns how the child is getting on, or RGUARD_CHILD_TIMELY if there is none. */
enum rguard_child_pace rguard__fork_pace(const struct rguard_apply *ap);
/* Returns for how many ms the child has been in snapshot() if that is beyond the apply timeout, or else 0. */
uint64_t rguard__fork_overdue_ms(const struct rguard_apply *ap);
/* Copies the child's snapshot to @out, on a worker. Returns 0, the error of the engine or of @out,
 * -ECHILD if the child has ended without a snapshot, or -ETIMEDOUT. */
int rguard__fork_write(struct rguard_apply *ap, rguard_stream *out);
/* Ends the child, and reports its failure. No worker may be in rguard__fork_write(). */
void rguard__fork_end(struct rguard_apply *ap);
/* Notes that engine.snapshot() has returned @status on the loop. */
void rguard__fork_bypassed(struct rguard_apply *ap, int status);

#endif
