/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the phase of exit() and the part of each thread in it, and parks threads (exit.h). */
#include "guard/violation/exit.h"

#include "guard/support/support.h"

#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A parked thread ends the process when the exiting thread has not run for this many seconds. */
#define STUCK_S 5u

_Atomic enum rguard__exit_phase rguard__exit_phase;

static RGUARD__PER_THREAD enum rguard__exit_part part, part_before_read;
static atomic_uint jobs, vouched_jobs;
static atomic_bool is_claimed, has_failed;
/* The workers are those of this process, or of the one that has forked it. */
static _Atomic enum { NO_WORKERS, OWN_WORKERS, PARENTS_WORKERS } workers;
/* These are the status of exit(), and the clock of the processor time of its thread. */
static int exit_status;
static clockid_t exiting_clock;
/* This number is odd while the exiting thread vouches for an engine, and new for each such wait. A
 * worker keeps the number at which its job has begun. */
static atomic_uint vouching;
static RGUARD__PER_THREAD unsigned vouching_of_job;
/* This file would count an end of the process with this id against a running load. The id is 0 if none runs. */
static char file_of_load[PATH_MAX];
static _Atomic pid_t loading_process;

void rguard__exit_vouch(bool begins)
{
    unsigned seen = vouching;
    while (seen % 2 != begins && !atomic_compare_exchange_weak(&vouching, &seen, seen + 1)) {
    }
}

unsigned rguard__exit_vouched_jobs(void)
{
    return vouched_jobs;
}

bool rguard__exit_is_vouched_for(void)
{
    return part == RGUARD__PART_WORKER && vouching_of_job % 2 == 1 && vouching_of_job == vouching;
}

enum rguard__exit_part rguard__exit_part(void)
{
    return part;
}

void rguard__exit_take_part(enum rguard__exit_part new_part)
{
    part = new_part > part ? new_part : part;
}

void rguard__exit_job_begin(void)
{
    part = RGUARD__PART_WORKER;
    vouching_of_job = vouching;
    vouched_jobs += vouching_of_job % 2;
    workers = OWN_WORKERS;
    jobs++;
}

void rguard__exit_job_end(void)
{
    vouched_jobs -= vouching_of_job % 2;
    jobs--;
    part = RGUARD__PART_NONE;
}

void rguard__exit_read_begin(void)
{
    part_before_read = part;
    rguard__exit_take_part(RGUARD__PART_WORKER);
    jobs++;
}

void rguard__exit_read_end(void)
{
    jobs--;
    part = part_before_read;
}

unsigned rguard__exit_jobs(void)
{
    return jobs;
}

bool rguard__exit_can_join_workers(void)
{
    return jobs == 0 && workers != PARENTS_WORKERS;
}

bool rguard__exit_begin(int status)
{
    if (atomic_exchange(&is_claimed, true)) {
        return false;
    }
    part = RGUARD__PART_EXITS;
    exit_status = status;
    (void)pthread_getcpuclockid(pthread_self(), &exiting_clock);
    rguard__exit_phase = RGUARD__EXIT_BEGUN;
    return true;
}

int rguard__exit_status(void)
{
    return exit_status;
}

/* Returns how many ns of processor time the exiting thread has used. */
static uint64_t used_ns(void)
{
    return rguard__clock_ns(exiting_clock);
}

bool rguard__exit_parks_at_fault(void)
{
    return rguard__exiting() && part != RGUARD__PART_NONE && part != RGUARD__PART_EXITS;
}

void rguard__exit_park(void)
{
    /* A caller whose request was canceled runs no loop and no job, so exit() can still wait for those. */
    if (part != RGUARD__PART_CANCELED) {
        has_failed = true;
    }
    rguard__exit_stand_by();
    _exit(exit_status);
}

/* Less than a millisecond of processor time in a second does not count as progress. */
void rguard__exit_stand_by(void)
{
    uint64_t before_ns = 0;
    for (unsigned idle_s = 0; idle_s < STUCK_S && part != RGUARD__PART_EXITS;) {
        struct timespec left = {1, 0};
        while (syscall(SYS_nanosleep, &left, &left) != 0) {
        }
        const uint64_t now_ns = used_ns();
        idle_s = now_ns - before_ns < 1000000u ? idle_s + 1 : 0;
        before_ns = now_ns;
    }
}

bool rguard__exit_has_failed(void)
{
    return has_failed;
}

void rguard__exit_set_failed(void)
{
    has_failed = true;
}

void rguard__exit_note_load(const char *file)
{
    loading_process = 0;
    if (file != NULL && strlen(file) < sizeof file_of_load) {
        memcpy(file_of_load, file, strlen(file) + 1);
        loading_process = getpid();
    }
}

void rguard__exit_spare_load(void)
{
    if (loading_process != getpid()) {
        return;
    }
    const int fd = open(file_of_load, O_WRONLY | O_APPEND | O_CLOEXEC);
    /* The next start then cannot say where this process was stopped, but blames nothing either. */
    if (fd < 0 || write(fd, "", 1) != 1) {
        (void)unlink(file_of_load);
    }
    if (fd >= 0) {
        close(fd);
    }
}

void rguard__exit_after_fork(void)
{
    jobs = vouched_jobs = vouching = 0;
    workers = workers == NO_WORKERS ? NO_WORKERS : PARENTS_WORKERS;
    part = RGUARD__PART_NONE;
    is_claimed = has_failed = false;
    rguard__exit_phase = RGUARD__EXIT_NOT;
}
