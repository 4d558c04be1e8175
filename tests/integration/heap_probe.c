/* SPDX-License-Identifier: Apache-2.0 */
/* A program for test_heap.py, which runs it on the guarded heap.
 *
 *     heap-probe STEP...
 *
 * The steps work on one block, so that a test can spell out a bug: "malloc=40 store=40 free". Each
 * is printed before it runs, and "done" after the last. Other steps are whole workloads, and
 * those that concern the rest of the process are in heap_probe_guest.c and heap_probe_pages.c. */
#include "heap_probe.h"

#include "guard/heap/room.h"
#include "guard/mitigation/padding.h"

#include <errno.h>
#include <malloc.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

void *fortified_memcpy(void *to, const void *from, size_t len, size_t room) __asm__("__memcpy_chk");

const struct rguard__heap *heap;
char *volatile block;
void *volatile sink;
volatile size_t length;
char **later_steps;
static char outside[1 << 20];
static atomic_bool stop;

/* ---- steps on one block ---------------------------------------------------------------------- */

__attribute__((noinline)) static void allocate_the_block(long n)
{
    length = (size_t)n;
    block = malloc(length);
    REQUIRE(block != NULL);
    memset(block, 'x', length);
}

/* Allocates and frees @n blocks of the block's length. */
static void churn(long n)
{
    for (long i = 0; i < n; i++) {
        sink = malloc(length);
        free(sink);
    }
}

enum bug { NO_BUG, OVERRUN, LONG_MEMCPY, LONG_MEMCMP, STALE_WRITE };

/* Runs @n applies that make the same calls. Only the last has the @bug, which changes an argument. */
static void strike_once(long n, enum bug bug)
{
    for (long i = 1; i <= n; i++) {
        /* The compiler must not give the last apply a copy of the calls. */
        const volatile enum bug now = i == n ? bug : NO_BUG;
        heap->begin();
        block = malloc(length);
        memcpy(block, outside, length + (now == LONG_MEMCPY));
        outside[0] = (char)memcmp(block, outside + 1, length + (now == LONG_MEMCMP));
        block[length - 1 + (now == OVERRUN)] = 'A';
        free(block);
        /* cppcheck-suppress deallocuse */
        (now == STALE_WRITE ? block : outside)[length / 2] = (char)(now == STALE_WRITE);
        heap->end();
    }
}

/* Requires that the heap notices if the words of the freed block at @at and @other change by the @bits. */
static void require_noticed(size_t at, size_t other, uint64_t bits)
{
    volatile uint64_t *const words = (volatile uint64_t *)(void *)block;
    for (int is_undone = 0; is_undone < 2; is_undone++) {
        words[at] ^= bits;
        words[other] ^= other != at ? bits : 0;
        REQUIRE(heap->is_intact() == is_undone);
    }
}

/* Damages about @n words of a freed block, one after another: by one bit, and by a swap or the same change nearby. */
static void damage_each_word(long n)
{
    const size_t all = length / sizeof(uint64_t);
    uint64_t *const words = malloc(length);
    for (size_t i = 0; i < all; i++) {
        words[i] = i << 8;
    }
    block = (char *)words;
    free(block);
    for (size_t i = all; i > 0; i -= all / (size_t)n < i ? all / (size_t)n + 1 : i) {
        require_noticed(i - 1, i - 1, 1);
        require_noticed(i - 1, i - 1, UINT64_C(1) << 63);
        for (size_t apart = 1; apart <= 16 && apart < i; apart *= 2) {
            require_noticed(i - 1, i - 1 - apart, ((i - 1) ^ (i - 1 - apart)) << 8);
            require_noticed(i - 1, i - 1 - apart, 1);
        }
    }
}

/* These call paths have frames of the same sizes, and differ only in the last of their return addresses. */
__attribute__((noinline)) static void renew_below(unsigned calls)
{
    if (calls > 0) {
        renew_below(calls - 1);
    } else {
        block = malloc(length);
        free(block);
    }
    sink = NULL;
}

#define PATH(n)                                          \
    __attribute__((noinline)) static void path_##n(void) \
    {                                                    \
        renew_below(3);                                  \
        outside[n] = 0;                                  \
    }
PATH(0)
PATH(1)
PATH(2)

/* Takes those paths at random until all are busy, and then the one with the number @last. */
static void take_paths(long last)
{
    static void (*const paths[])(void) = {path_0, path_1, path_2};
    unsigned seed = 1;
    for (volatile int i = 20000; i >= 0; i--) {
        const volatile long next = i > 0 ? rand_r(&seed) % 3 : last;
        paths[next]();
    }
}

static void never_reused(long n)
{
    for (long i = 0; i < n; i++) {
        sink = malloc(length);
        REQUIRE(sink != block);
        free(sink);
    }
}

static void *resized(void *p, size_t len)
{
    void *moved = realloc(p, len);
    REQUIRE(moved != NULL);
    return moved;
}

static const char *text_of(long n)
{
    memset(outside, 'y', (size_t)n);
    outside[n] = '\0';
    return outside;
}

static void on_finding(struct rguard_violation *v, uintptr_t fp, bool swept)
{
    (void)swept;
    dprintf(STDOUT_FILENO, "found %s %ld %d\n", rguard_violation_kind_name(v->kind),
            (long)v->slot_offset, fp != 0);
    _exit(3);
}

/* Prints the error, the distance, the block's length and its flags, and whether its site is known. */
static void on_finding_diagnose(struct rguard_violation *v, uintptr_t fp, bool swept)
{
    struct rguard__diagnosis d = {.error = 0};
    (void)fp, (void)swept;
    heap->diagnose(v, &d);
    dprintf(STDOUT_FILENO, "error %d by %lu of %lu with %d at %d\n", d.error, d.distance, d.len,
            d.flags, d.site != 0);
    _exit(3);
}

/* Allocates the block at a site that no other step uses. */
__attribute__((noinline)) static void allocate_at_the_site(long n)
{
    length = (size_t)n;
    block = malloc(length);
    REQUIRE(block != NULL && malloc_usable_size(block) == length);
}

/* Does the same below so many @calls. */
__attribute__((noinline)) static void allocate_deeply(long n, unsigned calls)
{
    calls > 0 ? allocate_deeply(n, calls - 1) : allocate_at_the_site(n);
    sink = block;
}

/* Allocates and frees @n further blocks of the block's length at that site. */
static void churn_at_the_site(long n)
{
    void *const kept = (void *)(uintptr_t)block;
    for (long i = 0; i < n; i++) {
        allocate_at_the_site((long)length);
        free((void *)(uintptr_t)block);
    }
    block = kept;
}

static uintptr_t site_of_the_block(void)
{
    struct rguard__diagnosis d;
    heap->diagnose(
        &(struct rguard_violation){
            .kind = RGUARD_V_BOUNDS, .arena_id = RGUARD_HEAP_ARENA_ID, .address = (uintptr_t)block},
        &d);
    REQUIRE(d.site != 0);
    return d.site;
}

/* Gives the site of allocate_at_the_site() the mitigation @flags. */
static void mitigate_the_site(long flags)
{
    allocate_at_the_site(1);
    heap->mitigate(site_of_the_block(), (uint8_t)flags, &(struct rguard__scope){});
    free(block);
}

/* Gives the site of allocate_at_the_site() any @flags, as a replica would. */
static void mitigate_finely(long flags)
{
    char *const older = block;
    allocate_at_the_site(1);
    heap->mitigate(site_of_the_block(), (uint16_t)flags, &(struct rguard__scope){{0}});
    heap->use_room(true);
    free(block);
    block = older;
}

/* Returns a length beside that of a room or of 1 MiB, or one near the @last. */
static size_t next_length(size_t last, size_t most, unsigned *seed)
{
    const size_t edge = ((size_t)256 << 4 * (rand_r(seed) % 5)) - 8, r = (size_t)rand_r(seed);
    const size_t len = r % 5 == 0   ? edge - r % 3
                       : r % 5 == 1 ? last + r % 8
                                    : last - last / 16 + r % (last / 8 + 2);
    return len <= most ? len : 1 + r % 300;
}

/* Resizes a block with the mitigation @flags, and one without any, to the same random lengths. The first must
 * keep its contents, get zeros, and stay wherever the second does. With room it moves only by outgrowing that. */
static void resize_beside_a_plain_block(long flags)
{
    const bool has_room = (flags & RGUARD__ROOM) != 0;
    unsigned seed = 1;
    mitigate_finely(flags);
    allocate_at_the_site(1);
    void *plain = malloc(1);
    block[0] = 'x';
    for (unsigned i = 0; i < (has_room ? 300 : 3000); i++) {
        const size_t len = next_length(length,
                                       !has_room ? 120000
                                       : i < 50  ? SIZE_MAX
                                                 : 2 << 20,
                                       &seed);
        const uintptr_t before = (uintptr_t)block, plain_before = (uintptr_t)plain;
        block = resized(block, len);
        plain = resized(plain, len);
        REQUIRE((uintptr_t)block == before || (uintptr_t)plain != plain_before);
        REQUIRE(!has_room || ((uintptr_t)block != before) == rguard__outgrows_room(length, len));
        REQUIRE(malloc_usable_size(block) == len);
        for (size_t at = 0; at < len + rguard__padding_behind((unsigned)flags);
             at += at + 99 < len ? 61 : 1) {
            REQUIRE(block[at] == (at < len && at < length ? 'x' : 0));
        }
        memset(block, 'x', length = len);
    }
    free(plain);
}

/* Requires that a trap has caught an overrun by @n bytes of the block's site, or for 0 that none has. */
static void require_trapped(long n)
{
    struct rguard_violation v;
    struct rguard__diagnosis d;
    REQUIRE(heap->trapped(&v, &d) == (n != 0));
    REQUIRE(n == 0 ||
            (d.distance == (uint64_t)n && d.len == length && d.site == site_of_the_block()));
}

/* Requires that the hits are the digits of @n: overruns, underruns, uses after free, double frees. */
static void require_hits(long n)
{
    uint64_t hits[RGUARD__ERRORS];
    heap->hits(hits);
    for (int error = RGUARD__DOUBLE_FREE; error >= RGUARD__OVERRUN; error--, n /= 10) {
        REQUIRE(hits[error] == (uint64_t)(n % 10));
    }
}

static void await_sweeps(long n)
{
    struct rguard__heap_stats stats = {0};
    for (int i = 0; i < 3000 && stats.sweeps < (uint64_t)n; i++) {
        usleep(10000);
        heap->stats(&stats);
    }
}

/* ---- workloads ------------------------------------------------------------------------------- */

static void require_refused(const void *p)
{
    REQUIRE(p == NULL && errno == ENOMEM);
    errno = 0;
}

/* This is what C, POSIX and glibc promise of the malloc family. */
static void contract(long unused)
{
    volatile size_t huge = SIZE_MAX - (size_t)unused;
    void *p = NULL;
    require_refused(malloc(huge));
    require_refused(malloc(huge >> 24));
    require_refused(calloc(huge / 2, 4));
    require_refused(pvalloc(huge));
    require_refused(memalign(64, huge));
    REQUIRE(posix_memalign(&p, 24, 1) == EINVAL && posix_memalign(&p, 64, huge) == ENOMEM);
    block = strdup("kept");
    require_refused(realloc(block, huge));
    require_refused(reallocarray(block, huge / 2, 4));
    REQUIRE(strcmp(block, "kept") == 0 && (sink = realloc(block, (size_t)unused)) == NULL);
    REQUIRE((sink = malloc(0)) != NULL && malloc_usable_size(sink) == 0 && (p = malloc(0)) != sink);
    for (size_t align = 1; align <= (size_t)4 << 20; align *= 2) {
        for (size_t len = 0; len < 300000; len = len * 7 + 1) {
            block = aligned_alloc(align, len);
            REQUIRE(block != NULL && (uintptr_t)block % align == 0 && (uintptr_t)block % 16 == 0);
            REQUIRE(malloc_usable_size(block) == len);
            memset(block, 1, len);
            errno = EDOM;
            free(block);
            REQUIRE(errno == EDOM);
        }
    }
    REQUIRE((uintptr_t)valloc(5) % (uintptr_t)getpagesize() == 0);
    REQUIRE(malloc_usable_size(pvalloc(5)) == (size_t)getpagesize());
    block = malloc(8);
    REQUIRE(stpncpy(block, "ab", 8) == block + 2 && memcmp(block, "ab\0\0\0\0\0", 8) == 0);
    REQUIRE(strncat(strcat(block, "cd"), text_of(9), 3) == block && strcmp(block, "abcdyyy") == 0);
    REQUIRE(stpcpy(block, text_of(7)) == block + 7 && mempcpy(block, "12", 2) == block + 2);
    REQUIRE(strncpy(outside, memset(block, 'z', 8), 8) == outside);
}

/* Threads pass blocks to each other through this array. */
#define SHARED 512u
static _Atomic(unsigned char *) shared[SHARED];

static size_t random_length(unsigned *seed)
{
    const unsigned kind = (unsigned)rand_r(seed) % 256;
    return (size_t)rand_r(seed) % (kind == 0 ? 600000 : kind < 16 ? 9000 : 200);
}

/* Each block is filled with a byte that its length decides. */
static void require_content(const unsigned char *p, size_t len, unsigned char byte)
{
    REQUIRE(len == 0 || (p[0] == byte && memcmp(p, p + 1, len - 1) == 0));
}

/* Each of @n new blocks is zero, and so is what realloc() adds, whatever lay there before. */
static void zeros(long n)
{
    unsigned seed = 1;
    for (long i = 0; i < n; i++) {
        const size_t len = random_length(&seed) * (i % 50 == 0 ? 9 : 1) + 2;
        const size_t less = len - (size_t)rand_r(&seed) % (len / 2), more = less + len / 8;
        unsigned char *p = i % 5 == 0 ? aligned_alloc((size_t)64 << i % 8, len) : malloc(len);
        require_content(p, len, 0);
        p = resized(resized(memset(p, 'z', len), less), more);
        require_content(p + less, more - less, 0);
        free(memset(p, 'z', more));
    }
}

static void *mix(void *rounds)
{
    static atomic_uint next_seed;
    unsigned seed = ++next_seed;
    for (long i = 0; i < (long)rounds && !stop; i++) {
        if (i % 64 == 0) {
            heap->end();
            heap->begin();
        }
        const size_t len = random_length(&seed) + 1;
        unsigned char *p = atomic_exchange(&shared[(unsigned)rand_r(&seed) % SHARED], NULL);
        const size_t old = malloc_usable_size(p);
        require_content(p, old, (unsigned char)old);
        if (rand_r(&seed) % 3 == 0) {
            p = resized(p, len);
            require_content(p, old < len ? old : len, (unsigned char)old);
        } else {
            free(p);
            require_content(p = calloc(1, len), len, 0);
        }
        free(atomic_exchange(&shared[(unsigned)rand_r(&seed) % SHARED], memset(p, (int)len, len)));
    }
    return NULL;
}

static void *check_until_stopped(void *unused)
{
    while (!stop) {
        heap->check_all();
    }
    return unused;
}

/* Threads come and go, and free each other's blocks, while another checks the heap. */
static void threads(long rounds)
{
    pthread_t checker, workers[3];
    REQUIRE(pthread_create(&checker, NULL, check_until_stopped, NULL) == 0);
    for (int generation = 0; generation < 4; generation++) {
        for (int i = 0; i < 3; i++) {
            REQUIRE(pthread_create(&workers[i], NULL, mix, (void *)rounds) == 0);
        }
        for (int i = 0; i < 3; i++) {
            pthread_join(workers[i], NULL);
        }
    }
    stop = true;
    pthread_join(checker, NULL);
}

static void *allocate_large_blocks(void *unused)
{
    while (!stop) {
        void *volatile p = malloc(200000);
        free(p);
    }
    return unused;
}

static void allocate_in_handler(void)
{
    sink = malloc(200000);
    free(sink);
}

/* The other thread is inside the heap nearly all the time. A child that inherits its lock hangs.
 * Only the later forks have a handler that allocates, because that waits until the other thread has
 * left the heap, and on a busy machine it stays outside. */
static void forks(long n)
{
    const long half = n / 2;
    pthread_t other;
    REQUIRE(pthread_create(&other, NULL, allocate_large_blocks, NULL) == 0);
    for (int status; n-- > 0;) {
        REQUIRE(n != half || pthread_atfork(allocate_in_handler, NULL, NULL) == 0);
        usleep(200);
        const pid_t child = fork();
        if (child == 0) {
            alarm(10);
            allocate_in_handler();
            heap->check_all();
            _exit(0);
        }
        REQUIRE(waitpid(child, &status, 0) == child && status == 0);
    }
    stop = true;
    pthread_join(other, NULL);
}

long resident_mib(void)
{
    long pages = 0;
    FILE *f = fopen("/proc/self/statm", "r");
    REQUIRE(f != NULL && fscanf(f, "%*d %ld", &pages) == 1 && fclose(f) == 0);
    return pages * getpagesize() >> 20;
}

/* Fills @mib with blocks of one size after another. Each size must fit where the last one was. */
static void sizes(long mib)
{
    for (size_t len = 100; len < 1000000; len *= 9) {
        void **list = NULL;
        for (size_t bytes = 0; bytes < (size_t)mib << 20; bytes += len) {
            void **p = memset(malloc(len), 1, len);
            *p = list;
            list = p;
        }
        REQUIRE(resident_mib() < mib * 3 / 2);
        for (void **next; list != NULL; list = next) {
            next = *list;
            free(list);
        }
        REQUIRE(resident_mib() < mib / 2);
    }
}

/* A block that grows in small steps must seldom move, or the copying would take quadratic time. */
static void grow(long mib)
{
    size_t copied = 0;
    block = NULL;
    for (size_t len = 1000; len < (size_t)mib << 20; len += 1000) {
        const uintptr_t before = (uintptr_t)block;
        block = resized(block, len);
        copied += (uintptr_t)block != before ? len : 0;
        REQUIRE(len == 1000 || block[len - 1001] == (char)(len - 1000));
        block[len - 1] = (char)len;
        length = len;
    }
    REQUIRE(copied < 8 * length);
}

/* ---- the command line ------------------------------------------------------------------------ */

static void run_workload(const char *name, long n)
{
    STEP("contract", contract(n))
    STEP("untouched", block = malloc(length = (size_t)n))
    STEP("zeros", zeros(n))
    STEP("threads", threads(n))
    STEP("forks", forks(n))
    STEP("sizes", sizes(n))
    STEP("grow", grow(n))
    STEP("exit", _exit(0))
    run_on_pages(name, n);
}

static void run(const char *name, long n)
{
    STEP("malloc", allocate_the_block(n))
    STEP("realloc", sink = realloc(block, (size_t)n))
    STEP("resize", block = resized(block, (size_t)n))
    STEP("free", free(block + n))
    STEP("free-global", block = outside, free(block))
    STEP("store", block[n] = 'A')
    STEP("smear", for (long i = 0; i < n; i++)((volatile char *)block)[i] = 'A')
    STEP("keep", sink = block)
    STEP("smear-kept", for (long i = 0; i < n; i++)((volatile char *)sink)[i] = 'A')
    STEP("load", outside[0] = ((volatile char *)block)[n])
    STEP("memcpy", memcpy(block, outside, (size_t)n))
    STEP("memcpy-from", memcpy(outside, block, (size_t)n))
    STEP("memcpy-at", memcpy(block + n, outside, length))
    STEP("fortified", fortified_memcpy(outside, block, (size_t)n, sizeof outside))
    STEP("copied", REQUIRE(outside[n - 1] == 'x' && outside[n] == 0))
    STEP("memcmp", outside[0] = (char)memcmp(outside + 1, block, (size_t)n))
    STEP("strcpy-from", strcpy(outside, block))
    STEP("usable", REQUIRE(malloc_usable_size(block) == length))
    STEP("kept", REQUIRE(block[n] == 'x'))
    STEP("memmove", memmove(block, outside, (size_t)n))
    STEP("mempcpy", sink = mempcpy(block, outside, (size_t)n))
    STEP("memset", memset(block, 0, (size_t)n))
    STEP("strcpy", strcpy(block, text_of(n - 1)))
    STEP("stpcpy", sink = stpcpy(block, text_of(n - 1)))
    STEP("strncpy", strncpy(block, "", (size_t)n))
    STEP("stpncpy", sink = stpncpy(block, "", (size_t)n))
    STEP("strcat", strcat(strcpy(block, "a"), text_of(n - 2)))
    STEP("strncat", strncat(strcpy(block, "a"), text_of(n), (size_t)n - 2))
    STEP("mlock", REQUIRE(mlock(block, length) == 0))
    STEP("churn-other", length += 100, churn(n), length -= 100)
    STEP("churn-site", churn_at_the_site(n))
    STEP("churn", churn(n))
    STEP("once-overrun", strike_once(n, OVERRUN))
    STEP("once-memcpy", strike_once(n, LONG_MEMCPY))
    STEP("once-memcmp", strike_once(n, LONG_MEMCMP))
    STEP("once-stale", strike_once(n, STALE_WRITE))
    STEP("each-word", damage_each_word(n))
    STEP("paths", take_paths(n))
    STEP("never-reused", never_reused(n))
    STEP("attach", REQUIRE(heap->attach(on_finding) == 0))
    STEP("diagnose", REQUIRE(heap->attach(on_finding_diagnose) == 0))
    STEP("mitigate-all", heap->mitigate(0, (uint8_t)n, &(struct rguard__scope){}))
    STEP("mitigate-site", mitigate_the_site(n))
    STEP("mitigate-finely", mitigate_finely(n))
    STEP("beside-plain", resize_beside_a_plain_block(n))
    STEP("moved", REQUIRE((sink != block) == n))
    STEP("lost", REQUIRE(heap->lost_writes() == (uint64_t)n))
    STEP("own-loss", REQUIRE(rguard__heap_knows_of_loss(heap) == n))
    STEP("long-quarantine", heap->lengthen_quarantine())
    STEP("traps", heap->set_traps((uint64_t)n, 2))
    STEP("trapped", require_trapped(n))
    STEP("at-site", allocate_at_the_site(n))
    STEP("excuse", heap->excuse(site_of_the_block()))
    STEP("reads", REQUIRE(heap->n_survived(RGUARD_ACCESS_READ) == (uint64_t)n))
    STEP("writes", REQUIRE(heap->n_survived(RGUARD_ACCESS_WRITE) == (uint64_t)n))
    STEP("deep-site", allocate_deeply(n, RGUARD_SLOT_FRAMES))
    STEP("record", heap->record_callers(site_of_the_block(), length))
    STEP("hit-frames", REQUIRE(heap->last_hit((uint64_t[RGUARD_SLOT_FRAMES]){0}) == n))
    STEP("hits", require_hits(n))
    STEP("zero", REQUIRE(block[n] == 0))
    STEP("stored", REQUIRE(block[n] == 'A'))
    STEP("begin", heap->begin())
    STEP("end", heap->end())
    STEP("check-all", heap->check_all())
    STEP("await-sweeps", await_sweeps(n))
    run_workload(name, n);
}

int main(int argc, char **argv)
{
    heap = rguard__heap(NULL);
    REQUIRE(heap != NULL);
    for (int i = 1; i < argc; i++) {
        char *value = strchr(argv[i], '=');
        dprintf(STDOUT_FILENO, "%s\n", argv[i]);
        if (value != NULL) {
            *value++ = '\0';
        }
        later_steps = argv + i + 1;
        run(argv[i], value != NULL ? atol(value) : 0);
    }
    dprintf(STDOUT_FILENO, "done\n");
    return 0;
}
