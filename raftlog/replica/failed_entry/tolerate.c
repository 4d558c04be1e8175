/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps a replica's table of mitigations, and hands it on:
 *
 *     a violation that repeats --+                +--> the engine's arenas, and the guarded heap
 *     a peer's table ------------+--> the table --+--> the file "mitigations"
 *     the file, at a start ------+                +--> every peer, after its handshake or a change
 *
 * The table is only advice. A replica that lacks it meets the fault itself, and one that has too
 * much of it wastes memory. So it does not go through the log, and is merged in any order.
 *
 * Invariant: the table holds only sites of this build of the program. A muted replica does not send
 * it, because nothing leaves a replica whose memory may be damaged. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "guard/window/window.h"
#include "wal/disk/data_dir.h"

#include <dlfcn.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

/* The log is told of new hits at most once in this many ms. */
#define HITS_LOG_MS 60000u
/* The place of a bug names at most this many of the functions that were running. */
#define PLACE_NAMES 3u
/* A snapshot follows a tolerated entry after so many election timeouts. That pause grows each time,
 * up to the second number. */
#define SNAPSHOT_TIMEOUTS      60u
#define MOST_SNAPSHOT_TIMEOUTS 3600u
/* An engine that blocks the loop for its snapshot takes none for that above this many bytes. */
#define MOST_BLOCKING_BYTES (16u << 20)
#define OVER_BUDGET         "the budget for padding has run out"

static bool merge(rguard_replica *rep, const struct rguard__mitigations *from, uint64_t peer);
static void changed(rguard_replica *rep);
static void put_into_force(rguard_replica *rep);
static void store(rguard_replica *rep);
static void spread(rguard_replica *rep);
static void announce(const rguard_replica *rep, unsigned i, uint64_t index, uint64_t peer);

bool rguard__tolerates(const rguard_replica *rep)
{
    return rep->node.opt.on_repeat >= RGUARD_REPEAT_TOLERATE;
}

static bool is_simulated(const rguard_replica *rep)
{
    return rep->node.seams.die != NULL;
}

/* Returns the guarded heap, or NULL. A simulated replica has none of its own. */
static const struct rguard__heap *heap_of(const rguard_replica *rep)
{
    return is_simulated(rep) ? NULL : rguard__heap(NULL);
}

uint64_t rguard__own_build(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    t->build = t->build != 0 ? t->build : rguard__build_with((uintptr_t)rep->apply.engine.apply);
    return t->build;
}

/* Returns the table, which it creates if need be, or NULL without memory. */
static struct rguard__mitigations *table_of(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    if (t->table == NULL && (t->table = calloc(1, sizeof *t->table)) != NULL) {
        t->table->build = rguard__own_build(rep);
    }
    return t->table;
}

/* ---- a violation ----------------------------------------------------------------------------- */

/* A window diagnoses its violation before the rewind wipes out the traces. */
static struct rguard__diagnosis diagnosis_of(const rguard_replica *rep,
                                             const struct rguard_violation *v)
{
    const rguard_window *w = rep->apply.window;
    struct rguard__diagnosis d;
    if (w != NULL && w->violation.monotonic_ns == v->monotonic_ns &&
        w->violation.address == v->address && w->violation.kind == v->kind) {
        return w->diagnosis;
    }
    rguard__diagnose(v, &d);
    return d;
}

static void say_over_budget(rguard_replica *rep)
{
    if (!rep->tolerance.over_budget) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    OVER_BUDGET
                    ", so further blocks get none, and an overrun or underrun of one "
                    "is not tolerated; fix the engine");
    }
    rep->tolerance.over_budget = true;
}

/* Appends how much padding the error @d needs, if any. */
static void add_need(struct rguard_text *t, const struct rguard__diagnosis *d)
{
    if (d->error == RGUARD__OVERRUN || d->error == RGUARD__UNDERRUN) {
        rguard__text_add(t, "; each such block needs at least %" PRIu64 " bytes of padding",
                         rguard__padding_needed(d));
    }
    rguard__text_add(t, "%s", d->over_budget ? "; " OVER_BUDGET : "");
}

/* Returns the site of the bug @v, with its arena or its scope. An older block that has missed its site's
 * padding is about to be loaded anew, by other callers. So those are left open where that is affordable. */
static struct rguard__mitigation blocks_of(const struct rguard_violation *v,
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

/* A known bug need not strike twice: a block that lacks its mitigation gets it by the first rollback. */
static void recognize(rguard_replica *rep, struct rguard_failure *f,
                      const struct rguard_violation *v, const struct rguard__crash *crash)
{
    const struct rguard__diagnosis d = crash != NULL ? crash->diagnosis : diagnosis_of(rep, v);
    const struct rguard__mitigation bug = blocks_of(v, &d);
    unsigned at = 0;
    const enum rguard__step step =
        rguard__mitigations_recognize(rep->tolerance.table, &d, &bug, &at);
    f->needs_snapshot = step != RGUARD__STEP_NONE && d.is_old != 0;
    if (step == RGUARD__STEP_WIDENED) {
        announce(rep, at, crash != NULL ? crash->v.index : v->index, 0);
        changed(rep);
    }
}

/* Lets the replica apply entries, and the process restart, in spite of the last image's damage. */
static void drop_incurable(rguard_replica *rep)
{
    rep->tolerance.incurable = (struct rguard__diagnosis){.site = 0};
    rguard__history_drop_incurable();
}

/* Adds or widens a mitigation. Returns true also if the table covers the error already, and only the
 * block was older; false if the error cannot be made harmless, or a bound is reached. */
static bool mitigate(rguard_replica *rep, const struct rguard_violation *v,
                     struct rguard__diagnosis d, const struct rguard__crash *crash)
{
    unsigned at = 0;
    if (d.error == RGUARD__NO_DIAGNOSIS || RGUARD_TEST_OFF("tolerate") ||
        (d.in_heap && heap_of(rep) == NULL) || table_of(rep) == NULL) {
        return false;
    }
    const struct rguard__mitigation bug = rguard__locate_bug(rep, v, &d, crash);
    const enum rguard__step step =
        rguard__mitigations_step(rep->tolerance.table, v->index, &d, &bug, &at);
    if (d.over_budget) {
        say_over_budget(rep);
    }
    if (step == RGUARD__STEP_NONE) {
        char what[32] = "a bug", need[128] = "";
        add_need(&(struct rguard_text){need, sizeof need, 0}, &d);
        if (v->index != 0) {
            snprintf(what, sizeof what, "entry %" PRIu64, v->index);
        }
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "%s is beyond the bounds of the mitigations: %s %s%s", what,
                    rguard__error_name(d.error), bug.place, need);
        return false;
    }
    if (step == RGUARD__STEP_WIDENED) {
        announce(rep, at, v->index, 0);
    } else {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "entry %" PRIu64 " has hit a block that lacks its mitigation: %s %s", v->index,
                    rguard__error_name(d.error), bug.place);
    }
    drop_incurable(rep);
    changed(rep);
    return true;
}

enum rguard_next_step rguard__tolerate(rguard_replica *rep, struct rguard_failure *f,
                                       const struct rguard_violation *v,
                                       const struct rguard__crash *crash)
{
    RGUARD_ASSERT(f->tolerates == rguard__tolerates(rep) && !f->cannot_mitigate);
    if (rguard__next_step(*f) == RGUARD_NEXT_RETRY && rguard__mitigation_count(rep) > 0 &&
        (crash != NULL || f->kind == RGUARD_FAILURE_VIOLATION)) {
        recognize(rep, f, v, crash);
    }
    if (rguard__next_step(*f) == RGUARD_NEXT_MITIGATE) {
        const struct rguard__diagnosis d = crash != NULL ? crash->diagnosis : diagnosis_of(rep, v);
        f->cannot_mitigate = !mitigate(rep, v, d, crash);
        f->needs_snapshot = !f->cannot_mitigate && d.is_old != 0;
        if (f->cannot_mitigate && crash != NULL && d.has_spread && d.by_chance) {
            rep->tolerance.incurable = d;
        }
    }
    const enum rguard_next_step step = rguard__next_step(*f);
    /* Most blocks know too few callers for a scope. If the replay meets the bug again, it is to show all. */
    if (step == RGUARD_NEXT_RETRY && crash != NULL && crash->diagnosis.in_heap &&
        heap_of(rep) != NULL) {
        heap_of(rep)->record_callers(crash->diagnosis.site, crash->diagnosis.len);
        rep->tolerance.records_until = UINT64_MAX;
    }
    if (step == RGUARD_NEXT_BLOCK) { /* The replica stops before the entry that is to blame. */
        drop_incurable(rep);
    }
    return step;
}

void rguard__incurable_text(const rguard_replica *rep, char line[RGUARD_BUG_LINE])
{
    const struct rguard__diagnosis *d = &rep->tolerance.incurable;
    line[0] = '\0';
    if (d->has_spread) {
        rguard__describe_incurable(d, line);
        add_need(&(struct rguard_text){line, RGUARD_BUG_LINE, strlen(line)}, d);
    }
}

bool rguard__mitigation_choose(rguard_replica *rep, const struct rguard_violation *v,
                               const struct rguard__diagnosis *d, struct rguard__mitigation *out)
{
    const struct rguard__mitigation bug = blocks_of(v, d);
    struct rguard__mitigations copy = {.n = 0};
    unsigned at = 0;
    if (d->in_heap > 1 || d->flags > RGUARD__COARSE_FLAGS || RGUARD_TEST_OFF("tolerate") ||
        (d->in_heap && (heap_of(rep) == NULL || heap_of(rep)->forget == NULL))) {
        return false;
    }
    if (rep->tolerance.table != NULL) {
        copy = *rep->tolerance.table;
    }
    const bool widens =
        rguard__mitigations_step(&copy, v->index, d, &bug, &at) == RGUARD__STEP_WIDENED;
    *out = copy.each[at];
    return widens && out->site.module != 0;
}

/* A peer's table may have brought the mitigation meanwhile. */
void rguard__mitigation_keep(rguard_replica *rep, const struct rguard_violation *v,
                             const struct rguard__diagnosis *d)
{
    struct rguard__mitigation m;
    if (rguard__mitigation_choose(rep, v, d, &m) && mitigate(rep, v, *d, NULL)) {
        spread(rep);
    }
}

bool rguard__tolerate_is_new_at(const rguard_replica *rep, uint64_t index)
{
    return rep->tolerance.table != NULL && rguard__mitigations_noted(rep->tolerance.table, index);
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
    return path == NULL ? "" : strrchr(path, '/') != NULL ? strrchr(path, '/') + 1 : path;
}

struct rguard__mitigation rguard__locate_bug(const rguard_replica *rep,
                                             const struct rguard_violation *v,
                                             const struct rguard__diagnosis *d,
                                             const struct rguard__crash *crash)
{
    struct rguard__mitigation m = blocks_of(v, d);
    struct rguard_text place = {m.place, sizeof m.place, 0};
    char ran[RGUARD__SYMBOLS_BYTES] = "", allocated[RGUARD__SYMBOLS_BYTES] = "";
    const uint64_t *stack = crash != NULL ? crash->allocated : v->alloc_frames;
    const uint64_t call = (d->in_heap ? own_call(rep, stack, d->site) : d->site) - 1;
    const bool reads_symbols = !is_simulated(rep);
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

/* ---- the table's users ----------------------------------------------------------------------- */

static void changed(rguard_replica *rep)
{
    FOR_EACH_PEER (c, &rep->peers) {
        c->boot.has_mitigations = false;
    }
    rep->tolerance.unsent = true;
    put_into_force(rep);
    store(rep);
}

static uint16_t bit_of_arena(size_t i)
{
    return (uint16_t)(1u << i % 16);
}

void rguard__mitigation_enforce(rguard_replica *rep, const struct rguard__mitigation *m)
{
    const struct rguard_engine *engine = &rep->apply.engine;
    const uintptr_t site =
        m->site.module != 0 ? rguard__code_address(m->site, RGUARD__BY_BUILD) : 0;
    if (m->site.module != 0 && site == 0) {
        return; /* The module has been unloaded. */
    }
    if (m->in_heap && heap_of(rep) != NULL) {
        heap_of(rep)->mitigate_finely(site, rguard__flags_in(m), &m->scope);
    }
    for (size_t i = 0;
         i < engine->n_arenas && !m->in_heap && rguard__may(&rep->node, RGUARD_MAY_CHANGE); i++) {
        if (strcmp(engine->arenas[i]->name, m->arena) == 0) {
            rguard__arena_mitigate(engine->arenas[i], site, m->flags);
            engine->arenas[i]->unpadded = rep->tolerance.table != NULL &&
                                          (rep->tolerance.table->unpadded & bit_of_arena(i)) != 0;
        }
    }
}

/* A worker may be allocating in the arenas while a snapshot is loaded, so they wait for its end. */
static void put_into_force(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    RGUARD_ASSERT(rguard__tolerates(rep) && t->table->build == rguard__own_build(rep));
    t->unapplied = !rguard__may(&rep->node, RGUARD_MAY_CHANGE);
    for (unsigned i = 0; i < t->table->n; i++) {
        rguard__mitigation_enforce(rep, &t->table->each[i]);
    }
}

/* Gives the heap the mitigations that another group of the host, the @replica, has in force. */
static void restore_in_heap(void *replica)
{
    rguard_replica *rep = replica;
    const struct rguard_trial *trial = &rep->warnings.trial;
    for (unsigned i = 0; i < rguard__mitigation_count(rep); i++) {
        if (rep->tolerance.table->each[i].in_heap) {
            rguard__mitigation_enforce(rep, &rep->tolerance.table->each[i]);
        }
    }
    if (trial->is_in_force && trial->mitigation.in_heap) {
        rguard__mitigation_enforce(rep, &trial->mitigation);
    }
}

void rguard__mitigation_withdraw(rguard_replica *rep, const struct rguard__mitigation *m)
{
    RGUARD_ASSERT(rguard__may(&rep->node, RGUARD_MAY_CHANGE));
    if (m->in_heap) {
        heap_of(rep)->forget(rguard__code_address(m->site, RGUARD__BY_BUILD));
        rguard__each_other_group(&rep->node, restore_in_heap); /* All groups share the heap. */
    }
    for (size_t i = 0; i < rep->apply.engine.n_arenas && !m->in_heap; i++) {
        rguard__rules_clear(&rep->apply.engine.arenas[i]->rules);
    }
    if (rep->tolerance.table != NULL) {
        put_into_force(rep);
    }
}

/* A table that cannot be stored, as on a full disk, is in force all the same. */
static void store(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    struct iovec bytes = {t->table, rguard__mitigations_seal(t->table)};
    const int rv = rguard__disk_write_file(rep->node.disk, RGUARD_FILE_MITIGATIONS, &bytes, 1);
    if (rv != 0 && !t->unstored) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "cannot store the mitigations: %s",
                    rguard_strerror(rv));
    }
    t->unstored = rv != 0;
}

static void say_unpadded(const rguard_replica *rep, const rguard_arena *a)
{
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "arena %s has no room for padding, so its overruns and underruns are not "
                "tolerated; fix the engine",
                a->name);
}

/* Forgets that the arenas have refused allocations. */
static void forget_crowding(rguard_replica *rep)
{
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        rep->apply.engine.arenas[i]->crowded = false;
    }
}

/* Notes the present entry if padding has absorbed a write since the last call. */
static void date_padding_hits(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    const uint64_t hits =
        rguard__tolerated(rep, RGUARD__OVERRUN) + rguard__tolerated(rep, RGUARD__UNDERRUN);
    if (hits != t->padding_hits) {
        t->padding_hits = hits;
        t->padding_hit_index = rguard__state_index(&rep->apply);
    }
}

void rguard__padding_protects_log(rguard_replica *rep)
{
    date_padding_hits(rep);
    if (rep->tolerance.padding_hit_index > rguard__snapshot_index(rep->raft)) {
        forget_crowding(rep);
    }
}

bool rguard__padding_gives_way(rguard_replica *rep)
{
    struct rguard__mitigations *table = rep->tolerance.table;
    const struct rguard_engine *engine = &rep->apply.engine;
    bool any = false;
    if (table == NULL || !rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return false;
    }
    for (size_t i = 0; i < engine->n_arenas; i++) {
        if (engine->arenas[i]->crowded && !engine->arenas[i]->unpadded) {
            say_unpadded(rep, engine->arenas[i]);
            engine->arenas[i]->unpadded = any = true;
            table->unpadded |= bit_of_arena(i);
        }
    }
    if (any) {
        store(rep);
    }
    return any;
}

/* Logs the mitigation number @i, which the entry @index has needed here, or which comes from @peer.
 * If both are 0, it comes from the file. */
static void announce(const rguard_replica *rep, unsigned i, uint64_t index, uint64_t peer)
{
    const struct rguard__mitigation *m = &rep->tolerance.table->each[i];
    char line[RGUARD_BUG_LINE], quoted[2 * RGUARD_BUG_LINE + 3],
        source[48] = "as before this start";
    RGUARD_ASSERT(i < rguard__mitigation_count(rep) && (index == 0 || peer == 0));
    rguard__mitigation_text(m, line, sizeof line);
    if (index != 0 || peer != 0) {
        snprintf(source, sizeof source,
                 peer != 0 ? "as peer %" PRIu64 " does" : "from entry %" PRIu64 " on",
                 peer != 0 ? peer : index);
    }
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "a bug is tolerated, %s: %s; fix the engine", source,
                line);
    rguard__text_quote(&(struct rguard_text){quoted, sizeof quoted, 0}, line);
    rguard__event(&rep->node, "mitigation",
                  "\"error\":\"%s\",\"index\":%" PRIu64 ",\"peer\":%" PRIu64 ",\"bug\":%s",
                  rguard__error_name(m->error), index, peer, quoted);
}

/* Adds the table @from, which is of this build, and comes from @peer or, with 0, from the file.
 * Returns true if the replica's table has changed. */
static bool merge(rguard_replica *rep, const struct rguard__mitigations *from, uint64_t peer)
{
    struct rguard__mitigations *table = table_of(rep);
    bool news = false;
    char line[RGUARD_BUG_LINE];
    RGUARD_ASSERT(from->build == rguard__own_build(rep) && from->n <= RGUARD__MITIGATIONS);
    for (unsigned i = 0; table != NULL && i < from->n; i++) {
        const struct rguard__mitigation *m = &from->each[i];
        const bool applies =
            (!m->in_heap || heap_of(rep) != NULL) &&
            (m->site.module == 0 || rguard__code_address(m->site, RGUARD__BY_BUILD) != 0);
        const int at = applies ? rguard__mitigations_add(table, m) : -1;
        if (at >= 0) {
            announce(rep, (unsigned)at, 0, peer);
            news = true;
        } else if (!applies && peer == 0) {
            rguard__mitigation_text(m, line, sizeof line);
            rguard__say(&rep->node, RGUARD_LOG_WARN,
                        "a mitigation lapses, because its library has changed or is missing: %s",
                        line);
        }
    }
    for (unsigned i = 0; table != NULL && i < RGUARD__MITIGATED_ENTRIES; i++) {
        news |= rguard__mitigations_note(table, from->entries[i]);
    }
    return news;
}

/* ---- the file -------------------------------------------------------------------------------- */

void rguard__tolerance_open(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    struct rguard_disk *disk = rep->node.disk;
    struct rguard__mitigations stored;
    void *bytes = NULL;
    size_t len = 0;
    (void)rguard__own_build(rep); /* A warning names it, and a signal handler cannot find it. */
    if (!rguard__tolerates(rep)) {
        return;
    }
    rguard__crash_diagnose_with(rguard__diagnose);
    t->incurable = rguard__history()->incurable; /* A group on a host may get no crash file. */
    const int rv =
        rguard__disk_read_file(disk, RGUARD_FILE_MITIGATIONS, sizeof stored, &bytes, &len);
    const bool intact = rv == 0 && rguard__mitigations_read(bytes, len, &stored);
    free(rv == 0 ? bytes : NULL);
    if (!intact && rv != -ENOENT) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "the file " RGUARD_FILE_MITIGATIONS
                    " is ignored, and they are learned anew: %s",
                    rguard_strerror(rv != 0 ? rv : RGUARD_ECHECKSUM));
    } else if (intact && stored.build != rguard__own_build(rep)) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "the mitigations lapse, because the program's build has changed; there were %u",
                    stored.n);
        (void)disk->ops->unlink(disk, RGUARD_FILE_MITIGATIONS);
    } else if (intact && merge(rep, &stored, 0)) {
        t->table->last_entry = stored.last_entry;
        t->table->steps = stored.steps;
        t->table->retries = stored.retries;
        t->table->new_sites = stored.new_sites;
        t->table->unpadded = stored.unpadded;
        t->unsent = true;
        put_into_force(rep);
        for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
            if (rep->apply.engine.arenas[i]->unpadded) {
                say_unpadded(rep, rep->apply.engine.arenas[i]);
            }
        }
    }
}

void rguard__tolerance_close(rguard_replica *rep)
{
    const bool has_rules = rep->tolerance.table != NULL || rep->warnings.trial.is_in_force;
    for (size_t i = 0; has_rules && i < rep->apply.engine.n_arenas; i++) {
        rguard_arena *a = rep->apply.engine.arenas[i];
        rguard__rules_clear(&a->rules);
        a->crowded = a->unpadded = false;
        a->over_budget = 0;
    }
    free(rep->tolerance.table);
    rep->tolerance.table = NULL;
}

/* ---- the peers ------------------------------------------------------------------------------- */

/* A peer that cannot be reached now is sent the table when its connection comes up. */
static void spread(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    const struct rguard_node *node = &rep->node;
    if (!t->unsent || !rguard__may(node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
        return;
    }
    struct iovec bytes = {t->table, rguard__mitigations_seal(t->table)};
    t->unsent = false;
    FOR_EACH_PEER (c, &rep->peers) {
        if (!c->boot.has_mitigations && c->boot.status != RGUARD_PEER_REFUSED &&
            rguard__peer_can(&rep->peers, c->peer, RGUARD_CAN_TOLERATE)) {
            c->boot.has_mitigations =
                node->net->send(node->channel, c->peer, RGUARD_FRAME_MITIGATIONS, &bytes, 1, NULL,
                                NULL) == 0;
        }
    }
}

void rguard__tolerance_on_connect(rguard_replica *rep, uint64_t peer)
{
    struct rguard_tolerance *t = &rep->tolerance;
    struct rguard_peer_state *c = rguard__peer_find(&rep->peers, peer);
    if (c != NULL) {
        c->boot.has_mitigations = false;
    }
    t->unsent = t->table != NULL;
    spread(rep);
}

bool rguard__tolerance_awaits(const rguard_replica *rep, uint64_t peer)
{
    return (rguard__mitigation_count(rep) > 0 || rep->warnings.untried.until_ms != 0) &&
           rguard__peer_status(&rep->peers, peer) == RGUARD_PEER_UNKNOWN;
}

void rguard__tolerance_frame(rguard_replica *rep, uint64_t peer, const uint8_t *body, size_t len)
{
    struct rguard__mitigations theirs;
    if (!rguard__tolerates(rep) ||
        rguard__peer_status(&rep->peers, peer) != RGUARD_PEER_SAME_CLUSTER) {
        return;
    }
    const bool intact = rguard__mitigations_read(body, len, &theirs);
    const uint64_t build = intact ? theirs.build : UINT64_MAX;
    if (build == rguard__own_build(rep)) {
        if (merge(rep, &theirs, peer)) {
            changed(rep);
        }
    } else {
        rguard__say_once(&rep->node, &rep->tolerance.ignored_build, build, RGUARD_LOG_WARN,
                         "the mitigations of peer %" PRIu64 " are ignored: %s", peer,
                         intact ? "it runs another build" : "they are malformed");
    }
}

void rguard__tolerance_process(rguard_replica *rep)
{
    if (rep->tolerance.unapplied && rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        put_into_force(rep);
    }
    spread(rep);
}

/* ---- hits ------------------------------------------------------------------------------------ */

/* Ends the recording of callers once the log that this process image began with is applied. */
static void limit_recording(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    if (t->records_until == 0) {
        return;
    }
    t->records_until = rguard__min(t->records_until, rguard__log_last(rep->raft));
    if (rguard__may(&rep->node, RGUARD_MAY_INSPECT) &&
        rguard__state_index(&rep->apply) >= t->records_until) {
        heap_of(rep)->record_callers(0, 0);
        t->records_until = 0;
    }
}

static bool is_over_budget(const rguard_replica *rep)
{
    uint64_t blocks = heap_of(rep) != NULL ? heap_of(rep)->over_budget() : 0;
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        blocks += __atomic_load_n(&rep->apply.engine.arenas[i]->over_budget, __ATOMIC_RELAXED);
    }
    return blocks > 0;
}

/* Takes a snapshot some time after an entry has needed a mitigation, because a fixed build would replay
 * that entry, perhaps with another result. @hits is the number of errors so far. */
static void cover_hits(rguard_replica *rep, uint64_t now, uint64_t hits)
{
    struct rguard_tolerance *t = &rep->tolerance;
    const uint64_t covered = rguard__snapshot_index(rep->raft), ms = rep->node.opt.election_ms;
    if (hits != t->all_hits) {
        t->all_hits = hits;
        t->hit_index = rguard__state_index(&rep->apply);
    }
    if (t->hit_index <= covered) {
        t->snapshot_pause = (struct rguard_timeout){0};
    } else if (!rguard__timeout_runs(&t->snapshot_pause, now)) {
        const bool is_due = t->snapshot_pause.until_ms != 0;
        rguard__timeout_back_off(&t->snapshot_pause, &t->snapshot_pause_ms, now,
                                 SNAPSHOT_TIMEOUTS * ms, MOST_SNAPSHOT_TIMEOUTS * ms);
        const bool blocks = rguard__in_one_piece(&rep->apply) &&
                            rep->storage.compaction.state_bytes > MOST_BLOCKING_BYTES;
        if (is_due && !blocks && rguard__may(&rep->node, RGUARD_MAY_TRUST | RGUARD_MAY_BEGIN)) {
            rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_TOLERATED);
        }
    }
}

void rguard__tolerance_tick(rguard_replica *rep)
{
    struct rguard_tolerance *t = &rep->tolerance;
    char line[RGUARD_BUG_LINE];
    limit_recording(rep);
    if (t->table == NULL) {
        return;
    }
    if (is_over_budget(rep)) {
        say_over_budget(rep);
    }
    if (t->unapplied) {
        put_into_force(rep);
    }
    if (rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        forget_crowding(rep); /* An engine that has got as far as this tick has coped with it. */
    }
    date_padding_hits(rep);
    spread(rep);
    const uint64_t now = rguard__now(&rep->node), hits = rguard__tolerated(rep, RGUARD__ERRORS);
    cover_hits(rep, now, hits);
    if (now < t->quiet_until_ms || (hits <= t->logged_hits && !t->unstored)) {
        return;
    }
    t->quiet_until_ms = now + HITS_LOG_MS;
    if (t->unstored) {
        store(rep);
    }
    if (hits > t->logged_hits && rguard__tolerated_bug(rep, t->table->n - 1, line, sizeof line)) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "memory errors made harmless: %" PRIu64 " more, %" PRIu64 " in all; %s: %s",
                    hits - t->logged_hits, hits, t->table->n > 1 ? "the newest bug" : "the bug",
                    line);
    }
    t->logged_hits = hits;
}

unsigned rguard__mitigation_count(const rguard_replica *rep)
{
    return rep->tolerance.table != NULL ? rep->tolerance.table->n : 0;
}

uint64_t rguard__hits(const rguard_replica *rep, bool counts_heap, unsigned error)
{
    const struct rguard_engine *engine = &rep->apply.engine;
    uint64_t in_heap[RGUARD__ERRORS] = {0}, hits = 0;
    if (counts_heap && heap_of(rep) != NULL) {
        heap_of(rep)->hits(in_heap);
    }
    for (unsigned e = 0; e < RGUARD__ERRORS; e++) {
        if (error == e || error == RGUARD__ERRORS) {
            hits += in_heap[e];
            for (size_t i = 0; i < engine->n_arenas; i++) {
                hits += __atomic_load_n(&engine->arenas[i]->hits[e], __ATOMIC_RELAXED);
            }
        }
    }
    return hits;
}

/* The heap serves the whole process, so its hits count for each group that has a mitigation in it. */
uint64_t rguard__tolerated(const rguard_replica *rep, unsigned error)
{
    const unsigned n = rguard__mitigation_count(rep);
    bool in_heap = false;
    for (unsigned i = 0; i < n; i++) {
        in_heap = in_heap || rep->tolerance.table->each[i].in_heap;
    }
    return n > 0 ? rguard__hits(rep, in_heap, error) : 0;
}

bool rguard__tolerated_bug(const rguard_replica *rep, unsigned i, char *line, size_t cap)
{
    if (i >= rguard__mitigation_count(rep)) {
        return false;
    }
    const struct rguard__mitigation *m = &rep->tolerance.table->each[i];
    rguard__mitigation_text(m, line, cap);
    if (rep->tolerance.over_budget && (m->flags & RGUARD__PADDED) != 0) {
        rguard__text_add(&(struct rguard_text){line, cap, strlen(line)}, "; " OVER_BUDGET);
    }
    return true;
}
