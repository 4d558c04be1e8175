/* SPDX-License-Identifier: Apache-2.0 */
/* A program on libraft, with rguard_storage_init() and the guarded heap linked. It runs several
 * clusters of one member, each on a thread of its own, until each has acknowledged LAST entries.
 *
 *     uv-guarded BUG DIR ADDRESS [DIR ADDRESS]...
 *
 * The last cluster has the bug, which strikes once if the file "once" exists, and each time while
 * the file "always" does. The program prints what it restores and acknowledges. */
#include <raftguard/failpoint.h>
#include <raftguard/storage.h>

#include <dlfcn.h>
#include <err.h>
#include <errno.h>
#include <pthread.h>
#include <raft.h>
#include <raft/uv.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define GUILTY 12 /* A bug in apply() strikes at this entry. */
#define LAST   20
#define OK(call) \
    ((call) == 0 ? (void)0 : (warnx("%s: %s %s", #call, m->raft.errmsg, m->io.errmsg), _Exit(1)))

struct member
{
    struct raft_fsm fsm; /* This comes first, so that it can be cast to the member. */
    struct raft raft;
    struct raft_io io;
    struct raft_uv_transport transport;
    uv_loop_t loop;
    pthread_t thread;
    const char *dir, *address, *bug;
    char *old;     /* No apply allocates or frees this block. */
    char *row[64]; /* Nor does any apply touch these, which lie side by side. */
    bool waits, struck;
};

static volatile size_t len = 24;

static bool strikes(struct member *m, const char *bug)
{
    if (strcmp(m->bug, bug) != 0 || (unlink("once") != 0 && access("always", F_OK) != 0)) {
        return false;
    }
    printf("%s: bug\n", m->dir);
    m->struck = true;
    return true;
}

/* The library times a call by the naps of one thread, and allows it 3,000 naps, which are a minute.
 * This many of the next naps are cut short, so that a test need not wait so long. */
static _Atomic unsigned short_naps;

int pthread_cond_clockwait(pthread_cond_t *cond, pthread_mutex_t *mutex, clockid_t clock,
                           const struct timespec *until)
{
    char name[16] = "";
    pthread_getname_np(pthread_self(), name, sizeof name);
    if (short_naps > 0 && strcmp(name, "rguard-timeout") == 0) {
        short_naps--;
        return ETIMEDOUT;
    }
    typeof(pthread_cond_clockwait) *real;
    *(void **)&real = dlsym(RTLD_NEXT, "pthread_cond_clockwait");
    return real(cond, mutex, clock, until);
}

/* Sleeps for what the library takes to be ten minutes. */
static void stand_still(void)
{
    short_naps = 30000;
    while (short_naps > 0) {
        usleep(10000);
    }
}

static void overrun(volatile char *block)
{
    block[len] = 0;
}

static int apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    struct member *m = (struct member *)fsm;
    *result = buf->base;
    if (*(const raft_index *)buf->base == GUILTY && strikes(m, "apply")) {
        overrun(malloc(len));
    }
    if (*(const raft_index *)buf->base == GUILTY && strikes(m, "spread")) {
        for (size_t by = 0; by < 100; by++) {
            overrun(m->row[32] + 2 * len + by);
        }
    }
    if (*(const raft_index *)buf->base == GUILTY && strikes(m, "slow_apply")) {
        stand_still();
    }
    return 0;
}

static int snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n)
{
    struct member *m = (struct member *)fsm;
    const bool bad = strikes(m, "snapshot");
    if (bad) {
        overrun(m->old);
    }
    if (strikes(m, "slow_snapshot")) {
        stand_still();
        m->struck = false;
    }
    *n = 1;
    *bufs = raft_malloc(sizeof **bufs);
    **bufs = (struct raft_buffer){strcpy(raft_calloc(1, 8), bad ? "damaged" : "intact"), 8};
    return 0;
}

static int restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    printf("%s: restored %s\n", ((struct member *)fsm)->dir, (const char *)buf->base);
    raft_free(buf->base);
    return 0;
}

static void applied(struct raft_apply *req, int status, void *result)
{
    struct member *m = req->data;
    OK(status);
    printf("%s: acknowledged %llu\n", m->dir, *(const raft_index *)result);
    m->waits = false;
}

/* Each command is its own index. After the bug has struck, only a restart ends the wait. */
static void write_one(struct member *m)
{
    struct raft_apply req = {.data = m};
    raft_index *command = raft_malloc(sizeof *command);
    *command = raft_last_index(&m->raft) + 1;
    m->waits = true;
    OK(raft_apply(&m->raft, &req, &(struct raft_buffer){command, sizeof *command}, 1, applied));
    while (m->waits || m->struck) {
        uv_run(&m->loop, UV_RUN_ONCE);
    }
}

static void *run(void *member)
{
    struct member *m = member;
    struct raft_configuration alone;
    m->fsm =
        (struct raft_fsm){.version = 1, .apply = apply, .snapshot = snapshot, .restore = restore};
    m->old = malloc(len);
    for (size_t i = 0; i < sizeof m->row / sizeof *m->row; i++) {
        m->row[i] = malloc(3 * len);
    }
#ifdef RAFT_VERSION_NUMBER
    m->transport.version = 1;
#endif
    OK(uv_loop_init(&m->loop));
    OK(raft_uv_tcp_init(&m->transport, &m->loop));
    OK(rguard_storage_init(&m->io, &m->loop, m->dir, &m->transport));
    OK(raft_init(&m->raft, &m->io, &m->fsm, 1, m->address));
    raft_configuration_init(&alone);
    OK(raft_configuration_add(&alone, 1, m->address, RAFT_VOTER));
    (void)raft_bootstrap(&m->raft, &alone);
    raft_set_snapshot_threshold(&m->raft, 8);
#if RAFT_VERSION_NUMBER >= 2200
    raft_set_capacity_threshold(&m->raft, 0);
#endif
    OK(raft_start(&m->raft));
    do {
        write_one(m);
    } while (raft_last_applied(&m->raft) < LAST);
    raft_close(&m->raft, NULL);
    OK(uv_run(&m->loop, UV_RUN_DEFAULT));
    return NULL;
}

int main(int argc, char **argv)
{
    static struct member members[4];
    const int n = argc / 2 - 1;
    if (n < 1 || n > 4 || argc % 2 != 0) {
        errx(64,
             "usage: apply|spread|snapshot|slow_apply|slow_snapshot|none DIR ADDRESS [DIR "
             "ADDRESS]...");
    }
    struct rguard_fp_error error;
    if (rguard_fp_init_from_env(&error) != 0) {
        errx(78, "%s", error.message);
    }
    setlinebuf(stdout);
    printf("process %d\n", (int)getpid());
    for (int i = 0; i < n; i++) {
        struct member *m = &members[i];
        m->dir = argv[2 + 2 * i];
        m->address = argv[3 + 2 * i];
        m->bug = i == n - 1 ? argv[1] : "";
        OK(pthread_create(&m->thread, NULL, run, m));
    }
    for (int i = 0; i < n; i++) {
        pthread_join(members[i].thread, NULL);
    }
    return 0;
}
