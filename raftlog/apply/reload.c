/* SPDX-License-Identifier: Apache-2.0 */
/* Rung R2: the engine's state is made anew, from the last image or the newest valid snapshot, and the log.
 *
 *     image (images.c)           ->  entries behind it .. last_applied  ->  the state of last_applied
 *     else snapshot, restored        (read from disk, checked, each in a window)
 *
 * That is the answer to damage that the undo log knows nothing of (class IMPRECISE) and that lies in the
 * engine's arenas: nothing of what was in them is used. It happens inside the call that found the damage,
 * and libraft never notices: last_applied is what it was. What else a fault may have hit, libraft's
 * memory and ours, is not made anew by this; faults that point there end the process (rung R3).
 *
 * Invariant: a state goes into use only when every entry up to last_applied was applied to a valid image
 * or snapshot. When anything is missing the process ends, and the next one does all of it.
 *
 * A replica that differs from a majority has applied something wrongly, and no check has noticed. Its newest
 * snapshot may be of such a state: the oldest one is taken then, and the others go.
 *
 * Damage that is found between two applies (by the scrubber, by a read, by a snapshot) contains the
 * replica at once. Libraft may be half way through something then, so the leader steps down, and the
 * state is made anew, when libraft has returned, or before it applies the next entry. Only a read does not
 * wait for that: it makes the state anew itself, and is answered from it. Its barrier has passed, and the
 * state is that of last_applied, whoever leads by now. */
#include "raftlog/raftlog_internal.h"

#include <errno.h>
#include <stdlib.h>

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

struct entry
{
    struct rguard_wal_record rec;
    void *buf;
    size_t cap;
};

/* A fault at an address that is nobody's, a stack that ended, a signal, a report by ASan: the engine ran
 * wild, and what it wrote before that may lie anywhere in the process. */
bool rguard__reload_helps(const struct rguard_violation *v)
{
    return v->class_ <= RGUARD_CLASS_IMPRECISE && v->kind != RGUARD_V_WILD &&
           v->kind != RGUARD_V_SIGNAL && v->kind != RGUARD_V_STACK_OVERFLOW &&
           v->kind != RGUARD_V_ASAN;
}

/* A leader may have applied what its own disk has not got yet, because the others have: such an entry is
 * taken from libraft's memory, where its envelope vouches for it. */
static int read_entry(rguard_replica *rep, uint64_t index, struct entry *e)
{
    int rv = rguard_wal_stat(rep->wal, index, &e->rec);
    const struct raft_entry *m = rguard__log_entry(rep->raft, index);
    if (rv == -ENOENT && m != NULL && index > rep->raft->last_stored) {
        e->rec = (struct rguard_wal_record){.index = index,
                                            .term = m->term,
                                            .type = m->type,
                                            .len = (uint32_t)m->buf.len,
                                            .data = m->buf.base};
        return 0;
    }
    if (rv != 0 || e->rec.type != RAFT_COMMAND) {
        return rv;
    }
    if (e->rec.len > e->cap) {
        void *grown = realloc(e->buf, e->rec.len);
        if (grown == NULL) {
            return -ENOMEM;
        }
        e->buf = grown;
        e->cap = e->rec.len;
    }
    rv = rguard_wal_read(rep->wal, index, &e->rec, e->buf, e->cap);
    e->rec.data = e->buf;
    return rv;
}

static int replay(rguard_replica *rep, uint64_t from, uint64_t to)
{
    struct entry e = {.cap = 0};
    int rv = 0;
    for (uint64_t i = from; i <= to && rv == 0; i++) {
        rv = read_entry(rep, i, &e);
        if (rv == 0 && e.rec.type == RAFT_COMMAND && !RGUARD_TEST_OFF("replay")) {
            rv = rguard__apply_again(rep, e.rec.term, i, e.rec.data, e.rec.len);
        }
    }
    free(e.buf);
    return rv;
}

/* A replica that differs has images of the same kind. */
static int from_image(rguard_replica *rep, uint64_t *from, uint64_t to)
{
    uint64_t index = 0;
    int rv = rep->diverged ? RGUARD_ESTATE : rguard__images_restore(rep, &index);
    if (rv == 0) {
        *from = index + 1;
        rguard__digest_anew(rep, index);
        rv = replay(rep, *from, to);
    }
    return rv;
}

static int from_snapshot(rguard_replica *rep, uint64_t *from, uint64_t to)
{
    struct raft_snapshot *s = NULL;
    if (rep->engine.restore == NULL) {
        return RGUARD_ENOTSUP;
    }
    int rv = rep->diverged ? rguard__snapshot_load_oldest(rep, &s) : rguard__snapshot_load(rep, &s);
    if (rv != 0) {
        return rv;
    }
    rguard__images_void(rep);
    *from = s != NULL ? s->index + 1 : 1;
    if (*from > to + 1) {
        rv = RGUARD_ESTATE; /* the leader's, stored, and about to replace everything */
    } else {
        rv = s != NULL ? rep->engine.restore(rep->engine.user, s->bufs[0].base, s->bufs[0].len)
                       : rep->engine.restore(rep->engine.user, NULL, 0);
    }
    rguard__snapshot_free(s);
    if (rv == 0) {
        rguard__digest_anew(rep, *from - 1);
        rv = replay(rep, *from, to);
    }
    if (rv == 0 && rep->diverged) {
        rguard__snapshot_drop_after(rep, *from - 1);
        rep->diverged = false;
    }
    return rv;
}

/* @to: the last entry that the state has. */
static void reload(rguard_replica *rep, uint64_t to)
{
    const struct raft *r = rep->raft;
    const void *cmd = rep->cmd; /* of an entry that is to be applied afterwards */
    size_t cmd_len = rep->cmd_len;
    uint64_t began_ms = rep->net->now_ms(rep->channel);
    uint64_t digest = rep->digest, from = 0;
    RGUARD_FP_POINT("raftlog/reload", "before the state is made anew from snapshot and log");
    bool image = from_image(rep, &from, to) == 0;
    int rv = image ? 0 : from_snapshot(rep, &from, to);
    if (rv != 0) {
        rguard__replica_log(
            rep, RGUARD_LOG_ERROR, "the state cannot be made anew: %s",
            rep->engine.restore == NULL ? "the engine has no restore()" : rguard_strerror(rv));
        if (rep->diverged) {
            rguard__snapshot_distrust(rep);
        }
        rguard__replica_die(rep, "the state can no longer be trusted");
    }
    rep->cmd = cmd;
    rep->cmd_len = cmd_len;
    rguard_trace(RGUARD_TRACE_WAL_VERIFIED, r->current_term, to, 0, to);
    rguard__ladder_move(rep, RGUARD_LADDER_LOG_VERIFIED);
    rguard__ladder_move(rep, RGUARD_LADDER_ROLLED_BACK);
    rep->reloads++;
    rep->misreads = false; /* that was of the state before */
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, r->current_term, to, rep->digest, 2);
    rguard__replica_log(rep, RGUARD_LOG_WARN,
                        "state made anew in %llu ms from the %s at %llu and the log up to %llu%s",
                        (unsigned long long)(rep->net->now_ms(rep->channel) - began_ms),
                        image ? "image" : "snapshot", (unsigned long long)from - 1,
                        (unsigned long long)to,
                        digest != rep->digest ? "; it had another digest before" : "");
}

void rguard__reload(rguard_replica *rep)
{
    reload(rep, rep->raft->last_applied);
}

/* ---- between two applies --------------------------------------------------------------------- */

/* An image is a copy of memory. Who found a content that was never stored found it there, too. */
static bool may_be_in_images(const struct rguard_violation *v)
{
    return (v->kind == RGUARD_V_VALUE || v->kind == RGUARD_V_DIGEST) &&
           !RGUARD_TEST_OFF("image_value");
}

void rguard__suspect(rguard_replica *rep, struct rguard_violation *v)
{
    char text[512];
    v->term = rep->raft->current_term;
    v->index = rep->raft->last_applied;
    rguard_violation_text(v, text, sizeof text);
    rguard__replica_log(rep, RGUARD_LOG_ERROR, "%s", text);
    rep->violations++;
    rguard__frozen_thaw(rep);
    if (rep->muted) {
        return; /* poisoned, or about to end */
    }
    rguard__gasp(rep);
    rguard__ladder_move(rep, RGUARD_LADDER_VIOLATED);
    if (rep->opt.policy != RGUARD_POLICY_REWIND) {
        if (rep->diverged) {
            rguard__snapshot_distrust(rep);
        }
        rguard__replica_die(rep, "policy is abort");
    }
    rguard__ladder_move(rep, RGUARD_LADDER_CONTAINED);
    if (may_be_in_images(v)) {
        rguard__images_void(rep);
    }
    rep->suspect = true;
    if (rep->turn_depth == 0) {
        rguard__turn_begin(rep);
        rguard__turn_end(rep);
    }
}

/* The engine errs, and every replica has the same damage: to make the state anew after each entry, or to hand
 * over to the next one that does, would never end. */
static void errs_by_itself(rguard_replica *rep, const struct rguard_violation *v)
{
    char text[512];
    rguard_violation_text(v, text, sizeof text);
    rguard__replica_log(rep, RGUARD_LOG_ERROR, "%s", text);
    rguard__ladder_move(rep, RGUARD_LADDER_POISONED);
    rguard__replica_log(
        rep, RGUARD_LOG_ERROR,
        "poisoned: a state that was just made anew is damaged: the engine errs, not the "
        "memory; nothing is applied any more, the log is intact; mend the engine, then "
        "restart");
}

void rguard__heal(rguard_replica *rep)
{
    struct rguard_violation v;
    if (!rep->suspect) {
        return;
    }
    rep->suspect = false;
    rguard__step_down(rep);
    if (rep->ladder == RGUARD_LADDER_CONTAINED) { /* no read has done it */
        rguard__reload(rep);
    }
    if (!rguard__arenas_intact(rep, &v)) {
        errs_by_itself(rep, &v);
        return;
    }
    rguard__ladder_move(rep, RGUARD_LADDER_PROBATION);
    rguard__probation_begin(rep);
}

int rguard_replica_scrub(rguard_replica *rep, size_t max_bytes)
{
    struct rguard_violation v;
    if (!rep->started || rep->closing || rep->muted || rep->turn_depth != 0) {
        return RGUARD_ESTATE;
    }
    for (size_t i = 0; i < rep->engine.n_arenas; i++) {
        int rv = rguard_scrub_step(rep->engine.arenas[i], max_bytes, &v);
        if (rv == RGUARD_ECHECKSUM) {
            rguard__suspect(rep, &v);
            return RGUARD_EVIOLATION;
        }
        if (rv != 0) {
            return rv;
        }
    }
    return 0;
}

static int read_once(rguard_replica *rep, int (*body)(void *user), void *user,
                     struct rguard_violation *v)
{
    const struct raft *r = rep->raft;
    return rguard_window_read(rep->window, r->current_term, r->last_applied, body, user, v);
}

/* False while the damaged state is still there: stepping down calls owners of requests back before it is
 * made anew. */
static bool may_read(const rguard_replica *rep)
{
    return !rep->muted || rep->ladder == RGUARD_LADDER_ROLLED_BACK ||
           rep->ladder == RGUARD_LADDER_POISONED;
}

/* A read that fails again on a state that was just made anew has not met damage: the engine errs. It
 * would do so on every replica, one after the other, so that from then on only its caller is told. */
static int read_anew(rguard_replica *rep, int (*body)(void *user), void *user)
{
    struct rguard_violation v;
    /* Libraft 0.15 counts an entry as applied when its owner has been called back. */
    uint64_t last = rep->raft->last_applied;
    reload(rep, rep->cmd_index > last && !RGUARD_TEST_OFF("read_applied") ? rep->cmd_index : last);
    int rv = read_once(rep, body, user, &v);
    if (rv == RGUARD_EVIOLATION) {
        rep->misreads = true;
        rguard__replica_log(
            rep, RGUARD_LOG_ERROR,
            "the same read fails on intact memory: the engine errs, not the memory");
    }
    return rv;
}

int rguard_replica_read(rguard_replica *rep, int (*body)(void *user), void *user)
{
    struct rguard_violation v;
    if (!may_read(rep)) {
        return RGUARD_ESTATE;
    }
    if (rep->window == NULL) {
        return body(user);
    }
    int rv = read_once(rep, body, user, &v);
    if (rv != RGUARD_EVIOLATION || rep->misreads) {
        return rv;
    }
    rguard__turn_begin(rep); /* its end steps down, on probation */
    rguard__suspect(rep, &v);
    if (rep->ladder == RGUARD_LADDER_CONTAINED && !RGUARD_TEST_OFF("read_anew")) {
        rv = read_anew(rep, body, user);
    }
    rguard__turn_end(rep);
    return rv;
}
