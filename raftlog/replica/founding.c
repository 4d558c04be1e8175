/* SPDX-License-Identifier: Apache-2.0 */
/* This file deals with an engine that has data at the directory's first start. That data becomes
 * the first state of a new cluster if the program asks for it, and is otherwise refused.
 *
 * Once the peers have agreed (protocol/cluster_id_founding.c), founding takes these durable steps:
 *
 *     1. the cluster id is stored as proposed
 *     2. a durable engine commits index 2 and term 1 as its applied position
 *     3. the state is stored as the snapshot with that index and term, and with all members
 *     4. term 1 is stored, and a marker that names this node as the founder
 *     5. the cluster id is stored as final
 *
 * The directory is then like one that was restored from a backup, and the start goes on as usual.
 *
 * Invariant: before step 5 the directory counts as empty and the engine's data is unchanged, so the
 * next start removes snapshot and marker, and begins again. */
#include "raftlog/replica/founding.h"

#include "guard/support/testing.h"
#include "raftlog/apply/durable.h"
#include "raftlog/replay/replay.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

/* While the engine's state is compared with the empty one, it is kept in a snapshot with this index
 * and term. No entry has the term 0. */
static const struct raft_snapshot kept = {.index = 1, .term = 0};
static const struct raft_snapshot first = {.index = RGUARD_FIRST_STATE_INDEX,
                                           .term = RGUARD_FIRST_STATE_TERM};

/* A fingerprint stands for the bytes that the engine has saved. */
struct fingerprint
{
    uint64_t bytes;
    uint32_t crc;
};

static int find_if_empty(rguard_replica *rep, bool *empty);
static int check_used_directory(const rguard_replica *rep, char *errmsg, size_t cap);
static int check_against_copy(rguard_replica *rep, bool asked, char *errmsg, size_t cap);
static uint64_t identity(rguard_replica *rep);
static bool is_kept(const rguard_replica *rep);
static int put_back(rguard_replica *rep, char *errmsg, size_t cap);
static int resume_comparison(rguard_replica *rep, char *errmsg, size_t cap);
static bool commits_after(struct rguard_apply *ap, int status);
static int take_fingerprint(rguard_replica *rep, struct fingerprint *out);
static int save(rguard_replica *rep, struct raft_snapshot s, uint64_t cluster);

/* Returns the position of the newest snapshot, with which a durable engine's own is compared, or zeros. */
static struct rguard_mark newest_snapshot(const rguard_replica *rep)
{
    const struct rguard_mark none = {.index = 0};
    struct listing l;
    if (rep->apply.engine.durable == NULL) {
        return none;
    }
    if (rguard__snapshots_list(rep->node.disk, &l) != 0 || l.n == 0) {
        return none;
    }
    /* The first state of every cluster has the same index and term, and so tells nothing. */
    if (l.files[0].index <= RGUARD_FIRST_STATE_INDEX) {
        return none;
    }
    return (struct rguard_mark){.index = l.files[0].index, .term = l.files[0].term};
}

/* Returns which start this is, if the program has @asked to found a cluster from the engine's state or not,
 * and the directory is @empty or not. */
static enum rguard_start kind_of_start(const rguard_replica *rep, bool asked, bool empty)
{
    if (!empty) {
        return RGUARD_START_AGAIN;
    }
    if (asked) {
        return RGUARD_START_FROM_STATE;
    }
    /* A recovering member may have lost its whole log, and still have its own state. */
    return rguard__is_recovering(&rep->node) ? RGUARD_START_AGAIN : RGUARD_START_FIRST;
}

/* Only a durable engine has a database, and one with an applied position has been judged by that. */
static bool may_have_content(const struct rguard_apply *ap)
{
    return ap->engine.durable != NULL && ap->durable.found.index == 0 && !ap->durable.is_said_empty;
}

int rguard__founding_check(rguard_replica *rep, char *errmsg, size_t cap)
{
    bool empty;
    int rv = find_if_empty(rep, &empty);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", rep->node.opt.dir, rguard_strerror(rv));
    }
    const bool asked = rep->node.opt.founding == RGUARD_FOUNDING_FROM_STATE;
    rep->peers.founding.from_state = asked && empty;
    const enum rguard_start start = kind_of_start(rep, asked, empty);
    /* After an interrupted comparison with the empty state, the data is in the directory. */
    const bool interrupted = rep->apply.engine.durable != NULL && empty && is_kept(rep);
    rv = rguard__durable_start(&rep->apply, interrupted ? RGUARD_START_PUTS_BACK : start,
                               newest_snapshot(rep), errmsg, cap);
    if (rv == 0 && interrupted) {
        /* No comparison leaves an applied position, so this state is another one than the copy's. */
        if (rep->apply.durable.found.index != 0) {
            return rguard__refuse_content(&rep->apply, errmsg, cap);
        }
        return start == RGUARD_START_FIRST ? resume_comparison(rep, errmsg, cap)
                                           : put_back(rep, errmsg, cap);
    }
    if (rv == 0 && asked && !empty) {
        rv = check_used_directory(rep, errmsg, cap);
    }
    if (rv == 0 && start != RGUARD_START_AGAIN) {
        rv = check_against_copy(rep, asked, errmsg, cap);
    }
    if (rv == 0 && start == RGUARD_START_FIRST && may_have_content(&rep->apply)) {
        rv = rguard__refuse_unless_empty(rep, &(bool){false}, errmsg, cap);
    }
    return rv;
}

int rguard__found_from_state(rguard_replica *rep, const struct raft_configuration *conf,
                             char *errmsg, size_t cap)
{
    const struct rguard_node *node = &rep->node;
    RGUARD_ASSERT(rguard_wal_last_index(node->wal) == 0 && node->member.cluster == 0);
    const uint64_t high = node->net->random(node->channel);
    /* The id is odd, so that the next start can tell what an unfinished founding has left. */
    const uint64_t cluster = high << 32 | node->net->random(node->channel) | 1;
    struct raft_snapshot s = first;
    s.configuration = *conf;
    s.configuration_index = 1;
    rguard__cluster_id_propose(&rep->peers, cluster);
    int rv = rguard__durable_adopt(&rep->apply, s.index, s.term);
    if (rv == 0) {
        RGUARD_FP_POINT("raftlog/found.save", "before the first state of a cluster is saved");
        rv = save(rep, s, cluster);
    }
    if (rv == 0) {
        rv = rguard_wal_meta_set(node->wal, s.term, 0);
    }
    if (rv == 0) {
        rv = rguard__marker_make(node, RGUARD_MARKER_FOUNDER, node->opt.id);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "no cluster is founded from the engine's state: %s",
                            rguard_strerror(rv));
    }
    RGUARD_FP_POINT("raftlog/found.saved", "the first state is saved, and the cluster has no id");
    /* This node must never again bootstrap on the assumption that peers which it cannot reach are empty. */
    if (conf->n > 1) {
        rguard__identity_remember_others(&rep->peers);
    }
    rguard__cluster_id_adopt(&rep->peers, cluster);
    RGUARD_FP_POINT("raftlog/found.done", "a cluster is founded from a state, and no peer knows");
    rep->peers.founding.from_state = false;
    rguard__say(node, RGUARD_LOG_INFO, "founded a cluster from the engine's state");
    return 0;
}

/* Sets *@empty to whether the directory has never had a cluster's data. It first removes what
 * is left of an unfinished founding, which an odd proposed id shows. */
static int find_if_empty(rguard_replica *rep, bool *empty)
{
    struct listing l;
    *empty = rguard_wal_last_index(rep->node.wal) == 0 && rguard__is_fresh(&rep->peers) &&
             rep->repair.notes.resyncs == 0;
    if (!*empty) {
        return 0;
    }
    int rv =
        (rep->node.member.proposed & 1) != 0 ? rguard__snapshot_remove(&rep->storage, &first) : 0;
    if (rv != 0 && rv != -ENOENT) {
        return rv;
    }
    if ((rep->node.member.proposed & 1) != 0 && !rguard__is_recovering(&rep->node)) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_FOUNDER);
    }
    if (rep->node.opt.founding != RGUARD_FOUNDING_FROM_STATE && rep->apply.engine.durable == NULL) {
        return 0; /* Nothing depends on the answer. */
    }
    /* A lone node that has lost its log goes on from its newest snapshot. */
    rv = rguard__snapshots_list(rep->node.disk, &l);
    *empty = l.n == 0 || l.files[0].term == kept.term;
    return rv;
}

/* RGUARD_FOUNDING_FROM_STATE says that the engine has data, and the directory has a cluster. That
 * is harmless for a database that is this directory's own, or from which its cluster was founded.
 * Data in memory is harmless in any cluster that was founded from a state, because a snapshot
 * replaces it before an entry is applied. */
static int check_used_directory(const rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct rguard_node *node = &rep->node;
    const uint64_t founder = rguard__marker(node, RGUARD_MARKER_FOUNDER);
    const bool harmless = rep->apply.engine.durable != NULL
                              ? founder == node->opt.id || rep->apply.durable.found.index != 0
                              : founder != 0;
    if (!harmless) {
        return rguard__fail(errmsg, cap, RGUARD_EFOREIGN,
                            "%s has a cluster that was not founded from the engine's state, which "
                            "is left as it is: to found one, move all directories away; otherwise "
                            "keep a copy of it, and start "
                            "with an empty state, and without RGUARD_FOUNDING_FROM_STATE",
                            node->opt.dir);
    }
    rguard__say(node, RGUARD_LOG_INFO,
                "%s has a cluster already, so none is founded from the engine's state",
                node->opt.dir);
    return 0;
}

/* ---- a state that may have content ----------------------------------------------------------- */

/* These are the names of the snapshot "kept", before and after it has gone into quarantine. */
struct copy_names
{
    char kept[64], aside[64 + sizeof RGUARD_PREFIX_QUARANTINE];
};

static struct copy_names copy_names(void)
{
    struct copy_names n;
    rguard__snapshot_name(n.kept, kept.index, kept.term);
    snprintf(n.aside, sizeof n.aside, "%s", RGUARD_PREFIX_QUARANTINE);
    rguard__snapshot_name(n.aside + sizeof RGUARD_PREFIX_QUARANTINE - 1, kept.index, kept.term);
    return n;
}

/* An earlier start may have refused the engine's data, and left a copy. If the state differs from
 * that now, either the engine has lost what was loaded back, or the program has changed it. Only a
 * person knows which, so neither the state nor the copy is touched. */
static int check_against_copy(rguard_replica *rep, bool asked, char *errmsg, size_t cap)
{
    if (rep->apply.engine.durable == NULL) {
        return 0;
    }
    struct rguard_disk *d = rep->node.disk;
    const struct copy_names n = copy_names();
    struct rguard_file *f;
    int rv = d->ops->open(d, n.aside, O_RDONLY, &f);
    if (rv != 0) {
        return rv == -ENOENT
                   ? 0
                   : rguard__fail(errmsg, cap, rv, "%s: %s", n.aside, rguard_strerror(rv));
    }
    d->ops->close(d, f);
    const uint64_t copied = rguard__marker(&rep->node, RGUARD_MARKER_COPIED);
    if (copied != 0 && copied == identity(rep)) {
        return asked ? 0 : rguard__refuse_content(&rep->apply, errmsg, cap);
    }
    return rguard__fail(errmsg, cap, RGUARD_EFOREIGN,
                        "the engine's state differs from its copy: to load that, rename it without "
                        "\"" RGUARD_PREFIX_QUARANTINE
                        "\"; to go on without it, move it away: %s/%s",
                        rep->node.opt.dir, n.aside);
}

/* Returns a number by which the engine's state is recognised, or 0 if there is none. */
static uint64_t identity(rguard_replica *rep)
{
    const uint64_t digest = rguard__engine_digest(&rep->apply);
    struct fingerprint f;
    if (digest != 0 || !rguard__engine_saves(&rep->apply.engine)) {
        return digest;
    }
    return take_fingerprint(rep, &f) == 0 ? f.bytes << 33 | (uint64_t)f.crc << 1 | 1 : 0;
}

/* A file that cannot be read counts too, so that the start fails and the file stays. */
static bool is_kept(const rguard_replica *rep)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, rep->node.disk, kept.index, kept.term);
    rguard__reader_close(&r);
    return rv != -ENOENT;
}

/* Loads the copy "kept" into the engine. */
static int load_copy(rguard_replica *rep)
{
    return rguard__load_now(rep, RGUARD_LOAD_START, kept.index, kept.term);
}

static int fail_to_put_back(const rguard_replica *rep, int rv, char *errmsg, size_t cap)
{
    return rguard__fail(
        errmsg, cap, rv, "the engine's data is in a snapshot in %s, which does not load: %s%s",
        rep->node.opt.dir, rguard_strerror(rv), rep->replays ? "" : "; the next start tries again");
}

/* The engine need not sync what it loads, so the file goes into quarantine and is not removed. */
static int put_back(rguard_replica *rep, char *errmsg, size_t cap)
{
    struct rguard_disk *d = rep->node.disk;
    const struct copy_names n = copy_names();
    int rv = load_copy(rep);
    const uint64_t copied = rv == 0 ? identity(rep) : 0;
    rguard__marker_drop(&rep->node, RGUARD_MARKER_COPIED);
    if (copied != 0) {
        rv = rguard__marker_make(&rep->node, RGUARD_MARKER_COPIED, copied);
    }
    if (rv == 0 && (rv = d->ops->rename(d, n.kept, n.aside)) == 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "the engine's data was compared with the empty state and is loaded again; a "
                    "copy stays in %s/%s",
                    rep->node.opt.dir, n.aside);
        rv = d->ops->sync_dir(d);
    }
    return rv == 0 ? 0 : fail_to_put_back(rep, rv, errmsg, cap);
}

/* Keeps the copy, which has the fingerprint @saved, because @why it may have data. No start looks at it again. Its name
 * comes from its bytes, so it can replace only a file with the same ones. */
static int shelve(rguard_replica *rep, struct fingerprint saved, const char *why)
{
    struct rguard_disk *d = rep->node.disk;
    char name[64];
    snprintf(name, sizeof name, RGUARD_PREFIX_QUARANTINE "database-%" PRIu64 "-%08" PRIx32,
             saved.bytes, saved.crc);
    const int rv = d->ops->rename(d, copy_names().kept, name);
    if (rv != 0) {
        return rv;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "%s; a copy stays in %s/%s", why, rep->node.opt.dir,
                name);
    return d->ops->sync_dir(d);
}

/* ---- the comparison with the empty state ----------------------------------------------------- */

/* An engine need not say that its state has content. So that state is saved, the empty one is loaded, as the
 * first start would do anyway, and the two are compared.
 *
 * Invariant: a saved state that may differ from the empty one is never removed or overwritten. */

enum finding {
    IS_EMPTY,
    HAS_CONTENT,
    /* The two snapshots differ, but two snapshots of the empty state could differ in the same way. */
    IS_IN_DOUBT
};

static bool is_same(struct fingerprint a, struct fingerprint b)
{
    return a.bytes == b.bytes && a.crc == b.crc;
}

/* The copy's bytes differ from the @empty state's. A snapshot may have a time, a counter or a random id, so both states
 * are loaded and saved once more. The copy goes between the two empty states: if those are the same, no clock has ticked. */
static int compare_again(rguard_replica *rep, struct fingerprint empty, enum finding *out)
{
    struct fingerprint copy, second;
    int rv = load_copy(rep);
    rv = rv != 0 ? rv : take_fingerprint(rep, &copy);
    rv = rv != 0 ? rv : rguard__load_now(rep, RGUARD_LOAD_START, 0, 0);
    rv = rv != 0 ? rv : take_fingerprint(rep, &second);
    if (rv == 0) {
        *out = is_same(empty, second) && !is_same(empty, copy) ? HAS_CONTENT : IS_IN_DOUBT;
    }
    return rv;
}

/* Compares the engine's state, whose copy has the fingerprint @saved, with the empty one. Unless it fails, it leaves the
 * engine empty. */
static int compare(rguard_replica *rep, struct fingerprint saved, enum finding *out)
{
    const uint64_t digest = rguard__engine_digest(&rep->apply);
    struct fingerprint empty;
    int rv = rguard__load_now(rep, RGUARD_LOAD_START, 0, 0);
    RGUARD_FP_POINT("raftlog/found.compare", "a state was saved, and the empty one is loaded");
    if (rv != 0) {
        return rv;
    }
    /* An engine may get its first digest from a load, so 0 shows nothing. Nor does an equal digest: it may be a stored
     * one, which another program's writes have not changed. */
    if (digest != 0 && digest != rguard__engine_digest(&rep->apply)) {
        *out = HAS_CONTENT;
        return 0;
    }
    rv = take_fingerprint(rep, &empty);
    if (rv != 0) {
        return rv;
    }
    if (is_same(saved, empty)) {
        *out = IS_EMPTY;
        return 0;
    }
    /* A database that was only just created may lack what a load writes. */
    if (saved.bytes < empty.bytes) {
        *out = IS_IN_DOUBT;
        return 0;
    }
    /* No time or id doubles the length of a snapshot. */
    if (saved.bytes > 2 * empty.bytes) {
        *out = HAS_CONTENT;
        return 0;
    }
    return compare_again(rep, empty, out);
}

static int refuse(const rguard_replica *rep, char *errmsg, size_t cap)
{
    return rep->replays ? rguard__fail(errmsg, cap, RGUARD_EFOREIGN, RGUARD_REPLAY_KEEPS_STATE)
                        : rguard__refuse_content(&rep->apply, errmsg, cap);
}

/* Judges the engine's state, which the snapshot "kept" has too. Sets *@has_copy to whether that file stays, by any name. */
static int judge_copy(rguard_replica *rep, bool *has_copy, char *errmsg, size_t cap)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, rep->node.disk, kept.index, kept.term);
    const struct fingerprint saved = {r.head.bytes, r.head.crc};
    enum finding finding = HAS_CONTENT;
    rguard__reader_close(&r);
    *has_copy = true;
    if (rv != 0) {
        return fail_to_put_back(rep, rv, errmsg, cap);
    }
    rv = compare(rep, saved, &finding);
    if (rv != 0) {
        /* The state may be empty, so nothing is left that would refuse it. The next start compares anew. */
        const int back = load_copy(rep);
        if (back != 0) {
            return fail_to_put_back(rep, back, errmsg, cap);
        }
        (void)shelve(rep, saved, "the engine's state is loaded again");
    } else if (finding == HAS_CONTENT) {
        rv = put_back(rep, errmsg, cap);
        return rv != 0 ? rv : refuse(rep, errmsg, cap);
    } else if (finding == IS_IN_DOUBT) {
        /* A refusal would keep a correct engine from starting on a new disk. */
        rv =
            shelve(rep, saved,
                   "the engine's state is taken for empty, although it is saved as other bytes and "
                   "durable() has not returned RGUARD_EEMPTY");
    } else {
        rv = rguard__snapshot_remove(&rep->storage, &kept);
        *has_copy = false;
    }
    return rv == 0 ? 0
                   : rguard__fail(errmsg, cap, rv, "the comparison with the empty state: %s",
                                  rguard_strerror(rv));
}

int rguard__refuse_unless_empty(void *replica, bool *has_copy, char *errmsg, size_t cap)
{
    rguard_replica *rep = replica;
    *has_copy = false;
    /* A state that cannot be saved could not be put back after the comparison. */
    if (!rguard__engine_saves(&rep->apply.engine)) {
        return rguard__fail(
            errmsg, cap, RGUARD_EFOREIGN,
            "the engine may have data, which is left as it is: it saves no "
            "snapshots, so its durable() must return RGUARD_EEMPTY for an empty state");
    }
    struct raft_snapshot s = kept;
    s.configuration = (struct raft_configuration){
        &(struct raft_server){rep->node.opt.id, (char *)(uintptr_t)rep->node.opt.address,
                              RAFT_VOTER},
        1};
    int rv = save(rep, s, 0);
    rv = commits_after(&rep->apply, rv) ? save(rep, s, 0) : rv;
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            "the engine may have data, which is left as it is, because no copy can "
                            "be made to compare it with the empty state: %s; durable() may return "
                            "RGUARD_EEMPTY if it has none",
                            rguard_strerror(rv));
    }
    return judge_copy(rep, has_copy, errmsg, cap);
}

/* Goes on with a comparison that a kill or a full disk has interrupted. The copy may be of an empty state. */
static int resume_comparison(rguard_replica *rep, char *errmsg, size_t cap)
{
    const int rv = load_copy(rep);
    return rv != 0 ? fail_to_put_back(rep, rv, errmsg, cap)
                   : judge_copy(rep, &(bool){false}, errmsg, cap);
}

/* ---- saving the state before libraft runs ---------------------------------------------------- */

static int write_buffer(struct rguard_apply *ap, uint64_t index, rguard_stream *out)
{
    void *data = NULL;
    size_t len = 0;
    int rv = RGUARD__CALL(&ap->guard, SNAPSHOT, index,
                          ap->engine.snapshot(ap->engine.user, &data, &len));
    if (rv == 0) {
        rv = rguard_stream_write(out, data, len);
        free(data);
    }
    return rv;
}

static int write_view(struct rguard_apply *ap, uint64_t index, rguard_stream *out)
{
    int rv = RGUARD__CALL(&ap->guard, VIEW_OPEN, index,
                          ap->engine.view_open(ap->engine.user, index, &ap->view.handle));
    if (rv == 0) {
        atomic_store(&ap->view.canceled, false);
        rv = rguard__view_write(ap, out);
        RGUARD__CALL(&ap->guard, VIEW_CLOSE, index,
                     ap->engine.view_close(ap->engine.user, ap->view.handle));
    }
    return rv;
}

static int write_state(struct rguard_apply *ap, uint64_t index, rguard_stream out)
{
    return ap->engine.view_open != NULL ? write_view(ap, index, &out)
                                        : write_buffer(ap, index, &out);
}

static int add_to_fingerprint(void *fingerprint, const void *data, size_t len)
{
    struct fingerprint *f = fingerprint;
    *f = (struct fingerprint){f->bytes + len, rguard_crc32c(f->crc, data, len)};
    return 0;
}

/* An engine may count on a commit before each snapshot, as for a file that only commit() creates. So after a save
 * that has ended with @status, it may have to commit that it has no position. Returns true if it has done so. */
static bool commits_after(struct rguard_apply *ap, int status)
{
    const struct rguard_mark none = {.index = 0};
    if (status == 0 || rguard__is_shortage(status)) {
        return false;
    }
    return RGUARD__CALL(&ap->guard, COMMIT, 0, ap->engine.commit(ap->engine.user, &none)) == 0;
}

static int try_fingerprint(rguard_replica *rep, struct fingerprint *out)
{
    *out = (struct fingerprint){.bytes = 0};
    rguard__check_begin(&rep->apply, kept.index);
    return write_state(&rep->apply, kept.index,
                       (rguard_stream){.write = add_to_fingerprint, .user = out});
}

/* Has the engine save its state as for the copy "kept", but stores nothing. */
static int take_fingerprint(rguard_replica *rep, struct fingerprint *out)
{
    const int rv = try_fingerprint(rep, out);
    return commits_after(&rep->apply, rv) ? try_fingerprint(rep, out) : rv;
}

/* Stores the engine's state as the snapshot @s, with the checks that any snapshot gets. */
static int save(rguard_replica *rep, struct raft_snapshot s, uint64_t cluster)
{
    struct rguard_apply *ap = &rep->apply;
    const struct rguard_form form = {.files = ap->engine.view_files != NULL};
    struct rguard_snapshot_writer w;
    struct rguard_violation v;
    rguard__check_begin(ap, s.index);
    int rv = rguard__writer_begin(&w, rep->node.disk, &s, cluster, form);
    if (cluster != 0) { /* A mere copy of the engine's data is put back whatever its digest. */
        w.head.recorded = rguard__state_record(rep);
    }
    if (rv == 0) {
        rv = write_state(ap, s.index, (rguard_stream){.write = rguard__writer_add, .user = &w});
    }
    if (rv == 0 && ap->guard.heap != NULL && !RGUARD_TEST_OFF("heap_founding")) {
        ap->guard.heap->check_all();
    }
    if (rv == 0 && !rguard__arenas_intact(ap, &v)) {
        rv = RGUARD_EVIOLATION;
    }
    if (rv == 0 && form.files == 0) {
        struct rguard_snapshot_reader r;
        rv = rguard__writer_reread(&w, rep->node.disk, &r);
        rv = rv != 0 ? rv : rguard__check_stored(rep, &r);
        rguard__reader_close(&r);
    }
    return rguard__writer_end(&w, rv);
}
