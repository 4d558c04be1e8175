/* SPDX-License-Identifier: Apache-2.0 */
/* Seals: what a store outside its window meets, and that a window in order meets nothing. The group
 * runs again with each facility forced away; what then takes the seal's place is tested too. */
#include "test_trap_util.h"
#include "unit.h"

#include <sys/syscall.h>

static rguard_arena *sealed; /* under test */
static rguard_arena *plain;  /* of the window whose code strays */
static uint8_t *inside;      /* 64 bytes in the sealed arena */

static rguard_arena *make_sealed(int seal, int slots)
{
    return ARENA(.name = "sealed", .bytes = scaled(4 << 20), .slots = slots, .seal = seal);
}

static void set(uint8_t *p, uint8_t value, size_t len)
{
    memset(rguard_writable(sealed, p), value, len);
}

static void open_sealed(int seal, int slots)
{
    CHECK(rguard_guard_init(NULL) == 0);
    sealed = make_sealed(seal, slots);
    plain = make_arena(RGUARD_SLOTS_PACKED, 1 << 20);
    CHECK(rguard_unseal(sealed) == 0);
    inside = make_slot(sealed, 64);
    set(inside, 1, 64);
    CHECK(rguard_seal(sealed) == 0);
    window = make_window(&plain, 1, 0);
}

/* ---- mprotect -------------------------------------------------------------------------------- */

static int stray(void *user)
{
    raw_store(user, 2);
    return 0;
}

static int read_it(void *user)
{
    return raw_load(user) == 1 ? 0 : 1;
}

static int write_declared(void *user)
{
    CHECK(rguard_touch(user, 64) == 0);
    set(user, 3, 64);
    return 0;
}

static int write_and_overrun(void *user)
{
    CHECK(rguard_touch(user, 64) == 0);
    set(user, 4, 64);
    raw_store((uint8_t *)user + 64, 4);
    return 0;
}

static void strays(int slots)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_MPROTECT, slots);
    rguard_window *own = make_window(&sealed, 1, 0);
    uint8_t *magic = sealed->body - 1;
    uint8_t *unused = sealed->body_end - 1;
    uint8_t *at[] = {inside, inside - 1, magic, unused, sealed->body_end};
    for (int round = 0; round < 3; round++) {
        for (size_t i = 0; i < 5; i++) {
            CHECK(rguard_window_run(window, 1, 1, stray, at[i], &v) == RGUARD_EVIOLATION);
            CHECK(v.kind == RGUARD_V_SEALED_WRITE && v.class_ == RGUARD_CLASS_PRECISE);
            CHECK(v.arena_id == sealed->id && v.address == (uintptr_t)at[i]);
        }
        CHECK(rguard_window_run(window, 1, 1, read_it, inside, &v) == 0);
        CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
        CHECK(raw_load(inside) == 3);
        if (slots != RGUARD_SLOTS_PACKED) { /* guards survive the seal */
            CHECK(rguard_window_run(own, 1, 1, write_and_overrun, inside, &v) == RGUARD_EVIOLATION);
            CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_PRECISE);
            CHECK(raw_load(inside) == 3);
        }
        CHECK(rguard_unseal(sealed) == 0);
        set(inside, 1, 64);
        for (int i = 0; i < 20; i++) {
            make_slot(sealed, 100);
        }
        CHECK(rguard_free(sealed, make_slot(sealed, 5000)) == 0);
        CHECK(rguard_seal(sealed) == 0);
        CHECK(rguard_check(sealed, RGUARD_CHECK_FULL, NULL) == 0);
    }
}

static void child_strays_packed(void)
{
    strays(RGUARD_SLOTS_PACKED);
}

static void child_strays_guarded(void)
{
    strays(RGUARD_SLOTS_GUARDED);
}

static void child_strays_quarantined(void)
{
    strays(RGUARD_SLOTS_QUARANTINED);
}

static void child_stray_outside(void)
{
    open_sealed(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
    raw_store(inside, 1);
}

static void child_unsealed(void)
{
    open_sealed(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
    CHECK(rguard_window_run(window, 1, 1, stray, inside, NULL) == 0);
    CHECK(raw_load(inside) == 2);
}

TEST(test_a_store_into_a_sealed_arena)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_strays_packed), 0);
    assert_exits(in_child(child_strays_guarded), 0);
    assert_exits(in_child(child_strays_quarantined), 0);
    assert_dies_of(in_child(child_stray_outside), SIGSEGV);
    assert_exits(in_child_off("seal", child_unsealed), 0);
}

static int bracket(void *user)
{
    (void)user;
    return rguard_unseal(sealed) == 0 && rguard_seal(sealed) == 0 &&
                   rguard_seal(sealed) == RGUARD_ESTATE
               ? 0
               : 1;
}

static void child_brackets(void)
{
    void *p = NULL;
    open_sealed(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(rguard_alloc(sealed, 8, &p) == RGUARD_ESTATE);
    CHECK(rguard_free(sealed, inside) == RGUARD_ESTATE);
    CHECK(rguard_seal(sealed) == RGUARD_ESTATE);
    CHECK(rguard_unseal(sealed) == 0 && rguard_unseal(sealed) == 0);
    CHECK(rguard_alloc(sealed, 8, &p) == 0);
    CHECK(rguard_seal(sealed) == 0);
    CHECK(rguard_window_begin(own, 1, 1) == 0);
    CHECK(rguard_seal(sealed) == 0); /* the window keeps it open */
    CHECK(rguard_seal(sealed) == RGUARD_ESTATE);
    CHECK(rguard_free(sealed, p) == 0);
    CHECK(rguard_window_commit(own, NULL) == 0);
    CHECK(rguard_alloc(sealed, 8, &p) == RGUARD_ESTATE);
    CHECK(rguard_window_read(own, 1, 1, bracket, NULL, NULL) == 0); /* which has none of its own */
    CHECK(rguard_arena_reset(sealed) == 0);
    CHECK(rguard_alloc(sealed, 8, &p) == RGUARD_ESTATE);
    CHECK(rguard_unseal(NULL) == -EINVAL && rguard_seal(NULL) == -EINVAL);
    rguard_window_destroy(own);
    rguard_arena_destroy(sealed);
}

TEST(test_brackets_nest)
{
    assert_exits(in_child(child_brackets), 0);
}

/* ---- alias ----------------------------------------------------------------------------------- */

static int public_store_in_own_window(void *user)
{
    CHECK(rguard_touch(user, 64) == 0);
    set(user, 5, 64);
    raw_store(user, 9);
    return 0;
}

static int overrun_hidden(void *user)
{
    uint8_t *p = rguard_writable(sealed, user);
    for (size_t i = 0; i < scaled(5 << 20); i++) {
        raw_store(p + i, 0x41);
    }
    return 0;
}

static void child_alias(void)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_ALIAS, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    if (stats_of(sealed).seal == RGUARD_SEAL_MPROTECT) {
        CHECK(rguard_writable(sealed, inside) == inside); /* no memory files here */
        return;
    }
    CHECK(rguard_writable(sealed, inside) != inside);
    CHECK(rguard_window_run(window, 1, 1, stray, inside, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SEALED_WRITE && v.class_ == RGUARD_CLASS_PRECISE);
    CHECK(rguard_window_run(own, 1, 1, public_store_in_own_window, inside, &v) ==
          RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SEALED_WRITE && v.class_ == RGUARD_CLASS_PRECISE);
    CHECK(raw_load(inside) == 1 && raw_load(inside + 63) == 1); /* undone through the other view */
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
    CHECK(raw_load(inside) == 3);
    CHECK(rguard_window_run(own, 1, 1, overrun_hidden, inside, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_GUARD_HIGH && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(v.arena_id == sealed->id);
    CHECK(rguard_arena_reset(sealed) == 0);
    CHECK(rguard_check(sealed, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(raw_load(make_slot(sealed, 64)) == 0);
    rguard_window_destroy(own);
    rguard_arena_destroy(sealed);
}

TEST(test_alias)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    struct rguard_arena_options o = {
        .size = sizeof o, .bytes = 4096, .slots = RGUARD_SLOTS_GUARDED, .seal = RGUARD_SEAL_ALIAS};
    rguard_arena *a = NULL;
    assert_int_equal(rguard_arena_create(&o, &a), -EINVAL);
    o.seal = RGUARD_SEAL_AUDIT + 1;
    assert_int_equal(rguard_arena_create(&o, &a), -EINVAL);
    assert_exits(in_child(child_alias), 0);
}

/* ---- pkey: not on this machine, unless the probe says otherwise ------------------------------ */

static void child_pkey(void)
{
    struct rguard_violation v;
    struct rguard_guard_caps caps = {.size = sizeof caps};
    CHECK(rguard_guard_caps(&caps) == 0);
    open_sealed(RGUARD_SEAL_PKEY, RGUARD_SLOTS_GUARDED);
    CHECK(stats_of(sealed).seal == (caps.pkeys ? RGUARD_SEAL_PKEY : RGUARD_SEAL_MPROTECT));
    rguard_window *own = make_window(&sealed, 1, 0);
    for (int i = 0; i < 3; i++) {
        CHECK(rguard_window_run(window, 1, 1, stray, inside, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SEALED_WRITE && v.class_ == RGUARD_CLASS_PRECISE);
        CHECK(rguard_window_run(own, 1, 1, write_and_overrun, inside, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_PRECISE);
        CHECK(raw_load(inside) == 1);
    }
}

TEST(test_pkey_or_its_fallback)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_pkey), 0);
}

/* ---- audit ----------------------------------------------------------------------------------- */

static int audit_result;

/* Writes to @user, which was not declared, and declares another place. */
static int undeclared(void *user)
{
    CHECK(rguard_touch(inside, 64) == 0);
    memset(inside, 7, 64);
    raw_store(user, 8);
    return audit_result;
}

static bool audited(void)
{
    return stats_of(sealed).seal == RGUARD_SEAL_AUDIT;
}

static void undeclared_in(int slots)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_AUDIT, slots);
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(rguard_unseal(sealed) == 0);
    uint8_t *other = make_slot(sealed, 20000);
    memset(other, 1, 20000);
    CHECK(rguard_seal(sealed) == 0);
    memset(&v, 0, sizeof v);
    for (audit_result = 0; audit_result < 2; audit_result++) {
        int rv = rguard_window_run(own, 1, 1, undeclared, other + 9000, &v);
        if (!audited()) { /* the fallback does not see it */
            CHECK(rv == audit_result);
            continue;
        }
        CHECK(rv == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_UNDECLARED_WRITE && v.class_ == RGUARD_CLASS_IMPRECISE);
        CHECK(v.address == ((uintptr_t)(other + 9000) & ~(uintptr_t)(rguard__page - 1)));
        CHECK(v.pages == 1 && v.arena_id == sealed->id);
        CHECK(inside[0] == 1); /* the declared part is undone; the other is not known */
    }
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
}

static void child_undeclared_packed(void)
{
    undeclared_in(RGUARD_SLOTS_PACKED);
}

static void child_undeclared_guarded(void)
{
    undeclared_in(RGUARD_SLOTS_GUARDED);
}

static void child_undeclared_quarantined(void)
{
    undeclared_in(RGUARD_SLOTS_QUARANTINED);
}

static void child_not_audited(void)
{
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    uint8_t *other = make_slot(sealed, 20000);
    CHECK(rguard_window_run(own, 1, 1, undeclared, other + 9000, NULL) == 0);
    CHECK(rguard_window_run(own, 1, 1, undeclared, other + 9000, NULL) == 0);
}

TEST(test_an_undeclared_write_is_named_by_its_page)
{
    assert_exits(in_child(child_undeclared_packed), 0);
    assert_exits(in_child(child_undeclared_guarded), 0);
    assert_exits(in_child(child_undeclared_quarantined), 0);
    assert_exits(in_child_off("audit", child_not_audited), 0);
}

static int kernel_write(void *user)
{
    int fd = open("/dev/zero", O_RDONLY);
    CHECK(read(fd, user, 10) == 10);
    close(fd);
    return 0;
}

static int undeclared_then_raise(void *user)
{
    undeclared(user);
    rguard_window_raise(RGUARD_V_INJECTED);
    return 0;
}

static int undeclared_then_trap(void *user)
{
    undeclared(user);
    raw_store((uint8_t *)user - 200, 1); /* into the packed neighbour's header or so: not trapped */
    raw_store(inside + 64, 1);           /* guard page */
    return 0;
}

static void child_audit_more(void)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_GUARDED);
    if (!audited()) {
        return;
    }
    struct rguard_window_options o = {
        .size = sizeof o, .arenas = &sealed, .n_arenas = 1, .audit_every = 3};
    rguard_window *own = make_window(&sealed, 1, 0);
    rguard_window *batched = NULL;
    CHECK(rguard_window_create(&o, &batched) == 0);
    CHECK(rguard_unseal(sealed) == 0);
    uint8_t *other = make_slot(sealed, 20000);
    memset(other, 1, 20000);
    CHECK(rguard_seal(sealed) == 0);
    CHECK(rguard_window_run(own, 1, 1, kernel_write, other + 5000, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_UNDECLARED_WRITE);
    CHECK(rguard_window_run(own, 1, 2, undeclared_then_raise, other, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_INJECTED && v.class_ == RGUARD_CLASS_IMPRECISE && v.pages == 1);
    if (!RGUARD__ASAN) {
        CHECK(rguard_window_run(own, 1, 3, undeclared_then_trap, other + 5000, &v) ==
              RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_IMPRECISE);
    }
    audit_result = 0;
    CHECK(rguard_window_run(batched, 1, 4, undeclared, other, &v) == 0);
    CHECK(rguard_window_run(batched, 1, 5, write_declared, inside, &v) == 0);
    CHECK(rguard_window_run(batched, 1, 6, write_declared, inside, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_UNDECLARED_WRITE);
    for (uint64_t i = 0; i < 6; i++) {
        CHECK(rguard_window_run(batched, 1, i, write_declared, inside, &v) == 0);
    }
    struct rguard_arena_stats s = stats_of(sealed);
    CHECK(s.undeclared_pages >= 3 && s.audits >= 5);
}

TEST(test_audit_in_batches_aborts_and_violations)
{
    assert_exits(in_child(child_audit_more), 0);
}

static int free_it(void *user)
{
    return rguard_free(sealed, user);
}

static int write_and_give_up(void *user)
{
    CHECK(write_declared(user) == 0);
    return 5;
}

static int stray_and_give_up(void *user)
{
    raw_store(user, 9);
    return 5;
}

/* What was declared on a page before a window says nothing about what is written there in it, unless both
 * are of one batch. */
static void child_declared_before(void)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    struct rguard_window_options o = {
        .size = sizeof o, .arenas = &sealed, .n_arenas = 1, .audit_every = 100};
    rguard_window *own = make_window(&sealed, 1, 0);
    rguard_window *batched = NULL;
    CHECK(rguard_window_create(&o, &batched) == 0);
    CHECK(rguard_unseal(sealed) == 0);
    uint8_t *neighbour = make_slot(sealed, 64);
    uint8_t *freed[] = {make_slot(sealed, 64), make_slot(sealed, 64)};
    CHECK((uintptr_t)inside / rguard__page == (uintptr_t)freed[1] / rguard__page);
    CHECK(rguard_seal(sealed) == 0);
    for (int before = 0; before < 5; before++) {
        if (before == 0) {
            CHECK(rguard_window_run(own, 1, 1, free_it, freed[0], &v) == 0);
        } else if (before == 1) {
            CHECK(rguard_window_run(own, 1, 1, write_and_give_up, neighbour, &v) == 5);
        } else if (before == 2) {
            CHECK(rguard_window_run(batched, 1, 1, write_declared, neighbour, &v) == 0);
        } else if (before == 3) {
            CHECK(rguard_free(sealed, freed[1]) == 0);
        } else {
            CHECK(rguard_touch(neighbour, 64) == 0);
            memset(neighbour, 4, 64);
        }
        int rv =
            rguard_window_run(before >= 2 ? batched : own, 1, 2, stray_and_give_up, inside, &v);
        CHECK(rv == (audited() && before != 2 ? RGUARD_EVIOLATION : 5));
        CHECK(rv == 5 || (v.kind == RGUARD_V_UNDECLARED_WRITE && v.pages == 1));
        CHECK(rguard_window_run(own, 1, 3, write_declared, inside, &v) == 0);
    }
}

TEST(test_what_was_declared_before_a_window)
{
    assert_exits(in_child(child_declared_before), 0);
}

/* In a bracket of the program's, what it writes itself was meant, and what its windows write was not. */
static void child_audit_brackets(void)
{
    struct rguard_violation v;
    rguard_image *image = NULL;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    struct rguard_window_options o = {
        .size = sizeof o, .arenas = &sealed, .n_arenas = 1, .audit_every = 100};
    rguard_window *own = make_window(&sealed, 1, 0);
    rguard_window *batched = NULL;
    CHECK(rguard_window_create(&o, &batched) == 0);
    uint8_t *other = make_slot(sealed, 20000);
    CHECK(rguard_window_run(batched, 1, 1, write_declared, inside, &v) == 0);
    CHECK(rguard_unseal(sealed) == 0);
    memset(other, 1, 20000);
    CHECK(rguard_window_run(own, 1, 2, write_declared, inside, &v) == 0);
    memset(other, 2, 20000);
    CHECK(rguard_window_run(batched, 1, 3, write_declared, inside, &v) == 0);
    CHECK(rguard_seal(sealed) == 0);
    CHECK(rguard_window_run(batched, 1, 4, write_and_give_up, inside, &v) == 5);
    for (int before = 0; before < 2; before++) {
        CHECK(before || rguard_unseal(sealed) == 0);
        CHECK(rguard_window_run(batched, 1, 5, stray, other + 9000, &v) == 0);
        CHECK(!before || rguard_unseal(sealed) == 0);
        CHECK(rguard_seal(sealed) == 0);
        int rv = rguard_window_run(batched, 1, 6, write_and_give_up, inside, &v);
        CHECK(rv == (audited() ? RGUARD_EVIOLATION : 5));
        CHECK(rv == 5 || (v.kind == RGUARD_V_UNDECLARED_WRITE && v.pages == 1));
    }
    CHECK(rguard_image_create(sealed, &image) == 0 && rguard_unseal(sealed) == 0);
    CHECK(rguard_window_run(batched, 1, 7, stray, other + 9000, &v) == 0);
    int rv = rguard_image_take(image, RGUARD_IMAGE_DECLARED, 1, 7);
    CHECK(rv == (audited() ? RGUARD_EVIOLATION : 0));
    CHECK(rguard_seal(sealed) == 0);
}

TEST(test_audit_in_brackets)
{
    assert_exits(in_child(child_audit_brackets), 0);
}

static int write_pages(void *user)
{
    for (size_t i = 0; i < 16; i++) {
        uint8_t *p = (uint8_t *)user + i * rguard__page;
        CHECK(rguard_touch(p, 1) == 0);
        *p = 1;
    }
    return 0;
}

/* The kernel counts a fault for each store into a protected page. */
static void child_batch_faults(void)
{
    struct rusage before, after;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    struct rguard_window_options o = {
        .size = sizeof o, .arenas = &sealed, .n_arenas = 1, .audit_every = 1000};
    rguard_window *batched = NULL;
    CHECK(rguard_window_create(&o, &batched) == 0);
    uint8_t *p = make_slot(sealed, 16 * rguard__page);
    CHECK(getrusage(RUSAGE_SELF, &before) == 0);
    for (uint64_t i = 0; i < 100; i++) {
        CHECK(rguard_window_run(batched, 1, i, write_pages, p, NULL) == 0);
    }
    CHECK(getrusage(RUSAGE_SELF, &after) == 0);
    CHECK(after.ru_minflt - before.ru_minflt < 800); /* 1600 when each window protects them again */
}

TEST(test_a_batch_pays_once_for_a_page)
{
    assert_exits(in_child(child_batch_faults), 0);
}

/* @deed in the child of a fork, on its own copy of the arena. */
static void forked(void (*deed)(uint8_t **p), uint8_t **p)
{
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0) {
        deed(p);
        _exit(0);
    }
    expect_child_exits(pid);
}

static void free_all(uint8_t **p)
{
    for (int i = 0; i < 8; i++) { /* more than the quarantine holds */
        CHECK(rguard_free(sealed, p[i]) == 0);
    }
}

static void seal_it(uint8_t **p)
{
    (void)p;
    CHECK(rguard_seal(sealed) == 0);
}

/* Nothing that a child does to its copy changes what is known of the parent's pages. */
static void child_audit_parent(void)
{
    struct rguard_violation v;
    sealed = ARENA(.bytes = scaled(1 << 20), .slots = RGUARD_SLOTS_QUARANTINED,
                   .quarantine_bytes = 4 * rguard__page, .seal = RGUARD_SEAL_AUDIT);
    struct rguard_window_options in_two = {
        .size = sizeof in_two, .arenas = &sealed, .n_arenas = 1, .audit_every = 2};
    rguard_window *own = NULL;
    CHECK(rguard_window_create(&in_two, &own) == 0);
    uint8_t *p[8];
    for (int i = 0; i < 8; i++) {
        p[i] = make_slot(sealed, 64);
    }
    for (int bracket = 0; bracket < 2; bracket++) {
        CHECK(bracket == 0 || rguard_unseal(sealed) == 0);
        CHECK(rguard_window_run(own, 1, 1, stray, p[0], &v) == 0);
        forked(bracket == 0 ? free_all : seal_it, p);
        int rv = rguard_window_run(own, 1, 2, nothing, NULL, &v);
        CHECK(rv == (audited() ? RGUARD_EVIOLATION : 0));
        CHECK(!audited() || v.kind == RGUARD_V_UNDECLARED_WRITE);
    }
}

TEST(test_a_child_leaves_the_parents_audit_alone)
{
    assert_exits(in_child(child_audit_parent), 0);
}

/* Locked memory cannot be emptied, only mapped anew: it has to be tracked anew. */
static void child_audit_locked(void)
{
    struct rguard_violation v;
    rguard_image *image = NULL;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(rguard_image_create(sealed, &image) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    if (mlock(sealed->body, (size_t)1 << 20) != 0) {
        fprintf(stderr, "# no memory may be locked here\n");
        return;
    }
    make_slot(sealed, 20000);
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0); /* gives the new pages back */
    uint8_t *other = make_slot(sealed, 20000);
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
    int rv = rguard_window_run(own, 1, 2, stray_and_give_up, other + 9000, &v);
    CHECK(rv == (audited() ? RGUARD_EVIOLATION : 5));
}

TEST(test_audit_of_locked_memory)
{
    assert_exits(in_child(child_audit_locked), 0);
}

/* The child of a fork is not tracked until its own first window. */
static void child_audit_fork(void)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_AUDIT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    uint8_t *other = make_slot(sealed, 20000);
    memset(other, 1, 20000);
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0) {
        CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == RGUARD_ESTATE);
        own = make_window(&sealed, 1, 0);
    }
    audit_result = 0;
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
    int rv = rguard_window_run(own, 1, 2, undeclared, other + 9000, &v);
    CHECK(rv == (audited() ? RGUARD_EVIOLATION : 0));
    if (pid > 0) {
        expect_child_exits(pid);
    }
}

TEST(test_audit_after_a_fork)
{
    assert_exits(in_child(child_audit_fork), 0);
}

/* ---- forks ----------------------------------------------------------------------------------- */

/* The kernel says it without a signal. */
static bool is_writable(uint8_t *p)
{
    int fd = open("/dev/zero", O_RDONLY);
    bool writable = read(fd, p, 1) == 1;
    close(fd);
    return writable;
}

static int fork_inside(void *user)
{
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid > 0) {
        expect_child_exits(pid);
        CHECK(rguard_free(sealed, user) == 0); /* our own window is open still */
        return 0;
    }
    struct rguard_violation v;
    bool program_opened_it = sealed->unsealed != 0;
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(is_writable(inside) == program_opened_it);
    CHECK(rguard_window_run(own, 1, 2, write_declared, inside, &v) == 0);
    CHECK(is_writable(inside) == program_opened_it);
    CHECK(!program_opened_it || rguard_seal(sealed) == 0);
    CHECK(!is_writable(inside));
    CHECK(rguard_arena_reset(sealed) == 0);
    CHECK(!is_writable(inside));
    _exit(0);
}

static void child_fork_in_a_window(void)
{
    open_sealed(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    for (int bracket = 0; bracket < 2; bracket++) {
        CHECK(rguard_unseal(sealed) == 0);
        uint8_t *p = make_slot(sealed, 64);
        CHECK(bracket || rguard_seal(sealed) == 0);
        CHECK(rguard_window_run(own, 1, 1, fork_inside, p, NULL) == 0);
    }
}

TEST(test_a_fork_in_a_window_leaves_sealed_arenas_sealed)
{
    assert_exits(in_child(child_fork_in_a_window), 0);
}

static pid_t forked_pid;

static int fork_and_return(void *user)
{
    CHECK(write_declared(inside) == 0 && rguard_free(sealed, make_slot(sealed, 64)) == 0);
    forked_pid = fork();
    return *(int *)user;
}

/* The child's copy of the window is disabled, and its body comes back all the same. */
static void child_return_from_a_fork(void)
{
    open_sealed(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
    rguard_window *own = make_window(&sealed, 1, 0);
    for (int result = 0; result < 2; result++) {
        int rv = rguard_window_run(own, 1, 1, fork_and_return, &result, NULL);
        if (forked_pid == 0) {
            CHECK(rv == RGUARD_ESTATE);
            CHECK(!is_writable(inside) && rguard_seal(sealed) == RGUARD_ESTATE);
            CHECK(rguard_unseal(sealed) == 0 && is_writable(inside));
            CHECK(rguard_seal(sealed) == 0 && !is_writable(inside));
            _exit(0);
        }
        CHECK(rv == result);
        expect_child_exits(forked_pid);
    }
}

TEST(test_a_forked_child_returns_from_the_body)
{
    assert_exits(in_child(child_return_from_a_fork), 0);
}

static rguard_image *image;
static void (*forked_deed)(
    void); /* done by a child that is forked around each mprotect(), or NULL */

static void fork_here(void)
{
    void (*deed)(void) = forked_deed;
    forked_deed = NULL;
    if (deed != NULL) {
        pid_t pid = fork();
        CHECK(pid >= 0);
        if (pid == 0) {
            deed();
            _exit(0);
        }
        expect_child_exits(pid);
    }
    forked_deed = deed;
}

/* Takes the place of libc's: where a fork by another thread, which waits for the kernel's lock on the
 * mappings, gets its turn. */
int mprotect(void *p, size_t len, int prot)
{
    fork_here();
    int rv = (int)syscall(SYS_mprotect, p, len, prot);
    fork_here();
    return rv;
}

static void go_back_to_the_image(void)
{
    CHECK(stats_of(sealed).seal != RGUARD_SEAL_MPROTECT || !is_writable(inside));
    CHECK(rguard_image_restore(image, RGUARD_IMAGE_ALL) == 0);
    CHECK(stats_of(sealed).seal != RGUARD_SEAL_MPROTECT || !is_writable(inside));
    CHECK(rguard_check(sealed, RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(raw_load(inside) == 1);
}

static int write_free_and_give_up(void *user)
{
    CHECK(write_declared(inside) == 0 && rguard_free(sealed, user) == 0);
    return 5;
}

static void fork_beside(int seal, int slots)
{
    open_sealed(seal, slots);
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(rguard_unseal(sealed) == 0);
    uint8_t *p = make_slot(sealed, 5000);
    CHECK(rguard_seal(sealed) == 0);
    CHECK(rguard_image_create(sealed, &image) == 0);
    CHECK(rguard_image_take(image, RGUARD_IMAGE_ALL, 1, 1) == 0);
    forked_deed = go_back_to_the_image;
    CHECK(rguard_window_run(own, 1, 1, write_free_and_give_up, p, NULL) == 5);
    forked_deed = NULL;
}

static void child_fork_beside_sealed(void)
{
    fork_beside(RGUARD_SEAL_MPROTECT, RGUARD_SLOTS_PACKED);
}

static void child_fork_beside_quarantined(void)
{
    fork_beside(RGUARD_SEAL_CANARY, RGUARD_SLOTS_QUARANTINED);
}

TEST(test_a_fork_beside_another_threads_window)
{
    assert_exits(in_child(child_fork_beside_sealed), 0);
    assert_exits(in_child(child_fork_beside_quarantined), 0);
}

static void child_fork_with_an_alias(void)
{
    struct rguard_violation v;
    open_sealed(RGUARD_SEAL_ALIAS, RGUARD_SLOTS_PACKED);
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid > 0) {
        expect_child_exits(pid);
        CHECK(raw_load(inside) == 1); /* whatever the child did with its own */
        return;
    }
    struct rguard_owner o = {.size = sizeof o};
    size_t bytes = (size_t)(sealed->body_end - sealed->body);
    CHECK(mmap(sealed->body, bytes, PROT_READ, /* no place for the program's mappings */
               MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0) == MAP_FAILED);
    CHECK(rguard_owner(inside, &o) == 0 && o.arena == sealed);
    CHECK(!is_writable(inside));
    CHECK(rguard_arena_reset(sealed) == 0);
    CHECK(rguard_unseal(sealed) == 0);
    inside = make_slot(sealed, 64);
    CHECK(rguard_seal(sealed) == 0);
    rguard_window *own = make_window(&sealed, 1, 0);
    CHECK(rguard_window_run(own, 1, 1, write_declared, inside, &v) == 0);
    CHECK(raw_load(inside) == 3 && rguard_check(sealed, RGUARD_CHECK_FULL, NULL) == 0);
    rguard_window_destroy(own);
    rguard_arena_destroy(sealed);
    _exit(0);
}

TEST(test_a_forked_child_finds_alias_arenas_empty)
{
    assert_exits(in_child(child_fork_with_an_alias), 0);
}

TEST(test_again_without_each_facility)
{
    assert_passes_forced("no-madv-guard");
    assert_passes_forced("no-memfd");
    assert_passes_forced("no-uffd");
    assert_passes_forced("no-pagemap-scan");
    assert_passes_forced("no-huge-pages,no-pkeys");
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
