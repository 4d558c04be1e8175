/* SPDX-License-Identifier: Apache-2.0 */
/* A directory records how the times in its commands are read (replica/time/reading.c), and backups carry that record. */
#ifndef RGUARD_RAFTLOG_NODE_READING_H
#define RGUARD_RAFTLOG_NODE_READING_H

#include <stdint.h>

/* Each field is a version of the engine plus 1, and so has at most this many bits. */
#define RGUARD_READING_BITS 17u

/* These are the numbers of the markers RGUARD_MARKER_TIMED and RGUARD_MARKER_UNTIMED, or 0. */
struct rguard_reading
{
    uint64_t timed, untimed;
};

/* These two convert a record to and from one number, which is 0 if it says nothing. */
static inline uint64_t rguard__reading_pack(struct rguard_reading r)
{
    const uint64_t mask = (UINT64_C(1) << RGUARD_READING_BITS) - 1;
    return (r.timed & mask) | (r.untimed & mask) << RGUARD_READING_BITS;
}

static inline struct rguard_reading rguard__reading_unpack(uint64_t number)
{
    const uint64_t mask = (UINT64_C(1) << RGUARD_READING_BITS) - 1;
    return (struct rguard_reading){number & mask, number >> RGUARD_READING_BITS & mask};
}

#endif
