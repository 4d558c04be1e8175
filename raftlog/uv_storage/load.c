/* SPDX-License-Identifier: Apache-2.0 */
/* Opens the directory, and loads what libraft starts with. A damaged directory is made to look
 * like that of a follower which is behind, so that any leader fills it again. The vote floor
 * keeps that safe.
 *
 *     what is found                          what is discarded
 *     lost records that no snapshot covers   the log from there on
 *     no snapshot that the log can follow    everything but term and vote
 *     what is left names only this voter     the same: raft_start() would make it the leader
 *     term and vote lost; no other voter     nothing, and the start fails */
#include "guard/support/testing.h"
#include "raftlog/uv_storage/uv_storage.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* ---- damage ---------------------------------------------------------------------------------- */

/* This says whether this node, and whether any other, votes in the last readable configuration. */
struct voters
{
    bool self, others;
};

static struct voters last_voters(const struct rguard_uv_storage *o)
{
    struct raft_configuration members;
    (void)rguard__last_members(&o->node, o->node.wal, &members);
    const bool self = rguard__conf_votes(&members, o->id);
    const struct voters v = {self, rguard__conf_voters(&members) > (self ? 1u : 0u)};
    raft_configuration_close(&members);
    return v;
}

/* Tells whether a file records the vote floor: how far the log reached before entries were lost,
 * which a candidate's log must reach to get this node's vote. Only a floor from that file is ever
 * lifted here, because the peers may be stock raft_uv, which never announces that a member has
 * recovered. */
static bool has_noted_floor(const struct rguard_uv_storage *o)
{
    return o->node.floor.file >= RGUARD_FLOOR_FILE_VALID;
}

static int refuse(struct rguard_uv_storage *o, const char *why, const char *tool)
{
    return rguard__fail(o->why, sizeof o->why, RGUARD_ECORRUPT, "%s: %s %s", why, tool, o->dir);
}

static bool is_shortage(int rv)
{
    return rv == -ENOSPC || rv == -EDQUOT || rv == -EFBIG || rv == -ENOMEM || rv == -EMFILE ||
           rv == -ENFILE;
}

/* Moves the log into quarantine from its first damage on. If that does not help, or @all is set,
 * it moves everything. A resource shortage is no reason for that, since no leader has confirmed
 * that another copy exists. */
static int quarantine(struct rguard_uv_storage *o, const rguard_wal *damaged, bool all)
{
    struct rguard_wal_options options = rguard__log_options(&o->node);
    struct rguard_disk *disk;
    if (!all) {
        int cut = rguard__real_disk(NULL, o->dir, &disk);
        cut = cut != 0 ? cut : rguard__wal_give_up_tail(disk, &options);
        if (cut == 0 || is_shortage(cut)) {
            return cut;
        }
    }
    options.node_id = o->id;
    int rv = rguard__real_disk(NULL, o->dir, &disk);
    return rv != 0 ? rv
                   : rguard__wal_start_over(disk, &options, damaged, o->node.member.cluster, 0);
}

/* Records how far the log reached (the vote floor), discards the damaged part of the log or @all of
 * it, and opens the directory again. */
static int give_up(struct rguard_uv_storage *o, bool all)
{
    struct rguard_node *node = &o->node;
    const struct rguard_wal_options options = rguard__log_options(node);
    const bool first = !has_noted_floor(o);
    if (rguard__wal_has_lost_vote(node->wal)) {
        return refuse(o, "term and vote are lost, so this member must be replaced",
                      "see rguard-wal verify");
    }
    if (first && !last_voters(o).others) {
        return refuse(o, "damaged, and no other voter is known", "see rguard-wal verify");
    }
    int rv = rguard__floor_is_unknown(node) ? rguard__floor_bound_by_term(node)
                                            : rguard__floor_raise(node);
    if (rv != 0) {
        return rv;
    }
    rguard__uv_storage_close(o);
    rv = rguard__real_unrepairable(NULL, o->dir, &options, &node->wal);
    if (rv == 0 && first) {
        rv = rguard__wal_clear_quarantine(node->wal);
    }
    if (rv == 0) {
        rv = quarantine(o, node->wal, all);
    }
    rguard__uv_storage_close(o);
    rv = rv != 0 ? rv : rguard__uv_storage_open(o);
    return rv == 0 && node->damage != RGUARD_DAMAGE_NONE ? RGUARD_ECORRUPT : rv;
}

/* Sets *@base to the newest valid snapshot, without data, or NULL, and makes the log continue from
 * it. Free *@base even after an error. */
static int find_base(struct rguard_uv_storage *o, struct raft_snapshot **base)
{
    int rv = rguard__snapshot_load(&o->storage, 0, base);
    return rv != 0 ? rv : rguard__reconcile(&o->storage, *base);
}

static int start_over(struct rguard_uv_storage *o, struct raft_snapshot **base)
{
    rguard__snapshot_free(*base);
    *base = NULL;
    return give_up(o, true);
}

/* Discards as much as the table above says, and sets *@base to the snapshot to start from. */
static int discard_damage(struct rguard_uv_storage *o, struct raft_snapshot **base)
{
    int rv = o->node.damage != RGUARD_DAMAGE_NONE ? give_up(o, false) : 0;
    if (rv != 0) {
        return rv;
    }
    rv = find_base(o, base);
    if (rv != 0) {
        return rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM ? start_over(o, base) : rv;
    }
    rguard__uv_storage_stored(o, rguard_wal_last_index(o->node.wal));
    const struct voters v = last_voters(o);
    const bool alone = v.self && !v.others;
    if (has_noted_floor(o)) {
        return alone ? start_over(o, base) : 0;
    }
    if (o->node.member.returning == 0) {
        return 0;
    }
    return alone ? refuse(o, "the log was cut, and names no other voter; if there is none",
                          "rguard-recover")
                 : rguard__floor_bound_by_term(&o->node);
}

/* Starts a new term, because a leader counts what this node has acknowledged in the old one and
 * would not send it again. It also marks the node as a recovering member in the metadata
 * (`returning`), for the tools. */
static int begin_return(struct rguard_uv_storage *o)
{
    uint64_t term, vote;
    rguard__say(&o->node, RGUARD_LOG_WARN,
                "log: given up from entry %llu on; until a leader has sent that again, this node "
                "votes as if it still had it, and does not stand",
                (unsigned long long)rguard_wal_last_index(o->node.wal) + 1);
    rguard_wal_meta_get(o->node.wal, &term, &vote);
    o->node.member.returning |= 1;
    int rv = rguard_wal_member_set(o->node.wal, &o->node.member);
    return rv != 0 ? rv : rguard_wal_meta_set(o->node.wal, term + 1, 0);
}

/* ---- load ------------------------------------------------------------------------------------ */

/* Reads @n entries into one allocation, each at a multiple of 8 bytes, as raft_uv does. */
static int read_entries(rguard_wal *wal, uint64_t first, struct raft_entry *entries, size_t n)
{
    RGUARD_ASSERT(n > 0);
    struct rguard_wal_record r;
    size_t bytes = 1, at = 0;
    for (size_t i = 0; i < n && rguard_wal_stat(wal, first + i, &r) == 0; i++) {
        bytes += roundup(r.len, 8u);
    }
    uint8_t *batch = raft_malloc(bytes);
    if (batch == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < n; i++) {
        int rv = rguard_wal_read(wal, first + i, &r, batch + at, bytes - at);
        if (rv != 0) {
            raft_free(batch);
            return rv;
        }
        entries[i] = (struct raft_entry){.term = r.term,
                                         .type = (unsigned short)r.type,
                                         .buf = {batch + at, r.len},
                                         .batch = batch};
        at += roundup(r.len, 8u);
    }
    return 0;
}

static int read_log(const struct rguard_node *node, struct raft_entry **entries, size_t *n)
{
    const uint64_t first = rguard__log_begins(node);
    *n = rguard_wal_last_index(node->wal) + 1 - first;
    *entries = *n > 0 ? raft_calloc(*n, sizeof **entries) : NULL;
    if (*entries == NULL) {
        return *n > 0 ? -ENOMEM : 0;
    }
    int rv = read_entries(node->wal, first, *entries, *n);
    if (rv != 0) {
        raft_free(*entries);
    }
    return rv;
}

/* Closes the directory unless libraft has started. dqlite abandons a struct raft that it has not
 * started without closing it, and opens the directory again. */
static void close_unless_started(struct rguard_uv_storage *o)
{
    if (!o->on_loop) {
        rguard__uv_storage_close(o);
    }
}

static int io_load(struct raft_io *io, raft_term *term, raft_id *voted_for,
                   struct raft_snapshot **snapshot, raft_index *start_index,
                   struct raft_entry **entries, size_t *n)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    struct raft_snapshot *base = NULL;
    rguard__uv_storage_back_off(o);
    int rv = rguard__uv_storage_open(o);
    if (rv == 0) {
        rv = discard_damage(o, &base);
    }
    if (rv == 0 && has_noted_floor(o)) {
        rv = begin_return(o);
    }
    if (rv == 0 && base != NULL) {
        rv = rguard__uv_storage_fill(o->node.disk, base);
    }
    if (rv == 0) {
        rv = rguard__uv_storage_guard(o);
    }
    if (rv == 0) {
        rv = read_log(&o->node, entries, n);
    }
    if (rv != 0) {
        rguard__uv_storage_unguard(o, true);
        if (base != NULL && base->bufs[0].base != NULL) {
            raft_free(base->bufs[0].base);
        }
        rguard__snapshot_free(base);
        close_unless_started(o);
        return rguard__uv_storage_result(o, rv, "load");
    }
    uint64_t stored_term, vote;
    rguard_wal_meta_get(o->node.wal, &stored_term, &vote);
    *term = stored_term;
    *voted_for = vote;
    *snapshot = base;
    *start_index = rguard__log_begins(&o->node);
    return 0;
}

/* ---- bootstrap and recover ------------------------------------------------------------------- */

static int io_bootstrap(struct raft_io *io, const struct raft_configuration *members)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    int rv = rguard__uv_storage_result(o, rguard__uv_storage_open(o), "open the log");
    if (rv != 0) {
        return rv;
    }
    const bool has_past = o->node.damage != RGUARD_DAMAGE_NONE || rguard__has_floor(&o->node);
    rv = has_past ? RAFT_CANTBOOTSTRAP : rguard__bootstrap(&o->storage, members);
    close_unless_started(o);
    return rv != 0 ? rguard__fail(io->errmsg, sizeof io->errmsg, rv, "%s", raft_strerror(rv)) : 0;
}

/* Appends configuration @members in a new term, so that the log counts as newer than any entries
 * that it has lost. */
static int append_members(rguard_wal *wal, const struct raft_configuration *members)
{
    struct raft_buffer buf;
    uint64_t term, vote;
    if (rguard__conf_entry(members, &buf) != 0) {
        return -ENOMEM;
    }
    rguard_wal_meta_get(wal, &term, &vote);
    const struct rguard_wal_record r = {.index = rguard_wal_last_index(wal) + 1,
                                        .term = term + 1,
                                        .type = RAFT_CHANGE,
                                        .len = (uint32_t)buf.len,
                                        .data = buf.base};
    int rv = rguard_wal_meta_set(wal, r.term, 0);
    rv = rv != 0 ? rv : rguard_wal_append(wal, &r, 1, NULL, NULL);
    rv = rv != 0 ? rv : rguard_wal_flush(wal);
    raft_free(buf.base);
    return rv;
}

static int io_recover(struct raft_io *io, const struct raft_configuration *members)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    struct raft_snapshot *base = NULL;
    int rv = rguard__uv_storage_open(o);
    if (rv == 0) {
        rv = o->node.damage != RGUARD_DAMAGE_NONE ? refuse(o, "damaged", "see rguard-wal verify")
                                                  : find_base(o, &base);
    }
    if (rv == 0) {
        rv = append_members(o->node.wal, members);
    }
    if (rv == 0) {
        rv = rguard__floor_lift(&o->node);
    }
    rguard__snapshot_free(base);
    close_unless_started(o);
    return rguard__uv_storage_result(o, rv, "recover");
}

void rguard__uv_storage_load_methods(struct raft_io *io)
{
    io->load = io_load;
    io->bootstrap = io_bootstrap;
    io->recover = io_recover;
}

/* ---- the directory --------------------------------------------------------------------------- */

/* The directory may hold the program's own files too.
 *
 * Invariant: neither storage takes the other's data for an empty directory. The adapter refuses
 * raft_uv's files by their names. raft_uv refuses this storage because of the fence, a file
 * `metadata1` that is too long for it. */

#define METADATA_BYTES 32 /* raft_uv's own metadata file has this size. */

/* This says whether the directory has a log, the file that records lost entries (the vote floor),
 * the file metadata1 that keeps raft_uv out (the fence), and raft_uv's own data. */
struct contents
{
    struct rguard_disk *disk;
    bool log, floor_file, fence, raft_uv;
};

static bool is_fence(struct rguard_disk *d, const char *name)
{
    struct rguard_file *f;
    if (strcmp(name, RGUARD_FILE_FENCE) != 0 || d->ops->open(d, name, O_RDONLY, &f) != 0) {
        return false;
    }
    const int64_t size = d->ops->size(d, f);
    d->ops->close(d, f);
    return size > METADATA_BYTES;
}

static int look_at(void *user, const char *name)
{
    static const char theirs[] =
        "@(metadata[12]|open-+([0-9])|0000+([0-9])-0000+([0-9])|"
        "snapshot-+([0-9])-+([0-9])-+([0-9])?(.meta))";
    struct contents *c = user;
    if (strcmp(name, RGUARD_FILE_META) == 0) {
        c->log = true;
    } else if (strcmp(name, RGUARD_FILE_VOTE_FLOOR) == 0) {
        c->floor_file = true;
    } else if (is_fence(c->disk, name)) {
        c->fence = true;
    } else if (fnmatch(theirs, name, FNM_EXTMATCH) == 0) {
        c->raft_uv = true;
    }
    return 0;
}

static int open_log(void *user, const char *dir, const struct rguard_wal_options *options,
                    rguard_wal **out, struct rguard_wal_report *report)
{
    (void)user;
    return rguard_wal_open(dir, options, out, report);
}

/* Tells whether @wal is the log of a replica. Its commands are in envelopes, which the program
 * would take for its own bytes. */
static bool is_replica_log(rguard_wal *wal)
{
    struct rguard_wal_record r = {.len = 0};
    uint64_t i = rguard_wal_last_index(wal);
    while (rguard_wal_stat(wal, i, &r) == 0 && r.type != RAFT_COMMAND) {
        i--;
    }
    void *data = malloc(r.len + 1);
    const bool wrapped = data != NULL && rguard_wal_read(wal, i, &r, data, r.len) == 0 &&
                         rguard__envelope_check(data, r.len) == 0;
    free(data);
    return wrapped;
}

static int open_ours(struct rguard_uv_storage *o)
{
    char text[] = "This directory is raftguard's. raft_uv needs `rguard-wal export` first.\n";
    struct rguard_node *node = &o->node;
    struct contents c = {.disk = node->disk};
    int rv = node->disk->ops->list(node->disk, look_at, &c);
    if (rv != 0) {
        return rv;
    }
    if (c.raft_uv) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EFOREIGN,
                            "raft_uv's data must be replaced by the result of: "
                            "rguard-wal import %s.new --raft-uv %s --id %llu",
                            o->dir, o->dir, o->id);
    }
    if (rguard__half_restored(o->dir)) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EREFUSED,
                            "%s: an import or a restore has not finished here", o->dir);
    }
    /* An existing log's id is not compared, because raft_recover() may be called under any id
     * and its result copied to other nodes. */
    node->opt.id = c.log ? 0 : o->id;
    /* A vote floor is recorded only if there are peers, even if the remaining log names none. */
    node->opt.n_peers = c.floor_file ? 2 : 0;
    rv = rguard__storage_open(node, o->why, sizeof o->why);
    if (rv != 0) {
        return rv;
    }
    if (!c.fence && is_replica_log(node->wal)) {
        return rguard__fail(o->why, sizeof o->why, RGUARD_EFOREIGN,
                            "%s: a replica's directory, for rguard_replica_open()", o->dir);
    }
    node->member.size = sizeof node->member;
    rguard_wal_member_get(node->wal, &node->member);
    if (!c.fence) {
        rv = rguard__disk_write_file(node->disk, RGUARD_FILE_FENCE,
                                     &(struct iovec){text, sizeof text - 1}, 1);
    }
    rv = rv != 0 ? rv : rguard__floor_load(node);
    if (rv == 0 && c.floor_file &&
        node->floor.file < RGUARD_FLOOR_FILE_VALID) { /* The file is damaged. */
        rv = rguard__floor_bound_by_term(node);
    }
    return rv;
}

int rguard__uv_storage_open(struct rguard_uv_storage *o)
{
    if (o->node.wal != NULL) {
        return 0;
    }
    o->node.env = (struct rguard_env){.open_log = open_log,
                                      .open_disk = rguard__real_disk,
                                      .open_unrepairable = rguard__real_unrepairable};
    int rv = rguard__real_disk(NULL, o->dir, &o->node.disk);
    if (rv == 0) {
        rv = open_ours(o);
    }
    if (rv != 0) {
        rguard__uv_storage_close(o);
    }
    return rv;
}

void rguard__uv_storage_close(struct rguard_uv_storage *o)
{
    (void)rguard_wal_close(o->node.wal);
    if (o->node.disk != NULL) {
        o->node.disk->ops->destroy(o->node.disk);
    }
    o->node.wal = NULL;
    o->node.disk = NULL;
}
