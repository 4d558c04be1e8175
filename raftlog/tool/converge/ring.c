/* SPDX-License-Identifier: Apache-2.0 */
/* Reads a trace ring while a node writes it. Invariant: a record is kept only if its seq was right
 * both before and after it was copied, so no torn record ever becomes an event. */
#include "ring.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "text.h"

#define HEADER_BYTES 4096u

void cv_ring_path(const struct cv_ring *r, char *buf, size_t cap)
{
    snprintf(buf, cap, "/proc/%d/fd/%d", (int)getpid(), r->fd);
}

int cv_ring_create(struct cv_ring *r, uint64_t capacity)
{
    *r = (struct cv_ring){.fd = memfd_create("rguard-trace", MFD_CLOEXEC)};
    if (r->fd < 0) {
        return -errno;
    }
    /* The library's writer formats the ring, so the format is described in one place only. */
    char path[64];
    cv_ring_path(r, path, sizeof path);
    int rv = rguard_trace_open(path, capacity);
    if (rv != 0) {
        goto fail;
    }
    rguard_trace_close();
    r->bytes = HEADER_BYTES + (size_t)capacity * sizeof(struct rguard_trace_record);
    void *map = mmap(NULL, r->bytes, PROT_READ, MAP_SHARED, r->fd, 0);
    if (map == MAP_FAILED) {
        rv = -errno;
        goto fail;
    }
    r->header = map;
    return 0;
fail:
    close(r->fd);
    r->fd = -1;
    return rv;
}

/* Returns true if a replica has opened after the record that is read next. The writer of that one
 * is then gone, although no process has exited if it has restarted in place. */
static bool started_since(const struct cv_ring *r, const struct rguard_trace_record *records,
                          uint64_t head)
{
    for (uint64_t n = r->next + 1; n < head; n++) {
        const struct rguard_trace_record *slot = &records[n % r->header->capacity];
        if (__atomic_load_n(&slot->seq, __ATOMIC_ACQUIRE) == n + 1 &&
            slot->event == RGUARD_TRACE_START) {
            return true;
        }
    }
    return false;
}

void cv_ring_read(struct cv_ring *r, struct cv_events *out)
{
    const struct rguard_trace_header *h = r->header;
    const struct rguard_trace_record *records =
        (const struct rguard_trace_record *)(const void *)((const char *)h + HEADER_BYTES);
    uint64_t head = __atomic_load_n(&h->head, __ATOMIC_ACQUIRE);
    if (head - r->next > h->capacity) {
        r->lost += head - r->next - h->capacity;
        r->next = head - h->capacity;
    }
    while (r->next < head) {
        const struct rguard_trace_record *slot = &records[r->next % h->capacity];
        uint64_t seq = __atomic_load_n(&slot->seq, __ATOMIC_ACQUIRE);
        struct rguard_trace_record copy = *slot;
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        uint64_t again = __atomic_load_n(&slot->seq, __ATOMIC_RELAXED);
        if (seq == r->next + 1 && again == seq) {
            cv_events_add(out, &copy);
        } else if (seq > r->next + 1 || again > r->next + 1) {
            r->lost++;
        } else if (r->next < r->orphans || started_since(r, records, head)) {
            r->torn++;
        } else {
            return;
        }
        r->next++;
    }
}

void cv_ring_writer_ended(struct cv_ring *r)
{
    r->orphans = __atomic_load_n(&r->header->head, __ATOMIC_ACQUIRE);
}

void cv_ring_close(struct cv_ring *r)
{
    if (r->header != NULL) {
        munmap((void *)(uintptr_t)r->header, r->bytes);
        close(r->fd);
    }
    *r = (struct cv_ring){.fd = -1};
}

void cv_events_add(struct cv_events *e, const struct rguard_trace_record *r)
{
    e->v = cv_reserve(e->v, e->n, &e->cap, sizeof *e->v);
    e->v[e->n++] = *r;
}

void cv_events_free(struct cv_events *e)
{
    free(e->v);
    *e = (struct cv_events){0};
}
