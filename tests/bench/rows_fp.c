/* SPDX-License-Identifier: Apache-2.0 */
/* What a failpoint costs: while it is off, armed without firing, firing; how long arming takes; and
 * how many bytes a site is. Beside libfiu, which has to be initialised as its users do.
 *
 * A figure "extra per hit" is a loop with the site less the same loop without, in one trial, so that a
 * change of frequency hits both. */
#include "bench.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <math.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#ifdef RGUARD_HAVE_FIU
#define FIU_ENABLE 1
#include <fiu-control.h>
#include <fiu.h>
#endif

#define HITS  20000u
#define BLOCK 1024u

static volatile uint32_t sink;

static __attribute__((noinline)) double loop_base(void)
{
    uint64_t from = bench_now();
    for (uint32_t i = 0; i < HITS; i++) {
        __asm__ volatile("" ::: "memory");
    }
    return (double)(bench_now() - from) / HITS;
}

static __attribute__((noinline)) double loop_site(void)
{
    uint32_t fired = 0;
    uint64_t from = bench_now();
    for (uint32_t i = 0; i < HITS; i++) {
        fired += (uint32_t)RGUARD_FP_IF("bench/site", "in the loops of rguard-bench");
        __asm__ volatile("" ::: "memory");
    }
    sink = fired;
    return (double)(bench_now() - from) / HITS;
}

static double extra_of_site(void *context)
{
    (void)context;
    double base = loop_base();
    double extra = loop_site() - base;
    return extra > 0.001 ? extra : 0.001; /* under what the clock resolves */
}

/* Not static: stores to what nobody else could see would be left out. */
unsigned char bench_fp_from[BLOCK], bench_fp_to[BLOCK];

static double memcpy_base(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    for (uint32_t i = 0; i < HITS; i++) {
        memcpy(bench_fp_to, bench_fp_from, BLOCK);
        __asm__ volatile("" ::: "memory");
    }
    return (double)(bench_now() - from) / HITS;
}

static double memcpy_site(void *context)
{
    (void)context;
    uint64_t from = bench_now();
    for (uint32_t i = 0; i < HITS; i++) {
        RGUARD_FP_POINT("bench/memcpy", "beside a memcpy of 1 KiB");
        memcpy(bench_fp_to, bench_fp_from, BLOCK);
        __asm__ volatile("" ::: "memory");
    }
    return (double)(bench_now() - from) / HITS;
}

int bench_fp_disabled_memcpy(struct bench *b)
{
    return bench_interleave(b, memcpy_site, memcpy_base, NULL);
}

/* ---- two threads ----------------------------------------------------------------------------- */

static void *loop_thread(void *out)
{
    *(double *)out = loop_site();
    return NULL;
}

static double one_thread(void *context)
{
    (void)context;
    return loop_site();
}

/* The slower of the two: a site that both write to would show. */
static double two_threads(void *context)
{
    (void)context;
    pthread_t other;
    double theirs = 0;
    if (pthread_create(&other, NULL, loop_thread, &theirs) != 0) {
        return (double)NAN;
    }
    double ours = loop_site();
    pthread_join(other, NULL);
    return ours > theirs ? ours : theirs;
}

int bench_fp_disabled_2t(struct bench *b)
{
    if (sysconf(_SC_NPROCESSORS_ONLN) < 2) {
        bench_note(b, "needs two processors");
        return BENCH_SKIPPED;
    }
    return bench_interleave(b, two_threads, one_thread, NULL);
}

/* ---- beside libfiu --------------------------------------------------------------------------- */

#ifdef RGUARD_HAVE_FIU
static __attribute__((noinline)) double loop_fiu(void)
{
    uint32_t fired = 0;
    uint64_t from = bench_now();
    for (uint32_t i = 0; i < HITS; i++) {
        fired += (uint32_t)(fiu_fail("bench/site") != 0);
        __asm__ volatile("" ::: "memory");
    }
    sink = fired;
    return (double)(bench_now() - from) / HITS;
}

static double extra_of_fiu(void *context)
{
    (void)context;
    double base = loop_base();
    return loop_fiu() - base;
}

static int beside_fiu(struct bench *b, const char *program, float probability)
{
    if (fiu_init(0) != 0) {
        return bench_failed(b, "fiu_init", -EIO);
    }
    if (program != NULL) {
        int rc = rguard_fp_set("bench/site", program, NULL);
        if (rc != 0 || fiu_enable_random("bench/site", 1, NULL, 0, probability) != 0) {
            return bench_failed(b, "arming", rc != 0 ? rc : -EIO);
        }
    }
    int rc = bench_interleave(b, extra_of_site, extra_of_fiu, NULL);
    rguard_fp_off_all();
    return rc;
}
#else
static int beside_fiu(struct bench *b, const char *program, float probability)
{
    (void)program;
    (void)probability;
    (void)extra_of_site;
    bench_note(b, "this build has no libfiu");
    return BENCH_SKIPPED;
}
#endif

int bench_fp_disabled_tight(struct bench *b)
{
    return beside_fiu(b, NULL, 0);
}

int bench_fp_armed_quiet(struct bench *b)
{
    return beside_fiu(b, "0%return", 0);
}

int bench_fp_fire(struct bench *b)
{
    return beside_fiu(b, "return", 1);
}

/* ---- arming ---------------------------------------------------------------------------------- */

struct arming
{
    struct bench *b;
    char path[108];
    char command[256];
};

/* Connect, set, read the reply to its end: by then it is armed. */
static double by_socket(void *context)
{
    static const char line[] = "set bench/site 1*return\n";
    const struct arming *a = context;
    struct sockaddr_un addr = {.sun_family = AF_UNIX};
    char reply[512];
    memcpy(addr.sun_path, a->path, strlen(a->path) + 1);
    uint64_t from = bench_now();
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    bool good = fd >= 0 && connect(fd, (const struct sockaddr *)&addr, sizeof addr) == 0 &&
                send(fd, line, sizeof line - 1, MSG_NOSIGNAL) == (ssize_t)sizeof line - 1 &&
                shutdown(fd, SHUT_WR) == 0;
    while (good && recv(fd, reply, sizeof reply, 0) > 0) {
    }
    if (fd >= 0) {
        close(fd);
    }
    return good ? (double)(bench_now() - from) / 1e3 : (double)NAN;
}

static double by_fiu_ctrl(void *context)
{
    const struct arming *a = context;
    uint64_t from = bench_now();
    bool good = system(a->command) == 0;
    return good ? (double)(bench_now() - from) / 1e3 : (double)NAN;
}

int bench_fp_arm_socket(struct bench *b)
{
#ifdef RGUARD_HAVE_FIU
    struct arming a = {.b = b};
    char base[80];
    if (system("command -v fiu-ctrl >/dev/null 2>&1") != 0) {
        bench_note(b, "fiu-ctrl is not installed (fiu-utils)");
        return BENCH_SKIPPED;
    }
    (void)snprintf(a.path, sizeof a.path, "/tmp/rguard-bench-%d.sock", (int)getpid());
    (void)snprintf(base, sizeof base, "/tmp/rguard-bench-fiu-%d", (int)getpid());
    (void)snprintf(a.command, sizeof a.command,
                   "fiu-ctrl -f %s -c 'enable name=bench/site' %d >/dev/null 2>&1", base,
                   (int)getpid());
    if (fiu_init(0) != 0 || fiu_rc_fifo(base) != 0) {
        return bench_failed(b, "fiu_rc_fifo", -EIO);
    }
    /* One process may stay silent while the next dials: no line is waited for. */
    int rc = rguard_fp_listen(a.path);
    rc = rc != 0 ? bench_failed(b, a.path, rc) : bench_interleave(b, by_socket, by_fiu_ctrl, &a);
    rguard_fp_fini();
    return rc;
#else
    (void)by_socket;
    (void)by_fiu_ctrl;
    bench_note(b, "this build has no libfiu");
    return BENCH_SKIPPED;
#endif
}

/* ---- bytes ----------------------------------------------------------------------------------- */

#define SITE(n) RGUARD_FP_POINT("bench/bytes" #n, "to be weighed");
#define EIGHT(n) \
    SITE(n##0) SITE(n##1) SITE(n##2) SITE(n##3) SITE(n##4) SITE(n##5) SITE(n##6) SITE(n##7)
#define WEIGHED 64u

/* A function of 64 sites; what it weighs without them is less than one. */
__attribute__((noinline, used)) void bench_fp_weighed(void);
void bench_fp_weighed(void)
{
    EIGHT(0) EIGHT(1) EIGHT(2) EIGHT(3) EIGHT(4) EIGHT(5) EIGHT(6) EIGHT(7)
}

/* Bytes of the function's hot part, or of hot and cold parts, from the symbol table. */
static double weigh(const char *pattern)
{
    char command[128];
    unsigned long sum = 0, size;
    (void)snprintf(command, sizeof command, "nm -S /proc/%d/exe 2>/dev/null | grep -E '%s'",
                   (int)getpid(), pattern);
    FILE *nm = popen(command, "re");
    char line[512];
    while (nm != NULL && fgets(line, sizeof line, nm) != NULL) {
        sum += sscanf(line, "%*x %lx", &size) == 1 ? size : 0;
    }
    if (nm != NULL) {
        pclose(nm);
    }
    return (double)sum / WEIGHED;
}

static int weight(struct bench *b, const char *pattern)
{
    bench_fp_weighed();
    bench_conclude_alone(b, weigh(pattern), WEIGHED);
    if (b->value == 0) {
        bench_note(b, "nm is missing, or the program was stripped");
        return BENCH_SKIPPED;
    }
    return 0;
}

int bench_fp_site_bytes(struct bench *b)
{
    return weight(b, " bench_fp_weighed$");
}

int bench_fp_site_bytes_all(struct bench *b)
{
    return weight(b, " bench_fp_weighed(\\.cold)?$");
}
