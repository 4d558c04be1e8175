/* SPDX-License-Identifier: Apache-2.0 */
/* The detection matrix: what x how x slots x seal, who finds it and when. Each cell is a child that does
 * one bad thing in a window and then asks the detectors one after the other, as a program would meet
 * them:
 *
 *     window (trap, refused free, audit, canaries of what it declared)  ->  FULL check  ->  scrub  ->  nobody
 *
 * What is expected follows from rules, not from a list of results: expected(). The group runs again
 * with facilities forced away. RGUARD_MATRIX=1 prints every cell, RGUARD_MATRIX_STEP=n tries one in n. */
#include "test_trap_util.h"
#include "unit.h"

#include <liburing.h>

enum what { ABOVE, BESIDE, BELOW, STALE, DOUBLE, FOREIGN, SEALED, SILENT, WILD, FLIP, WHATS };
enum how { STORE, LOAD, COPY, KERNEL, URING, HOWS };
enum finder { BY_WINDOW, BY_CHECK, BY_SCRUB, BY_NOBODY };

static const char *const whats[] = {
    "one past the end", "past another's end", "one before",   "use after free", "double free",
    "wrong arena",      "into sealed arena",  "not declared", "wild pointer",   "bit flip"};
static const char *const hows[] = {"store", "load", "memcpy", "read(2)", "io_uring"};
static const char *const kinds[] = {"packed", "guarded", "sampled", "quarantined"};
static const char *const seals[] = {"canary", "mprotect", "alias", "pkey", "audit"};
static const char *const finders[] = {"window", "full check", "scrub", "nobody"};

struct cell
{
    enum what what;
    enum how how;
    int slots, seal;
};

struct result
{
    enum finder finder;
    uint32_t kind, class_;
};

static struct cell cell;
static struct result result;

/* ---- the scene -------------------------------------------------------------------------------- */

enum { LEN = 100 };
static rguard_arena *arena, *other;
static uint8_t *mine, *neighbour, *stale, *foreign;
static int zero;
static struct io_uring ring;

static rguard_arena *make(int slots, int seal)
{
    return ARENA(.name = "matrix", .bytes = (size_t)4 << 20, .slots = slots, .sample_every = 1,
                 .seal = seal, .scrub_bytes_per_second = UINT64_MAX);
}

static uint8_t *place(uint8_t byte)
{
    uint8_t *p = make_slot(arena, LEN);
    memset(rguard_writable(arena, p), byte, LEN);
    return p;
}

static void set_scene(void)
{
    zero = open("/dev/zero", O_RDONLY | O_CLOEXEC);
    CHECK(zero >= 0 && rguard_guard_init(NULL) == 0);
    CHECK(cell.how != URING || io_uring_queue_init(2, &ring, 0) == 0);
    arena = make(cell.slots, cell.seal);
    other = make(RGUARD_SLOTS_PACKED, RGUARD_SEAL_CANARY);
    foreign = make_slot(other, LEN);
    CHECK(rguard_unseal(arena) == 0);
    mine = place(1);
    /* A sample, as mine is; later ones find no room for that. Elsewhere on a page of its own. */
    stale = cell.slots == RGUARD_SLOTS_SAMPLED ? place(3) : NULL;
    for (int i = 0; i < 1200 && arena->used_pages < 500;
         i++) { /* pages apart from what is declared */
        neighbour = place(2);
    }
    stale = stale != NULL ? stale : place(3);
    CHECK(rguard_free(arena, stale) == 0);
    CHECK(rguard_scrub_step(arena, 0, NULL) == 0);
    CHECK(rguard_scrub_step(other, 0, NULL) == 0);
    CHECK(rguard_seal(arena) == 0);
    window = make_window(cell.what == SEALED ? &other : &arena, 1, 0);
}

/* ---- the deeds -------------------------------------------------------------------------------- */

static uint8_t *target(void)
{
    switch (cell.what) {
        case ABOVE:
            return mine + LEN;
        case BESIDE:
            return neighbour + LEN;
        case BELOW:
            return mine - 1;
        case SILENT:
        case FLIP:
            return neighbour + LEN / 2;
        case STALE:
            return stale + 40;
        case SEALED:
            return mine + 5;
        default:
            return (uint8_t *)64;
    }
}

static ssize_t read_by_ring(void *to)
{
    struct io_uring_cqe *cqe;
    io_uring_prep_read(io_uring_get_sqe(&ring), zero, to, 1, 0);
    CHECK(io_uring_submit_and_wait(&ring, 1) == 1 && io_uring_peek_cqe(&ring, &cqe) == 0);
    return cqe->res;
}

static void access_at(uint8_t *p)
{
    static uint8_t source[8] = {0x54, 0x54, 0x54, 0x54, 0x54, 0x54, 0x54, 0x54};
    uint8_t *to = cell.seal == RGUARD_SEAL_ALIAS && cell.what != SEALED && cell.what != WILD
                      ? rguard_writable(arena, p)
                      : p;
    switch (cell.how) {
        case STORE:
            raw_store(to, 0x54);
            break;
        case LOAD:
            source[0] = raw_load(p);
            break;
        case COPY: {
            void *(*volatile copy)(void *, const void *, size_t) = memcpy;
            copy(to, source, 1);
            break;
        }
        default: {
            ssize_t n = cell.how == URING ? read_by_ring(to) : read(zero, to, 1);
            n = n < 0 && cell.how != URING ? -errno : n;
            (void)rguard_io_check(to, 1, n, NULL);
            break;
        }
    }
}

static int deed(void *user)
{
    (void)user;
    if (cell.what != SEALED) {
        CHECK(rguard_touch(mine, LEN) == 0);
    }
    if (cell.what == DOUBLE) {
        rguard_free(arena, mine);
        rguard_free(arena, mine);
    } else if (cell.what == FOREIGN) {
        rguard_free(arena, foreign);
    } else {
        access_at(target());
    }
    return 0;
}

/* A bit of RAM: no store of the program, so neither window nor audit has a part in it. */
static void flip(void)
{
    int fd = open("/proc/self/mem", O_RDWR);
    uint8_t *at = rguard_writable(arena, target()); /* goes through read-only pages */
    uint8_t byte = (uint8_t)(raw_load(at) ^ 8);
    CHECK(fd >= 0 && pwrite(fd, &byte, 1, (off_t)(uintptr_t)at) == 1);
    close(fd);
}

static void find(void)
{
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    set_scene();
    result.finder = BY_NOBODY;
    if (cell.what == FLIP) {
        flip();
    } else if (rguard_window_run(window, 1, 1, deed, NULL, &v) == RGUARD_EVIOLATION) {
        result = (struct result){BY_WINDOW, v.kind, v.class_};
        return;
    }
    if (rguard_check(arena, RGUARD_CHECK_FULL, &v) != 0) {
        result = (struct result){BY_CHECK, v.kind, v.class_};
    } else if (rguard_scrub_step(arena, 0, &v) != 0) {
        result = (struct result){BY_SCRUB, v.kind, v.class_};
    }
}

/* ---- the rules -------------------------------------------------------------------------------- */

static bool guarded(void)
{
    return cell.slots !=
           RGUARD_SLOTS_PACKED; /* every allocation of the sampled arena is a sample */
}

static bool held(void)
{
    return cell.slots == RGUARD_SLOTS_QUARANTINED || cell.slots == RGUARD_SLOTS_SAMPLED;
}

static bool by_kernel(void)
{
    return cell.how == KERNEL || cell.how == URING;
}

static struct result at_once(uint32_t kind, uint32_t class_)
{
    return (struct result){BY_WINDOW, by_kernel() ? RGUARD_V_IO : kind, class_};
}

static struct result expected(void)
{
    const struct result nobody = {BY_NOBODY, RGUARD_V_NONE, RGUARD_CLASS_NONE};
    const struct result closing = {BY_WINDOW, RGUARD_V_CANARY, RGUARD_CLASS_IMPRECISE};
    const struct result check = {BY_CHECK, RGUARD_V_CANARY, RGUARD_CLASS_IMPRECISE};
    const struct result scrub = {BY_SCRUB, RGUARD_V_PAGE_DIGEST, RGUARD_CLASS_IMPRECISE};
    const struct result undeclared = {BY_WINDOW, RGUARD_V_UNDECLARED_WRITE, RGUARD_CLASS_IMPRECISE};
    struct rguard_arena_stats s = stats_of(arena);
    bool audits = s.seal == RGUARD_SEAL_AUDIT;
    bool sealed = s.seal != RGUARD_SEAL_CANARY && !audits;
    /* 0x54, and the zeros of the kernel, differ from what is there: patterns are odd. */
    switch (cell.what) {
        case ABOVE:
            if (guarded()) { /* one byte, all of it in the guard */
                return at_once(RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
            }
            return cell.how == LOAD ? nobody : closing;
        case BESIDE: /* nobody declared that one */
            if (guarded() && cell.slots != RGUARD_SLOTS_SAMPLED) {
                return at_once(RGUARD_V_SLOT_GUARD,
                               cell.how == LOAD ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE);
            }
            if (cell.how == LOAD) {
                return nobody;
            }
            return audits ? undeclared : check;
        case BELOW:
            return cell.how == LOAD ? nobody : closing;
        case STALE:
            if (held()) {
                return at_once(RGUARD_V_USE_AFTER_FREE,
                               by_kernel() ? RGUARD_CLASS_IMPRECISE : RGUARD_CLASS_PRECISE);
            }
            if (cell.how == LOAD) {
                return nobody;
            }
            return audits ? undeclared : scrub;
        case SILENT:
            if (cell.how == LOAD) {
                return nobody;
            }
            return audits ? undeclared : scrub;
        case DOUBLE:
            return (struct result){BY_WINDOW, RGUARD_V_DOUBLE_FREE, RGUARD_CLASS_PRECISE};
        case FOREIGN:
            return (struct result){BY_WINDOW, RGUARD_V_WRONG_ARENA, RGUARD_CLASS_PRECISE};
        case SEALED:
            if (cell.how == LOAD) {
                return nobody;
            }
            return sealed ? at_once(RGUARD_V_SEALED_WRITE,
                                    by_kernel() ? RGUARD_CLASS_IMPRECISE : RGUARD_CLASS_PRECISE)
                          : scrub;
        case WILD:
            return at_once(RGUARD_V_WILD, RGUARD_CLASS_IMPRECISE);
        default:
            return scrub;
    }
}

static bool has_uring;

/* Only one seal uses userfaultfd, and only one a memfd. The cells of the others need not run again
 * without these. */
static bool repeats_another_run(void)
{
    const char *forced = getenv("RGUARD_FORCE");
    if (forced != NULL && strcmp(forced, "no-uffd") == 0) {
        return cell.seal != RGUARD_SEAL_AUDIT;
    }
    return forced != NULL && strcmp(forced, "no-memfd") == 0 && cell.seal != RGUARD_SEAL_ALIAS;
}

static bool makes_sense(void)
{
    if (repeats_another_run()) {
        return false;
    }
    if (cell.seal == RGUARD_SEAL_ALIAS && cell.slots != RGUARD_SLOTS_PACKED) {
        return false;
    }
    if (cell.how == URING && !has_uring) {
        return false;
    }
    if (cell.what == FLIP || cell.what == DOUBLE || cell.what == FOREIGN) {
        return cell.how == STORE;
    }
    return true;
}

static void child_cell(void)
{
    find();
    struct result want = expected();
    if (getenv("RGUARD_MATRIX") != NULL) {
        fprintf(stderr, "# %-18s %-8s %-12s %-9s %-11s %-17s %s\n", whats[cell.what],
                hows[cell.how], kinds[cell.slots], seals[cell.seal], finders[result.finder],
                rguard_violation_kind_name(result.kind),
                rguard_violation_class_name(result.class_));
    }
    if (result.finder != want.finder || result.kind != want.kind || result.class_ != want.class_) {
        fprintf(stderr, "# %s, %s, %s, %s: found by %s as %s %s, expected %s %s %s\n",
                whats[cell.what], hows[cell.how], kinds[cell.slots], seals[cell.seal],
                finders[result.finder], rguard_violation_kind_name(result.kind),
                rguard_violation_class_name(result.class_), finders[want.finder],
                rguard_violation_kind_name(want.kind), rguard_violation_class_name(want.class_));
        _exit(1);
    }
}

TEST(test_every_cell)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    const char *step = getenv("RGUARD_MATRIX_STEP");
    unsigned each = step != NULL && atoi(step) > 0 ? (unsigned)atoi(step) : 1;
    unsigned cells = 0, wrong = 0, seen = 0;
    has_uring = io_uring_queue_init(2, &ring, 0) == 0;
    if (has_uring) {
        io_uring_queue_exit(&ring);
    } else {
        print_message("# no io_uring here\n");
    }
    for (cell.what = ABOVE; cell.what < WHATS; cell.what++) {
        for (cell.how = STORE; cell.how < HOWS; cell.how++) {
            for (cell.slots = 0; cell.slots <= RGUARD_SLOTS_QUARANTINED; cell.slots++) {
                for (cell.seal = 0; cell.seal <= RGUARD_SEAL_AUDIT; cell.seal++) {
                    if (makes_sense() && seen++ % each == 0) {
                        int status = in_child(child_cell);
                        bool good = WIFEXITED(status) && WEXITSTATUS(status) == 0;
                        if (!good && !WIFEXITED(status)) {
                            print_message("# %s, %s, %s, %s: killed by signal %d\n",
                                          whats[cell.what], hows[cell.how], kinds[cell.slots],
                                          seals[cell.seal], WTERMSIG(status));
                        }
                        wrong += !good;
                        cells++;
                    }
                }
            }
        }
    }
    print_message("# %u cells, %u not as expected\n", cells, wrong);
    assert_int_equal(wrong, 0);
}

TEST(test_again_without_each_facility)
{
    assert_passes_forced("no-madv-guard");
    assert_passes_forced("no-uffd");
    assert_passes_forced("no-memfd");
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
