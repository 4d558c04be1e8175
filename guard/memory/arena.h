/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ARENA_H
#define RGUARD_GUARD_ARENA_H

/* What is known about an arena. All of it lives in a control mapping, where no overrun reaches:
 *
 *     [struct rguard_arena][a stamp for each page][one for each 32 pages][a record for each page]
 *
 * A span is a run of pages that holds slots of one class. A stamp is the epoch of the last declared
 * write to a page, or of the last change to its record; audit, scrub and images go by it. Links
 * between pages are page numbers + 1, so that 0 is none. */
#include "guard/support/support.h"

#define RGUARD__ARENAS          65536u
#define RGUARD__WINDOW_ARENAS   256u
#define RGUARD__GROUP           32u
#define RGUARD__SLOT_MAX        ((size_t)16 << 20)
#define RGUARD__PACKED_CLASSES  79u
#define RGUARD__GUARDED_CLASSES 13u
#define RGUARD__BODY_MAX        ((size_t)1 << 40)

/* States of a slot; odd constants, so that a damaged byte is none of them. */
enum rguard__state {
    RGUARD__FREE = 0xf1,
    RGUARD__LIVE = 0xa7,
    RGUARD__DYING = 0xd5, /* freed in an open window */
    RGUARD__HELD = 0x93   /* in quarantine */
};

/* What stands behind a guarded slot, in the record of its span's last page. */
enum rguard__slot_guard {
    RGUARD__NO_GUARD = 0,    /* a pattern */
    RGUARD__LIGHT_GUARD = 1, /* no mapping of its own */
    RGUARD__HARD_GUARD = 2   /* PROT_NONE; next: the one that was placed after it + 1 */
};

/* One page of a body. All but `first` is kept in the record of a span's first page. */
struct rguard__page
{
    uint32_t first;  /* first page of the span + 1; 0: page not in use; of every page */
    uint32_t pages;  /* of the span, guard included */
    uint32_t next;   /* guarded: first page of the next free or held slot + 1 */
    uint32_t len;    /* guarded: object's length (the last one, while it is free) */
    uint16_t carved; /* packed: slots made so far */
    uint8_t class_;
    uint8_t state; /* guarded; of the last page: enum rguard__slot_guard */
    bool guarded;
};

/* Who allocated or freed a guarded slot, in arenas that ask (kinds sampled and quarantined). */
struct rguard__slot_trace
{
    uint32_t tid;
    uint32_t n;
    uint64_t frames[RGUARD_SLOT_FRAMES];
};
enum { RGUARD__TRACE_ALLOC = 0, RGUARD__TRACE_FREE = 1 };

struct rguard__packed_class
{
    uint8_t *next; /* where the next slot is carved */
    uint8_t *end;  /* of the span being carved */
    uint32_t page; /* first page of that span */
    uint32_t size; /* of a slot; 0 before there is any */
};

/* Pages that an audit found written, although nobody declared that. */
struct rguard__undeclared
{
    uint64_t pages;
    uint64_t first; /* address */
};

/* audit.c */
struct rguard__audit
{
    uint32_t armed_pages;           /* those below are watched by the kernel */
    uint32_t generation;            /* of the process in which they are */
    uint64_t from;                  /* a stamp from here on declares */
    bool pending;                   /* a window was open since the last scan */
    struct rguard__undeclared kept; /* for the next audit; see rguard__audit_boundary() */
    uint64_t scans, undeclared_pages;
};

/* scrub.c */
struct rguard__scrubber
{
    struct rguard__page_digest *digests; /* NULL until the first step */
    uint32_t next;                       /* page */
    uint32_t change;                     /* of the last digest */
    uint64_t rate, credit;               /* bytes a second, and bytes that are due */
    uint64_t last, pass_began;           /* times: of the last step, of this pass's first */
    uint64_t covered;                    /* every page was looked at since; 0: no pass yet */
    uint64_t bytes, passes, mismatches;
};

/* Slots in quarantine, oldest first, linked through their page records (slots_guarded.c). */
struct rguard__held
{
    uint64_t slots, bytes;
    uint32_t first, last;
};

struct rguard_arena
{
    /* One cache line for an allocation. */
    uint8_t *body, *body_end;
    uint64_t key;          /* the secret, at hand */
    uint32_t tracked;      /* readers of the stamps */
    size_t fast_bytes;     /* packed slots the quick way: in so much of the body; 0: never */
    size_t fast_len;       /* and up to this length */
    bool fast_guarded;     /* guarded slots the quick way */
    rguard_window *window; /* the open window that holds this arena, or NULL */

    /* One for the look at the magic words. */
    const uint64_t *header_word;         /* last word of the header page */
    const uint64_t *footer_word;         /* first word of the footer page */
    uint64_t header_magic, footer_magic; /* what they must be */
    struct rguard__page *pages;
    uint64_t *stamps;
    uint64_t *group_stamps; /* the newest of each group, to pass over the unchanged */
    uint32_t n_pages, used_pages;

    uint32_t off; /* enum rguard__off */
    uint32_t id;  /* place in the table + 1 */
    int slots;    /* enum rguard_slot_kind */
    char name[24];
    uint8_t *map; /* guards included */
    size_t map_bytes, control_bytes;

    /* allocs and frees apart from live_bytes: a compiler that adds to two neighbours at once makes
     * the next one wait until both are written */
    uint64_t allocs, frees, refused_frees, live_bytes, peak_bytes, samples;
    uint64_t reset_slots; /* were alive when the arena was reset */
    uint64_t epoch;       /* counts windows; never 0 */

    /* seal.c */
    ptrdiff_t alias; /* from the public view of the body to the writable one; 0: the same */
    int seal;        /* in effect, enum rguard_seal */
    int memfd, pkey;
    uint32_t unsealed; /* brackets that are open */
    uint8_t *hidden;   /* alias: the writable view, header page included */
    size_t hidden_bytes;
    bool unsealed_by_window; /* one of the open brackets is a window's */

    struct rguard__audit audit;
    struct rguard__scrubber scrub;
    uint32_t layout; /* moves on when spans are taken away: by a reset, by an older image */

    /* guard_budget.c */
    uint32_t guards, hard_guards;     /* slots that have one */
    uint32_t guard_first, guard_last; /* hard ones, oldest first: their pages + 1 */
    bool mixed;                       /* there may be packed and guarded slots */

    /* slots*.c */
    uint32_t sample_every;
    uint32_t guarded_pages;
    struct rguard__slot_trace *traces; /* two for each page, or NULL */
    size_t quarantine_cap;             /* bytes; 0: freed slots are not held */
    struct rguard__held held;
    struct rguard__packed_class packed[RGUARD__PACKED_CLASSES];
    uint8_t *packed_free[RGUARD__PACKED_CLASSES];   /* header of the first free slot */
    uint32_t guarded_free[RGUARD__GUARDED_CLASSES]; /* first page + 1 */
};

#endif
