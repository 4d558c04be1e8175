/* SPDX-License-Identifier: Apache-2.0 */
/* This is an engine with the shapes of real bugs, which census.py describes (shapes.h).
 *
 * The work comes in rounds. The warm-up fills the store with records that stay, by the call path of the
 * traffic. After it, a guilty round ends with an execution of the shape on a new record, the victim.
 * A shape that needs an old block has a second part, which runs at the end of the next guilty round.
 *
 * Each execution and each wrong value is announced on standard error, among the reports.
 * This file is compiled without optimisation, so every access and every call stays as written. */
#include "shapes.h"

#include <err.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

/* A step of the traffic allocates two blocks, which then live for LIVE steps. The warm-up has
 * SHAPES_WARM_UP rounds of about LONG steps, of which the first FILLING also store records. Later rounds
 * have SHORT steps, unless a victim has to grow old. */
enum { LIVE = 256, FILLING = 100, LONG = 100, SHORT = 10 };
/* A record's text has at most so many bytes at the busy site and at the rare one, and is one of the
 * LENGTHS up to that. So blocks end at every offset from their alignment. */
enum { BUSY_TEXT = 40, RARE_TEXT = 72, LENGTHS = 16 };

struct record
{
    /* An allocator may keep its free list in the first bytes of a freed block. */
    void *links[2];
    struct record *next;
    long users;
    /* The constructor forgets these two fields. Ordinary traffic sets them to zero. */
    long errors;
    const char *label;
    /* The text ends where the block does, and has no NUL. */
    char text[];
};

/* Every list of records ends at this one. */
static struct record root;
/* The latest victim was given the `length` bytes of `value` as its text. */
static char value[RARE_TEXT + 8];
static size_t length;
/* The shapes use this file in place of a socket or a disk. */
static int file;
/* The present round has met this many wrong values. */
static unsigned n_wrong;

static void expect(bool right)
{
    if (!right) {
        fputs("wrong value\n", stderr);
        n_wrong++;
    }
}

/* ---- the engine ------------------------------------------------------------------------------ */

/* Every block comes from this function, as in most engines. */
static void *allocate(size_t len)
{
    void *block = malloc(len);
    if (block == NULL) {
        err(70, "a block");
    }
    return block;
}

/* Compilers and cppcheck do not see a call of free() in this, and so let the bugs pass. */
static void (*volatile const release)(void *) = free;

static struct record *new_record(const char *text, size_t len)
{
    struct record *r = allocate(sizeof *r + len);
    r->next = &root;
    r->users = 0;
    memcpy(r->text, text, len);
    return r;
}

/* Returns true if @text is the latest victim's. It uses plain loads, and no library function. */
static bool is_value(const char *text)
{
    size_t i = 0;
    while (i < length && text[i] == value[i]) {
        i++;
    }
    return i == length;
}

/* Keeps @r and a buffer of some other length, and frees the two that were kept LIVE steps ago. */
static void keep(struct record *r)
{
    static struct record *records[LIVE];
    static void *buffers[LIVE];
    static unsigned steps;
    const size_t slot = ++steps % LIVE, len = 128 + steps * 7919u % 900;
    expect(records[slot] == NULL || records[slot]->users == 0);
    release(records[slot]);
    release(buffers[slot]);
    r->errors = 0;
    r->label = NULL;
    records[slot] = r;
    buffers[slot] = memset(allocate(len), 'b', len);
}

/* ---- the shapes, in the order of census.py --------------------------------------------------- */

static void late_pointer(struct record *r)
{
    expect(r->next->users == 0 && is_value(r->text));
}

static void stale_slice(struct record *r)
{
    const char *slice = r->text;
    release(r);
    expect(is_value(slice));
}

static void stale_next(struct record *r)
{
    for (; r != &root; r = r->next) {
        expect(is_value(r->text));
        release(r);
    }
}

static void stale_memcpy(struct record *r)
{
    char copy[RARE_TEXT];
    release(r);
    expect(is_value(memcpy(copy, r->text, length)));
}

static void stale_memcmp(struct record *r)
{
    release(r);
    expect(memcmp(r->text, value, length) == 0);
}

static void stale_send(struct record *r)
{
    char sent[RARE_TEXT];
    expect(lseek(file, 0, SEEK_SET) == 0 && write(file, r->text, length) == (ssize_t)length &&
           pread(file, sent, length, 0) == (ssize_t)length && is_value(sent));
}

static void late_write(struct record *r)
{
    r->users = 1;
}

static void stale_write(struct record *r)
{
    r->users = 1;
    release(r);
    r->users = 0;
}

static void double_free(struct record *r)
{
    release(r);
    release(r);
}

static void long_index(struct record *r)
{
    size_t i = 0;
    while (i <= length && r->text[i] != '\0') {
        i++;
    }
    expect(i == length);
    release(r);
}

static void long_memcmp(struct record *r)
{
    expect(memcmp(r->text + length - 4, "a long word", 11) != 0);
    release(r);
}

static void short_strcpy(struct record *r)
{
    expect(is_value(strcpy(r->text, value)));
    release(r);
}

static void short_read(struct record *r)
{
    if (pwrite(file, value, sizeof value, 0) != sizeof value) {
        err(70, "the file");
    }
    expect(pread(file, r->text, length + 5, 0) == (ssize_t)length + 5 && is_value(r->text));
    release(r);
}

static void old_snprintf(struct record *r)
{
    expect(snprintf(r->text, length + 8, "%s\r\n", value) > 0 && is_value(r->text));
    keep(r);
}

static void unset_field(struct record *r)
{
    expect(r->errors == 0);
    keep(r);
}

static void unset_pointer(struct record *r)
{
    expect(is_value(r->label != NULL ? r->label : r->text));
    keep(r);
}

static void pool_stale(struct record *r)
{
    static struct record *pool;
    release(pool);
    pool = r;
    expect(is_value(r->text));
}

static void null(struct record *r)
{
    expect(is_value(r->next->next->text));
}

/* Returns a flag on the stack, which only some calls have set. */
static bool has_failed(bool fails)
{
    char flags[8];
    memset(flags, 1, fails ? sizeof flags : 0);
    return flags[0] != 0;
}

static void stack_unset(struct record *r)
{
    expect(has_failed(true) && !has_failed(false));
    release(r);
}

static void stack_stale(struct record *r)
{
    const char *slice;
    {
        char temporary[RARE_TEXT];
        slice = memcpy(temporary, r->text, length);
    }
    expect(is_value(slice));
    release(r);
}

static void stack_overrun(struct record *r)
{
    char small[8];
    memcpy(small, r, sizeof *r + length);
    release(r);
}

/* The next four are those of SQLite and Janet that glibc does not feel, or answers wrongly. */

static void idle_write(struct record *r)
{
    release(r);
    __atomic_fetch_or(&r->users, 0, __ATOMIC_RELAXED);
}

static void extra_unref(struct record *r)
{
    r->users = 1;
    for (int i = 0; i < 2; i++) {
        if (--r->users == 0) {
            release(r);
        }
    }
}

/* The word is one of a set that has only one. In glibc's heap its upper half is zero already. */
static void skip_index(struct record *r)
{
    uint32_t *sets[3];
    for (size_t i = 0; i < 3; i++) {
        sets[i] = allocate(sizeof **sets);
    }
    sets[0][7] &= UINT16_MAX;
    for (size_t i = 0; i < 3; i++) {
        release(sets[i]);
    }
    release(r);
}

static void moved_write(struct record *r)
{
    static void *(*volatile const resize)(void *, size_t) = realloc;
    struct record *const grown = resize(r, 4000);
    r->users = 1;
    expect(grown != NULL && grown->users == 1);
    release(grown);
}

static void no_bug(struct record *r)
{
    expect(is_value(r->text));
    release(r);
}

/* These two are the first parts of the shapes that need an old block. */
static void free_now(struct record *r)
{
    release(r);
}

static void hold(struct record *r)
{
    (void)r;
}

/* clang-format off */
#define AT_ONCE(f) {#f, f, NULL}
#define LATER(first, f) {#f, first, f}
static const struct shape
{
    const char *name;
    void (*first)(struct record *), (*second)(struct record *);
} shapes[] = {
    LATER(free_now, late_pointer), AT_ONCE(stale_slice), AT_ONCE(stale_next), AT_ONCE(stale_memcpy),
    AT_ONCE(stale_memcmp), LATER(free_now, stale_send), LATER(free_now, late_write),
    AT_ONCE(stale_write), AT_ONCE(double_free), AT_ONCE(long_index), AT_ONCE(long_memcmp),
    AT_ONCE(short_strcpy), AT_ONCE(short_read), LATER(hold, old_snprintf), AT_ONCE(unset_field),
    AT_ONCE(unset_pointer), AT_ONCE(pool_stale), AT_ONCE(null), AT_ONCE(stack_unset),
    AT_ONCE(stack_stale), AT_ONCE(stack_overrun), AT_ONCE(idle_write), AT_ONCE(extra_unref),
    AT_ONCE(skip_index), AT_ONCE(moved_write), AT_ONCE(no_bug)}, *shape;
/* clang-format on */

/* ---- the rounds ------------------------------------------------------------------------------ */

static bool rare;
static unsigned records, seed;
static atomic_uint rounds_done;

/* Allocates a record and passes it to @use. The traffic and the busy site share this call path. */
static void step(void (*use)(struct record *), const char *text, size_t len)
{
    use(new_record(text, len));
}

/* This is the rare site's own call path. */
static void rare_step(void (*use)(struct record *), const char *text, size_t len)
{
    use(new_record(text, len));
}

static struct record *victim;

static void begin_shape(struct record *r)
{
    victim = r;
    shape->first(r);
}

/* Announces an execution, runs the last victim's second part if it has one, and picks a new value. */
static void next_execution(uint64_t index)
{
    static unsigned executions;
    if (shape->second == NULL || victim != NULL) {
        fprintf(stderr, "execution %u at %llu\n", ++executions, (unsigned long long)index);
    }
    if (shape->second != NULL && victim != NULL) {
        shape->second(victim);
    }
    length = (rare ? RARE_TEXT : BUSY_TEXT) - (size_t)rand_r(&seed) % LENGTHS;
    snprintf(value, sizeof value, "%0*u", (int)length, (unsigned)rounds_done);
}

/* Keeps @r for good. */
static void store(struct record *r)
{
    static struct record *stored;
    r->links[0] = stored;
    stored = r;
}

bool shapes_open(const char *name, const char *site, unsigned n_records)
{
    for (size_t i = 0; i < sizeof shapes / sizeof shapes[0]; i++) {
        shape = strcmp(shapes[i].name, name) == 0 ? &shapes[i] : shape;
    }
    rare = strcmp(site, "rare") == 0;
    records = n_records;
    if ((file = memfd_create("census", 0)) < 0) {
        err(70, "memfd_create");
    }
    return shape != NULL;
}

void shapes_seed(unsigned number)
{
    seed = number;
}

unsigned shapes_rounds_done(void)
{
    return rounds_done;
}

bool shapes_has_two_parts(void)
{
    return shape->second != NULL;
}

/* The number of steps varies, so that an allocator which samples at a fixed period has the same chance at a
 * victim as at any block. */
unsigned shapes_run_round(uint64_t index, bool is_guilty)
{
    static const char ordinary[BUSY_TEXT] = "an ordinary value";
    const bool warm = rounds_done >= SHAPES_WARM_UP;
    const int steps = (!warm || shape->second != NULL ? LONG : SHORT) + rand_r(&seed) % 8;
    const int lasting = rounds_done < FILLING ? (int)((records + rounds_done) / FILLING) : 0;
    n_wrong = 0;
    for (int i = -lasting; i < steps + (warm && is_guilty); i++) {
        const bool guilty = i == steps;
        if (guilty) {
            next_execution(index);
        }
        /* One call serves both, so that no depth of stack tells a busy site's victim apart. */
        (guilty && rare ? rare_step : step)(
            guilty  ? begin_shape
            : i < 0 ? store
                    : keep,
            guilty ? value : ordinary,
            guilty ? length : BUSY_TEXT - (size_t)rand_r(&seed) % LENGTHS);
    }
    rounds_done++;
    return n_wrong;
}
