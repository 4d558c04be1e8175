/* SPDX-License-Identifier: Apache-2.0 */
/* The report of a fatal violation. Each case runs this program again, with the name of a scene as
 * its argument, and reads what that prints. */
#include "test_guard_util.h"

#include "guard/violation/crash.h"
#include "guard/violation/report.h"
#include "guard/violation/text.h"
#include "sh.h"

#include <limits.h>
#include <pthread.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>

#include "common.h"
#include "unit.h"

#define NOINLINE __attribute__((noinline))
#define BLOCK(at, len)                                                              \
    .class_ = RGUARD_CLASS_FATAL, .arena_id = RGUARD_HEAP_ARENA_ID, .offset = (at), \
    .slot_offset = (at) - (len), .address = 4096
#define SEGV(code, at) .kind = RGUARD_V_WILD, .signo = SIGSEGV, .si_code = (code), .address = (at)

static char self[PATH_MAX], dir[128];
static volatile int calls;

/* ---- scenes ---------------------------------------------------------------------------------- */

static const struct
{
    struct rguard_violation v;
    const char *words;
} wordings[] = {
    {{.kind = RGUARD_V_CANARY, BLOCK(43, 40), .term = 2, .index = 7},
     "canary: write 3 bytes past the end of a block of 40 bytes, in entry 7 of term 2\n"},
    {{.kind = RGUARD_V_CANARY, BLOCK(-1, 1)},
     "write 1 byte before the start of a block of 1 byte\n"},
    {{.kind = RGUARD_V_SLOT_GUARD, BLOCK(40, 40), .access = RGUARD_ACCESS_READ},
     "slot_guard: read just past the end of a block of 40 bytes\n"},
    {{.kind = RGUARD_V_BOUNDS, BLOCK(8, 40), .access = RGUARD_ACCESS_WRITE, .what = "memcpy"},
     "bounds: memcpy refused: write from byte 8 beyond the end of a block of 40 bytes\n"},
    {{.kind = RGUARD_V_USE_AFTER_FREE, BLOCK(8, 40)},
     "write after free at byte 8 of a block of 40 bytes\n"},
    {{.kind = RGUARD_V_DOUBLE_FREE, BLOCK(0, 40)},
     "double_free: double free of a block of 40 bytes\n"},
    {{.kind = RGUARD_V_WRONG_ARENA, BLOCK(0, 0)},
     "wrong_arena: free of an address that is no block\n"},
    {{.kind = RGUARD_V_SIGNAL, .signo = SIGABRT},
     "raftguard: signal: the program aborted (SIGABRT)\n"},
    {{.kind = RGUARD_V_GUARD_HIGH, .arena_id = 1, .arena = "kv", .address = 16},
     "guard_high: access past the end of an arena\n  address 0x10, arena kv, thread"},
    {{SEGV(SEGV_MAPERR, 24)}, "wild: access through a null pointer\n  address 0x18, "},
    {{SEGV(SEGV_MAPERR, 4096)}, "wild: access at a wild address\n  address 0x1000, "},
    {{SEGV(SI_KERNEL, 0), .index = 3}, "wild: access at a wild address, in entry 3"},
    {{SEGV(SI_USER, 0), .index = 4}, "wild: access at a wild address, in entry 4"},
    {{.kind = RGUARD_V_TIMEOUT, .index = 9},
     "timeout: the engine did not return in time, in entry 9"}};
#define N_WORDINGS (sizeof wordings / sizeof wordings[0])

static void print_wordings(void)
{
    struct rguard_violation damaged;
    for (size_t i = 0; i < N_WORDINGS; i++) {
        rguard__print_report(&wordings[i].v, true);
    }
    memset(&damaged, 0xff, sizeof damaged);
    rguard__print_report(&damaged, true);
}

NOINLINE static uint64_t return_address(void)
{
    calls++;
    return (uintptr_t)__builtin_return_address(0);
}

NOINLINE static void make_block(struct rguard_violation *v)
{
    v->alloc_frames[v->n_alloc_frames++] = return_address();
}

NOINLINE static void drop_block(struct rguard_violation *v)
{
    v->free_frames[v->n_free_frames++] = return_address();
}

/* Reports as the heap does, with its caller's address and no frames. */
NOINLINE static void refuse_free(bool wait)
{
    struct rguard_violation v = {.kind = RGUARD_V_DOUBLE_FREE, BLOCK(0, 40), .free_tid = 77};
    v.pc = (uintptr_t)__builtin_return_address(0);
    make_block(&v);
    drop_block(&v);
    errno = EDOM;
    rguard__print_report(&v, wait);
    CHECK(errno == EDOM);
}

/* This function has the symbol of Store::put(int). */
int store_put(const void *a, const void *b) __asm__("_ZN5Store3putEi");
enum { LINE_OF_FREE = __LINE__ + 3 };
NOINLINE int store_put(const void *a, const void *b)
{
    refuse_free(*(const bool *)a);
    return calls + (a == b);
}

/* The C library, which has no frame pointers, lies between this function and the report. */
NOINLINE static void sort_keys(bool wait)
{
    bool keys[] = {wait, wait};
    qsort(keys, 2, sizeof keys[0], store_put);
    calls++;
}

static void report_and_exit(int signo, siginfo_t *info, void *context)
{
    const mcontext_t *registers = &((ucontext_t *)context)->uc_mcontext;
    struct rguard_violation v = {.kind = RGUARD_V_WILD, .signo = signo, .n_frames = 1};
    char names[RGUARD__SYMBOLS_BYTES];
#ifdef __x86_64__
    v.pc = v.frames[0] = (uint64_t)registers->gregs[REG_RIP];
#else
    v.pc = v.frames[0] = registers->pc;
#endif
    v.address = (uintptr_t)info->si_addr;
    rguard__symbolize_fault(&v, names);
    rguard__print_report(&v, true);
    _exit(strncmp(names, "smash", 5) == 0 ? 0 : 1);
}

/* Overwrites the stack up to its top, the environment included, and faults there. */
NOINLINE static void smash(void)
{
    for (volatile char *p = __builtin_frame_address(0);; p++) {
        *p = 'A';
    }
}

static void smash_stack(void)
{
    static char alternate[64 << 10];
    const struct sigaction act = {.sa_sigaction = report_and_exit,
                                  .sa_flags = SA_SIGINFO | SA_ONSTACK};
    CHECK(sigaltstack(&(stack_t){.ss_sp = alternate, .ss_size = sizeof alternate}, NULL) == 0);
    CHECK(sigaction(SIGSEGV, &act, NULL) == 0);
    smash();
}

static void disturbed(void)
{
    _exit(98);
}

static void disturbed_by(int signo)
{
    (void)signo;
    disturbed();
}

static void lock_folder(void)
{
    CHECK(flock(open(".", O_RDONLY | O_CLOEXEC), LOCK_EX | LOCK_NB) == 0);
}

static void report_and_exec(void)
{
    lock_folder();
    pthread_atfork(disturbed, NULL, NULL);
    signal(SIGCHLD, disturbed_by);
    sort_keys(false);
    execl(self, self, "next", (char *)NULL);
}

/* The test's addr2line waits for the file "go", so the report is unfinished when this begins. */
static void next_image(void)
{
    siginfo_t how;
    lock_folder();
    CHECK(close(creat("go", 0600)) == 0);
    while (waitid(P_ALL, 0, &how, WEXITED | WNOWAIT | __WALL) == 0) {
        usleep(1000);
    }
    puts("no child");
}

static int play(const char *scene)
{
    alarm(60);
    if (strcmp(scene, "words") == 0) {
        print_wordings();
    } else if (strcmp(scene, "smash") == 0) {
        smash_stack();
    } else if (strcmp(scene, "exec") == 0) {
        report_and_exec();
    } else if (strcmp(scene, "next") == 0) {
        next_image();
    } else if (strcmp(scene, "alone") == 0) {
        CHECK(refuse_call(SYS_clone, EAGAIN));
        sort_keys(false);
        _exit(0);
    } else if (strcmp(scene, "unread") == 0) {
        int ends[2];
        CHECK(pipe(ends) == 0 && dup2(ends[1], STDERR_FILENO) >= 0 && close(ends[0]) == 0);
        signal(SIGPIPE, disturbed_by);
        sort_keys(true);
    } else {
        sort_keys(true);
    }
    return 0;
}

/* ---- tests ----------------------------------------------------------------------------------- */

/* The output is read through a pipe, which ends only when the last child has gone. */
static void run(const char *before, const char *scene)
{
    sh_run("cd %s; rm -f go runs; ulimit -c 0; { %s %s %s; echo status $?; } 2>&1 | cat", dir,
           before, self, scene);
}

static void need(const char *command)
{
    if (sh_run("%s", command) != 0) {
        skip();
    }
}

TEST(says_what_happened)
{
    run("PATH=/nowhere", "words");
    assert_memory_equal(sh_output, "raftguard: canary: ", 19);
    for (size_t i = 0; i < N_WORDINGS; i++) {
        sh_printed(wordings[i].words);
    }
    sh_printed("the write happened earlier, and was found at:\n    #0 ");
    sh_printed("raftguard: ?: ");
    sh_printed("status 0");
}

TEST(shows_lines_and_demangled_names)
{
    char line[64];
    need("command -v addr2line");
    run("", "free");
    sh_printed("it happened at:\n    #0 Store::put(int) at ");
    snprintf(line, sizeof line, "test_report.c:%d\n", LINE_OF_FREE);
    sh_printed(line);
    sh_printed(" sort_keys at ");
    sh_printed("the block was freed by thread 77 at:\n    #0 drop_block at ");
    sh_printed("the block was allocated at:\n    #0 make_block at ");
    sh_printed("status 0");
}

TEST(names_functions_without_addr2line)
{
    run("PATH=/nowhere", "free");
    sh_printed("#0 _ZN5Store3putEi (test_report+0x");
    sh_printed("(libc.so.6+0x");
    sh_printed(" sort_keys");
    sh_printed("#0 make_block");
}

TEST(reports_where_no_process_can_be_started)
{
    run("", "alone");
    sh_printed("raftguard: double_free: ");
    sh_printed("#0 _ZN5Store3putEi (test_report+0x");
    sh_printed("status 0");
}

TEST(survives_a_closed_standard_error)
{
    run("PATH=/nowhere", "unread");
    sh_printed("status 0");
}

TEST(survives_a_smashed_stack)
{
    if (RGUARD__ASAN || RGUARD__TSAN) {
        skip();
    }
    run("", "smash");
    sh_printed("raftguard: wild: ");
    sh_printed("#0 smash");
    sh_printed("status 0");
}

/* Puts an addr2line into the folder that notes each run and waits for the next image. */
static void plant_tool(void)
{
    if (RGUARD__ASAN || RGUARD__TSAN) {
        skip(); /* These builds always wait for the report. */
    }
    need("test -x /usr/bin/addr2line");
    sh_run(
        "cd %s; printf '%%s\\n' '#!/bin/sh' 'echo \"run [$LD_PRELOAD]\" >> runs' "
        "'until [ -e go ]; do sleep 0.01; done' 'exec /usr/bin/addr2line \"$@\"' > addr2line; "
        "chmod +x addr2line",
        dir);
}

TEST(is_finished_after_an_exec)
{
    plant_tool();
    run("PATH=$PWD LD_PRELOAD=libm.so.6", "exec");
    sh_printed("#0 Store::put(int) at ");
    sh_printed("no child");
    sh_printed("status 0");
    sh_run("cat %s/runs", dir);
    assert_string_equal(sh_output, "run []\nrun []\n"); /* These are the program and libc. */
}

TEST(leaves_no_zombie_to_process_1)
{
    plant_tool();
    need("unshare -Urpf true");
    run("unshare -Urpf env PATH=$PWD", "exec");
    sh_printed("#0 Store::put(int) at ");
    sh_printed("no child");
}

TEST(demangles_without_a_tool)
{
    static const char *const cases[][2] = {
        {"_ZNSt6vectorIiSaIiEE9push_backERKi", "std::vector::push_back"},
        {"_ZN2db5TableILi16ENS_3RowEED2Ev", "db::Table::~Table"},
        {"_ZL4packm", "pack"},
        {"_ZN3map5store17h0123456789abcdefE", "map::store"},
        {"_ZN26_$LT$a..B$u20$as$u20$C$GT$3put17h0123456789abcdefE", "a::B::put"},
        {"_RNvMCs1_3mapNtB2_5Store3put", "map::Store::put"},
        {"_RB_", "_RB_"},
        {"_ZN99cut", "_ZN99cut"}};
    char name[64];
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        rguard__put_demangled(&(struct rguard__text){name, sizeof name, 0}, cases[i][0]);
        assert_string_equal(name, cases[i][1]);
    }
}

int main(int argc, char **argv)
{
    CHECK(readlink("/proc/self/exe", self, sizeof self - 1) > 0);
    if (argc > 1) {
        return play(argv[1]);
    }
    sh_make_dir(dir, sizeof dir);
    const int failed = run_all_tests(NULL, NULL);
    return sh_remove_dir(dir) != 0 ? 1 : failed;
}
