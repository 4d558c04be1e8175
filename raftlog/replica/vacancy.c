/* SPDX-License-Identifier: Apache-2.0 */
/* An engine need not say that its state has content. So that state is saved, the empty one is loaded, as the
 * first start would do anyway, and the two are compared. The name of the copy says what has become of that:
 *
 *     snapshot-1-0               It is being compared, or a start has ended before it knew the outcome.
 *     quarantine-interrupted-N   It waits until the state that a later start has found is known to be empty.
 *     quarantine-snapshot-1-0    It has content, and was loaded back.
 *     quarantine-database-*      It is the empty state, but for bytes that vary. No start looks at it again.
 *
 * Invariant: nothing is loaded over a state unless that is empty or has just been saved. And a node does not start while
 * a copy may have content, except to found a cluster from that very state.
 *
 * Tests: tests/integration/test_silent_engines.py. */
#include "raftlog/replica/vacancy.h"

#include "raftlog/apply/durable.h"
#include "raftlog/replay/replay.h"
#include "raftlog/replica/founding.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* While the engine's state is compared with the empty one, it is kept in this snapshot. */
static const struct raft_snapshot kept = {.index = 1, .term = RGUARD_COPY_TERM};

/* ---- snapshots that are not stored ----------------------------------------------------------- */

/* A fingerprint stands for the bytes that the engine has saved. */
struct fingerprint
{
    uint64_t bytes;
    uint32_t crc;
};

/* A pattern has what several snapshots of one state have in common. Each of its @len places is UNSEEN, has 1 more than the
 * byte that was always there, or VARIES. It @is_ragged if a snapshot has had another length. */
struct pattern
{
    uint16_t *places;
    uint64_t len;
    bool is_ragged;
};

enum { UNSEEN = 0, VARIES = UINT16_MAX };

/* A snapshot that is not stored goes into a fingerprint, and into a pattern unless that is NULL. */
struct reading
{
    struct fingerprint *fingerprint;
    struct pattern *pattern;
};

static int add_to_reading(void *reading, const void *data, size_t len)
{
    const struct reading *r = reading;
    struct fingerprint *f = r->fingerprint;
    for (size_t i = 0; r->pattern != NULL && i < len && f->bytes + i < r->pattern->len; i++) {
        uint16_t *place = &r->pattern->places[f->bytes + i];
        const uint16_t seen = (uint16_t)(((const uint8_t *)data)[i] + 1);
        *place = *place == UNSEEN || *place == seen ? seen : VARIES;
    }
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

static int try_fingerprint(rguard_replica *rep, struct reading r)
{
    *r.fingerprint = (struct fingerprint){.bytes = 0};
    rguard__check_begin(&rep->apply, kept.index);
    return rguard__write_now(&rep->apply, kept.index,
                             (rguard_stream){.write = add_to_reading, .user = &r});
}

/* Has the engine save its state as for the copy "kept", but stores nothing. @pattern may be NULL. */
static int take_fingerprint(rguard_replica *rep, struct fingerprint *out, struct pattern *pattern)
{
    const struct reading r = {out, pattern};
    int rv = try_fingerprint(rep, r);
    rv = commits_after(&rep->apply, rv) ? try_fingerprint(rep, r) : rv;
    if (pattern != NULL) {
        pattern->is_ragged |= out->bytes != pattern->len;
    }
    return rv;
}

/* ---- copies of a state that may have content ------------------------------------------------- */

/* So many copies can wait. */
#define MOST_WAITING 8u

struct name
{
    char text[64 + sizeof RGUARD_PREFIX_QUARANTINE];
};

static struct name kept_name(void)
{
    struct name n = {};
    rguard__snapshot_name(n.text, kept.index, kept.term);
    return n;
}

static struct name refused_name(void)
{
    struct name n = {RGUARD_PREFIX_QUARANTINE};
    rguard__snapshot_name(n.text + sizeof RGUARD_PREFIX_QUARANTINE - 1, kept.index, kept.term);
    return n;
}

static struct name waiting_name(unsigned number)
{
    struct name n = {};
    snprintf(n.text, sizeof n.text, RGUARD_PREFIX_QUARANTINE "interrupted-%u", number);
    return n;
}

/* This name comes from the copy's bytes, so it can replace only a file with the same ones. */
static struct name alike_name(struct fingerprint f)
{
    struct name n = {};
    snprintf(n.text, sizeof n.text, RGUARD_PREFIX_QUARANTINE "database-%" PRIu64 "-%08" PRIx32,
             f.bytes, f.crc);
    return n;
}

static int move_copy(const rguard_replica *rep, struct name from, struct name to)
{
    struct rguard_disk *d = rep->node.disk;
    const int rv = d->ops->rename(d, from.text, to.text);
    return rv != 0 ? rv : d->ops->sync_dir(d);
}

static int note_copy(void *copies, const char *name)
{
    struct rguard_copies *c = copies;
    c->has_kept |= strcmp(name, kept_name().text) == 0;
    c->has_refused |= strcmp(name, refused_name().text) == 0;
    for (unsigned n = c->newest_waiting + 1; n <= MOST_WAITING; n++) {
        c->newest_waiting = strcmp(name, waiting_name(n).text) == 0 ? n : c->newest_waiting;
    }
    return 0;
}

int rguard__copies_find(const rguard_replica *rep, struct rguard_copies *out)
{
    *out = (struct rguard_copies){};
    return rep->node.disk->ops->list(rep->node.disk, note_copy, out);
}

/* Gets the fingerprint of the copy "kept". */
static int read_fingerprint(const rguard_replica *rep, struct fingerprint *out)
{
    struct rguard_snapshot_reader r;
    const int rv = rguard__reader_open(&r, rep->node.disk, kept.index, kept.term);
    *out = (struct fingerprint){r.head.bytes, r.head.crc};
    rguard__reader_close(&r);
    return rv;
}

/* Loads the copy "kept" into the engine. */
static int load_copy(rguard_replica *rep)
{
    return rguard__load_now(rep, RGUARD_LOAD_START, kept.index, kept.term);
}

static int load_empty(rguard_replica *rep)
{
    return rguard__load_now(rep, RGUARD_LOAD_START, 0, 0);
}

/* ---- the comparison with the empty state ----------------------------------------------------- */

/* A snapshot may have a time, a counter or a random id. To find such bytes, the copy's state is saved so many times. */
#define ROUNDS 4u
/* If more bytes than this vary, content could hide among them. */
#define MOST_VARYING 64u

enum finding {
    IS_EMPTY,
    /* The two snapshots differ, but so do two snapshots of the empty state. */
    IS_ALIKE,
    HAS_OTHER_DIGEST,
    HAS_OTHER_BYTES
};

static bool is_same(struct fingerprint a, struct fingerprint b)
{
    return a.bytes == b.bytes && a.crc == b.crc;
}

/* Saves the empty state, which the engine has, and the copy's in turn. The former comes first and last, so that each tick of a
 * clock shows in its pattern. *@again gets the fingerprint of the copy's state. */
static int take_patterns(rguard_replica *rep, struct pattern *empty, struct pattern *copy,
                         struct fingerprint *again)
{
    struct fingerprint f = {};
    int rv = take_fingerprint(rep, &f, empty);
    for (unsigned i = 0; i < ROUNDS && rv == 0; i++) {
        rv = load_copy(rep);
        rv = rv != 0 ? rv : take_fingerprint(rep, again, copy);
        rv = rv != 0 ? rv : load_empty(rep);
        rv = rv != 0 ? rv : take_fingerprint(rep, &f, empty);
    }
    return rv;
}

/* Content is a difference that does not vary. The copy was @saved, and after a load it was saved @again. */
static enum finding judge_patterns(const struct pattern *empty, const struct pattern *copy,
                                   struct fingerprint saved, struct fingerprint again,
                                   bool has_digest)
{
    uint64_t varying = 0;
    bool differs = false, copy_varies = false;
    for (uint64_t i = 0; i < empty->len; i++) {
        const bool varies = empty->places[i] == VARIES || copy->places[i] == VARIES;
        varying += varies;
        differs |= !varies && empty->places[i] != copy->places[i];
        copy_varies |= copy->places[i] == VARIES;
    }
    const bool lines_up = !empty->is_ragged && !copy->is_ragged && varying <= MOST_VARYING;
    if (lines_up && !differs) {
        return IS_ALIKE;
    }
    /* A database's files also tell how often it has been opened, and a new one may lack what a load writes. */
    const bool shows_history = (!copy_varies && !is_same(saved, again)) || saved.bytes < empty->len;
    const bool is_noisy = !lines_up && (varying > 0 || empty->is_ragged);
    /* The bytes then prove nothing, and only the equal digest can speak for the state. */
    return has_digest && (shows_history || is_noisy) ? IS_ALIKE : HAS_OTHER_BYTES;
}

/* Compares the engine's state, whose copy has the fingerprint @saved, with the empty one. Unless it fails, it leaves the
 * engine empty. */
static int compare(rguard_replica *rep, struct fingerprint saved, enum finding *out)
{
    const uint64_t digest = rguard__engine_digest(&rep->apply);
    struct fingerprint f = {};
    int rv = load_empty(rep);
    RGUARD_FP_POINT("raftlog/found.compare", "a state was saved, and the empty one is loaded");
    /* An engine may get its first digest from a load, so 0 shows nothing. Nor does an equal digest: it may be a stored
     * one, which another program's writes have not changed. */
    const uint64_t empty_digest = rv == 0 ? rguard__engine_digest(&rep->apply) : 0;
    if (rv == 0 && digest != 0 && digest != empty_digest) {
        *out = HAS_OTHER_DIGEST;
        return 0;
    }
    rv = rv != 0 ? rv : take_fingerprint(rep, &f, NULL);
    if (rv != 0) {
        return rv;
    }
    if (saved.bytes == 0 || is_same(saved, f)) {
        *out = IS_EMPTY;
        return 0;
    }
    /* No time or id doubles the length of a snapshot. */
    if (saved.bytes > 2 * f.bytes) {
        *out = HAS_OTHER_BYTES;
        return 0;
    }
    uint16_t *places = calloc(2 * f.bytes, sizeof *places);
    struct pattern empty = {.places = places, .len = f.bytes};
    if (places == NULL) {
        return -ENOMEM;
    }
    struct pattern copy = {.places = places + f.bytes, .len = f.bytes};
    struct fingerprint again = {};
    rv = take_patterns(rep, &empty, &copy, &again);
    /* A digest that only a load has brought was not compared, and so speaks for nothing. */
    const bool has_digest = rep->apply.engine.digest != NULL && digest == empty_digest;
    *out = judge_patterns(&empty, &copy, saved, again, has_digest);
    free(places);
    return rv;
}

/* ---- what follows from it -------------------------------------------------------------------- */

/* Returns a number for the bytes of the engine's state, or 0 if there is none. */
static uint64_t hash_of_bytes(rguard_replica *rep)
{
    struct fingerprint f = {};
    if (!rguard__engine_saves(&rep->apply.engine) || take_fingerprint(rep, &f, NULL) != 0) {
        return 0;
    }
    return f.bytes << 33 | (uint64_t)f.crc << 1 | 1;
}

static int fail_to_put_back(const rguard_replica *rep, int rv, char *errmsg, size_t cap)
{
    return rguard__fail(
        errmsg, cap, rv, "the engine's data is in a snapshot in %s, which does not load: %s%s",
        rep->node.opt.dir, rguard_strerror(rv), rep->replays ? "" : "; the next start tries again");
}

static int fail_to_compare(int rv, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, rv, "the comparison with the empty state: %s",
                        rguard_strerror(rv));
}

/* The engine need not sync what it loads, so the copy stays. A marker says by what the state is recognised, which is its
 * digest only if that has shown the content: a stored one may outlast it. */
static int put_back(rguard_replica *rep, bool by_digest, char *errmsg, size_t cap)
{
    int rv = load_copy(rep);
    if (rv != 0) {
        return fail_to_put_back(rep, rv, errmsg, cap);
    }
    const uint64_t copied = by_digest ? rguard__engine_digest(&rep->apply) : hash_of_bytes(rep);
    rguard__marker_drop(&rep->node, RGUARD_MARKER_COPIED);
    rv = copied != 0 ? rguard__marker_make(&rep->node, RGUARD_MARKER_COPIED, copied) : 0;
    rv = rv != 0 ? rv : move_copy(rep, kept_name(), refused_name());
    if (rv != 0) {
        return fail_to_compare(rv, errmsg, cap);
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "the engine's data was compared with the empty state and is loaded again; a "
                "copy stays in %s/%s%s",
                rep->node.opt.dir, refused_name().text,
                by_digest ? "" : "; if it has no data, have durable() return RGUARD_EEMPTY");
    return 0;
}

/* Judges the engine's state, which the copy "kept" has too, and sets *@out. The engine is then empty, or has its content
 * back. After an error the copy keeps its name, so that the next start goes on. */
static int judge_copy(rguard_replica *rep, enum finding *out, char *errmsg, size_t cap)
{
    struct fingerprint saved = {};
    int rv = read_fingerprint(rep, &saved);
    if (rv != 0) {
        return fail_to_compare(rv, errmsg, cap);
    }
    rv = compare(rep, saved, out);
    if (rv != 0) {
        const int back = load_copy(rep);
        return back != 0 ? fail_to_put_back(rep, back, errmsg, cap)
                         : fail_to_compare(rv, errmsg, cap);
    }
    if (*out == IS_EMPTY) {
        rv = rguard__snapshot_remove(&rep->storage, &kept);
    } else if (*out == IS_ALIKE) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "the engine's state is taken for empty, although its snapshots vary and "
                    "durable() has not returned RGUARD_EEMPTY; a copy stays in %s/%s",
                    rep->node.opt.dir, alike_name(saved).text);
        rv = move_copy(rep, kept_name(), alike_name(saved));
    } else {
        return put_back(rep, *out == HAS_OTHER_DIGEST, errmsg, cap);
    }
    return rv == 0 ? 0 : fail_to_compare(rv, errmsg, cap);
}

/* The engine is about to be emptied, so a copy that the disk has spoilt must not count. It is removed. */
static int verify_copy(rguard_replica *rep)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, rep->node.disk, kept.index, kept.term);
    rv = rv != 0 ? rv : rguard__reader_read(&r, NULL, r.head.bytes - r.at);
    rguard__reader_close(&r);
    if (rv == 0 || !rguard__blames_snapshot(rv)) {
        return rv;
    }
    (void)rguard__snapshot_remove(&rep->storage, &kept);
    return -EIO;
}

/* Saves the engine's state as the copy "kept". */
static int make_copy(rguard_replica *rep, char *errmsg, size_t cap)
{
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
    int rv = rguard__save_now(rep, s, 0);
    rv = commits_after(&rep->apply, rv) ? rguard__save_now(rep, s, 0) : rv;
    rv = rv != 0 ? rv : verify_copy(rep);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            "the engine may have data, which is left as it is, because no copy can "
                            "be made to compare it with the empty state: %s; durable() may return "
                            "RGUARD_EEMPTY if it has none",
                            rguard_strerror(rv));
    }
    return 0;
}

int rguard__refuse_unless_empty(void *replica, bool *has_copy, char *errmsg, size_t cap)
{
    enum finding finding = HAS_OTHER_BYTES;
    int rv = make_copy(replica, errmsg, cap);
    *has_copy = rv == 0;
    rv = rv != 0 ? rv : judge_copy(replica, &finding, errmsg, cap);
    if (rv == 0 && finding > IS_ALIKE) {
        return rguard__fail(errmsg, cap, RGUARD_EFOREIGN, RGUARD_REPLAY_KEEPS_STATE);
    }
    *has_copy &= rv != 0 || finding != IS_EMPTY;
    return rv;
}

/* The engine has content, and so may the copy @other. Only a person knows which of them counts. */
static int refuse_beside(const rguard_replica *rep, struct name other, char *errmsg, size_t cap)
{
    return rguard__fail(
        errmsg, cap, RGUARD_EFOREIGN,
        "the engine's state differs from its copy %s/%s: to go on without the copy, "
        "move it away; to load it, give the engine an empty state, and move it to "
        "an empty directory as %s",
        rep->node.opt.dir, other.text, kept_name().text);
}

/* Decides on a state whose copy has been refused, now or by an earlier start. */
static int check_against_copy(rguard_replica *rep, bool is_new, char *errmsg, size_t cap)
{
    struct rguard_copies c;
    const int rv = rguard__copies_find(rep, &c);
    if (rv != 0) {
        return fail_to_compare(rv, errmsg, cap);
    }
    if (rguard__is_interrupted(c)) {
        return refuse_beside(rep, c.has_kept ? kept_name() : waiting_name(c.newest_waiting), errmsg,
                             cap);
    }
    /* Either the engine has lost what was loaded back, or the program has changed it. */
    const uint64_t copied = rguard__marker(&rep->node, RGUARD_MARKER_COPIED);
    if (!is_new && (copied == 0 || (copied != rguard__engine_digest(&rep->apply) &&
                                    copied != hash_of_bytes(rep)))) {
        return refuse_beside(rep, refused_name(), errmsg, cap);
    }
    return rep->peers.founding.from_state ? 0 : rguard__refuse_content(&rep->apply, errmsg, cap);
}

/* Tells whether the copy "kept" has just what the engine has. */
static bool is_copied(rguard_replica *rep)
{
    struct fingerprint saved = {}, present = {};
    return rguard__engine_saves(&rep->apply.engine) && read_fingerprint(rep, &saved) == 0 &&
           take_fingerprint(rep, &present, NULL) == 0 && is_same(saved, present);
}

/* Makes the copy "kept" that of the engine's state, unless that is known to be empty. An earlier one then waits. */
static int copy_present(rguard_replica *rep, struct rguard_copies *c, bool is_unknown, char *errmsg,
                        size_t cap)
{
    if (c->has_kept && is_unknown && is_copied(rep)) {
        return 0;
    }
    if (c->has_kept && c->newest_waiting == MOST_WAITING) {
        return refuse_beside(rep, kept_name(), errmsg, cap);
    }
    const int rv = c->has_kept ? move_copy(rep, kept_name(), waiting_name(++c->newest_waiting)) : 0;
    if (rv != 0) {
        return fail_to_compare(rv, errmsg, cap);
    }
    c->has_kept = is_unknown;
    return is_unknown ? make_copy(rep, errmsg, cap) : 0;
}

/* Gives the empty engine the newest copy that waits, which becomes "kept". */
static int load_waiting(rguard_replica *rep, struct rguard_copies *c, char *errmsg, size_t cap)
{
    int rv = move_copy(rep, waiting_name(c->newest_waiting), kept_name());
    rv = rv != 0 ? rv : rguard__copies_find(rep, c);
    rv = rv != 0 ? rv : load_copy(rep);
    return rv == 0 ? 0 : fail_to_put_back(rep, rv, errmsg, cap);
}

int rguard__check_vacancy(rguard_replica *rep, struct rguard_copies c, bool is_unknown,
                          char *errmsg, size_t cap)
{
    const bool founds = rep->peers.founding.from_state;
    const bool compares = rguard__is_interrupted(c) || (is_unknown && !founds);
    int rv = compares || founds || c.has_refused ? rguard__check_save_pause(rep, errmsg, cap) : 0;
    if (rv == 0 && c.has_refused) {
        return check_against_copy(rep, false, errmsg, cap);
    }
    if (rv != 0 || !compares) {
        return rv;
    }
    rv = copy_present(rep, &c, is_unknown, errmsg, cap);
    for (; rv == 0 && rguard__is_interrupted(c); c.has_kept = false) {
        enum finding finding = IS_EMPTY;
        rv = c.has_kept ? 0 : load_waiting(rep, &c, errmsg, cap);
        /* The oldest copy is the state from which the cluster is to be founded, whatever it has. */
        if (rv == 0 && founds && c.newest_waiting == 0) {
            return put_back(rep, false, errmsg, cap);
        }
        rv = rv != 0 ? rv : judge_copy(rep, &finding, errmsg, cap);
        if (rv == 0 && finding > IS_ALIKE) {
            return check_against_copy(rep, true, errmsg, cap);
        }
    }
    return rv;
}
