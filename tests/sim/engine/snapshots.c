/* SPDX-License-Identifier: Apache-2.0 */
/* This file saves and loads an engine's state. A buffer, slices and a stream all have these bytes:
 *
 *     {index u64} and then {length u32, crc32c u32, value} for each record
 *
 * A snapshot of files is a checkpoint: the manifest, and links to the tables. As in RocksDB, it reads
 * no value, and an engine on disk takes the digest of a loaded checkpoint from its manifest. Every other
 * load computes the digest anew.
 *
 * A wrong save or load drops the last byte of one value, with a checksum and a digest that fit. */
#include "tests/sim/sim.h"

#include <errno.h>
#include <raftguard/crc32c.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "guard/support/testing.h"

#define RECORD_HEAD 8u
#define MOST_BYTES  (sizeof(uint64_t) + RECORDS * (RECORD_HEAD + VALUE_BYTES))

/* Returns the folder on the node's disk that the library calls @path. */
static const char *folder_of(const char *path)
{
    return path + strlen(SIM_DIRECTORY "/");
}

static bool copies(const struct engine *e)
{
    return e->setup->two_volumes || e->n->links_fail;
}

/* Shortens the record @key of @m, whose bytes are at @value. */
static void shorten(struct manifest *m, unsigned key, const uint8_t *value)
{
    struct record *r = &m->records[key];
    m->digest -= engine_hash(key, r->crc, r->len);
    r->crc = rguard_crc32c(0, value, --r->len);
    m->digest += engine_hash(key, r->crc, r->len);
}

/* Returns the manifest of the state that a save writes. */
static struct manifest saved_state(struct engine *e)
{
    struct manifest m = e->state;
    const int key = damage_strikes(e->n, WRONG_SAVE);
    RGUARD_ASSERT(!e->is_loading && e->n_undo == 0);
    damage_saving(e->n);
    e->n->short_saves += lasting_is_short(e->n);
    e->n->lasting.saved = MAX(e->n->lasting.saved, guarded_applied(e->n));
    if (key >= 0) {
        shorten(&m, (unsigned)key, engine_value(e, (unsigned)key));
    }
    return m;
}

/* ---- saving bytes ---------------------------------------------------------------------------- */

/* Serialises the state into e->pinned. */
static int pin(struct engine *e)
{
    size_t len = sizeof(uint64_t);
    for (unsigned key = 0; key < RECORDS; key++) {
        if (engine_is_damaged(e, key)) {
            damage_met(e->n, MET_BY_SAVE);
            return RGUARD_ECHECKSUM;
        }
        len += RECORD_HEAD + e->state.records[key].len;
    }
    const struct manifest m = saved_state(e);
    const uint64_t index = guarded_applied(e->n);
    RGUARD_ASSERT(e->pinned.bytes == NULL);
    e->pinned.bytes = world_calloc(1, len);
    uint8_t *p = mempcpy(e->pinned.bytes, &index, sizeof index);
    for (unsigned key = 0; key < RECORDS; key++) {
        p = mempcpy(p, &m.records[key], RECORD_HEAD);
        p = m.records[key].len > 0 ? mempcpy(p, engine_value(e, key), m.records[key].len) : p;
    }
    e->pinned.len = (size_t)(p - e->pinned.bytes);
    e->pinned.read = 0;
    return 0;
}

static void unpin(void *user)
{
    struct engine *e = user;
    save_bug_strike(e->n, SAVE_CLOSES);
    free(e->pinned.bytes);
    e->pinned.bytes = NULL;
}

static int snapshot(void *user, void **data, size_t *len)
{
    struct engine *e = user;
    const int rv = pin(e);
    node_spend(e->n, e->setup->save_ms * MS);
    e->n->blocking_saves++;
    save_bug_strike(e->n, SAVE_OPENS);
    save_bug_strike(e->n, SAVE_WRITES);
    save_bug_strike(e->n, SAVE_CLOSES);
    *data = e->pinned.bytes;
    *len = e->pinned.len;
    e->pinned.bytes = NULL;
    return rv;
}

static int freeze(void *user, size_t *len)
{
    struct engine *e = user;
    save_bug_strike(e->n, SAVE_OPENS);
    const int rv = pin(e);
    *len = e->pinned.len;
    return rv;
}

static int read_frozen(void *user, void *buf, size_t len)
{
    struct engine *e = user;
    RGUARD_ASSERT(e->pinned.bytes != NULL && len <= e->pinned.len - e->pinned.read);
    memcpy(buf, e->pinned.bytes + e->pinned.read, len);
    e->pinned.read += len;
    save_bug_strike(e->n, SAVE_WRITES);
    /* An engine has slices so that no call takes long, so a small state takes only its share. */
    node_spend(e->n, e->setup->save_ms * MS * len / MAX(e->pinned.len, 8 * SETUP_SLICE_BYTES));
    return 0;
}

/* ---- views ----------------------------------------------------------------------------------- */

static void view_prepare(void *user)
{
    struct engine *e = user;
    RGUARD_ASSERT(!e->is_loading && e->pinned.bytes == NULL);
    (void)tables_flush(e);
    node_spend(e->n, e->setup->save_ms * MS / 4);
}

static int view_open(void *user, uint64_t index, void **view)
{
    struct engine *e = user;
    (void)index;
    *view = e;
    save_bug_strike(e->n, SAVE_OPENS);
    if (e->setup->saves == SAVES_STREAM) {
        return pin(e);
    }
    int rv = tables_flush(e);
    rv = rv != 0 ? rv : tables_share(e, &e->state, TABLES_FOLDER, VIEW_FOLDER, false);
    if (rv != 0) {
        tables_remove(e, VIEW_FOLDER);
        return rv == RGUARD_ECORRUPT ? RGUARD_ECHECKSUM : rv;
    }
    damage_before_checkpoint(e->n);
    const struct manifest m = saved_state(e);
    manifest_write(e, VIEW_FOLDER, &m);
    return 0;
}

static int view_write(void *user, void *view, rguard_stream *out)
{
    struct engine *e = user;
    RGUARD_ASSERT(view == e && e->pinned.bytes != NULL);
    save_bug_strike(e->n, SAVE_WRITES);
    node_spend(e->n, e->setup->save_ms * MS);
    return rguard_stream_write(out, e->pinned.bytes, e->pinned.len);
}

static int view_files(void *user, void *view, const char *dir)
{
    struct engine *e = user;
    struct manifest m;
    RGUARD_ASSERT(view == e);
    if (!manifest_read(e, VIEW_FOLDER, &m)) {
        return RGUARD_ECORRUPT;
    }
    node_spend(e->n, e->setup->save_ms * MS);
    manifest_write(e, folder_of(dir), &m);
    save_bug_strike(e->n, SAVE_WRITES);
    return tables_share(e, &m, VIEW_FOLDER, folder_of(dir), copies(e));
}

static void view_close(void *user, void *view)
{
    RGUARD_ASSERT(view == user);
    unpin(user);
    tables_remove(user, VIEW_FOLDER);
}

/* ---- reading a snapshot ---------------------------------------------------------------------- */

/* These are the contents of a snapshot. The values belong to its bytes or its files. */
struct contents
{
    uint64_t index;
    struct manifest state;
    const uint8_t *values[RECORDS];
};

/* Parses @len bytes, which may be anything. No bytes stand for the empty state. */
static int parse(const uint8_t *p, size_t len, struct contents *c)
{
    size_t at = sizeof c->index;
    if (len < at) {
        return len == 0 ? 0 : RGUARD_ECORRUPT;
    }
    memcpy(&c->index, p, sizeof c->index);
    for (unsigned key = 0; key < RECORDS; key++) {
        struct record *r = &c->state.records[key];
        if (len - at < RECORD_HEAD) {
            return RGUARD_ECORRUPT;
        }
        memcpy(r, p + at, RECORD_HEAD);
        at += RECORD_HEAD;
        if (r->len > VALUE_BYTES || r->len > len - at) {
            return RGUARD_ECORRUPT;
        }
        c->values[key] = p + at;
        at += r->len;
    }
    return at == len ? 0 : RGUARD_ECORRUPT;
}

static int read_contents(const struct engine *e, const struct rguard_load *what, struct contents *c)
{
    static uint8_t bytes[MOST_BYTES];
    if (what->dir == NULL) {
        const int rv = what->bytes > sizeof bytes ? RGUARD_ECORRUPT
                       : what->bytes > 0 ? rguard_stream_read(what->stream, bytes, what->bytes)
                                         : 0;
        return rv != 0 ? rv : parse(bytes, what->bytes, c);
    }
    c->index = what->index;
    if (!manifest_read(e, folder_of(what->dir), &c->state)) {
        return RGUARD_ECORRUPT;
    }
    for (unsigned key = 0; key < RECORDS; key++) {
        const struct record *r = &c->state.records[key];
        c->values[key] = r->len > 0 ? table_value(e, folder_of(what->dir), r) : NULL;
        if (r->len > 0 && c->values[key] == NULL) {
            return RGUARD_ECORRUPT;
        }
    }
    return 0;
}

/* Computes the digest of @c from its values, and verifies those if the engine has checksums. A digest
 * of the history stays as the manifest has it. */
static int add_up(const struct engine *e, struct contents *c)
{
    uint64_t sum = 0;
    for (unsigned key = 0; key < RECORDS; key++) {
        const struct record *r = &c->state.records[key];
        const uint32_t crc = rguard_crc32c(0, c->values[key], r->len);
        if (e->setup->checksums && crc != r->crc) {
            return RGUARD_ECHECKSUM;
        }
        sum += engine_hash(key, crc, r->len);
    }
    c->state.digest = e->setup->history ? c->state.digest : sum;
    return 0;
}

static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *digest)
{
    struct engine *e = user;
    struct contents c = {.index = 0};
    int rv = read_contents(e, what, &c);
    rv = rv != 0 ? rv : add_up(e, &c);
    node_spend(e->n, e->setup->save_ms * MS / 4);
    *digest = c.state.digest;
    save_bug_strike(e->n, SAVE_CHECKS);
    return rv;
}

/* ---- loading --------------------------------------------------------------------------------- */

/* Replaces the state by @c, whose tables lie in @folder unless that is NULL. The power may fail when
 * the old state is gone, and before the new one is there. */
static int replace(struct engine *e, const struct contents *c, const char *folder)
{
    const bool in_memory = folder == NULL || !e->setup->on_disk;
    int dropped = -1;
    RGUARD_ASSERT(e->pinned.bytes == NULL);
    bodies_judge(e->n, "loads");
    remedy_judge_load(e->n, c->index);
    tables_remove(e, TABLES_FOLDER);
    node_disk_operation(e->n);
    for (unsigned key = 0; key < RECORDS; key++) {
        engine_put(e, key, c->values[key], in_memory ? c->state.records[key].len : 0);
    }
    while (e->n_undo > 0) {
        free(e->undo[--e->n_undo].value);
    }
    e->n_seats = 0;
    e->state = c->state;
    int rv = folder != NULL ? tables_share(e, &e->state, folder, TABLES_FOLDER, copies(e)) : 0;
    rv = rv != 0 ? rv : shared_load(e->n, c->index, &dropped);
    const int key = rv != 0 ? -1 : dropped >= 0 ? dropped : damage_strikes(e->n, WRONG_LOAD);
    if (key >= 0) {
        shorten(&e->state, (unsigned)key, engine_value(e, (unsigned)key));
    }
    rv = rv != 0 || !e->setup->on_disk ? rv : tables_flush(e);
    node_disk_operation(e->n);
    oracle_loaded(e->n, c->index);
    return rv;
}

/* Returns @rv, the result of a load. An error of the disk blames the snapshot, as engine.h says. */
static int loaded(struct engine *e, int rv)
{
    e->n->damaged = e->n->damaged || (rv == -EIO && !e->n->sharing.load_has_erred);
    return rv;
}

static int load(void *user, const struct rguard_load *what)
{
    struct engine *e = user;
    struct contents c = {.index = 0};
    const char *folder = what->dir != NULL ? folder_of(what->dir) : NULL;
    RGUARD_ASSERT(e->is_loading == (e->setup->load_hooks != 0));
    damage_loading(e->n);
    node_spend(e->n, what->index != 0 ? e->setup->load_ms * MS : 0);
    if (folder != NULL && e->n->links_fail && e->setup->renames) {
        e->n->failed.link = true;
        return -EXDEV;
    }
    int rv = read_contents(e, what, &c);
    if (rv == 0 && (folder == NULL || !e->setup->on_disk)) {
        rv = add_up(e, &c);
    }
    return loaded(e, rv != 0 ? rv : replace(e, &c, folder));
}

static int restore(void *user, const void *data, size_t len)
{
    struct engine *e = user;
    struct contents c = {.index = 0};
    damage_loading(e->n);
    node_spend(e->n, len > 0 ? e->setup->load_ms * MS : 0);
    int rv = parse(data, len, &c);
    rv = rv != 0 ? rv : add_up(e, &c);
    return loaded(e, rv != 0 ? rv : replace(e, &c, NULL));
}

static int load_begin(void *user, const struct rguard_load *what)
{
    struct engine *e = user;
    RGUARD_ASSERT(!e->is_loading && what->reason != 0);
    bodies_judge(e->n, "begins a load");
    e->is_loading = true;
    return 0;
}

static void load_end(void *user, int status)
{
    struct engine *e = user;
    (void)status;
    RGUARD_ASSERT(e->is_loading);
    e->is_loading = false;
}

/* ---- what the replica is given --------------------------------------------------------------- */

void snapshots_callbacks(const struct engine *e, struct rguard_engine *out)
{
    const struct setup *s = e->setup;
    const bool files = s->saves == SAVES_FILES, views = files || s->saves == SAVES_STREAM;
    const bool loads = files || s->loads;
    out->snapshot = views ? NULL : snapshot;
    if (s->saves == SAVES_SLICES) {
        out->freeze = freeze;
        out->read_frozen = read_frozen;
        out->thaw = unpin;
    }
    if (views) {
        out->view_prepare = s->prepares ? view_prepare : NULL;
        out->view_open = view_open;
        out->view_write = files ? NULL : view_write;
        out->view_files = files ? view_files : NULL;
        out->view_close = view_close;
    }
    if (files && s->immutable) {
        out->immutable_files = "*.sst";
        out->flags |= s->link_alone ? RGUARD_ENGINE_LINK_ALONE : 0;
        out->flags |= s->verified_later && s->checksums ? RGUARD_ENGINE_VERIFY_AFTER_LOAD : 0;
    }
    /* An engine of this kind resembles the RocksDB adapter. Every load on disk ends with a flush. */
    out->flags |= s->on_disk && s->verified_later ? RGUARD_ENGINE_DURABLE_LOAD : 0;
    out->digest_snapshot = setup_checks_snapshots(s) ? digest_snapshot : NULL;
    out->restore = loads ? NULL : restore;
    out->load = loads ? load : NULL;
    out->load_begin = loads && s->load_hooks ? load_begin : NULL;
    out->load_end = loads && s->load_hooks ? load_end : NULL;
    if (loads && !s->on_disk) {
        out->flags |= s->unverified ? RGUARD_ENGINE_LOAD_UNVERIFIED : 0;
        /* rguard_service_open() sets this flag by itself. */
        out->flags |= !s->proposes || s->meanwhile ? RGUARD_ENGINE_LOAD_MEANWHILE : 0;
    }
}
