/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated counter with planted bugs, for test_restart.py and the tests that import it.
 *
 * The commands of front_end.c name a BUG, which strikes in every apply of that entry. "once BUG"
 * strikes only while a file "armed" exists in the node's working directory, and removes it. */
#include "front_end.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <malloc.h>
#include <pthread.h>
#include <raftguard/service.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

/* buggy_engine_cpp.cpp has these three. The last runs the loop inside a try block. */
void throw_exception(void);
void overrun_vector(size_t len);
int run_catching(uv_loop_t *loop);

static rguard_arena *arena;
static volatile size_t forty = 40;
static char *volatile old_block;

/* With the word "durable" the state lies in a file, and with "arena" the count lies in a slot. */
static struct state
{
    uint64_t count;
    struct rguard_mark mark;
} memory, *state = &memory;
static uint64_t *count = &memory.count;

static void on_event(void *user, const char *json)
{
    say(user, 0, json);
}

/* ---- the bugs -------------------------------------------------------------------------------- */

__attribute__((noinline)) static void *store_wildly(void *unused)
{
    *(volatile char *)forty = 1;
    return unused;
}

__attribute__((noinline)) static void smash_stack(void)
{
    char *volatile frame = __builtin_frame_address(0);
    memset(frame, 0x41, forty * 8);
    free(strdup(frame + forty * 8 - 1) + 1); /* glibc aborts, above frames that are garbage. */
}

__attribute__((noinline)) static unsigned recurse(const volatile char *above)
{
    volatile char here[512] = {*above};
    return forty > 0 ? recurse(here) + (unsigned)here[1] : 0;
}

/* Makes glibc's malloc() fault while it holds its lock, by breaking its list of free blocks. */
__attribute__((noinline)) static void break_malloc(void)
{
    char *volatile block = malloc(30000);
    old_block = malloc(30000);
    free(block);
    /* cppcheck-suppress deallocuse */
    *(volatile size_t *)(void *)(block + sizeof(size_t)) = forty;
    old_block = malloc(40000);
}

__attribute__((noinline)) static void overrun(void)
{
    volatile char *block = malloc(forty);
    block[forty] = 1;
    old_block = (char *)block;
}

__attribute__((noinline)) static void spin(void)
{
    while (forty > 0) {
    }
}

/* The guarded heap begins a sweep every second. */
static void outlast_a_sweep(void)
{
    usleep(2500000);
}

static void wait_for_go(void)
{
    while (faccessat(home, "go", F_OK, 0) != 0) {
        usleep(1000);
    }
}

static void fault_in_threads(void)
{
    pthread_t threads[4];
    for (unsigned i = 0; i < 4; i++) {
        pthread_create(&threads[i], NULL, store_wildly, NULL);
    }
    pthread_join(threads[0], NULL);
}

static void *throw_here(void *unused)
{
    throw_exception();
    return unused;
}

static void throw_in_thread(void)
{
    pthread_t thread;
    pthread_create(&thread, NULL, throw_here, NULL);
    pthread_join(thread, NULL);
}

static void fault_in_child(void)
{
    const pid_t child = fork();
    if (child == 0) {
        store_wildly(NULL);
    }
    waitpid(child, NULL, 0);
}

static void fault_in_hook(void *user, const struct rguard_violation *v)
{
    (void)v;
    store_wildly(user);
}

static atomic_bool lingers;

static void linger(void *user, const struct rguard_violation *v)
{
    (void)user, (void)v;
    lingers = true;
    wait_for_go();
}

/* Returns when another thread has faulted, and is held up on its way to the restart. */
static void fault_and_linger(void)
{
    pthread_t thread;
    rguard_guard_hook_add(linger, NULL);
    pthread_create(&thread, NULL, store_wildly, NULL);
    while (!lingers) {
        usleep(1000);
    }
}

/* Changes all that a restart has to put back. */
static void make_a_mess(void)
{
    sigset_t term;
    sigemptyset(&term);
    sigaddset(&term, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &term, NULL);
    signal(SIGUSR1, SIG_IGN);
    setenv("MESS", "1", 1);
    memset(words[-3], 'x', strlen(words[-3]));
    pthread_setname_np(pthread_self(), "mess");
    setitimer(ITIMER_VIRTUAL, &(struct itimerval){.it_value = {1000, 0}}, NULL);
    if (chdir("/") != 0 || socket(AF_INET, SOCK_STREAM, 0) < 0) {
        exit(1);
    }
}

static void free_twice(void)
{
    void *slot;
    if (rguard_alloc(arena, 64, &slot) == 0) {
        rguard_free(arena, slot);
        rguard_free(arena, slot);
    }
}

/* Takes four fifths of the arena, which is no bug. */
static int fill_arena(void)
{
    int rv = 0;
    void *slot;
    for (unsigned i = 0; i < 13200 && rv == 0; i++) {
        rv = rguard_alloc(arena, 40, &slot);
    }
    return rv;
}

/* These two use the arena if there is one, and else the heap. Each caller is a site of its own. */
__attribute__((always_inline)) static inline char *take(size_t len)
{
    void *block = NULL;
    return arena == NULL ? malloc(len) : rguard_alloc(arena, len, &block) == 0 ? block : NULL;
}

static void give_back(volatile char *block)
{
    arena == NULL ? free((char *)block) : (void)rguard_free(arena, (char *)block);
}

/* The next four are bugs that a mitigation can cure. Each uses a block of @len bytes, and returns
 * whether it has read back what it wrote. */

__attribute__((noinline)) static bool write_behind(size_t len, size_t by)
{
    volatile char *block = take(len);
    memset((char *)block, 'x', len + by);
    const bool right = block[len + by - 1] == 'x';
    give_back(block);
    return right;
}

__attribute__((noinline)) static bool write_before(size_t len)
{
    volatile char *block = take(len);
    block[-1] = 'x';
    const bool right = block[-1] == 'x';
    give_back(block);
    return right;
}

__attribute__((noinline)) static bool use_after_free(size_t len)
{
    volatile char *block = take(len);
    block[0] = 'x';
    give_back(block);
    block[1] = block[0] ^ 1;
    return block[1] == ('x' ^ 1);
}

__attribute__((noinline)) static bool free_again(size_t len)
{
    volatile char *block = take(len);
    give_back(block);
    give_back(block);
    return true;
}

/* Frees a list while it walks it, so that it follows a pointer out of a freed block. */
__attribute__((noinline)) static bool walk_freed(size_t n)
{
    void *volatile *list = NULL;
    for (size_t i = 0; i < n; i++) {
        void **node = malloc(sizeof *node);
        *node = (void *)list;
        list = node;
    }
    for (; list != NULL; list = *list, n--) {
        free((void *)list);
    }
    return n == 0;
}

/* As in an interpreter, all blocks of the next two functions come from this one site, through several
 * @layers. The alignment keeps the hashes of their callers the same when other code changes. */
__attribute__((noinline, aligned(4096))) static char *xmalloc(size_t len, unsigned layers)
{
    return layers > 0 ? xmalloc(len, layers - 1) : malloc(len);
}

/* Allocates @n blocks that stay, and overruns the last one by @by bytes. */
__attribute__((noinline)) static bool add_records(size_t n, size_t len, size_t by)
{
    while (n-- > 0) {
        old_block = xmalloc(len, 4);
        memset(old_block, 'x', len + (n == 0 ? by : 0));
    }
    return true;
}

/* Each of these blocks points to itself. */
static char **links[100];

__attribute__((noinline)) static void make_links(void)
{
    for (unsigned i = 0; i < 100; i++) {
        links[i] = malloc(72);
        *links[i] = (char *)links[i];
    }
}

/* Writes 4 KiB behind one of those blocks, and then follows the pointers in all of them. */
__attribute__((noinline)) static void break_links(void)
{
    for (size_t at = 72; at < 72 + 4096; at++) {
        ((volatile char *)links[20])[at] = 1;
    }
    for (unsigned i = 0; i < 100; i++) {
        (void)*(volatile char *)*links[i];
    }
}

static char *header;

/* Allocates so many blocks that 4 KiB of padding for each would exceed a budget of 64 MiB. */
__attribute__((noinline)) static void load_keys(void)
{
    for (unsigned i = 0; i < 25000; i++) {
        old_block = xmalloc(forty, 4);
    }
    header = xmalloc(forty, 4);
}

/* These values stay. They are too many to be padded cheaply, and each fills its slot up to the gap. Only
 * the first is so large that it ends at a guard page. */
#define VALUES 200000u
static char *values[VALUES];

static size_t value_len(size_t i)
{
    return i == 0 ? 1 << 17 : 24;
}

__attribute__((noinline)) static void make_values(size_t from, size_t to)
{
    for (size_t i = from; i < to; i++) {
        values[i] = malloc(value_len(i));
    }
}

/* Does the @deed to the value number @i, and to @by bytes behind it. Returns false if that goes wrong. */
static bool use_value(const char *deed, size_t i, size_t by)
{
    static char bytes[1 << 18];
    const size_t len = value_len(i);
    if (strcmp(deed, "copy") == 0) {
        memcpy(values[i], memset(bytes, 'x', len + by), len + by);
    } else if (strcmp(deed, "fortify") == 0) {
        __builtin___memset_chk(values[i], 'x', len + by, len);
        __builtin___sprintf_chk(values[i + 1], 1, len, "%*d", (int)(len + by - 1), 0);
    } else if (strcmp(deed, "store") == 0) {
        for (size_t at = len; at < len + by; at++) {
            ((volatile char *)values[i])[at] = 'x';
        }
    } else if (strcmp(deed, "under") == 0) {
        ((volatile char *)values[i])[-1] = 'x';
    } else if (strcmp(deed, "renew") == 0) {
        free(values[i]);
        make_values(i, i + 1);
    } else if (strcmp(deed, "drop") == 0) {
        free(values[i]);
        return use_value("renew", i, 0);
    } else if (strcmp(deed, "check") == 0) {
        memcpy(bytes, values[i] + len, by);
        return memchr(bytes, 0, by) == NULL && bytes[0] == 'x' &&
               malloc_usable_size(values[i]) == len;
    } else if (strcmp(deed, "move") == 0) {
        volatile char *before = values[i];
        values[i] = realloc(values[i], len + by);
        before[1] = 'x';
        return values[i][1] == 'x';
    } else if (strcmp(deed, "extend") == 0) {
        values[i] = realloc(values[i], len + by);
        return values[i][len] == 'x' && values[i][len + by - 1] == 'x';
    }
    return true;
}

/* Runs a bug that is followed by a length, and adds 1000 to the counter if its result is wrong. */
static void strike_with_length(const char *bug)
{
    size_t n, len, by = 1;
    char deed[8];
    const bool right =
        sscanf(bug, "behind %zu %zu", &len, &by) >= 1            ? write_behind(len, by)
        : sscanf(bug, "before %zu", &len) == 1                   ? write_before(len)
        : sscanf(bug, "stale %zu", &len) == 1                    ? use_after_free(len)
        : sscanf(bug, "again %zu", &len) == 1                    ? free_again(len)
        : sscanf(bug, "records %zu %zu %zu", &n, &len, &by) == 3 ? add_records(n, len, by)
        : sscanf(bug, "value %7s %zu %zu", deed, &n, &by) >= 2   ? use_value(deed, n, by)
        : sscanf(bug, "walk %zu", &len) == 1                     ? walk_freed(len)
                                                                 : true;
    if (!right) {
        *count += 1000;
    }
}

/* The block of write_to_moved() was last here. */
static volatile char *before_move;

/* Stores through a pointer that it has kept across realloc(), and adds 1000 to the counter if that is lost. */
static void write_to_moved(size_t len)
{
    volatile char *before = calloc(1, forty), *after = realloc((void *)before, len);
    before[1] = 1;
    before_move = before;
    *count += after[1] == 1 ? 0 : 1000;
    free((void *)after);
}

/* Frees more blocks than a mitigation holds back. */
static void churn(void)
{
    for (int i = 0; i < 20000; i++) {
        free(strdup("gone"));
    }
}

/* Follows a pointer out of a block that was freed, and that has been reused for the @text unless it
 * is held back. */
static void follow_stale_pointer(const char *text)
{
    char *volatile *holder = malloc(sizeof *holder);
    *holder = (char *)words;
    free((void *)holder);
    for (int i = 0; i < 2000; i++) {
        free(strcpy(calloc(1, sizeof *holder), text));
    }
    forty += **holder - **holder;
}

/* Frees the old block, and then more blocks of its site than a mitigation holds back. */
static void outlast_the_hold(void)
{
    for (int i = 0; i < 9000; i++) {
        char *block = malloc(i == 0 ? 3000 : 8);
        old_block = i == 0 ? block : old_block;
        free(block);
    }
}

/* long: It is a table of the bugs. */
static int strike(const char *bug)
{
#define IF(name, deed)            \
    if (strcmp(bug, name) == 0) { \
        deed;                     \
    }
    if (strncmp(bug, "once ", 5) == 0) {
        return unlinkat(home, "armed", 0) == 0 ? strike(bug + 5) : 0;
    }
    IF("wild", store_wildly(NULL))
    IF("spoil", *(volatile uint64_t *)count += 1000; *(volatile char *)(forty << 32) = 1)
    IF("smash", smash_stack())
    IF("recurse", recurse("a"))
    IF("abort", abort())
    IF("malloc", break_malloc())
    IF("overrun", overrun())
    IF("allocate", old_block = malloc(forty))
    IF("overrun_old", old_block[forty] = 1)
    IF("throw", throw_exception())
    IF("vector", overrun_vector(forty))
    IF("spin", spin())
    IF("slow", usleep(300000))
    IF("overrun_slowly", overrun(); outlast_a_sweep())
    IF("overrun_old_slowly", old_block[forty] = 1; outlast_a_sweep())
    IF("overrun_and_wait", overrun(); wait_for_go())
    IF("wait", wait_for_go())
    IF("fault_once_and_wait", strike("once wild"); wait_for_go())
    IF("threads", fault_in_threads())
    IF("throw_once_and_behind", strike("once throw_in_thread"); strike("behind 40"))
    IF("throw_in_thread", throw_in_thread())
    IF("overrun_and_abort", overrun(); abort())
    IF("linger", fault_and_linger())
    IF("child", fault_in_child())
    IF("hook", rguard_guard_hook_add(fault_in_hook, NULL))
    IF("mess", make_a_mess())
    IF("free_twice", free_twice())
    IF("overrun_count", ((volatile char *)count)[sizeof *count] = 'x')
    IF("fill", return fill_arena())
    IF("fill_unchecked", if (fill_arena() != 0) store_wildly(NULL))
    IF("forget", free(old_block = strdup("kept")))
    IF("churn", churn())
    IF("recall", return strcmp(old_block, "kept") == 0 ? 0 : -ENOENT)
    IF("follow", follow_stale_pointer("garbage"))
    IF("follow_null", follow_stale_pointer(""))
    IF("outlast", outlast_the_hold())
    IF("scribble", old_block[9] = 1)
    IF("load_old", return old_block[0] == 0 ? -ENOENT : 0)
    IF("decrement_old", old_block[1]--)
    IF("decrement", strike("forget"); old_block[1]--)
    IF("reuse", for (int i = 0; i < 20; i++) free(calloc(3000, 1)))
    IF("trap_old", old_block[48] = 1)
    IF("map", memset(mmap(NULL, 100 << 20, 3, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 1, 100 << 20))
    IF("grow", memset(old_block = malloc(100 << 20), 1, 100 << 20))
    IF("header", header = xmalloc(forty, 4))
    IF("links", make_links())
    IF("break_links", break_links())
    IF("break_new_links", make_links(); break_links())
    IF("keys", load_keys())
    IF("values", close(openat(home, "has_values", O_CREAT, 0600)); make_values(0, VALUES))
    IF("few_values", make_values(1, 100))
    IF("overrun_header", memset(header, 'x', forty + 3000))
    IF("moved", write_to_moved(3000))
    IF("moved_far", write_to_moved(9000))
    IF("moved_earlier", before_move[2]++)
    IF("refuse", return -EIO)
    IF("terminate", ((volatile char *)xmalloc(forty, 0))[forty] = '\0')
#undef IF
    if (strncmp(bug, "crash ", 6) == 0) { /* Any word may follow, to make the bytes differ. */
        store_wildly(NULL);
    }
    strike_with_length(bug);
    return 0;
}

/* ---- the engine ------------------------------------------------------------------------------ */

static uint64_t pending;
/* The open transaction has allocated this slot, which rollback() frees. */
static void *journal;

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)len, (void)result;
    if (has("declares")) {
        rguard_touch(count, sizeof *count);
    }
    if (has("journal") && rguard_alloc(arena, 100, &journal) != 0) {
        return -ENOMEM;
    }
    const bool miscounts = has("miscounts") && unlinkat(home, "armed", 0) == 0;
    *(has("durable") ? &pending : count) = *count + (miscounts ? 1001 : 1);
    /* A replay then meets the bug, as it does one that needs a loaded state. */
    const bool survives = has("survives_once") && unlinkat(home, "armed", 0) == 0;
    return has("immune") || survives ? 0 : strike(cmd);
}

static void prefetch(void *user, const void *cmd, size_t len)
{
    (void)user, (void)len;
    if (strcmp(cmd, "wild_prefetch") == 0) {
        store_wildly(NULL);
    }
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    fprintf(stderr, "commit of %llu\n", (unsigned long long)mark->index);
    if (has("durable") && pending != 0) {
        *count = pending;
    }
    state->mark = *mark;
    pending = 0;
    journal = NULL;
    return faccessat(home, "disk_fails", F_OK, 0) == 0 ? -EIO : 0;
}

static void rollback(void *user)
{
    say(user, 0, journal == NULL || rguard_slot_len(arena, journal) > 0 ? "rollback" : "too late");
    pending = 0;
    journal = NULL;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = state->mark;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = sizeof *count;
    *data = malloc(*len);
    return *data != NULL ? (memcpy(*data, count, *len), 0) : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    void *slot = count;
    if (has("durable") && state->mark.index > 0) {
        say(user, 0, "the engine discards its database");
    }
    if (arena != NULL &&
        (rguard_arena_reset(arena) != 0 || rguard_alloc(arena, sizeof *count, &slot) != 0)) {
        return -ENOMEM;
    }
    count = slot;
    *count = 0;
    if (len > 0) {
        memcpy(count, data, sizeof *count);
        /* This file makes every load give a wrong state. */
        *count += faccessat(home, "load_errs", F_OK, 0) == 0 ? 1000 : 0;
    }
    /* A snapshot has only the count. One may be taken at any time, as after an entry that a busy machine has slowed. */
    if ((has("values") || faccessat(home, "has_values", F_OK, 0) == 0) && len > 0) {
        make_values(0, VALUES);
    }
    if (has("load_overruns") && len > 0) {
        make_values(1, 100);
        use_value("store", 50, 100);
    }
    if (has("keys")) {
        load_keys();
    }
    return has("full") ? fill_arena() : 0;
}

/* With the word "slow_load" a worker loads the snapshot only once the file "go" exists. */
static int load_slowly(void *user, const struct rguard_load *what)
{
    uint64_t value = 0;
    if (what->reason == RGUARD_LOAD_LEADER && has("slow_load")) {
        wait_for_go();
    }
    const int rv = what->bytes > 0 ? rguard_stream_read(what->stream, &value, sizeof value) : 0;
    return rv != 0 ? rv : restore(user, &value, what->bytes);
}

static uint64_t digest(void *user)
{
    (void)user;
    return *count;
}

static struct rguard_engine make_engine(void)
{
    const struct rguard_arena_options slots = {.size = sizeof slots, .name = "a", .bytes = 1 << 20};
    if (has("arena") && (rguard_arena_create(&slots, &arena) != 0 || restore(NULL, NULL, 0) != 0)) {
        exit(1);
    }
    if (has("durable")) {
        const int fd = open("state", O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (ftruncate(fd, sizeof *state) != 0) {
            exit(1);
        }
        state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        count = &state->count;
    }
    return (struct rguard_engine){.size = sizeof(struct rguard_engine),
                                  .apply = apply,
                                  .prefetch = has("prefetches") ? prefetch : NULL,
                                  .snapshot = snapshot,
                                  .restore = restore,
                                  .load = has("load") || has("slow_load") ? load_slowly : NULL,
                                  .digest = has("no_digest") ? NULL : digest,
                                  .arenas = &arena,
                                  .n_arenas = arena != NULL,
                                  .commit = has("durable") || has("journal") ? commit : NULL,
                                  .rollback = has("rollback") ? rollback : NULL,
                                  .durable = has("durable") ? durable : NULL,
                                  .flags = has("flag")        ? RGUARD_ENGINE_UNDECLARED
                                           : has("slow_load") ? RGUARD_ENGINE_LOAD_MEANWHILE
                                                              : 0};
}

static void configure(struct rguard_replica_options *o)
{
    static struct rguard_engine engine;
    engine = make_engine();
    o->engine = &engine;
    o->election_ms = has("short_elections") ? 60 : 500;
    o->heartbeat_ms = 20;
    o->snapshot_threshold = has("snapshots") ? 1 : 0;
    o->snapshot_trailing = has("short_log");
    o->digest_every = has("uncompared") ? UINT_MAX : 0;
    o->image_every = has("images");
    o->max_entry_bytes = 1 << 16;
    o->policy = has("restart")  ? RGUARD_POLICY_RESTART
                : has("rewind") ? RGUARD_POLICY_REWIND
                : has("abort")  ? RGUARD_POLICY_ALWAYS_ABORT
                                : 0;
    o->on_repeat = has("stop") ? RGUARD_REPEAT_STOP : 0;
    o->watch = has("watch");
    o->apply_timeout_ms = has("impatient") ? 199 : 0;
    o->read_timeout_ms = has("short_reads") ? 199 : 0;
    o->event = on_event;
}

static uint64_t counted(void)
{
    return *count;
}

static void copy_count(void *reply, void *result)
{
    (void)result;
    fprintf(reply, " %llu", (unsigned long long)*count);
}

/* A client's line names a bug, which is submitted. The reply is the count after that command. */
static int execute(rguard_service *svc, const char *line, FILE *reply)
{
    char bug[64];
    const int len = snprintf(bug, sizeof bug, "%.*s", (int)strcspn(line, "\n"), line);
    return rguard_submit(svc, bug, (size_t)len + 1, 0, copy_count, reply);
}

const struct node_engine node_engine = {.configure = configure,
                                        .count = counted,
                                        .strike = strike,
                                        .run = run_catching,
                                        .execute = execute};
