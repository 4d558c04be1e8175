/* SPDX-License-Identifier: Apache-2.0 */
/* This file deals with an engine that has data at the directory's first start. That data becomes
 * the first state of a new cluster if the program asks for it, and is otherwise refused (vacancy.c).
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
#include "raftlog/replica/vacancy.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

static const struct raft_snapshot first = {.index = RGUARD_FIRST_STATE_INDEX,
                                           .term = RGUARD_FIRST_STATE_TERM};

static int find_if_empty(rguard_replica *rep, bool *empty);
static int check_used_directory(const rguard_replica *rep, char *errmsg, size_t cap);

/* Returns the positions of the snapshots, with which a durable engine's own is compared. They are stored in @each. */
static struct rguard_positions snapshot_positions(const rguard_replica *rep,
                                                  struct rguard_mark each[static MAX_FILES])
{
    struct rguard_positions all = {.each = each};
    struct listing l;
    if (rep->apply.engine.durable == NULL || rguard__snapshots_list(rep->node.disk, &l) != 0) {
        return all;
    }
    for (int i = 0; i < l.n; i++) {
        /* The first state of every cluster has the same index and term, and so tells nothing. */
        if (l.files[i].index > RGUARD_FIRST_STATE_INDEX) {
            each[all.n++] =
                (struct rguard_mark){.index = l.files[i].index, .term = l.files[i].term};
        }
    }
    return all;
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
    struct rguard_apply *ap = &rep->apply;
    /* A restored directory has a cluster, but no database of its own yet. */
    const bool is_first =
        ap->engine.durable != NULL && (start != RGUARD_START_AGAIN || rguard__durable_is_new(ap));
    struct rguard_copies copies = {};
    if (is_first && (rv = rguard__copies_find(rep, &copies)) != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", rep->node.opt.dir, rguard_strerror(rv));
    }
    const bool interrupted = rguard__is_interrupted(copies);
    struct rguard_mark positions[MAX_FILES];
    rv = rguard__durable_start(ap, interrupted ? RGUARD_START_PUTS_BACK : start,
                               snapshot_positions(rep, positions), errmsg, cap);
    const bool has_position = ap->durable.found.index != 0;
    /* No comparison leaves an applied position, so this state is another one than the copy's. */
    if (rv == 0 && interrupted && has_position) {
        return rguard__refuse_content(ap, errmsg, cap);
    }
    if (rv == 0 && asked && !empty) {
        rv = check_used_directory(rep, errmsg, cap);
    }
    /* A used directory has judged a state with a position by that. */
    if (rv == 0 && is_first && (start != RGUARD_START_AGAIN || !has_position)) {
        rv = rguard__check_vacancy(rep, copies, !has_position && !ap->durable.is_said_empty, errmsg,
                                   cap);
    }
    if (rv == 0 && rep->peers.founding.from_state) {
        rv = rguard__check_save_pause(rep, errmsg, cap);
    }
    if (rv == 0) {
        rguard__durable_accept(ap);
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
        rv = rguard__save_now(rep, s, cluster);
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
    *empty = l.n == 0 || l.files[0].term == RGUARD_COPY_TERM;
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

int rguard__check_save_pause(const rguard_replica *rep, char *errmsg, size_t cap)
{
    const struct rguard__end end = rguard__ends_in(&rep->apply.guard, RGUARD__TASK_SAVE);
    if (!rguard__snapshot_waits(end.count)) {
        return 0;
    }
    const uint64_t ago_ms = rguard__save_ended_ago_ms(rep),
                   ms = rguard__delay_ms(&rep->node, RGUARD_DELAY_SNAPSHOT_AFTER_CRASH,
                                         end.count - 2);
    if (ago_ms >= ms) {
        return 0;
    }
    return rguard__fail(errmsg, cap, -EAGAIN,
                        "this start has to save the engine's state, and %s has ended the process "
                        "%u times in a row: fix the engine, or start it again in %" PRIu64 " s",
                        rguard__callback_name((enum rguard__callback)end.callback), end.count,
                        (ms - ago_ms + 999) / 1000);
}

int rguard__write_now(struct rguard_apply *ap, uint64_t index, rguard_stream out)
{
    return ap->engine.view_open != NULL ? write_view(ap, index, &out)
                                        : write_buffer(ap, index, &out);
}

int rguard__save_now(rguard_replica *rep, struct raft_snapshot s, uint64_t cluster)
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
        rv = rguard__write_now(ap, s.index,
                               (rguard_stream){.write = rguard__writer_add, .user = &w});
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
