/* SPDX-License-Identifier: Apache-2.0 */
/* Tells an engine's author about an undeclared write: which slot, which store, and how to fix it.
 * In strict mode it also prints file and line, and ends the process. Nothing
 * here runs in a signal handler. */
#include "guard/arena/window/window.h"

#include "guard/violation/stack.h"

#include <dlfcn.h>
#include <errno.h>
#include <inttypes.h>
#include <link.h>
#include <stdio.h>

#define SHOWN_FRAMES 4u

/* A location names an instruction in the way that addr2line needs. */
struct location
{
    /* This is the path of the shared object, or "" for the program itself. */
    const char *file;
    uint64_t offset;
};

static struct location location_of(uint64_t pc)
{
    Dl_info info;
    struct link_map *map;
    if (dladdr1((const void *)(uintptr_t)pc, &info, (void **)&map, RTLD_DL_LINKMAP) == 0) {
        return (struct location){"", pc};
    }
    return (struct location){map->l_name, pc - map->l_addr};
}

/* ---- one line -------------------------------------------------------------------------------- */

/* Prints the advice for a violation that knows the exact byte and store. */
static int about_byte(const struct rguard_violation *v, char *buf, size_t cap)
{
    struct rguard_owner o = {.size = sizeof o};
    const struct location store = location_of(v->pc);
    if (rguard_owner((const void *)(uintptr_t)v->address, &o) != 0 || o.object == NULL) {
        return 0;
    }
    return snprintf(buf, cap,
                    "undeclared write to byte %" PRId64
                    " of the slot %p (%zu bytes) in arena %s, "
                    "by %s %s+0x%" PRIx64
                    ": call rguard_touch(slot, %zu) before it, or declare a "
                    "part that holds all it writes%s",
                    o.offset, o.object, o.len, o.name,
                    v->signo != 0 ? "the store at" : "a store at or after",
                    store.file[0] != '\0' ? store.file : program_invocation_short_name,
                    store.offset, o.len, rguard__strict ? "" : "; RGUARD_STRICT=1 shows the line");
}

/* Prints the advice for a violation that knows only the page, and names the first live slot on
 * it. */
static int about_page(const struct rguard_violation *v, char *buf, size_t cap)
{
    const rguard_arena *a = rguard__arena_at(v->address, RGUARD__PUBLIC);
    struct rguard__slot s, first = {0};
    char others[48] = "";
    unsigned n = 0;
    rguard__enter();
    for (uintptr_t at = v->address; a != NULL && at < v->address + rguard__page &&
                                    rguard__slot_find(a, at, &s) && (uintptr_t)s.end > at;
         at = (uintptr_t)s.end) {
        if (s.header_ok && s.state == RGUARD__LIVE && n++ == 0) {
            first = s;
        }
    }
    rguard__leave();
    if (n == 0) {
        return 0;
    }
    if (n > 1) {
        snprintf(others, sizeof others, ", or one of the %u after it,", n - 1);
    }
    return snprintf(buf, cap,
                    "the slot %p (%zu bytes) in arena %s%s has changed undeclared: %scall "
                    "rguard_touch() before each write; RGUARD_STRICT=1 finds the store in apply, "
                    "RGUARD_SEAL_MPROTECT outside",
                    (void *)first.obj, first.len, a->name, others,
                    v->access != RGUARD_ACCESS_WRITE ? "unless a bit has flipped, " : "");
}

int rguard_violation_advice(const struct rguard_violation *v, char *buf, size_t cap)
{
    if (v == NULL || (buf == NULL && cap > 0)) {
        return -EINVAL;
    }
    if (cap > 0) {
        buf[0] = '\0';
    }
    if (v->kind != RGUARD_V_UNDECLARED_WRITE && v->kind != RGUARD_V_PAGE_DIGEST) {
        return 0;
    }
    return v->pages > 0 ? about_page(v, buf, cap) : about_byte(v, buf, cap);
}

/* ---- the store ------------------------------------------------------------------------------- */

void rguard__blame_caller(struct rguard_violation *v, uintptr_t caller)
{
    Dl_info info;
    if (strstr(location_of(v->pc).file, "/libc.so") != NULL &&
        dladdr((const void *)caller, &info) != 0) {
        v->pc = v->frames[0] = caller - 1;
    }
}

void rguard__strict_stop(struct rguard_violation *v)
{
    char advice[512], head[600];
    struct rguard__stack stack = {.title = ""};
    (void)rguard_violation_advice(v, advice, sizeof advice);
    snprintf(head, sizeof head, "raftguard: entry %" PRIu64 ": %s\n", v->index, advice);
    rguard__stack_from(&stack, v->frames, (uint32_t)rguard__min(v->n_frames, SHOWN_FRAMES), true);
    rguard__print_stacks(head, &stack, 1, true);
    rguard__die(v);
}
