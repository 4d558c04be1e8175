/* SPDX-License-Identifier: Apache-2.0 */
/* Host names are looked up on a thread of their own. In libuv's pool a resolver that does not answer
 * would hold up snapshots, and the closing of the replica. The thread shares no memory with the
 * loop: question and answer go through a pair of sockets, so either side can leave at any time. */
#include "raftlog/net/channel_uv.h"

#include <errno.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <unistd.h>

#define MAX_THREADS 128u /* of the process, abandoned ones included */

struct lookup
{
    uv_poll_t poll;
    int fd;
    struct uvc *c;
    struct link *link;
    void (*done)(struct link *l);
};

static atomic_uint threads;

/* ---- the thread ------------------------------------------------------------------------------ */

static void *resolve(void *descriptor)
{
    int fd = (int)(intptr_t)descriptor;
    char address[RGUARD_MAX_ADDRESS];
    struct rguard_endpoints found;
    if (recv(fd, address, sizeof address, 0) == (ssize_t)sizeof address) {
        rguard__address_resolve(address, &found);
        (void)send(fd, &found, sizeof found, MSG_NOSIGNAL);
    }
    close(fd);
    threads--;
    return NULL;
}

/* It takes none of the program's signals. */
static int start_thread(int fd)
{
    sigset_t all, before;
    pthread_t thread;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = threads++ < MAX_THREADS
                    ? pthread_create(&thread, NULL, resolve, (void *)(intptr_t)fd)
                    : EAGAIN;
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error != 0) {
        threads--;
        return -error;
    }
    pthread_detach(thread);
    return 0;
}

/* The descriptor on which the answer will arrive, or a negative error. */
static int ask(const struct link *l)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) != 0) {
        return -errno;
    }
    int rv = send(pair[0], l->address, sizeof l->address, 0) < 0 ? -errno : start_thread(pair[1]);
    if (rv != 0) {
        close(pair[0]);
        close(pair[1]);
        return rv;
    }
    return pair[0];
}

/* ---- the loop -------------------------------------------------------------------------------- */

static void on_closed(uv_handle_t *h)
{
    struct lookup *k = h->data;
    struct uvc *c = k->c;
    close(k->fd);
    free(k);
    rguard__uvc_unref(c);
}

void rguard__lookup_abandon(struct link *l)
{
    if (l->lookup != NULL) {
        uv_close((uv_handle_t *)&l->lookup->poll, on_closed);
        l->lookup = NULL;
    }
}

static void on_answer(uv_poll_t *poll, int status, int events)
{
    struct lookup *k = poll->data;
    struct link *l = k->link;
    (void)status;
    (void)events;
    if (recv(k->fd, &l->endpoints, sizeof l->endpoints, 0) != (ssize_t)sizeof l->endpoints) {
        l->endpoints = (struct rguard_endpoints){.error = EAI_AGAIN};
    }
    rguard__lookup_abandon(l);
    k->done(l);
}

int rguard__lookup_begin(struct link *l, void (*done)(struct link *l))
{
    int fd = ask(l);
    if (fd < 0) {
        return fd;
    }
    struct lookup *k = malloc(sizeof *k);
    if (k == NULL || uv_poll_init(l->c->loop, &k->poll, fd) != 0) {
        free(k);
        close(fd);
        return -ENOMEM;
    }
    k->poll.data = l->lookup = k;
    k->fd = fd;
    k->c = l->c;
    k->link = l;
    k->done = done;
    l->c->refs++;
    return uv_poll_start(&k->poll, UV_READABLE, on_answer);
}
