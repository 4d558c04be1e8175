/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-doctor reports which features of this machine raftguard can use, and what is lost for each
 * one that is missing.
 *
 *     usage: rguard-doctor [--json]
 *     exit:  0 all that is needed works; 1 degraded: works on a fallback, or without a detector;
 *            2 unusable: the self-test fault was not trapped and rolled back; 64 bad usage;
 *            74 the answer could not be written
 *
 * Invariant: the verdict on the trap comes from a real fault, taken in a child process, so that a
 * trap that does not work is reported instead of killing this program. */
#include <raftguard/guard.h>
#include <raftguard/wal.h>

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <sysexits.h>
#include <unistd.h>

#include "guard/mitigation/padding.h"
#include "guard/tool/json.h"

/* A missing feature makes raftguard unusable if it is NEEDED, degraded if it DEGRADES, and leaves
 * the verdict alone if it is OPTIONAL. */
enum importance { NEEDED, DEGRADES, OPTIONAL };

/* A finding says whether the machine has one feature. @key is its name in the output. */
struct finding
{
    const char *key;
    const char *what;
    /* This text says what is lost without the feature. */
    const char *without;
    enum importance importance;
    bool found;
};

/* This struct names the log back end, the guard pages and the seals that the findings allow. */
struct use
{
    const char *log, *guards;
    char seals[48];
    /* This says why io_uring is unavailable, and is empty if it is available. */
    char uring[96];
};

static void decide(const struct rguard_guard_caps *caps, int uring, struct use *u)
{
    bool audit = caps->userfaultfd_wp && caps->pagemap_scan;
    u->log = uring == 0 ? "uring" : "thread";
    u->guards = caps->madv_guard ? "all" : "budget";
    (void)snprintf(u->seals, sizeof u->seals, "canary mprotect%s%s%s", caps->memfd ? " alias" : "",
                   caps->pkeys ? " pkey" : "", audit ? " audit" : "");
    (void)snprintf(u->uring, sizeof u->uring, "%s", uring == 0 ? "" : rguard_strerror(uring));
}

/* A trap of the guarded heap takes two pages of a block's padding (guard/heap/trap.c). */
static bool traps_fit(void)
{
    return 2 * (size_t)sysconf(_SC_PAGESIZE) <= rguard__padding_bytes(RGUARD__LAST_STEP);
}

/* Runs the self-test in a child process. Returns true if it has passed; otherwise @why may hold the
 * reason. */
static bool run_selftest(char *why, size_t cap)
{
    int fds[2];
    if (pipe(fds) != 0) {
        (void)snprintf(why, cap, "pipe: %s", strerror(errno));
        return false;
    }
    fflush(NULL);
    pid_t child = fork();
    if (child == 0) {
        const char *problem = NULL;
        int rv = rguard_guard_selftest(&problem);
        ssize_t n = problem != NULL ? write(fds[1], problem, strlen(problem)) : 0;
        (void)n;
        _exit(rv == 0 ? 0 : 1);
    }
    close(fds[1]);
    ssize_t n = child > 0 ? read(fds[0], why, cap - 1) : 0;
    why[n > 0 ? n : 0] = '\0';
    close(fds[0]);
    int status = 0;
    if (child < 0 || waitpid(child, &status, 0) != child) {
        (void)snprintf(why, cap, "fork: %s", strerror(errno));
        return false;
    }
    if (WIFSIGNALED(status)) {
        (void)snprintf(why, cap, "the fault was not trapped: killed by signal %d",
                       WTERMSIG(status));
    }
    return WIFEXITED(status) && WEXITSTATUS(status) == 0;
}

static void print_text(const struct finding *f, size_t n, const struct use *u, const char *crc,
                       bool trapped, const char *why, int verdict)
{
    static const char *const verdicts[] = {"all that is needed works", "degraded", "unusable"};
    for (size_t i = 0; i < n; i++) {
        printf("%-16s %-4s %s%s%s\n", f[i].key, f[i].found ? "yes" : "no", f[i].what,
               f[i].found ? "" : "; without it: ", f[i].found ? "" : f[i].without);
    }
    printf("%-16s %s%s%s\n", "log", u->log, u->uring[0] != '\0' ? ": io_uring is refused: " : "",
           u->uring);
    printf("%-16s %s\n", "guard pages",
           strcmp(u->guards, "all") == 0
               ? "for every guarded object"
               : "for new, large and sampled objects, some 12,000; canaries for the others");
    printf("%-16s %s\n", "seals", u->seals);
    printf("%-16s %-4s checksum back end%s\n", "crc32c", crc,
           strcmp(crc, "slice8") == 0 ? "; without SSE4.2: a tenth of the speed" : "");
    printf("%-16s %-4s a store past a guarded slot %s%s\n", "selftest", trapped ? "yes" : "no",
           trapped ? "was trapped, attributed and rolled back" : "was not handled: ",
           trapped ? "" : why);
    printf("verdict: %s\n", verdicts[verdict]);
}

static void print_json(const struct finding *f, size_t n, const struct use *u, const char *crc,
                       bool trapped, const char *why, int verdict)
{
    static const char *const verdicts[] = {"ok", "degraded", "unusable"};
    json_object *all = JSON_OBJECT({"version", json_text(rguard_version())},
                                   {"verdict", json_text(verdicts[verdict])});
    for (size_t i = 0; i < n; i++) {
        JSON_EXTEND(all, {f[i].key, json_flag(f[i].found)});
    }
    JSON_EXTEND(all, {"log", json_text(u->log)}, {"io_uring_problem", json_text(u->uring)},
                {"guard_pages", json_text(u->guards)}, {"seals", json_text(u->seals)},
                {"crc32c", json_text(crc)}, {"selftest", json_flag(trapped)},
                {"selftest_problem", json_text(trapped ? "" : why)});
    json_print(stdout, all, JSON_COMPACT);
}

/* Probes the machine and prints the findings. Returns the verdict, which is the exit code. */
static int diagnose(bool json)
{
    struct rguard_guard_caps caps = {.size = sizeof caps};
    int rv = rguard_guard_caps(&caps);
    if (rv != 0) {
        fprintf(stderr, "rguard-doctor: probe: %s\n", rguard_strerror(rv));
        return 2;
    }
    int uring = rguard_wal_uring_error(NULL);
    const struct finding findings[] = {
        {"own_segv", "SIGSEGV reaches the trap", "a fault ends the process", NEEDED, caps.own_segv},
        {"madv_guard", "guard pages without extra mappings (Linux 6.13)",
         "most guarded objects have canaries instead of a guard page", DEGRADES, caps.madv_guard},
        {"heap_traps", "the guarded heap's traps (pages under 64 KiB)",
         "traps are off, so an overrun that skips its canary may not be traced", DEGRADES,
         traps_fit()},
        {"huge_pages", "arenas on 2 MiB pages",
         "sealing 64 MiB takes milliseconds, not microseconds", DEGRADES, caps.huge_pages},
        {"userfaultfd_wp", "asynchronous write tracking (Linux 6.7)",
         "audit seals do not audit: undeclared writes are not found", DEGRADES,
         caps.userfaultfd_wp},
        {"pagemap_scan", "PAGEMAP_SCAN (Linux 6.7)",
         "audit seals do not audit: undeclared writes are not found", DEGRADES, caps.pagemap_scan},
        {"io_uring", "log writes through io_uring", "log writes on a worker thread", DEGRADES,
         uring == 0},
        {"memfd", "memory files, mapped twice", "alias seals fall back to mprotect", DEGRADES,
         caps.memfd},
        {"vm_readv", "process_vm_readv, for backtraces", "records without backtraces", DEGRADES,
         caps.vm_readv},
        {"pkeys", "memory protection keys", "pkey seals fall back to mprotect", OPTIONAL,
         caps.pkeys}};
    size_t n = sizeof findings / sizeof findings[0];
    struct use use;
    char why[160];
    decide(&caps, uring, &use);
    bool trapped = run_selftest(why, sizeof why);
    int verdict = strcmp(caps.crc32c, "slice8") == 0 ? 1 : 0;
    for (size_t i = 0; i < n; i++) {
        if (!findings[i].found && findings[i].importance == DEGRADES && verdict == 0) {
            verdict = 1;
        }
    }
    if (!caps.own_segv || !trapped) {
        verdict = 2;
    }
    (json ? print_json : print_text)(findings, n, &use, caps.crc32c, trapped, why, verdict);
    return verdict;
}

static int answer(int argc, char **argv)
{
    static const char usage[] =
        "usage: rguard-doctor [--json] [-h | --help] [--version]\n"
        "What this kernel and build can do for raftguard, what is lost without it, and a real\n"
        "fault through the real trap. Exit: 0 all that is needed works, 1 degraded, 2 unusable,\n"
        "64 bad usage, 74 the answer could not be written.\n";
    bool json = false;
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            fputs(usage, stdout);
            return 0;
        }
        if (strcmp(argv[i], "--version") == 0) {
            printf("rguard-doctor %s\n", rguard_version());
            return 0;
        }
        if (strcmp(argv[i], "--json") != 0) {
            fprintf(stderr, "rguard-doctor: %s: no such option (see rguard-doctor --help)\n",
                    argv[i]);
            return EX_USAGE;
        }
        json = true;
    }
    return diagnose(json);
}

int main(int argc, char **argv)
{
    int code = answer(argc, argv);
    if (fflush(stdout) != 0 || ferror(stdout)) {
        fprintf(stderr, "rguard-doctor: standard output: %s\n", strerror(errno));
        return EX_IOERR;
    }
    return code;
}
