/* SPDX-License-Identifier: Apache-2.0 */
/* The loop's side of the watcher. Each node has a seat on the board, and a letter there while it
 * leads. The loop gives a pulse in each turn, for each entry, and before it sleeps. */
#include "raftlog/watchdog/watch.h"

#include "raftlog/watchdog/board.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <linux/futex.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <uv.h>

#define STOPPED_MS 24u /* unless the options say otherwise */

struct rguard_seat
{
    struct rguard_node *node; /* NULL: it is free */
    uint32_t place;
    bool has_letter;
    void (*told)(void *user);
    void *user;
};

struct rguard_watcher
{
    struct keeper keeper;
    struct rguard_patience patience;
    uv_prepare_t before_sleep;
    uv_timer_t alarm;
    unsigned handles;
    pthread_t thread;
    uint64_t busy_since_ms; /* at the latest; 0: the loop has not run yet */
    bool was_ready;
    uint32_t taken, n_seats; /* now; at most so far */
    struct rguard_seat seats[SEATS];
};

/* ---- the pulse ------------------------------------------------------------------------------- */

static void pulse(struct rguard_watcher *w, uint64_t sleep_ms)
{
    struct board *b = w->keeper.board;
    const uint64_t ns = uv_hrtime(), now = ns / MS;
    if (w->busy_since_ms != 0 && now > w->busy_since_ms) {
        rguard__patience_learn(&w->patience, now - w->busy_since_ms, now);
    }
    w->busy_since_ms = now + sleep_ms;
    const uint64_t patience = sleep_ms + rguard__patience_ms(&w->patience, now);
    atomic_store_explicit(&b->pulse_ns, ns, memory_order_release);
    atomic_store_explicit(&b->patience_ns, patience * MS, memory_order_release);
}

void rguard__watch_excuse(const struct rguard_node *node, uint64_t ms)
{
    if (node->seams.watcher != NULL && node->seams.watcher->busy_since_ms != 0) {
        pulse(node->seams.watcher, ms);
    }
}

void rguard__watch_pulse(const struct rguard_node *node)
{
    rguard__watch_excuse(node, 0);
}

/* By the name that it has in /proc, which may be of another namespace. */
static void show_thread(struct rguard_watcher *w)
{
    static const char *const files[PROC_FILES] = {"schedstat", "stat", "wchan"};
    struct board *b = w->keeper.board;
    char self[40] = "";
    const bool seen = readlink("/proc/thread-self", self, sizeof self - 1) > 0;
    for (int i = 0; i < PROC_FILES && seen; i++) {
        snprintf(b->proc[i], sizeof b->proc[i], "/proc/%s/%s", self, files[i]);
    }
    w->thread = pthread_self();
    b->thread++;
}

static void tell_news(struct rguard_watcher *w)
{
    struct board *b = w->keeper.board;
    const bool ready = b->ready;
    for (struct rguard_seat *s = w->seats; s < w->seats + w->n_seats; s++) {
        if (s->node != NULL && ready != w->was_ready) {
            rguard__say(s->node, ready ? RGUARD_LOG_INFO : RGUARD_LOG_WARN, "%s",
                        ready ? "there is a watcher again" : "the watcher has died");
        }
        if (s->node != NULL && b->seats[s->place].sent) {
            b->seats[s->place].sent = false;
            s->told(s->user);
        }
    }
    w->was_ready = ready;
}

static void on_alarm(uv_timer_t *alarm)
{
    (void)alarm;
}

/* The alarm rings only if nothing else wakes the loop. */
static void on_before_sleep(uv_prepare_t *handle)
{
    struct rguard_watcher *w = handle->data;
    if (!pthread_equal(w->thread, pthread_self())) {
        show_thread(w);
    }
    tell_news(w);
    if (w->keeper.board->n_letters > 0) {
        uv_timer_start(&w->alarm, on_alarm, PULSE_MS, 0);
        pulse(w, PULSE_MS);
        return;
    }
    const int sleep_ms = uv_backend_timeout(handle->loop); /* 0 may mean: not known yet */
    pulse(w, sleep_ms > 0 ? (unsigned)sleep_ms : RGUARD_ENDLESS);
}

struct rguard_patience *rguard__watch_patience(const struct rguard_node *node)
{
    return node->seat != NULL ? &node->seams.watcher->patience : NULL;
}

bool rguard__is_watched(const struct rguard_node *node)
{
    return node->seams.watcher != NULL && node->seams.watcher->keeper.board->ready;
}

/* ---- letters --------------------------------------------------------------------------------- */

static void post(struct board *b, struct rguard_seat *s, struct letter *l)
{
    l->check = rguard__letter_check(l);
    b->seats[s->place].letter = *l;
    if (s->has_letter && l->n == 0) {
        b->n_letters--;
    } else if (!s->has_letter && l->n > 0 && b->n_letters++ == 0) {
        syscall(SYS_futex, FUTEX_OF(b), FUTEX_WAKE, 1); /* it dozes */
    }
    s->has_letter = l->n > 0;
}

void rguard__watch_entrust(const struct rguard_node *node, const uint8_t *head, uint32_t n_hints,
                           const struct rguard_receiver *to, uint32_t n)
{
    if (node->seat == NULL) {
        return;
    }
    struct letter l = {.n_hints = n_hints};
    memcpy(l.head, head, sizeof l.head);
    for (uint32_t i = 0; i < n; i++) {
        socklen_t len = sizeof l.to[0].at;
        if (getpeername(to[i].fd, &l.to[l.n].at.any, &len) == 0) {
            l.to[l.n].code_len = to[i].code_len;
            memcpy(l.to[l.n++].code, to[i].code, sizeof to[i].code);
        }
    }
    rguard__watch_pulse(node);
    post(node->seams.watcher->keeper.board, node->seat, &l);
}

void rguard__watch_hint(const struct rguard_node *node, uint32_t i, uint64_t id, uint64_t acked)
{
    if (node->seat != NULL) {
        struct board *b = node->seams.watcher->keeper.board;
        rguard__put64(rguard__put64(b->seats[node->seat->place].hints[i], id), acked);
    }
}

/* ---- life ------------------------------------------------------------------------------------ */

static void find_watcher(uv_handle_t *handle, void *found)
{
    if (handle->type == UV_PREPARE && !uv_is_closing(handle) &&
        ((uv_prepare_t *)handle)->prepare_cb == on_before_sleep &&
        ((struct rguard_watcher *)handle->data)->taken < SEATS) {
        *(struct rguard_watcher **)found = handle->data;
    }
}

static int new_watcher(const struct rguard_replica_options *o, struct rguard_watcher **out)
{
    struct rguard_watcher *w = calloc(1, sizeof *w);
    int rv = w != NULL ? rguard__keeper_start(&w->keeper) : -ENOMEM;
    if (rv != 0) {
        free(w);
        return rv;
    }
    w->was_ready = true;
    w->patience = rguard__patience_of(o);
    w->keeper.board->stopped_ns = (o->stall_ms != 0 ? o->stall_ms : STOPPED_MS) * MS;
    w->keeper.board->counts_waiting = RGUARD_TEST_OFF("stall_waiting");
    show_thread(w);
    uv_prepare_init(o->loop, &w->before_sleep);
    uv_timer_init(o->loop, &w->alarm);
    w->before_sleep.data = w->alarm.data = w;
    w->handles = 2;
    uv_prepare_start(&w->before_sleep, on_before_sleep);
    *out = w;
    return 0;
}

void rguard__watch_open(struct rguard_node *node, void (*told)(void *user), void *user)
{
    struct rguard_watcher *w = NULL;
    if (!node->opt.watch || node->opt.loop == NULL || node->opt.no_notice ||
        RGUARD_TEST_OFF("gasp") || RGUARD_TEST_OFF("watcher")) {
        return;
    }
    uv_walk(node->opt.loop, find_watcher, &w);
    int rv = w != NULL ? 0 : new_watcher(&node->opt, &w);
    if (rv != 0) {
        rguard__say(node, RGUARD_LOG_WARN,
                    "no watcher: %s; if this process is killed, its peers wait for a timeout",
                    rguard_strerror(rv));
        return;
    }
    uint32_t place = 0;
    while (w->seats[place].node != NULL) {
        place++;
    }
    w->seats[place] =
        (struct rguard_seat){.node = node, .place = place, .told = told, .user = user};
    w->taken++;
    w->keeper.board->seats[place].sent = false;
    w->keeper.board->n_seats = w->n_seats = MAX(w->n_seats, place + 1);
    node->seams.watcher = w;
    node->seat = &w->seats[place];
}

static void on_closed(uv_handle_t *handle)
{
    struct rguard_watcher *w = handle->data;
    if (--w->handles == 0) {
        free(w);
    }
}

void rguard__watch_close(struct rguard_node *node)
{
    struct rguard_watcher *w = node->seams.watcher;
    if (node->seat == NULL) {
        return;
    }
    post(w->keeper.board, node->seat, &(struct letter){0});
    node->seat->node = NULL;
    node->seat = NULL;
    node->seams.watcher = NULL;
    if (--w->taken == 0) {
        rguard__keeper_stop(&w->keeper);
        uv_close((uv_handle_t *)&w->before_sleep, on_closed);
        uv_close((uv_handle_t *)&w->alarm, on_closed);
    }
}
