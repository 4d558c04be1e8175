/* SPDX-License-Identifier: Apache-2.0 */
/* This row measures what the watchdog, the scrub and the comparison of digests cost an idle node.
 * Two clusters of rguard-kv rest side by side with the same pairs, one of them on stock libraft.
 * The figures are the CPU of their leaders, with all threads and the watchdog. */
#include "bench.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <libgen.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define NODES  3
#define PAIRS  10000
#define DOSE   500
#define TRIALS 5
#define TRIES  300 /* to find the leader, 100 ms apart */

struct cluster
{
    const char *raft;
    struct sockaddr_in at[2 * NODES]; /* for clients, for peers */
    pid_t pids[NODES], leader;
};

static void choose_ports(struct cluster *c)
{
    int fds[2 * NODES];
    for (int i = 0; i < 2 * NODES; i++) {
        socklen_t len = sizeof c->at[i];
        c->at[i] =
            (struct sockaddr_in){.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
        fds[i] = socket(AF_INET, SOCK_STREAM, 0);
        (void)bind(fds[i], (struct sockaddr *)&c->at[i], len);
        (void)getsockname(fds[i], (struct sockaddr *)&c->at[i], &len);
    }
    for (int i = 0; i < 2 * NODES; i++) {
        close(fds[i]);
    }
}

static pid_t start_node(const struct bench *b, const struct cluster *c, const char *kv, int i)
{
    char id[16], dir[PATH_MAX], listen[32], peers[96];
    snprintf(id, sizeof id, "%d", i + 1);
    snprintf(dir, sizeof dir, "%s/%s%d", b->dir, c->raft, i);
    snprintf(listen, sizeof listen, "127.0.0.1:%d", ntohs(c->at[i].sin_port));
    snprintf(peers, sizeof peers, "1=127.0.0.1:%d,2=127.0.0.1:%d,3=127.0.0.1:%d",
             ntohs(c->at[3].sin_port), ntohs(c->at[4].sin_port), ntohs(c->at[5].sin_port));
    const pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        dup2(open("/dev/null", O_WRONLY), STDERR_FILENO);
        execl(kv, kv, "--id", id, "--dir", dir, "--listen", listen, "--peers", peers, "--raft",
              c->raft, (char *)NULL);
        _exit(127);
    }
    return pid;
}

/* False: it does not lead. */
static bool fill(const struct sockaddr_in *at)
{
    char line[256];
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    bool ok = connect(fd, (const struct sockaddr *)at, sizeof *at) == 0;
    for (int done = 0; done < PAIRS && ok; done += DOSE) {
        for (int i = done; i < done + DOSE && ok; i++) {
            int len = snprintf(line, sizeof line,
                               "*3\r\n$3\r\nSET\r\n$8\r\n%08d\r\n$100\r\n%0100d\r\n", i, i);
            ok = send(fd, line, (size_t)len, MSG_NOSIGNAL) == len;
        }
        for (int i = 0; i < DOSE && ok; i++) {
            ok = recv(fd, line, 5, MSG_WAITALL) == 5 && memcmp(line, "+OK\r\n", 5) == 0;
        }
    }
    close(fd);
    return ok;
}

static bool start(const struct bench *b, struct cluster *c, const char *kv)
{
    choose_ports(c);
    for (int i = 0; i < NODES; i++) {
        c->pids[i] = start_node(b, c, kv, i);
    }
    for (int i = 0; i < TRIES && c->leader == 0; i++) {
        usleep(100000);
        c->leader = fill(&c->at[i % NODES]) ? c->pids[i % NODES] : 0;
    }
    return c->leader != 0;
}

static void stop(const struct cluster *c)
{
    for (int i = 0; i < NODES; i++) {
        if (c->pids[i] > 0) {
            kill(c->pids[i], SIGKILL);
            waitpid(c->pids[i], NULL, 0);
        }
    }
}

/* 0: it has none. */
static pid_t watcher_of(pid_t node)
{
    glob_t all = {0};
    pid_t found = 0;
    (void)glob("/proc/[0-9]*/stat", 0, NULL, &all);
    for (size_t i = 0; i < all.gl_pathc; i++) {
        int pid, parent;
        FILE *f = fopen(all.gl_pathv[i], "re");
        if (f == NULL) {
            continue;
        }
        if (fscanf(f, "%d (rguard-watch) %*c %d", &pid, &parent) == 2 && parent == node) {
            found = pid;
        }
        fclose(f);
    }
    globfree(&all);
    return found;
}

static double cpu_ns(pid_t pid)
{
    clockid_t clock;
    struct timespec t = {0};
    if (clock_getcpuclockid(pid, &clock) == 0) {
        clock_gettime(clock, &t);
    }
    return (double)t.tv_sec * 1e9 + (double)t.tv_nsec;
}

static int measure(struct bench *b, pid_t guarded, pid_t bare)
{
    enum { GUARDED, WATCHER, BARE, ALL };
    const pid_t pids[ALL] = {guarded, watcher_of(guarded), bare};
    struct cv_samples cost = {0}, anchor = {0};
    double mean[ALL] = {0};
    if (pids[WATCHER] == 0) {
        return bench_failed(b, "the leader's watcher", -ESRCH);
    }
    for (int trial = 0; trial < TRIALS; trial++) {
        double used[ALL];
        const uint64_t from = bench_now();
        for (int i = 0; i < ALL; i++) {
            used[i] = cpu_ns(pids[i]);
        }
        usleep((useconds_t)(b->seconds / TRIALS * 1e6));
        for (int i = 0; i < ALL; i++) {
            used[i] = 100 * (cpu_ns(pids[i]) - used[i]) / (double)(bench_now() - from);
            mean[i] += used[i] / TRIALS;
        }
        cv_samples_add(&cost, used[GUARDED] + used[WATCHER]);
        cv_samples_add(&anchor, used[BARE]);
    }
    bench_conclude(b, &cost, &anchor);
    bench_note(b, "%d pairs; leader %.2f %%, its watcher %.2f %%, on bare libraft %.2f %%; ", PAIRS,
               mean[GUARDED], mean[WATCHER], mean[BARE]);
    cv_samples_free(&cost);
    cv_samples_free(&anchor);
    return 0;
}

int bench_idle_node(struct bench *b)
{
    char self[PATH_MAX] = "", kv[PATH_MAX + 16];
    const bool known = readlink("/proc/self/exe", self, sizeof self - 1) > 0;
    snprintf(kv, sizeof kv, "%s/rguard-kv", dirname(self));
    if (!known || access(kv, X_OK) != 0) {
        bench_note(b, "no rguard-kv beside this program");
        return BENCH_SKIPPED;
    }
    struct cluster guarded = {.raft = "guarded"}, bare = {.raft = "bare"};
    const int rc = start(b, &guarded, kv) && start(b, &bare, kv)
                       ? measure(b, guarded.leader, bare.leader)
                       : bench_failed(b, "no leader", -ETIMEDOUT);
    stop(&guarded);
    stop(&bare);
    return rc;
}
