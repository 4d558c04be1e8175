/* SPDX-License-Identifier: Apache-2.0 */
/* Puts a violation into words, and chooses the stacks that explain it.
 *
 *     raftguard: canary: write 3 bytes past the end of a block of 40 bytes, in entry 7 of term 2
 *       address 0x7f31c2a0102b, thread 4711
 *       the write happened earlier, and was found at:
 *         #0 ...
 *       the block was allocated at:
 *         #0 ...
 *
 * Invariant: the record may be damaged, so every count and string is bounded by its field's
 * size. */
#include "guard/violation/report.h"

#include "guard/support/escape.h"
#include "guard/violation/crash.h"
#include "guard/violation/stack.h"
#include "guard/violation/text.h"

#include <errno.h>
#include <signal.h>

/* An address below this one is taken for a null pointer plus an offset. */
#define NULL_PAGE_BYTES 4096u

static void put_head(struct rguard__text *t, const struct rguard_violation *v);
static void take_stack(struct rguard__stack *s, const struct rguard_violation *v, uint64_t caller);
static void take_history(struct rguard__stack *s, const struct rguard_violation *v, bool freed);

void rguard__print_report(const struct rguard_violation *v, bool wait)
{
    const int saved_errno = errno;
    char head[512];
    struct rguard__stack stacks[RGUARD__STACKS];
    put_head(&(struct rguard__text){head, sizeof head, 0}, v);
    take_stack(&stacks[0], v, (uintptr_t)__builtin_return_address(0));
    take_history(&stacks[1], v, true);
    take_history(&stacks[2], v, false);
    rguard__print_stacks(head, stacks, RGUARD__STACKS, wait);
    errno = saved_errno;
}

bool rguard__is_null_dereference(const struct rguard_violation *v)
{
    if (v->kind != RGUARD_V_WILD || v->signo != SIGSEGV) {
        return false;
    }
    /* The address is also 0 if the signal was sent, or if the processor names none. The signal's code
     * tells those apart. */
    if (v->si_code != SEGV_MAPERR && v->si_code != SEGV_ACCERR) {
        return false;
    }
    return v->address < NULL_PAGE_BYTES;
}

/* ---- what happened --------------------------------------------------------------------------- */

static bool in_heap(const struct rguard_violation *v)
{
    return v->arena_id == RGUARD_HEAP_ARENA_ID;
}

static const char *piece_name(const struct rguard_violation *v)
{
    return in_heap(v) ? "block" : "slot";
}

/* Returns true if a check found the traces of a write, so that the stack does not show the
 * write. */
static bool found_later(const struct rguard_violation *v)
{
    /* A signal comes at the access itself, and an update has the stack of its read. */
    if (v->signo != 0 || rguard__is_update(v)) {
        return false;
    }
    /* A use after free that names a call or an access was found right there. */
    if (v->kind == RGUARD_V_USE_AFTER_FREE) {
        return v->what[0] == '\0';
    }
    return v->kind == RGUARD_V_CANARY || v->kind == RGUARD_V_MAGIC;
}

static const char *access_name(const struct rguard_violation *v)
{
    if (v->access == RGUARD_ACCESS_READ) {
        return "read";
    }
    return v->access == RGUARD_ACCESS_WRITE || found_later(v) ? "write" : "access";
}

const char *rguard__signal_words(int signo)
{
    switch (signo) {
        case SIGABRT:
            return "the program aborted (SIGABRT)";
        case SIGBUS:
            return "bus error (SIGBUS)";
        case SIGFPE:
            return "arithmetic error (SIGFPE)";
        case SIGILL:
            return "illegal instruction (SIGILL)";
        case SIGTRAP:
            return "trap instruction (SIGTRAP)";
        default:
            return "fatal signal";
    }
}

/* Returns the words for a violation that is more than one access, or NULL. */
static const char *event_words(const struct rguard_violation *v)
{
    static const char *const words[] = {
        [RGUARD_V_DOUBLE_FREE] = "double free",
        [RGUARD_V_ENVELOPE] = "a command failed its checksum",
        [RGUARD_V_INJECTED] = "a fault was injected",
        [RGUARD_V_UNDO] = "the undo log is damaged or incomplete",
        [RGUARD_V_DIGEST] = "the state differs from that of the quorum",
        [RGUARD_V_SELFTEST] = "a self-test raised a violation",
        [RGUARD_V_UNDECLARED_WRITE] = "write without rguard_touch()",
        [RGUARD_V_STACK_OVERFLOW] = "stack overflow",
        [RGUARD_V_IO] = "a system call overran its buffer",
        [RGUARD_V_FOREIGN_CALL] = "a call that is not allowed in a window",
        [RGUARD_V_PAGE_DIGEST] = "a page has changed without rguard_touch()",
        [RGUARD_V_ASAN] = "AddressSanitizer reported an error",
        [RGUARD_V_VALUE] = "a stored value failed its checksum",
        [RGUARD_V_TIMEOUT] = "the engine did not return in time",
        [RGUARD_V_EXCEPTION] = "a C++ exception left apply"};
    if (v->kind == RGUARD_V_SIGNAL) {
        return rguard__signal_words(v->signo);
    }
    if (v->kind == RGUARD_V_WRONG_ARENA) {
        return in_heap(v) ? "free of an address that is no block"
                          : "free of an address that is no slot";
    }
    return v->kind < sizeof words / sizeof words[0] ? words[v->kind] : NULL;
}

/* Returns the words that follow "read" or "write" if no block can be named. */
static const char *place_words(const struct rguard_violation *v)
{
    switch (v->kind) {
        case RGUARD_V_GUARD_LOW:
            return " before the start of an arena";
        case RGUARD_V_GUARD_HIGH:
            return " past the end of an arena";
        case RGUARD_V_MAGIC:
            return " over the magic words of an arena";
        case RGUARD_V_SEALED_WRITE:
            return " to a sealed arena";
        case RGUARD_V_USE_AFTER_FREE:
            return "";
        case RGUARD_V_SLOT_GUARD:
        case RGUARD_V_CANARY:
        case RGUARD_V_BOUNDS:
            return in_heap(v) ? " outside a block" : " outside a slot";
        default:
            return rguard__is_null_dereference(v) ? " through a null pointer"
                                                  : " at a wild address";
    }
}

static void put_bytes(struct rguard__text *t, uint64_t n)
{
    rguard__put(t, "%lu byte%s", n, n != 1 ? "s" : "");
}

/* Says where the address lies, as in " 3 bytes past the end of a block of 40 bytes". */
static void put_block(struct rguard__text *t, const struct rguard_violation *v)
{
    if (v->kind == RGUARD_V_DOUBLE_FREE) {
        rguard__put(t, " of");
    } else if (v->kind == RGUARD_V_USE_AFTER_FREE && found_later(v) && v->offset == 0) {
        rguard__put(t, " somewhere in"); /* A checksum does not say which byte has changed. */
    } else if (v->offset < 0) {
        rguard__put(t, " ");
        put_bytes(t, -(uint64_t)v->offset);
        rguard__put(t, " before the start of");
    } else if (v->slot_offset > 0) {
        rguard__put(t, " ");
        put_bytes(t, (uint64_t)v->slot_offset);
        rguard__put(t, " past the end of");
    } else if (v->slot_offset == 0) {
        rguard__put(t, " just past the end of");
    } else if (v->kind == RGUARD_V_BOUNDS) {
        rguard__put(t, " from byte %lu beyond the end of", (uint64_t)v->offset);
    } else {
        rguard__put(t, " at byte %lu of", (uint64_t)v->offset);
    }
    rguard__put(t, " a block of ");
    put_bytes(t, (uint64_t)v->offset - (uint64_t)v->slot_offset);
}

/* The program has chosen the arena's name. */
static void put_arena(struct rguard__text *t, const struct rguard_violation *v)
{
    char name[sizeof v->arena + 1], escaped[4 * sizeof name];
    rguard__put(&(struct rguard__text){name, sizeof name, 0}, "%.*s", (int)sizeof v->arena,
                v->arena);
    rguard__escape(escaped, sizeof escaped, name);
    rguard__put(t, "arena %s, ", escaped);
}

/* Returns true if the heap has let the program go on after @v. */
static bool is_survived(const struct rguard_violation *v)
{
    return in_heap(v) && v->class_ == RGUARD_CLASS_NONE;
}

/* Returns true if the heap has stopped the call or the access that @v names before it took effect. */
static bool is_refused(const struct rguard_violation *v)
{
    if (!in_heap(v) || is_survived(v)) {
        return false;
    }
    /* The write of a system call or of an update is found only when it is done. */
    return v->kind != RGUARD_V_IO && !rguard__is_update(v);
}

static void put_head(struct rguard__text *t, const struct rguard_violation *v)
{
    const char *event = event_words(v);
    /* The heap leaves both offsets 0 if it knows no block for the address. */
    const bool has_block = in_heap(v) && (v->offset != 0 || v->slot_offset != 0);
    rguard__put(t, "raftguard: %s: ", rguard_violation_kind_name(v->kind));
    if (v->what[0] != '\0') {
        rguard__put(t, "%.*s%s: ", (int)sizeof v->what, v->what, is_refused(v) ? " refused" : "");
    }
    if (event != NULL) {
        rguard__put(t, "%s%s", event, has_block && v->kind != RGUARD_V_DOUBLE_FREE ? "," : "");
    } else {
        rguard__put(t, "%s%s%s", access_name(v),
                    v->kind == RGUARD_V_USE_AFTER_FREE ? " after free" : "",
                    has_block ? "" : place_words(v));
    }
    if (has_block) {
        put_block(t, v);
    }
    if (v->index != 0) {
        rguard__put(t, ", in entry %lu of term %lu", v->index, v->term);
    }
    rguard__put(t, "%s\n  ", is_survived(v) ? "; the program goes on" : "");
    /* An address of 0 means that there is none, except in a wild access, where it may be a null pointer. */
    if (v->address != 0 || v->kind == RGUARD_V_WILD) {
        rguard__put(t, "address 0x%lx, ", v->address);
    }
    if (v->arena_id != 0 && !in_heap(v)) {
        put_arena(t, v);
    }
    rguard__put(t, "thread %lu\n", (unsigned long)v->tid);
    if (has_block && rguard__may_blame_neighbour(v)) {
        rguard__put(
            t,
            "  the culprit is unknown: the damage does not begin at the edge of this block, "
            "which is only the nearest\n");
    }
    /* The processor names no address if that is not canonical. */
    if (v->kind == RGUARD_V_WILD && v->si_code == SI_KERNEL) {
        rguard__put(t,
                    "  the pointer is garbage, not NULL; if it was read from freed memory, "
                    "RGUARD_HEAP=thorough shows where\n");
    }
}

/* ---- where ----------------------------------------------------------------------------------- */

static void take_stack(struct rguard__stack *s, const struct rguard_violation *v, uint64_t caller)
{
    /* A violation without any place of its own gets that of the caller. After a signal, even 0 is a place. */
    const uint64_t pc = v->pc != 0 || v->signo != 0 || v->n_frames > 0 ? v->pc : caller;
    const bool exact = v->signo != 0 || v->kind == RGUARD_V_UNDECLARED_WRITE;
    rguard__put(&(struct rguard__text){s->title, sizeof s->title, 0}, "  %s at:\n",
                found_later(v) ? "the write happened earlier, and was found" : "it happened");
    if (v->n_frames > 0 && v->n_frames <= RGUARD_VIOLATION_FRAMES) {
        rguard__stack_from(s, v->frames, v->n_frames, exact);
    } else {
        rguard__stack_from(s, &pc, 1, exact);
    }
    rguard__stack_unwind(s, pc);
}

/* Fills @s with the stack that freed or allocated the block. It stays empty if none is known. */
static void take_history(struct rguard__stack *s, const struct rguard_violation *v, bool freed)
{
    struct rguard__text title = {s->title, sizeof s->title, 0};
    const uint64_t *frames = freed ? v->free_frames : v->alloc_frames;
    const uint32_t n = freed ? v->n_free_frames : v->n_alloc_frames;
    const unsigned long tid = freed ? v->free_tid : v->alloc_tid;
    s->title[0] = '\0';
    rguard__stack_from(s, frames, n <= RGUARD_SLOT_FRAMES && frames[0] != 0 ? n : 0, false);
    if (s->n > 0) {
        rguard__put(&title, "  the %s was %s", piece_name(v), freed ? "freed" : "allocated");
        if (tid != 0) {
            rguard__put(&title, " by thread %lu", tid);
        }
        rguard__put(&title, " at:\n");
    }
}
