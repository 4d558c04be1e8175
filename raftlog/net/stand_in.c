/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the thread that answers rguard-status while a loop is held (stand_in.h).
 *
 * Invariant: during a visit the thread holds only the lock of that stand-in, so no other loop waits for it. */
#include "raftlog/net/stand_in.h"

#include "guard/fault/apply_guard.h"
#include "guard/support/support.h"
#include "raftlog/net/codec.h"
#include "raftlog/net/owner.h"
#include "raftlog/net/status.h"

#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

/* The loop counts as held when it has not turned for this many ms. */
#define HELD_MS 1000u
/* The thread sleeps for the first number of ms while all loops turn, and else for the second. */
#define NAP_MS      250u
#define HELD_NAP_MS 10u
/* A caller has this many ms for its handshake and its request. The loop waits no longer for the lock. */
#define TALK_MS 400u
/* The stand-in holds at most this many connections. Further ones wait in the kernel. */
#define MOST_PARKED (RGUARD_CHANNEL_MAX_PEERS + 8u)

struct rguard_stand_in
{
    const struct rguard_channel_config *cfg;
    pid_t pid;
    atomic_bool has_turned;
    uint64_t turned_ms; /* The thread has last seen @has_turned at this time. */
    /* The lock of struct stand_ins protects these two. */
    struct rguard_stand_in *next;
    bool is_visited;

    /* The lock protects the remaining fields. The thread holds it during a visit. */
    pthread_mutex_t lock;
    int listener;
    struct rguard_tls *tls;
    int parked[MOST_PARKED];
    atomic_uint n_parked;
    char lines[RGUARD_QUERY_BYTES];
    size_t len;
};

/* These are the stand-ins of the process. The thread runs while there is one. */
static struct stand_ins
{
    pthread_mutex_t lock;
    pthread_cond_t emptied, visited;
    struct rguard_stand_in *first;
    pthread_t thread;
} all = {.lock = PTHREAD_MUTEX_INITIALIZER,
         .emptied = PTHREAD_COND_INITIALIZER,
         .visited = PTHREAD_COND_INITIALIZER};

/* This is the connection with one caller. Its session has no credentials if it is in plain text. */
struct talk
{
    int fd;
    uint64_t until_ms;
    struct rguard_session session;
    bool is_authenticated;
    uint8_t request[1024];
    size_t have;
};

static void *stand_in(void *unused);

static uint64_t now_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
}

/* The child of a fork begins without stand-ins, and starts a thread for those that it opens. */
static void forget_all(void)
{
    all = (struct stand_ins){.lock = PTHREAD_MUTEX_INITIALIZER,
                             .emptied = PTHREAD_COND_INITIALIZER,
                             .visited = PTHREAD_COND_INITIALIZER};
}

static void watch_forks(void)
{
    (void)pthread_atfork(NULL, NULL, forget_all);
}

static bool start_thread(void)
{
    sigset_t blocked, before;
    sigfillset(&blocked);
    pthread_sigmask(SIG_SETMASK, &blocked, &before);
    const int error = pthread_create(&all.thread, NULL, stand_in, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return error == 0;
}

struct rguard_stand_in *rguard__stand_in_open(const struct rguard_channel_config *cfg)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    struct rguard_stand_in *s = malloc(sizeof *s);
    if (s == NULL) {
        return NULL;
    }
    *s = (struct rguard_stand_in){.cfg = cfg,
                                  .pid = getpid(),
                                  .turned_ms = now_ms(),
                                  .lock = PTHREAD_MUTEX_INITIALIZER,
                                  .listener = -1};
    pthread_once(&once, watch_forks);
    pthread_mutex_lock(&all.lock);
    const bool has_thread = all.first != NULL || start_thread();
    if (has_thread) {
        s->next = all.first;
        all.first = s;
    }
    pthread_mutex_unlock(&all.lock);
    if (!has_thread) {
        free(s);
        return NULL;
    }
    return s;
}

/* The child of a fork has no such thread, and the lock may be held there for ever. */
static bool lock(struct rguard_stand_in *s)
{
    return s != NULL && s->pid == getpid() && pthread_mutex_lock(&s->lock) == 0;
}

/* Takes @s off the list once its visit is over, and ends the thread if it was the last. */
static void withdraw(struct rguard_stand_in *s)
{
    pthread_mutex_lock(&all.lock);
    while (s->is_visited) {
        pthread_cond_wait(&all.visited, &all.lock);
    }
    struct rguard_stand_in **link = &all.first;
    while (*link != s) {
        link = &(*link)->next;
    }
    *link = s->next;
    const bool was_last = all.first == NULL;
    const pthread_t thread = all.thread;
    pthread_mutex_unlock(&all.lock);
    if (was_last) {
        pthread_cond_broadcast(&all.emptied);
        pthread_join(thread, NULL);
    }
}

void rguard__stand_in_close(struct rguard_stand_in *s)
{
    if (s != NULL && s->pid == getpid()) {
        withdraw(s);
        while (s->n_parked > 0) {
            close(s->parked[--s->n_parked]);
        }
    }
    free(s);
}

void rguard__stand_in_use(struct rguard_stand_in *s, int listener, struct rguard_tls *tls)
{
    if (lock(s)) {
        s->listener = listener;
        s->tls = tls;
        pthread_mutex_unlock(&s->lock);
    }
}

void rguard__stand_in_brief(struct rguard_stand_in *s, const char *lines, size_t len)
{
    if (lock(s)) {
        s->len = MIN(len, sizeof s->lines);
        memcpy(s->lines, lines, s->len);
        pthread_mutex_unlock(&s->lock);
    }
}

/* The order is kept, because a peer's newer connection replaces its older one. */
static int unpark(struct rguard_stand_in *s, unsigned i)
{
    const int fd = s->parked[i];
    s->n_parked--;
    memmove(s->parked + i, s->parked + i + 1, (s->n_parked - i) * sizeof *s->parked);
    return fd;
}

int rguard__stand_in_relieve(struct rguard_stand_in *s)
{
    int fd = -1;
    if (s == NULL) {
        return fd;
    }
    atomic_store_explicit(&s->has_turned, true, memory_order_relaxed);
    if (s->n_parked > 0 && pthread_mutex_trylock(&s->lock) == 0) {
        fd = s->n_parked > 0 ? unpark(s, 0) : -1;
        pthread_mutex_unlock(&s->lock);
    }
    return fd;
}

/* Returns true, and fills @f, if the @len @bytes are a whole request for the stand-in. */
static bool is_request(const uint8_t *bytes, size_t len, struct rguard_frame *f)
{
    static const struct rguard_channel_config of_stranger;
    struct rguard_status_request r;
    const int64_t needed = rguard__frame_measure(&of_stranger, false, bytes, len);
    return needed > 0 && (size_t)needed <= len && rguard__frame_open(bytes, 0, f) == 0 &&
           f->type == RGUARD_FRAME_QUERY && rguard__status_request_decode(f->body, f->len, &r) &&
           r.kind == RGUARD_STATUS_REPORT && r.force && r.group == 0;
}

bool rguard__asks_for_stand_in(const uint8_t *bytes, size_t len)
{
    struct rguard_frame unused;
    return rguard__looks_like_tls(bytes, len) ? memmem(bytes, len, RGUARD_STAND_IN_PROTOCOL,
                                                       strlen(RGUARD_STAND_IN_PROTOCOL)) != NULL
                                              : is_request(bytes, len, &unused);
}

/* ---- one caller ------------------------------------------------------------------------------ */

/* All that is sent fits into the buffer of a new socket. */
static bool emit(void *talk, const void *bytes, size_t len)
{
    return send(((struct talk *)talk)->fd, bytes, len, MSG_NOSIGNAL) == (ssize_t)len;
}

static bool decrypt(struct talk *t)
{
    ssize_t n = t->is_authenticated ? 1 : rguard__session_handshake(&t->session);
    t->is_authenticated = n > 0;
    while (n > 0 && t->have < sizeof t->request) {
        n = rguard__session_read(&t->session, t->request + t->have, sizeof t->request - t->have);
        t->have += (size_t)MAX(n, 0);
    }
    return n == 0;
}

/* Waits for more of the handshake or the request. Returns false if the caller is to be dropped. */
static bool receive(struct talk *t)
{
    uint8_t bytes[sizeof t->request];
    const uint64_t now = now_ms();
    if (now >= t->until_ms ||
        poll(&(struct pollfd){.fd = t->fd, .events = POLLIN}, 1, (int)(t->until_ms - now)) != 1) {
        return false;
    }
    const ssize_t n = recv(t->fd, bytes, sizeof bytes - t->have, 0);
    if (n <= 0) {
        return false;
    }
    if (t->session.tls == NULL) {
        memcpy(t->request + t->have, bytes, (size_t)n);
        t->have += (size_t)n;
        return true;
    }
    t->session.fed = bytes;
    t->session.n_fed = (size_t)n;
    const bool goes_on = decrypt(t);
    t->session.fed = NULL;
    return goes_on;
}

static void reply(const struct rguard_stand_in *s, struct talk *t, uint64_t to,
                  struct rguard__call call, uint64_t held_ms)
{
    uint8_t bytes[RGUARD_FRAME_HEAD + RGUARD_QUERY_BYTES];
    struct rguard_status_reply out = {.bytes = (char *)bytes + RGUARD_FRAME_HEAD, .len = s->len};
    memcpy(out.bytes, s->lines, s->len);
    rguard__status_line(&out, "held_ms %" PRIu64, held_ms);
    if (call.callback == RGUARD__CALLBACK_APPLY) {
        rguard__status_line(&out, "held applying the command in entry %" PRIu64, call.subject);
    } else {
        rguard__status_line(&out, "held running %s", rguard__callback_name(call.callback));
    }
    const struct rguard_frame f = {.type = RGUARD_FRAME_ANSWER,
                                   .from = s->cfg->id,
                                   .to = to,
                                   .nonce = s->cfg->nonce,
                                   .len = out.len};
    rguard__frame_seal(bytes, &f);
    (void)(s->tls != NULL ? rguard__session_write(&t->session, bytes, RGUARD_FRAME_HEAD + f.len)
                          : emit(t, bytes, RGUARD_FRAME_HEAD + f.len));
}

/* Tells whether the caller on @fd may be heard. The loop's socket for asking the kernel is not this thread's. */
static bool admits(const struct rguard_stand_in *s, int fd)
{
    if (s->tls != NULL) {
        return true;
    }
    const int diag = rguard__diag_open();
    const struct rguard_socket_owner owner = rguard__socket_owner(diag, fd, false);
    if (diag >= 0) {
        close(diag);
    }
    return rguard__owner_is_trusted(owner);
}

static void answer(const struct rguard_stand_in *s, int fd, struct rguard__call call,
                   uint64_t held_ms)
{
    struct rguard_frame f;
    struct talk t = {.fd = fd,
                     .until_ms = now_ms() + TALK_MS,
                     .session = {.tls = s->tls, .emit = emit, .user = &t}};
    const bool is_admitted = admits(s, fd);
    bool is_asked = false;
    while (is_admitted && !is_asked && receive(&t)) {
        is_asked = is_request(t.request, t.have, &f);
    }
    if (is_asked && (s->tls == NULL || rguard__session_is_with(&t.session, f.from))) {
        reply(s, &t, f.from, call, held_ms);
    }
    rguard__session_free(&t.session);
    close(fd);
}

/* ---- the thread ------------------------------------------------------------------------------ */

static struct rguard__call call_on_loop(const struct rguard__apply_guard *g)
{
    if (__atomic_load_n(&g->serial, __ATOMIC_ACQUIRE) % 2 != 0) {
        return (struct rguard__call){RGUARD__CALLBACK_APPLY,
                                     __atomic_load_n(&g->entry.index, __ATOMIC_RELAXED)};
    }
    return __atomic_load_n(&g->read_serial, __ATOMIC_ACQUIRE) != 0
               ? (struct rguard__call){RGUARD__CALLBACK_QUERY, 0}
               : rguard__call_on_loop(&g->entry.calls);
}

/* Accepts new connections, and drops those whose callers have left. Returns one that asks for the stand-in,
 * or -1. */
static int next_caller(struct rguard_stand_in *s)
{
    uint8_t bytes[4096];
    for (int fd; s->n_parked < MOST_PARKED &&
                 (fd = accept4(s->listener, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK)) >= 0;) {
        s->parked[s->n_parked++] = fd;
    }
    for (unsigned i = s->n_parked; i-- > 0;) {
        const ssize_t n = recv(s->parked[i], bytes, sizeof bytes, MSG_PEEK);
        if (poll(&(struct pollfd){.fd = s->parked[i], .events = POLLRDHUP}, 1, 0) == 1) {
            close(unpark(s, i));
        } else if (n > 0 && rguard__asks_for_stand_in(bytes, (size_t)n)) {
            return unpark(s, i);
        }
    }
    return -1;
}

/* Answers at most one caller of @s, so that the others get their turn. Returns true if its loop is held. */
static bool visit(struct rguard_stand_in *s)
{
    if (atomic_exchange(&s->has_turned, false)) {
        s->turned_ms = now_ms();
    }
    const uint64_t held_ms = now_ms() - s->turned_ms;
    if (held_ms < HELD_MS) {
        return false;
    }
    pthread_mutex_lock(&s->lock);
    const struct rguard__call call =
        s->len > 0 && s->listener >= 0 ? call_on_loop(s->cfg->guard) : (struct rguard__call){0};
    const bool is_held = call.callback != RGUARD__CALLBACK_NONE;
    const int fd = is_held ? next_caller(s) : -1;
    if (fd >= 0) {
        answer(s, fd, call, held_ms);
    }
    pthread_mutex_unlock(&s->lock);
    return is_held;
}

/* Visits each stand-in, and releases the list's lock meanwhile. Returns true if any loop is held. */
static bool visit_all(void)
{
    bool is_any_held = false;
    for (struct rguard_stand_in *s = all.first; s != NULL; s = s->next) {
        s->is_visited = true;
        pthread_mutex_unlock(&all.lock);
        is_any_held |= visit(s);
        pthread_mutex_lock(&all.lock);
        s->is_visited = false;
        pthread_cond_broadcast(&all.visited);
    }
    return is_any_held;
}

static void *stand_in(void *unused)
{
    (void)pthread_setname_np(pthread_self(), "rguard-stand-in");
    rguard__unblock_faults();
    pthread_mutex_lock(&all.lock);
    /* A stand-in that opens just after the last one has closed starts a new thread. */
    while (all.first != NULL && pthread_equal(all.thread, pthread_self())) {
        const uint64_t nap_ms = visit_all() ? HELD_NAP_MS : NAP_MS, ms = now_ms() + nap_ms;
        const struct timespec until = {(time_t)(ms / 1000), (long)(ms % 1000) * 1000000};
        (void)pthread_cond_clockwait(&all.emptied, &all.lock, CLOCK_MONOTONIC, &until);
    }
    pthread_mutex_unlock(&all.lock);
    return unused;
}
