/* SPDX-License-Identifier: Apache-2.0 */
/* The memory that a loop shares with its watcher. The loop's process may be damaged, or die in the
 * middle of a store: the watcher copies a letter, and sends it only if its check word holds. */
#ifndef RGUARD_RAFTLOG_BOARD_H
#define RGUARD_RAFTLOG_BOARD_H

#include "raftlog/util/address.h"

#include <pthread.h>
#include <stdatomic.h>

#define SEATS      256u
#define HINT_BYTES 16u
#define MS         UINT64_C(1000000) /* ns */
#define PULSE_MS   12u /* the longest that a loop sleeps while it has a letter on the board */

struct letter
{
    uint64_t check; /* of everything after it */
    uint32_t n, n_hints;
    uint8_t head[RGUARD_NOTICE_HEAD];
    struct
    {
        union rguard_endpoint at;
        uint32_t code_len;
        uint8_t code[RGUARD_NOTICE_CODE];
    } to[RGUARD_CHANNEL_MAX_PEERS];
};

/* Files of /proc about the loop's thread. */
enum { PROC_SCHEDSTAT, PROC_STAT, PROC_WCHAN, PROC_FILES };

struct board
{
    pthread_mutex_t alive; /* robust, and the keeper's; its first word is the futex */
    _Atomic bool ready;    /* the watcher holds nothing of its parent any more */

    _Atomic uint64_t pulse_ns;
    _Atomic uint64_t patience_ns; /* from then on */
    uint64_t stopped_ns;          /* the same for a process that has been stopped */
    _Atomic uint32_t thread;      /* rises when the loop has moved to another */
    char proc[PROC_FILES][64];
    bool counts_waiting; /* a planted mistake */

    _Atomic uint32_t n_letters, n_seats;
    struct
    {
        struct letter letter;
        uint8_t hints[RGUARD_CHANNEL_MAX_PEERS][HINT_BYTES]; /* unchecked, as on the wire */
        _Atomic bool sent;
    } seats[SEATS];
};

#define FUTEX_OF(board) ((_Atomic uint32_t *)(void *)&(board)->alive)

/* ---- vigil.c --------------------------------------------------------------------------------- */

struct span
{
    uintptr_t from, to;
};

/* All that the new process keeps of the old one. */
struct luggage
{
    struct board *board;
    long parent, descriptors;
    uintptr_t page;
    struct span keep[4]; /* whole pages, in rising order */
};

/* For clone(). @luggage lies in one of its own spans. */
int rguard__vigil(void *luggage);
uint64_t rguard__letter_check(const struct letter *l);

#endif
