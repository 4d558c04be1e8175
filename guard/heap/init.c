/* SPDX-License-Identifier: Apache-2.0 */
/* Sets the heap up, reads RGUARD_HEAP, keeps the heap usable across fork(), and steps aside for a
 * sanitizer.
 *
 * Other libraries allocate before this one's constructor has run. So the first allocation reserves
 * the address space, and the constructor only does what can wait. */
#include "guard/heap/budget.h"
#include "guard/heap/hold.h"
#include "guard/heap/sample.h"
#include "guard/support/environment.h"
#include "guard/support/words.h"

#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/single_threaded.h>
#include <sys/syscall.h>
#include <sysexits.h>
#include <unistd.h>

/* Each region reserves this much address space, or as much less as it can get. */
#define REGION_BYTES ((size_t)2 << 40)

/* Every sanitizer that has a malloc() of its own defines this function. */
extern size_t __sanitizer_get_allocated_size(const volatile void *p)
    __attribute__((weak, visibility("default")));

/* Without RGUARD_HEAP=thorough, this many blocks of the sample may be live. */
#define MOST_SAMPLED 4096u

/* True if the regions are reserved, and if this heap serves the process's malloc(). */
static bool has_regions, serves;
/* True with RGUARD_HEAP=verbose, and if the environment makes every finding fatal. */
static bool is_verbose, is_told_to_stop;

static void leave_preload(void);
static int attach(rguard__heap_fatal fatal);
static void configure(const struct rguard__heap_user *user);
static void read_stats(struct rguard__heap_stats *out);
static void use_room(bool uses);
static void lengthen_quarantine(void);
static void raise_budget(void);

static struct rguard__heap interface = {.version = RGUARD__HEAP_INTERFACE,
                                        .size = sizeof interface,
                                        .attach = attach,
                                        .begin = rguard__heap_begin,
                                        .end = rguard__heap_end,
                                        .check_all = rguard__heap_check_all,
                                        .attribute = rguard__heap_attribute,
                                        .stats = read_stats,
                                        .diagnose = rguard__heap_diagnose,
                                        .hits = rguard__heap_hits,
                                        .configure = configure,
                                        .excuse = rguard__heap_excuse,
                                        .survived = rguard__survived,
                                        .n_survived = rguard__survived_total,
                                        .unguarded = rguard__heap_unguarded,
                                        .record_callers = rguard__heap_record_callers,
                                        .over_budget = rguard__heap_over_budget,
                                        .forget = rguard__heap_forget,
                                        .last_hit = rguard__heap_last_hit,
                                        .pause_sample = rguard__sample_pause,
                                        .grown = rguard__heap_grown,
                                        .mitigate = rguard__heap_mitigate,
                                        .blame_overrun = rguard__heap_blame_overrun,
                                        .is_intact = rguard__heap_is_intact,
                                        .record_stacks = rguard__heap_record_stacks,
                                        .set_traps = rguard__heap_set_traps,
                                        .trapped = rguard__heap_trapped,
                                        .use_room = use_room,
                                        .lost_writes = rguard__heap_lost_writes,
                                        .lengthen_quarantine = lengthen_quarantine,
                                        .raise_budget = raise_budget,
                                        .has_lost_write = rguard__heap_has_lost_write};

const struct rguard__heap *rguard_heap_interface(void)
{
    return serves ? &interface : NULL;
}

static int attach(rguard__heap_fatal fatal)
{
    RGUARD__STORE(rguard__heap_on_fatal, fatal);
    if (fatal != NULL) {
        rguard__sample_widen();
        return rguard__sweep_start();
    }
    rguard__heap_mitigate(0, 0, &(struct rguard__scope){});
    rguard__heap_record_callers(0, 0);
    rguard__heap_set_traps(0, 0);
    RGUARD__STORE(rguard__heap_stamp, NULL);
    RGUARD__STORE(rguard__heap_settings.stops, is_told_to_stop);
    return 0;
}

static void configure(const struct rguard__heap_user *user)
{
    RGUARD__STORE(rguard__heap_stamp, user->stamp);
    if (user->stops) {
        RGUARD__STORE(rguard__heap_settings.stops, true);
    }
    if (user->is_recovering && !rguard__heap_settings.stops) {
        rguard__sample_widen();
        rguard__sample_suspend();
    }
    if (user->has_arenas) {
        RGUARD__STORE(rguard__heap_settings.has_arenas, true);
    }
}

static void use_room(bool uses)
{
    (void)uses;
    RGUARD__STORE(rguard__heap_settings.gives_room, true);
}

/* The budget rises by a quarter, or to a quarter of the memory if that is more. */
static void raise_budget(void)
{
    rguard__budget_raise(rguard__memory_limit() / 4);
}

static void lengthen_quarantine(void)
{
    RGUARD__STORE(rguard__heap_settings.has_long_quarantine, true);
}

static void read_stats(struct rguard__heap_stats *out)
{
    *out = rguard__heap_usage();
    rguard__sweep_stats(out);
}

/* ---- fork ------------------------------------------------------------------------------------ */

/* These take, release and reset the lock on the C library's list of streams. */
extern void _IO_list_lock(void) __attribute__((visibility("default")));
extern void _IO_list_unlock(void) __attribute__((visibility("default")));
extern void _IO_list_resetlock(void) __attribute__((visibility("default")));

/* The child has only the thread that forked, so no other may be in the middle of a change. A thread
 * may allocate while it holds any other lock, so the heap's must be taken last. fork() takes the one
 * on the streams after all handlers have run, which is why it is taken here first. A process of one
 * thread needs no lock, and may hold one if it forks in a signal handler. */
static void before_fork(void)
{
    if (!__libc_single_threaded && !RGUARD__HEAP_OFF(fork)) {
        rguard__unwinder_lock_all(true, false);
        _IO_list_lock();
        rguard__check_lock_all(true);
        pthread_mutex_lock(&rguard__mitigations_lock);
        rguard__guarded_lock_all(true);
        rguard__slabs_lock_all(true);
        rguard__heap_forking = true;
    }
}

static void after_fork(bool child)
{
    if (rguard__heap_forking) {
        rguard__heap_forking = false;
        rguard__slabs_lock_all(false);
        rguard__guarded_lock_all(false);
        pthread_mutex_unlock(&rguard__mitigations_lock);
        rguard__check_lock_all(false);
        (child ? _IO_list_resetlock : _IO_list_unlock)();
        rguard__unwinder_lock_all(false, child);
    }
}

static void in_parent(void)
{
    after_fork(false);
}

/* A child is no replica, so it reports its own findings. */
static void in_child(void)
{
    after_fork(true);
    rguard__heap_on_fatal = NULL;
    rguard__thread.tid = 0;
    rguard__check_forked();
    rguard__sample_suspend();
    rguard__survived_forked();
    if (serves) {
        rguard__heap_catch_faults();
    }
}

/* pthread_atfork() calls this function of the C library. The handlers that were registered first
 * run last before a fork, so an allocation here makes sure that the heap's are. */
typedef void fork_handler(void);
typedef int fork_registry(fork_handler *before, fork_handler *parent, fork_handler *child,
                          void *dso);
RGUARD_API fork_registry register_atfork __asm__("__register_atfork");
int register_atfork(fork_handler *before, fork_handler *parent, fork_handler *child, void *dso)
{
    if (before != before_fork) {
        free(malloc(1));
    }
    fork_registry *next = (fork_registry *)(uintptr_t)dlsym(RTLD_NEXT, "__register_atfork");
    return next(before, parent, child, dso);
}

/* ---- the first allocation -------------------------------------------------------------------- */

static void init(void)
{
    (void)rguard__libc_move, (void)rguard__libc_set; /* They cannot be looked up under a lock. */
    rguard__vectors_init();
    has_regions = rguard__kernel_init() == 0 && rguard__regions_init(REGION_BYTES);
    rguard__caches_init();
    (void)pthread_atfork(before_fork, in_parent, in_child);
}

bool rguard__heap_init(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (__sanitizer_get_allocated_size != NULL) {
        leave_preload();
    }
    (void)pthread_once(&once, init);
    return has_regions;
}

/* ---- RGUARD_HEAP ----------------------------------------------------------------------------- */

/* A small block with a guard takes a page. Those may have a quarter of the memory that the process
 * can use, and hard guards two thirds of its mappings. */
static void be_thorough(void)
{
    const size_t memory = rguard__min(rguard__memory_limit(), rguard__guarded_region.reserved);
    rguard__heap_settings.most_sampled = memory / 4 / rguard__page;
    rguard__heap_settings.hard_guards =
        rguard__read_number("/proc/sys/vm/max_map_count", 0, 65530) / 3;
    rguard__heap_settings.thorough = interface.thorough = true;
}

/* A mistyped word ends the process, which would otherwise run with fewer checks than its user
 * believes. */
static void read_settings(void)
{
    const char *list = rguard__getenv("RGUARD_HEAP");
    const char *const choices = "default thorough verbose", *rest = list;
    for (struct rguard__word word; rguard__next_item(&rest, RGUARD__COMMA_OR_BLANK, &word);) {
        if (rguard__word_choice(word, choices) < 0) {
            dprintf(STDERR_FILENO, "raftguard: RGUARD_HEAP: '%.*s' is unknown; there are: %s\n",
                    (int)word.len, word.text, choices);
            _exit(EX_USAGE);
        }
    }
    rguard__heap_settings.most_sampled = MOST_SAMPLED;
    if (rguard__lists(list, "thorough")) {
        be_thorough();
    }
    rguard__heap_settings.stops = is_told_to_stop =
        interface.thorough || rguard__lists(rguard__getenv("RGUARD_ON_REPEAT"), "stop");
    /* A thorough heap verifies each page that was written, and so needs small ones. */
    rguard__heap_settings.has_huge_pages = !interface.thorough && !rguard__forced("no-huge-pages");
    is_verbose = rguard__lists(list, "verbose");
    if (is_verbose) {
        dprintf(STDERR_FILENO, "raftguard: the guarded heap serves malloc in process %d (%s)\n",
                (int)getpid(), rguard__heap_settings.thorough ? "thorough" : "default");
    }
}

static void read_budget(void)
{
    const struct rguard__word word = rguard__word(rguard__getenv("RGUARD_PADDING_MIB"));
    uint64_t mib;
    if (rguard__word_number(word, SIZE_MAX >> 22, &mib)) {
        rguard__heap_settings.most_padding = (size_t)mib << 20;
    } else if (word.len != 0) {
        dprintf(STDERR_FILENO, "raftguard: RGUARD_PADDING_MIB: '%.*s' is no number\n",
                (int)word.len, word.text);
        _exit(EX_USAGE);
    }
}

static void read_test_switches(void)
{
    rguard__heap_settings.off.edges = RGUARD_TEST_OFF("heap_edges");
    rguard__heap_settings.off.reuse = RGUARD_TEST_OFF("heap_reuse");
    rguard__heap_settings.off.delay = RGUARD_TEST_OFF("heap_delay");
    rguard__heap_settings.off.frees = RGUARD_TEST_OFF("heap_frees");
    rguard__heap_settings.off.bounds = RGUARD_TEST_OFF("heap_bounds");
    rguard__heap_settings.off.guards = RGUARD_TEST_OFF("heap_guards");
    rguard__heap_settings.off.apply = RGUARD_TEST_OFF("heap_noted");
    rguard__heap_settings.off.written = RGUARD_TEST_OFF("heap_written");
    rguard__heap_settings.off.sweep = RGUARD_TEST_OFF("heap_sweep");
    rguard__heap_settings.off.release = RGUARD_TEST_OFF("heap_release");
    rguard__heap_settings.off.fork = RGUARD_TEST_OFF("heap_fork");
    rguard__heap_settings.off.sample = RGUARD_TEST_OFF("heap_sample");
    rguard__heap_settings.off.holds = RGUARD_TEST_OFF("heap_holds");
    rguard__heap_settings.off.holds_engine = RGUARD_TEST_OFF("heap_holds_engine");
    rguard__heap_settings.off.checks = RGUARD_TEST_OFF("heap_checks");
    rguard__heap_settings.off.updates = RGUARD_TEST_OFF("heap_updates");
    rguard__heap_settings.off.grows = RGUARD_TEST_OFF("heap_grows");
    rguard__heap_settings.off.blames = RGUARD_TEST_OFF("heap_blames");
    rguard__heap_settings.off.traps = RGUARD_TEST_OFF("heap_traps");
    rguard__heap_settings.off.next_gap = RGUARD_TEST_OFF("heap_next_gap");
}

/* ---- sanitizers and other allocators --------------------------------------------------------- */

/* ASan refuses to start if another library is preloaded before it. This lets it get as far as
 * leave_preload(). */
RGUARD_API const char *__asan_default_options(void);
__attribute__((weak)) const char *__asan_default_options(void)
{
    return "verify_asan_link_order=0";
}

/* Returns true if @text begins with @prefix. */
static bool begins(const char *text, const char *prefix)
{
    for (; *prefix != '\0' && *text == *prefix; text++) {
        prefix++;
    }
    return *prefix == '\0';
}

/* Overwrites this library's entries in the value @list of LD_PRELOAD with spaces. Returns true if
 * there were any. */
static bool blank_out(char *list)
{
    bool found = false;
    for (char *entry = list, *at = list; *at != '\0'; at++) {
        entry = *at == ':' || *at == ' ' ? at + 1 : entry;
        if (begins(at, "librguard-heap")) {
            for (; *entry != '\0' && *entry != ':' && *entry != ' '; entry++) {
                *entry = ' ';
            }
            found = true;
        }
    }
    return found;
}

/* Runs the program anew without this library in LD_PRELOAD, and returns if it is not in there. The
 * sanitizer may be in the middle of its own start, when none of the functions that it intercepts
 * work yet. So this makes only system calls, and takes the arguments from the stack. */
static void leave_preload(void)
{
    static const char line[] = "raftguard: the guarded heap steps aside for the sanitizer\n";
    static char program[PATH_MAX];
    char **argv = (char **)__libc_stack_end + 1,
         **environment = argv + *(long *)__libc_stack_end + 1;
    for (char **variable = environment; *variable != NULL; variable++) {
        if (begins(*variable, "LD_PRELOAD=") && blank_out(*variable + sizeof "LD_PRELOAD")) {
            syscall(SYS_write, STDERR_FILENO, line, sizeof line - 1);
            syscall(SYS_readlinkat, AT_FDCWD, "/proc/self/exe", program, sizeof program - 1);
            syscall(SYS_execve, program, argv, environment);
        }
    }
}

/* The priority runs this before the program's own constructors, if the heap is linked statically. */
__attribute__((constructor(102))) static void start(void)
{
    const bool sanitized = __sanitizer_get_allocated_size != NULL;
    if (!rguard__heap_is_first()) {
        dprintf(
            STDERR_FILENO, "raftguard: the guarded heap steps aside for %s\n",
            sanitized ? "the sanitizer" : "another malloc, which comes first: nothing is guarded");
        return;
    }
    if (sanitized) {
        dprintf(STDERR_FILENO,
                "raftguard: the guarded heap hides the sanitizer's; link without it\n");
    }
    serves = true;
    read_test_switches();
    for (enum rguard__next which = 0; which < RGUARD__NEXT_FUNCTIONS; which++) {
        (void)rguard__next_of(which); /* A signal handler could not look it up. */
    }
    rguard__heap_catch_faults();
    read_settings();
    read_budget();
}

/* Without a replica nothing sweeps the heap, so a thorough one is verified at the end. */
__attribute__((destructor)) static void finish(void)
{
    rguard__survived_print();
    rguard__checked_verify();
    if (is_verbose) {
        rguard__heap_warn_if_unguarded();
    }
    if (rguard__heap_settings.thorough) {
        rguard__heap_check_all();
    }
}
