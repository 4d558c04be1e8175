/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the queue of the blocks that are held, and counts the errors that mitigations have met. What a
 * write to a held block means depends on why it was freed (enum release).
 *
 * Invariant: the queue and the counters change only under rguard__mitigations_lock. */
#include "guard/heap/hold.h"

#include "guard/heap/heap.h"
#include "guard/heap/room.h"

/* After each apply, this many of the blocks that were held before it are searched for writes. */
#define NEWEST 2u
#define QUEUE  (RGUARD__HOLD_BLOCKS + 1)
/* For this many of the last lost writes, it is remembered in which block they were. */
#define LOSSES 32u
/* The blocks that have last outgrown their room are searched before and after each apply, so that a lost write has a known
 * command. Each apply pays for that, so they are at most so many, with so many bytes together. */
#define CLOSE_BLOCKS 32u
#define CLOSE_BYTES  ((size_t)128 << 10)
/* An apply is known by the position of the first block that it has had held. This stands for none. */
#define NO_APPLY UINT64_MAX

enum release {
    /* The program has freed the block. A write is absorbed. */
    FREED,
    /* realloc() has moved it, as it must on every member. A write is lost, and counted as such. */
    OUTGROWN,
    /* realloc() has moved it for lack of room. A write may have been right before a restart, or on another member.
     * So it is reported as if the block were not held, which brings the room. */
    MOVED
};

static pthread_mutex_t *const lock = &rguard__mitigations_lock;
static uint64_t hits[RGUARD__ERRORS], n_lost;
/* The lost write number n is losses[n % LOSSES]. Any thread may find the write, and its block may leave the queue before
 * the apply ends. */
static struct loss
{
    uint64_t position; /* Its block had this place in the queue. */
    uint64_t mover;    /* This apply had moved the block. */
    bool is_close;     /* The block was searched around each apply. */
} losses[LOSSES];
/* These are the positions of those blocks, from `head` up to `tail`, modulo CLOSE_BLOCKS. */
static struct
{
    uint64_t head, tail, each[CLOSE_BLOCKS];
} close_blocks;
/* This stack allocated the block whose padding was last found written to. */
static uint64_t last_hit[RGUARD_SLOT_FRAMES];

/* The held blocks are those from `head` up to `tail`, modulo QUEUE. Those before `checked` have been
 * searched for writes once. `turn` is the next one to be searched again, once `credit` covers its bytes. */
static struct
{
    uint64_t head, tail, checked, turn;
    size_t bytes, credit;
    struct held_block
    {
        uint8_t *start;
        /* This is the checksum of the first `watched` bytes that the program was given. */
        uint64_t sum;
        size_t watched;
        uint64_t apply; /* This apply has had the block held. */
        enum release release;
        bool is_close;
    } each[QUEUE];
} held;
/* This is the position of the first block that this thread's running apply has had held, if any. */
static RGUARD__PER_THREAD uint64_t first_of_apply = NO_APPLY;
/* When that apply began, so many writes had been lost, and the queue ended here. */
static RGUARD__PER_THREAD uint64_t lost_before_apply, tail_before_apply;
/* True if this thread's last review has found a lost write of its own apply. */
static RGUARD__PER_THREAD bool has_lost_write;

void rguard__heap_hits(uint64_t out[RGUARD__ERRORS])
{
    rguard__heap_lock(lock);
    rguard__libc_move(out, hits, sizeof hits, SIZE_MAX);
    rguard__heap_unlock(lock);
    out[RGUARD__OVERRUN] += rguard__heap_grown(0);
}

uint64_t rguard__heap_lost_writes(void)
{
    return RGUARD__LOAD(n_lost);
}

/* Without a mitigation no apply is reviewed, so the flag would be that of an earlier one. */
bool rguard__heap_has_lost_write(void)
{
    return RGUARD__LOAD(rguard__heap_mitigates) && has_lost_write;
}

uint32_t rguard__heap_last_hit(uint64_t frames[RGUARD_SLOT_FRAMES])
{
    uint32_t n = 0;
    rguard__heap_lock(lock);
    for (; n < RGUARD_SLOT_FRAMES && last_hit[n] != 0; n++) {
        frames[n] = last_hit[n];
    }
    rguard__heap_unlock(lock);
    return n;
}

/* ---- counting hits; the caller holds the lock ------------------------------------------------ */

static bool is_zero(const uint8_t *p, size_t len)
{
    return len == 0 || rguard__raw_is(p, 0, len);
}

void rguard__count_padding(struct rguard__heap_block *b)
{
    const size_t behind = rguard__padding_behind(b->flags);
    if (rguard__has_trap(b)) {
        rguard__trap_lift(b->span);
    }
    if ((b->flags & RGUARD__IS_COUNTED) != 0) {
        return;
    }
    const bool under = !is_zero(b->start, rguard__padding_before(b->flags));
    const bool over = !is_zero(b->start + b->len - behind, behind);
    hits[RGUARD__UNDERRUN] += under;
    hits[RGUARD__OVERRUN] += over;
    if (over && rguard__has_trap(b)) {
        rguard__trap_written(b->span);
    }
    if (under || over) {
        rguard__deep_hit(b->start, over ? RGUARD__OVERRUN : RGUARD__UNDERRUN);
        rguard__site_stack(*b->tag >> RGUARD__TAG_SITE_SHIFT, last_hit);
        for (uint32_t i = 0; i < RGUARD_SLOT_FRAMES; i++) {
            last_hit[i] = (b->span != NULL ? b->span->allocated[i] : last_hit[i]) & RGUARD__ADDRESS;
        }
        rguard__mitigated_mark(b, RGUARD__IS_COUNTED);
    }
}

static uint64_t checksum(const struct rguard__heap_block *b, size_t len)
{
    return rguard__checksum(b->start + rguard__padding_before(b->flags),
                            (len + RGUARD__ALIGN - 1) & ~(size_t)(RGUARD__ALIGN - 1));
}

static struct rguard__heap_block block_at(uint64_t position)
{
    struct rguard__heap_block b;
    const bool found = rguard__mitigated_at(held.each[position % QUEUE].start, &b);
    RGUARD_ASSERT(found && (b.flags & RGUARD__IS_HELD) != 0);
    return b;
}

/* Acts on a write to the block at @position of the queue since the last look, if it is still held. A report drops
 * the lock, so the queue may have changed afterwards. */
static void inspect(uint64_t position)
{
    if (position < held.head) {
        return;
    }
    struct held_block *h = &held.each[position % QUEUE];
    const struct rguard__heap_block b = block_at(position);
    const uint64_t before = h->sum;
    h->sum = checksum(&b, h->watched);
    if (h->sum == before) {
        return;
    }
    if (h->release == MOVED) {
        rguard__heap_unlock(lock);
        rguard__heap_written_after_move(b.start);
        rguard__heap_lock(lock);
        return;
    }
    if (h->release == OUTGROWN) {
        losses[n_lost % LOSSES] = (struct loss){position, h->apply, h->is_close};
    }
    __atomic_add_fetch(h->release == FREED ? &hits[RGUARD__USE_AFTER_FREE] : &n_lost, 1,
                       __ATOMIC_RELEASE);
    rguard__deep_hit(b.start, RGUARD__USE_AFTER_FREE);
}

/* Inspects the blocks that are newly held, and a few KiB of the others. */
static void inspect_some(void)
{
    const uint64_t checked = held.checked;
    for (uint64_t i = checked > held.head + NEWEST ? checked - NEWEST : held.head; i < held.tail;
         i++) {
        if (i >= checked || held.each[i % QUEUE].watched <= RGUARD__HOLD_WATCHED) {
            inspect(i);
        }
    }
    held.checked = held.tail;
    held.turn = held.turn >= held.head && held.turn < held.tail ? held.turn : held.head;
    if (held.turn < held.tail &&
        (held.credit += RGUARD__HOLD_WATCHED) >= held.each[held.turn % QUEUE].watched) {
        held.credit = 0;
        inspect(held.turn++);
    }
}

/* A write to such a block is never reported, so the lock is kept. */
static void inspect_close_blocks(void)
{
    for (uint64_t i = close_blocks.head; i < close_blocks.tail; i++) {
        inspect(close_blocks.each[i % CLOSE_BLOCKS]);
    }
}

/* Tells whether a write is known to have been lost during this thread's @apply. */
static bool has_lost_during(uint64_t apply)
{
    for (uint64_t n = n_lost - rguard__min(n_lost, LOSSES); n < n_lost; n++) {
        const struct loss *l = &losses[n % LOSSES];
        const bool has_moved_it = apply != NO_APPLY && l->mover == apply;
        const bool was_unchanged_before =
            l->is_close && l->position < tail_before_apply && n >= lost_before_apply;
        if (has_moved_it || was_unchanged_before) {
            return true;
        }
    }
    return false;
}

/* ---- the checks ------------------------------------------------------------------------------ */

void rguard__hold_preview(void)
{
    if (RGUARD__LOAD(close_blocks.tail) == 0) {
        return;
    }
    rguard__heap_lock(lock);
    inspect_close_blocks();
    lost_before_apply = n_lost;
    tail_before_apply = held.tail;
    rguard__heap_unlock(lock);
}

void rguard__hold_review(const struct rguard__heap_slot *noted, size_t n)
{
    struct rguard__heap_block b;
    rguard__heap_lock(lock);
    for (size_t i = 0; i < n; i++) {
        if (rguard__mitigated_at(noted[i].start, &b)) {
            rguard__count_padding(&b);
        }
    }
    /* Another thread's review may have searched this apply's blocks before it wrote to them. */
    const uint64_t apply = first_of_apply;
    held.checked = rguard__min(held.checked, apply);
    first_of_apply = NO_APPLY;
    inspect_some();
    inspect_close_blocks();
    has_lost_write = has_lost_during(apply);
    tail_before_apply = 0;
    rguard__heap_unlock(lock);
}

void rguard__hold_sweep(void (*between)(void))
{
    rguard__heap_lock(lock);
    for (uint64_t i = held.head, end = held.tail; i < end; i++) {
        if (held.each[i % QUEUE].release != FREED) {
            inspect(i);
            rguard__heap_unlock(lock);
            between();
            rguard__heap_lock(lock);
        }
    }
    rguard__heap_unlock(lock);
}

/* ---- the queue; the caller holds the lock ---------------------------------------------------- */

bool rguard__hold_evict(size_t bytes, struct rguard__heap_block *b, uintptr_t *family)
{
    while (held.tail - held.head == RGUARD__HOLD_BLOCKS ||
           (held.tail != held.head && held.bytes + bytes > RGUARD__HOLD_BYTES)) {
        const uint64_t oldest = held.head;
        inspect(oldest);
        if (held.head == oldest) {
            *b = block_at(held.head++);
            *family = held.each[oldest % QUEUE].release == FREED ? b->caller & RGUARD__FAMILY
                                                                 : RGUARD__BY_MOVE;
            held.bytes -= b->len;
            return true;
        }
    }
    return false;
}

/* Has the block at @position searched around each apply, in place of older ones. */
static void watch_closely(uint64_t position)
{
    size_t bytes = held.each[position % QUEUE].watched;
    uint64_t first = close_blocks.tail;
    for (; first > close_blocks.head && close_blocks.tail - first + 1 < CLOSE_BLOCKS; first--) {
        const uint64_t older = close_blocks.each[(first - 1) % CLOSE_BLOCKS];
        if (older < held.head || (bytes += held.each[older % QUEUE].watched) > CLOSE_BYTES) {
            break;
        }
    }
    for (; close_blocks.head < first; close_blocks.head++) {
        const uint64_t dropped = close_blocks.each[close_blocks.head % CLOSE_BLOCKS];
        inspect(dropped); /* The running apply may have written to it. */
        if (dropped >= held.head) {
            held.each[dropped % QUEUE].is_close = false;
        }
    }
    held.each[position % QUEUE].is_close = true;
    close_blocks.each[close_blocks.tail % CLOSE_BLOCKS] = position;
    RGUARD__STORE(close_blocks.tail, close_blocks.tail + 1);
}

/* Unless a replica can give room, a move counts as a free. */
void rguard__hold(struct rguard__heap_block *b, size_t moved_len)
{
    if ((b->flags & RGUARD__IS_HELD) != 0) {
        hits[RGUARD__DOUBLE_FREE]++;
        rguard__deep_hit(b->start, RGUARD__DOUBLE_FREE);
        return;
    }
    const size_t len = rguard__given_len(b);
    const enum release release = moved_len == 0 || !RGUARD__LOAD(rguard__heap_settings.gives_room)
                                     ? FREED
                                 : rguard__outgrows_room(len, moved_len) ? OUTGROWN
                                                                         : MOVED;
    const size_t watched = release == FREED ? rguard__min(len, RGUARD__HOLD_WATCHED) : len;
    rguard__mitigated_mark(b, RGUARD__IS_COUNTED | RGUARD__IS_HELD);
    const bool is_in_apply = rguard__cache != NULL && rguard__cache->applying;
    if (is_in_apply) {
        first_of_apply = rguard__min(first_of_apply, held.tail);
    }
    held.each[held.tail++ % QUEUE] = (struct held_block){
        b->start, checksum(b, watched), watched, is_in_apply ? first_of_apply : NO_APPLY, release,
        false};
    if (release == OUTGROWN && watched <= CLOSE_BYTES) {
        watch_closely(held.tail - 1);
    }
    held.bytes += b->len;
    rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = b->start});
}
