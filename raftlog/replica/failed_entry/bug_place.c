/* SPDX-License-Identifier: Apache-2.0 */
/* This file says where a memory bug is: by its site, which a mitigation needs, and in words for the
 * engine's author, as in "of a block of 24 bytes allocated in put (server+0x1234), in copy < put". */
#include "raftlog/replica/failed_entry/mitigation_table.h"

#include <dlfcn.h>
#include <inttypes.h>
#include <stdio.h>

/* The place of a bug names at most this many of the functions that were running. */
#define PLACE_NAMES 3u

/* An older block that has missed its site's padding is about to be loaded anew, by other callers. So
 * those are left open where that is affordable. */
struct rguard__mitigation rguard__blocks_of_bug(const struct rguard_violation *v,
                                                const struct rguard__diagnosis *d)
{
    struct rguard__mitigation m = {.site = rguard__locate_by_build(d->site), .in_heap = d->in_heap};
    if (d->in_heap) {
        const bool is_open = d->was_expected &&
                             rguard__padding_needed(d) < rguard__padding_bytes(d->affordable_step);
        m.scope = rguard__scope_of(d, v->alloc_frames, is_open ? 0 : v->n_alloc_frames);
    } else {
        memcpy(m.arena, v->arena, strnlen(v->arena, sizeof m.arena - 1));
    }
    return m;
}

/* Returns true if @name begins with the name of a function of the C++ or Rust standard library. */
static bool is_standard(const char *name)
{
    static const char *const prefixes[] = {
        "std::", "__gnu_cxx::", "core::", "alloc::", "hashbrown::", "__rust"};
    bool found = false;
    for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++) {
        found |= strncmp(name, prefixes[i], strlen(prefixes[i])) == 0;
    }
    return found;
}

/* Returns true if the function @name only allocates for its caller, as xmalloc() does. */
static bool is_wrapper(const char *name)
{
    const size_t len = strlen(name);
    return is_standard(name) || strstr(name, "raw_vec") != NULL ||
           strcasestr(name, "malloc") != NULL ||
           (len >= 5 && strcasecmp(name + len - 5, "alloc") == 0);
}

/* Returns the innermost return address of the allocating @stack that lies in the user's own code: in
 * the module of apply() if possible, and in no wrapper. If there is none, it returns @site. */
static uint64_t own_call(const rguard_replica *rep, const uint64_t *stack, uint64_t site)
{
    const uint64_t own = rguard__locate_by_path((uintptr_t)rep->apply.engine.apply).module;
    uint64_t in_library = 0;
    char name[RGUARD__SYMBOLS_BYTES];
    for (unsigned i = 0; i < RGUARD_SLOT_FRAMES && stack[i] != 0; i++) {
        rguard__symbolize(&(uint64_t){stack[i] - 1}, 1, name);
        if (is_wrapper(name)) {
            continue;
        }
        if (rguard__locate_by_path(stack[i]).module == own) {
            return stack[i];
        }
        if (in_library == 0 && strcmp(name, RGUARD__NO_SYMBOLS) != 0) {
            in_library = stack[i];
        }
    }
    return in_library != 0 ? in_library : site;
}

bool rguard__lacks_caller(const rguard_replica *rep, const struct rguard__diagnosis *d,
                          const uint64_t *stack)
{
    char name[RGUARD__SYMBOLS_BYTES];
    /* Only these two errors call for padding. */
    if (d->error != RGUARD__OVERRUN && d->error != RGUARD__UNDERRUN) {
        return false;
    }
    /* A stack that has the callers of a scope is good enough, whatever their names are. */
    if (stack[RGUARD__SCOPE_CALLERS] != 0) {
        return false;
    }
    /* A simulated replica reads no symbols. */
    if (rguard__is_simulated(rep)) {
        return false;
    }
    for (unsigned i = 0; stack[i] != 0; i++) {
        rguard__symbolize(&(uint64_t){stack[i] - 1}, 1, name);
        if (!is_wrapper(name)) {
            return false;
        }
    }
    return true;
}

/* Cuts the line of function @names down to the innermost ones, from the first that is not standard. */
static const char *shortened(char *names)
{
    while (is_standard(names) && strstr(names, " < ") != NULL) {
        names = strstr(names, " < ") + 3;
    }
    char *at = names;
    for (unsigned i = 0; i < PLACE_NAMES && at != NULL; i++) {
        at = strstr(at + 1, " < ");
    }
    if (at != NULL) {
        *at = '\0';
    }
    return names;
}

/* Returns the name of the program or library that has the code at @address, without its folder. */
static const char *file_of(uint64_t address)
{
    Dl_info in;
    const char *path = dladdr((void *)(uintptr_t)address, &in) != 0 ? in.dli_fname : NULL;
    if (path == NULL) {
        return "";
    }
    const char *slash = strrchr(path, '/');
    return slash != NULL ? slash + 1 : path;
}

struct rguard__mitigation rguard__locate_bug(const rguard_replica *rep,
                                             const struct rguard_violation *v,
                                             const struct rguard__diagnosis *d,
                                             const struct rguard__crash *crash)
{
    struct rguard__mitigation m = rguard__blocks_of_bug(v, d);
    struct rguard_text place = {m.place, sizeof m.place, 0};
    char ran[RGUARD__SYMBOLS_BYTES] = "", allocated[RGUARD__SYMBOLS_BYTES] = "";
    const uint64_t *stack = crash != NULL ? crash->allocated : v->alloc_frames;
    /* A return address lies behind its call, and perhaps in the next function. */
    const uint64_t call = (d->in_heap ? own_call(rep, stack, d->site) : d->site) - 1;
    const bool reads_symbols = !rguard__is_simulated(rep);
    if (crash != NULL) {
        snprintf(ran, sizeof ran, "%s", crash->names);
    } else if (reads_symbols && v->pc != 0) {
        rguard__symbolize(v->frames, v->n_frames, ran);
    }
    if (m.site.module != 0 && reads_symbols) {
        rguard__symbolize(&call, 1, allocated);
    }
    rguard__text_add(&place, "of a block");
    if (d->len != 0) {
        rguard__text_add(&place, " of %" PRIu64 " bytes", d->len);
    }
    if (allocated[0] != '\0') {
        rguard__text_add(&place, " allocated in %.64s (%.32s+0x%" PRIx64 ")", allocated,
                         file_of(call), rguard__locate_by_path(call).offset + 1);
    }
    if (ran[0] != '\0') {
        rguard__text_add(&place, ", %s %s", rguard__was_found_later(v) ? "found in" : "in",
                         shortened(ran));
    }
    return m;
}
