/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_H
#define RGUARD_WAL_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* wal: a write-ahead log that can prove what it promised.
 *
 * One owner thread. One durable write in flight: everything appended meanwhile goes into the next
 * batch. "Acknowledged" means that the completion callback has returned; each batch records the LSN
 * up to which that was true when it was built (acked_lsn), so that recovery can tell a torn tail
 * (never acknowledged, dropped) from corruption (acknowledged, never dropped).
 *
 * WHAT NO LOCAL LOG CAN KNOW: the last batch before a crash, when nothing follows it, may have been
 * acknowledged although it looks torn. It is dropped only when its damaged sectors are zero or
 * stale; otherwise it is SUSPECT_TAIL. The report says which; the voting rule belongs to raftlog.
 */

#ifdef __cplusplus
extern "C" {
#endif

typedef struct rguard_wal rguard_wal;

#define RGUARD_WAL_VERDICTS(X)                                                                   \
    X(RGUARD_WAL_CLEAN_END, 0, "clean_end")       /* nothing wrong */                            \
    X(RGUARD_WAL_TORN_TAIL, 1, "torn_tail")       /* unacknowledged last batch was cut */        \
    X(RGUARD_WAL_SUSPECT_TAIL, 2, "suspect_tail") /* last batch damaged, not a tear; kept */     \
    X(RGUARD_WAL_CORRUPT, 3, "corrupt")           /* damage below an acknowledged LSN; kept */   \
    X(RGUARD_WAL_UNREADABLE, 4, "unreadable")     /* the device returned EIO; nothing changed */ \
    X(RGUARD_WAL_FOREIGN, 5, "foreign")           /* another node's, or not ours at all */       \
    X(RGUARD_WAL_UNSUPPORTED, 6, "unsupported")   /* format version of another release */

enum rguard_wal_verdict {
#define RGUARD_WAL_VERDICT_ENUM(name, value, text) name = value,
    RGUARD_WAL_VERDICTS(RGUARD_WAL_VERDICT_ENUM)
#undef RGUARD_WAL_VERDICT_ENUM
};

RGUARD_API const char *rguard_wal_verdict_name(uint32_t verdict);

struct rguard_wal_record
{
    uint64_t index;
    uint64_t term;
    uint32_t type; /* caller's, 0..65535 (libraft's entry types in raftlog) */
    uint32_t len;  /* bytes of data, 0 allowed, at most max_record_bytes */
    uint32_t crc;  /* CRC32C of data; output of reads, ignored by append */
    uint32_t reserved;
    const void *data;
};

struct rguard_wal_options
{
    size_t size;          /* sizeof(struct rguard_wal_options), or -EINVAL; beyond it counts as 0 */
    uint64_t node_id;     /* stored at creation (0 too), compared at every open that has one */
    size_t segment_bytes; /* multiple of 4096, 12 KiB to 1 GiB; 0 = 8 MiB */
    size_t max_record_bytes; /* at most 256 MiB; 0 = 8 MiB */
    const char *backend;   /* "uring", "thread", "sync", or NULL: RGUARD_WAL_BACKEND, else uring, or
                          * thread where io_uring is refused */
    unsigned mark_idle_ms; /* a MARK batch follows after so much idle time; 0 = 20 */
    bool read_only;        /* takes no lock, writes nothing (-EROFS), repairs nothing */
    uint64_t seed;         /* 0 = random identity; tests and fill: deterministic UUID and salts */
    bool open_damaged;     /* see "damaged logs" */
};

/* What recovery found. Filled by every open that got as far as looking, also when open fails. */
struct rguard_wal_report
{
    size_t size;          /* sizeof(struct rguard_wal_report), or -EINVAL; nothing goes beyond it */
    uint32_t verdict;     /* enum rguard_wal_verdict */
    bool created;         /* there was no log in the directory, and one has been made */
    bool clean_close;     /* the last user closed it properly */
    uint64_t first_index; /* 0 and last_index 0: no record */
    uint64_t last_index;
    uint64_t last_term;
    uint64_t base_index; /* records up to here were dropped behind a snapshot (RESET or prefix) */
    uint64_t base_term;  /* 0 when not known */
    uint64_t term, vote; /* metadata: the newest that is left; when it is refused for them, older */
    uint64_t acked_lsn;  /* highest LSN proven acknowledged */
    uint64_t dropped_records; /* TORN_TAIL: records in the batch that was cut, 0 when unknowable */
    uint64_t damage_first_index,
        damage_last_index; /* CORRUPT, SUSPECT_TAIL: records of the batch or batches that the damage
                            * lies in, intact ones included (rguard_wal_faults() has those that are
                            * missing); both 0: identity is lost; last alone 0: from first on,
                            * nobody knows how many */
    char file[64];         /* where the damage is */
    uint64_t offset;       /* byte offset in it */
    char message[256];     /* one sentence: what, where, what to do */
    unsigned warnings;     /* harmless findings: bad padding, one bad metadata copy */
    uint64_t node_id;      /* of the metadata; 0: made without one */
};

/* Opens or creates the log in directory @dir (which must exist). @options NULL: all defaults;
 * @report NULL: not wanted.
 * Whoever writes holds flock() locks on the directory itself and on the file `lock` in it; a child of
 * fork() does not. A log that is opened to write is rid of `tmp-poison` and of
 * `tmp-snapshot-<20 digits>-<20 digits>`, which a killed process has left.
 * 0: ready; verdict is CLEAN_END or TORN_TAIL (the tail was cut, durably, before this returns).
 * RGUARD_ESUSPECT, RGUARD_ECORRUPT, -EIO, RGUARD_EFOREIGN, RGUARD_EUNSUPPORTED, RGUARD_ELOCKED or
 * -errno: *out is untouched, no byte of any file has changed and @report says why. */
RGUARD_API int rguard_wal_open(const char *dir, const struct rguard_wal_options *options,
                               rguard_wal **out, struct rguard_wal_report *report);

/* Writes CLOSE and the clean flag when everything before succeeded, waits for what is queued (its
 * callbacks run; appends in them are refused with RGUARD_ESTATE), releases. Callbacks of queued appends get RGUARD_ECANCELED only if the log
 * is poisoned. NULL is allowed. Returns 0 or the error that made the close unclean; RGUARD_ESTATE
 * (and nothing happens) from inside a callback. */
RGUARD_API int rguard_wal_close(rguard_wal *w);

/* Called from rguard_wal_process(), rguard_wal_flush() or rguard_wal_close(), never from append.
 * @status 0: durable. -ENOSPC, -EDQUOT or -EFBIG while rguard_wal_poisoned() is 0: there is no room
 * for it, or it would go beyond RLIMIT_FSIZE (no SIGXFSZ is raised), and nothing of this append was
 * written; likewise -EMFILE, -ENFILE or -ENOMEM, from a flush that waited in vain. What was queued
 * behind it has the same status, rguard_wal_last_index() is that of the last durable record, and the log takes
 * appends as before (with the index that follows). Otherwise the log is poisoned: this and every
 * later append fails. */
typedef void (*rguard_wal_append_cb)(void *user, int status);

/* Queues @n records (indexes continue the log without a gap; at least one) as one unit. Record data
 * must stay valid until the callback (NULL: none, until a flush); the array itself is copied.
 * Callbacks run in order. Returns 0, RGUARD_EPOISONED, RGUARD_ETOOBIG, -EINVAL (gap, decreasing
 * term, type above 65535). Allocates nothing after the first few calls. */
RGUARD_API int rguard_wal_append(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                                 rguard_wal_append_cb cb, void *user);

/* Event loop integration: poll fd for reading, call process() when readable or when timeout_ms has
 * passed (-1 = never). process() submits, completes and runs callbacks and returns 0 or
 * RGUARD_EPOISONED. While descriptors or memory are lacking, what is queued stays so and is tried again
 * every 20 ms; rguard_wal_stats() tells. process() does not wait for the disk, and helpers make the next segment and remove old
 * ones; but for the sync back end, where process() itself writes, syncs and makes segments. */
RGUARD_API int rguard_wal_fd(const rguard_wal *w);
RGUARD_API int rguard_wal_timeout_ms(const rguard_wal *w);
RGUARD_API int rguard_wal_process(rguard_wal *w);

/* Blocks until everything that was queued before the call is durable and its callbacks have run. What these
 * append waits for rguard_wal_process(). 0, RGUARD_EPOISONED, or -ENOSPC and the like when an append was
 * refused meanwhile. A lack of descriptors or memory is waited out for 10 s, no longer, because it may be
 * the caller who holds them. */
RGUARD_API int rguard_wal_flush(rguard_wal *w);

/* Removes records from @from_index on. Ordered after the appends before it and before the appends
 * after it: the TRUNC batch goes through the same queue, and an append acknowledged later implies
 * it is durable. Returns at once; rguard_wal_last_index() is from_index - 1 afterwards. 0 and
 * nothing happens for the last index + 1; -EINVAL beyond it, and at or below base_index. */
RGUARD_API int rguard_wal_truncate_suffix(rguard_wal *w, uint64_t from_index);

/* Forgets records up to and including @upto_index (covered by a snapshot). Blocks like rguard_wal_flush(),
 * callbacks included, and then ~0.4 ms; durable when it returns. The files of whole segments are recycled or removed by and by, at the latest by close;
 * the rest stays on disk unseen. -EINVAL above the last index; RGUARD_EBUSY, and nothing happens, while the log waits for
 * descriptors or memory. */
RGUARD_API int rguard_wal_truncate_prefix(rguard_wal *w, uint64_t upto_index);

/* A snapshot at (@index, @term) replaces the whole log: the next append has index + 1. Ordered like
 * truncate_suffix, but blocks until RESET is durable. */
RGUARD_API int rguard_wal_reset(rguard_wal *w, uint64_t index, uint64_t term);

RGUARD_API uint64_t rguard_wal_first_index(const rguard_wal *w); /* 0 when empty */
RGUARD_API uint64_t rguard_wal_last_index(const rguard_wal *w);  /* 0 or base_index when empty */

/* Identity of a durable record without its data: fills everything but @out->data. -ENOENT. */
RGUARD_API int rguard_wal_stat(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);

/* Reads a durable record from disk (never from the page cache) into @buf and verifies its
 * checksums. Reading forward takes up to 256 KiB of what follows along, so a replay costs few
 * reads; the same record again is read again. -ENOENT, -ENOSPC when @cap is too small (out->len
 * says how much), RGUARD_ECHECKSUM, -EIO. The last two are damage since the open, which
 * rguard_wal_scrub_step() lists and rguard_wal_repair_put() mends. */
RGUARD_API int rguard_wal_read(rguard_wal *w, uint64_t index, struct rguard_wal_record *out,
                               void *buf, size_t cap);

/* ---- damaged logs ---------------------------------------------------------------------------- *
 *
 * With options.open_damaged a log with the verdict SUSPECT_TAIL, CORRUPT or UNREADABLE is opened as
 * well, unless term and vote are lost or old, or valid batches contradict each other: then the error
 * is what it is without. Intact records can be read, also those of a batch of which others are
 * damaged; damaged ones answer RGUARD_ECORRUPT. Metadata works, appends and truncations answer
 * RGUARD_ECORRUPT, and the close leaves everything as it was. Each damaged range is listed. A range
 * that holds no record of the log (its records are intact, or had become void) is repaired before
 * the open returns, unless options.read_only; any other is whole again when every record in it has
 * been put back; with no range left the log takes appends like any other. @report is about the log
 * as it was found; whether the last batch was torn as well, it does not say: the voting rule is that
 * of TORN_TAIL, or of SUSPECT_TAIL.
 *
 * With options.read_only too, what would keep a log from being written does not keep its records from
 * being read: neither lost or old metadata, or (without a node_id) another log's, nor missing files, nor
 * contradictions. Term and vote say nothing then, and records may be there that had become void. */

enum rguard_wal_fault_kind {
    RGUARD_WAL_FAULT_PAYLOAD = 1, /* identity known: index, term, crc of each record */
    RGUARD_WAL_FAULT_TABLE = 2,   /* header or record table damaged; range known from neighbours */
    RGUARD_WAL_FAULT_LOST = 3,    /* nothing but the place is known */
    RGUARD_WAL_FAULT_UNREADABLE = 4, /* EIO */
    RGUARD_WAL_FAULT_MISDIRECTED = 5 /* a valid batch in a place that is not its own */
};

struct rguard_wal_fault
{
    size_t size;
    uint32_t kind;                    /* enum rguard_wal_fault_kind */
    uint32_t verdict;                 /* SUSPECT_TAIL or CORRUPT */
    uint64_t lsn, bytes;              /* the batch it lies in */
    uint64_t first_index, last_index; /* records to put back; both 0: none. last_index alone 0: from
                                       * first_index on, nobody knows how many */
    uint64_t term;                    /* of last_index, 0 when unknown */
    char file[64];
    uint64_t offset; /* first damaged byte; damage is narrowed to 512-byte sectors */
    uint64_t damaged_bytes;
    char text[128]; /* one sentence */
};

/* Copies up to @cap faults, oldest first, into @out (may be NULL with cap 0) and says in @n how many there
 * are. Includes what rguard_wal_scrub_step() has found since. */
RGUARD_API int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap,
                                 size_t *n);

/* Identity of a record that is damaged, where it survived: term, type, len and crc are filled. -ENOENT:
 * not damaged or identity lost. */
RGUARD_API int rguard_wal_fault_record(const rguard_wal *w, uint64_t index,
                                       struct rguard_wal_record *out);

/* Puts a peer's copy of a damaged record in place. Where the identity survived only the identical (index,
 * term, type, crc) is accepted; where it is lost only what the caller vouches for: @committed is the peer's
 * commit index, and index must not lie above it; @prev_term is the peer's term of the record at index - 1,
 * and must be that of ours, as far as we know it. Journalled in the file "repair" and idempotent: a crash
 * at any point leaves either the damage or the repair, and what was put is still there after it. The
 * last record of a range makes the batch durable and re-verifies it from the device. Blocking.
 *
 * Where only the header of the batch survived, its checksums judge the range as a whole when the last
 * record is put; if they fail, all of them are asked for again. A tail of which nothing is known
 * (last_index 0) takes records in order; it is whole with the one at @committed, or when a record
 * comes that is larger than what is left of the place: that one was not here, is not taken, and
 * returns 0 (last_index says so). Give it a leader's commit index: nobody else's covers what this node may
 * have acknowledged. What is lost of a tail may also be a truncation, and the records that it made void
 * read as intact: @prev_term is how that is noticed, because a leader that has another record there has
 * it with another term.
 *
 * RGUARD_ECHECKSUM: not the record, or not the records, that stood here; RGUARD_ECORRUPT: the record
 * before it is not the peer's, so what is lost has voided records that seem intact: start this member
 * anew in an empty directory;
 * RGUARD_ETOOBIG: more than fits; RGUARD_EREFUSED: identity lost and above @committed; RGUARD_ENOTSUP: a
 * file is missing or the place unknown: likewise; -ENOENT: no damage at this index; -EINVAL: the tail
 * wants another index first; -EIO: the device does not give back what was written. */
RGUARD_API int rguard_wal_repair_put(rguard_wal *w, const struct rguard_wal_record *record,
                                     uint64_t prev_term, uint64_t committed);

/* For a log that was opened with its damage, to write: a snapshot that is durable has everything up to record @index,
 * which is of @term. The log forgets it and mends what was damaged there. 0: the log is whole now, and takes appends.
 * RGUARD_ECORRUPT: a record behind @index is missing as well; then nothing has changed, unless mending failed.
 * -EINVAL: no record at @index, or one of another term; -EROFS: it would be mended, but was opened only to be read;
 * RGUARD_ESTATE: it is not damaged. */
RGUARD_API int rguard_wal_cover(rguard_wal *w, uint64_t index, uint64_t term);

/* Writes new metadata for the log in @dir, which has lost its own and nothing else. Its term is the last record's; votes and
 * later terms are forgotten, so that the node must not go on as the member that it was. 0: the log can be opened, or could be
 * (@dry_run: nothing is written); RGUARD_ESTATE: it has its metadata; else it is damaged beyond that, and @report says how. */
RGUARD_API int rguard_wal_renew_meta(const char *dir, bool dry_run,
                                     struct rguard_wal_report *report);

/* Cuts the log in @dir behind its last intact batch before the first damage. @accept_data_loss is needed
 * when the verdict is CORRUPT (RGUARD_EREFUSED otherwise, @report says what would be lost, intact
 * records included, which an open with open_damaged can still read). A copy of
 * everything that is dropped goes into "quarantine-<lsn>" first. @dry_run changes nothing. The log must not be
 * in use. 0 also when there is nothing to cut. */
RGUARD_API int rguard_wal_drop_tail(const char *dir, bool accept_data_loss, bool dry_run,
                                    struct rguard_wal_report *report);

/* Verifies the next @max_bytes of acknowledged batches on the device and goes on from there with the next
 * call, round and round. *done is 1 when a round has just been completed. New damage is added to
 * rguard_wal_faults(), RGUARD_ECORRUPT comes back, and the log goes on as it is; a range that needs no
 * record is repaired at once, and rguard_wal_repair_put() takes the records of the others, whose
 * identity is known from memory. The caller limits the rate; damage costs the reading of a segment.
 * RGUARD_ECORRUPT at once, and *done stays 0, while a log that was opened damaged is not whole. */
RGUARD_API int rguard_wal_scrub_step(rguard_wal *w, size_t max_bytes, int *done);

/* Term and vote, one checksummed generation, two copies, durable before it returns (~0.4 ms).
 * Refuses (RGUARD_EVOTED) a second, different vote in one term, and -EINVAL a lower term. */
RGUARD_API int rguard_wal_meta_set(rguard_wal *w, uint64_t term, uint64_t vote);
RGUARD_API void rguard_wal_meta_get(const rguard_wal *w, uint64_t *term, uint64_t *vote);

/* What a member of a cluster must not forget either, kept with term and vote; all 0 in a log that nobody
 * has told. Once any of it is not, releases that know nothing of it refuse the log. */
struct rguard_wal_member
{
    size_t size;
    uint64_t cluster; /* id of the cluster that the log belongs to */
    uint64_t former;  /* of the cluster that this one was made from */
    /* Not 0: records may be missing that this member has acknowledged, and nobody has made up for them yet.
     * rguard_wal_drop_tail() sets it where that may be so. */
    uint64_t returning;
    uint64_t company;  /* not 0: the cluster has had other members */
    uint64_t proposed; /* id that the cluster may be about to get */
};
/* Durable before it returns (~0.4 ms). */
RGUARD_API int rguard_wal_member_set(rguard_wal *w, const struct rguard_wal_member *member);
RGUARD_API void rguard_wal_member_get(const rguard_wal *w, struct rguard_wal_member *member);

/* "uring", "thread" or "sync". */
RGUARD_API const char *rguard_wal_backend(const rguard_wal *w);
/* -errno: io_uring was refused, and because no back end had been asked for by name, the log runs on "thread".
 * Else 0. @w NULL: 0, or the error with which io_uring is refused to the calling thread now. */
RGUARD_API int rguard_wal_uring_error(const rguard_wal *w);

/* 0, or the error that poisoned the log. */
RGUARD_API int rguard_wal_poisoned(const rguard_wal *w);

struct rguard_wal_stats
{
    size_t size;
    uint64_t batches, records, bytes; /* durable since open; bytes include padding */
    uint64_t marks, segments;
    uint64_t in_flight_records; /* queued or being written */
    uint64_t recycled;          /* segments that were made of old ones */
    uint64_t segment_waits;     /* batches that had to wait for their segment to be made */
    uint64_t
        segment_failures; /* attempts to make or remove one, or to begin a write, that failed ... */
    int32_t segment_error; /* ... and the last one's error; 0: the last one succeeded */
    uint32_t reserved;
};
/* Gives the room of segments that are made ahead, or kept to be used again, back to the disk for some seconds. */
RGUARD_API void rguard_wal_yield(rguard_wal *w);
/* From now on an append for which the disk has no room waits, for 30 s at most, instead of being refused at once; or not any
 * more. For who is about to make room. */
RGUARD_API void rguard_wal_wait_for_room(rguard_wal *w, bool wait);

/* rguard_wal_process() begins no batch with record @index, until this is called with another one or with 0: for an
 * owner that knows more to be coming. A batch that begins earlier takes it along, and a flush writes it. */
RGUARD_API void rguard_wal_hold(rguard_wal *w, uint64_t index);
/* Bytes for which there is a place already, whatever the disk says: in the last segment, and in the next one if it is
 * ready. Records take a little more than their length, and at least 4 KiB together. */
RGUARD_API uint64_t rguard_wal_room(const rguard_wal *w);
RGUARD_API int rguard_wal_stats(const rguard_wal *w, struct rguard_wal_stats *stats);

#ifdef __cplusplus
}
#endif
#endif
