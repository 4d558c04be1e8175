/* SPDX-License-Identifier: Apache-2.0 */
/* Formats a violation as one line, as a JSON object, or as a report with backtraces.
 *
 * Invariant: the record may be damaged, so every count and string is bounded by its field's
 * size. */
#include "guard/violation/violation.h"

#include <dlfcn.h>
#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "guard/support/json.h"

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

/* Copies the arena's name, which the user chose, with '_' for any byte that would break a log line
 * or a JSON string. */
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

/* A sink appends to a buffer that may be too small, and counts the bytes that were needed. */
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

static void put_json_bytes(void *s, const char *bytes, size_t len)
{
    put(s, "%.*s", (int)len, bytes);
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
        put(&s, ",\"what\":");
        rguard__json_string(v->what, sizeof v->what, put_json_bytes, &s);
    }
    put_slot(&s, "allocated", v->alloc_tid, v->alloc_frames, v->n_alloc_frames);
    put_slot(&s, "freed", v->free_tid, v->free_frames, v->n_free_frames);
    put(&s, "}");
    return (int)s.len;
}

/* Prints a line for each frame, as in "#0 0x55.. function+0x12 (program+0x1234)". The last part is
 * what addr2line takes. */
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
