/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses and merges mitigations. Each step may cost a restart, so the steps are few.
 *
 *     overrun, underrun   padding for the distance that was measured, from 64 bytes to 64 KiB; if the
 *                         site has some already, eight times as much, as far as the budget allows
 *     use after free      the frees are held back
 *       of a moved block  the same, and the blocks get room to grow in place
 *     double free         the frees are held back, and the second free is ignored
 *
 * An arena rounds its padding up to 64 bytes, 2 KiB or 64 KiB.
 *
 * A step is for the block's allocation site. It is for every site of the arena or heap if that site
 * is unknown, or if the errors keep coming from new sites. Such padding ends at 2 KiB.
 *
 * In the heap, a site's padding has a scope (scope.h). It begins with the callers and the size class of
 * one block, and grows with each block that it has missed. */
#include "guard/mitigation/mitigations.h"

#include "guard/support/testing.h"
#include "guard/violation/text.h"

#include <raftguard/crc32c.h>

#include <string.h>
#include <sys/param.h>

#define MAGIC UINT64_C(0x313047544d524752) /* "RGRMTG01" */
#define HEAD  offsetof(struct rguard__mitigations, each)
static_assert(HEAD == 168 && sizeof(struct rguard__mitigation) == 256 &&
                  __BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__,
              "the layout of the file and the frame");

/* An entry is tried again without a change at most this many times. */
#define MOST_RETRIES 2u
/* One entry may add this many sites, and the table may have this many, before every site is
 * mitigated. The rest of the table is left for that, and for the sites that peers add. */
#define SITES_PER_ENTRY 2u
#define MOST_SITES      8u
/* Room for every site would cost too much. So a site gets its own, until the table has this many. */
#define MOST_SITES_WITH_ROOM 12u
/* Padding for every site ends with this step. */
#define LAST_STEP_FOR_ALL 6u
/* A guard page measures only the first byte of an access, and an overrun may grow from entry to entry.
 * So padding that has been missed is doubled this many times. */
#define DOUBLINGS_AFTER_MISS 3u
/* An entry whose errors move from site to site may have been diagnosed wrongly, so every site gets
 * the first step against each error. */
#define AGAINST_ALL (1u | 1u << RGUARD__PAD_BEFORE_SHIFT | RGUARD__HOLD)
/* A scope names at most this many stacks of callers, or size classes, before it has all of them. */
#define MOST_IN_SCOPE 3u

static unsigned refined(unsigned coarse_step, unsigned step)
{
    return rguard__level_for(step) == rguard__level_for(coarse_step) ? step : coarse_step;
}

uint16_t rguard__flags_in(const struct rguard__mitigation *m)
{
    const unsigned steps = m->in_heap ? m->steps : 0;
    const unsigned room = m->in_heap && m->room ? RGUARD__ROOM : 0;
    return rguard__with_steps(m->flags | room, refined(rguard__step_behind(m->flags), steps % 16),
                              refined(rguard__step_before(m->flags), steps / 16));
}

static void set_flags(struct rguard__mitigation *m, unsigned flags)
{
    m->flags = flags & RGUARD__COARSE_FLAGS;
    m->steps = (uint8_t)(rguard__step_behind(flags) + 16 * rguard__step_before(flags));
}

static void give_room(struct rguard__mitigation *m)
{
    m->room = 1;
    m->short_place[sizeof m->short_place - 1] = '\0';
    m->room_from = 1;
}

static bool is_for_all(const struct rguard__mitigation *m)
{
    return m->site.module == 0;
}

static bool same_memory(const struct rguard__mitigation *a, const struct rguard__mitigation *b)
{
    return a->in_heap == b->in_heap && strcmp(a->arena, b->arena) == 0;
}

/* Returns the position of the mitigation for the site of @m, or t->n. */
static unsigned find(const struct rguard__mitigations *t, const struct rguard__mitigation *m)
{
    unsigned i = 0;
    while (i < t->n && !(same_memory(&t->each[i], m) && t->each[i].site.module == m->site.module &&
                         t->each[i].site.offset == m->site.offset)) {
        i++;
    }
    return i;
}

/* Returns the flags that @t gives to a block from the site of @m. */
static uint16_t in_force(const struct rguard__mitigations *t, const struct rguard__mitigation *m)
{
    struct rguard__mitigation all = *m;
    all.site = (struct rguard__code_location){0, 0};
    const unsigned own = find(t, m), shared = find(t, &all);
    return rguard__flags_join(own < t->n ? rguard__flags_in(&t->each[own]) : 0,
                              shared < t->n ? rguard__flags_in(&t->each[shared]) : 0);
}

static bool covers(unsigned flags, unsigned needed)
{
    return rguard__flags_join(flags, needed) == flags;
}

/* Returns the step of padding against the overrun or underrun @d, at a site that has the step
 * @present, or 0 if that cannot be widened. Padding ends with the step @last. */
static unsigned next_step(const struct rguard__diagnosis *d, unsigned present, unsigned last)
{
    const unsigned missed = MAX(present, rguard__step_passed(d));
    const unsigned affordable = d->affordable_step != 0 ? d->affordable_step : last;
    unsigned step = missed + 1;
    if (missed != 0) {
        step = MAX(step, MIN(missed + DOUBLINGS_AFTER_MISS, affordable));
    }
    while (step < last && rguard__padding_bytes(step) < rguard__padding_needed(d)) {
        step++;
    }
    return missed < last ? MIN(step, last) : 0;
}

/* Returns the flags to add against the error @d, at a site that has the @present ones, or 0 if there
 * are none. Padding ends with the step @last. */
static uint16_t cure(const struct rguard__diagnosis *d, unsigned present, unsigned last)
{
    const bool gets_room = rguard__uses_moved_block(d) && last == RGUARD__LAST_STEP;
    const uint16_t held = RGUARD__HOLD |
                          (d->error == RGUARD__DOUBLE_FREE ? RGUARD__IGNORE_FREE : 0) |
                          (gets_room ? RGUARD__ROOM : 0);
    switch (d->error) {
        case RGUARD__OVERRUN:
            return rguard__with_steps(0, next_step(d, rguard__step_behind(present), last), 0);
        case RGUARD__UNDERRUN:
            return rguard__with_steps(0, 0, next_step(d, rguard__step_before(present), last));
        case RGUARD__USE_AFTER_FREE:
        case RGUARD__DOUBLE_FREE:
            return covers(rguard__flags_join(present, d->flags), held) ? 0 : held;
        default:
            return 0;
    }
}

/* ---- scopes ---------------------------------------------------------------------------------- */

/* These are the two ranges of bits in a scope. */
static const struct range
{
    unsigned from, to;
} CALLERS = {0, RGUARD__SCOPE_HASHES}, SIZES = {RGUARD__SCOPE_HASHES, RGUARD__SCOPE_BITS};

static unsigned count(const struct rguard__scope *s, struct range r)
{
    unsigned n = 0;
    for (unsigned bit = r.from; bit < r.to; bit++) {
        n += rguard__scope_has(s, bit);
    }
    return n;
}

static void include(struct rguard__scope *s, struct range r)
{
    for (unsigned bit = r.from; bit < r.to; bit++) {
        s->left_out[bit / 8] &= (uint8_t)~(1u << bit % 8);
    }
}

/* Returns true if the mitigation against @d makes each block larger. */
static bool costs_memory(const struct rguard__diagnosis *d)
{
    return d->error == RGUARD__OVERRUN || d->error == RGUARD__UNDERRUN ||
           rguard__uses_moved_block(d);
}

static bool has_scope(const struct rguard__mitigation *m)
{
    return m->in_heap && !is_for_all(m);
}

struct rguard__scope rguard__scope_of(const struct rguard__diagnosis *d, const uint64_t *frames,
                                      uint32_t n)
{
    const unsigned size = rguard__size_bit(d->len), callers = rguard__callers_bit(frames, n);
    struct rguard__scope s;
    memset(&s, 0xff, sizeof s);
    if (costs_memory(d)) {
        include(&s, (struct range){size, size + 1});
        include(&s, (struct range){callers, callers + (n > RGUARD__SCOPE_CALLERS)});
    }
    return s;
}

/* Adds the scope of @m to that of @to. Returns true if that has grown. A stack that has the callers also
 * names the place better than one that has only the wrappers. */
static bool join_scope(struct rguard__mitigation *to, const struct rguard__mitigation *m)
{
    if (count(&to->scope, CALLERS) == 0 && count(&m->scope, CALLERS) > 0 && m->place[0] != '\0') {
        memset(to->short_place, 0, sizeof to->short_place);
        memcpy(to->short_place, m->place, strnlen(m->place, sizeof to->short_place - 1));
    }
    return rguard__scope_join(&to->scope, &m->scope);
}

/* Adds the scope that @t has for its site to @m, and generalizes it so that few misses can follow.
 * Known callers keep a scope narrow, so they get every size with the second. A finding by chance comes
 * late, and only a few of them are acted on, so one such miss is enough. */
static void widen_scope(const struct rguard__mitigations *t, const struct rguard__diagnosis *d,
                        struct rguard__mitigation *m)
{
    const unsigned at = find(t, m), most = d->by_chance ? 1 : MOST_IN_SCOPE;
    if (!has_scope(m) || !costs_memory(d) || at == t->n) {
        return;
    }
    (void)rguard__scope_join(&m->scope, &t->each[at].scope);
    const bool any_caller = count(&m->scope, CALLERS) > most;
    if (any_caller) {
        include(&m->scope, CALLERS);
    }
    if (count(&m->scope, SIZES) > (any_caller ? most : 1)) {
        include(&m->scope, SIZES);
    }
}

/* ---- steps ----------------------------------------------------------------------------------- */

enum rguard__step rguard__mitigations_recognize(struct rguard__mitigations *t,
                                                const struct rguard__diagnosis *d,
                                                const struct rguard__mitigation *bug,
                                                unsigned *changed)
{
    struct rguard__mitigation m = *bug;
    const unsigned at = find(t, &m);
    struct rguard__diagnosis measured = *d;
    measured.affordable_step = 1; /* Only what was measured is needed. */
    const uint16_t needed = cure(&measured, 0, RGUARD__LAST_STEP);
    if (needed == 0 || d->is_unaffordable || !covers(in_force(t, &m), needed)) {
        return RGUARD__STEP_NONE;
    }
    widen_scope(t, d, &m);
    if (has_scope(&m) && at < t->n && join_scope(&t->each[at], &m)) {
        *changed = at;
        return RGUARD__STEP_WIDENED;
    }
    return RGUARD__STEP_RETRY;
}

/* A scope can grow only a few times, so that is not counted as a step. The findings of no entry all have
 * the index 0, however far apart they are, so their steps have no common bound. */
enum rguard__step rguard__mitigations_step(struct rguard__mitigations *t, uint64_t index,
                                           bool is_first, const struct rguard__diagnosis *d,
                                           const struct rguard__mitigation *bug, unsigned *changed)
{
    struct rguard__mitigation m = *bug;
    if (t->last_entry != index) {
        t->last_entry = index;
        t->steps = t->retries = t->new_sites = 0;
    }
    if (d->is_unaffordable || (t->steps >= RGUARD__MITIGATION_STEPS && index != 0)) {
        return RGUARD__STEP_NONE;
    }
    const uint16_t present = in_force(t, &m);
    enum rguard__step known = rguard__mitigations_recognize(t, d, &m, changed);
    /* Callers are of no use if they stay unknown, or if the retries have not matched them. */
    if ((known != RGUARD__STEP_WIDENED || d->by_chance) && has_scope(&m) && costs_memory(d) &&
        !is_first && (count(&m.scope, CALLERS) == 0 || t->retries >= MOST_RETRIES)) {
        include(&m.scope, CALLERS);
        if (rguard__mitigations_recognize(t, d, &m, changed) == RGUARD__STEP_WIDENED) {
            known = RGUARD__STEP_WIDENED;
        }
    }
    if (known == RGUARD__STEP_WIDENED) {
        (void)rguard__mitigations_note(t, index);
        return known;
    }
    if (known == RGUARD__STEP_RETRY && d->over_budget && costs_memory(d)) {
        return RGUARD__STEP_NONE;
    }
    if (known == RGUARD__STEP_RETRY && t->retries < MOST_RETRIES) {
        t->retries++;
        t->steps++;
        (void)rguard__mitigations_note(t, index);
        return RGUARD__STEP_RETRY;
    }
    const bool keeps_site = rguard__uses_moved_block(d) && t->n < MOST_SITES_WITH_ROOM;
    const bool is_new = !is_for_all(&m) && find(t, &m) == t->n && !keeps_site;
    /* First findings outside any entry, as in different queries, are bugs of their own. */
    const bool may_move = is_new && (index != 0 || !is_first);
    const bool moves = may_move && t->new_sites >= SITES_PER_ENTRY;
    if (moves || (is_new && t->n >= MOST_SITES)) {
        m.site = (struct rguard__code_location){0, 0};
    }
    const unsigned last = is_for_all(&m) ? LAST_STEP_FOR_ALL : RGUARD__LAST_STEP;
    const uint16_t flags = cure(d, present, last);
    if (flags == 0) {
        return RGUARD__STEP_NONE;
    }
    m.error = d->error;
    if ((flags & RGUARD__ROOM) != 0) {
        give_room(&m);
    }
    set_flags(&m, moves ? rguard__flags_join(flags, AGAINST_ALL) : flags);
    widen_scope(t, d, &m);
    const int at = rguard__mitigations_add(t, &m);
    if (at < 0) {
        return RGUARD__STEP_NONE;
    }
    t->new_sites = (uint16_t)(t->new_sites + may_move);
    t->steps++;
    (void)rguard__mitigations_note(t, index);
    *changed = (unsigned)at;
    return RGUARD__STEP_WIDENED;
}

int rguard__mitigations_add(struct rguard__mitigations *t, const struct rguard__mitigation *m)
{
    const unsigned at = find(t, m);
    if (at >= RGUARD__MITIGATIONS) {
        return -1;
    }
    struct rguard__mitigation *to = &t->each[at];
    const uint16_t before = at < t->n ? rguard__flags_in(to) : 0;
    const bool joins = at < t->n && has_scope(m);
    const bool grew = joins && join_scope(to, m);
    const uint16_t flags = rguard__flags_join(before, rguard__flags_in(m));
    if (flags != before) {
        const struct rguard__scope scope = joins ? to->scope : m->scope;
        t->n += at == t->n;
        *to = *m;
        to->scope = scope;
        set_flags(to, flags);
    }
    if ((flags & RGUARD__ROOM) != 0) {
        give_room(to);
    }
    return flags != before || grew ? (int)at : -1;
}

bool rguard__mitigations_note(struct rguard__mitigations *t, uint64_t index)
{
    unsigned at = 0;
    while (at < RGUARD__MITIGATED_ENTRIES && t->entries[at] > index) {
        at++;
    }
    if (at == RGUARD__MITIGATED_ENTRIES || t->entries[at] == index) {
        return false;
    }
    memmove(&t->entries[at + 1], &t->entries[at],
            (RGUARD__MITIGATED_ENTRIES - 1 - at) * sizeof index);
    t->entries[at] = index;
    return true;
}

bool rguard__mitigations_noted(const struct rguard__mitigations *t, uint64_t index)
{
    unsigned at = 0;
    while (at < RGUARD__MITIGATED_ENTRIES - 1 && t->entries[at] > index) {
        at++;
    }
    return index != 0 && t->entries[at] == index;
}

/* ---- as bytes -------------------------------------------------------------------------------- */

static size_t bytes_of(const struct rguard__mitigations *t)
{
    return HEAD + t->n * sizeof t->each[0];
}

static uint32_t crc_of(const struct rguard__mitigations *t)
{
    const size_t from = offsetof(struct rguard__mitigations, n);
    return rguard_crc32c(0, (const char *)t + from, bytes_of(t) - from);
}

size_t rguard__mitigations_seal(struct rguard__mitigations *t)
{
    t->magic = MAGIC;
    t->crc = crc_of(t);
    return bytes_of(t);
}

static bool is_valid(const struct rguard__mitigation *m)
{
    const unsigned behind = rguard__step_behind(m->flags), before = rguard__step_before(m->flags);
    return m->flags != 0 && m->flags <= RGUARD__COARSE_FLAGS && m->in_heap <= 1 &&
           m->error < RGUARD__ERRORS && m->arena[sizeof m->arena - 1] == '\0' &&
           (m->room == 0 ||
            (m->room == 1 && has_scope(m) && m->short_place[sizeof m->short_place - 1] == '\0')) &&
           (!m->in_heap || m->no_name == '\0') && m->place[sizeof m->place - 1] == '\0' &&
           (!is_for_all(m) ||
            (m->site.offset == 0 && behind <= LAST_STEP_FOR_ALL && before <= LAST_STEP_FOR_ALL));
}

bool rguard__mitigations_read(const void *bytes, size_t len, struct rguard__mitigations *out)
{
    struct rguard__mitigations t = {.n = 0};
    if (len < HEAD || len > sizeof t) {
        return false;
    }
    memcpy(&t, bytes, len);
    bool good = t.magic == MAGIC && t.n <= RGUARD__MITIGATIONS && len == bytes_of(&t) &&
                (t.crc == crc_of(&t) || RGUARD_TEST_OFF("mitigation_crc"));
    for (unsigned i = 0; good && i < t.n; i++) {
        good = is_valid(&t.each[i]) && find(&t, &t.each[i]) == i;
    }
    for (unsigned i = 1; good && i < RGUARD__MITIGATED_ENTRIES; i++) {
        good = t.entries[i] < t.entries[i - 1] || t.entries[i] == 0;
    }
    if (good) {
        *out = t;
    }
    return good;
}

/* ---- as text --------------------------------------------------------------------------------- */

const char *rguard__error_name(unsigned error)
{
    static const char *const names[RGUARD__ERRORS] = {"none", "overrun", "underrun",
                                                      "use_after_free", "double_free"};
    return names[error < RGUARD__ERRORS ? error : 0];
}

static void put_range(struct rguard__text *t, const char *name, const struct rguard__scope *s,
                      struct range r)
{
    if (count(s, r) == r.to - r.from) {
        rguard__put(t, "%s: all", name);
    } else {
        rguard__put(t, "%s: %lu", name, (unsigned long)count(s, r));
    }
}

void rguard__mitigation_text(const struct rguard__mitigation *m, char *line, size_t cap)
{
    struct rguard__text t = {line, cap, 0};
    const uint16_t flags = rguard__flags_in(m);
    rguard__put(&t, "%s %s; %s blocks of %s%s are zeroed", rguard__error_name(m->error), m->place,
                is_for_all(m) ? "all" : "such", m->in_heap ? "the heap" : "arena ", m->arena);
    if (rguard__padding_before(flags) != 0) {
        rguard__put(&t, ", padded with %lu bytes before", rguard__padding_before(flags));
    }
    if (rguard__padding_behind(flags) != 0) {
        rguard__put(&t, ", padded with %lu bytes behind", rguard__padding_behind(flags));
    }
    if (m->room) {
        rguard__put(&t, ", given room to grow in place");
    }
    rguard__put(&t, "%s%s", (m->flags & RGUARD__HOLD) != 0 ? ", held back when freed" : "",
                (m->flags & RGUARD__IGNORE_FREE) != 0 ? ", and may be freed twice" : "");
    if (has_scope(m) && (flags & (RGUARD__PADDED | RGUARD__ROOM)) != 0) {
        put_range(&t, " (callers", &m->scope, CALLERS);
        put_range(&t, ", size classes", &m->scope, SIZES);
        rguard__put(&t, ")");
    }
    for (; *line != '\0'; line++) {
        *line = *line < ' ' || *line > '~' ? '?' : *line;
    }
}
