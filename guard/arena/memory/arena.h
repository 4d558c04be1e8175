/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ARENA_H
#define RGUARD_GUARD_ARENA_H

/* The metadata of an arena. All of it lives in a control mapping, where no overrun reaches:
 *
 *     [struct rguard_arena][a stamp for each page][one for each 32 pages][a record for each page]
 *     [a bit for each page, set if it is released][the queue of slots that a mitigation holds]
 *
 * The body is the part of an arena that holds slots. A span is a run of its pages with slots of one
 * size class. The epoch is the arena's logical clock, and a page's stamp is the epoch of its last
 * declared write, or of the last change to its record. The audit, the scrub and images use stamps
 * to find changed pages. Links between pages are page numbers + 1, so that 0 means none. */
#include "guard/mitigation/padding.h"
#include "guard/support/support.h"
#include "guard/violation/diagnosis.h"

/* A process has at most this many arenas, and a window covers at most RGUARD__WINDOW_ARENAS. */
#define RGUARD__ARENAS        65536u
#define RGUARD__WINDOW_ARENAS 256u
/* This many pages share one entry of group_stamps[], which says when any of them last changed. */
#define RGUARD__GROUP 32u
/* No object is longer than this. */
#define RGUARD__SLOT_MAX ((size_t)16 << 20)
/* These are the numbers of size classes for packed and for guarded slots. */
#define RGUARD__PACKED_CLASSES  79u
#define RGUARD__GUARDED_CLASSES 13u
#define RGUARD__BODY_MAX        ((size_t)1 << 40)

/* These are the states of a slot. The values are irregular bit patterns, so that a damaged byte is
 * unlikely to be one of them. */
enum rguard__state {
    RGUARD__FREE = 0xf1,
    RGUARD__LIVE = 0xa7,
    /* The slot was freed in an open window, so a rollback of that window may still bring it
     * back. */
    RGUARD__DYING = 0xd5,
    /* The slot was freed, and is in quarantine. */
    RGUARD__HELD = 0x93
};

/* These values say what the last page of a guarded slot is. That page's record holds one in
 * `state`. */
enum rguard__slot_guard {
    /* The last page is accessible, and a fill pattern stands in for the guard. */
    RGUARD__NO_GUARD = 0,
    /* The last page is a lightweight guard (MADV_GUARD_INSTALL), which needs no mapping of its
     * own. */
    RGUARD__LIGHT_GUARD = 1,
    /* The last page is a "hard" guard, a PROT_NONE page. Its record's `next` links to the arena's
     * next newer one, and `prev` to the next older one. */
    RGUARD__HARD_GUARD = 2
};

/* A page record describes one page of an arena's body. Pages are handed out in spans, runs of pages
 * with slots of one size class. Every page in use has `first`. The other fields describe the span,
 * and are kept in the record of its first page. A page that was given back to the system is
 * "released", and is a span of its own without slots. */
struct rguard__page
{
    /* This is 1 + the number of the first page of the span that this page belongs to, or 0 if this
     * page is not in use. */
    uint32_t first;
    /* This is the length of the span in pages, including a guard page. */
    uint32_t pages;
    /* For a free or quarantined guarded slot, this is 1 + the number of the first page of the next
     * slot in its list, or 0 at the end. Partial spans (reclaim.c) are linked in the same way. */
    uint32_t next;
    union
    {
        /* For a guarded slot, this is the length of its object; while it is free, of its last
         * object. */
        uint32_t len;
        /* For a partial span or a hard guard, this links to the one before it in its list. */
        uint32_t prev;
    };
    union
    {
        /* For a packed span, this counts the slots that were cut from it so far. */
        uint16_t carved;
        /* For a guarded slot, these are the flags of its mitigation (padding.h). */
        uint8_t flags;
    };
    union
    {
        /* For a packed span, this counts the free slots that are in no free list. */
        uint16_t unlisted;
        /* For a hard guard, this is the fork generation that put it into the queue. */
        uint16_t generation;
    };
    uint8_t class_;
    /* For a guarded slot, this is an enum rguard__state in the record of the first page, and an
     * enum rguard__slot_guard in that of the last. */
    uint8_t state;
    /* True if the span is one guarded slot, false if it holds packed slots. */
    bool guarded;
    /* True if the page was given back to the system, and may become part of any new span. */
    bool released;
};

/* This is the thread and the backtrace that allocated or freed a guarded slot. Only sampled and
 * quarantined arenas keep them. */
struct rguard__slot_trace
{
    uint32_t tid;
    uint32_t n;
    uint64_t frames[RGUARD_SLOT_FRAMES];
};
enum { RGUARD__TRACE_ALLOC = 0, RGUARD__TRACE_FREE = 1 };

/* This is the allocator's state for one size class of packed slots. */
struct rguard__packed_class
{
    /* The next new slot is cut from this address. */
    uint8_t *next;
    /* This is the exclusive end of the run of pages that slots are being cut from. */
    uint8_t *end;
    /* This is the number of the first page of the run of pages that slots are being cut from. */
    uint32_t page;
    /* This is the size of a slot in bytes, or 0 before the class has a span. */
    uint32_t size;
    /* This is 1 + the number of the first page of the first partial span, or 0 if there is none. */
    uint32_t partial;
};

/* This is an arena's state for giving memory back (reclaim.c). Images save and restore it. */
struct rguard__reclaim
{
    uint32_t released_pages;
    /* This is the weight (rguard__slot_weight()) of the slots that an open window has freed. */
    uint64_t dying;
    /* This is the lowest value of rguard__idle_bytes() since the free lists were last drained. */
    int64_t least_idle;
    /* The arena had counted this many frees when it was last reset. */
    uint64_t earlier_frees;
};

/* A search hint says that no run of `pages` released pages begins before the page `from`. */
struct rguard__search_hint
{
    uint32_t pages, from;
};
#define RGUARD__SEARCH_HINTS 61u

/* This is the result of an audit: the number of pages that were written without rguard_touch(). */
struct rguard__undeclared
{
    uint64_t pages;
    /* This is the address of the first such page. */
    uint64_t first;
};

/* This is an arena's state for the audit of undeclared writes (audit.c). */
struct rguard__audit
{
    /* The kernel tracks writes to the pages below this number. */
    uint32_t armed_pages;
    /* This is the fork generation (rguard__generation) of the process in which write tracking was
     * set up. */
    uint32_t generation;
    /* The current audit period began at this value of the arena's logical clock (`epoch`). A write
     * to a page counts as declared if the page's entry in stamps[] is at least this. */
    uint64_t from;
    /* True if a window was opened since the kernel was last asked which pages were written. */
    bool pending;
    /* rguard__audit_boundary() found these undeclared pages, and the next audit reports them. */
    struct rguard__undeclared unreported;
    uint64_t scans, undeclared_pages;
};

/* This is an arena's state for the background scrub (scrub.c). */
struct rguard__scrubber
{
    /* This array has a checksum for each page. It is NULL until the first scrub step. */
    struct rguard__page_checksum *checksums;
    /* The next scrub step starts at this page. */
    uint32_t next;
    /* This is the xor of the old and the new checksum of the page that was scrubbed last. */
    uint32_t crc_change;
    /* The scrub may read `rate` bytes a second, and has `credit` bytes of that allowance left. */
    uint64_t rate, credit;
    /* These are the times of the last step and of the start of the current pass over all pages, in
     * ns on CLOCK_MONOTONIC. */
    uint64_t last, pass_began;
    /* Every page has been scrubbed since this time, in ns on CLOCK_MONOTONIC. It is 0 before the
     * first full pass. */
    uint64_t complete_since;
    uint64_t bytes, passes, mismatches;
};

/* The quarantine is a queue of freed slots, oldest first, linked through their page records
 * (slots_guarded.c). */
struct rguard__held
{
    uint64_t slots, bytes;
    uint32_t first, last;
};

/* The queue of slots that a mitigation holds has this many places. Only a window that is still open
 * takes it beyond RGUARD__HOLD_BLOCKS. */
#define RGUARD__HOLD_QUEUE (2 * RGUARD__HOLD_BLOCKS)

/* This is the object of a slot that a mitigation holds, and the checksum that it last had. */
struct rguard__held_slot
{
    uint8_t *obj;
    uint32_t crc;
};

/* This is an arena's state for slots with a mitigation (slots_mitigated.c). Images save and restore
 * it. */
struct rguard__mitigated
{
    /* The slots that the engine has not freed have this many bytes of padding, which has made them
     * larger by `growth` bytes. */
    uint64_t padding, growth;
    /* The objects of the held slots have held_len bytes, and the slots take held_bytes. */
    uint64_t held_len, held_bytes;
    /* The held slots are those from `head` up to `tail` in the queue, modulo its size. Those before
     * `checked` have been searched for writes once, and `turn` picks the next to be searched
     * again. */
    uint64_t head, tail, checked, turn;
};

struct rguard_arena
{
    /* The fields from here to `window` share the one cache line that an allocation needs. */
    uint8_t *body, *body_end;
    /* This is a copy of the process's random secret, from which canaries derive, kept here to save
     * a load. */
    uint64_t key;
    /* This counts the features that need stamps[] to say which pages have changed: the audit, the
     * scrub and each image. */
    uint32_t tracked;
    /* rguard_free() may take its fast path for packed slots in the first this many bytes of the
     * body. 0 disables it. */
    size_t fast_bytes;
    /* rguard_alloc() may take its fast path for packed slots up to this length. 0 disables it. */
    size_t fast_len;
    /* True if guarded slots may be allocated and freed on the fast path. */
    bool fast_guarded;
    /* True once the arena has been given a mitigation. The fast paths stay disabled then. */
    bool mitigates;
    /* This is the open window that holds the arena, or NULL. */
    rguard_window *window;

    /* These point to the two magic words that touch the body: the last of the header page and the
     * first of the footer page. They start the cache line that the fast check needs. */
    const uint64_t *header_word;
    const uint64_t *footer_word;
    /* These are the values that the two magic words must have. */
    uint64_t header_magic, footer_magic;
    struct rguard__page *pages;
    uint64_t *stamps;
    /* Each entry is the highest of RGUARD__GROUP consecutive stamps[], which say when each page
     * last changed, so that scans can skip unchanged groups of pages. */
    uint64_t *group_stamps;
    uint32_t n_pages, used_pages;
    /* A core dump has this many bytes of the body. The rest has never been used. */
    size_t dumped_bytes;

    /* These enum rguard__off bits name the detectors that a test has turned off. */
    uint32_t off;
    /* The id is the arena's index in the arena table + 1. */
    uint32_t id;
    /* This is the layout of the slots (enum rguard_slot_kind). */
    int slots;
    char name[24];
    /* This is the start of the arena's whole mapping, including its outer guards. */
    uint8_t *map;
    size_t map_bytes, control_bytes;

    /* Keep allocs and frees away from live_bytes. A compiler may update two adjacent counters with
     * one wide operation, which then stalls until earlier stores to both have completed. */
    uint64_t allocs, frees, refused_frees, live_bytes, peak_bytes, samples;
    /* This counts the slots that rguard_arena_reset() has dropped while they were live. */
    uint64_t reset_slots;
    /* The epoch is a logical clock that is never 0, and stamps[] has its value at each page's last
     * change. Windows, audits, scrubs and images advance it. */
    uint64_t epoch;

    /* Adding this to an address of the body gives the same byte in the writable view. It is 0
     * unless the seal is ALIAS. The fields from here to unsealed_by_window belong to seal.c. */
    ptrdiff_t alias;
    /* This is the enum rguard_seal that is in effect, after any fallback. */
    int seal;
    int memfd, pkey;
    /* This counts the calls of rguard__seal_open() that rguard__seal_close() has not matched yet.
     * The arena is sealed against writes while it is 0. */
    uint32_t unsealed;
    /* For an ALIAS seal, this is the writable view, starting with the header page. */
    uint8_t *hidden;
    size_t hidden_bytes;
    /* True if one of the calls counted in `unsealed` was made for a window, and not by the
     * program. */
    bool unsealed_by_window;

    struct rguard__audit audit;
    struct rguard__scrubber scrub;
    /* This version number changes whenever used_pages falls, by a reset or by the restore of an
     * image. */
    uint32_t layout;

    /* These count the slots that have a guard page, and those whose guard is PROT_NONE. */
    uint32_t guards, hard_guards;
    /* These are the head and the tail of the queue of PROT_NONE guard pages, oldest first. Each is
     * a page number + 1, or 0 if the queue is empty. */
    uint32_t guard_first, guard_last;
    /* True if the arena may contain both packed and guarded slots. */
    bool mixed;

    /* In a sampled arena, one allocation in this many gets a guarded slot. */
    uint32_t sample_every;
    uint32_t guarded_pages;
    /* This array has an allocation trace and a free trace for each page, or is NULL. */
    struct rguard__slot_trace *traces;
    /* The quarantine holds at most this many bytes. It is 0 in arenas without a quarantine. */
    size_t quarantine_cap;
    struct rguard__held held;
    struct rguard__packed_class packed[RGUARD__PACKED_CLASSES];
    /* For each size class, this points to the header of the first free packed slot. */
    uint8_t *packed_free[RGUARD__PACKED_CLASSES];
    /* For each size class, this is 1 + the number of the first page of the first free guarded slot,
     * or 0 if none is free. */
    uint32_t guarded_free[RGUARD__GUARDED_CLASSES];

    struct rguard__reclaim reclaim;
    /* Each entry has the `released` flags of RGUARD__GROUP page records. These bits and the hints
     * only speed up the search for a span, and never change its result. */
    uint32_t *released_bits;
    struct rguard__search_hint hints[RGUARD__SEARCH_HINTS];
    /* True if a page has gone back to the system since the last search for free pages, so that the
     * remembered starting points of that search (`hints`) may skip it. */
    bool hints_stale;
    /* True once any page has been released, so that an old slot's address may now be in no slot. */
    bool has_released;

    struct rguard__rules rules;
    /* `crowded` is set when an allocation is refused that might have fitted without the padding of
     * other slots. The arena's user clears it. With `unpadded` set, new slots get no padding. */
    bool crowded, unpadded;
    /* This many slots have needed padding and got none, for lack of room. */
    uint64_t over_budget;
    /* This is rguard__blank_tolerated() once the arena has a mitigation, and else NULL. The audit lies below the slot allocator, and calls it through here. */
    bool (*excuses)(const rguard_arena *a, const uint8_t *at, size_t len, uint8_t *copy);
    struct rguard__mitigated mitigated;
    /* The mitigations were seen to absorb this many errors, by enum rguard__error. */
    uint64_t hits[RGUARD__ERRORS];
    /* This array ends the control mapping, and takes no memory until a slot is held. */
    struct rguard__held_slot *hold_queue;
};

#endif
