/* SPDX-License-Identifier: Apache-2.0 */
/* A lock-free ring buffer of the process's last 64 violations. Writers may be signal handlers, and
 * never wait. A reader that was lapped counts what it lost and continues with the oldest one left.
 *
 * Invariants: a cell has one writer at a time. Cell n % 64 holds violation n completely if and only
 * if its seq is SEQ(n), before and after it was copied. */
#include "guard/violation/violation.h"

#define CELLS 64u

#define SEQ(n) (((n) + 1) << 2)
/* A writer is copying into the cell. */
#define WRITING 1u
/* The violation is lost, because a writer of an earlier lap was still copying into the cell. */
#define DROPPED 2u

struct cell
{
    /* This is SEQ() of the newest violation that has claimed the cell, with the two flags. */
    uint64_t seq;
    /* These hold the violation. A reader may copy them while they are written, so each is atomic. */
    uint64_t words[sizeof(struct rguard_violation) / 8];
};
static_assert(sizeof(struct rguard_violation) % 8 == 0, "a violation is copied in words");

static struct
{
    uint64_t head, tail, lost;
    struct cell cells[CELLS];
} ring;

static void write_cell(struct cell *cell, const struct rguard_violation *v)
{
    for (size_t i = 0; i < sizeof *v / 8; i++) {
        uint64_t word;
        memcpy(&word, (const char *)v + 8 * i, 8);
        __atomic_store_n(&cell->words[i], word, __ATOMIC_RELAXED);
    }
}

static void read_cell(const struct cell *cell, struct rguard_violation *v)
{
    for (size_t i = 0; i < sizeof *v / 8; i++) {
        const uint64_t word = __atomic_load_n(&cell->words[i], __ATOMIC_RELAXED);
        memcpy((char *)v + 8 * i, &word, 8);
    }
}

void rguard__record(const struct rguard_violation *v)
{
    if (rguard__thread.in_selftest) {
        return;
    }
    uint64_t n = __atomic_fetch_add(&ring.head, 1, __ATOMIC_RELAXED);
    struct cell *cell = &ring.cells[n % CELLS];
    uint64_t was = __atomic_load_n(&cell->seq, __ATOMIC_RELAXED);
    do {
        if (was > SEQ(n)) {
            return; /* This writer was lapped, and the reader counts the loss. */
        }
    } while (!__atomic_compare_exchange_n(&cell->seq, &was,
                                          SEQ(n) | WRITING | ((was & WRITING) != 0 ? DROPPED : 0),
                                          false, __ATOMIC_ACQUIRE, __ATOMIC_RELAXED));
    if ((was & WRITING) == 0) {
        __atomic_thread_fence(__ATOMIC_RELEASE);
        write_cell(cell, v);
        __atomic_fetch_and(&cell->seq, ~(uint64_t)WRITING, __ATOMIC_RELEASE);
    }
}

/* Advances the read position from @from to @to. Returns false if another reader moved it first. */
static bool move_tail(uint64_t from, uint64_t to)
{
    return __atomic_compare_exchange_n(&ring.tail, &from, to, false, __ATOMIC_ACQ_REL,
                                       __ATOMIC_RELAXED);
}

static bool take_oldest(struct rguard_violation *out)
{
    for (;;) {
        uint64_t tail = __atomic_load_n(&ring.tail, __ATOMIC_ACQUIRE);
        uint64_t head = __atomic_load_n(&ring.head, __ATOMIC_ACQUIRE);
        if (tail == head) {
            return false;
        }
        if (head - tail > CELLS) { /* lapped */
            if (move_tail(tail, head - CELLS)) {
                __atomic_fetch_add(&ring.lost, head - CELLS - tail, __ATOMIC_RELAXED);
            }
            continue;
        }
        struct cell *cell = &ring.cells[tail % CELLS];
        const uint64_t seq = __atomic_load_n(&cell->seq, __ATOMIC_ACQUIRE);
        if ((seq & ~(uint64_t)WRITING) == (SEQ(tail) | DROPPED)) {
            if (move_tail(tail, tail + 1)) {
                __atomic_fetch_add(&ring.lost, 1, __ATOMIC_RELAXED);
            }
            continue;
        }
        if (seq != SEQ(tail)) {
            if (__atomic_load_n(&ring.head, __ATOMIC_ACQUIRE) - tail > CELLS) {
                continue; /* overwritten meanwhile */
            }
            return false; /* its writer is not done */
        }
        struct rguard_violation copy;
        read_cell(cell, &copy);
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        if (__atomic_load_n(&cell->seq, __ATOMIC_RELAXED) == seq && move_tail(tail, tail + 1)) {
            *out = copy;
            return true;
        }
    }
}

int rguard_violation_next(struct rguard_violation *out, uint64_t *lost)
{
    bool found = out != NULL && take_oldest(out);
    if (lost != NULL) {
        *lost = __atomic_load_n(&ring.lost, __ATOMIC_RELAXED);
    }
    return found;
}
