/* SPDX-License-Identifier: Apache-2.0 */
/* What raises no signal, or another one than expected: buffers that the kernel refused, calls that
 * are not allowed in a window, read windows, stacks that end, memory that is gone (SIGBUS). */
#include "test_trap_util.h"
#include "unit.h"

#include <liburing.h>
#include <poll.h>

/* ---- kernel writes --------------------------------------------------------------------------- */

static int zero;

static int64_t read_zeros(void *buf, size_t len)
{
    ssize_t n = read(zero, buf, len);
    return n < 0 ? -errno : n;
}

/* The same through a ring: -errno comes as the result. */
static int64_t uring_zeros(void *buf, size_t len)
{
    struct io_uring ring;
    struct io_uring_cqe *cqe = NULL;
    if (io_uring_queue_init(2, &ring, 0) != 0) {
        return read_zeros(buf, len); /* not allowed here */
    }
    io_uring_prep_read(io_uring_get_sqe(&ring), zero, buf, (unsigned)len, 0);
    CHECK(io_uring_submit_and_wait(&ring, 1) == 1 && io_uring_wait_cqe(&ring, &cqe) == 0);
    int64_t result = cqe->res;
    io_uring_queue_exit(&ring);
    return result;
}

static rguard_arena *make_kind(int slots, int seal)
{
    return ARENA(.name = "io", .bytes = 1 << 20, .slots = slots, .seal = seal);
}

static int64_t (*reader)(void *, size_t);

static void expect_io(uint8_t *buf, size_t len, uintptr_t at, const rguard_arena *a)
{
    struct rguard_violation v;
    int64_t n = reader(buf, len);
    CHECK(n < (int64_t)len);
    CHECK(rguard_io_check(buf, len, n, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_IO && v.address == at && v.arena_id == (a != NULL ? a->id : 0));
    CHECK(v.class_ == RGUARD_CLASS_IMPRECISE); /* outside a window */
}

static void kernel_refuses(void)
{
    struct rguard_violation v;
    rguard_arena *g = make_kind(RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY);
    rguard_arena *q = make_kind(RGUARD_SLOTS_QUARANTINED, RGUARD_SEAL_CANARY);
    rguard_arena *sealed = make_kind(RGUARD_SLOTS_PACKED, RGUARD_SEAL_MPROTECT);
    uint8_t *p = make_slot(g, 64);
    uint8_t *held = make_slot(q, 64);
    CHECK(rguard_free(q, held) == 0);
    expect_io(p, 65, (uintptr_t)p + 64, g);      /* short */
    expect_io(p + 64, 10, (uintptr_t)p + 64, g); /* EFAULT */
    expect_io(held, 64, (uintptr_t)held, q);     /* quarantine */
    expect_io(sealed->body + 100, 64, (uintptr_t)sealed->body + 100, sealed);
    expect_io(g->body_end + rguard__page, 8, (uintptr_t)g->body_end + rguard__page, g);
    expect_io((uint8_t *)8, 8, 8, NULL); /* wild */
    CHECK(rguard_io_check(p, 64, 64, &v) == 0);
    CHECK(rguard_io_check(p, 64, 10, &v) == 0); /* end of a file */
    CHECK(rguard_io_check(p, 64, -EAGAIN, &v) == 0);
    CHECK(rguard_io_check(p, 64, 0, &v) == 0);
}

static void child_read(void)
{
    reader = read_zeros;
    kernel_refuses();
}

static void child_uring(void)
{
    reader = uring_zeros;
    kernel_refuses();
}

static int read_past(void *user)
{
    CHECK(rguard_touch(user, 64) == 0);
    int64_t n = read_zeros(user, 80);
    CHECK(rguard_io_check(user, 80, n, NULL) == 0); /* does not return */
    return 0;
}

static int read_past_undeclared(void *user)
{
    (void)rguard_io_check(user, 80, read_zeros(user, 80), NULL);
    return 0;
}

static void child_read_in_window(void)
{
    struct rguard_violation v;
    open_all();
    CHECK(rguard_window_run(window, 1, 1, read_past, object, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_IO && v.class_ == RGUARD_CLASS_PRECISE && object[0] == 1);
    CHECK(rguard_window_run(window, 1, 2, read_past_undeclared, object, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_IO && v.class_ == RGUARD_CLASS_IMPRECISE && object[0] == 0);
}

static void child_io_off(void)
{
    reader = read_zeros;
    uint8_t *p = make_slot(make_kind(RGUARD_SLOTS_GUARDED, RGUARD_SEAL_CANARY), 64);
    CHECK(rguard_io_check(p, 65, read_zeros(p, 65), NULL) == 0);
}

TEST(test_what_the_kernel_refuses_is_a_violation)
{
    SKIP_UNDER_ASAN("AddressSanitizer checks the buffers of read()");
    zero = open("/dev/zero", O_RDONLY | O_CLOEXEC);
    assert_true(zero >= 0);
    assert_exits(in_child(child_read), 0);
    assert_exits(in_child(child_uring), 0);
    assert_exits(in_child(child_read_in_window), 0);
    assert_exits(in_child_off("io", child_io_off), 0);
    close(zero);
}

/* ---- read windows ---------------------------------------------------------------------------- */

static int look(void *user)
{
    void *p = NULL;
    CHECK(rguard_alloc(arenas[0], 10, &p) == RGUARD_ESTATE);
    CHECK(rguard_free(arenas[0], object) == RGUARD_ESTATE);
    return raw_load(user);
}

static int touch_it(void *user)
{
    return rguard_touch(user, 1) == -EFAULT ? 77 : 0;
}

static int touch_and_raise(void *user)
{
    return touch_it(user) == 77 ? rguard_window_raise(RGUARD_V_INJECTED) : 0;
}

static int store_it(void *user)
{
    raw_store(user, 9);
    return 0;
}

static void child_reading(void)
{
    struct rguard_violation v;
    open_all();
    rguard_arena *s = make_kind(RGUARD_SLOTS_PACKED, RGUARD_SEAL_MPROTECT);
    rguard_window *r = make_window(&s, 1, 0);
    CHECK(rguard_window_read(window, 3, 5, look, object, &v) == 1);
    CHECK(rguard_window_read(window, 3, 6, look, object + 64, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.index == 6);
    CHECK(v.class_ == RGUARD_CLASS_PRECISE && v.access != RGUARD_ACCESS_WRITE);
    CHECK(rguard_window_read(window, 3, 6, look, (void *)8, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_WILD);
    CHECK(rguard_window_read(r, 3, 7, store_it, s->body, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SEALED_WRITE && v.class_ == RGUARD_CLASS_PRECISE);
    CHECK(rguard_window_read(window, 3, 8, touch_it, object, &v) == 77); /* refused, no violation */
    CHECK(rguard_window_read(window, 3, 8, touch_and_raise, object, &v) == RGUARD_EVIOLATION);
    CHECK(v.class_ == RGUARD_CLASS_IMPRECISE); /* it may have written all the same */
    CHECK(rguard_window_run(r, 3, 9, store_it, s->body, &v) == 0); /* ordinary again */
}

TEST(test_read_windows)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_reading), 0);
}

/* ---- stacks ---------------------------------------------------------------------------------- */

static void *overflow_on_a_thread(void *user)
{
    struct rguard_violation v;
    int sum = 0;
    rguard_arena *a = make_arena(RGUARD_SLOTS_PACKED, 1 << 16);
    rguard_window *w = make_window(&a, 1, 0);
    for (int i = 0; i < 3; i++) {
        CHECK(rguard_window_run(w, 1, 1, overflow_stack, &sum, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == *(uint32_t *)user && v.class_ == RGUARD_CLASS_IMPRECISE);
    }
    return NULL;
}

static void overflow_everywhere(uint32_t kind)
{
    open_all();
    pthread_t thread;
    overflow_on_a_thread(&kind);
    CHECK(pthread_create(&thread, NULL, overflow_on_a_thread, &kind) == 0);
    CHECK(pthread_join(thread, NULL) == 0);
}

static void child_overflow(void)
{
    overflow_everywhere(RGUARD_V_STACK_OVERFLOW);
}

static void child_overflow_off(void)
{
    overflow_everywhere(RGUARD_V_WILD);
}

TEST(test_stack_overflow_is_named)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_overflow), 0);
    assert_exits(in_child_off("stack", child_overflow_off), 0);
}

/* ---- SIGBUS ---------------------------------------------------------------------------------- */

static int load_it(void *user)
{
    return raw_load(user);
}

static void child_bus(void)
{
    struct rguard_violation v;
    open_all();
    rguard_arena *a = make_kind(RGUARD_SLOTS_PACKED, RGUARD_SEAL_ALIAS);
    if (a->memfd < 0) {
        return;
    }
    rguard_window *w = make_window(&a, 1, 0);
    uint8_t *p = make_slot(a, scaled(20000));
    CHECK(ftruncate(a->memfd, 2 * (off_t)rguard__page) == 0); /* header and first page stay */
    CHECK(rguard_window_run(window, 1, 1, load_it, p + scaled(10000), &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SIGNAL && v.signo == SIGBUS && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(v.arena_id == a->id && v.address == (uintptr_t)p + scaled(10000));
    (void)w;
}

TEST(test_sigbus_from_memory_that_is_gone)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_bus), 0);
}

/* ---- foreign calls --------------------------------------------------------------------------- */

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static int misbehave(void *user)
{
    CHECK(rguard_touch(object, 1) == 0); /* allowed, as is allocation */
    make_slot(arenas[0], 10);
    void *volatile p = malloc(10);
    free(p);
    pthread_mutex_lock(&mutex);
    pthread_mutex_unlock(&mutex);
    return (int)(write(*(int *)user, "", 0) + poll(NULL, 0, 0));
}

/* Started again with the library in front of it. */
static int foreign_program(const char *where)
{
    struct rguard_violation v;
    static const char *const expected[] = {"malloc", "free", "pthread_mutex_lock", "write", "poll"};
    int fd = open("/dev/null", O_WRONLY);
    name_files(where);
    open_all();
    CHECK(rguard_window_run(window, 3, 8, misbehave, &fd, &v) == 0);
    for (size_t i = 0; i < sizeof expected / sizeof expected[0]; i++) {
        CHECK(rguard_violation_next(&v, NULL) == 1);
        CHECK(v.kind == RGUARD_V_FOREIGN_CALL && v.class_ == RGUARD_CLASS_NONE && v.index == 8);
        CHECK(strcmp(v.what, expected[i]) == 0);
        CHECK(v.pc > (uintptr_t)misbehave && v.pc < (uintptr_t)misbehave + 1000);
    }
    CHECK(rguard_violation_next(&v, NULL) == 0);
    setenv("RGUARD_FOREIGN", "abort", 1);
    rguard_window_run(window, 3, 9, misbehave, &fd, &v);
    return 3;
}

TEST(test_foreign_calls_are_named)
{
    if (RGUARD__ASAN || RGUARD__TSAN) {
        print_message("# a sanitizer must be in front itself\n");
        skip();
    }
    const char *bin = getenv("RGUARD_TESTING_BIN");
    char library[4096];
    snprintf(library, sizeof library, "%s/../librguard-foreign.so", bin != NULL ? bin : ".");
    if (access(library, R_OK) != 0) {
        print_message("# RGUARD_TESTING_BIN does not lead to librguard-foreign.so\n");
        skip();
    }
    int status = run_again("LD_PRELOAD", library, STDERR_FILENO, "--foreign", dir);
    assert_dies_of(status, SIGABRT);
}

int main(int argc, char **argv)
{
    if (argc == 3 && strcmp(argv[1], "--foreign") == 0) {
        return foreign_program(argv[2]);
    }
    return run_all_tests(setup, teardown);
}
