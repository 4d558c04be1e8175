/* SPDX-License-Identifier: Apache-2.0 */
/* A run that fetches the log round by round, from a source with operations (archive.h). Two threads share the folder:
 *
 *     the follower   writes the pieces (archive_grow.h) and the tail. It deletes nothing that a reader sees
 *     the keeper     stores snapshots, and deletes what is covered (rguard__run_tend()), from a source of its own
 *
 * So neither a snapshot that travels nor the check before a deletion holds up the log.
 *
 * Invariant: an archive that restores to its end does so at every moment. So the follower holds its piece back for as
 * long as no stored snapshot leads to it, as after a gap, or after a rejection that rules the snapshots out.
 *
 * Tests: tests/integration/test_backup_network.py. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/storage/archive_grow.h"
#include "raftlog/storage/archive_run.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

/* A round begins so many ms after the last. It has at most so many entries, and about so many bytes. */
#define ROUND_MS      200u
#define ROUND_ENTRIES 16384u
#define ROUND_BYTES   (4u << 20)
/* A piece is complete at this size, or at the end of its RGUARD_ARCHIVE_PERIOD. */
#define PIECE_BYTES (32u << 20)
/* The keeper rests so many times as long as it has worked, but at most for a period. */
#define REST_FACTOR 4u
/* The run fails if the keeper has tried so often to store the snapshot that the log needs. */
#define MOST_TRIES 3u
/* The user is told when a directory has not been current for this many rounds. */
#define LATE_ROUNDS 25u

/* A step returns this, beside 0 and the errors, if the source has to be opened again. */
#define AGAIN 1

struct keeper
{
    const struct rguard_origin *origin;
    uint64_t patience_ms, cluster;
    struct rguard_archive_run run;
    struct rguard_rejection_list rejections;
    pthread_t thread;
    bool runs;
    atomic_bool is_done;
    uint64_t began_ms, rests_until_ms;
};

struct follower
{
    struct rguard_archive_run run;
    struct keeper keeper;
    bool follows;
    int lock;

    /* The entries of this cluster have been fetched up to @at. Unless it is 0, @crc is that of the last one's data. */
    bool has_begun;
    uint64_t cluster;
    struct rguard_log_end at;
    uint32_t crc;
    struct rguard_rejection_list rejections; /* These were among them. */
    /* Those after @at were committed after this time, unless it is 0. The archive has this date with them. */
    uint64_t since_ms, date;

    struct rguard_growing piece;
    /* True while the piece is hidden, which lasts until it @has_base, and reaches the archive's earlier end. */
    bool is_held, has_base;
    uint64_t earlier_end;
    unsigned tries;
    /* A tail that an earlier run has left ends here. The last one that this run has written has this date. */
    struct rguard_log_end tail_end;
    uint64_t tail_date;

    bool wants_keeper, is_claimed;
    unsigned gaps; /* There have been so many since the archive was last current. */
    unsigned late_rounds;
    bool has_complained; /* True if the user was last told that the source fails. */
    struct rguard_wal_record entries[ROUND_ENTRIES];
};

#define FAIL(f, rv, ...) \
    rguard__fail((f)->run.archive.why, sizeof(f)->run.archive.why, rv, __VA_ARGS__)

static uint64_t clock_ms(clockid_t clock)
{
    return rguard__clock_ns(clock) / 1000000;
}

static int source_has_failed(struct follower *f)
{
    return FAIL(f, AGAIN, "%s", f->run.from.why);
}

/* ---- the keeper ------------------------------------------------------------------------------ */

/* One attempt would not do: a cluster that is far away is found only after several, and it may be electing. */
static int keeper_open(struct keeper *k)
{
    for (;; (void)usleep(ROUND_MS * 1000)) {
        const int rv = k->origin->open(k->origin->user, &k->run.from);
        if (rv == 0 || rv == -EINVAL || clock_ms(CLOCK_MONOTONIC) >= k->began_ms + k->patience_ms) {
            return rv;
        }
        rguard__source_close(&k->run.from);
    }
}

static void *keep(void *keeper)
{
    struct keeper *k = keeper;
    struct rguard_archive_run *r = &k->run;
    int rv = keeper_open(k);
    if (rv == 0 && r->from.member.cluster != k->cluster) {
        rv = rguard__source_fail(&r->from, RGUARD_EREFUSED, "%s: has another cluster now",
                                 r->from.dir);
    }
    rv = rv != 0 ? rv : rguard__source_offers(&r->from, &r->offers);
    if (rv != 0) {
        rguard__archive_note(&r->archive, "%s", r->from.why);
    }
    r->status = rv != 0 ? rv : rguard__run_tend(r);
    rguard__source_close(&r->from);
    rguard__archive_close(&r->archive);
    k->is_done = true;
    return NULL;
}

/* Returns the entry after which the log goes on that the complete pieces lack. */
static uint64_t joint_of(const struct follower *f)
{
    return f->piece.stream != NULL ? f->piece.file.after : f->at.index;
}

static int keeper_start(struct follower *f)
{
    struct keeper *k = &f->keeper;
    const size_t bytes = f->rejections.n * sizeof *f->rejections.each;
    RGUARD_ASSERT(!k->runs);
    free(k->rejections.each);
    k->rejections = (struct rguard_rejection_list){malloc(bytes + 1), f->rejections.n, 0};
    if (k->rejections.each == NULL) {
        return FAIL(f, -ENOMEM, "no memory");
    }
    if (bytes > 0) {
        memcpy(k->rejections.each, f->rejections.each, bytes);
    }
    k->run = (struct rguard_archive_run){
        .how = f->run.how,
        .archive = {.observer = f->run.how.observer, .omits_newest = true},
        .joint = joint_of(f),
        .rejections = &k->rejections};
    strcpy(k->run.archive.path, f->run.archive.path);
    k->cluster = f->cluster;
    k->is_done = f->wants_keeper = false;
    k->began_ms = clock_ms(CLOCK_MONOTONIC);
    const int error = pthread_create(&k->thread, NULL, keep, k);
    k->runs = error == 0;
    return k->runs ? 0 : FAIL(f, -error, "no thread for the snapshots: %s", strerror(error));
}

/* Sets f->has_base from the files as they are now. After its loss the log begins anew, since the next snapshot may be
 * older than the archive's log, or that may have a hole which the source can fill. */
static int look_for_base(struct follower *f)
{
    const bool had_base = f->has_base;
    f->has_base = false;
    const int rv = rguard__archive_load(&f->run.archive);
    f->run.joint = joint_of(f);
    f->has_base = rv == 0 && rguard__run_last_snapshot(&f->run) != NULL;
    f->has_begun &= f->has_base || !had_base;
    return rv;
}

/* Waits for the keeper. It may have stored a snapshot, or have found damage in what the log relies on. */
static int keeper_join(struct follower *f)
{
    struct keeper *k = &f->keeper;
    if (!k->runs) {
        return 0;
    }
    (void)pthread_join(k->thread, NULL);
    k->runs = false;
    const uint64_t now = clock_ms(CLOCK_MONOTONIC);
    k->rests_until_ms = now + MIN(REST_FACTOR * (now - k->began_ms), RGUARD_ARCHIVE_PERIOD * 1000);
    const int rv = look_for_base(f);
    f->tries = f->has_base ? 0 : f->tries + 1;
    /* The node's state may have grown. A source that has failed may not know of the node. */
    if (f->run.from.error == 0) {
        f->run.writer.reserve = rguard__source_reserve(&f->run.from, f->run.archive.path);
    }
    return rv;
}

/* ---- where the log begins -------------------------------------------------------------------- */

static int complete_piece(struct follower *f)
{
    f->wants_keeper |= f->piece.stream != NULL;
    return rguard__growing_complete(&f->piece, &f->run.archive);
}

/* Leaves the folder as a run does that ends. */
static int settle(struct follower *f)
{
    int rv = keeper_join(f);
    if (rv == 0 && (f->has_base || !f->is_held)) {
        rv = complete_piece(f);
    }
    rguard__growing_close(&f->piece);
    f->has_begun = false;
    return rv;
}

/* Tells whether the source that has just been opened has the entry at f->at. A sole voter that was put back can write
 * another in the same term. */
static bool source_continues(struct follower *f)
{
    const struct rguard_source *s = &f->run.from;
    struct rguard_wal_record e = {.data = NULL};
    if (!f->has_begun || s->member.cluster != f->cluster ||
        !rguard__source_continues(s, f->at.index, f->at.term)) {
        return false;
    }
    /* Each founder writes the first entry itself. */
    if (f->crc == 0 || f->at.index <= MAX(s->base, 1)) {
        return true;
    }
    const bool is_same =
        rguard__source_read(s, f->at.index, &e) == 0 && rguard_crc32c(0, e.data, e.len) == f->crc;
    free((void *)e.data);
    return is_same;
}

/* Returns the archive's entry at @index, with which a file ends. */
static struct rguard_log_end entry_at(const struct rguard_archive *a, uint64_t index)
{
    struct rguard_log_end e = {0, index};
    FOR_EACH_FILE (file, a) {
        if (file->kind != RGUARD_ARCHIVE_TAIL && file->last == index) {
            e.term = file->info.last_term;
        }
    }
    return e;
}

/* Sets f->at for one of the source's snapshots, unless the archive's log is older. The oldest leaves the smallest gap,
 * and the newest the most time to fetch the log after it. */
static int begin_at_offer(struct follower *f, bool takes_newest)
{
    struct rguard_archive_run *r = &f->run;
    const struct rguard_log_end end = r->archive.committed;
    if (rguard__source_offers(&r->from, &r->offers) != 0) {
        return source_has_failed(f);
    }
    for (size_t i = 0; i < r->offers.n; i++) {
        const struct rguard_offer *o = &r->offers.each[takes_newest ? r->offers.n - 1 - i : i];
        if (o->is_confirmed && rguard__rejected_in(&f->rejections, o->index) == 0) {
            const bool is_older = end.index >= r->from.base && end.index < o->index;
            f->at = is_older ? end : (struct rguard_log_end){o->term, o->index};
            return 0;
        }
    }
    return FAIL(f, AGAIN, "%s: has no confirmed snapshot with which a restore could begin",
                r->from.dir);
}

/* Opens the folder of the source's history. */
static int enter(struct follower *f)
{
    struct rguard_archive_run *r = &f->run;
    struct rguard_archive *a = &r->archive;
    char before[PATH_MAX];
    strcpy(before, a->path);
    a->omits_newest = false;
    const int rv = rguard__run_open_archive(r);
    if (strcmp(before, a->path) != 0) {
        f->rejections.n = f->at.index = f->date = 0;
        f->gaps = 0;
        f->is_claimed = false;
    }
    if (rv != 0) {
        return r->from.error != 0 ? AGAIN : rv;
    }
    if (rguard__run_check_not_behind(r) != 0) {
        return r->from.error != 0 ? source_has_failed(f) : AGAIN;
    }
    f->tail_end = a->tail != NULL ? (struct rguard_log_end){a->tail->info.last_term, a->tail->last}
                                  : a->committed;
    FOR_EACH_FILE (file, a) {
        f->date = file->kind == RGUARD_ARCHIVE_PIECE ? MAX(f->date, file->info.taken_at) : f->date;
    }
    a->tail = NULL;
    a->omits_newest = true;
    return 0;
}

/* Finds out after which entry the archive needs the source's log. */
static int begin(struct follower *f)
{
    struct rguard_archive_run *r = &f->run;
    struct rguard_archive *a = &r->archive;
    int rv = settle(f);
    rv = rv != 0 ? rv : enter(f);
    if (rv != 0) {
        return rv;
    }
    /* The keeper may have stored a snapshot beyond the gap already. */
    const uint64_t fetched = f->at.index != 0 ? f->at.index : a->committed.index;
    const unsigned gaps = f->gaps + (fetched != 0 && fetched < r->from.base);
    /* A run that ends has to expect one gap. Any other shows that the log moves fast. */
    const unsigned expected = f->follows ? 0 : 1;
    if (gaps >= expected + 2) {
        return FAIL(
            f, RGUARD_EREFUSED,
            "%s: the nodes have twice in a row compacted entries before those were fetched. "
            "The archive's disk or network is too slow for the writes",
            a->path);
    }
    r->joint = r->from.base;
    const struct rguard_archive_file *base = rguard__run_last_snapshot(r);
    if (base != NULL) {
        f->at = entry_at(a, rguard__archive_reach(a, base->last));
    } else if ((rv = begin_at_offer(f, gaps > expected)) != 0) {
        return rv;
    }
    f->cluster = r->from.member.cluster;
    f->has_begun = true;
    f->gaps = gaps;
    f->has_base = base != NULL;
    f->earlier_end = a->committed.index;
    f->is_held = true;
    f->wants_keeper = a->committed.index != 0;
    f->since_ms = f->crc = 0;
    f->tail_date = UINT64_MAX;
    r->writer = (struct rguard_archive_writer){.archive = a,
                                               .from = &r->from,
                                               .reserve = rguard__source_reserve(&r->from, a->path),
                                               .follows = f->follows};
    return 0;
}

/* ---- a round --------------------------------------------------------------------------------- */

/* Reads the next entries into f->entries, and returns their number. A rejection comes alone. */
static size_t gather(struct follower *f)
{
    const struct rguard_source *s = &f->run.from;
    size_t n = 0;
    for (size_t bytes = 0;
         n < MIN(ROUND_ENTRIES, s->committed - f->at.index) && bytes < ROUND_BYTES;) {
        struct rguard_wal_record *e = &f->entries[n];
        *e = (struct rguard_wal_record){.data = NULL};
        const bool has_read = rguard__source_read(s, f->at.index + n + 1, e) == 0;
        const bool rejects = has_read && rguard__rejected_by(e) != 0;
        if (!has_read || (rejects && n > 0)) {
            free((void *)e->data);
            break;
        }
        n++;
        bytes += rejects ? ROUND_BYTES : e->len;
    }
    return n;
}

/* Holds the log back from the rejection @e on, until it is known that a snapshot lacks the rejected entry. */
static int before_rejection(struct follower *f, const struct rguard_wal_record *e)
{
    const struct rguard_rejection_list *all = &f->rejections;
    int rv = f->is_held ? 0 : complete_piece(f);
    f->is_held = true;
    const bool is_listed = all->n > 0 && all->each[all->n - 1].at >= e->index;
    if (rv == 0 && !is_listed && rguard__rejection_list_add(&f->rejections, e) != 0) {
        return FAIL(f, -ENOMEM, "no memory");
    }
    /* The keeper may be about to delete the older snapshots. */
    rv = rv != 0 || !f->has_base ? rv : keeper_join(f);
    rv = rv != 0 ? rv : look_for_base(f);
    if (rv != 0 || f->has_begun) {
        return rv;
    }
    return FAIL(f, AGAIN,
                "entry %" PRIu64 " has been rejected, so the archive needs another snapshot",
                rguard__rejected_by(e));
}

/* Returns the date that the archive has with all committed entries. A directory may not know one yet. */
static uint64_t new_date(const struct follower *f)
{
    return f->run.from.contact.at != 0 ? f->run.from.contact.at : f->date;
}

static int add_round(struct follower *f, size_t n, uint64_t by_ms)
{
    const struct rguard_source *s = &f->run.from;
    const struct rguard_wal_record *last = &f->entries[n - 1];
    const struct rguard_round round = {
        .after = f->at.index,
        .last = last->index,
        .since_ms = f->since_ms,
        .by_ms = by_ms,
        .taken_at = last->index == s->committed ? new_date(f) : f->date};
    int rv = rguard__rejected_by(last) != 0 ? before_rejection(f, last) : 0;
    rv = rv != 0 ? rv
                 : rguard__growing_add(&f->piece, &f->run.writer, &round, f->at.term, f->entries);
    if (rv != 0) {
        return rv;
    }
    f->at = (struct rguard_log_end){last->term, last->index};
    f->crc = rguard_crc32c(0, last->data, last->len);
    return f->is_held ? 0 : rguard__growing_show(&f->piece, &f->run.archive);
}

/* Fetches and writes one round of the entries that were committed by the time @by_ms. */
static int fetch_round(struct follower *f, uint64_t by_ms)
{
    const size_t n = gather(f);
    const int rv = n > 0 ? add_round(f, n, by_ms) : 0;
    for (size_t i = 0; i < n; i++) {
        free((void *)f->entries[i].data);
    }
    return rv == 0 && f->run.from.error != 0 ? source_has_failed(f) : rv;
}

/* ---- between the rounds ---------------------------------------------------------------------- */

static bool piece_is_due(const struct follower *f)
{
    const struct rguard_archive_file *file = &f->piece.file;
    if (f->piece.stream == NULL) {
        return false;
    }
    return file->bytes >= PIECE_BYTES ||
           f->date / RGUARD_ARCHIVE_PERIOD > file->info.taken_at / RGUARD_ARCHIVE_PERIOD ||
           RGUARD_FP_IF("raftlog/backup.piece", "the open piece of an archive is completed");
}

/* Gets the log the snapshot that it lacks. */
static int seek_base(struct follower *f)
{
    if (!f->has_begun) {
        return FAIL(f, AGAIN, "%s: what its damaged files had is fetched anew",
                    f->run.archive.path);
    }
    RGUARD_ASSERT(f->is_held);
    if (f->tries >= MOST_TRIES) {
        return FAIL(f, RGUARD_EREFUSED, "%s: the snapshot that its log needs could not be stored",
                    f->run.archive.path);
    }
    return f->keeper.runs ? 0 : keeper_start(f);
}

/* Shows the log that was held, once its snapshot is there. That needs no source, which may have gone for good. A run
 * that ends writes one piece, since that is what --keep counts. */
static int show_held(struct follower *f)
{
    const int rv = f->keeper.runs && f->keeper.is_done ? keeper_join(f) : 0;
    const bool is_ready = f->has_begun && f->has_base && f->at.index >= f->earlier_end;
    if (rv != 0 || !f->follows || !f->is_held || !is_ready) {
        return rv;
    }
    f->is_held = false;
    return complete_piece(f);
}

static int tend(struct follower *f)
{
    struct keeper *k = &f->keeper;
    int rv = show_held(f);
    if (rv != 0 || !f->has_base) {
        return rv != 0 ? rv : seek_base(f);
    }
    if (!f->follows) {
        return 0;
    }
    if (!f->is_held && piece_is_due(f)) {
        rv = complete_piece(f);
    }
    const bool may_work = !k->runs && clock_ms(CLOCK_MONOTONIC) >= k->rests_until_ms;
    return rv == 0 && f->wants_keeper && may_work ? keeper_start(f) : rv;
}

/* The tail has no entries here. It carries the date, which has to advance without writes too, and the mitigations. */
static int write_tail(struct follower *f)
{
    if (f->date == f->tail_date || f->run.from.contact.at == 0) {
        return 0;
    }
    /* The earlier tail may have acknowledged entries that are not known to be committed yet. */
    if (f->at.index == 0 || !rguard__log_reaches(f->at, f->tail_end)) {
        return 0;
    }
    f->run.writer.taken_at = f->tail_date = f->date;
    return rguard__archive_write_log(&f->run.writer, RGUARD_ARCHIVE_TAIL, f->at, f->at.index);
}

static int claim(struct follower *f)
{
    struct rguard_archive_run *r = &f->run;
    const bool was_claimed = f->is_claimed;
    f->is_claimed = true;
    return was_claimed
               ? 0
               : rguard__archive_claim(&r->archive, r->top, f->cluster, r->how.cluster != 0);
}

/* Tells the user when the source has fallen behind its cluster, and when all is well again. */
static void watch_contact(struct follower *f)
{
    const struct rguard_source *s = &f->run.from;
    struct rguard_archive *a = &f->run.archive;
    f->late_rounds = s->contact.is_current ? 0 : f->late_rounds + 1;
    if (f->late_rounds == LATE_ROUNDS) {
        (void)rguard__source_check_contact(s->dir, s->contact, a->why, sizeof a->why);
        rguard__archive_note(a, "%s", a->why);
        f->has_complained = true;
    } else if (f->late_rounds == 0 && f->has_complained) {
        rguard__archive_note(a, "%s: is current again, from %s", a->path, s->dir);
        f->has_complained = false;
    }
}

/* Fetches all that is committed now. */
static int catch_up(struct follower *f)
{
    struct rguard_source *s = &f->run.from;
    if (s->ops->advance(s, f->at.index) != 0) {
        return source_has_failed(f);
    }
    const uint64_t by_ms = clock_ms(CLOCK_REALTIME);
    int rv = tend(f);
    /* A round of the next period belongs into the next piece. */
    if (rv == 0 && f->at.index < s->committed && !f->is_held &&
        s->contact.at / RGUARD_ARCHIVE_PERIOD > f->date / RGUARD_ARCHIVE_PERIOD) {
        rv = complete_piece(f);
    }
    while (rv == 0 && f->at.index < s->committed) {
        rv = fetch_round(f, by_ms);
        rv = rv != 0 ? rv : tend(f);
    }
    if (rv == 0) {
        f->since_ms = s->complete_ms;
        f->date = new_date(f);
    }
    return rv;
}

/* ---- a run ----------------------------------------------------------------------------------- */

static int open_source(struct follower *f)
{
    struct rguard_archive_run *r = &f->run;
    const struct rguard_origin *origin = f->keeper.origin;
    rguard__source_close(&r->from);
    int rv = origin->open(origin->user, &r->from);
    if (rv != 0) {
        return FAIL(f, rv == -EINVAL ? rv : AGAIN, "%s", r->from.why);
    }
    rv = rguard__run_check_cluster(r);
    if (rv != 0) {
        return r->from.member.cluster == 0 ? AGAIN : rv;
    }
    /* The source comes first, or swapped arguments would leave a file in the node's directory. */
    f->lock = f->lock >= 0 ? f->lock : rguard__run_lock(r);
    if (f->lock < 0 || source_continues(f)) {
        return MIN(f->lock, 0);
    }
    return r->from.error != 0 ? source_has_failed(f) : begin(f);
}

/* Waits for the next round, or for the snapshot that the log needs. */
static void rest_until(const struct follower *f, uint64_t ms)
{
    const bool awaits = !f->has_base;
    for (uint64_t now; (now = clock_ms(CLOCK_MONOTONIC)) < ms && !(awaits && f->keeper.is_done);) {
        (void)usleep((useconds_t)(awaits ? 2 : ms - now) * 1000);
    }
}

/* Uses one source for as long as it lasts. A run that does not follow returns 0 when it has all entries. */
static int use_source(struct follower *f)
{
    for (;;) {
        const uint64_t began_ms = clock_ms(CLOCK_MONOTONIC);
        int rv = catch_up(f);
        if (rv != 0 || (f->has_base && !f->follows)) {
            return rv;
        }
        if (!f->is_held) {
            f->gaps = 0;
            rv = write_tail(f);
            rv = rv != 0 ? rv : claim(f);
            if (rv != 0) {
                return rv;
            }
            watch_contact(f);
        }
        rest_until(f, began_ms + ROUND_MS);
    }
}

/* A run that follows waits for ever, once it has begun. */
static int fetch(struct follower *f)
{
    const uint64_t patience_ms = f->keeper.patience_ms;
    struct rguard_archive *a = &f->run.archive;
    char told[sizeof a->why] = "";
    uint64_t until_ms = clock_ms(CLOCK_MONOTONIC) + patience_ms;
    for (;;) {
        const uint64_t before = f->at.index + f->rejections.n;
        int rv = open_source(f);
        until_ms = rv == 0 && f->follows ? UINT64_MAX : until_ms;
        rv = rv != 0 ? rv : use_source(f);
        if (rv != AGAIN || (rv = show_held(f)) != 0) {
            return rv;
        }
        const bool has_advanced = f->at.index + f->rejections.n != before;
        if (has_advanced) {
            until_ms = MAX(until_ms, clock_ms(CLOCK_MONOTONIC) + patience_ms);
        } else if (clock_ms(CLOCK_MONOTONIC) >= until_ms) {
            return RGUARD_EREFUSED;
        }
        if (until_ms == UINT64_MAX && (!f->has_complained || strcmp(told, a->why) != 0)) {
            rguard__archive_note(a, "%s; trying again", strcpy(told, a->why));
            f->has_complained = true;
        }
        /* Opening a directory reads all of its log, and so is not repeated at once. */
        const bool has_scanned = f->run.from.dir == f->run.from.neighbour && !has_advanced;
        (void)usleep((has_scanned ? 5 * ROUND_MS : ROUND_MS / 2) * 1000);
    }
}

/* Ends a run that does not follow, and has all entries. A failure of the keeper is left in its status. */
static int finish(struct follower *f, struct rguard_backup_info *info)
{
    struct rguard_archive *a = &f->run.archive;
    int rv = settle(f);
    rv = rv != 0 ? rv : write_tail(f);
    rv = rv != 0 ? rv : keeper_start(f);
    rv = rv != 0 ? rv : keeper_join(f);
    rv = rv != 0 ? rv : claim(f);
    a->omits_newest = false;
    rv = rv != 0 ? rv : rguard__archive_load(a);
    return rv != 0 ? rv : rguard__archive_describe(a, info);
}

int rguard__archive_fetch(const struct rguard_origin *origin, const char *top,
                          struct rguard_archive_options how, bool follows, uint64_t patience_ms,
                          struct rguard_backup_info *info)
{
    struct follower *f = calloc(1, sizeof *f);
    if (f == NULL) {
        how.observer->note(how.observer->user, "no memory");
        return -ENOMEM;
    }
    struct rguard_archive *a = &f->run.archive;
    f->run = (struct rguard_archive_run){
        .top = top, .how = how, .archive.observer = how.observer, .rejections = &f->rejections};
    f->keeper.origin = origin;
    f->keeper.patience_ms = patience_ms;
    f->follows = follows;
    f->lock = -1;
    int rv = fetch(f);
    rv = rv != 0 ? rv : finish(f, info);
    if (rv != 0) {
        rguard__archive_note(a, "%s", a->why);
    }
    /* A run that fails saves what it can. */
    if (rv != 0 && settle(f) != 0) {
        rguard__archive_note(a, "%s", a->why);
    }
    rv = rv != 0 ? rv : f->keeper.run.status;
    if (f->lock >= 0) {
        close(f->lock);
    }
    rguard__source_close(&f->run.from);
    rguard__archive_close(a);
    free(f->keeper.rejections.each);
    free(f->rejections.each);
    free(f);
    return rv;
}
