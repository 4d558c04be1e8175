/* SPDX-License-Identifier: Apache-2.0 */
/* The storage's share of disk repair: the scrub, the salvage of a damaged directory, and the
 * notes that a repair leaves for the next process.
 *
 * The scrub reads the log, the metadata and the newest snapshot over and over at a bounded rate.
 * So it finds bit rot while memory and peers still have the data. A pass leaves what is written
 * after its start to the next one, so that every file gets its turn.
 *
 * Unless the program has set the rate, a pass speeds up as much as it must to end in PASS_MS. And
 * while nothing is written, it rests after each pass, the longer the node has been idle. */
#include "raftlog/storage/repair.h"
#include "guard/support/testing.h"
#include "raftlog/storage/snapshot.h"
#include "raftlog/watchdog/watchdog.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define STEP_BYTES RGUARD_SCRUB_STEP_BYTES
/* Opening a snapshot counts as much as reading this many bytes of it. */
#define OPEN_BYTES (16u << 10)
/* The scrub reads this many bytes a second if the program has set no rate. */
#define DEFAULT_RATE (1u << 20)
/* A pass is to take so many ms at most. That is half a day, so one that is put off for hours by
 * snapshots or a busy disk still ends within a day. */
#define PASS_MS (UINT64_C(12) * 3600000)
/* A pass that is late reads at most this many times as fast as it has to on average. */
#define CATCH_UP 4u
/* A rest lasts for the time since the last write divided by REST_DIVISOR, and at most so many ms. */
#define REST_DIVISOR    4u
#define LONGEST_REST_MS 3600000u

static uint64_t rate_of(const struct rguard_node *node)
{
    return node->opt.scrub_bytes_per_second != 0 ? node->opt.scrub_bytes_per_second : DEFAULT_RATE;
}

static void report_damage(const struct rguard_node *node, const char *file, const char *remedy)
{
    rguard__say_as(node, "corruption", RGUARD_LOG_WARN, "scrub: the %s is damaged: %s", file,
                   remedy);
    rguard__event(node, "damage", "\"in\":\"%s\"", file);
}

/* Ends a pass of the scrub. If @rv says that the snapshot is damaged or deleted, a new one is
 * needed. */
static void end_pass(struct rguard_storage *st, struct rguard_scrub *s, int rv)
{
    const uint64_t index = rguard__snapshot_index(st->raft);
    const bool deleted = rv == -ENOENT && index > st->dropped && !RGUARD_TEST_OFF("deleted");
    const bool damaged = rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM || rv == -EIO || deleted;
    rguard__reader_close(&s->snapshot);
    s->rounds++;
    s->ended_ms = rguard__now(st->node);
    s->steps = 0;
    if (!damaged) {
        return;
    }
    if (s->bad_snapshot != index) {
        s->bad_snapshot = index;
        s->snapshots++;
        report_damage(st->node, "snapshot", "a new one is taken");
    }
    s->needs_snapshot = true;
}

static bool replaces_snapshot(const struct rguard_storage *st)
{
    return rguard__stores_snapshot(st->raft) || rguard__installing(st->raft);
}

static bool is_old(const struct rguard_storage *st, const struct rguard_snapshot_reader *r)
{
    return replaces_snapshot(st) || r->head.index != rguard__snapshot_index(st->raft);
}

/* Of an old snapshot only the rest of the open linked file is read, because the others may be gone. */
static void snapshot_step(struct rguard_storage *st, struct rguard_scrub *s)
{
    RGUARD_ASSERT(s->snapshot.file != NULL);
    struct rguard_snapshot_reader *r = &s->snapshot;
    const struct rguard_link *link = is_old(st, r) ? rguard__link_at(&r->links, r->at) : NULL;
    const uint64_t end = link == NULL ? r->head.bytes : link->at == r->at ? r->at : link->end;
    int rv = rguard__reader_read(r, NULL, MIN(STEP_BYTES, end - r->at));
    if (rv != 0 || r->at == r->head.bytes) {
        end_pass(st, s, rv);
    }
}

static void open_newest(struct rguard_storage *st, struct rguard_scrub *s)
{
    const uint64_t index = rguard__snapshot_index(st->raft);
    int rv = index == 0 ? -ENOENT
                        : rguard__reader_open(&s->snapshot, st->node->disk, index,
                                              rguard__log_term(st->raft, index));
    if (rv != 0) {
        end_pass(st, s, rv);
    }
}

static void snapshot_begin(struct rguard_storage *st, struct rguard_scrub *s)
{
    const struct rguard_links *l = &s->snapshot.links;
    open_newest(st, s);
    snprintf(s->last_link, sizeof s->last_link, "%s", l->n > 0 ? l->each[l->n - 1].name : "");
}

/* Goes on in the newest snapshot, at the linked file @next or the one that follows its name. Names
 * after s->last_link are left to the next pass, because they may come faster than they are read. */
static void change_snapshot(struct rguard_storage *st, struct rguard_scrub *s, const char *next)
{
    struct rguard_snapshot_reader *r = &s->snapshot;
    char name[NAME_MAX + 1];
    snprintf(name, sizeof name, "%s", next);
    rguard__reader_close(r);
    open_newest(st, s);
    for (size_t i = 0; i < r->links.n && strcmp(r->links.each[i].name, s->last_link) <= 0; i++) {
        if (strcmp(r->links.each[i].name, name) >= 0) {
            r->at = r->links.each[i].at;
            return;
        }
    }
    if (r->file != NULL) {
        end_pass(st, s, 0);
    }
}

/* Ends the pass if the snapshot file that it is reading is about to be replaced. Linked files
 * outlive many snapshots, so the pass goes on with those, or it might never reach the last. */
static void leave_old_snapshot(struct rguard_storage *st, struct rguard_scrub *s)
{
    struct rguard_snapshot_reader *r = &s->snapshot;
    if (r->file == NULL || !is_old(st, r)) {
        return;
    }
    r->at = MAX(r->at, r->links.begin);
    const struct rguard_link *link = rguard__link_at(&r->links, r->at);
    if (link == NULL || rguard__installing(st->raft)) {
        end_pass(st, s, 0);
    } else if (link->at == r->at && !replaces_snapshot(st)) {
        change_snapshot(st, s, link->name);
    }
}

bool rguard__scrub_snapshot(struct rguard_storage *st, struct rguard_scrub *s, size_t *budget)
{
    const bool begins = s->snapshot.file == NULL;
    leave_old_snapshot(st, s);
    if (begins && !replaces_snapshot(st)) {
        *budget -= rguard__snapshot_index(st->raft) != 0 ? MIN(*budget, OPEN_BYTES) : 0;
        snapshot_begin(st, s);
    }
    if (s->snapshot.file != NULL) {
        *budget -= MIN(*budget, s->snapshot.head.bytes - s->snapshot.at);
        snapshot_step(st, s);
    }
    return s->snapshot.file == NULL;
}

/* An older segment that has been deleted is no reason to end the process: an operator may have
 * freed space on all nodes at once, and then memory holds the only copy. */
static enum rguard_scrubbed miss_segment(const struct rguard_node *node, struct rguard_scrub *s)
{
    if (rguard__wal_is_unlinked(node->wal)) {
        return RGUARD_SCRUBBED_UNLINKED;
    }
    const uint64_t segment = rguard__wal_scrub_skip(node->wal);
    if (segment <= s->deleted_segment) {
        return RGUARD_SCRUBBED_PART;
    }
    s->deleted_segment = segment;
    report_damage(node, "log",
                  node->opt.engine == NULL
                      ? "a segment has been deleted; the groups write what they need of it again"
                      : "a segment has been deleted; a snapshot is taken, and the next start may "
                        "need a re-sync");
    return RGUARD_SCRUBBED_DELETED;
}

enum rguard_scrubbed rguard__scrub_log(const struct rguard_node *node, struct rguard_scrub *s)
{
    int done;
    s->log_bytes = rguard__wal_scrub_bound(node->wal);
    const uint64_t paid = rguard__wal_scrub_bytes(node->wal) + STEP_BYTES;
    const int rv = rguard_wal_scrub_step(node->wal, STEP_BYTES, &done);
    const uint64_t read = rguard__wal_scrub_bytes(node->wal);
    /* A large batch is read in one piece, so the next step waits that much longer. */
    s->next_ms += 1000 * (read - MIN(read, paid)) / rate_of(node);
    if (rv == -ENOENT && !RGUARD_TEST_OFF("deleted")) {
        return miss_segment(node, s);
    }
    if (rv == RGUARD_ECORRUPT) {
        report_damage(node, "log", "it is repaired from memory or from peers");
    }
    if (done && rguard__wal_scrub_meta(node->wal) == 1) {
        s->metas++;
        report_damage(node, RGUARD_FILE_META, "it has been written anew");
    }
    return done ? RGUARD_SCRUBBED_ALL : RGUARD_SCRUBBED_PART;
}

/* Tells whether the scrub rests at the time @now, and begins a rest if a pass has just ended. There
 * is none while the log has damage, because each pass tries to repair that. */
static bool rests(const struct rguard_node *node, struct rguard_scrub *s, uint64_t now)
{
    const uint64_t last = rguard_wal_last_index(node->wal);
    if (last != s->last_index || s->idle_since_ms == 0) {
        s->last_index = last;
        s->idle_since_ms = now;
        s->rest = (struct rguard_timeout){0};
    }
    if (s->rested != s->rounds && rguard__wal_damage(node->wal).extents == 0) {
        rguard__timeout_start(&s->rest, now,
                              MIN((now - s->idle_since_ms) / REST_DIVISOR, LONGEST_REST_MS));
    }
    s->rested = s->rounds;
    return rguard__timeout_runs(&s->rest, now);
}

uint64_t rguard__scrub_steps_owed(uint64_t bytes, uint64_t taken, uint64_t elapsed_ms,
                                  uint64_t tick_ms)
{
    const uint64_t all = bytes / STEP_BYTES;
    const uint64_t due = all * elapsed_ms / PASS_MS;
    return MIN(due - MIN(due, taken), 1 + CATCH_UP * all * tick_ms / PASS_MS);
}

/* The first step is left out, because the start has just read everything. */
static bool is_due_by_rate(const struct rguard_node *node, struct rguard_scrub *s, uint64_t now)
{
    const uint64_t rate = rate_of(node);
    const bool just_started = s->next_ms == 0;
    if (now < s->next_ms || rate == UINT64_MAX ||
        (node->opt.scrub_bytes_per_second == 0 && rests(node, s, now))) {
        return false;
    }
    s->next_ms = now + UINT64_C(1000) * STEP_BYTES / rate + 1;
    return !just_started;
}

uint64_t rguard__scrub_steps_due(const struct rguard_node *node, struct rguard_scrub *s,
                                 uint64_t snapshot_bytes)
{
    const uint64_t now = rguard__now(node);
    uint64_t steps = is_due_by_rate(node, s, now);
    if (s->steps == 0) {
        s->began_ms = now;
    }
    if (node->opt.scrub_bytes_per_second == 0) {
        const uint64_t owed = rguard__scrub_steps_owed(s->log_bytes + snapshot_bytes, s->steps,
                                                       now - s->began_ms, node->opt.heartbeat_ms);
        steps = MAX(steps, owed);
    }
    s->steps += steps;
    return steps;
}

static enum rguard_scrubbed take_step(struct rguard_storage *st, struct rguard_scrub *s)
{
    enum rguard_scrubbed found = RGUARD_SCRUBBED_PART;
    rguard__watchdog_extend(st->node, RGUARD_SCRUB_STEP_MS);
    if (s->snapshot.file != NULL) {
        snapshot_step(st, s);
    } else if ((found = rguard__scrub_log(st->node, s)) == RGUARD_SCRUBBED_DELETED) {
        s->needs_snapshot = true;
    } else if (found == RGUARD_SCRUBBED_ALL) {
        snapshot_begin(st, s);
    }
    rguard__watchdog_pulse(st->node);
    return found;
}

bool rguard__scrub_tick(struct rguard_storage *st, struct rguard_scrub *s)
{
    leave_old_snapshot(st, s);
    /* The reads block the loop, so they are put off while the disk is slow. */
    const bool slow = st->appends_in_flight > 0 &&
                      rguard__now(st->node) - st->append_moved_ms > st->node->opt.heartbeat_ms / 4;
    if (replaces_snapshot(st) || slow) {
        return true;
    }
    /* The end of a pass resets s->steps, and so ends this loop too. */
    for (uint64_t left = rguard__scrub_steps_due(st->node, s, st->compaction.state_bytes);
         left > 0 && s->steps > 0; left--) {
        if (take_step(st, s) == RGUARD_SCRUBBED_UNLINKED) {
            return false;
        }
        leave_old_snapshot(st, s);
    }
    return true;
}

/* ---- salvage --------------------------------------------------------------------------------- */

/* These functions work on a damaged directory without libraft. They find out who the members
 * were, and make the log begin after its snapshot, shorten it, or empty it. */

struct rguard_wal_options rguard__log_options(const struct rguard_node *node)
{
    return (struct rguard_wal_options){.size = sizeof(struct rguard_wal_options),
                                       .node_id = node->opt.id,
                                       .segment_bytes = node->opt.wal_segment_bytes,
                                       .max_record_bytes = RGUARD_LARGEST_ENTRY,
                                       .backend = node->opt.wal_backend};
}

/* ---- finding the peers ----------------------------------------------------------------------- */

static void members_in_log(rguard_wal *wal, struct raft_configuration *members)
{
    const uint64_t first = rguard_wal_first_index(wal);
    struct rguard_wal_record r;
    for (uint64_t i = rguard_wal_last_index(wal); first != 0 && i >= first && !members->n; i--) {
        if (rguard_wal_stat(wal, i, &r) != 0 || r.type != RAFT_CHANGE) {
            continue;
        }
        const struct raft_buffer buf = {malloc(r.len), r.len};
        if (buf.base != NULL && rguard_wal_read(wal, i, &r, buf.base, buf.len) == 0) {
            (void)rguard__conf_of_entry(&buf, members);
        }
        free(buf.base);
    }
}

/* Moves @newer into @members, unless it is empty. */
static void prefer(struct raft_configuration *members, struct raft_configuration *newer)
{
    if (newer->n > 0) {
        raft_configuration_close(members);
        *members = *newer;
        raft_configuration_init(newer);
    }
}

uint64_t rguard__last_members(const struct rguard_node *node, rguard_wal *wal,
                              struct raft_configuration *members)
{
    const struct rguard_wal_member anybody = {.cluster = 0};
    struct raft_configuration logged = {NULL, 0};
    struct rguard_snapshot_note found;
    struct rguard_notes notes;
    struct raft_snapshot *s;
    rguard__notes_load(node, &notes);
    *members = notes.members;
    if (rguard__snapshot_find(node->disk, &anybody, UINT64_MAX, &s, &found) == 0 && s != NULL) {
        prefer(members, &s->configuration);
        rguard__snapshot_free(s);
    }
    members_in_log(wal, &logged);
    prefer(members, &logged);
    return found.cluster;
}

bool rguard__knows_a_peer(const struct rguard_node *node, rguard_wal *wal)
{
    struct raft_configuration members = {NULL, 0};
    if (node->opt.n_peers > 1 || node->opt.join != NULL) {
        return true;
    }
    if (wal != NULL) {
        (void)rguard__last_members(node, wal, &members);
    }
    /* A node that has appended its own removal is not among its last members. */
    const bool others = members.n > (rguard__conf_find(&members, node->opt.id) != NULL);
    raft_configuration_close(&members);
    return others;
}

/* ---- discarding lost records ----------------------------------------------------------------- */

int rguard__cover_by_snapshot(const struct rguard_node *node, rguard_wal *wal)
{
    struct rguard_snapshot_note note;
    struct rguard_wal_member own = {.size = sizeof own};
    struct raft_snapshot *s = NULL;
    struct listing l;
    rguard_wal_member_get(wal, &own);
    if (rguard__snapshots_list(node->disk, &l) != 0 || l.n == 0 ||
        l.files[0].index < rguard__wal_damage(wal).last ||
        rguard__snapshot_newest(node->disk, &own, &s, &note) != 0 || s == NULL) {
        return RGUARD_ECORRUPT;
    }
    int rv = rguard_wal_cover(wal, s->index, s->term);
    rguard__snapshot_free(s);
    return rv;
}

static int give_up(const struct rguard_node *node, const struct rguard_wal_options *o,
                   const rguard_wal *damaged, uint64_t term, bool *all)
{
    const struct rguard_env *env = &node->env;
    struct rguard_disk *disk;
    int rv = rguard__wal_clear_quarantine(damaged);
    if (rv != 0) {
        return rv;
    }
    if (!*all && env->open_disk(env->user, node->opt.dir, &disk) == 0 &&
        (rv = rguard__wal_give_up_tail(disk, o)) == 0) {
        return 0;
    }
    /* The cut's copy of the tail has filled the disk. Its space returns once its deletion is synced. */
    if (rv == -ENOSPC) {
        (void)rguard__wal_clear_quarantine(damaged);
        (void)node->disk->ops->sync_dir(node->disk);
    }
    *all = true;
    rv = env->open_disk(env->user, node->opt.dir, &disk);
    return rv != 0 ? rv : rguard__wal_start_over(disk, o, damaged, node->member.cluster, term);
}

int rguard__discard_log(struct rguard_node *node, uint64_t term, bool *all)
{
    RGUARD_ASSERT(node->env.open_unrepairable != NULL);
    struct rguard_wal_options o = rguard__log_options(node);
    rguard_wal *damaged;
    o.seed = (node->nonce + node->net->random(node->channel)) | 1;
    (void)rguard_wal_close(node->wal);
    node->wal = NULL;
    int rv = node->env.open_unrepairable(node->env.user, node->opt.dir, &o, &damaged);
    if (rv == 0) {
        rv = give_up(node, &o, damaged, term, all);
        (void)rguard_wal_close(damaged);
    }
    return rv;
}

/* ---- notes ----------------------------------------------------------------------------------- */

/* The notes carry a repair from one process to the next:
 *
 *     file "healing" = {flags u32, recent re-syncs u32, members} */

#define NOTES_HEAD 8u

void rguard__notes_load(const struct rguard_node *node, struct rguard_notes *notes)
{
    struct raft_configuration members;
    void *data;
    size_t len;
    *notes = (struct rguard_notes){.flags = 0};
    if (rguard__disk_read_file(node->disk, RGUARD_FILE_REPAIR_STATE,
                               NOTES_HEAD + RGUARD_MAX_CONF_BYTES, &data, &len) != 0) {
        return;
    }
    const uint8_t *p = data;
    if (len >= NOTES_HEAD) {
        notes->flags = rguard__get32(p);
        notes->resyncs = rguard__get32(p + 4);
        if (rguard__conf_decode(p + NOTES_HEAD, len - NOTES_HEAD, &members) == 0) {
            notes->members = members;
        }
    }
    free(data);
}

int rguard__notes_store(const struct rguard_node *node, const struct rguard_notes *notes)
{
    uint8_t bytes[NOTES_HEAD + RGUARD_MAX_CONF_BYTES];
    uint8_t *end = rguard__put32(rguard__put32(bytes, notes->flags), notes->resyncs);
    if (rguard__conf_size(&notes->members) <= RGUARD_MAX_CONF_BYTES) {
        end = rguard__conf_encode(end, &notes->members);
    }
    const struct iovec iov = {bytes, (size_t)(end - bytes)};
    int rv = rguard__disk_write_file(node->disk, RGUARD_FILE_REPAIR_STATE, &iov, 1);
    if (rv != 0) {
        rguard__say(node, RGUARD_LOG_ERROR,
                    "cannot write the file " RGUARD_FILE_REPAIR_STATE ": %s", rguard_strerror(rv));
    }
    return rv;
}
