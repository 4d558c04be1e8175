/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of heap-probe (heap_probe.c) that concern the process around the heap: system calls,
 * signals, threads, and what the heap costs in memory and page faults. */
#include "heap_probe.h"

#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

static char bytes[64];

/* ---- system calls ---------------------------------------------------------------------------- */

/* Returns a socket from which @n bytes can be read. What is written to it goes to *@peer. */
static int socket_with(long n, int *peer)
{
    int pair[2];
    REQUIRE(socketpair(AF_UNIX, SOCK_STREAM, 0, pair) == 0);
    REQUIRE(write(pair[1], memset(bytes, 'r', sizeof bytes), (size_t)n) == n);
    *peer = pair[1];
    return pair[0];
}

/* Has the kernel read or fill @n bytes of the block, and requires that all of them get through. */
static void transfer(const char *name, long n)
{
    int peer;
    const size_t len = (size_t)n;
    const int fd = socket_with(n, &peer), file = memfd_create("file", 0);
    struct iovec parts[] = {{bytes, 0}, {block, len}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 2};
    REQUIRE(write(file, bytes, len) == n);
    STEP("read", REQUIRE(read(fd, block, len) == n))
    STEP("offer", REQUIRE(read(fd, block, 100000) == n))
    STEP("pread", REQUIRE(pread(file, block, len, 0) == n))
    STEP("readv", REQUIRE(readv(fd, parts, 2) == n))
    STEP("recv", REQUIRE(recv(fd, block, len, 0) == n))
    STEP("recvmsg", REQUIRE(recvmsg(fd, &message, 0) == n))
    STEP("write", REQUIRE(write(fd, block, len) == n && read(peer, bytes, 1) == 1 && *bytes == 'x'))
    STEP("fwrite", REQUIRE(fwrite(block, 1, len, fdopen(file, "w")) == len))
    STEP("open", block[0] = '/', block[1] = 0, free(block), REQUIRE(open(block, O_RDONLY) >= 0))
    STEP("pwrite", REQUIRE(pwrite(file, block, len, 0) == n))
    STEP("writev", REQUIRE(writev(fd, parts, 2) == n))
    STEP("send", REQUIRE(send(fd, block, len, 0) == n))
    STEP("sendmsg", REQUIRE(sendmsg(fd, &message, 0) == n))
    errx(64, "there is no step '%s'", name);
}

/* Runs the later steps in a new image whose every madvise() succeeds and does nothing, as it does
 * under qemu-user. */
static void pretend(void)
{
    struct sock_filter code[] = {BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
                                 BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_madvise, 0, 1),
                                 BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | 0),
                                 BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)};
    REQUIRE(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
            prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, code}) == 0);
    REQUIRE(execv("/proc/self/exe", later_steps - 1) == 0);
}

/* ---- signals --------------------------------------------------------------------------------- */

static void on_crash(int signo)
{
    _exit(signo == SIGSEGV ? 7 : 8);
}

static void install_handler(void)
{
    struct sigaction act = {.sa_handler = on_crash, .sa_flags = (int)SA_RESETHAND}, old;
    REQUIRE(sigaction(SIGSEGV, &act, &old) == 0);
    REQUIRE(sigaction(SIGSEGV, NULL, &old) == 0 && old.sa_handler == on_crash);
}

/* Rust's runtime has such a handler. Below its stack lies a guard page. */
static void handle_on_a_small_stack(void)
{
    const size_t page = (size_t)getpagesize(), size = (size_t)sysconf(_SC_MINSIGSTKSZ) + 8192;
    char *p = mmap(NULL, page + size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    const struct sigaction act = {.sa_handler = on_crash, .sa_flags = SA_ONSTACK};
    REQUIRE(mprotect(p, page, PROT_NONE) == 0);
    REQUIRE(sigaltstack(&(stack_t){.ss_sp = p + page, .ss_size = size}, NULL) == 0);
    REQUIRE(sigaction(SIGSEGV, &act, NULL) == 0);
}

/* The child resets the handler, as Python's does before it starts a program. */
static void reset_in_child(void)
{
    if (vfork() == 0) {
        signal(SIGSEGV, SIG_DFL);
        _exit(0);
    }
}

static void block_signals(void)
{
    sigset_t all;
    sigfillset(&all);
    REQUIRE(pthread_sigmask(SIG_BLOCK, &all, NULL) == 0 &&
            sigprocmask(SIG_SETMASK, &all, NULL) == 0);
}

static void read_the_block(int signo)
{
    REQUIRE(block[signo] == 'x');
}

static void read_in_handler(void)
{
    struct sigaction act = {.sa_handler = read_the_block};
    sigfillset(&act.sa_mask);
    REQUIRE(sigaction(SIGUSR1, &act, NULL) == 0 && raise(SIGUSR1) == 0);
}

static volatile sig_atomic_t n_forks;

static void fork_and_wait(int signo)
{
    const pid_t child = fork();
    child == 0 ? _exit(0) : (void)waitpid(child, &signo, 0);
    n_forks++;
}

/* The signals often come while the one thread holds a lock of the heap. */
static void fork_in_handler(long n)
{
    signal(SIGPROF, fork_and_wait);
    REQUIRE(setitimer(ITIMER_PROF, &(struct itimerval){{0, 1000}, {0, 1000}}, NULL) == 0);
    while (n_forks < n) {
        malloc_trim(0);
    }
    signal(SIGPROF, SIG_IGN);
}

static ucontext_t home;

/* The return address is garbage, as it is on the stacks of some coroutine libraries. If there is a
 * block, it is read too. */
static void allocate_on_a_stack_without_end(void)
{
    ((volatile uintptr_t *)__builtin_frame_address(0))[1] = 4096;
    for (int i = 0; i < 100; i++) {
        free(sink = malloc(24));
    }
    if (block != NULL) {
        memcpy(bytes, block, 1);
    }
    setcontext(&home);
}

static void run_a_coroutine(void)
{
    static char stack[65536];
    ucontext_t other;
    REQUIRE(getcontext(&other) == 0);
    other.uc_stack = (stack_t){.ss_sp = stack, .ss_size = sizeof stack};
    makecontext(&other, allocate_on_a_stack_without_end, 0);
    REQUIRE(swapcontext(&home, &other) == 0);
}

/* The frame of this function has the size that its caller asks for. */
__attribute__((noinline)) static void allocate_below_an_array(int bytes_in_frame)
{
    volatile char array[bytes_in_frame];
    array[0] = 0;
    free(sink = malloc(length + (size_t)array[0]));
}

/* This runs on a thread whose stack has a guard page below it, and then the coroutine's stack. */
static void *switch_below_the_guard(void *stack)
{
    ucontext_t other;
    allocate_below_an_array(3000);
    REQUIRE(getcontext(&other) == 0);
    other.uc_stack = (stack_t){.ss_sp = stack, .ss_size = 65536};
    other.uc_link = &home;
    makecontext(&other, (void (*)(void))allocate_below_an_array, 1, 8);
    REQUIRE(swapcontext(&home, &other) == 0);
    return NULL;
}

static void run_on_adjacent_stacks(void)
{
    char *all = mmap(NULL, 1 << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    pthread_attr_t how;
    pthread_t thread;
    REQUIRE(mprotect(all + 65536, 65536, PROT_NONE) == 0 && pthread_attr_init(&how) == 0);
    REQUIRE(pthread_attr_setstack(&how, all + (1 << 17), (1 << 20) - (1 << 17)) == 0);
    REQUIRE(pthread_create(&thread, &how, switch_below_the_guard, all) == 0);
    pthread_join(thread, NULL);
}

static void allocate_and_end(int unused)
{
    for (size_t i = 0; i < 20000; i++) {
        free(sink = malloc(i % 900 + (size_t)unused));
    }
    _exit(0);
}

enum second_stack { BESIDE_A_FILE, WITHOUT_SIGNALS, IN_A_CRASH_HANDLER, WITH_LITTLE_ROOM };

/* The second stack lies below the thread's own. Between them is a file that is mapped beyond its end,
 * where a read raises SIGBUS, or a guard. */
static void *switch_to_a_second_stack(void *how)
{
    const size_t room = (long)how == WITH_LITTLE_ROOM ? 2048 : 65536;
    char *const all = sink;
    const stack_t stack = {.ss_sp = all + 65536, .ss_size = room};
    ucontext_t other;
    REQUIRE(mprotect(all, 65536, PROT_NONE) == 0 && mprotect(all + 131072, 65536, PROT_NONE) == 0);
    if ((long)how == BESIDE_A_FILE) {
        REQUIRE(mmap(all + 131072, 65536, PROT_READ, MAP_SHARED | MAP_FIXED, memfd_create("", 0),
                     0) != MAP_FAILED);
    } else if ((long)how == IN_A_CRASH_HANDLER) {
        const struct sigaction act = {.sa_handler = allocate_and_end, .sa_flags = SA_ONSTACK};
        REQUIRE(sigaltstack(&stack, NULL) == 0 && sigaction(SIGSEGV, &act, NULL) == 0);
        raise(SIGSEGV);
    }
    REQUIRE(getcontext(&other) == 0);
    other.uc_stack = stack;
    other.uc_link = &home;
    if ((long)how == WITHOUT_SIGNALS) {
        sigfillset(&other.uc_sigmask);
    }
    makecontext(&other,
                (long)how == BESIDE_A_FILE ? (void (*)(void))allocate_and_end
                                           : allocate_on_a_stack_without_end,
                1, 0);
    REQUIRE(swapcontext(&home, &other) == 0);
    return NULL;
}

static void run_on_a_second_stack(long how)
{
    char *all = mmap(NULL, 1 << 20, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    pthread_attr_t attr;
    pthread_t thread;
    sink = all;
    REQUIRE(pthread_attr_init(&attr) == 0);
    REQUIRE(pthread_attr_setstack(&attr, all + (1 << 18), (1 << 20) - (1 << 18)) == 0);
    REQUIRE(pthread_create(&thread, &attr, switch_to_a_second_stack, (void *)how) == 0);
    pthread_join(thread, NULL);
}

/* The C library allocates in this call while it holds the thread's lock. */
static void *ask_for_the_stack_first(void *unused)
{
    pthread_attr_t attr;
    REQUIRE(pthread_getattr_np(pthread_self(), &attr) == 0 && pthread_attr_destroy(&attr) == 0);
    return unused;
}

/* Requires that no more than @n of many blocks get a guard page, and nearly as many. */
static void guards_at_most(long n)
{
    struct rguard__heap_stats stats;
    for (long i = 0; i < 2 * n; i++) {
        sink = malloc(24);
    }
    heap->stats(&stats);
    REQUIRE(stats.guarded_blocks <= (uint64_t)n && stats.guarded_blocks > (uint64_t)n * 9 / 10);
}

void register_frame(const void *table) __asm__("__register_frame");

static void *unwind_for_ever(void *unused)
{
    for (;;) {
        allocate_below_an_array(16);
        allocate_below_an_array(64);
    }
    return unused;
}

/* Once a program has registered generated code, the unwinder takes a lock, which no child may
 * inherit. This table has one empty entry. A frame of varying size always needs the unwinder. */
static void fork_beside_the_unwinder(long n)
{
    static const uint32_t table[8] = {12, 0, 1};
    pthread_t other;
    register_frame(table);
    length = 2 << 20;
    for (int i = 0; i < 3; i++) {
        REQUIRE(pthread_create(&other, NULL, unwind_for_ever, NULL) == 0);
    }
    for (int status; n-- > 0;) {
        const pid_t child = fork();
        if (child == 0) {
            alarm(10);
            allocate_below_an_array(16);
            _exit(0);
        }
        REQUIRE(waitpid(child, &status, 0) == child && status == 0);
    }
}

static void unprotect(int signo)
{
    (void)signo;
    REQUIRE(mprotect(block, (size_t)getpagesize(), PROT_READ | PROT_WRITE) == 0);
}

/* The program's own handler gets the faults in its blocks, and it may free one that it has
 * protected. */
static void protect(long n)
{
    char *const start = malloc(length = (size_t)n);
    block = start + -(uintptr_t)start % (uintptr_t)getpagesize();
    signal(SIGSEGV, unprotect);
    for (int i = 0; i < 3; i++) {
        REQUIRE(mprotect(block, (size_t)getpagesize(), PROT_NONE) == 0);
        block[i] = 1;
    }
    signal(SIGSEGV, SIG_DFL);
    REQUIRE(mprotect(block, (size_t)getpagesize(), PROT_NONE) == 0);
    free(start);
}

/* ---- threads --------------------------------------------------------------------------------- */

static pthread_barrier_t barrier;

static void *read_stale_blocks(void *rounds)
{
    for (long i = 0; i < (long)rounds; i++) {
        if (pthread_barrier_wait(&barrier) != 0) {
            free(block = memset(malloc(2 << 20), 'x', 2 << 20));
        }
        pthread_barrier_wait(&barrier);
        REQUIRE(block[i] == 'x');
    }
    return NULL;
}

static void *allocate_and_idle(void *seed)
{
    unsigned r = (unsigned)(uintptr_t)seed;
    for (int i = 0; i < 600; i++) {
        const size_t len = (size_t)(16 + rand_r(&r) % 16) << rand_r(&r) % 12;
        free(memset(malloc(len), 1, len));
    }
    if (pthread_barrier_wait(&barrier) != 0) {
        REQUIRE(resident_mib() < 200);
    }
    pthread_barrier_wait(&barrier);
    return NULL;
}

static void *meet(void *unused)
{
    pthread_barrier_wait(&barrier);
    return unused;
}

/* The C library frees what the stacks of earlier threads held on a later thread, as that ends. */
static void detached_threads(long n)
{
    pthread_t thread;
    REQUIRE(pthread_barrier_init(&barrier, NULL, 20) == 0);
    for (long i = 1; i <= n; i++) {
        REQUIRE(i % 20 == 0 ? meet(NULL) == NULL && usleep(2000) == 0
                            : pthread_create(&thread, NULL, meet, NULL) == 0 &&
                                  pthread_detach(thread) == 0);
    }
    REQUIRE(resident_mib() < 10 * getpagesize() / 4096);
}

/* Runs @n threads, of which each gets @argument, or its number if that is 0. */
static void run_threads(long n, void *(*run)(void *), long argument)
{
    pthread_t threads[500];
    REQUIRE(n <= 500 && pthread_barrier_init(&barrier, NULL, (unsigned)n) == 0);
    for (long i = 0; i < n; i++) {
        REQUIRE(pthread_create(&threads[i], NULL, run, (void *)(argument != 0 ? argument : i)) ==
                0);
    }
    for (long i = 0; i < n; i++) {
        pthread_join(threads[i], NULL);
    }
}

/* ---- costs ----------------------------------------------------------------------------------- */

static uint64_t guarded_blocks(void)
{
    struct rguard__heap_stats stats;
    heap->stats(&stats);
    return stats.guarded_blocks;
}

/* All blocks of sites() come through these two functions, which have no tail call. */
__attribute__((noinline)) static void *inner_wrapper(void)
{
    return memset(malloc(24), 0, 1);
}

__attribute__((noinline)) static bool wrapper_gets_guarded(bool keep)
{
    const uint64_t before = guarded_blocks();
    void *p = inner_wrapper();
    const bool guarded = guarded_blocks() > before;
    free(keep ? NULL : p);
    return guarded;
}

/* A busy caller of a wrapper is sampled now and then, one that frees nothing takes few guard pages,
 * and a new caller of the same wrapper still gets one at once. */
static void sites(long n)
{
    long guarded = 0, kept = 0;
    for (long i = 0; i < n; i++) {
        guarded += wrapper_gets_guarded(false);
        kept += wrapper_gets_guarded(true);
    }
    REQUIRE(guarded > 8 && guarded < n / 100 && kept < n / 500);
    REQUIRE(wrapper_gets_guarded(false));
}

#define EIGHT_TIMES(x) x x x x x x x x

/* The 512 call paths of a start use up the budget, and the 64 of the first apply still get their own. */
static void paths_after_a_start(void)
{
    long guarded = 0;
    EIGHT_TIMES(EIGHT_TIMES(EIGHT_TIMES((void)wrapper_gets_guarded(false);)))
    heap->begin();
    EIGHT_TIMES(EIGHT_TIMES(guarded += wrapper_gets_guarded(false);))
    heap->end();
    REQUIRE(guarded == 64);
}

/* These stand for a store whose blocks all come by one call path, and through wrappers. */
static void keep_record(char *record)
{
    sink = record;
}

__attribute__((noinline)) static void drop_record(char *record)
{
    free(record);
    sink = NULL;
}

static void drop_record_otherwise(char *record)
{
    drop_record(record);
    bytes[0] = 0;
}

static void read_dropped_record(char *record)
{
    drop_record(record);
    bytes[0] = *(volatile char *)record;
}

static void write_dropped_record(char *record)
{
    drop_record(record);
    *(volatile char *)record = 1;
}

static void overrun_record(char *record)
{
    ((volatile char *)record)[length] = 1;
    sink = record;
}

__attribute__((noinline)) static char *new_record(void)
{
    char *record = malloc(length);
    sink = record;
    return record;
}

/* Passes @n new records to @use, but every @period-th to @other. Returns how many got a guard page. */
__attribute__((noinline)) static long serve(long n, void (*use)(char *), long period,
                                            void (*other)(char *))
{
    long guarded = 0;
    for (long i = 1; i <= n; i++) {
        const uint64_t before = guarded_blocks();
        char *record = new_record();
        guarded += guarded_blocks() > before;
        (*(void (*volatile *)(char *))(i % period == 0 ? &other : &use))(record);
    }
    return guarded;
}

/* Every call path has run often before the store is filled with @n records, so none renews the sample.
 * Afterwards the bad read must be seen again. */
static void fill_store(long n)
{
    void (*const volatile phases[])(char *) = {read_dropped_record, keep_record,
                                               read_dropped_record};
    uint64_t seen = 0;
    for (volatile long i = 0; i < 2 || heap->n_survived(RGUARD_ACCESS_READ) == seen; i++) {
        REQUIRE(i < 100000);
        seen = heap->n_survived(RGUARD_ACCESS_READ);
        (void)serve(i == 1 ? n : 100, phases[i < 2 ? i : 2], 1, phases[i < 2 ? i : 2]);
    }
}

/* At 500,000 blocks a second, the third second's are sampled so often that 1,000 of them have one in
 * the sample in 9 of 10 cases. A slower machine samples no less, so a stall is not made up for. */
static void sample_at_speed(void)
{
    long guarded = 0;
    struct timespec at = {0}, now;
    for (volatile int ms = 0; ms < 3000; ms++) {
        REQUIRE(clock_gettime(CLOCK_MONOTONIC, &now) == 0);
        if ((now.tv_sec - at.tv_sec) * 1000 + (now.tv_nsec - at.tv_nsec) / 1000000 > 5) {
            at = now;
        }
        guarded = (ms > 2000 ? guarded : 0) + serve(500, drop_record, 1, drop_record);
        at.tv_sec += (at.tv_nsec + 1000000) / 1000000000;
        at.tv_nsec = (at.tv_nsec + 1000000) % 1000000000;
        (void)clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &at, NULL);
    }
    REQUIRE(guarded > 500000 / 430);
}

/* The block that follows a free by a new call path is sampled, however busy its own path is. */
static void sample_after_a_new_path(long n)
{
    for (volatile int i = 0; i < 2; i++) {
        const long guarded = serve(i == 0 ? n : 1, drop_record, n, drop_record_otherwise);
        REQUIRE(guarded > 0);
    }
}

/* The sweep makes a pass after an apply, and then none while the process sleeps. */
static void rest(void)
{
    struct rguard__heap_stats before, after;
    heap->stats(&before);
    heap->begin();
    heap->end();
    for (after = before; after.sweeps == before.sweeps; heap->stats(&after)) {
        usleep(200000);
    }
    sleep(4);
    heap->stats(&after);
    REQUIRE(after.sweeps <= before.sweeps + 2);
}

static long page_faults(void)
{
    struct rusage used;
    REQUIRE(getrusage(RUSAGE_SELF, &used) == 0);
    return used.ru_minflt;
}

/* Once the heap is warm, a buffer of @len bytes for each request seldom needs new pages. */
static void buffers(long len)
{
    const long requests = 400000000 / len > 3000 ? 3000 : 400000000 / len;
    long before = 0;
    for (long i = 0; i < 2 * requests; i++) {
        before = i == requests ? page_faults() : before;
        free(memset(aligned_alloc(len == 4096 ? 4096 : 16, (size_t)len), 1, (size_t)len));
    }
    REQUIRE(page_faults() - before < requests * (len / 4096) / 10);
}

static void barely_used(long n)
{
    for (long i = 0; i < n; i++) {
        memset(sink = malloc(65536), 1, 100);
    }
    heap->check_all();
    REQUIRE(resident_mib() < 60 * getpagesize() / 4096);
}

/* Frees @n blocks, and then finds each as it was. */
static void mass_free(long n)
{
    long *volatile *all = malloc((size_t)n * sizeof *all);
    for (long i = 0; i < n; i++) {
        *(all[i] = malloc(64)) = i;
    }
    for (long i = 0; i < n; i++) {
        free(all[i]);
    }
    for (long i = 0; i < n; i++) {
        REQUIRE(*all[i] == i);
    }
    free((void *)all);
}

static void locked(long len)
{
    REQUIRE(mlockall(MCL_CURRENT | MCL_FUTURE) == 0);
    const long before = resident_mib();
    for (int i = 0; i < 300; i++) {
        heap->begin();
        free(memset(malloc((size_t)len), 1, (size_t)len));
        heap->end();
    }
    REQUIRE(resident_mib() - before < 32);
}

/* Requires that a core dump would have the block, and less than @mib in all. */
static void dumped(long mib)
{
    char line[512];
    unsigned long from = 0, to = 0, a, b, all = 0;
    FILE *f = fopen("/proc/self/smaps", "r");
    while (fgets(line, sizeof line, f) != NULL) {
        if (sscanf(line, "%lx-%lx", &a, &b) == 2) {
            from = a, to = b;
        } else if (strncmp(line, "VmFlags:", 8) == 0) {
            const bool is_left_out = strstr(line, " dd") != NULL;
            REQUIRE(!is_left_out || (uintptr_t)block - from >= to - from);
            all += is_left_out ? 0 : to - from;
        }
    }
    REQUIRE(fclose(f) == 0 && all >> 20 < (unsigned long)mib);
}

/* With @n live blocks, as many empty applies make so few checks of all pages that they keep well within
 * a limit on CPU time. With a check each they would take a hundred times as long. */
static void many_applies(long n)
{
    for (long i = 0; i < n; i++) {
        sink = malloc(24);
    }
    REQUIRE(setrlimit(RLIMIT_CPU, &(struct rlimit){20, 20}) == 0);
    for (long i = 0; i < 20 * n; i++) {
        heap->begin();
        heap->end();
    }
}

void run_as_guest(const char *name, long n)
{
    STEP("pretend", pretend())
    STEP("handler", install_handler())
    STEP("signal", REQUIRE(signal(SIGSEGV, on_crash) != SIG_ERR))
    STEP("vfork", reset_in_child())
    STEP("block-signals", block_signals())
    STEP("coroutine", run_a_coroutine())
    STEP("adjacent-stacks", run_on_adjacent_stacks())
    STEP("second-stack", run_on_a_second_stack(n))
    STEP("own-stack", run_threads(n, ask_for_the_stack_first, 0))
    STEP("guards-at-most", guards_at_most(n))
    STEP("read-in-handler", read_in_handler())
    STEP("fork-in-handler", fork_in_handler(n))
    STEP("fork-beside-unwinder", fork_beside_the_unwinder(n))
    STEP("detached", detached_threads(n))
    STEP("mass-free", mass_free(n))
    STEP("resident", REQUIRE(resident_mib() < n))
    STEP("protect", protect(n))
    STEP("stale-readers", run_threads(4, read_stale_blocks, n))
    STEP("idle-threads", run_threads(n, allocate_and_idle, 0))
    STEP("sites", sites(n))
    STEP("after-a-start", paths_after_a_start())
    STEP("length", length = (size_t)n)
    STEP("large-blocks", for (long i = 0; i < n; i++) sink = malloc(130000))
    STEP("lasting", for (long i = 0; i < n; i++) REQUIRE((sink = malloc(length)) != NULL))
    STEP("aligned", for (long i = 0; i < n; i++) free(sink = aligned_alloc(length, 1)))
    STEP("fill-store", fill_store(n))
    STEP("at-speed", sample_at_speed())
    STEP("new-path", sample_after_a_new_path(n))
    STEP("rare-write", (void)serve(n, drop_record, n, write_dropped_record))
    STEP("rare-overrun", (void)serve(n, drop_record, n, overrun_record))
    STEP("rest", rest())
    STEP("small-signal-stack", handle_on_a_small_stack())
    STEP("pause", heap->pause_sample((unsigned)n))
    STEP("buffers", buffers(n))
    STEP("barely-used", barely_used(n))
    STEP("locked", locked(n))
    STEP("dumped", dumped(n))
    STEP("many-applies", many_applies(n))
    STEP("trim", malloc_trim(0))
    STEP("map", memset(mmap(NULL, (size_t)n << 20, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0),
                       1, (size_t)n << 20))
    transfer(name, n);
}
