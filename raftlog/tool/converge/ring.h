/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_RING_H
#define CV_RING_H

#include <raftguard/trace.h>
#include <stddef.h>
#include <stdint.h>

/* Reads the trace ring of guard/trace.h. The supervisor owns each ring as a memfd. So the ring
 * never touches the disk whose latency is measured, outlives the node that writes it, and vanishes
 * with the supervisor. It is read while it is written: nothing is lost as long as the reader runs
 * at least once each time the ring wraps. */

/* Holds trace records in a growing array, in the order in which they were written. */
struct cv_events
{
    struct rguard_trace_record *v;
    size_t n, cap;
};

struct cv_ring
{
    int fd;
    const struct rguard_trace_header *header;
    size_t bytes;
    /* The record with this number is read next. */
    uint64_t next;
    /* This many records were overwritten before they were read. */
    uint64_t lost;
    /* This many records were left unfinished by a writer that died. */
    uint64_t torn;
    /* Records with a lower number than this were begun by a process that has exited. If one of them
     * is unfinished, it is skipped instead of waited for. */
    uint64_t orphans;
};

/* Creates a ring of @capacity records and maps it. Returns 0 or a negative error. */
int cv_ring_create(struct cv_ring *r, uint64_t capacity);

/* Writes to @buf a path by which another process of this user can open the ring. */
void cv_ring_path(const struct cv_ring *r, char *buf, size_t cap);

/* Appends all new records to @out. Reading stops at an unfinished record for as long as its writer
 * has neither exited nor restarted in place, since it may only be waiting for a processor. */
void cv_ring_read(struct cv_ring *r, struct cv_events *out);

/* Tells the ring that its writer has exited, so that unfinished records are skipped as torn. Call
 * it before the next writer starts. */
void cv_ring_writer_ended(struct cv_ring *r);

/* Unmaps and closes the ring, if it was created. */
void cv_ring_close(struct cv_ring *r);

/* Appends a copy of @r to @e. */
void cv_events_add(struct cv_events *e, const struct rguard_trace_record *r);
/* Frees the records and leaves @e empty. */
void cv_events_free(struct cv_events *e);

#endif
