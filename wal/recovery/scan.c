/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out what is on disk. The scan only collects facts; verdict.c turns them into a verdict.
 *
 *     directory -> meta -> header of every segment -> every block of every segment (walk.c)
 *
 * Invariant: memory is bounded by the two largest segment files, LOST_MAX and the index, whatever
 * the files say. */
#include "wal/disk/data_dir.h"
#include "wal/recovery/recovery.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* A file without a usable header is read in pieces of this size. */
#define PIECE (1024u * 1024u)
/* A file that lacks more bytes than this counts as a lost segment. */
#define LOST_MAX (64u * 1024u * 1024u)

static void scan_directory(struct wal_scan *s);
static void scan_meta(struct wal_scan *s);
static void ignore_foreign_meta(struct wal_scan *s);
static void scan_headers(struct wal_scan *s);
static void scan_segment(struct wal_scan *s, size_t k);

void rguard__wal_scan(struct wal_scan *s)
{
    if (s->error != 0) {
        return;
    }
    scan_directory(s);
    if (s->error != 0 || s->empty || s->conditions != 0) {
        return;
    }
    scan_meta(s);
    if (s->error == 0 && !s->aborted) {
        ignore_foreign_meta(s);
        scan_headers(s);
    }
    if (s->segments.n > 0) {
        s->end = s->segments.v[0].first_lsn + WAL_FIRST_BATCH;
    }
    if (s->have_repair && s->error == 0 && !s->aborted) {
        rguard__wal_scan_journal(s);
    }
    for (size_t k = 0; k < s->segments.n && s->error == 0 && !s->aborted; k++) {
        scan_segment(s, k);
    }
    rguard__wal_load_stop(s);
    if (s->error == 0 && !s->aborted && !s->empty) {
        rguard__wal_walk_end(s);
    }
}

void rguard__wal_scan_free(struct wal_scan *s)
{
    free(s->sequences);
    free(s->segments.v);
    free(s->leftovers.v);
    rguard__wal_load_free(s);
    free(s->seen);
    free(s->pending);
    rguard__wal_faults_free(&s->faults);
    rguard__wal_index_free(&s->index);
}

/* Opens a file for the scan. A killed process may have left a write in flight in a @recent file:
 * the metadata, or one of the last two segments. So a writer syncs such a file before it reads
 * it. */
static int open_file(const struct wal_scan *s, const char *name, bool recent,
                     struct rguard_file **f)
{
    if (!recent || s->options->read_only) {
        return s->disk->ops->open(s->disk, name, O_RDONLY, f);
    }
    int rc = s->disk->ops->open(s->disk, name, O_RDWR, f);
    if (rc != 0) {
        return rc;
    }
    rc = s->disk->ops->sync(s->disk, *f);
    if (rc != 0) {
        s->disk->ops->close(s->disk, *f);
    }
    return rc;
}

/* ---- directory ---- */

/* Returns true if @name belongs to another program's database, which an operator may have named by
 * mistake. All other files are ignored, because snapshots, traces and the like live beside the
 * log. */
static bool foreign_name(const char *name)
{
    static const char *const exact[] = {"metadata1", "metadata2", "data.mdb", "CURRENT", "member"};
    for (size_t i = 0; i < sizeof exact / sizeof exact[0]; i++) {
        if (strcmp(name, exact[i]) == 0) {
            return true;
        }
    }
    return (strncmp(name, "open-", 5) == 0 && name[5 + strspn(name + 5, "0123456789")] == '\0') ||
           strncmp(name, "MANIFEST-", 9) == 0;
}

struct listing
{
    struct wal_scan *s;
    char foreign_name[64];
};

static int list_one(void *user, const char *name)
{
    struct listing *l = user;
    struct wal_scan *s = l->s;
    s->have_meta = s->have_meta || strcmp(name, RGUARD_FILE_META) == 0;
    s->have_repair = s->have_repair || strcmp(name, RGUARD_FILE_JOURNAL) == 0;
    s->have_notes = s->have_notes || strcmp(name, RGUARD_FILE_REPAIR_STATE) == 0;
    if (foreign_name(name)) {
        (void)snprintf(l->foreign_name, sizeof l->foreign_name, "%s", name);
    }
    uint64_t sequence = rguard__wal_segment_parse(name);
    if (sequence == 0) {
        return 0;
    }
    uint64_t *v = grow_array(s->sequences, s->n_sequences, &s->sequences_capacity, sizeof *v);
    if (v == NULL) {
        return -ENOMEM;
    }
    s->sequences = v;
    s->sequences[s->n_sequences++] = sequence;
    return 0;
}

static int compare(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

static void scan_directory(struct wal_scan *s)
{
    struct listing l = {.s = s};
    /* A dead process may have left names that are visible but not durable. */
    int rc = s->options != NULL && !s->options->read_only ? s->disk->ops->sync_dir(s->disk) : 0;
    if (rc == 0) {
        rc = s->disk->ops->list(s->disk, list_one, &l);
    }
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, "directory");
        return;
    }
    if (s->n_sequences > 1) {
        qsort(s->sequences, s->n_sequences, sizeof *s->sequences, compare);
    }
    if (!s->have_meta && s->n_sequences == 0) {
        if (l.foreign_name[0] != '\0') {
            rguard__wal_note(s, WAL_C_FOREIGN, 0, 0, "%s belongs to another program",
                             l.foreign_name);
        } else {
            s->empty = true;
        }
    }
}

/* ---- metadata ---- */

static const char pair_lost[] =
    "both copies of the newest term and vote are damaged; an older vote is no substitute";

/* Returns the generation of a metadata copy that a misdirected write has put into slot @i, or 0 if
 * there is none. */
static uint64_t stray_generation(const struct wal_scan *s, uint32_t i, const struct wal_meta *found)
{
    struct wal_meta m;
    bool stray = found->slot < WAL_META_SLOTS && found->slot != i &&
                 rguard__wal_meta_check(s->buf + i * WAL_BLOCK, found->slot, &m) == WAL_HEADER_OK;
    return stray ? found->generation : 0;
}

/* Chooses the newest generation that has a good copy. If both copies of the other pair are damaged,
 * the metadata counts as lost, because that pair may have been the newer one. */
static void choose_meta(struct wal_scan *s)
{
    enum wal_header_state state[WAL_META_SLOTS];
    struct wal_meta slot[WAL_META_SLOTS];
    int best = -1;
    bool other = false, magic = false;
    uint64_t stray = 0;
    uint32_t bad = 0; /* This becomes the first slot that is bad. */
    for (uint32_t i = 0; i < WAL_META_SLOTS; i++) {
        state[i] = rguard__wal_meta_check(s->buf + i * WAL_BLOCK, i, &slot[i]);
        other = other || state[i] == WAL_HEADER_OTHER;
        magic = magic || slot[i].magic == WAL_META_MAGIC;
        if (state[i] == WAL_HEADER_OK && (best < 0 || slot[i].generation > slot[best].generation)) {
            best = (int)i;
        }
        if (state[i] != WAL_HEADER_OK && !s->meta_bad_copy) {
            s->meta_bad_copy = true;
            bad = i;
        }
        uint64_t generation = state[i] == WAL_HEADER_BAD ? stray_generation(s, i, &slot[i]) : 0;
        stray = generation > stray ? generation : stray;
    }
    uint32_t lost = WAL_C_META;
    if (s->n_bad > 0) {
        /* An unreadable copy counts as a bad one, and an unreadable pair as lost. */
        lost |= WAL_C_IO;
    }
    if (other) {
        rguard__wal_note(s, WAL_C_VERSION, 0, 0, "meta has the format version of another release");
    } else if (best < 0 && !magic && s->n_bad == 0 && s->n_sequences == 0 && !s->have_notes) {
        rguard__wal_note(s, WAL_C_FOREIGN, 0, 0, "meta is not a raftguard file");
    } else if (best < 0) {
        rguard__wal_note(s, lost, 0, 0, "%s", pair_lost);
    } else {
        s->meta = slot[best];
        uint32_t twin = (uint32_t)best ^ 1;
        if (state[twin] == WAL_HEADER_OK && slot[twin].generation != s->meta.generation) {
            /* A crash came between the two writes. The vote must be in both slots before it is
             * used. */
            s->meta_bad_copy = true;
            bad = twin;
        }
        uint32_t pair = (uint32_t)best < 2 ? 2 : 0;
        if (state[pair] != WAL_HEADER_OK && state[pair + 1] != WAL_HEADER_OK) {
            rguard__wal_note(s, lost, 0, pair * WAL_BLOCK, "%s", pair_lost);
        } else if (stray > s->meta.generation) {
            /* The second copy was misdirected onto the first, and its own slot holds an older
             * generation. */
            rguard__wal_note(s, WAL_C_META, 0, pair * WAL_BLOCK, "%s", pair_lost);
        }
    }
    if (s->meta_bad_copy && s->conditions == 0) {
        rguard__wal_warn(s, 0, bad * WAL_BLOCK, "one copy of term and vote is damaged or old");
    }
}

static void check_node(struct wal_scan *s)
{
    uint64_t wanted = s->options->node_id;
    if (wanted == 0 || wanted == s->meta.node_id || s->meta.generation == 0) {
        return;
    }
    if (s->meta.node_id == 0) {
        rguard__wal_note(
            s, WAL_C_FOREIGN, 0, 0,
            "the log was made without a node id, as rguard-wal fill does; this is node %" PRIu64,
            wanted);
    } else {
        rguard__wal_note(s, WAL_C_FOREIGN, 0, 0,
                         "the log belongs to node %" PRIu64 ", this is node %" PRIu64,
                         s->meta.node_id, wanted);
    }
}

/* Reads both high-water marks. A damaged one is only a warning: it proves nothing, and the other is
 * at most one write older. */
static void scan_high_water(struct wal_scan *s, struct rguard_file *f)
{
    if (rguard__wal_load_file(s, RGUARD_FILE_META, f, WAL_HIGH_WATER_BYTES, WAL_META_BYTES) < 0) {
        return;
    }
    for (uint32_t i = 0; i < WAL_HIGH_WATER_SLOTS; i++) {
        struct wal_high_water_mark m;
        if (!rguard__wal_high_water_decode(s->buf + i * WAL_BLOCK, &s->meta, &m) ||
            s->bad[i * WAL_BLOCK / WAL_SECTOR] != 0) {
            s->bad_marks |= 1u << i;
            rguard__wal_warn(s, 0, WAL_META_BYTES + i * WAL_BLOCK,
                             "one copy of the high-water mark is damaged");
            continue;
        }
        /* The newer mark may differ from the other in either number alone. */
        if (m.lsn > s->high_water) {
            s->high_water = m.lsn;
            s->high_water_slot = i;
        }
        if (m.commit_index > s->meta.commit.index) {
            s->meta.commit.index = m.commit_index;
            s->meta.commit.term = m.commit_term;
            s->meta.commit.leader = m.commit_leader;
            s->high_water_slot = i;
        }
    }
}

static void scan_meta(struct wal_scan *s)
{
    struct rguard_file *f;
    if (s->meta_override != NULL) {
        s->meta = *s->meta_override;
        s->have_meta = true;
        return;
    }
    if (!s->have_meta) {
        /* This is no finding yet, because a new log gets segment 1 before `meta`. */
        return;
    }
    int rc = open_file(s, RGUARD_FILE_META, true, &f);
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, RGUARD_FILE_META);
        return;
    }
    if (rguard__wal_load_file(s, RGUARD_FILE_META, f, WAL_META_BYTES, 0) >= 0) {
        choose_meta(s);
        check_node(s);
        scan_high_water(s, f);
    }
    s->disk->ops->close(s->disk, f);
}

/* ---- segment headers ---- */

/* Opens a segment for the scan. On failure it records the reason and returns NULL. */
static struct rguard_file *open_segment(struct wal_scan *s, uint64_t sequence, bool recent)
{
    char name[WAL_NAME_MAX];
    struct rguard_file *f;
    rguard__wal_segment_name(sequence, name);
    int rc = open_file(s, name, recent, &f);
    if (rc == -EIO) {
        rguard__wal_note(s, WAL_C_IO, sequence, 0, "the device failed to open or sync %s", name);
        s->aborted = true;
        return NULL;
    }
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, name);
        return NULL;
    }
    return f;
}

/* Returns true if a file without a usable header holds no batches either. It is then an unfinished
 * segment that a crash has left, or a spare with damaged headers. The whole file is read. */
static bool holds_no_batches(struct wal_scan *s, const char *name, struct rguard_file *f,
                             int64_t size)
{
    uint64_t len = ((uint64_t)size + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
    for (uint64_t at = WAL_BLOCK; at < len; at += PIECE) {
        uint64_t n = len - at < PIECE ? len - at : PIECE, zeros = n;
        if (rguard__wal_load_file(s, name, f, n, at) < 0 || s->n_bad > 0) {
            return false;
        }
        if (at + n == len) {
            /* The last block is the second header and is skipped, unless the file was cut short and
             * ends in a batch. */
            uint64_t magic;
            zeros -= WAL_BLOCK;
            memcpy(&magic, s->buf + zeros, sizeof magic);
            if (magic == WAL_BATCH_MAGIC) {
                return false;
            }
        }
        if (!rguard__wal_is_zero(s->buf, zeros)) {
            return false;
        }
    }
    return true;
}

/* Checks the copy of the header in the last block, for a file whose first block has no usable
 * one. */
static enum wal_header_state check_copy(struct wal_scan *s, uint64_t sequence,
                                        struct rguard_file *f, const char *name, int64_t size,
                                        struct wal_segment_header *h)
{
    uint64_t at = (uint64_t)size / WAL_BLOCK * WAL_BLOCK;
    if (at < WAL_SEGMENT_MIN || rguard__wal_load_file(s, name, f, WAL_BLOCK, at - WAL_BLOCK) < 0) {
        return WAL_HEADER_BAD;
    }
    enum wal_header_state state = rguard__wal_segment_check(s->buf, h);
    bool mine = h->sequence == sequence && h->bytes == at;
    return state == WAL_HEADER_OK && !mine ? WAL_HEADER_BAD : state;
}

static void push(struct wal_scan *s, struct wal_segments *to, const struct wal_segment *segment)
{
    int rc = rguard__wal_segments_push(to, segment);
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, "segment list");
    }
}

static void take_header(struct wal_scan *s, uint64_t sequence, const struct wal_segment_header *h,
                        int64_t size, uint32_t bad_headers, const char *name)
{
    struct wal_segment segment = {.sequence = sequence,
                                  .salt = h->salt,
                                  .first_lsn = h->first_lsn,
                                  .bytes = h->bytes,
                                  .bad_headers = bad_headers,
                                  .fingerprint_bytes = h->fingerprint_bytes};
    if (s->have_meta && s->meta.generation > 0 && memcmp(h->uuid, s->meta.uuid, WAL_UUID) != 0) {
        rguard__wal_note(s, WAL_C_FOREIGN, sequence, 0, "%s is part of another log", name);
    } else if (h->sequence != sequence) {
        rguard__wal_note(s, WAL_C_SEGMENT, sequence, 0, "%s is a copy of segment %" PRIu64, name,
                         h->sequence);
    } else if (h->bytes > (uint64_t)size && h->bytes - (uint64_t)size > LOST_MAX) {
        rguard__wal_note(s, WAL_C_SEGMENT, sequence, 0, "%s has %" PRId64 " bytes left of %" PRIu64,
                         name, size, h->bytes);
    } else {
        if (s->meta.generation == 0) {
            /* The metadata is lost, so the scan goes on with the segment's own UUID. */
            memcpy(s->meta.uuid, h->uuid, WAL_UUID);
            s->meta.node_id = h->node_id;
        }
        if ((uint64_t)size < h->bytes) {
            segment.missing = (uint32_t)(h->bytes - (uint64_t)size); /* walk_end.c judges it. */
        } else if ((uint64_t)size > h->bytes) {
            rguard__wal_warn(s, sequence, h->bytes, "the file is longer than its header says");
        }
        if (bad_headers != 0) {
            rguard__wal_warn(s, sequence, 0, "the header is damaged, its copy is good");
        }
        push(s, &s->segments, &segment);
    }
}

static void check_header(struct wal_scan *s, size_t i, struct rguard_file *f, const char *name)
{
    uint64_t sequence = s->sequences[i];
    struct wal_segment_header h;
    int64_t size = s->disk->ops->size(s->disk, f);
    if (size < 0 || rguard__wal_load_file(s, name, f, WAL_BLOCK, 0) < 0) {
        return;
    }
    uint32_t bad_headers = 0;
    bool unreadable = s->n_bad > 0;
    enum wal_header_state state = rguard__wal_segment_check(s->buf, &h), first = state;
    bool strange = state == WAL_HEADER_OK && h.sequence != sequence;
    if (state == WAL_HEADER_BAD || state == WAL_HEADER_ZERO || strange) {
        struct wal_segment_header copy;
        enum wal_header_state last = check_copy(s, sequence, f, name, size, &copy);
        unreadable = unreadable || s->n_bad > 0;
        if (!strange || last == WAL_HEADER_OK) {
            /* Otherwise the first header is kept, since it tells which segment this file is a copy
             * of. */
            bad_headers = WAL_BAD_FIRST;
            state = last;
            h = copy;
        }
    }
    if (state == WAL_HEADER_OK) {
        take_header(s, sequence, &h, size, bad_headers, name);
    } else if (state == WAL_HEADER_OTHER) {
        rguard__wal_note(s, WAL_C_VERSION, sequence, 0,
                         "%s has the format version of another release", name);
    } else if (i + 1 == s->n_sequences && !unreadable && holds_no_batches(s, name, f, size)) {
        struct wal_segment nothing = {.sequence = sequence};
        if (first == WAL_HEADER_BAD) {
            rguard__wal_warn(s, sequence, 0, "an unfinished file has a damaged header");
        }
        push(s, &s->leftovers, &nothing);
    } else {
        uint32_t io = unreadable ? WAL_C_IO : 0;
        rguard__wal_note(s, WAL_C_SEGMENT | io, sequence, 0, "both headers of %s are damaged",
                         name);
    }
}

/* Returns true if segment @k continues the sequence numbers and the LSNs of the one before it. The
 * first segment only has to be the one that the metadata names, if it names one. */
static bool joined(const struct wal_scan *s, size_t k)
{
    const struct wal_segment *g = &s->segments.v[k];
    if (k == 0) {
        return s->meta.first_segment == 0 || g->sequence == s->meta.first_segment;
    }
    return g->sequence == g[-1].sequence + 1 && g->first_lsn == g[-1].first_lsn + g[-1].bytes;
}

/* Checks that every segment from the first needed one exists, without a gap in numbers or LSNs. */
static void check_sequence(struct wal_scan *s)
{
    const struct wal_segments *g = &s->segments;
    for (size_t k = 0; k < g->n; k++) {
        if (!joined(s, k)) {
            uint64_t gone = k == 0 ? s->meta.first_segment : g->v[k - 1].sequence + 1;
            rguard__wal_note(s, WAL_C_SEGMENT, gone, 0, "segment %" PRIu64 " is missing or empty",
                             gone);
            return;
        }
    }
    if (g->n == 0) {
        rguard__wal_note(s, WAL_C_SEGMENT, s->meta.first_segment, 0,
                         "segment %" PRIu64 " is missing or empty", s->meta.first_segment);
    }
}

/* Treats metadata that belongs to another log than the first segment as lost, not as foreign. This
 * applies only to a read-only open of a damaged log that names no node id. */
static void ignore_foreign_meta(struct wal_scan *s)
{
    const struct rguard_wal_options *o = s->options;
    bool look = o->read_only && o->open_damaged && o->node_id == 0 && s->meta.generation != 0;
    for (size_t i = 0; look && i < s->n_sequences; i++) {
        char name[WAL_NAME_MAX];
        struct wal_segment_header h;
        struct rguard_file *f = open_segment(s, s->sequences[i], false);
        if (f == NULL) {
            return;
        }
        rguard__wal_segment_name(s->sequences[i], name);
        bool good = rguard__wal_load_file(s, name, f, WAL_BLOCK, 0) >= 0 &&
                    rguard__wal_segment_check(s->buf, &h) == WAL_HEADER_OK;
        s->disk->ops->close(s->disk, f);
        if (good && memcmp(h.uuid, s->meta.uuid, WAL_UUID) != 0) {
            memset(&s->meta, 0, sizeof s->meta);
            rguard__wal_note(s, WAL_C_META, 0, 0, "the metadata is that of another log");
        }
        look = !good;
    }
}

static void scan_headers(struct wal_scan *s)
{
    for (size_t i = 0; i < s->n_sequences && s->error == 0; i++) {
        char name[WAL_NAME_MAX];
        rguard__wal_segment_name(s->sequences[i], name);
        if (s->sequences[i] < s->meta.first_segment) {
            struct wal_segment old = {.sequence = s->sequences[i]};
            push(s, &s->leftovers, &old);
            continue;
        }
        struct rguard_file *f = open_segment(s, s->sequences[i], i + 2 >= s->n_sequences);
        if (f == NULL) {
            return;
        }
        check_header(s, i, f, name);
        s->disk->ops->close(s->disk, f);
        if (s->aborted) {
            return;
        }
    }
    bool only_first = s->n_sequences == 1 && s->sequences[0] == 1;
    if (!s->have_meta && only_first && s->segments.n + s->leftovers.n == 1) {
        return; /* A crash may have interrupted the log's creation. The walk finds out. */
    }
    if (!s->have_meta) {
        rguard__wal_note(s, WAL_C_META, 0, 0, "meta is missing, and with it term and vote");
    }
    check_sequence(s);
}

/* ---- batches ---- */

/* Looks for a batch in the first block of @segment. The write that destroyed the header may be a
 * misdirected batch that is missing elsewhere. */
static void find_batch_in_header(struct wal_scan *s, const struct wal_segment *segment)
{
    struct wal_batch_pos nowhere = {s->meta.uuid, 0, 0, 0, WAL_BLOCK};
    struct wal_batch_header h;
    if (rguard__wal_batch_check(s->buf, &nowhere, &h) == WAL_MISPLACED &&
        memcmp(h.uuid, s->meta.uuid, WAL_UUID) == 0) {
        rguard__wal_note_header(s, segment->first_lsn, &h, s->buf);
    }
}

static void scan_segment(struct wal_scan *s, size_t k)
{
    struct wal_segment *segment = &s->segments.v[k];
    if (!joined(s, k)) {
        rguard__wal_mark_cut(s);
    }
    if (!rguard__wal_load_ahead(s, k)) {
        struct rguard_file *f = open_segment(s, segment->sequence, false);
        if (f == NULL) {
            return;
        }
        rguard__wal_load_start(s, k, f);
    }
    if ((segment->bad_headers & WAL_BAD_FIRST) != 0 && rguard__wal_load(s, WAL_BLOCK)) {
        find_batch_in_header(s, segment);
    }
    rguard__wal_walk(s, k, WAL_FIRST_BATCH);
    if (rguard__wal_load(s, segment->bytes)) {
        struct wal_segment_header h;
        const uint8_t *copy = s->buf + segment->bytes - WAL_BLOCK;
        if (segment->missing != 0) {
            segment->bad_headers |= WAL_BAD_LAST; /* Writing the copy restores the length. */
        } else if (rguard__wal_segment_check(copy, &h) != WAL_HEADER_OK ||
                   h.sequence != segment->sequence || h.salt != segment->salt) {
            segment->bad_headers |= WAL_BAD_LAST;
            rguard__wal_warn(s, segment->sequence, segment->bytes - WAL_BLOCK,
                             "the copy of the header is damaged");
        }
    }
}

bool rguard__wal_foreign(struct rguard_disk *disk, bool *empty)
{
    struct wal_scan s = {.disk = disk};
    scan_directory(&s);
    bool foreign = (s.conditions & WAL_C_FOREIGN) != 0;
    *empty = s.empty;
    rguard__wal_scan_free(&s);
    return foreign;
}

/* ==== the scan that an open makes ============================================================ */

/* A writer, which holds the lock, first completes a repair that a crash has interrupted. A reader
 * scans until two scans agree.
 *
 * Invariant: nothing is written but what the journal has committed. */

static void reset_scan(struct wal_scan *s)
{
    struct wal_scan fresh = {.disk = s->disk,
                             .options = s->options,
                             .visit = s->visit,
                             .visit_user = s->visit_user,
                             .buf = s->buf,
                             .bad = s->bad,
                             .buf_bytes = s->buf_bytes};
    s->buf = s->bad = NULL;
    rguard__wal_scan_free(s);
    *s = fresh;
}

/* A reader has no lock, so a writer may be at work: a batch that looks torn is being written, a
 * hole was filled after the scan passed it, or a listed file has been removed. Such findings change
 * from scan to scan, and real damage does not. So a finding counts when two scans in a row agree on
 * it. */
static void scan_until_stable(struct wal_scan *s, struct rguard_wal_report *report)
{
    struct rguard_wal_report before;
    rguard__wal_scan(s);
    rguard__wal_report(s, report);
    for (int i = 0; i < 8 && (report->verdict != RGUARD_WAL_CLEAN_END || s->error != 0); i++) {
        int error = s->error;
        before = *report;
        reset_scan(s);
        rguard__wal_scan(s);
        rguard__wal_report(s, report);
        if (s->error == error && report->verdict == before.verdict &&
            report->offset == before.offset && strcmp(report->file, before.file) == 0) {
            return;
        }
    }
}

void rguard__wal_scan_stable(struct wal_scan *s, struct rguard_wal_report *report)
{
    if (s->options->read_only) {
        scan_until_stable(s, report);
        return;
    }
    int rc = rguard__wal_journal_redo(s->disk);
    if (rc != 0) {
        rguard__wal_scan_failed(s, rc, "finishing a repair");
    }
    rguard__wal_scan(s);
    rguard__wal_report(s, report);
}
