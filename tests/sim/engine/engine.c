/* SPDX-License-Identifier: Apache-2.0 */
/* This file has an engine's records, and the callbacks that change them. The digest is a sum of hashes.
 * A write subtracts the hash of the bytes that it replaces, so a flipped bit shows in the digest only
 * once its value is overwritten. */
#include "tests/sim/sim_guarded_internal.h"

#include <errno.h>
#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>

#include "guard/support/testing.h"

static struct kv_engine *open_arenas(bool is_model)
{
    static const struct kv_engine_limits of_model = {
        .keys = 64, .pages = 256, .buckets = 64, .node_bytes = 256 << 10, .value_bytes = 8 << 20};
    static const struct kv_engine_limits of_node = {.keys = 64,
                                                    .pages = 256,
                                                    .buckets = 4,
                                                    .samples = KEYS / 2,
                                                    .node_bytes = 1536 << 10,
                                                    .value_bytes = 8 << 20};
    struct kv_engine *arenas;
    RGUARD_ASSERT(kv_engine_open(is_model ? &of_model : &of_node, &arenas) == 0);
    return arenas;
}

struct engine *engine_open(const struct setup *setup, struct node *n)
{
    static const struct setup plain[] = {{.is_drawn = true}, {.is_drawn = true, .history = 1}};
    struct engine *e = world_calloc(1, sizeof *e);
    e->n = n;
    e->setup = n != NULL ? setup : &plain[setup->history];
    if (!setup->is_drawn) {
        e->arenas = open_arenas(n == NULL);
    } else if (n != NULL) {
        tables_open(e);
    }
    return e;
}

static void forget_undo(struct engine *e)
{
    while (e->n_undo > 0) {
        free(e->undo[--e->n_undo].value);
    }
}

void engine_close(struct engine *e)
{
    if (e == NULL) {
        return;
    }
    kv_engine_close(e->arenas);
    forget_undo(e);
    for (unsigned key = 0; key < RECORDS; key++) {
        free(e->values[key]);
    }
    free(e->seats);
    free(e->pinned.bytes);
    free(e);
}

/* ---- records --------------------------------------------------------------------------------- */

static unsigned record_of(struct kv_slice key)
{
    const char *text = key.data;
    unsigned number = 0;
    for (size_t i = 1; i < key.len; i++) {
        number = 10 * number + (unsigned)(text[i] - '0');
    }
    RGUARD_ASSERT(text[0] != 'k' || number < MOST_KEYS);
    return text[0] == 'k' ? number : MOST_KEYS;
}

unsigned engine_key_of(const void *cmd)
{
    return record_of(kv_command_next(cmd, &(size_t){KV_COMMAND_HEADER}));
}

uint8_t *engine_value(const struct engine *e, unsigned key)
{
    const struct record *r = &e->state.records[key];
    return e->values[key] != NULL || r->len == 0 ? e->values[key]
                                                 : table_value(e, TABLES_FOLDER, r);
}

bool engine_is_damaged(const struct engine *e, unsigned key)
{
    const struct record *r = &e->state.records[key];
    const uint8_t *value = engine_value(e, key);
    return r->len > 0 &&
           (value == NULL || (e->setup->checksums && rguard_crc32c(0, value, r->len) != r->crc));
}

void engine_put(struct engine *e, unsigned key, const void *value, size_t len)
{
    uint8_t *copy = len > 0 ? memcpy(world_calloc(1, len), value, len) : NULL;
    free(e->values[key]);
    e->values[key] = copy;
    e->state.records[key] =
        (struct record){.len = (uint32_t)len, .crc = rguard_crc32c(0, copy, len)};
}

uint64_t engine_hash(unsigned key, uint32_t crc, uint32_t len)
{
    return len > 0 ? sim_fork((uint64_t)crc << 32 | len, key) : 0;
}

static uint64_t hash_of_bytes(const struct engine *e, unsigned key)
{
    const uint32_t len = e->state.records[key].len;
    const uint8_t *value = engine_value(e, key);
    return value != NULL ? engine_hash(key, rguard_crc32c(0, value, len), len) : 0;
}

bool engine_get(const struct engine *e, struct kv_slice key, struct kv_slice *value)
{
    if (e->arenas != NULL) {
        return kv_engine_get(e->arenas, key.data, key.len, value);
    }
    const uint8_t *bytes = engine_value(e, record_of(key));
    *value = (struct kv_slice){bytes, bytes != NULL ? e->state.records[record_of(key)].len : 0};
    return bytes != NULL;
}

uint64_t engine_digest(const struct engine *e)
{
    return e->arenas != NULL ? kv_engine_digest(e->arenas) : e->state.digest;
}

uint64_t engine_digest_values(const struct engine *e)
{
    uint64_t digest = 0;
    if (e->arenas != NULL) {
        return kv_engine_digest_memory(e->arenas);
    }
    for (unsigned key = 0; key < RECORDS; key++) {
        digest += hash_of_bytes(e, key);
    }
    return digest;
}

/* ---- commands and queries -------------------------------------------------------------------- */

static bool commits(const struct engine *e)
{
    return e->setup->on_disk || e->setup->rolls_back;
}

bool engine_is_concurrent(const struct engine *e)
{
    return e->arenas == NULL && e->setup->concurrent && commits(e);
}

bool engine_reports_damage(const struct engine *e)
{
    return e->setup->reports && e->setup->on_disk;
}

/* Reports damage in the record @key. An engine that cannot do so ends the process instead. */
static int verify(struct engine *e, unsigned key)
{
    if (e->n == NULL || !engine_is_damaged(e, key)) {
        return 0;
    }
    damage_met(e->n, MET_BY_ACCESS);
    if (!engine_reports_damage(e)) {
        guarded_fault(e->n, RGUARD_V_VALUE);
    }
    return RGUARD_ECORRUPT;
}

int engine_read(struct engine *e, unsigned key)
{
    RGUARD_ASSERT(!e->is_loading);
    return verify(e, key);
}

int engine_apply(struct engine *e, uint64_t index, const void *cmd, size_t len, void **result)
{
    size_t cursor = KV_COMMAND_HEADER;
    if (e->arenas != NULL) {
        return kv_engine_apply(e->arenas, index, cmd, len, result);
    }
    const unsigned key = record_of(kv_command_next(cmd, &cursor));
    const struct kv_slice value = kv_command_next(cmd, &cursor);
    RGUARD_ASSERT(!e->is_loading && e->n_undo < sizeof e->undo / sizeof e->undo[0]);
    const int rv = verify(e, key);
    if (rv != 0) {
        return rv;
    }
    e->undo[e->n_undo++] =
        (struct undo){key, e->state.records[key], e->values[key], e->state.digest};
    e->state.digest =
        e->setup->history ? sim_fork(e->state.digest, 1) : e->state.digest - hash_of_bytes(e, key);
    e->values[key] = NULL;
    engine_put(e, key, value.data, value.len);
    e->state.digest += engine_hash(key, e->state.records[key].crc, (uint32_t)value.len);
    *result = NULL;
    if (!commits(e)) {
        forget_undo(e);
        if (e->n != NULL && tables_after_entry(e) != 0) {
            guarded_fault(e->n, RGUARD_V_VALUE);
        }
    }
    return 0;
}

static void prefetch(void *user, const void *cmd, size_t len)
{
    const struct engine *e = user;
    enum kv_op op;
    unsigned n;
    if (e->is_loading || (len > 0 && kv_command_check(cmd, len, &op, &n) != 0)) {
        world_fail(e->n->w, RUN_SAFETY, "node %u prefetches what is no command",
                   (unsigned)e->n->id);
    }
}

static uint64_t digest(void *user)
{
    return engine_digest(user);
}

/* ---- transactions, and a state that outlives the process ------------------------------------- */

static int commit(void *user, const struct rguard_mark *mark)
{
    struct engine *e = user;
    RGUARD_ASSERT(!e->is_loading);
    forget_undo(e);
    e->state.mark = *mark;
    const int rv = tables_after_entry(e);
    if (e->lacks_space && e->setup->needs_space && e->setup->on_disk) {
        return -ENOSPC;
    }
    if (rv != 0 && !e->setup->commit_fails) {
        guarded_fault(e->n, RGUARD_V_VALUE);
    }
    return rv;
}

static void rollback(void *user)
{
    struct engine *e = user;
    bodies_judge(e->n, "rolls back");
    while (e->n_undo > 0) {
        const struct undo *u = &e->undo[--e->n_undo];
        free(e->values[u->key]);
        e->values[u->key] = u->value;
        e->state.records[u->key] = u->record;
        e->state.digest = u->digest;
    }
}

static int durable(void *user, struct rguard_mark *mark)
{
    const struct engine *e = user;
    *mark = e->state.mark;
    if (mark->index != 0) {
        return 0;
    }
    return e->state.digest != 0 ? -ENOTEMPTY : e->setup->silent ? 0 : RGUARD_EEMPTY;
}

static int put_seat(void *user, uint32_t seat, const void *record)
{
    struct engine *e = user;
    if (seat >= e->n_seats) {
        e->seats = realloc(e->seats, (seat + 1) * sizeof *e->seats);
        RGUARD_ASSERT(e->seats != NULL);
        memset(e->seats + e->n_seats, 0, (seat + 1 - e->n_seats) * sizeof *e->seats);
        e->n_seats = seat + 1;
    }
    memcpy(e->seats[seat], record, sizeof *e->seats);
    return 0;
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    static const uint8_t none[RGUARD_SEAT_BYTES];
    const struct engine *e = user;
    if (seat >= e->n_seats || memcmp(e->seats[seat], none, sizeof none) == 0) {
        return -ENOENT;
    }
    memcpy(record, e->seats[seat], sizeof *e->seats);
    return 0;
}

/* ---- what the replica is given --------------------------------------------------------------- */

/* Half of the nodes make and restore their snapshots in one piece. */
static struct rguard_engine arena_callbacks(struct engine *e)
{
    struct rguard_engine c = {.size = sizeof c,
                              .user = e->arenas,
                              .snapshot = kv_engine_snapshot,
                              .restore = kv_engine_restore,
                              .digest = kv_engine_digest};
    size_t n_arenas;
    c.arenas = kv_engine_arenas(e->arenas, &n_arenas);
    c.n_arenas = n_arenas;
    if ((e->n->w->schedule->seed + e->n->id) % 2 == 0) {
        c.load = kv_engine_load;
        c.flags = RGUARD_ENGINE_LOAD_MEANWHILE;
        c.freeze = kv_engine_freeze;
        c.read_frozen = kv_engine_read_frozen;
        c.thaw = kv_engine_thaw;
        c.digest_snapshot = kv_snapshot_digest;
    }
    return c;
}

void engine_set_time(const struct setup *setup, struct rguard_engine *out)
{
    out->flags |= setup->timed != 0 ? RGUARD_ENGINE_TIME : 0;
    out->stamp_version = setup->timed == 2 ? setup->version : 0;
}

struct rguard_engine engine_callbacks(struct engine *e)
{
    const struct setup *s = e->setup;
    if (e->arenas != NULL) {
        return arena_callbacks(e);
    }
    struct rguard_engine c = {.size = sizeof c,
                              .user = e,
                              .digest = s->no_digest ? NULL : digest,
                              .commit = commits(e) ? commit : NULL,
                              .rollback = s->rolls_back ? rollback : NULL,
                              .durable = s->on_disk ? durable : NULL,
                              .put_seat = s->on_disk ? put_seat : NULL,
                              .get_seat = s->on_disk ? get_seat : NULL,
                              .prefetch = s->prefetches ? prefetch : NULL,
                              .version = s->version};
    c.flags |= engine_is_concurrent(e) ? RGUARD_ENGINE_CONCURRENT_QUERIES : 0;
    engine_set_time(s, &c);
    snapshots_callbacks(e, &c);
    return c;
}
