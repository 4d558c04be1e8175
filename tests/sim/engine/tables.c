/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps an engine's values in files, as a log-structured merge tree does.
 *
 *     a flush        writes the values that are only in memory into new tables, and then the manifest
 *     a compaction   reads the values of small tables, or of all, and flushes them again
 *
 * An engine has tables if it is on disk, or saves files. After a crash, an engine on disk has the state
 * of its last flush. Any other starts empty.
 *
 * Invariant: a table never changes, and is removed once the manifest lists no value in it. */
#include "tests/sim/sim.h"

#include <errno.h>
#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>

#define TABLE_RECORDS 8u /* A table has at most this many values. */
#define MOST_TABLES   6u /* More tables than this make a compaction due. */
#define SEATS_FILE    TABLES_FOLDER "/SEATS"

static_assert(sizeof(struct manifest) == RECORDS * 16 + 48, "the manifest has no padding");

/* The checksum follows the manifest in its file. */
#define MANIFEST_BYTES (sizeof(struct manifest) + sizeof(uint32_t))

static bool has_tables(const struct engine *e)
{
    return e->setup->on_disk || e->setup->saves == SAVES_FILES;
}

void table_name(char name[FILE_NAME_BYTES], const char *folder, uint32_t number)
{
    snprintf(name, FILE_NAME_BYTES, "%s/%06u.sst", folder, number);
}

uint8_t *table_value(const struct engine *e, const char *folder, const struct record *r)
{
    char name[FILE_NAME_BYTES];
    size_t size = 0;
    table_name(name, folder, r->table);
    uint8_t *bytes = sim_file(e->n->disk, name, &size);
    return bytes != NULL && r->offset + r->len <= size ? bytes + r->offset : NULL;
}

bool table_is_damaged(const struct engine *e, unsigned key)
{
    const struct record *r = &e->state.records[key];
    if (r->len == 0 || r->table == 0) {
        return false;
    }
    const uint8_t *value = table_value(e, TABLES_FOLDER, r);
    return value == NULL || rguard_crc32c(0, value, r->len) != r->crc;
}

/* ---- folders --------------------------------------------------------------------------------- */

static bool is_in(const char *name, const char *folder)
{
    return strncmp(name, folder, strlen(folder)) == 0 && name[strlen(folder)] == '/';
}

/* Returns how many values of @m lie in the table @number. */
static unsigned values_in(const struct manifest *m, uint32_t number)
{
    unsigned n = 0;
    for (const struct record *r = m->records; r < m->records + RECORDS; r++) {
        n += r->len > 0 && r->table == number;
    }
    return n;
}

/* Removes the files of @folder. Unless @m is NULL, only the tables that it does not need go. */
static void remove_unlisted(struct engine *e, const char *folder, const struct manifest *m)
{
    char name[FILE_NAME_BYTES];
    const char *next;
    for (size_t i = 0; (next = sim_file_name(e->n->disk, i)) != NULL; i++) {
        if (!is_in(next, folder)) {
            continue;
        }
        const uint32_t number = (uint32_t)strtoul(next + strlen(folder) + 1, NULL, 10);
        if (m == NULL || (number != 0 && values_in(m, number) == 0)) {
            snprintf(name, sizeof name, "%s", next);
            sim_file_remove(e->n->disk, name);
            i--;
        }
    }
}

void tables_remove(struct engine *e, const char *folder)
{
    remove_unlisted(e, folder, NULL);
}

int tables_share(struct engine *e, const struct manifest *m, const char *from, const char *to,
                 bool copies)
{
    struct sim_disk *disk = e->n->disk;
    for (const struct record *r = m->records; r < m->records + RECORDS; r++) {
        char old[FILE_NAME_BYTES], new[FILE_NAME_BYTES];
        size_t size = 0;
        table_name(old, from, r->table);
        table_name(new, to, r->table);
        if (r->len == 0 || sim_file_inode(disk, new) != 0) {
            continue;
        }
        const uint8_t *bytes = sim_file(disk, old, &size);
        if (bytes == NULL) {
            return RGUARD_ECORRUPT;
        }
        if (!copies) {
            sim_file_link(disk, old, new);
        } else if (sim_disk_room(disk) >= size) {
            sim_file_put(disk, new, bytes, size);
            e->n->copied_bytes += size;
        } else {
            node_disk_status(e->n, -ENOSPC);
            return -ENOSPC;
        }
    }
    return 0;
}

/* ---- the manifest ---------------------------------------------------------------------------- */

void manifest_write(struct engine *e, const char *folder, const struct manifest *m)
{
    char name[FILE_NAME_BYTES];
    uint8_t bytes[MANIFEST_BYTES];
    const uint32_t crc = rguard_crc32c(0, m, sizeof *m);
    memcpy(mempcpy(bytes, m, sizeof *m), &crc, sizeof crc);
    snprintf(name, sizeof name, "%s/MANIFEST", folder);
    sim_file_put(e->n->disk, name, bytes, sizeof bytes);
}

bool manifest_read(const struct engine *e, const char *folder, struct manifest *m)
{
    char name[FILE_NAME_BYTES];
    size_t size = 0;
    snprintf(name, sizeof name, "%s/MANIFEST", folder);
    const uint8_t *bytes = sim_file(e->n->disk, name, &size);
    if (size != MANIFEST_BYTES) {
        return false;
    }
    const uint32_t crc = rguard_crc32c(0, bytes, sizeof *m);
    if (memcmp(bytes + sizeof *m, &crc, sizeof crc) != 0) {
        return false;
    }
    memcpy(m, bytes, sizeof *m);
    return true;
}

void tables_open(struct engine *e)
{
    size_t size = 0;
    tables_remove(e, VIEW_FOLDER);
    if (!e->setup->on_disk || !manifest_read(e, TABLES_FOLDER, &e->state)) {
        tables_remove(e, TABLES_FOLDER);
        return;
    }
    const uint8_t *seats = sim_file(e->n->disk, SEATS_FILE, &size);
    if (size > 0) {
        e->seats = memcpy(world_calloc(1, size), seats, size);
        e->n_seats = size / sizeof *e->seats;
    }
}

/* ---- flushes and compactions ----------------------------------------------------------------- */

static bool is_unflushed(const struct record *r)
{
    return r->len > 0 && r->table == 0;
}

/* Writes the next table. Returns false if no value is left for it. */
static bool write_table(struct engine *e)
{
    static uint8_t bytes[TABLE_RECORDS * VALUE_BYTES];
    char name[FILE_NAME_BYTES];
    uint32_t size = 0;
    for (unsigned key = 0, n = 0; key < RECORDS && n < TABLE_RECORDS; key++) {
        struct record *r = &e->state.records[key];
        if (!is_unflushed(r)) {
            continue;
        }
        memcpy(bytes + size, e->values[key], r->len);
        r->table = e->state.last_table + 1;
        r->offset = size;
        size += r->len;
        n++;
        if (e->setup->on_disk) {
            free(e->values[key]);
            e->values[key] = NULL;
        }
    }
    if (size > 0) {
        table_name(name, TABLES_FOLDER, ++e->state.last_table);
        sim_file_put(e->n->disk, name, bytes, size);
    }
    return size > 0;
}

int tables_flush(struct engine *e)
{
    uint64_t bytes = 0;
    if (!has_tables(e)) {
        return 0;
    }
    for (const struct record *r = e->state.records; r < e->state.records + RECORDS; r++) {
        bytes += is_unflushed(r) ? r->len : 0;
    }
    if (sim_disk_room(e->n->disk) < bytes) {
        node_disk_status(e->n, -ENOSPC);
        e->lacks_space = true;
        return -ENOSPC;
    }
    while (write_table(e)) {
    }
    manifest_write(e, TABLES_FOLDER, &e->state);
    if (e->n_seats > 0) {
        sim_file_put(e->n->disk, SEATS_FILE, e->seats, e->n_seats * sizeof *e->seats);
    }
    remove_unlisted(e, TABLES_FOLDER, &e->state);
    e->unflushed = 0;
    return 0;
}

static unsigned count_tables(const struct manifest *m)
{
    unsigned n = 0;
    for (unsigned key = 0; key < RECORDS; key++) {
        unsigned first = 0;
        while (m->records[first].table != m->records[key].table) {
            first++;
        }
        n += first == key && m->records[key].table != 0;
    }
    return n;
}

/* Takes the values of the tables that are at most half full, or of all, back into memory. */
static int compact(struct engine *e)
{
    const struct manifest before = e->state;
    const unsigned every = e->setup->merge_every;
    const bool takes_all = every != 0 && (before.compactions + 1) % every == 0;
    for (unsigned key = 0; key < RECORDS; key++) {
        struct record *r = &e->state.records[key];
        if (r->table == 0 || (!takes_all && values_in(&before, r->table) > TABLE_RECORDS / 2)) {
            continue;
        }
        if (engine_is_damaged(e, key)) {
            damage_met(e->n, MET_BY_COMPACTION);
            return RGUARD_ECORRUPT;
        }
        if (e->values[key] == NULL) {
            e->values[key] = memcpy(world_calloc(1, r->len), engine_value(e, key), r->len);
        }
        r->table = r->offset = 0;
    }
    e->state.compactions++;
    (void)tables_flush(e);
    return 0;
}

/* On a full disk the values stay in memory, as the manual advises. */
int tables_after_entry(struct engine *e)
{
    if (!has_tables(e) || ++e->unflushed <= e->setup->flush_every || tables_flush(e) != 0) {
        return 0;
    }
    return count_tables(&e->state) > MOST_TABLES ? compact(e) : 0;
}
