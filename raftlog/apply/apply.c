/* SPDX-License-Identifier: Apache-2.0 */
/* The guarded call: this file gives a committed entry to the engine's apply(), in a guard window.
 *
 *     rguard__apply()
 *       run_window()           rguard_window_run() arms the fault trap and the undo log
 *         apply_in_window()    verifies the command's checksum
 *           call_engine()      engine.apply()
 *                              the window checks what was touched, and undoes it after a fault
 *       end_transaction()      engine.commit() or engine.rollback()
 *
 * A fault in the engine makes rguard__apply() return RGUARD_EVIOLATION; replica/rollback.c decides
 * what follows. The later sections find undeclared writes, count the failures of an entry, and set
 * up the guards.
 *
 * Invariant: the engine gets no command with a wrong checksum, and neither its transaction nor the
 * session table is committed before the window has closed without a violation. */
#include "raftlog/apply/apply.h"

#include <raftguard/crc32c.h>
#include <raftguard/data_dir.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <stdlib.h>

static int run_window(struct rguard_apply *ap, int (*body)(void *ap), struct rguard_violation *v);
static int apply_in_window(void *user);
static int call_engine(void *user);
static int apply_bare(struct rguard_apply *ap, uint64_t term, uint64_t index,
                      struct rguard_violation *v);
static void end_transaction(struct rguard_apply *ap, int rv, const struct rguard_violation *v);
static bool is_intact(const struct rguard_command *c);
static bool is_suspect(const struct rguard_apply *ap, uint64_t index);

/* Applies one committed entry under guard. Every write of the program comes through here. */
int rguard__apply(struct rguard_apply *ap, const struct rguard_command *c,
                  struct rguard_violation *v)
{
    RGUARD_TEST_ASSERT(!rguard__state_is_loading(ap));
    ap->command = *c;
    ap->applied_bytes += c->buf.len;
    ap->applying = true;
    int rv = ap->window != NULL ? run_window(ap, apply_in_window, v)
                                : apply_bare(ap, c->term, c->index, v);
    ap->applying = false;
    end_transaction(ap, rv, v);
    return rv;
}

/* Runs @body for ap->command inside the window. A retry after a rollback, and an entry that is
 * suspected of undeclared writes, run with every store trapped and checked. */
static int run_window(struct rguard_apply *ap, int (*body)(void *ap), struct rguard_violation *v)
{
    struct rguard_undeclared *d = &ap->undeclared;
    const struct rguard_command *c = &ap->command;
    const bool suspect = is_suspect(ap, c->index);
    d->retried = d->retries;
    d->retries = d->engine_ran = false;
    (void)rguard_window_examine(ap->window, suspect || d->retried);
    int rv = rguard_window_run(ap->window, c->term, c->index, body, ap, v);
    if (rv == RGUARD_EVIOLATION && v->kind == RGUARD_V_UNDECLARED_WRITE) {
        d->caught_in_retry = d->caught_in_retry || d->retried;
        d->proven = d->proven || suspect;
    } else if (c->index >= d->last_suspect) {
        d->last_suspect = 0;
    }
    return rv;
}

/* This is the body of the window. A command that was damaged in memory raises a violation. */
static int apply_in_window(void *user)
{
    struct rguard_apply *ap = user;
    if (RGUARD_FP_IF("raftlog/rollback",
                     "roll back to last_applied as after a precise violation")) {
        rguard_window_raise(RGUARD_V_INJECTED);
    }
    if (!is_intact(&ap->command)) {
        ap->bad_envelopes++;
        rguard_window_raise(RGUARD_V_ENVELOPE);
    }
    return call_engine(ap);
}

/* Calls engine.apply() with the program's bytes, unless the entry needs a newer engine or the
 * session table says that it is not to be applied. */
static int call_engine(void *user)
{
    struct rguard_apply *ap = user;
    const struct rguard_command *c = &ap->command;
    struct rguard_request_id t = {.version = 0};
    const size_t head = RGUARD_ENVELOPE_BYTES +
                        (rguard__request_id_read(&c->buf, &t) ? RGUARD_REQUEST_ID_BYTES : 0);
    ap->result = NULL;
    if (t.version > ap->engine.version) {
        return RGUARD_EUNSUPPORTED;
    }
    if (!rguard__sessions_admit(ap)) {
        return 0;
    }
    ap->undeclared.engine_ran = true;
    return ap->engine.apply(ap->engine.user, c->index, (const uint8_t *)c->buf.base + head,
                            c->buf.len - head, &ap->result);
}

/* Commits after a clean apply, and otherwise has the engine roll back. After a violation that may
 * have damaged any memory, such as a wild store, the engine is not entered again. */
static void end_transaction(struct rguard_apply *ap, int rv, const struct rguard_violation *v)
{
    if (rv == 0) {
        rguard__sessions_applied(ap);
        rguard__commit(ap, ap->command.index, ap->command.term);
    } else if (ap->engine.rollback != NULL &&
               (rv != RGUARD_EVIOLATION || rguard__reload_helps(v)) &&
               !RGUARD_TEST_OFF("rollback_hook")) {
        ap->engine.rollback(ap->engine.user);
    }
}

/* Applies ap->command for an engine that has no window. There is nothing to roll back, so a damaged
 * command is reported but a fault is not undone. */
static int apply_bare(struct rguard_apply *ap, uint64_t term, uint64_t index,
                      struct rguard_violation *v)
{
    RGUARD_ASSERT(ap->window == NULL);
    if (!is_intact(&ap->command)) {
        ap->bad_envelopes++;
        *v = (struct rguard_violation){.kind = RGUARD_V_ENVELOPE,
                                       .class_ = RGUARD_CLASS_PRECISE,
                                       .term = term,
                                       .index = index};
        return RGUARD_EVIOLATION;
    }
    return call_engine(ap);
}

static bool is_intact(const struct rguard_command *c)
{
    return rguard__envelope_check(c->buf.base, c->buf.len) == 0;
}

int rguard__apply_again(struct rguard_apply *ap, const struct rguard_command *c)
{
    struct rguard_violation v;
    if (!is_intact(c)) {
        return RGUARD_ECHECKSUM;
    }
    ap->command = *c;
    int rv = ap->window != NULL ? run_window(ap, call_engine, &v) : call_engine(ap);
    end_transaction(ap, rv, &v);
    if (rv == RGUARD_EVIOLATION) {
        rguard__say_violation(ap->node, &v);
        ap->replay_may_repeat = rguard__reload_helps(&v);
    } else if (rv == 0) {
        rguard__digest_remember(ap, c->index);
    }
    return rv;
}

void rguard__skip_entry(struct rguard_apply *ap, struct rguard_command c)
{
    void *copy = NULL;
    RGUARD_TEST_ASSERT(c.index <= ap->durable.kept);
    if (rguard__verify_command(ap, &c, &copy) != 0) {
        rguard__node_die(ap->node, "an entry is damaged in memory and cannot be read from the log");
    }
    ap->command = c;
    ap->applied_bytes += c.buf.len;
    rguard__sessions_skipped(ap);
    free(copy);
}

int rguard__verify_command(const struct rguard_apply *ap, struct rguard_command *c, void **copy)
{
    struct rguard_wal_record rec;
    if (is_intact(c)) {
        return 0;
    }
    int rv = rguard_wal_stat(ap->node->wal, c->index, &rec);
    if (rv != 0) {
        return rv;
    }
    *copy = malloc(rec.len > 0 ? rec.len : 1);
    if (*copy == NULL) {
        return -ENOMEM;
    }
    c->buf = (struct raft_buffer){*copy, rec.len};
    rv = rguard_wal_read(ap->node->wal, c->index, &rec, *copy, rec.len);
    return rv == 0 && !is_intact(c) ? RGUARD_ECHECKSUM : rv;
}

/* ---- undeclared writes ----------------------------------------------------------------------- */

/* A rewind and an image are complete only if the engine declares every write with rguard_touch().
 * Trapping the stores of every entry (guard.h) would cost too much, so only these are examined:
 *
 *     an entry that is applied again after a rollback    a finding voids the rollback
 *     the entries that an audit or the scrubber blames   a finding shows a bug, not a bit flip */

/* After an undeclared write is found, at most so many of the latest entries are applied again with
 * every store trapped: MOST_SUSPECTS if the scrubber has found what looks like an earlier store,
 * and FEW_SUSPECTS if the entry is known or only one bit has flipped. */
#define MOST_SUSPECTS 256u
#define FEW_SUSPECTS  8u
/* Trapping an entry's stores means write-protecting all arenas, which costs time by their size. So
 * the number of suspected entries times the arenas' used bytes is limited to this. */
#define SUSPECT_BYTES ((uint64_t)512 << 20)

static bool is_suspect(const struct rguard_apply *ap, uint64_t index)
{
    const uint64_t last = ap->undeclared.last_suspect;
    uint64_t used = 0;
    if (index > last || last - index >= (ap->undeclared.few ? FEW_SUSPECTS : MOST_SUSPECTS)) {
        return false;
    }
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        struct rguard_arena_stats stats = {.size = sizeof stats};
        (void)rguard_arena_stats(ap->engine.arenas[i], &stats);
        used += stats.used_bytes;
    }
    return (last - index) * used <= SUSPECT_BYTES;
}

/* Trapping the stores of the retry is not enough by itself: an undeclared write that the rewind has
 * not undone may steer the retry past that very store. */
const char *rguard__rewind_doubt(struct rguard_apply *ap)
{
    if (RGUARD_TEST_OFF("rewind_check")) {
        return NULL;
    }
    if (ap->engine.digest != NULL && rguard__engine_digest(ap) != ap->digests.present) {
        return "the digest after the rollback is not the one of last_applied";
    }
    if (ap->engine.n_arenas == 0 || !ap->undeclared.engine_ran || RGUARD_TEST_OFF("rewind_proof")) {
        return NULL;
    }
    if (ap->undeclared.caught_in_retry) {
        return "the engine does not declare all its writes";
    }
    if (ap->engine.restore == NULL && ap->engine.load == NULL) {
        return NULL; /* This engine cannot reload, so the rewind is its only way to go on. */
    }
    if (ap->engine.digest == NULL) {
        return "the engine has no digest() to check it by";
    }
    return rguard_window_examine(ap->window, true) != 0 ? "stores cannot be trapped here" : NULL;
}

/* ---- poisoned entries ------------------------------------------------------------------------ */

/* An entry that fails twice in the engine poisons the replica. The failures are counted in a file,
 * so that an entry which ends the process is recognised after the restart.
 *
 * The count is stored before the process ends and before a reload, but not before the retry that
 * follows a rewind. */

#define POISON_MAGIC 0x3153494f50475252ULL /* "RRGPOIS1" */
#define POISON_BYTES 32u

void rguard__poison_load(struct rguard_apply *ap)
{
    void *data;
    size_t len;
    if (rguard__disk_read_file(ap->node->disk, RGUARD_FILE_POISON, POISON_BYTES, &data, &len) !=
        0) {
        return;
    }
    const uint8_t *p = data;
    if (len == POISON_BYTES && rguard__get64(p) == POISON_MAGIC &&
        rguard__get32(p + 28) == rguard_crc32c(0, p, POISON_BYTES - 4)) {
        ap->poison.index = rguard__get64(p + 8);
        ap->poison.count = rguard__get32(p + 24);
        ap->undeclared.last_suspect = ap->poison.count == 0 ? ap->poison.index : 0;
    }
    free(data);
}

/* The file holds {magic u64, index u64, term u64, count u32, crc32c of those 28 bytes u32}. */
void rguard__poison_store(struct rguard_apply *ap, uint64_t term)
{
    uint8_t bytes[POISON_BYTES];
    uint8_t *p = rguard__put64(bytes, POISON_MAGIC);
    p = rguard__put64(p, ap->poison.index);
    p = rguard__put64(p, term);
    p = rguard__put32(p, ap->poison.count);
    rguard__put32(p, rguard_crc32c(0, bytes, POISON_BYTES - 4));
    struct iovec iov = {bytes, sizeof bytes};
    int rv = rguard__disk_write_file(ap->node->disk, RGUARD_FILE_POISON, &iov, 1);
    if (rv != 0) {
        rguard__say(ap->node, RGUARD_LOG_ERROR, "cannot note the failing entry: %s",
                    rguard_strerror(rv));
    }
}

unsigned rguard__poison_count(struct rguard_apply *ap, uint64_t index)
{
    ap->poison.count = ap->poison.index == index ? ap->poison.count + 1 : 1;
    ap->poison.index = index;
    return ap->poison.count;
}

void rguard__poison_clear(struct rguard_apply *ap, uint64_t index)
{
    if (ap->poison.index == index) {
        ap->poison = (struct rguard_poison){0};
        ap->node->disk->ops->unlink(ap->node->disk, RGUARD_FILE_POISON);
    }
}

/* ---- the guards and the digest of the whole state -------------------------------------------- */

static int open_window(struct rguard_apply *ap)
{
    struct rguard_window_options window = {
        .size = sizeof window, .arenas = ap->engine.arenas, .n_arenas = ap->engine.n_arenas};
    if (window.n_arenas == 0 && ap->engine.rollback != NULL) {
        const struct rguard_arena_options empty = {
            .size = sizeof empty, .name = "none", .bytes = 1};
        int rv = rguard_arena_create(&empty, &ap->stand_in);
        if (rv != 0) {
            return rv;
        }
        window.arenas = &ap->stand_in;
        window.n_arenas = 1;
    }
    return window.n_arenas > 0 ? rguard_window_create(&window, &ap->window) : 0;
}

int rguard__apply_open(struct rguard_apply *ap, char *errmsg, size_t cap)
{
    struct rguard_guard_options guard = {.size = sizeof guard,
                                         .keep_signals = ap->node->opt.keep_signals};
    ap->section = (struct rguard_section){rguard__sessions_save, rguard__sessions_load};
    int rv = rguard_guard_init(&guard);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "fault trap: %s", rguard_strerror(rv));
    }
    ap->view.in_use = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    rv = open_window(ap);
    if (rv != 0) {
        rguard__apply_close(ap);
        return rguard__fail(errmsg, cap, rv, "window over the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    rv = rguard__images_open(ap);
    if (rv != 0) {
        rguard__apply_close(ap);
        return rguard__fail(errmsg, cap, rv, "images of the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    return 0;
}

void rguard__apply_close(struct rguard_apply *ap)
{
    rguard__images_close(ap);
    rguard__sessions_free(ap);
    rguard_window_destroy(ap->window);
    rguard_arena_destroy(ap->stand_in);
    rguard_guard_fini();
}

bool rguard__can_load(const struct rguard_apply *ap)
{
    return ap->engine.load != NULL || ap->engine.restore != NULL;
}

bool rguard__state_is_loading(const struct rguard_apply *ap)
{
    return ap->loading.what.reason != 0 &&
           (ap->engine.load != NULL || ap->loading.replaces_damage) &&
           !RGUARD_TEST_OFF("state_away");
}

uint64_t rguard__engine_digest(const struct rguard_apply *ap)
{
    if (rguard__state_is_loading(ap)) {
        return ap->digests.present;
    }
    return ap->engine.digest != NULL ? ap->engine.digest(ap->engine.user) : 0;
}

void rguard__digest_remember(struct rguard_apply *ap, uint64_t index)
{
    if (ap->engine.digest != NULL) {
        rguard__digests_add(&ap->digests, index, rguard__engine_digest(ap));
    }
}

void rguard__digest_catch_up(struct rguard_apply *ap)
{
    uint64_t applied = rguard__applied(ap->raft);
    if (!ap->node->muted && applied != 0 && !rguard__durable_ahead(ap) &&
        rguard__digest_at(&ap->digests, applied) == NULL) {
        rguard__digest_remember(ap, applied);
    }
}

bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v)
{
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        if (rguard_check(ap->engine.arenas[i], RGUARD_CHECK_FULL, v) != 0) {
            return false;
        }
    }
    return true;
}

bool rguard__snapshot_failed(const struct rguard_apply *ap, int why, struct rguard_violation *v)
{
    rguard__say(ap->node, RGUARD_LOG_WARN, "engine made no snapshot: %s", rguard_strerror(why));
    *v = (struct rguard_violation){.kind = RGUARD_V_DIGEST, .class_ = RGUARD_CLASS_IMPRECISE};
    const bool damaged =
        why == RGUARD_ECHECKSUM || why == RGUARD_ECANARY || why == RGUARD_EVIOLATION;
    if (damaged) {
        rguard_trace(RGUARD_TRACE_DETECTED, 0, 0, v->kind, v->class_);
    }
    return damaged;
}
