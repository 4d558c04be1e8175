/* SPDX-License-Identifier: Apache-2.0 */
/* This is a store whose commands have the shapes of real bugs, in blocks that live long (records.c). */
#ifndef RGUARD_TESTS_RECORDS_H
#define RGUARD_TESTS_RECORDS_H

#include <stddef.h>
#include <stdint.h>

/* model.py has the last two numbers too. A bug writes bytes of STRAY where it must not write. */
enum { KEYS = 5000, CELLS = 40, STRAY = 0xbb };

struct record
{
    /* This points to the number 1. Snapshots follow it, and queries do not. */
    const uint32_t *one;
    struct record *next;
    uint32_t users, errors;
    uint32_t cells[CELLS];
    /* The text repeats records_letter() up to the end of the block, and has no NUL. */
    char text[];
};

/* A record's block has `len` bytes. `cached` is a second pointer to it, which a bug forgets to update. */
extern struct row
{
    struct record *record, *cached;
    size_t len;
} rows[KEYS];

/* Every command stores `value` in a cell, by way of the code that `verb` names. That gives `n` its meaning. */
struct command
{
    char verb[16];
    uint32_t key, cell, value, n;
};

static inline char records_letter(uint32_t key)
{
    return (char)('a' + key % 26);
}

/* Gives @key a new record of @len bytes, whose cells are 0. */
void records_create(uint32_t key, size_t len);
/* Runs @c, or returns false if its verb is unknown. */
bool records_run(const struct command *c);

#endif
