/* SPDX-License-Identifier: Apache-2.0 */
/* A cluster of one with the habits of an ordinary server, for test_ordinary_server.py. It moves its
 * inherited socket, leaves its working directory, locks and maps a file, fills memory, handles
 * SIGHUP, and has worker threads.
 *
 *     ordinary_server FOLDER ADDRESS SOCKET 'daemon nobody chroot worker large'
 *
 * It writes "main" to the socket and waits for a byte, and writes "ready PID RELEASE" when it leads.
 * Then a worker frees a block twice if it reads "f", does so at a lower priority for "i", and
 * passes a failpoint for "p". */
#include <raftguard/failpoint.h>
#include <raftguard/raftlog.h>

#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>
#include <uv.h>

#define MUST(x) ((x) ? (void)0 : err(3, "%s", #x))
#define NOBODY  65534
#define MEMORY  (64 << 20)

/* This is in a shared library, which the test replaces. */
int release(void);

static int control;

static void free_twice(void)
{
    void (*volatile drop)(void *) = free;
    void *block = malloc(32);
    drop(block);
    drop(block);
}

static void *work(void *unused)
{
    for (char c; read(control, &c, 1) == 1;) {
        if (c == 'i') {
            MUST(sched_setscheduler(0, SCHED_BATCH, &(struct sched_param){0}) == 0);
            MUST(setpriority(PRIO_PROCESS, 0, getpriority(PRIO_PROCESS, 0) + 1) == 0);
        }
        if (c == 'p') {
            dprintf(control, "%s\n",
                    RGUARD_FP_IF("server/work", "in a worker") ? "fired" : "passed");
        } else {
            free_twice();
        }
    }
    _exit(0);
    return unused;
}

static void elected(void *user)
{
    pthread_t thread;
    for (int i = 0; i < 4; i++) {
        MUST(pthread_create(&thread, NULL, work, user) == 0);
    }
    dprintf(control, "ready %d %d\n", getpid(), release());
}

static int apply(void *user, uint64_t index, const void *command, size_t len, void **result)
{
    (void)user, (void)index, (void)command, (void)len, (void)result;
    return 0;
}

static void say(void *user, int level, const char *line)
{
    (void)user, (void)level;
    fprintf(stderr, "%s\n", line);
}

static void reload(int sig)
{
    (void)sig;
    (void)!write(control, "reloaded\n", 9);
}

static void open_database(void)
{
    const int fd = open("database", O_RDWR | O_CREAT, 0600);
    MUST(flock(fd, LOCK_EX | LOCK_NB) == 0);
    MUST(mmap(NULL, 4096, PROT_READ, MAP_SHARED, fd, 0) != MAP_FAILED);
}

int main(int argc, char **argv)
{
    char go, why[512];
    int status;
    if (argc != 5) {
        return 0; /* The test only asks whether the program can be run. */
    }
    MUST(chdir(argv[1]) == 0 && rguard_fp_init_from_env(NULL) == 0);
    const char *habits = argv[4];
    MUST((control = fcntl(atoi(argv[3]), F_DUPFD_CLOEXEC, 100)) >= 0 && close(atoi(argv[3])) == 0);
    open_database();
    MUST(write(control, "main\n", 5) == 5 && read(control, &go, 1) == 1);
    signal(SIGHUP, reload);
    if (strstr(habits, "worker") != NULL && fork() > 0) {
        return wait(&status) > 0 && WIFSIGNALED(status) ? WTERMSIG(status) : 0;
    }
    if (strstr(habits, "daemon") != NULL) {
        const pid_t parent = getpid();
        MUST(daemon(1, 1) == 0);
        while (getppid() == parent) {
            usleep(1000);
        }
    }
    if (strstr(habits, "large") != NULL) {
        MUST(mmap(NULL, MEMORY, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0) !=
             MAP_FAILED);
    }
    MUST(strstr(habits, "chroot") == NULL || chroot(".") == 0);
    MUST(strstr(habits, "nobody") == NULL || (setgid(NOBODY) == 0 && setuid(NOBODY) == 0));

    rguard_replica *replica;
    const struct rguard_peer self = {1, argv[2]};
    const struct rguard_engine engine = {.size = sizeof engine, .apply = apply};
    /* Each double free is to restart the process. By default a mitigation would absorb the second. */
    const struct rguard_replica_options o = {.size = sizeof o,
                                             .loop = uv_default_loop(),
                                             .dir = "data",
                                             .id = 1,
                                             .address = argv[2],
                                             .peers = &self,
                                             .n_peers = 1,
                                             .engine = &engine,
                                             .on_repeat = RGUARD_REPEAT_STOP,
                                             .elected = elected,
                                             .log = say};
    if (rguard_replica_open(&o, &replica, why, sizeof why) != 0 ||
        rguard_replica_start(replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    return uv_run(o.loop, UV_RUN_DEFAULT);
}
