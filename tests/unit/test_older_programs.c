/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show that a program from before release 0.9 is refused, whether its structs, its
 * defaults or its guarded heap give it away. */
#include "common.h"
#include "guard/mitigation/heap.h"
#include "ports.h"
#include "shell.h"
#include "unit.h"

#include <raftguard/backup.h>
#include <raftguard/credentials.h>
#include <raftguard/host.h>
#include <raftguard/main.h>
#include <raftguard/service.h>

#include <uv.h>

enum { RUNS = -1, EXIT_PROGRAM = 70 };

static char dir[128], address[32], why[512];
static const struct rguard_peer self = {.id = 1, .address = address};
static struct rguard_engine engine;
static struct rguard_replica_options options;
static struct rguard_host_options host_options;
static struct rguard_program program;
static uv_loop_t loop;
static const struct rguard__heap *heap;

/* The library finds the guarded heap by this function. */
const struct rguard__heap *rguard_heap_interface(void)
{
    return heap;
}

/* Makes structs that are accepted, so that each case is refused only for what it changes. */
static int set_up(void **)
{
    sh_make_dir(dir, sizeof dir);
    snprintf(address, sizeof address, "127.0.0.1:%u", free_port());
    engine = (struct rguard_engine){.size = sizeof engine, .apply = no_apply};
    options = (struct rguard_replica_options){.size = sizeof options,
                                              .dir = dir,
                                              .id = 1,
                                              .address = address,
                                              .peers = &self,
                                              .n_peers = 1,
                                              .engine = &engine,
                                              .wal_segment_bytes = 1 << 20};
    host_options = (struct rguard_host_options){.size = sizeof host_options,
                                                .loop = &loop,
                                                .dir = dir,
                                                .id = 1,
                                                .address = address,
                                                .max_entry_bytes = 4096,
                                                .wal_segment_bytes = 256 << 10};
    program = (struct rguard_program){.size = sizeof program, .engine = &engine};
    return uv_loop_init(&loop);
}

static int tear_down(void **)
{
    heap = NULL;
    return uv_loop_close(&loop) != 0 || sh_remove_dir(dir) != 0;
}

#define TEST_PROGRAM(name) TEST_WITH(name, set_up, tear_down)

static int read_defaults(void *user, rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    const int rv = rguard_replica_info(rep, &info);
    *(uint64_t *)user = info.defaults;
    return rv;
}

/* Opens a service, and closes it again. One that opens must report the defaults of 0.9. */
static int open_service(void)
{
    rguard_service *svc;
    uint64_t defaults = 0;
    const int rv = rguard_service_open(&options, &svc, why, sizeof why);
    if (rv == 0) {
        assert_int_equal(rguard_service_call(svc, read_defaults, &defaults), 0);
        assert_int_equal(defaults, 900);
        rguard_service_close(svc);
    }
    return rv;
}

/* Returns the error with which a replica is refused. */
static int refusal_of_replica(void)
{
    rguard_replica *rep = NULL;
    options.loop = &loop;
    const int rv = rguard_replica_open(&options, &rep, why, sizeof why);
    options.loop = NULL;
    assert_null(rep);
    return rv;
}

static int open_host(void)
{
    rguard_host *host;
    const int rv = rguard_host_open(&host_options, &host, why, sizeof why);
    if (rv == 0) {
        rguard_host_close(host, NULL, NULL);
    }
    uv_run(&loop, UV_RUN_DEFAULT);
    return rv;
}

static void parse_flags_and_exit(void *)
{
    char *argv[] = {"program", "--id", "1", "--dir", dir, "--address", address, NULL};
    _exit(rguard_flags_parse(&program, 7, argv, &options));
}

/* Returns what rguard_flags_parse() returns in a child, and keeps what it has printed. */
static int parse_flags(void)
{
    const int status = forked(parse_flags_and_exit, NULL, why, sizeof why);
    assert_true(WIFEXITED(status));
    return (int8_t)WEXITSTATUS(status);
}

static void assert_refused(int rv, int expected, const char *words)
{
    assert_int_equal(rv, expected);
    if (strstr(why, words) == NULL) {
        fail_msg("\"%s\" lacks \"%s\"", why, words);
    }
    why[0] = '\0';
}

/* ---- defaults -------------------------------------------------------------------------------- */

TEST_PROGRAM(the_defaults_of_0_9_mean_the_same_as_none)
{
    static_assert(RGUARD_DEFAULTS_0_9 == 900);
    for (uint64_t number = 0; number <= 900; number += 900) {
        options.defaults = host_options.defaults = program.defaults = number;
        assert_int_equal(open_service(), 0);
        assert_int_equal(parse_flags(), RUNS);
        sh_exited(sh_run("rm -r %s/*", dir), 0);
        assert_int_equal(open_host(), 0);
        sh_exited(sh_run("rm -r %s/*", dir), 0);
    }
}

TEST_PROGRAM(other_defaults_are_refused_with_the_upgrade_step)
{
    static const uint64_t numbers[] = {
        500, 600, 700, 800, 1, 899, 901, 1000, 900 + (1ull << 32), UINT64_MAX};
    static const char *const steps[] = {"remove the field", "\"Programs before 0.9\"",
                                        "docs/operate/upgrading.md"};
    for (size_t i = 0; i < sizeof numbers / sizeof *numbers; i++) {
        options.defaults = host_options.defaults = program.defaults = numbers[i];
        for (size_t k = 0; k < sizeof steps / sizeof *steps; k++) {
            assert_refused(open_service(), -EINVAL, steps[k]);
            assert_refused(refusal_of_replica(), -EINVAL, steps[k]);
            assert_refused(open_host(), -EINVAL, steps[k]);
            assert_refused(parse_flags(), EXIT_PROGRAM, steps[k]);
        }
    }
    sh_exited(sh_run("test -z \"$(ls -A %s)\"", dir), 0);
}

/* ---- structs --------------------------------------------------------------------------------- */

/* Each loop ends at the size that its struct has in release 0.9, on 64-bit machines. */

#define ANEW "must be compiled anew"

TEST_PROGRAM(smaller_options_are_refused)
{
    for (options.size = 0; options.size < 344; options.size++) {
        assert_refused(open_service(), -EINVAL, ANEW);
        assert_refused(refusal_of_replica(), -EINVAL, ANEW);
    }
    options.size--;
    assert_refused(parse_flags(), EXIT_PROGRAM, ANEW);
}

static int apply_to_fsm(struct raft_fsm *, const struct raft_buffer *, void **)
{
    return 0;
}

TEST_PROGRAM(a_smaller_engine_is_refused)
{
    struct raft_fsm fsm = {.version = 1, .apply = apply_to_fsm};
    for (engine.size = 0; engine.size < 256; engine.size++) {
        assert_refused(open_service(), -EINVAL, ANEW);
        assert_refused(refusal_of_replica(), -EINVAL, ANEW);
        assert_int_equal(rguard_engine_from_fsm(&fsm, &engine), -EINVAL);
    }
    assert_int_equal(rguard_engine_from_fsm(&fsm, &engine), 0);
}

TEST_PROGRAM(a_smaller_program_is_refused)
{
    for (program.size = 0; program.size < 120; program.size += 8) {
        assert_refused(parse_flags(), EXIT_PROGRAM, ANEW);
    }
}

TEST_PROGRAM(smaller_options_of_a_host_are_refused)
{
    for (host_options.size = 0; host_options.size < 176; host_options.size++) {
        assert_refused(open_host(), -EINVAL, ANEW);
    }
}

TEST(smaller_arguments_of_a_replica_are_refused)
{
    static struct shell s;
    struct rguard_replica_info info;
    struct rguard_once once = {.client = 1, .number = 1};
    struct rguard_change change = {.kind = RGUARD_CHANGE_REMOVE, .id = 3};
    shell_init(&s, 1, 3);
    for (info.size = 0; info.size < 240; info.size++) {
        assert_int_equal(rguard_replica_info(&s.rep, &info), -EINVAL);
    }
    assert_int_equal(rguard_replica_info(&s.rep, &info), 0);
    for (once.size = 0; once.size < 40; once.size++) {
        assert_int_equal(rguard_propose_once(&s.rep, &once, "x", 1, NULL, NULL), -EINVAL);
    }
    assert_int_equal(rguard_propose_once(&s.rep, &once, "x", 1, NULL, NULL), RGUARD_ENOTLEADER);
    for (change.size = 0; change.size < 40; change.size++) {
        assert_int_equal(rguard_members_change(&s.rep, &change, NULL, NULL, NULL, 0), -EINVAL);
    }
    assert_int_equal(rguard_members_change(&s.rep, &change, NULL, NULL, NULL, 0),
                     RGUARD_ENOTLEADER);
    shell_fini(&s);
}

TEST_PROGRAM(smaller_options_of_the_log_and_of_a_restore_are_refused)
{
    rguard_wal *wal;
    struct rguard_wal_options of_log = {.segment_bytes = 1 << 20};
    struct rguard_restore to = {.dir = dir, .id = 1, .peers = &self, .n_peers = 1};
    for (to.size = 0; to.size < 56; to.size++) {
        assert_int_equal(rguard_backup_restore("no-such-file", &to, NULL, NULL, 0), -EINVAL);
    }
    assert_int_equal(rguard_backup_restore("no-such-file", &to, NULL, NULL, 0), -ENOENT);
    for (of_log.size = 0; of_log.size < 64; of_log.size++) {
        assert_int_equal(rguard_wal_open(dir, &of_log, &wal, NULL), -EINVAL);
    }
    assert_int_equal(rguard_wal_open(dir, &of_log, &wal, NULL), 0);
    assert_int_equal(rguard_wal_close(wal), 0);
}

TEST(smaller_options_of_the_guard_are_refused)
{
    rguard_arena *arena;
    rguard_window *window;
    struct rguard_guard_options of_guard = {};
    struct rguard_arena_options of_arena = {.name = "old", .bytes = 1 << 20};
    struct rguard_window_options of_window = {.arenas = &arena, .n_arenas = 1};
    for (of_guard.size = 0; of_guard.size < 32; of_guard.size++) {
        assert_int_equal(rguard_guard_init(&of_guard), -EINVAL);
    }
    assert_int_equal(rguard_guard_init(&of_guard), 0);
    for (of_arena.size = 0; of_arena.size < 56; of_arena.size++) {
        assert_int_equal(rguard_arena_create(&of_arena, &arena), -EINVAL);
    }
    assert_int_equal(rguard_arena_create(&of_arena, &arena), 0);
    for (of_window.size = 0; of_window.size < 40; of_window.size++) {
        assert_int_equal(rguard_window_create(&of_window, &window), -EINVAL);
    }
    assert_int_equal(rguard_window_create(&of_window, &window), 0);
    rguard_window_destroy(window);
    rguard_arena_destroy(arena);
}

static int load_nothing(const char *const *, uint64_t, void **, char *, size_t)
{
    return -ENOENT;
}

static int use_nothing(void *, void *, bool, char *, size_t)
{
    return 0;
}

TEST(smaller_structs_of_credentials_are_refused)
{
    rguard_credentials *credentials;
    struct rguard_credentials_info info;
    struct rguard_credentials_options o = {.paths = {"no-such-file"},
                                           .load = load_nothing,
                                           .release = free,
                                           .use = use_nothing,
                                           .log = shell_log};
    for (o.size = 0; o.size < 96; o.size++) {
        assert_int_equal(rguard_credentials_open(&o, &credentials, NULL, 0), -EINVAL);
    }
    assert_int_equal(rguard_credentials_open(&o, &credentials, NULL, 0), -ENOENT);
    for (info.size = 0; info.size < 40; info.size++) {
        assert_int_equal(rguard_credentials_info(NULL, &info), -EINVAL);
    }
    assert_int_equal(rguard_credentials_info(NULL, &info), 0);
}

/* ---- the guarded heap ------------------------------------------------------------------------ */

/* The heaps have no functions, so a call of one would crash. */
TEST_PROGRAM(an_older_heap_is_refused)
{
    static const struct rguard__heap older[] = {
        {.version = RGUARD__HEAP_INTERFACE},
        {.version = RGUARD__HEAP_INTERFACE, .size = offsetof(struct rguard__heap, raise_budget)},
        {.version = "0.2.0", .size = sizeof *older}};
    for (heap = older; heap < older + sizeof older / sizeof *older; heap++) {
        assert_refused(open_service(), RGUARD_EUNSUPPORTED, "link or preload the heap of release");
    }
}

TEST_PROGRAM(the_heap_of_0_9_is_taken)
{
    static const struct rguard__heap of_0_9 = {.version = "0.3.0", .size = 264};
    bool misfits;
    heap = &of_0_9;
    assert_ptr_equal(rguard__heap(&misfits), &of_0_9);
    assert_false(misfits);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
