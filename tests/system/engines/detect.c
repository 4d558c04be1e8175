/* SPDX-License-Identifier: Apache-2.0 */
/* One run of `make detect`: a replica that is its cluster's only voter applies a fixed list of
 * entries, one of which has a bug. detect.py starts it in an empty directory.
 *
 *     work    an old block is     work    the guilty entry:         work    snapshot    close
 *             allocated, and              a new block is allocated,
 *             perhaps freed               and perhaps freed; the bug
 *
 * The program prints a line at each stage, so the last one says how far the process came:
 *
 *     guilty     the bug comes next
 *     answered   the proposer of the guilty entry has been told that it succeeded
 *     worked     all later entries have been answered too
 *     snapshot   a snapshot has been kept
 *     closed     replica and engine are closed */
#include "bug.h"
#include "engine.h"

#include <dlfcn.h>
#include <err.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

/* Each stretch of work has this many entries, and overwrites this many keys. */
#define WORK 30u
#define KEYS 24u
/* After a "reused" block is freed, at most this many of its length are allocated and freed. */
#define CHURN 300u

/* An entry is its number in the list. These are the ones that do not belong to the work. */
enum { PUT_VICTIM = WORK, OLD_BLOCK, GUILTY = OLD_BLOCK + WORK + 1, END = GUILTY + WORK + 1 };

static const char usage[] =
    "usage: detect-ENGINE ADDRESS LENGTH new|old SOURCE ACCESS OFFSET COUNT\n"
    "SOURCE is live, freed or reused for a block of the engine, array for new[], or mapped.\n"
    "ACCESS is one of bug.h, or \"control\" for each of them within the block's bounds.";

static struct
{
    size_t length, count;
    long offset;
    bool old;
    const char *source;
    /* This is NULL for the control. */
    bug_access *access;
} bug;

/* The bug strikes this block. If that was freed, `reuser` may be a live block at its address. */
static char *block, *reuser;
static rguard_replica *replica;
static unsigned proposed, answered;
static bool snapshot_kept;

/* Prints a line without touching the heap. */
static void say(const char *line)
{
    char text[PATH_MAX];
    int len = snprintf(text, sizeof text, "%s\n", line);
    if (write(STDOUT_FILENO, text, (size_t)len) != len) {
        err(1, "standard output");
    }
}

static void must(int rv, const char *what)
{
    if (rv != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rv));
    }
}

/* ---- the entries ----------------------------------------------------------------------------- */

static void put(const char *key, size_t length)
{
    static char value[BUG_MAX_BYTES];
    memset(value, 'v', length - 1);
    value[length - 1] = '\0';
    engine_put(key, value);
}

/* Two of three entries store a value, and the third copies and frees the last of those. Some
 * values are as long as the victim, so that an allocator has cause to use a freed victim again. */
static void work(unsigned step)
{
    char key[16];
    snprintf(key, sizeof key, "key %u", (step % 3 == 2 ? step - 1 : step) % KEYS);
    if (step % 3 == 2) {
        engine_release(key, engine_block(key));
    } else {
        put(key, step % 15 == 1 || step % 45 == 0 ? bug.length : 17 + step * step * 7 % 2000);
    }
}

static bool from(const char *source)
{
    return strcmp(bug.source, source) == 0;
}

/* Allocates and frees @n blocks, but keeps the first one that gets the freed victim's address. */
static void churn(unsigned n)
{
    for (unsigned i = 0; i < n && from("reused") && reuser == NULL; i++) {
        char *p = engine_alloc(bug.length);
        must(p != NULL ? 0 : -ENOMEM, "a block");
        if (p == block) {
            reuser = p;
        } else {
            engine_free(p);
        }
    }
}

static void allocate(void)
{
    if (from("array")) {
        block = bug_new_array(bug.length);
    } else if (from("mapped")) {
        block = mmap(NULL, bug.length, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        must(block == MAP_FAILED ? -errno : 0, "mmap");
    } else {
        block = engine_block("victim");
        must(strlen(block) + 1 == bug.length ? 0 : RGUARD_EPROTO, "the victim's length");
    }
    if (from("freed") || from("reused")) {
        engine_release("victim", block);
    }
}

static void guilty(void)
{
    static const char *const harmless[] = {"zero",   "store",  "load",       "memcpy",
                                           "memset", "strcpy", "memcpy-from"};
    if (!bug.old) {
        allocate();
        churn(CHURN);
    }
    say("guilty");
    if (bug.access != NULL) {
        bug.access(block + bug.offset, bug.count);
        return;
    }
    for (size_t i = 0; i < sizeof harmless / sizeof harmless[0]; i++) {
        bug_named(harmless[i])(block, bug.length);
    }
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    static unsigned steps;
    unsigned entry;
    must(len == sizeof entry ? 0 : RGUARD_EPROTO, "an entry");
    memcpy(&entry, cmd, sizeof entry);
    if (entry == PUT_VICTIM) {
        put("victim", bug.length);
    } else if (entry == GUILTY) {
        guilty();
    } else if (entry != OLD_BLOCK) {
        work(steps++);
        churn(block != NULL && entry < GUILTY ? CHURN / WORK : 0);
    } else if (bug.old) {
        allocate();
    }
    return 0;
}

/* ---- the proposer ---------------------------------------------------------------------------- */

static void on_answer(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)result, (void)index;
    must(status, "a proposal");
    if (answered++ == GUILTY) {
        say("answered");
    }
}

/* Proposes the entries before number @end, and waits for treuser answers. */
static void propose_up_to(unsigned end)
{
    while (answered < end) {
        int rv = proposed < end
                     ? rguard_propose(replica, &proposed, sizeof proposed, on_answer, NULL)
                     : RGUARD_EBUSY;
        if (rv == RGUARD_ENOTLEADER || rv == RGUARD_EBUSY) {
            uv_run(uv_default_loop(), UV_RUN_ONCE);
        } else {
            must(rv, "rguard_propose");
            proposed++;
        }
    }
}

static void on_event(void *user, const char *json)
{
    (void)user;
    if (!snapshot_kept && strstr(json, "\"snapshot\"") != NULL &&
        strstr(json, "\"taken\"") != NULL) {
        must(answered > GUILTY ? 0 : RGUARD_ESTATE, "a snapshot before the bug");
        snapshot_kept = true;
    }
}

static void on_log(void *user, int level, const char *line)
{
    (void)user;
    if (level >= RGUARD_LOG_WARN) {
        warnx("%s", line);
    }
}

static void on_closed(void *user)
{
    (void)user;
    replica = NULL;
}

static void open_replica(const char *address)
{
    static struct raft raft;
    struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    const struct rguard_peer self = {1, address};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = "raft",
                                                   .id = self.id,
                                                   .address = address,
                                                   .peers = &self,
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .snapshot_threshold = END,
                                                   .policy = RGUARD_POLICY_ALWAYS_ABORT,
                                                   .wal_segment_bytes = 128 << 10,
                                                   .log = on_log,
                                                   .event = on_event};
    char why[512] = "";
    must(mkdir(options.dir, 0700) == 0 ? 0 : -errno, options.dir);
    engine_open(&engine);
    must(rguard_replica_open(&options, &replica, why, sizeof why), why);
    must(rguard_replica_start(replica, why, sizeof why), why);
}

static bool parse(int argc, char **argv)
{
    if (argc != 8) {
        return false;
    }
    bug.length = strtoul(argv[2], NULL, 10);
    bug.old = strcmp(argv[3], "old") == 0;
    bug.source = argv[4];
    bug.access = bug_named(argv[5]);
    bug.offset = strtol(argv[6], NULL, 10);
    bug.count = strtoul(argv[7], NULL, 10);
    /* A string of 16 bytes or fewer lies inside a std::string, and has no block. */
    return bug.length > 16 && bug.length < BUG_MAX_BYTES && bug.count > 0 &&
           bug.count < BUG_MAX_BYTES && (bug.old || strcmp(argv[3], "new") == 0) &&
           (from("live") || from("freed") || from("reused") || from("array") || from("mapped")) &&
           (bug.access != NULL || strcmp(argv[5], "control") == 0);
}

int main(int argc, char **argv)
{
    if (!parse(argc, argv)) {
        errx(64, "%s", usage);
    }
    /* A damaged allocator may spin for ever. */
    setrlimit(RLIMIT_CPU, &(struct rlimit){3, 4});
    /* The first line names the file that has malloc(), since a failed preload is only a warning. */
    Dl_info allocator;
    say(dladdr(dlsym(RTLD_DEFAULT, "malloc"), &allocator) != 0 ? allocator.dli_fname : "?");
    open_replica(argv[1]);
    const unsigned batches[] = {OLD_BLOCK + 1, GUILTY, GUILTY + 1, END};
    for (size_t i = 0; i < sizeof batches / sizeof batches[0]; i++) {
        propose_up_to(batches[i]);
    }
    say("worked");
    while (!snapshot_kept) {
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
    say("snapshot");
    rguard_replica_close(replica, on_closed, NULL);
    while (replica != NULL) {
        uv_run(uv_default_loop(), UV_RUN_ONCE);
    }
    if (from("live") && bug.access != bug_named("engine-free")) {
        engine_release("victim", block);
    }
    engine_free(reuser);
    engine_close();
    say("closed");
    return 0;
}
