/* SPDX-License-Identifier: Apache-2.0 */
/* The memory that an event loop shares with its watchdog process. Each node has a slot there, in
 * which a leader keeps its handover datagram.
 *
 * Invariant: the watchdog copies a datagram, and sends it only if the copy's checksum is right. The
 * loop's process may be damaged, or may die in the middle of a store. */
#ifndef RGUARD_RAFTLOG_SHARED_PAGE_H
#define RGUARD_RAFTLOG_SHARED_PAGE_H

#include "raftlog/node/address.h"

#include <pthread.h>
#include <stdatomic.h>

/* One watchdog serves at most this many nodes. */
#define MAX_SLOTS 256u
/* A handover message has one hint of this many bytes for each other voter: its id and the index
 * that it has acknowledged. The hints decide which follower campaigns first. */
#define HINT_BYTES 16u
#define MS         UINT64_C(1000000) /* A millisecond has this many nanoseconds. */
/* An event loop sleeps for at most this many ms while the watchdog holds a handover message for any
 * of its nodes, so that a stall shows soon. */
#define PULSE_MS 12u

/* A leader's handover message without its hints (the voters' acknowledged indexes), and the
 * receivers to send it to. */
struct datagram
{
    uint64_t check; /* This is the checksum of the rest of the struct. */
    /* The message goes to n receivers, and lists the acknowledged indexes of n_hints voters.
     * Without receivers, there is nothing to send. */
    uint32_t n, n_hints;
    uint8_t head[RGUARD_HANDOVER_HEAD];
    struct
    {
        union rguard_endpoint at;
        uint32_t mac_len;
        uint8_t mac[RGUARD_HANDOVER_MAC];
    } to[RGUARD_CHANNEL_MAX_PEERS];
};

/* The watchdog reads these files of /proc to see what the loop's thread is doing. */
enum { PROC_SCHEDSTAT, PROC_STAT, PROC_WCHAN, PROC_FILES };

/* The layout of the shared memory. */
struct shared_page
{
    /* The watchdog thread holds this robust mutex, so the kernel marks it when the loop's process
     * dies. Its first word is the futex on which the watchdog process sleeps. */
    pthread_mutex_t alive;
    /* True once the watchdog process has let go of its parent's memory and descriptors. */
    _Atomic bool ready;

    /* The event loop last reported progress (gave a pulse) at this time, in ns of the monotonic
     * clock. */
    _Atomic uint64_t pulse_ns;
    /* The loop has stalled if it reports no further progress for this many ns. */
    _Atomic uint64_t timeout_ns;
    /* This timeout, in ns, replaces timeout_ns while a signal such as SIGSTOP has stopped the
     * loop's process. */
    uint64_t stopped_ns;
    /* This number rises when the loop has moved to another thread, whose /proc paths are then in
     * `proc`. */
    _Atomic uint32_t thread;
    char proc[PROC_FILES][64];

    /* n_datagrams slots hold a handover message now, and n_slots have ever been in use. */
    _Atomic uint32_t n_datagrams, n_slots;
    struct
    {
        struct datagram datagram;
        /* The hints (each voter's id and acknowledged index) are encoded as on the wire, and no
         * checksum covers them there or here. */
        uint8_t hints[RGUARD_CHANNEL_MAX_PEERS][HINT_BYTES];
        /* The watchdog sets this when it has sent the datagram, and the loop clears it. */
        _Atomic bool sent;
        /* True if the datagram is sent only when the process has died, and not for a stall. */
        _Atomic bool outlasts_stall;
    } slots[MAX_SLOTS];
};

/* Returns the address of the futex word of the mutex `alive`. */
#define FUTEX_OF(shared_page) ((_Atomic uint32_t *)(void *)&(shared_page)->alive)

/* ---- process.c ------------------------------------------------------------------------------- */

/* A range of addresses, which includes `from` and excludes `to`. */
struct span
{
    uintptr_t from, to;
};

/* The arguments of the watchdog process, which name all that it keeps of its parent. */
struct process_args
{
    struct shared_page *shared_page;
    /* These are the parent's process id, and the limit on the numbers of its descriptors. */
    long parent, descriptors;
    /* This is the size of a memory page. */
    uintptr_t page;
    struct span keep[4]; /* These ranges of whole pages, in rising order, stay mapped. */
};

/* Runs the watchdog process; pass it to clone(). Its argument must lie in a range that stays
 * mapped. */
int rguard__watchdog_main(void *process_args);
/* Returns the checksum of a datagram, which covers everything after the field `check`. */
uint64_t rguard__datagram_check(const struct datagram *l);

/* ---- watchdog.c ------------------------------------------------------------------------------ */

/* The thread that starts the watchdog process, and starts another if that one dies. */
struct starter
{
    struct shared_page *shared_page;
    pthread_t thread;
    pthread_mutex_t lock;
    pthread_cond_t stop;
    bool stopping;
    pid_t child;       /* This is the id of the watchdog process, or 0 if there is none. */
    _Atomic int error; /* This says why the last watchdog process did not get ready, or is 0. */
};

#endif
