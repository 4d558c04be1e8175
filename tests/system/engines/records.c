/* SPDX-License-Identifier: Apache-2.0 */
/* These are the commands of the store (records.h). Unless its comment says otherwise, a command is
 * correct if its `n` is 0. What a bug reads goes into the stored value, so that a wrong read shows.
 *
 * This file is compiled without optimisation, so every access and every call stays as written. */
#include "records.h"

#include <err.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

struct row rows[KEYS];
static const uint32_t one = 1;
/* These are the present command and the row of its key. */
static struct command c;
static struct row *row;

/* Compilers and cppcheck do not see free() and realloc() in these, and so let the bugs pass. */
static void (*volatile const release)(void *) = free;
static void *(*volatile const reallocate)(void *, size_t) = realloc;

static void *allocate(size_t len, int wrappers)
{
    void *block = wrappers > 1 ? allocate(len, wrappers - 1) : malloc(len);
    if (block == NULL) {
        err(70, "a block");
    }
    return block;
}

void records_create(uint32_t key, size_t len)
{
    struct record *r = memset(allocate(len, 1), records_letter(key), len);
    *r = (struct record){.one = &one};
    release(rows[key].record);
    rows[key] = (struct row){r, r, len};
}

static size_t text_len(void)
{
    return row->len - sizeof(struct record);
}

/* Returns the record's text with `n` stray bytes behind it, as a string. */
static const char *long_text(void)
{
    static char text[1 << 16];
    memset(text, records_letter(c.key), text_len());
    memset(text + text_len(), STRAY, c.n);
    text[text_len() + c.n] = '\0';
    return text;
}

/* Copies @len bytes by system calls, and returns true if they succeed. */
static bool copy_by_file(void *to, const void *from, size_t len)
{
    const int fd = memfd_create("records", MFD_CLOEXEC);
    const bool ok = write(fd, from, len) == (ssize_t)len && pread(fd, to, len, 0) == (ssize_t)len;
    close(fd);
    return ok;
}

static void store_if(bool is_right)
{
    row->record->cells[c.cell] = is_right ? c.value : ~c.value;
}

/* Moves the record to a new block. Returns that, or with `n` the old one, which is freed. */
static struct record *replace(void)
{
    struct record *old = row->record;
    row->record = memcpy(allocate(row->len, 1), old, row->len);
    release(old);
    return c.n != 0 ? old : row->record;
}

/* Gives the record `n` bytes, and returns its former address. */
static struct record *change_length(void)
{
    struct record *before = row->record;
    row->cached = row->record = reallocate(before, c.n);
    if (c.n > row->len) {
        memset((char *)row->record + row->len, records_letter(c.key), c.n - row->len);
    }
    row->len = c.n;
    return before;
}

/* ---- commands without a bug ------------------------------------------------------------------ */

static void set(void)
{
    store_if(true);
}

static void create(void)
{
    records_create(c.key, c.n);
    set();
}

/* A sampled block may move at each call, so the last one most likely leaves a block that is not sampled. */
static void resize(void)
{
    for (int i = 0; i < 20; i++) {
        (void)change_length();
    }
    set();
}

/* Renews a part of a cache, whose blocks are as long as the record. Only their first `n` bytes are set. */
static void cache(void)
{
    static void *blocks[500];
    static unsigned turn;
    for (int i = 0; i < 50; i++) {
        void **block = &blocks[turn++ % 500];
        release(*block);
        *block = memset(allocate(row->len, 1), 'c', c.n);
    }
    set();
}

/* ---- pointers that are kept across realloc() ------------------------------------------------- */

/* This is right for as long as the record stays in place with `n` bytes. */
static void kept(void)
{
    change_length()->cells[c.cell] = c.value;
}

static void moved_write(void)
{
    uint32_t *before = memset(allocate(2000, 1), 0, 2000);
    uint32_t *stack = reallocate(before, 2000 + c.n);
    (c.n != 0 ? before : stack)[10] = 1;
    store_if(stack[10] == 1);
    release(stack);
}

/* ---- freed blocks ---------------------------------------------------------------------------- */

/* With `n` this leaves a stale pointer behind, which the next three commands use. */
static void move(void)
{
    row->cached = replace();
    set();
}

static void late_pointer(void)
{
    store_if(*row->cached->one == 1);
}

static void stale_send(void)
{
    char sent = 0;
    store_if(copy_by_file(&sent, row->cached->text, 1) && sent == records_letter(c.key));
}

static void late_write(void)
{
    memset(&row->cached->users, STRAY, sizeof row->cached->users);
    set();
}

static void stale_slice(void)
{
    store_if(replace()->text[0] == records_letter(c.key));
}

static void stale_next(void)
{
    uint32_t n = 0;
    row->record->next = rows[0].record;
    for (const struct record *r = replace(); r != NULL; r = r->next) {
        n++;
    }
    store_if(n == 2);
}

static void stale_memcpy(void)
{
    uint32_t cells[CELLS];
    memcpy(cells, replace()->cells, sizeof cells);
    memcpy(row->record->cells, cells, sizeof cells);
    set();
}

static void stale_memcmp(void)
{
    store_if(memcmp(replace()->text, long_text(), text_len()) == 0);
}

static void stale_write(void)
{
    replace()->users++;
    set();
}

static void idle_write(void)
{
    __atomic_fetch_or(&replace()->users, 0, __ATOMIC_RELAXED);
    set();
}

static void double_free(void)
{
    struct record *r = replace();
    release(r != row->record ? r : NULL);
    set();
}

static void extra_unref(void)
{
    struct record *old = row->record;
    row->record = memcpy(allocate(row->len, 1), old, row->len);
    old->users = 1;
    for (uint32_t i = 0; i <= c.n; i++) {
        if (--old->users == 0) {
            release(old);
        }
    }
    set();
}

/* ---- overflows by `n` bytes ------------------------------------------------------------------ */

static void long_index(void)
{
    size_t i = 0;
    while (i < text_len() + c.n && row->record->text[i] != '\n') {
        i++;
    }
    store_if(i >= text_len());
}

static void long_memcmp(void)
{
    store_if((memcmp(row->record->text, long_text(), text_len() + c.n) == 0) == (c.n == 0));
}

/* The string ends with the record's text. Without `n` it is a letter shorter, so that its NUL fits. */
static void short_strcpy(void)
{
    char end[3] = {records_letter(c.key), c.n != 0 ? records_letter(c.key) : '\0', '\0'};
    strcpy(row->record->text + text_len() - 2, end)[1] = end[0];
    set();
}

static void short_read(void)
{
    store_if(copy_by_file(row->record->text, long_text(), text_len() + c.n));
}

static void old_snprintf(void)
{
    store_if(snprintf(row->record->text, text_len() + c.n, "%s", long_text()) > 0);
    row->record->text[text_len() - 1] = records_letter(c.key);
}

static void long_memcpy(void)
{
    memcpy(row->record->text, long_text(), text_len() + c.n);
    set();
}

static void long_loop(void)
{
    char *to = row->record->text;
    for (const char *from = long_text(); *from != '\0';) {
        *to++ = *from++;
    }
    set();
}

static void new_loop(void)
{
    (void)replace();
    long_loop();
}

static void wrapped(void)
{
    release(memset(allocate(row->len, 5), STRAY, row->len + c.n));
    set();
}

/* Moves the record, and writes `n` bytes behind the last byte of another new block of its length. */
static void skip_index(void)
{
    uint8_t *sets[4];
    for (size_t i = 0; i < 4; i++) {
        sets[i] = allocate(row->len, 1);
    }
    (void)replace();
    sets[1][row->len - 1 + c.n] = STRAY;
    for (size_t i = 0; i < 4; i++) {
        release(sets[i]);
    }
    set();
}

/* ---- other bugs ------------------------------------------------------------------------------ */

/* Moves the record to a new block, and with `n` forgets the fields that are usually zero. */
static struct record *copy_fields(void)
{
    struct record *r = allocate(row->len, 1);
    const size_t from = c.n != 0 ? offsetof(struct record, cells) : 0;
    memcpy((char *)r + from, (char *)row->record + from, row->len - from);
    r->one = &one;
    release(row->record);
    return row->record = r;
}

static void unset_field(void)
{
    store_if(copy_fields()->errors == 0);
}

static void unset_pointer(void)
{
    const struct record *next = copy_fields()->next;
    store_if(next == NULL || *next->one == 1);
}

/* The command has changed the store by the time that it crashes. */
static void null(void)
{
    set();
    store_if((c.n != 0 ? row->record->next : row->record)->errors == 0);
}

static void stack_overrun(void)
{
    char small[8];
    set();
    memset(small, STRAY, sizeof small + c.n);
}

static void bad_pointer(void)
{
    memset(&row->record->one, STRAY, c.n);
    set();
}

/* clang-format off */
#define VERB(f) {#f, f}
static const struct
{
    const char *name;
    void (*run)(void);
} verbs[] = {
    VERB(create), VERB(set), VERB(resize), VERB(cache), VERB(kept), VERB(moved_write), VERB(move),
    VERB(late_pointer), VERB(stale_send), VERB(late_write), VERB(stale_slice), VERB(stale_next),
    VERB(stale_memcpy), VERB(stale_memcmp), VERB(stale_write), VERB(idle_write), VERB(double_free),
    VERB(extra_unref), VERB(long_index), VERB(long_memcmp), VERB(short_strcpy), VERB(short_read),
    VERB(old_snprintf), VERB(long_memcpy), VERB(long_loop), VERB(new_loop), VERB(wrapped),
    VERB(skip_index), VERB(unset_field), VERB(unset_pointer), VERB(null), VERB(stack_overrun),
    VERB(bad_pointer)};
/* clang-format on */

bool records_run(const struct command *command)
{
    c = *command;
    row = &rows[c.key];
    for (size_t i = 0; i < sizeof verbs / sizeof *verbs; i++) {
        if (strcmp(verbs[i].name, c.verb) == 0) {
            verbs[i].run();
            return true;
        }
    }
    return false;
}
