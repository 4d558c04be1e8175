/* SPDX-License-Identifier: Apache-2.0 */
/* This file counts how often an entry has failed in the engine, and knows whether the member can
 * ever have applied it. The record is a file, so that an entry which ends the process is recognised
 * after the restart:
 *
 *     {magic u64, index u64, term u64, count u16, flags u16, crc32c of those 28 bytes u32}
 *
 * It is stored before the process ends and before a reload, but not before the retry that follows a
 * rewind.
 *
 * Nothing is written when an entry is applied, so a new process does not know how far the last one
 * has come. It knows only which entries no earlier one can have had: those that were made later,
 * and those from a failed entry on, if the record says that this one was never applied.
 *
 * A member that gives an entry up untried stores a record too. That has the form of one failure outside the
 * engine.
 *
 * Invariant: a record that says "never applied" is durably gone before anybody sees a state with its entry. */
#include "guard/support/testing.h"
#include "raftlog/apply/apply.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#define POISON_MAGIC 0x3153494f50475252ULL /* "RRGPOIS1" */
#define POISON_BYTES 32u

/* These flags share a word with the count. */
enum {
    MOST_COUNTED = 0xffff,
    NEVER_APPLIED = 1 << 16,
    GIVEN_UP = 1 << 17,
    ENDS = 1 << 18,
    DEADLY = 1 << 19,
    OUTSIDE = 1 << 20,
    UNTRIED = 1 << 21,
    LASTING = 1 << 22
};
/* The nine bits from this one on have rguard_poison.erring_since. That is 1 plus the seconds of the monotonic
 * clock, which outlives a process, modulo the second number. */
#define ERRING_SHIFT 23
#define CLOCK_WRAPS  511u

static bool is_valid(const uint8_t *p, size_t len)
{
    return len == POISON_BYTES && rguard__get64(p) == POISON_MAGIC &&
           rguard__get32(p + 28) == rguard_crc32c(0, p, POISON_BYTES - 4);
}

static enum rguard_given_up given_up_in(uint32_t word)
{
    if ((word & GIVEN_UP) == 0) {
        return RGUARD_GIVEN_UP_NOT;
    }
    return (word & ENDS) == 0 ? RGUARD_GIVEN_UP_FOR_PROCESS : RGUARD_GIVEN_UP_FOR_NEXT_START;
}

/* Returns the word of the file that has the count and the flags of @p. */
static uint32_t word_of(const struct rguard_poison *p)
{
    uint32_t word = MIN(p->count, MOST_COUNTED) | p->erring_since << ERRING_SHIFT;
    word |= p->never_applied ? NEVER_APPLIED : 0u;
    word |= p->is_deadly ? DEADLY : 0u;
    word |= p->is_outside ? OUTSIDE : 0u;
    word |= p->is_untried ? UNTRIED : 0u;
    word |= p->is_lasting ? LASTING : 0u;
    /* RGUARD_GIVEN_UP_FOR_IMAGE ends before the file is read again, so it needs no flag. */
    word |= p->given_up >= RGUARD_GIVEN_UP_FOR_PROCESS ? GIVEN_UP : 0u;
    word |= p->given_up == RGUARD_GIVEN_UP_FOR_NEXT_START ? ENDS : 0u;
    return word;
}

void rguard__poison_load(struct rguard_apply *ap)
{
    void *data;
    size_t len;
    if (RGUARD_TEST_OFF("failure_count") ||
        rguard__disk_read_file(ap->node->disk, RGUARD_FILE_POISON, POISON_BYTES, &data, &len) !=
            0) {
        return;
    }
    const uint8_t *p = data;
    if (is_valid(p, len)) {
        const uint32_t word = rguard__get32(p + 24);
        ap->poison = (struct rguard_poison){.index = rguard__get64(p + 8),
                                            .term = rguard__get64(p + 16),
                                            .count = word & MOST_COUNTED,
                                            .never_applied = (word & NEVER_APPLIED) != 0,
                                            .is_deadly = (word & DEADLY) != 0,
                                            .is_outside = (word & OUTSIDE) != 0,
                                            .is_untried = (word & UNTRIED) != 0,
                                            .is_lasting = (word & LASTING) != 0,
                                            .erring_since = word >> ERRING_SHIFT,
                                            .given_up = given_up_in(word)};
        ap->history.is_recorded = ap->poison.never_applied;
    }
    free(data);
}

void rguard__poison_load_after_crash(struct rguard_apply *ap)
{
    rguard__poison_load(ap);
    ap->poison.given_up = RGUARD_GIVEN_UP_NOT; /* A later entry, too, gets another try. */
}

bool rguard__poison_store(struct rguard_apply *ap)
{
    uint8_t bytes[POISON_BYTES];
    uint8_t *p = rguard__put64(bytes, POISON_MAGIC);
    p = rguard__put64(p, ap->poison.index);
    p = rguard__put64(p, ap->poison.term);
    p = rguard__put32(p, word_of(&ap->poison));
    rguard__put32(p, rguard_crc32c(0, bytes, POISON_BYTES - 4));
    struct iovec iov = {bytes, sizeof bytes};
    int rv = rguard__disk_write_file(ap->node->disk, RGUARD_FILE_POISON, &iov, 1);
    /* After an error the disk may have either the old record or the new one. */
    ap->history.is_recorded = ap->poison.never_applied || (rv != 0 && ap->history.is_recorded);
    if (rv != 0) {
        rguard__say(ap->node, RGUARD_LOG_ERROR, "cannot note the failing entry: %s",
                    rguard_strerror(rv));
    }
    return rv == 0;
}

unsigned rguard__poison_count(struct rguard_apply *ap, uint64_t term, uint64_t index,
                              bool never_applied, bool is_deadly)
{
    const unsigned before =
        ap->poison.index == index && !ap->poison.is_untried ? ap->poison.count : 0;
    /* There is only one record, and the failures of a later entry must not be forgotten for this one's. */
    if (ap->poison.index > index && ap->poison.count > 0) {
        ap->displaced = ap->poison;
    }
    ap->poison =
        (struct rguard_poison){.index = index,
                               .term = term,
                               .count = before + 1,
                               .never_applied = never_applied,
                               .is_deadly = is_deadly && (before == 0 || ap->poison.is_deadly)};
    return ap->poison.count;
}

static unsigned clock_s(const struct rguard_apply *ap)
{
    return 1 + (unsigned)(rguard__now(ap->node) / 1000 % CLOCK_WRAPS);
}

unsigned rguard__poison_count_error(struct rguard_apply *ap, uint64_t term, uint64_t index)
{
    const unsigned since = ap->poison.index == index ? ap->poison.erring_since : 0;
    rguard__poison_count(ap, term, index, rguard__never_applied(ap, term, index), false);
    ap->poison.erring_since = since != 0 ? since : clock_s(ap);
    return ap->poison.count;
}

unsigned rguard__poison_erring_s(const struct rguard_apply *ap)
{
    const unsigned since = ap->poison.erring_since;
    return since != 0 ? (clock_s(ap) + CLOCK_WRAPS - since) % CLOCK_WRAPS : 0;
}

void rguard__poison_judge(struct rguard_apply *ap, bool is_outside, bool is_lasting,
                          enum rguard_given_up given_up)
{
    ap->poison.is_outside = is_outside;
    ap->poison.is_lasting = is_lasting;
    ap->poison.given_up = given_up;
}

void rguard__poison_give_up_result(struct rguard_apply *ap, uint64_t term, uint64_t index)
{
    rguard__poison_count(ap, term, index, rguard__never_applied(ap, term, index), true);
    ap->poison.given_up = RGUARD_GIVEN_UP_FOR_NEXT_START;
}

void rguard__poison_doubt_database(struct rguard_apply *ap)
{
    ap->poison.is_outside = false;
    ap->guard.entry.keeps_files &= rguard__poison_store(ap);
}

void rguard__poison_pass_on_suspects(struct rguard_apply *ap, uint64_t term, uint64_t index)
{
    ap->poison = (struct rguard_poison){.index = index, .term = term};
}

void rguard__poison_take_suspects(struct rguard_apply *ap)
{
    ap->undeclared.last_suspect = ap->poison.count == 0 ? ap->poison.index : 0;
}

void rguard__poison_limit(struct rguard_apply *ap, enum rguard_given_up most)
{
    if (ap->poison.given_up > most) {
        ap->poison.given_up = most;
        rguard__poison_store(ap);
    }
}

void rguard__kills_judge(struct rguard_apply *ap, uint64_t killed_in, uint32_t omitted)
{
    ap->killed_in = killed_in;
    ap->omitted = omitted;
}

void rguard__kills_forgive(struct rguard_apply *ap, uint64_t index)
{
    ap->killed_in = ap->killed_in == index ? 0 : ap->killed_in;
}

static void remove_record(struct rguard_apply *ap)
{
    struct rguard_disk *d = ap->node->disk;
    int rv = d->ops->unlink(d, RGUARD_FILE_POISON);
    ap->poison = (struct rguard_poison){0};
    /* Only a record that says "never applied" has to be durably gone (see the invariant). */
    if (!ap->history.is_recorded || RGUARD_TEST_OFF("never_applied_sync")) {
        return;
    }
    if ((rv != 0 && rv != -ENOENT) || d->ops->sync_dir(d) != 0) {
        rguard__node_end(ap->node, RGUARD_END_STORAGE);
    }
    ap->history.is_recorded = false;
}

void rguard__poison_passed(struct rguard_apply *ap, uint64_t index)
{
    rguard__history_shows(ap, index);
    rguard__ends_passed(&ap->guard.ends, index);
    if (ap->poison.index != 0 && ap->poison.index <= index) {
        remove_record(ap);
        /* Otherwise an entry that fails once at each start would keep a later one from ever
         * failing twice, and the process would restart for ever. */
        if (ap->displaced.index > index) {
            ap->poison = ap->displaced;
            rguard__poison_store(ap);
        }
        ap->displaced.index = 0;
    }
}

/* ---- whether an entry was ever applied ------------------------------------------------------- */

void rguard__history_begin(struct rguard_apply *ap)
{
    struct rguard_history *h = &ap->history;
    uint64_t vote;
    /* A member with a vote floor has lost entries, so its log does not show what earlier runs have had. */
    h->is_known = !rguard__has_floor(ap->node) || RGUARD_TEST_OFF("never_applied_lost");
    rguard_wal_meta_get(ap->node->wal, &h->term, &vote);
    h->last = rguard_wal_last_index(ap->node->wal);
    h->may_have_led = vote == ap->node->opt.id; /* A leader has voted for itself. */
    /* Entries are applied in order, so none was applied after one that never was. */
    if (ap->poison.never_applied) {
        h->from = ap->poison.index;
    } else if (ap->displaced.never_applied && ap->displaced.index != 0) {
        h->from = ap->displaced.index;
    } else {
        h->from = UINT64_MAX;
    }
}

void rguard__history_follows(struct rguard_apply *ap, uint64_t term)
{
    ap->history.may_have_led = ap->history.may_have_led && term != ap->history.term;
}

void rguard__history_leads(struct rguard_apply *ap, uint64_t term)
{
    struct rguard_history *h = &ap->history;
    h->led = (term - h->led_term < 64 ? h->led << (term - h->led_term) : 0) | 1;
    h->led_term = term;
}

bool rguard__history_has_led(const struct rguard_apply *ap, uint64_t term)
{
    const struct rguard_history *h = &ap->history;
    return h->led_term - term < 64 && (h->led >> (h->led_term - term) & 1) != 0;
}

/* Tells whether it is certain that no earlier run has applied the entry with this @term and @index. */
static bool is_beyond_earlier_runs(const struct rguard_history *h, uint64_t term, uint64_t index)
{
    /* The record does not depend on the log, so it also holds while entries may be missing. */
    if (index >= h->from) {
        return true;
    }
    if (!h->is_known) {
        return false;
    }
    /* A member stores a term before it takes an entry of it. */
    if (term != h->term) {
        return term > h->term;
    }
    /* A follower applies only what it has stored, but a leader may apply what only its followers have. */
    return index > h->last && !h->may_have_led;
}

/* Tells whether this run has had a state that counts with the entry @index: by applying it, or from a load. */
static bool is_passed_in_this_run(const struct rguard_apply *ap, uint64_t index)
{
    return index <= ap->history.shown || index <= ap->node->rejections.base;
}

bool rguard__never_applied(const struct rguard_apply *ap, uint64_t term, uint64_t index)
{
    /* The kills may have been an operator's, so a rejection needs force unless the entry itself has failed too. */
    if (index == ap->killed_in && !(ap->poison.index == index && ap->poison.is_lasting)) {
        return false;
    }
    return (is_beyond_earlier_runs(&ap->history, term, index) &&
            !is_passed_in_this_run(ap, index)) ||
           RGUARD_TEST_OFF("never_applied");
}

bool rguard__never_applied_store(struct rguard_apply *ap, uint64_t term, uint64_t index)
{
    if (!rguard__never_applied(ap, term, index)) {
        return false;
    }
    /* The record of another entry stays, because it counts failures or keeps a database in doubt. */
    if (ap->poison.index != 0) {
        return true;
    }
    if (rguard__may(ap->node, RGUARD_MAY_STORE) && !RGUARD_TEST_OFF("never_applied_store")) {
        rguard__poison_count(ap, term, index, true, true);
        ap->poison.is_untried = ap->poison.is_outside = true;
        rguard__poison_store(ap);
    }
    return true;
}
