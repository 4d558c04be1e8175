/* SPDX-License-Identifier: Apache-2.0 */
/* Violation records as a reader sees them: names, text, JSON, the ring, the crash file.
 *
 * Invariant of the ring: cell n % 64 holds record n completely if and only if its seq is n + 1,
 * before and after it was copied. Writers (trap.c) never wait for readers; a reader that was lapped
 * counts what it lost and goes on with the oldest record that is left. */
#include "guard/guard_internal.h"

#include <raftguard/crc32c.h>

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

const char *rguard_violation_kind_name(uint32_t kind)
{
    switch (kind) {
#define RGUARD_VIOLATION_NAME(name, value, text) \
    case name:                                   \
        return text;
        RGUARD_VIOLATION_KINDS(RGUARD_VIOLATION_NAME)
#undef RGUARD_VIOLATION_NAME
        default:
            return "?";
    }
}

const char *rguard_violation_class_name(uint32_t class_)
{
    static const char *const names[] = {"none", "precise", "imprecise", "log", "diverged", "fatal"};
    return class_ < sizeof names / sizeof names[0] ? names[class_] : "?";
}

static const char *access_name(uint32_t access)
{
    static const char *const names[] = {"unknown", "read", "write"};
    return access < sizeof names / sizeof names[0] ? names[access] : "?";
}

/* An arena's name is the caller's: anything that would break a line or a string becomes '_'. */
static void safe_name(const struct rguard_violation *v, char out[sizeof v->arena])
{
    size_t i = 0;
    for (; i < sizeof v->arena - 1 && v->arena[i] != '\0'; i++) {
        char c = v->arena[i];
        out[i] = c <= ' ' || c == '"' || c == '\\' || c == '=' || c > '~' ? '_' : c;
    }
    out[i] = '\0';
}

int rguard_violation_text(const struct rguard_violation *v, char *buf, size_t cap)
{
    if (v == NULL || (buf == NULL && cap > 0)) {
        return -EINVAL;
    }
    char name[sizeof v->arena];
    safe_name(v, name);
    return snprintf(buf, cap,
                    "violation=%s class=%s arena=%s offset=%" PRId64 " past_end=%" PRId64
                    " access=%s address=0x%" PRIx64 " pc=0x%" PRIx64 " signo=%" PRId32
                    " term=%" PRIu64 " index=%" PRIu64 " tid=%" PRIu32 " repeat=%" PRIu32,
                    rguard_violation_kind_name(v->kind), rguard_violation_class_name(v->class_),
                    name[0] != '\0' ? name : "-", v->offset, v->slot_offset, access_name(v->access),
                    v->address, v->pc, v->signo, v->term, v->index, v->tid, v->repeat);
}

/* Appends to a buffer that may be too small, counting what was needed. */
struct sink
{
    char *buf;
    size_t cap;
    size_t len;
};

__attribute__((format(printf, 2, 3))) static void put(struct sink *s, const char *format, ...)
{
    va_list ap;
    va_start(ap, format);
    int n = s->len < s->cap ? vsnprintf(s->buf + s->len, s->cap - s->len, format, ap)
                            : vsnprintf(NULL, 0, format, ap);
    va_end(ap);
    s->len += n > 0 ? (size_t)n : 0;
}

static void put_slot(struct sink *s, const char *what, uint32_t tid, const uint64_t *frames,
                     uint32_t n)
{
    if (tid == 0) {
        return;
    }
    put(s, ",\"%s\":{\"tid\":%" PRIu32 ",\"frames\":[", what, tid);
    for (uint32_t i = 0; i < n && i < RGUARD_SLOT_FRAMES; i++) {
        put(s, "%s\"0x%" PRIx64 "\"", i > 0 ? "," : "", frames[i]);
    }
    put(s, "]}");
}

int rguard_violation_json(const struct rguard_violation *v, char *buf, size_t cap)
{
    if (v == NULL || (buf == NULL && cap > 0)) {
        return -EINVAL;
    }
    char name[sizeof v->arena];
    safe_name(v, name);
    struct sink s = {buf, cap, 0};
    put(&s, "{\"kind\":\"%s\",\"class\":\"%s\",\"arena\":\"%s\",\"arena_id\":%" PRIu32,
        rguard_violation_kind_name(v->kind), rguard_violation_class_name(v->class_), name,
        v->arena_id);
    put(&s, ",\"offset\":%" PRId64 ",\"past_end\":%" PRId64 ",\"access\":\"%s\"", v->offset,
        v->slot_offset, access_name(v->access));
    put(&s, ",\"address\":\"0x%" PRIx64 "\",\"pc\":\"0x%" PRIx64 "\"", v->address, v->pc);
    put(&s, ",\"signo\":%" PRId32 ",\"si_code\":%" PRId32, v->signo, v->si_code);
    put(&s, ",\"term\":%" PRIu64 ",\"index\":%" PRIu64 ",\"monotonic_ns\":%" PRIu64, v->term,
        v->index, v->monotonic_ns);
    put(&s, ",\"tid\":%" PRIu32 ",\"repeat\":%" PRIu32 ",\"frames\":[", v->tid, v->repeat);
    for (uint32_t i = 0; i < v->n_frames && i < RGUARD_VIOLATION_FRAMES; i++) {
        put(&s, "%s\"0x%" PRIx64 "\"", i > 0 ? "," : "", v->frames[i]);
    }
    put(&s, "]");
    if (v->pages > 0) {
        put(&s, ",\"pages\":%" PRIu32, v->pages);
    }
    if (v->what[0] != '\0') {
        put(&s, ",\"what\":\"%.*s\"", (int)strnlen(v->what, sizeof v->what), v->what);
    }
    put_slot(&s, "allocated", v->alloc_tid, v->alloc_frames, v->n_alloc_frames);
    put_slot(&s, "freed", v->free_tid, v->free_frames, v->n_free_frames);
    put(&s, "}");
    return (int)s.len;
}

/* "    #0 0x55.. function+0x12 (program+0x1234)"; addr2line takes the last part. */
static void put_frames(struct sink *s, const uint64_t *frames, uint32_t n, uint32_t max)
{
    for (uint32_t i = 0; i < n && i < max; i++) {
        Dl_info info;
        put(s, "    #%" PRIu32 " 0x%" PRIx64, i, frames[i]);
        if (dladdr((const void *)(uintptr_t)frames[i], &info) != 0 && info.dli_fname != NULL) {
            const char *base = strrchr(info.dli_fname, '/');
            uint64_t at = frames[i] - (uintptr_t)info.dli_fbase;
            if (info.dli_sname != NULL) {
                put(s, " %s+0x%" PRIx64, info.dli_sname, frames[i] - (uintptr_t)info.dli_saddr);
            }
            put(s, " (%s+0x%" PRIx64 ")", base != NULL ? base + 1 : info.dli_fname, at);
        }
        put(s, "\n");
    }
}

int rguard_violation_report(const struct rguard_violation *v, char *buf, size_t cap)
{
    if (v == NULL || (buf == NULL && cap > 0)) {
        return -EINVAL;
    }
    struct sink s = {buf, cap, 0};
    int n = rguard_violation_text(v, buf, cap);
    s.len = n > 0 ? (size_t)n : 0;
    put(&s, "\n");
    if (v->pages > 0) {
        put(&s, "  pages: %" PRIu32 ", the first at 0x%" PRIx64 "\n", v->pages, v->address);
    }
    if (v->what[0] != '\0') {
        put(&s, "  called: %.*s()\n", (int)strnlen(v->what, sizeof v->what), v->what);
    }
    put(&s, "  at:\n");
    put_frames(&s, v->frames, v->n_frames, RGUARD_VIOLATION_FRAMES);
    if (v->alloc_tid != 0) {
        put(&s, "  slot allocated by thread %" PRIu32 ":\n", v->alloc_tid);
        put_frames(&s, v->alloc_frames, v->n_alloc_frames, RGUARD_SLOT_FRAMES);
    }
    if (v->free_tid != 0) {
        put(&s, "  slot freed by thread %" PRIu32 ":\n", v->free_tid);
        put_frames(&s, v->free_frames, v->n_free_frames, RGUARD_SLOT_FRAMES);
    }
    return (int)s.len;
}

int rguard_violation_next(struct rguard_violation *out, uint64_t *lost)
{
    struct rguard__ring *ring = &rguard__ring;
    int found = 0;
    while (out != NULL && found == 0) {
        uint64_t tail = __atomic_load_n(&ring->tail, __ATOMIC_ACQUIRE);
        uint64_t head = __atomic_load_n(&ring->head, __ATOMIC_ACQUIRE);
        if (tail == head) {
            break;
        }
        if (head - tail > RGUARD__RING) { /* lapped */
            uint64_t oldest = head - RGUARD__RING;
            if (__atomic_compare_exchange_n(&ring->tail, &tail, oldest, false, __ATOMIC_ACQ_REL,
                                            __ATOMIC_RELAXED)) {
                __atomic_fetch_add(&ring->lost, oldest - tail, __ATOMIC_RELAXED);
            }
            continue;
        }
        struct rguard__ring_cell *cell = &ring->cells[tail % RGUARD__RING];
        if (__atomic_load_n(&cell->seq, __ATOMIC_ACQUIRE) != tail + 1) {
            if (__atomic_load_n(&ring->head, __ATOMIC_ACQUIRE) - tail > RGUARD__RING) {
                continue; /* overwritten meanwhile */
            }
            break; /* its writer is not done */
        }
        struct rguard_violation copy = cell->v;
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        if (__atomic_load_n(&cell->seq, __ATOMIC_RELAXED) == tail + 1 &&
            __atomic_compare_exchange_n(&ring->tail, &tail, tail + 1, false, __ATOMIC_ACQ_REL,
                                        __ATOMIC_RELAXED)) {
            *out = copy;
            found = 1;
        }
    }
    if (lost != NULL) {
        *lost = __atomic_load_n(&ring->lost, __ATOMIC_RELAXED);
    }
    return found;
}

int rguard_crash_read(const char *path, struct rguard_violation *out)
{
    if (path == NULL || out == NULL) {
        return -EINVAL;
    }
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    struct rguard__crash crash;
    ssize_t n = read(fd, &crash, sizeof crash);
    int rv = n < 0 ? -errno : 0;
    close(fd);
    if (rv != 0) {
        return rv;
    }
    if (n != (ssize_t)sizeof crash || crash.magic != RGUARD__CRASH_MAGIC ||
        crash.version != RGUARD__CRASH_VERSION || crash.size != sizeof crash ||
        crash.crc != rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc))) {
        return RGUARD_ECHECKSUM;
    }
    *out = crash.v;
    return 0;
}
