/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_ENGINE_H
#define RGUARD_SIM_ENGINE_H

/* An engine is the state machine of a node, or of the model. Without a setup it is the arena table of
 * rguard-kv. With one, it is a small store whose shape the setup gives:
 *
 *     records     one value for each key, and a digest that each write updates     engine.c
 *     tables      immutable files of values, and a manifest that says where each is  tables.c
 *     snapshots   a buffer, slices, a stream, or a checkpoint of the tables          snapshots.c
 *
 * It follows the manual, unless a setting or a step says otherwise. Its own writes to the disk are
 * atomic and durable, and only a lack of space makes them fail, because it is not under test.
 *
 * Invariant: an engine becomes wrong only through a step, and tells general/damage.c when it does. */

#include <raftguard/raftlog.h>

#include "raftlog/tool/kv/arena/engine.h"

/* The keys "k0" to "k31" have a record each, and so has the key "sum" of sim_bug.c. */
#define MOST_KEYS 32u
#define RECORDS   (MOST_KEYS + 1)

struct node;
struct setup;

/* A record has no value if @len is 0. Its value is in memory if @table is 0, and otherwise at
 * @offset in the table with that number. */
struct record
{
    uint32_t len, crc, table, offset;
};

/* The manifest describes a state. It has no padding, so that its file is the same in every build. */
struct manifest
{
    struct record records[RECORDS];
    struct rguard_mark mark;
    uint64_t digest;
    uint32_t last_table, compactions;
};

/* A write that is not committed yet has replaced this record. */
struct undo
{
    unsigned key;
    struct record record;
    uint8_t *value;
    uint64_t digest;
};

struct engine
{
    struct kv_engine *arenas; /* If this is not NULL, it is the whole engine. */
    struct node *n;           /* This is NULL for the model's engine. */
    const struct setup *setup;
    struct manifest state;
    /* An engine on disk frees a value once a table has it. Any other keeps all of them here. */
    uint8_t *values[RECORDS];
    struct undo undo[2];
    unsigned n_undo, unflushed;
    uint8_t (*seats)[RGUARD_SEAT_BYTES];
    size_t n_seats;
    /* These bytes are the state at freeze() or view_open(), and @read of them have been given out. */
    struct
    {
        uint8_t *bytes;
        size_t len, read;
    } pinned;
    bool lacks_space; /* True once a write has found the disk full. */
    bool is_loading;  /* True between load_begin() and load_end(). */
};

/* ---- engine.c -------------------------------------------------------------------------------- */

/* Returns an engine for @setup. If @n is NULL it lives in memory, costs no time and has no faults. */
struct engine *engine_open(const struct setup *setup, struct node *n);
/* Frees @e, which may be NULL. */
void engine_close(struct engine *e);
/* Returns the callbacks and flags that a program would give the replica for @e. */
struct rguard_engine engine_callbacks(struct engine *e);
/* Gives @out the settings for the time that @setup has. */
void engine_set_time(const struct setup *setup, struct rguard_engine *out);
/* Applies a SET of rguard-kv. */
int engine_apply(struct engine *e, uint64_t index, const void *cmd, size_t len, void **result);
/* Returns the number of the record that the SET @cmd writes. */
unsigned engine_key_of(const void *cmd);
/* Shows an oracle the value of @key as it is, whatever its checksum. Returns false if it has none. */
bool engine_get(const struct engine *e, struct kv_slice key, struct kv_slice *value);
/* Reads the value of the key "k<@key>" as a query does, which may end the process. */
int engine_read(struct engine *e, unsigned key);
/* Tells whether the engine allows queries on their callers' threads. */
bool engine_is_concurrent(const struct engine *e);
/* Tells whether the engine reports damage that it meets, and does not abort. */
bool engine_reports_damage(const struct engine *e);
/* Returns the incremental digest, in which a flipped bit does not show. */
uint64_t engine_digest(const struct engine *e);
/* Computes the digest anew from the values. */
uint64_t engine_digest_values(const struct engine *e);

/* The rest of this header is for the engine's own files, and for the steps that damage it. */

/* Returns the bytes of the record @key, or NULL if it has none or its table is lost. */
uint8_t *engine_value(const struct engine *e, unsigned key);
/* Tells whether the record @key lacks its bytes, or fails a checksum that the engine has. */
bool engine_is_damaged(const struct engine *e, unsigned key);
/* Gives the record @key a copy of @value, in memory. The digest stays as it is. */
void engine_put(struct engine *e, unsigned key, const void *value, size_t len);
/* Returns what a value with the checksum @crc adds to the digest. */
uint64_t engine_hash(unsigned key, uint32_t crc, uint32_t len);

/* ---- tables.c -------------------------------------------------------------------------------- */

#define TABLES_FOLDER   "db"
#define VIEW_FOLDER     "view"
#define FILE_NAME_BYTES 64

/* Writes the name of the table @number in @folder. */
void table_name(char name[FILE_NAME_BYTES], const char *folder, uint32_t number);
/* Returns the bytes of the record @r in the tables of @folder, or NULL if they are lost. */
uint8_t *table_value(const struct engine *e, const char *folder, const struct record *r);
/* Tells whether the value of @key is damaged in the engine's table file, whatever its copy in memory holds. */
bool table_is_damaged(const struct engine *e, unsigned key);
/* Takes up the state that the last process has left, if the engine is on disk. */
void tables_open(struct engine *e);
/* Writes the values that no table has, and the manifest. Returns 0 or -ENOSPC. */
int tables_flush(struct engine *e);
/* Counts an entry, and flushes and compacts when that is due. Returns RGUARD_ECORRUPT if a compaction
 * meets damage. */
int tables_after_entry(struct engine *e);
/* Removes all files of @folder. */
void tables_remove(struct engine *e, const char *folder);
/* Stores @m as the manifest of @folder. */
void manifest_write(struct engine *e, const char *folder, const struct manifest *m);
/* Reads the manifest of @folder. Returns false if that is missing or damaged. */
bool manifest_read(const struct engine *e, const char *folder, struct manifest *m);
/* Gives the folder @to the tables that @m lists in the folder @from, as links unless it @copies.
 * Returns 0, -ENOSPC, or RGUARD_ECORRUPT if one is missing. */
int tables_share(struct engine *e, const struct manifest *m, const char *from, const char *to,
                 bool copies);

/* ---- snapshots.c ----------------------------------------------------------------------------- */

/* Sets the callbacks by which @e saves and loads. */
void snapshots_callbacks(const struct engine *e, struct rguard_engine *out);

#endif
