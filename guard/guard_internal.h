/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_INTERNAL_H
#define RGUARD_GUARD_INTERNAL_H

/* What the files of guard/ share. The layers, each calling only downwards:
 *
 *     window.c    windows, landing                      trap.c   signal handler, hooks, ring; handlers.c
 *     undo.c      undo log, rguard_touch                rights.c   protection keys in handlers
 *     image.c, scrub.c, seal.c, audit.c   conduct.c
 *     arena.c     arenas                                violation.c, probe.c, rguard-doctor.c
 *     alloc.c     rguard_alloc, rguard_free
 *     owner.c     who owns an address, who allocated it
 *     slots.c     which slot; slots_packed.c, slots_guarded.c (and the quarantine), slot_guards.c
 *     map.c       guard pages, control mappings, the secret
 */
#include <raftguard/guard.h>
#include <raftguard/testing.h>
#include <setjmp.h>
#include <signal.h>
#include <string.h>

#if defined(__SANITIZE_ADDRESS__)
#define RGUARD__ASAN 1
#elif defined(__has_feature)
#if __has_feature(address_sanitizer)
#define RGUARD__ASAN 1
#endif
#if __has_feature(thread_sanitizer)
#define RGUARD__TSAN 1
#endif
#endif
#if defined(__SANITIZE_THREAD__)
#define RGUARD__TSAN 1
#endif
#ifndef RGUARD__TSAN
#define RGUARD__TSAN 0
#endif
#ifndef RGUARD__ASAN
#define RGUARD__ASAN 0
#endif

/* Under ASan everything in an arena but live objects is poisoned, so that a bad store is reported
 * before it happens. Our own looks at canaries, slack and magic words go through functions marked
 * RGUARD__RAW and through the rguard__raw_* helpers, which ASan neither instruments nor intercepts.
 */
#if RGUARD__ASAN
#include <sanitizer/asan_interface.h>
#define RGUARD__RAW              __attribute__((no_sanitize("address")))
#define rguard__poison(p, len)   __asan_poison_memory_region(p, len)
#define rguard__unpoison(p, len) __asan_unpoison_memory_region(p, len)
#else
#define RGUARD__RAW
#define rguard__poison(p, len)   ((void)(p), (void)(len))
#define rguard__unpoison(p, len) ((void)(p), (void)(len))
#endif

#pragma GCC visibility push(hidden) /* nothing below is reached through the PLT or the GOT */

/* Under valgrind the same goes for memcheck, found at run time: what is no live object is no access,
 * and while our own code looks at it, errors are not reported. */
#if defined(__has_include)
#if __has_include(<valgrind/memcheck.h>)
#define RGUARD__HAVE_VALGRIND 1
#endif
#endif
extern bool rguard__valgrind; /* running on it */
#ifdef RGUARD__HAVE_VALGRIND
void rguard__memcheck(void *p, size_t len, bool access);
void rguard__memcheck_quiet(bool quiet);
#else
#define rguard__memcheck(p, len, access) ((void)0)
#define rguard__memcheck_quiet(quiet)    ((void)0)
#endif

/* ---- map.c ----------------------------------------------------------------------------------- */

/* Bytes of a page, and their binary logarithm. Every slot call divides by it. */
#if defined(__x86_64__)
#define RGUARD__PAGE_IS_4096 1
static const size_t rguard__page = 4096;
static const unsigned rguard__page_shift = 12;
#else /* valid after rguard__base_init() */
extern size_t rguard__page;
extern unsigned rguard__page_shift;
#endif
extern bool rguard__madv_guard;     /* MADV_GUARD_INSTALL works and was not forbidden */
extern bool rguard__vm_readv;       /* backtraces may use process_vm_readv(2) */
extern uint32_t rguard__generation; /* grows in the child of a fork; never 0 */
extern const uint64_t *rguard__secret_page;

/* Page size, kernel probe, secret; once per process. 0 or -errno. */
int rguard__base_init(void);

/* True when RGUARD_FORCE, a comma-separated list, names @what. */
bool rguard__forced(const char *what);

/* Anonymous, uncommitted memory; its first byte at a multiple of @align. NULL when there is none.
 */
void *rguard__reserve(size_t bytes, size_t align, size_t lead);

/* Makes whole pages lightweight guards, which cost no mapping. False where the kernel does not. */
bool rguard__guard_light(void *p, size_t len);
/* PROT_NONE, for good: two mappings. 0 or -errno. */
int rguard__guard_hard(void *p, size_t len);

/* Makes whole pages inaccessible, or accessible and zero again. 0 or -errno. */
int rguard__guard_set(void *p, size_t len);
int rguard__guard_clear(void *p, size_t len);

/* True once any guard of the process is PROT_NONE. */
bool rguard__hard_guards(void);

/* Takes access away and gives it back; contents stay. 0 or -errno. */
int rguard__hide(void *p, size_t len);
int rguard__show(void *p, size_t len);

/* rguard__guard_set() on pages that may be hidden, and then are not any more. */
int rguard__guard_hidden(void *p, size_t len, bool is_hidden);

/* Zeroed memory between two guard pages of its own: where everything lives that no engine may
 * reach. @bytes is rounded up to pages. NULL when there is none. */
void *rguard__control_map(size_t bytes);
void rguard__control_unmap(void *p, size_t bytes);

static inline uint64_t rguard__secret(void)
{
    return *rguard__secret_page;
}

#if RGUARD__ASAN
void rguard__raw_copy(void *to, const void *from, size_t len);
void rguard__raw_fill(void *p, uint8_t byte, size_t len);
bool rguard__raw_is(const void *p, uint8_t byte, size_t len);
#else
static inline void rguard__raw_copy(void *to, const void *from, size_t len)
{
    memcpy(to, from, len);
}
static inline void rguard__raw_fill(void *p, uint8_t byte, size_t len)
{
    memset(p, byte, len);
}
/* In pieces of 16 bytes, the last of which may overlap: most calls are about 16 or 128. */
typedef uint64_t rguard__piece __attribute__((vector_size(16), aligned(1), may_alias));
static inline bool rguard__raw_is(const void *p, uint8_t byte, size_t len)
{
    const uint8_t *b = p;
    uint64_t word = byte * 0x0101010101010101u;
    rguard__piece want = {word, word}, differs = {0, 0};
    if (len < sizeof want) {
        return len == 0 || (b[0] == byte && memcmp(b, b + 1, len - 1) == 0);
    }
    for (size_t i = 0; i < len - sizeof want; i += sizeof want) {
        differs |= *(const rguard__piece *)(const void *)(b + i) ^ want;
    }
    differs |= *(const rguard__piece *)(const void *)(b + len - sizeof want) ^ want;
    return (differs[0] | differs[1]) == 0;
}
#endif

/* ---- switches of test builds ----------------------------------------------------------------- */

enum rguard__off {
    RGUARD__OFF_GUARDS = 1,
    RGUARD__OFF_MAGIC = 2,
    RGUARD__OFF_CANARY = 4,
    RGUARD__OFF_DOUBLE_FREE = 8,
    RGUARD__OFF_TRAP = 16,
    RGUARD__OFF_UNDO = 32,
    RGUARD__OFF_QUARANTINE = 64,
    RGUARD__OFF_SEAL = 128,
    RGUARD__OFF_AUDIT = 256,
    RGUARD__OFF_STACK = 512,
    RGUARD__OFF_IO = 1024,
    RGUARD__OFF_SCRUB = 2048,
    RGUARD__OFF_COMMIT = 4096
};

/* Read from the environment when an arena, a window or the trap is made, never on a hot path. */
#ifdef RGUARD_TESTING
uint32_t rguard__off_flags(void);
#define RGUARD__IS_OFF(flags, bit) (((flags) & (bit)) != 0)
#else
#define rguard__off_flags()        0u
#define RGUARD__IS_OFF(flags, bit) ((void)(flags), 0)
#endif

/* ---- arenas and slots ------------------------------------------------------------------------ */

#define RGUARD__ARENAS          256u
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

/* What the allocator knows about one page of a body. Out of line, where no overrun reaches it. A
 * span is a run of pages that holds slots of one class; all but `first` is kept in the record of
 * its first page. */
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

/* What an audit found. */
struct rguard__audit
{
    uint64_t written, undeclared; /* pages */
    uint64_t first;               /* address of the first undeclared one */
};

struct rguard_arena
{
    uint8_t *body;
    uint8_t *body_end;
    uint64_t key;     /* the secret, at hand */
    uint32_t tracked; /* readers of the stamps */
    size_t quick_bytes,
        quick_len;         /* alloc.c's quick way: of the body, of a slot; 0 when it is shut */
    bool quick_guarded;    /* the same for guarded slots */
    rguard_window *window; /* the open window this arena belongs to, or NULL */
    /* One cache line for the look at the magic words. */
    const uint64_t *header_word;         /* last word of the header page */
    const uint64_t *footer_word;         /* first word of the footer page */
    uint64_t header_magic, footer_magic; /* what they must be */
    struct rguard__page *pages;
    uint64_t *stamps; /* of each page: epoch of the last declared write, or change of its record */
    uint64_t
        *group_stamps; /* the newest of each RGUARD__GROUP pages: the unchanged are passed over */
    uint32_t n_pages, used_pages;
    uint32_t off;
    uint32_t id;
    int slots;
    char name[24];
    uint8_t *map; /* guards included */
    size_t map_bytes, control_bytes;
    /* allocs and frees apart from live_bytes: a compiler that adds to two neighbours at once makes the
     * next one wait until both are written */
    uint64_t allocs, frees, refused_frees, live_bytes, peak_bytes, samples;
    uint64_t swept_slots; /* were alive when the arena was reset */
    uint64_t epoch;       /* counts windows; never 0 */
    ptrdiff_t alias;      /* from the public view of the body to the writable one; 0: the same */
    /* seal.c */
    int seal; /* in effect, enum rguard_seal */
    int memfd, pkey;
    uint32_t unsealed; /* brackets that are open */
    uint8_t *hidden;   /* alias: the writable view, header page included */
    size_t hidden_bytes;
    /* audit.c */
    uint32_t armed_pages, audit_generation;
    uint64_t audit_from;       /* a stamp from here on declares */
    bool unaudited;            /* a window was open since the last scan */
    struct rguard__audit kept; /* for the next audit; see rguard__audit_forgive() */
    uint64_t audits, undeclared_pages;
    /* scrub.c, image.c */
    struct rguard__digest *digests; /* NULL until the first step */
    uint32_t scrub_next;            /* page */
    uint64_t scrub_rate, scrub_credit, scrub_last, scrub_pass_began, scrub_covered;
    uint64_t scrubbed, scrub_passes, scrub_mismatches;
    uint32_t layout; /* moves on when spans are taken away: by a reset, by an older image */
    /* slot_guards.c */
    uint32_t guards, hard_guards;     /* slots that have one */
    uint32_t guard_first, guard_last; /* hard ones, oldest first: their pages + 1 */
    bool mixed;                       /* there may be packed and guarded slots */
    /* slots_guarded.c */
    uint32_t sample_every;
    uint32_t guarded_pages;
    struct rguard__slot_trace *traces; /* two for each page, or NULL */
    size_t quarantine_cap;             /* bytes; 0: freed slots are not held */
    uint64_t held_slots, held_bytes;
    uint32_t held_first, held_last; /* queue through the page records; first page + 1 */
    struct rguard__packed_class packed[RGUARD__PACKED_CLASSES];
    uint8_t *packed_free[RGUARD__PACKED_CLASSES];   /* header of the first free slot */
    uint32_t guarded_free[RGUARD__GUARDED_CLASSES]; /* first page + 1 */
};

/* Which addresses are whose, for any thread and for the fault handler, lock-free. The ranges stand here
 * and not only in the arenas, because another thread may be unmapping those. */
enum rguard__view { RGUARD__PUBLIC = 0, RGUARD__HIDDEN = 1 }; /* the second one of alias arenas */
struct rguard__place
{
    uint64_t turn;       /* grows when an arena comes and when it goes: odd while there is one */
    rguard_arena *arena; /* NULL: the place is free */
    uintptr_t from[2];   /* of each view, guards included */
    size_t bytes[2];
};
struct rguard__arena_table
{
    uint32_t used; /* places that ever were: nobody looks further */
    struct rguard__place places[RGUARD__ARENAS];
};
extern struct rguard__arena_table *rguard__arena_table;

/* The arena that owns @address, or NULL. It may be used by whoever may use the address: of no other
 * arena is the memory looked at. */
rguard_arena *rguard__arena_at(uintptr_t address, enum rguard__view view);

/* In the child of a fork: takes the arenas from windows that were open, whichever thread's. */
void rguard__arenas_forked(void);

#define RGUARD__HEADER_MAGIC 0x5247484541444552u
#define RGUARD__FOOTER_MAGIC 0x5247464f4f544552u

/* The two words that touch the body. */
RGUARD__RAW static inline bool rguard__arena_fast(const rguard_arena *a)
{
    return ((*a->header_word ^ a->header_magic) | (*a->footer_word ^ a->footer_magic)) == 0;
}

/* ---- seal.c, audit.c ------------------------------------------------------------------------- */

/* Where a facility is missing a->seal says what is in effect instead: MPROTECT for ALIAS and PKEY,
 * CANARY for AUDIT. 0 or -ENOMEM. */
int rguard__seal_make(rguard_arena *a, int wanted);
int rguard__seal_first(rguard_arena *a); /* after the magic words were written */
void rguard__seal_free(rguard_arena *a);
void rguard__seal_forked(rguard_arena *a);
int rguard__seal_open(rguard_arena *a); /* one bracket; they nest. 0 or -errno */
int rguard__seal_close(rguard_arena *a);
bool rguard__seal_in_window(const rguard_arena *a); /* one of its brackets is a window's */
/* Lets this thread read @a, also when it is older than the arena's protection key. */
void rguard__seal_read(const rguard_arena *a);
/* Whole pages of the body: zero again, no guards. */
int rguard__seal_discard(rguard_arena *a, uint8_t *from, size_t bytes);

/* Read-only at the moment? */
static inline bool rguard__sealed(const rguard_arena *a)
{
    return a->unsealed == 0 && (a->seal == RGUARD_SEAL_MPROTECT || a->seal == RGUARD_SEAL_PKEY);
}

int rguard__uffd_open(void); /* a descriptor, or -errno */
int rguard__pagemap_open(void);
int rguard__audit_attach(rguard_arena *a);
int rguard__audit_open(rguard_arena *a);
/* A batch of windows begins: only what they declare explains what they write. 0 or -errno. */
int rguard__audit_begin(rguard_arena *a);
/* Ends the period: what was written in it against what was declared. */
int rguard__audit_scan(rguard_arena *a, struct rguard__audit *found);
/* A bracket of the program begins or ends: what it wrote itself was meant, what windows wrote is kept for
 * the next audit. */
int rguard__audit_forgive(rguard_arena *a);
/* Pages were given fresh contents by the kernel. */
void rguard__audit_cleared(rguard_arena *a, const uint8_t *p, size_t len);

void rguard__write_magic(rguard_arena *a);
extern const size_t rguard__image_shadow_at; /* in an rguard_image, for tests */
void rguard__scrub_free(rguard_arena *a);
uint64_t rguard__scrub_age(const rguard_arena *a);

/* One reader of the page stamps of @a more or less: audit, digests, an image. Without any, stores outside
 * windows need not be stamped; each of them begins by looking at every page. */
void rguard__tracking(rguard_arena *a, int change);

/* A slot as seen from outside. */
struct rguard__slot
{
    uint8_t *base; /* first byte of the room */
    uint8_t *end;  /* end of the room, guard page excluded */
    uint8_t *obj;
    size_t len;
    uint32_t page; /* first page of its span */
    uint8_t class_;
    uint8_t state; /* enum rguard__state */
    bool sane;     /* packed: the header passed its check; false: obj, len and state mean nothing */
};

/* The slot whose room (or guard page) contains @addr; false when none was made there. */
bool rguard__slot_find(const rguard_arena *a, uintptr_t addr, struct rguard__slot *s);

/* Is a slot out of reach, going by @records: held, or dying where there is a quarantine? */
static inline bool rguard__span_hidden(const rguard_arena *a, const struct rguard__page *records,
                                       uint32_t first)
{
    const struct rguard__page *span = &records[first];
    return span->state == RGUARD__HELD ||
           (span->state == RGUARD__DYING && a->quarantine_cap != 0 &&
            records[first + span->pages - 1].state != RGUARD__NO_GUARD);
}

/* slot_guards.c. All of an arena's from page @keep on are gone, or about to go. */
void rguard__slot_guards_init(void);
void rguard__slot_guards_drop(rguard_arena *a, uint32_t keep);
void rguard__slot_guards_forked(rguard_arena *a);
/* Of the last page of a guarded slot: is the pattern there what it was, if there is one? */
bool rguard__slot_end_whole(const rguard_arena *a, uint32_t page);
void rguard__slot_end_renew(const rguard_arena *a, uint32_t page);

/* May the contents of @page be read, going by @records (the arena's, or an image's)? Guards have none,
 * nor have slots in quarantine; where there is one, dying slots are out of reach too, and stay so after a
 * window that could not be undone. */
bool rguard__page_readable(const rguard_arena *a, const struct rguard__page *records,
                           uint32_t page);

/* Canaries and link words; @full: the whole slack pattern, not only what is next to the object. */
bool rguard__slot_intact(const rguard_arena *a, const struct rguard__slot *s, bool full);

/* Whether a store into the object at @obj went too far: its slot's canaries, and the header of the right
 * neighbour, for what jumped over them. 0, or the object whose slot is damaged. */
uintptr_t rguard__slot_damage(const rguard_arena *a, const uint8_t *obj);

/* Takes a slot for @len bytes: 0, RGUARD_EARENAFULL, or RGUARD_ECANARY with the damaged
 * free slot's address in *obj. */
int rguard__slot_take(rguard_arena *a, size_t len, void **obj);
/* LIVE to DYING (freed in an open window) and back (the window was undone). False: it could not be brought
 * back, for want of a mapping. */
bool rguard__slot_mark(rguard_arena *a, struct rguard__slot *s, uint8_t state);
/* @hold: through the quarantine, where there is one; false takes an allocation back. */
void rguard__slot_release(rguard_arena *a, struct rguard__slot *s, bool hold);

/* Remembers who allocates or frees the guarded slot at @obj; nothing to do for other slots. */
void rguard__slot_trace(const rguard_arena *a, const void *obj, int which, uintptr_t pc);
/* Copies what was remembered into a record; called by the handler too. */
void rguard__slot_history(const rguard_arena *a, size_t page, struct rguard_violation *v);

static inline void rguard__stamp_page(rguard_arena *a, size_t page)
{
    a->stamps[page] = a->group_stamps[page / RGUARD__GROUP] = a->epoch;
}

/* The first page from @page on that has a stamp of @since or later; @end when none below that has. */
static inline uint32_t rguard__next_stamped(const rguard_arena *a, uint32_t page, uint32_t end,
                                            uint64_t since)
{
    while (page < end) {
        if (a->group_stamps[page / RGUARD__GROUP] < since) {
            page = (page | (RGUARD__GROUP - 1)) + 1;
        } else if (a->stamps[page] < since) {
            page++;
        } else {
            return page;
        }
    }
    return end;
}

/* The writing of [from, to), not empty, is declared: what audit, scrub and images go by. */
static inline void rguard__stamp(rguard_arena *a, const uint8_t *from, const uint8_t *to)
{
    size_t page = (size_t)(from - a->body) >> rguard__page_shift;
    size_t last = (size_t)(to - 1 - a->body) >> rguard__page_shift;
    do {
        rguard__stamp_page(a, page);
    } while (page++ < last);
}

/* What ASan may see of a slot, in both views. */
static inline void rguard__slot_poison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__poison(p, len);
    rguard__poison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, false);
    }
}
static inline void rguard__slot_unpoison(const rguard_arena *a, uint8_t *p, size_t len)
{
    rguard__unpoison(p, len);
    rguard__unpoison(p + a->alias, len);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck(p, len, true);
    }
}

/* Verifies every slot on pages [first, last]. True when all are intact, else @bad is the first. */
bool rguard__slots_check(const rguard_arena *a, size_t first, size_t last,
                         struct rguard__slot *bad);

/* The same for the pages of [address, address + len), and @around more on either side. */
bool rguard__slots_near(const rguard_arena *a, uintptr_t address, size_t len, size_t around);

/* Counts one slot in or out; @allocs or @frees moves with it and back with an undo. */
static inline void rguard__count(rguard_arena *a, size_t len, bool in, uint64_t *counter, bool undo)
{
    *counter += undo ? (uint64_t)-1 : 1;
    uint64_t live = a->live_bytes + (in ? len : (uint64_t)0 - len);
    a->live_bytes = live;
    if (__builtin_expect(in && live > a->peak_bytes, 0)) {
        a->peak_bytes = live;
    }
}

/* Slots handed out now. */
static inline uint64_t rguard__live_slots(const rguard_arena *a)
{
    return a->allocs - a->frees - a->swept_slots;
}

/* Fills kind, class, arena, offsets of a record made outside the handler. */
void rguard__violation_init(struct rguard_violation *v, uint32_t kind, uint32_t class_,
                            const rguard_arena *a, uintptr_t address, uintptr_t pc);

/* Reports @v: ends a window that is running on this thread, and then does not return. */
void rguard__report(const struct rguard_violation *v);

/* Reports a refused operation on @a. Inside a running window it does not return. */
int rguard__refuse(const rguard_arena *a, int err, uintptr_t address, uintptr_t pc);

/* ---- windows --------------------------------------------------------------------------------- */

enum rguard__mode { RGUARD__CLOSED = 0, RGUARD__BRACKET = 1, RGUARD__RUNNING = 2 };
enum rguard__log_kind { RGUARD__LOG_BYTES = 1, RGUARD__LOG_ALLOC = 2, RGUARD__LOG_FREE = 3 };

/* How a thread computes: rounding, flushing to zero, traps. setjmp() does not keep it. */
struct rguard__float_modes
{
    uint32_t control; /* x86: MXCSR; aarch64: FPCR */
    uint16_t x87;
};

struct rguard_window
{
    uint64_t canary_low;
    jmp_buf env;
    struct rguard__float_modes modes; /* goes with env */
    volatile uint32_t mode;
    uint32_t off;
    uint64_t term, index;
    uint64_t bad_term, bad_index; /* entry of the last violation */
    uint32_t bad_count;
    uint32_t n_arenas;
    uint8_t *log; /* records grow upwards, their offsets (uint32_t) downwards from the end */
    size_t log_cap, log_used;
    uint32_t n_records, n_frees;
    bool seals, audits;              /* some arena has such a seal */
    uint32_t audit_every, unaudited; /* commits */
    uint32_t generation;             /* process it was created in */
    bool reading;                    /* arenas stay sealed, nothing may change */
    volatile bool reported;          /* ASan reported a store and went on; hit says which */
    bool broken;                     /* something was not logged: cannot be undone */
    uintptr_t broken_at, broken_pc;  /* ... the first, and who declared it */
    struct rguard_violation *out;    /* the caller's */
    struct rguard_violation hit;     /* filled by the handler or by the thread that raised */
    rguard_arena *arenas[RGUARD__ARENAS];
    uint64_t canary_high;
};

/* The arena of @w in whose body @address is, or NULL. */
static inline rguard_arena *rguard__window_arena(const rguard_window *w, uintptr_t address)
{
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard_arena *a = w->arenas[i];
        if (address >= (uintptr_t)a->body && address < (uintptr_t)a->body_end) {
            return a;
        }
    }
    return NULL;
}

/* ---- undo.c ---------------------------------------------------------------------------------- */

/* Notes that the slot of @obj was handed out, or taken back; false when the log is full, and the window
 * can then not be undone. */
bool rguard__log(rguard_window *w, uint32_t kind, const void *obj);

/* Walks the log back, up to a record that is damaged. That, or a damaged slot, marks the window broken. */
void rguard__log_undo(rguard_window *w);

/* The address of what is damaged: an object that the log names, the neighbour of one, or the log; 0 when
 * nothing is. */
uintptr_t rguard__log_damage(const rguard_window *w);

/* Freed slots can be handed out again; after rguard__log_damage() only. */
void rguard__log_keep(rguard_window *w);

/* Is every slot whole that shares a page with something in the log? */
bool rguard__log_surroundings(const rguard_window *w);

/* Was the last byte of @s declared, or the slot handed out or taken back? */
bool rguard__log_reaches_end(const rguard_window *w, const struct rguard__slot *s);

/* ---- handlers.c ------------------------------------------------------------------------------ */

/* 0, -errno, or RGUARD_ENOTSUP when another runtime keeps SIGSEGV. */
int rguard__handlers_install(void (*handler)(int, siginfo_t *, void *));
void rguard__handlers_remove(void);
bool rguard__handlers_own_segv(void (*handler)(int, siginfo_t *, void *));
void rguard__unblock_faults(void);

/* Of the program, for @sig, from before: is there a handler, can it repair a fault, is it SIG_IGN? @back: the
 * one that is called when that one calls ours. */
bool rguard__handled(int sig);
bool rguard__may_repair(int sig, bool back);
bool rguard__ignored(int sig);

/* Calls it, or sees to the default action; @sent: nothing repeats the signal by itself. */
void rguard__chain(int sig, siginfo_t *si, void *context, bool sent);
void rguard__default_action(int sig, bool sent);
/* Was it that handler that called ours? Then the one before both is next. */
bool rguard__called_back(const void *context);
void rguard__chain_back(int sig, siginfo_t *si, void *context, bool sent);
/* Calls it for @v; does the program go on? */
bool rguard__repaired(int sig, siginfo_t *si, void *context, const struct rguard_violation *v);

/* ---- watch.c --------------------------------------------------------------------------------- */

#define RGUARD__ASKED_SIGNAL 64 /* is blocked while a handler is asked, and otherwise of no use */
struct rguard__asked;
void rguard__watch_start(void);
void rguard__watch_stop(void);
/* A handler is asked for @v, and is done with it, or the process with it. False: it has taken so long that
 * the watcher has told. */
struct rguard__asked *rguard__watch_begin(const struct rguard_violation *v, uintptr_t fp);
bool rguard__watch_end(struct rguard__asked *p, uint32_t tid);

/* ---- rights.c -------------------------------------------------------------------------------- */

/* Protection keys, as far as signal handlers meet them. */
void rguard__rights_init(void);
bool rguard__rights_known(void);
/* Gives the handler that got @context the rights of the code it interrupted. */
void rguard__rights_resume(void *context);
/* That code may read, and not write, memory with @key when it goes on; false: it could already. */
bool rguard__rights_to_read(void *context, int key);

/* ---- trap.c ---------------------------------------------------------------------------------- */

struct rguard__thread
{
    rguard_window *volatile window; /* open on this thread, or NULL */
    volatile uint32_t in_library;   /* > 0: our own code is running; never left by _longjmp */
    volatile uint32_t handling;     /* in the fault handler */
    volatile uint32_t private_;     /* self-test: no hooks, no records */
    uintptr_t chained_at;           /* stack pointer while a previous handler runs */
    const void *chained_for;        /* the context that it was given */
    struct rguard_violation *asked; /* what it may repair, while chained_at says that it runs */
    uintptr_t asked_fp;             /* the frame where that was */
    struct rguard__asked *watched;  /* by watch.c, or NULL */
    uintptr_t doubt_pc, doubt_address;
    uint32_t doubt;           /* whether it does: handlers.c */
    uint8_t *alt_lo, *alt_hi; /* alternate stack */
    stack_t alt_before;       /* what the thread had before */
    uintptr_t stack_low;      /* lowest address of the thread's own stack; 0: not known */
    uintptr_t stack_high;     /* first one above it */
    uint32_t tid;             /* 0: not asked yet */
    uintptr_t foreign_pc;     /* caller that was reported last */
    bool ready;
};

/* initial-exec: the handler must not call __tls_get_addr, which may allocate. */
extern __thread struct rguard__thread rguard__thread __attribute__((tls_model("initial-exec")));

/* Its address, by way of a register: UBSan's check for NULL would otherwise look at the flags of an
 * addition that the linker turns into a lea, which sets none. */
static inline struct rguard__thread *rguard__self(void)
{
    struct rguard__thread *t = &rguard__thread;
    __asm__("" : "+r"(t));
    return t;
}

/* What no abort takes back may not be done now: to an arena that some window holds, nor to any other by a
 * thread that is in one. */
static inline bool rguard__in_window(const rguard_arena *a)
{
    return a->window != NULL || rguard__thread.window != NULL;
}

static inline void rguard__enter(void)
{
    rguard__thread.in_library++;
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(true);
    }
}

static inline void rguard__leave(void)
{
    if (__builtin_expect(rguard__valgrind, 0)) {
        rguard__memcheck_quiet(false);
    }
    __atomic_signal_fence(__ATOMIC_SEQ_CST);
    rguard__thread.in_library--;
}

extern bool rguard__trap_installed;

/* True when the program runs with keep_signals. */
bool rguard__trap_declined(void);

/* Before a thread's first window: an alternate signal stack, and no fault's signal is blocked. 0 or
 * -errno. */
int rguard__thread_init(void);

/* True when SIGSEGV can be made ours (ASan's handle_segv=2 silently refuses). */
bool rguard__owns_segv(void);

/* Return addresses along the frame pointers from @fp, @pc first unless it is 0; how many. @sp is the
 * stack pointer that went with @fp; 0: read nothing without asking the kernel. */
uint32_t rguard__backtrace(uint64_t *frames, uint32_t cap, uintptr_t pc, uintptr_t fp,
                           uintptr_t sp);
/* The same from the caller's caller on, starting with the frame that returns to @pc. */
uint32_t rguard__backtrace_own(uint64_t *frames, uint32_t cap, uintptr_t pc);

/* Trace and hooks: at once. */
void rguard__detected(const struct rguard_violation *v);
/* The ring: when the class is final. */
void rguard__record(const struct rguard_violation *v);
/* Both, and the crash file: the process is about to end. @fp: of the frame that @v->pc is in. */
void rguard__fatal(struct rguard_violation *v, int signo, uintptr_t fp);
/* The same, and the end of the process. */
__attribute__((noreturn)) void rguard__die(struct rguard_violation *v);

/* The crash file: one of these. */
#define RGUARD__CRASH_MAGIC   0x3148534152434752u /* "RGCRASH1" */
#define RGUARD__CRASH_VERSION 3u
struct rguard__crash
{
    uint64_t magic;
    uint32_t version; /* 2 */
    uint32_t size;
    struct rguard_violation v;
    uint32_t crc; /* CRC32C of everything before it */
    uint32_t reserved;
};

#define RGUARD__RING 64u
struct rguard__ring_cell
{
    uint64_t seq; /* 1 + number of the record; 0 while it is being written */
    struct rguard_violation v;
};
struct rguard__ring
{
    uint64_t head, tail, lost;
    struct rguard__ring_cell cells[RGUARD__RING];
};
extern struct rguard__ring rguard__ring;

#pragma GCC visibility pop

#endif
