/* SPDX-License-Identifier: Apache-2.0 */
/* The control thread accepts clients and serves them in turn, in one poll() loop.
 *
 * Invariants
 *   - Pending waits are checked again whenever the eventfd `wake` is readable. A hit writes to it
 *     after updating the awaited counter, and only while there is a waiter.
 *   - The lock is held whenever the thread is not in poll(): a fork never sees a half-made table.
 *     It is taken before the registry's. */
#include "failpoints/control/control.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#define MAX_CLIENTS 64
/* When all connections are taken, a client that has been idle for this many ms may be dropped. */
#define IDLE_MS 1000
/* After a client could not be accepted, the thread waits this many ms before it tries again. */
#define RETRY_MS 100

static struct
{
    pthread_mutex_t lock;
    pthread_t thread;
    bool running;
    /* True once the thread has been told to end. */
    bool stop;
    struct fp_socket socket;
    /* This eventfd wakes the thread from poll(). */
    int wake;
    size_t n;
    /* The first `n` of these are in use. */
    struct fp_client clients[MAX_CLIENTS];
    int64_t accept_after_ms;
} ctl = {.lock = PTHREAD_MUTEX_INITIALIZER, .socket.fd = -1, .wake = -1};

static void lock(void)
{
    pthread_mutex_lock(&ctl.lock);
}

static void unlock(void)
{
    pthread_mutex_unlock(&ctl.lock);
}

/* ---- clients --------------------------------------------------------------------------------- */

static void drop_client(size_t i)
{
    RGUARD_ASSERT(i < ctl.n);
    struct fp_client *c = &ctl.clients[i];
    rguard__fp_client_close(c);
    ctl.n--;
    if (i != ctl.n) {
        *c = ctl.clients[ctl.n];
    }
}

/* Makes room for a new client, if necessary by dropping the one that has been idle longest. Returns
 * false if the table is full and none has been idle for IDLE_MS. */
static bool evict_idle_client(int64_t now)
{
    if (ctl.n < MAX_CLIENTS) {
        return true;
    }
    size_t oldest = 0;
    for (size_t i = 1; i < ctl.n; i++) {
        oldest = ctl.clients[i].active_ms < ctl.clients[oldest].active_ms ? i : oldest;
    }
    if (now - ctl.clients[oldest].active_ms < IDLE_MS) {
        return false;
    }
    drop_client(oldest);
    return true;
}

/* Accepts one client. If more are queued, the next poll() reports them. */
static void accept_client(void)
{
    int64_t now = fp_now_ms();
    if (!evict_idle_client(now)) {
        ctl.accept_after_ms = now + RETRY_MS;
        return;
    }
    int fd = accept4(ctl.socket.fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (fd < 0) {
        /* Out of descriptors or memory: without a pause poll() would spin. */
        bool passing = errno == EAGAIN || errno == EINTR || errno == ECONNABORTED;
        ctl.accept_after_ms = passing ? 0 : now + RETRY_MS;
        return;
    }
    RGUARD_ASSERT(ctl.n < MAX_CLIENTS);
    rguard__fp_client_open(&ctl.clients[ctl.n++], fd);
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Fills @fds for the wake-up, the listener and the clients, in this order; returns the timeout. */
static int prepare_poll(struct pollfd fds[MAX_CLIENTS + 2])
{
    int64_t wait = ctl.accept_after_ms - fp_now_ms();
    bool paused = ctl.accept_after_ms != 0 && wait > 0;
    int timeout = paused ? (int)wait : -1;
    fds[0] = (struct pollfd){.fd = ctl.wake, .events = POLLIN};
    fds[1] = (struct pollfd){.fd = paused ? -1 : ctl.socket.fd, .events = POLLIN};
    for (size_t i = 0; i < ctl.n; i++) {
        const struct fp_client *c = &ctl.clients[i];
        fds[i + 2] = (struct pollfd){.fd = c->fd, .events = rguard__fp_client_events(c, &timeout)};
    }
    return timeout;
}

static void *serve(void *arg)
{
    (void)arg;
    pthread_setname_np(pthread_self(), "rguard-fp");
    rguard__fp_mask_thread();
    struct pollfd fds[MAX_CLIENTS + 2];
    lock();
    for (;;) {
        size_t n = ctl.n;
        int timeout = prepare_poll(fds);
        unlock();
        int rv = poll(fds, n + 2, timeout);
        lock();
        if (rv < 0) {
            continue; /* EINTR, or memory is short for a moment */
        }
        if (ctl.stop) {
            break;
        }
        if (fds[0].revents != 0) {
            uint64_t ignored;
            (void)!read(ctl.wake, &ignored, sizeof ignored);
        }
        /* Go backwards, because dropping a client moves the last one into its place. */
        for (size_t i = n; i-- > 0;) {
            if (!rguard__fp_client_serve(&ctl.clients[i], fds[i + 2].revents)) {
                drop_client(i);
            }
        }
        if (fds[1].revents != 0) {
            accept_client();
        }
    }
    unlock();
    return NULL;
}

/* ---- open and close -------------------------------------------------------------------------- */

/* Starts the control thread with signals blocked, so that they go to the program's own threads. The
 * fault signals stay unblocked, so that a fault on this thread is still handled. */
static int start_thread(void)
{
    static const int ours[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
    sigset_t block;
    sigset_t old;
    sigfillset(&block);
    for (size_t i = 0; i < sizeof ours / sizeof *ours; i++) {
        sigdelset(&block, ours[i]);
    }
    pthread_sigmask(SIG_BLOCK, &block, &old);
    int rv = pthread_create(&ctl.thread, NULL, serve, NULL);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return -rv;
}

static void close_all(void)
{
    while (ctl.n > 0) {
        drop_client(ctl.n - 1);
    }
    rguard__fp_notify_through(-1);
    if (ctl.wake >= 0) {
        close(ctl.wake);
    }
    close(ctl.socket.fd);
    ctl.wake = ctl.socket.fd = -1;
}

static int start(const char *path)
{
    int rv = rguard__fp_socket_open(&ctl.socket, path, MAX_CLIENTS);
    if (rv != 0) {
        return rv;
    }
    ctl.stop = false;
    ctl.accept_after_ms = 0;
    ctl.wake = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    rv = ctl.wake < 0 ? -errno : start_thread();
    if (rv != 0) {
        rguard__fp_socket_unlink(&ctl.socket);
        close_all();
        return rv;
    }
    rguard__fp_notify_through(ctl.wake);
    ctl.running = true;
    return 0;
}

int rguard_fp_listen(const char *path)
{
    if (path == NULL || *path == '\0') {
        return -EINVAL;
    }
    if (strlen(path) >= sizeof ctl.socket.addr.sun_path) {
        return -ENAMETOOLONG;
    }
    lock();
    int rv = ctl.running ? RGUARD_ESTATE : start(path);
    unlock();
    return rv;
}

void rguard__fp_unlisten(void)
{
    lock();
    if (ctl.running) {
        ctl.running = false;
        ctl.stop = true;
        (void)eventfd_write(ctl.wake, 1);
        unlock();
        pthread_join(ctl.thread, NULL);
        lock();
        rguard__fp_socket_unlink(&ctl.socket);
        close_all();
    }
    unlock();
}

/* ---- fork ------------------------------------------------------------------------------------ */

/* Closes the descriptors in the child of a fork, which has no control thread. The socket's file and
 * the clients stay the parent's. The child may call rguard_fp_listen() itself. */
static void after_fork(void)
{
    for (size_t i = 0; i < ctl.n; i++) {
        ctl.clients[i].answer.waits = false; /* the child counts no waiters */
    }
    if (ctl.socket.fd >= 0) {
        close_all();
    }
    ctl.running = false;
    unlock();
}

/* Registers the fork handlers after the registry's. fork() runs the latest prepare handler first,
 * so the two locks are taken in the usual order. */
__attribute__((constructor)) static void watch_forks(void)
{
    rguard__fp_begin();
    pthread_atfork(lock, unlock, after_fork);
}

#endif
