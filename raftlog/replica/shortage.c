/* SPDX-License-Identifier: Apache-2.0 */
/* This file has an engine wait for the end of a shortage. shortage.h has the rules.
 *
 * A process that ends for a shortage tells the next one by a marker, since an empty file fits on a full disk.
 *
 * Tests: tests/integration/test_shortages.py. */
#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

/* The marker's number has these fields, each up to the next. The errno of RGUARD_ENOTNOW is 0. */
enum { ENDS_BIT = 0, CALLBACK_BIT = 4, ERRNO_BIT = 9, INDEX_BIT = 16 };
#define MOST_ENDS ((1u << CALLBACK_BIT) - 1)
static_assert(RGUARD__CALLBACKS <= 1 << (ERRNO_BIT - CALLBACK_BIT), "a callback fits its field");

static bool is_undone(rguard_replica *rep, bool has_run);
static bool outlasts_full_disk(const rguard_replica *rep);
__attribute__((noreturn)) static void end_process(rguard_replica *rep, uint64_t term,
                                                  enum rguard_end cause);

static unsigned field(uint64_t number, unsigned first_bit, unsigned next_bit)
{
    return (unsigned)(number >> first_bit) & ((1u << (next_bit - first_bit)) - 1);
}

void rguard__shortage_resume(rguard_replica *rep)
{
    const uint64_t number = rguard__marker(&rep->node, RGUARD_MARKER_SHORTAGE);
    const int error = -(int)field(number, ERRNO_BIT, INDEX_BIT);
    const unsigned ends = field(number, ENDS_BIT, CALLBACK_BIT);
    const unsigned callback = field(number, CALLBACK_BIT, ERRNO_BIT);
    /* A marker counts at least one end, so the number 0 means that there is none. */
    if (ends == 0 || callback >= RGUARD__CALLBACKS) {
        return;
    }
    const uint64_t now = rguard__now(&rep->node);
    struct rguard_shortage *s = &rep->shortage;
    *s = (struct rguard_shortage){.index = number >> INDEX_BIT,
                                  .since_ms = now,
                                  .error = error != 0 ? error : RGUARD_ENOTNOW,
                                  .callback = (enum rguard__callback)callback,
                                  .ends = ends};
    rguard__timeout_start(&s->row, now, RGUARD__SHORTAGE_ROW_MS);
    rguard__timeout_start(&s->pause, now,
                          rguard__delay_ms(&rep->node, RGUARD_DELAY_SHORTAGE_RESTART, ends - 1));
    /* A start by an operator tries the entry at once. */
    rguard__marker_drop(&rep->node, RGUARD_MARKER_SHORTAGE);
}

void rguard__shortage_begin(rguard_replica *rep, const struct rguard_command *c, int error)
{
    struct rguard_shortage *s = &rep->shortage;
    const uint64_t now = rguard__now(&rep->node);
    /* A further shortage in the same entry continues its wait and its back-off. */
    if (s->index != c->index) {
        s->index = c->index;
        s->since_ms = now;
        s->backoff_ms = 0;
        s->room_since_ms = 0;
    }
    /* A busy engine has not said that it lacks space, and may be making progress. */
    const bool has_room = (error == -ENOSPC || error == -EDQUOT) && !rep->full.now;
    if (!has_room || s->room_since_ms == 0) {
        s->room_since_ms = has_room ? now : 0;
    }
    s->error = error;
    s->callback = rep->apply.failed_in;
    s->is_given_up = false;
    if (!rguard__timeout_runs(&s->said, now)) {
        rguard__timeout_start(&s->said, now, RGUARD__SHORTAGE_ROW_MS);
        rguard__say(&rep->node, RGUARD_LOG_WARN, "entry %" PRIu64 " has to wait: %s, from %s",
                    s->index, rguard_strerror(error), rguard__callback_name(s->callback));
    }
    /* No client session keeps an entry with only a time from the engine. */
    const bool has_run =
        rep->apply.last_run == c->index || rguard__content(&rep->apply.engine, &c->buf).cmd == NULL;
    rguard__abandon(&rep->apply, NULL);
    if (!is_undone(rep, has_run)) {
        end_process(rep, c->term, RGUARD_END_SHORTAGE);
    }
    if (outlasts_full_disk(rep)) {
        end_process(rep, c->term, RGUARD_END_SHORTAGE_WITH_ROOM);
    }
    rguard__back_off(&rep->node, RGUARD_DELAY_SHORTAGE_RETRY, &s->pause, &s->backoff_ms, now);
    rguard__engine_goes_on_at(&rep->node, c->index);
}

/* Tells whether the state is that before the entry again. @has_run is true if apply() was called for it. */
static bool is_undone(rguard_replica *rep, bool has_run)
{
    const struct rguard_shortage *s = &rep->shortage;
    const struct rguard_engine *e = &rep->apply.engine;
    const bool is_busy = s->error == RGUARD_ENOTNOW;
    /* A busy callback promises only that it has changed nothing itself, and apply() may have run before it. */
    const bool is_untouched = is_busy && (s->callback == RGUARD__CALLBACK_APPLY || !has_run);
    /* rollback() does not undo the writes to arenas. */
    if (!is_untouched && (e->rollback == NULL || e->n_arenas > 0)) {
        return false;
    }
    /* The try was to confirm the rollback after a fault. */
    if (rep->node.state.recovery == RGUARD_LADDER_ROLLED_BACK) {
        return false;
    }
    /* A commit may fail after it has kept the entry, and only a digest shows that. */
    if (e->digest == NULL) {
        return is_busy || s->callback != RGUARD__CALLBACK_COMMIT;
    }
    return rguard__engine_digest(&rep->apply) == rep->apply.digests.present ||
           RGUARD_TEST_OFF("shortage_digest");
}

/* Tells whether the engine has lacked space for too long beside a disk with room. */
static bool outlasts_full_disk(const rguard_replica *rep)
{
    const struct rguard_shortage *s = &rep->shortage;
    const struct rguard_node *node = &rep->node;
    if (!rguard__host_allows(node, RGUARD_RESTARTS_FOR_SPACE) ||
        RGUARD_TEST_OFF("shortage_with_room")) {
        return false;
    }
    return s->room_since_ms != 0 &&
           rguard__now(node) - s->room_since_ms >
               rguard__delay_ms(node, RGUARD_DELAY_SHORTAGE_WITH_ROOM, s->ends);
}

/* A database stays, as after a kill: its applied position says whether it has the entry. */
static void end_process(rguard_replica *rep, uint64_t term, enum rguard_end cause)
{
    const struct rguard_shortage *s = &rep->shortage;
    const unsigned before = rguard__timeout_runs(&s->row, rguard__now(&rep->node)) ? s->ends : 0;
    const uint64_t number = s->index << INDEX_BIT |
                            (uint64_t)(s->error != RGUARD_ENOTNOW ? -s->error : 0) << ERRNO_BIT |
                            (uint64_t)s->callback << CALLBACK_BIT | MIN(before + 1, MOST_ENDS);
    /* Otherwise an operator's rejection would need force. */
    (void)rguard__never_applied_store(&rep->apply, term, s->index);
    /* The next process votes during this pause, which it could not during that of a start. */
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_SHORTAGE, number) == 0) {
        rguard__history_end_row();
    }
    rguard__node_end(&rep->node, cause);
}

/* ---- the wait -------------------------------------------------------------------------------- */

/* A database may have kept the entry after all, and the pause is then that of the next one. */
bool rguard__shortage_holds(rguard_replica *rep, uint64_t index)
{
    struct rguard_shortage *s = &rep->shortage;
    if (s->index == 0 || index < s->index ||
        !rguard__timeout_runs(&s->pause, rguard__now(&rep->node))) {
        return false;
    }
    s->index = index;
    rguard__engine_goes_on_at(&rep->node, index);
    return true;
}

bool rguard__shortage_waits(const rguard_replica *rep)
{
    if (rep->shortage.index == 0 || rep->shortage.index != rep->node.engine_waits_at) {
        return false;
    }
    /* A block, a load or the lack of a state would keep the engine waiting without the shortage too. */
    return rep->blocked.why == RGUARD_BLOCK_NONE && rguard__may(&rep->node, RGUARD_MAY_CHANGE);
}

/* An entry that is being rejected needs no further try. */
bool rguard__shortage_pauses(const rguard_replica *rep)
{
    return rguard__shortage_waits(rep) &&
           rguard__timeout_runs(&rep->shortage.pause, rguard__now(&rep->node)) &&
           rguard__rejection_of(&rep->node.rejections, rep->shortage.index) == NULL;
}

bool rguard__shortage_lasts(const rguard_replica *rep)
{
    return rguard__shortage_waits(rep) &&
           rguard__now(&rep->node) - rep->shortage.since_ms > rep->node.opt.election_ms;
}

bool rguard__shortage_has_restarted(const rguard_replica *rep)
{
    return rep->shortage.ends > 0 &&
           rguard__timeout_runs(&rep->shortage.row, rguard__now(&rep->node));
}

bool rguard__shortage_is_given_up(const rguard_replica *rep)
{
    return rep->shortage.is_given_up && rep->blocked.why == RGUARD_BLOCK_FAILED &&
           rep->blocked.index == rep->shortage.index;
}
