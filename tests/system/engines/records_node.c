/* SPDX-License-Identifier: Apache-2.0 */
/* This is a node of `make detect-acknowledged`: the store of records.c behind lines.c.
 *
 *     VERB KEY CELL VALUE N COUNT   runs a command on COUNT keys from KEY on, in one entry; the answer is
 *                                   "ok", and what the last key's cell then holds
 *     read                          a query; the answer is "ok", the place and value of each cell that
 *                                   is not 0, and "end"
 *
 * A place is KEY * (CELLS + 1) + CELL. A record's text counts as its last cell, whose value is the first
 * wrong letter, or else the right one. The digest covers the other cells. */
#include "lines.h"
#include "records.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#define PLACES (KEYS * (CELLS + 1))

struct request
{
    struct command command;
    uint32_t count;
};

/* In a snapshot this comes before the cells and the text of each record. */
struct saved
{
    uint32_t key, len, one;
};
#define UNSAVED offsetof(struct record, cells)
static_assert(sizeof(struct saved) <= UNSAVED, "a record does not grow in a snapshot");

static uint64_t sum;

/* ---- the engine ------------------------------------------------------------------------------ */

static uint64_t sum_of(uint32_t key)
{
    uint64_t n = 0;
    for (uint64_t i = 0; rows[key].record != NULL && i < CELLS; i++) {
        n += rows[key].record->cells[i] * (key * CELLS + i + 1);
    }
    return n;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    static uint32_t stored;
    struct request r;
    (void)user, (void)index, (void)len;
    memcpy(&r, cmd, sizeof r);
    for (struct command *c = &r.command; r.count-- > 0; c->key++) {
        sum -= sum_of(c->key);
        if (!records_run(c)) {
            return -EINVAL;
        }
        sum += sum_of(c->key);
        stored = rows[c->key].record->cells[c->cell];
    }
    *result = &stored;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    size_t most = 1;
    (void)user;
    for (uint32_t key = 0; key < KEYS; key++) {
        most += rows[key].len;
    }
    char *at = *data = malloc(most);
    if (at == NULL) {
        return -ENOMEM;
    }
    for (uint32_t key = 0; key < KEYS; key++) {
        const struct record *r = rows[key].record;
        if (r != NULL) {
            const struct saved s = {key, (uint32_t)rows[key].len, *r->one};
            at = mempcpy(mempcpy(at, &s, sizeof s), (const char *)r + UNSAVED, s.len - UNSAVED);
        }
    }
    *len = (size_t)(at - (char *)*data);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    const char *bytes = data;
    struct saved s;
    (void)user;
    for (uint32_t key = 0; key < KEYS; key++) {
        free(rows[key].record);
        rows[key] = (struct row){0};
    }
    sum = 0;
    for (size_t at = 0; at < len; at += sizeof s + s.len - UNSAVED) {
        memcpy(&s, bytes + at, sizeof s);
        records_create(s.key, s.len);
        memcpy((char *)rows[s.key].record + UNSAVED, bytes + at + sizeof s, s.len - UNSAVED);
        sum += sum_of(s.key);
    }
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return sum;
}

/* ---- the clients ----------------------------------------------------------------------------- */

static uint8_t text_value(uint32_t key)
{
    const char *at = rows[key].record->text, *last = (char *)rows[key].record + rows[key].len - 1;
    while (at < last && *at == records_letter(key)) {
        at++;
    }
    return (uint8_t)*at;
}

static int list_cells(void *text, const void *query, size_t len)
{
    char *at = stpcpy(text, "ok");
    (void)query, (void)len;
    for (uint32_t key = 0; key < KEYS; key++) {
        for (uint32_t i = 0; rows[key].record != NULL && i <= CELLS; i++) {
            const uint32_t value = i < CELLS ? rows[key].record->cells[i] : text_value(key);
            at += value != 0 ? sprintf(at, " %u %u", key * (CELLS + 1) + i, value) : 0;
        }
    }
    return 0;
}

/* The answer is not kept on the heap, so that a read does not change where the records lie. */
static int answer_read(rguard_service *svc, int fd)
{
    const size_t most = PLACES * sizeof " 4294967295 4294967295";
    char *text = mmap(NULL, most, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (text == MAP_FAILED) {
        return -ENOMEM;
    }
    const int rv = rguard_query(svc, NULL, 0, LINES_TIMEOUT_MS, list_cells, text);
    if (rv == 0) {
        dprintf(fd, "%s end\n", text);
    }
    munmap(text, most);
    return rv;
}

static void copy_result(void *to, void *result)
{
    memcpy(to, result, sizeof(uint32_t));
}

static int answer(rguard_service *svc, int fd, const char *line)
{
    struct request r = {0};
    struct command *c = &r.command;
    uint32_t stored = 0;
    if (strcmp(line, "read\n") == 0) {
        return answer_read(svc, fd);
    }
    const int n =
        sscanf(line, "%15s %u %u %u %u %u", c->verb, &c->key, &c->cell, &c->value, &c->n, &r.count);
    if (n != 6 || c->key >= KEYS || r.count > KEYS - c->key || c->cell >= CELLS) {
        return -EINVAL;
    }
    const int rv = rguard_submit(svc, &r, sizeof r, LINES_TIMEOUT_MS, copy_result, &stored);
    if (rv == 0) {
        dprintf(fd, "ok %u\n", stored);
    }
    return rv;
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest};
    return lines_main(&engine, answer, argc, argv);
}
