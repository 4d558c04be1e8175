/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_PREALLOC_H
#define RGUARD_WAL_LOG_SEGMENT_PREALLOC_H

/* The factory makes the next segment, the spare, before it is needed, and takes old ones back. */
#include "wal/log/segment.h"

/* Names the step that is next, or that the helper is about. */
enum wal_factory_state {
    WAL_SPARE_NONE,
    WAL_SPARE_FILE,
    WAL_SPARE_ZEROS,
    WAL_SPARE_SYNC,
    WAL_SPARE_NAME,
    WAL_SPARE_READY,
    WAL_SPARE_DISCARD, /* it is too small for the batch that waits */
};

/* Up to `running` the fields are the helper's while it runs; the others are always the owner's. */
struct wal_factory
{
    struct rguard_disk *disk;
    enum wal_factory_state state;
    struct wal_segment segment;
    struct rguard_file *file;
    uint64_t old_name; /* the sequence in the file's name; 0: segment.sequence */
    uint64_t zeroed;
    uint64_t freed, freed_end; /* sequences of files that nobody needs any more */
    uint8_t *block;            /* the header */

    bool running;
    bool recycled;
    bool closing;                /* nothing new is begun */
    bool waiting;                /* a batch is ... */
    uint64_t need;               /* ... for a segment of so many bytes */
    int error;                   /* of the last attempt that ended while it waited */
    uint64_t retry_ms;           /* not before, unless a batch waits */
    uint64_t yields_until_ms;    /* the room is somebody else's */
    uint64_t pause_until_ms;     /* no more zeros before, unless the log hurries */
    bool roomy;                  /* the disk was, when files were freed last */
    uint64_t free_from, free_to; /* handed over to freed, freed_end with the next piece of work */
};

/* A result beside 0 and errors: the spare is being made. */
#define WAL_WAIT 1

int rguard__wal_factory_open(rguard_wal *w);
/* Takes a spare that recovery has found. */
int rguard__wal_factory_adopt(rguard_wal *w, const struct wal_segment *spare);
/* Makes one while the caller waits. */
int rguard__wal_factory_make(rguard_wal *w);

/* Starts the next step, if there is one. */
void rguard__wal_factory_turn(rguard_wal *w);
/* Until there is one, or -1. */
int rguard__wal_factory_timeout_ms(const rguard_wal *w);

bool rguard__wal_factory_ready(const rguard_wal *w, uint64_t need);
/* A batch waits for a spare of @need bytes. 0: it can be taken; WAL_WAIT, or an error. */
int rguard__wal_factory_want(rguard_wal *w, uint64_t need);
void rguard__wal_factory_take(rguard_wal *w, struct wal_segment *segment, struct rguard_file **f);
/* Files first..end-1 are to be recycled or removed. The metadata says durably that they are not
 * needed, and nobody has them open. */
void rguard__wal_factory_free(rguard_wal *w, uint64_t first, uint64_t end);

/* Completes what was begun, for a clean close. */
void rguard__wal_factory_finish(rguard_wal *w);
/* Waits for the helper, and closes the spare. */
void rguard__wal_factory_stop(rguard_wal *w);

#endif
