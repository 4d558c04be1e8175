/* SPDX-License-Identifier: Apache-2.0 */
/* Implements credentials.h: reads keys and certificates again when their files have changed.
 *
 *     loop:    timer -> ask for a check             timer -> use() the result, or log its error
 *     thread:           checksum; if it is new and has not changed since: load(), checksum again
 *
 * Files are compared by content and through their paths, so it does not matter how they were
 * replaced. The thread is not one of libuv's pool: a file system that hangs would hold up snapshots
 * there, and the closing of the loop.
 *
 * Invariant: what the thread has loaded is used only if the files had the same checksum at the
 * check before, and before and after the load. */
#include "raftlog/net/tls.h"

#include "guard/support/support.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
#include <uv.h>

#define EVERY_MS 500u
/* Files that were refused are tried again at every so many checks, because a certificate may have
 * become valid, or memory free. */
#define RETRY_CHECKS 10u
#define STUCK_CHECKS 20u        /* A check that outlasts this many periods is reported. */
#define MAX_COMPARED (4u << 20) /* Only this many bytes of a file are compared. */
#define CLOSE_NS     250000000u /* Closing waits this long for a check, and then leaves it. */
#define DAY          86400

/* One check of the files. It belongs to the thread while `busy`, and otherwise to the loop. */
struct check
{
    bool wanted; /* The files are to be loaded if they still have the checksum `sum`. */
    uint32_t sum;
    bool tried; /* The files were loaded, with the following result. */
    int rv;
    void *loaded;
    char errmsg[512];
};

struct rguard_credentials
{
    struct rguard_credentials_options o;
    uv_timer_t timer;
    pthread_t thread;
    bool started, has_thread;
    /* These are the checksums of the files that are in use, and, if `stale`, that were refused. */
    uint32_t in_use, refused;
    bool stale;
    bool outdated; /* A reload has overtaken the present check. */
    unsigned checks, waited;
    struct rguard_expiry expiry[RGUARD_CERT_KINDS];
    /* Each kind of certificate is not warned of again before this Unix time. */
    int64_t quiet_until[RGUARD_CERT_KINDS];

    uv_mutex_t lock; /* The lock protects the fields from here to `refs`. */
    uv_cond_t changed;
    bool busy, closed;
    unsigned refs; /* The loop's side holds one reference, and the thread another. */
    struct check check;
};

static uint32_t checksum(const rguard_credentials *k);
static void on_timer(uv_timer_t *timer);
static int use(rguard_credentials *k, void *loaded, bool asked, char *errmsg, size_t cap);
static void unref(rguard_credentials *k);

int rguard_credentials_open(const struct rguard_credentials_options *o, rguard_credentials **out,
                            char *errmsg, size_t errmsg_cap)
{
    if (o->size != sizeof *o || o->paths[0] == NULL || o->load == NULL || o->release == NULL ||
        o->use == NULL || o->log == NULL) {
        return rguard__fail(errmsg, errmsg_cap, -EINVAL,
                            "credentials need size, a path, load, release, use and log");
    }
    rguard_credentials *k = calloc(1, sizeof *k);
    if (k == NULL) {
        return rguard__fail(errmsg, errmsg_cap, -ENOMEM, "out of memory");
    }
    bool made = uv_mutex_init(&k->lock) == 0 && uv_cond_init(&k->changed) == 0;
    k->o = *o;
    k->refs = 1;
    for (size_t i = 0; i < RGUARD_CREDENTIAL_FILES; i++) {
        k->o.paths[i] = o->paths[i] != NULL ? strdup(o->paths[i]) : NULL;
        made &= o->paths[i] == NULL || k->o.paths[i] != NULL;
    }
    int rv = made ? rguard_credentials_reload(k, errmsg, errmsg_cap)
                  : rguard__fail(errmsg, errmsg_cap, -ENOMEM, "out of memory");
    if (rv != 0) {
        unref(k);
        return rv;
    }
    *out = k;
    return 0;
}

void rguard_credentials_start(rguard_credentials *k, struct uv_loop_s *loop)
{
    const unsigned ms = k->o.every_ms != 0 ? k->o.every_ms : EVERY_MS;
    RGUARD_ASSERT(!k->started);
    k->started = true;
    uv_timer_init(loop, &k->timer);
    k->timer.data = k;
    uv_timer_start(&k->timer, on_timer, 0, ms);
    uv_unref((uv_handle_t *)&k->timer);
}

int rguard_credentials_reload(rguard_credentials *k, char *errmsg, size_t errmsg_cap)
{
    void *loaded = NULL;
    const uint32_t sum = checksum(k);
    int rv = k->o.load(k->o.paths, k->o.arg, &loaded, errmsg, errmsg_cap);
    rv = rv != 0 ? rv : use(k, loaded, true, errmsg, errmsg_cap);
    k->outdated = true;
    k->stale = rv != 0;
    *(rv == 0 ? &k->in_use : &k->refused) = sum;
    return rv;
}

int rguard_credentials_info(const rguard_credentials *k, struct rguard_credentials_info *info)
{
    if (info->size < sizeof *info) {
        return -EINVAL;
    }
    *info = (struct rguard_credentials_info){.size = info->size, .stale = k != NULL && k->stale};
    for (size_t i = 0; k != NULL && i < RGUARD_CERT_KINDS; i++) {
        info->expires[i] = k->expiry[i].at;
        info->expires_soon |= rguard__expires_soon(&k->expiry[i], time(NULL));
    }
    return 0;
}

static void on_timer_closed(uv_handle_t *timer)
{
    unref(timer->data);
}

void rguard_credentials_close(rguard_credentials *k)
{
    if (k == NULL) {
        return;
    }
    uv_mutex_lock(&k->lock);
    if (k->busy) {
        (void)uv_cond_timedwait(&k->changed, &k->lock, CLOSE_NS);
    }
    const bool stuck = k->busy;
    k->closed = true;
    uv_cond_signal(&k->changed);
    uv_mutex_unlock(&k->lock);
    if (k->has_thread) {
        (void)(stuck ? pthread_detach(k->thread) : pthread_join(k->thread, NULL));
    }
    if (k->started) {
        uv_close((uv_handle_t *)&k->timer, on_timer_closed);
    } else {
        unref(k);
    }
}

static void drop_result(rguard_credentials *k)
{
    if (k->check.loaded != NULL) {
        k->o.release(k->check.loaded);
    }
    k->check.loaded = NULL;
    k->check.tried = false;
}

static void unref(rguard_credentials *k)
{
    uv_mutex_lock(&k->lock);
    const bool last = --k->refs == 0;
    uv_mutex_unlock(&k->lock);
    if (!last) {
        return;
    }
    drop_result(k);
    for (size_t i = 0; i < RGUARD_CREDENTIAL_FILES; i++) {
        free((char *)k->o.paths[i]);
    }
    uv_cond_destroy(&k->changed);
    uv_mutex_destroy(&k->lock);
    free(k);
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Adds to @sum the content and the mode of a file, or the error that keeps it from being read. */
static uint32_t add_file(uint32_t sum, const char *path)
{
    char bytes[4096];
    struct stat st = {.st_mode = 0};
    const int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK | O_NOCTTY);
    ssize_t n = fd < 0 || fstat(fd, &st) != 0 ? -1 : S_ISREG(st.st_mode);
    size_t len = 0;
    while (n > 0 && len < MAX_COMPARED && (n = read(fd, bytes, sizeof bytes)) > 0) {
        sum = rguard_crc32c(sum, bytes, (size_t)n);
        len += (size_t)n;
    }
    const uint64_t facts[] = {len, st.st_mode, n < 0 ? (uint64_t)errno : 0};
    if (fd >= 0) {
        close(fd);
    }
    OPENSSL_cleanse(bytes, sizeof bytes);
    return rguard_crc32c(sum, facts, sizeof facts);
}

static uint32_t checksum(const rguard_credentials *k)
{
    uint32_t sum = 0;
    for (size_t i = 0; i < RGUARD_CREDENTIAL_FILES; i++) {
        sum = k->o.paths[i] != NULL ? add_file(sum, k->o.paths[i]) : sum;
    }
    return sum;
}

static void check_files(rguard_credentials *k)
{
    struct check *c = &k->check;
    const uint32_t expected = c->sum;
    RGUARD_ASSERT(c->loaded == NULL && !c->tried);
    c->sum = checksum(k);
    if (!c->wanted || c->sum != expected) {
        return;
    }
    void *loaded = NULL;
    c->rv = k->o.load(k->o.paths, k->o.arg, &loaded, c->errmsg, sizeof c->errmsg);
    c->loaded = c->rv == 0 ? loaded : NULL;
    c->tried = true;
    c->sum = checksum(k);
    if (c->sum != expected) {
        drop_result(k);
    }
}

static void *run_thread(void *arg)
{
    rguard_credentials *k = arg;
    rguard__unblock_faults();
    uv_mutex_lock(&k->lock);
    while (!k->closed) {
        if (!k->busy) {
            uv_cond_wait(&k->changed, &k->lock);
            continue;
        }
        uv_mutex_unlock(&k->lock);
        check_files(k);
        uv_mutex_lock(&k->lock);
        k->busy = false;
        uv_cond_signal(&k->changed);
    }
    uv_mutex_unlock(&k->lock);
    unref(k);
    return NULL;
}

/* ---- the loop -------------------------------------------------------------------------------- */

static void say(const rguard_credentials *k, int level, const char *first, const char *second)
{
    char line[768];
    snprintf(line, sizeof line, "%s%s", first, second);
    rguard_log_to(k->o.log, k->o.user, level, line);
}

/* Passes @loaded to the owner, and frees it if the owner refuses it. */
static int use(rguard_credentials *k, void *loaded, bool asked, char *errmsg, size_t cap)
{
    struct rguard_expiry expiry[RGUARD_CERT_KINDS] = {{0, 0}};
    if (k->o.context != NULL) {
        rguard__expiry_of(k->o.context(loaded), expiry);
    }
    int rv = k->o.use(k->o.user, loaded, asked, errmsg, cap);
    if (rv != 0) {
        k->o.release(loaded);
        return rv;
    }
    memcpy(k->expiry, expiry, sizeof expiry);
    memset(k->quiet_until, 0, sizeof k->quiet_until);
    return 0;
}

/* Warns once a day of each certificate that expires soon, and again when it has expired. */
static void warn_of_expiry(rguard_credentials *k)
{
    const int64_t now = time(NULL);
    for (enum rguard_cert_kind i = 0; i < RGUARD_CERT_KINDS; i++) {
        char text[160];
        const int64_t at = k->expiry[i].at;
        if (rguard__expires_soon(&k->expiry[i], now) && now >= k->quiet_until[i]) {
            k->quiet_until[i] = at > now && at < now + DAY ? at : now + DAY;
            rguard__expiry_text(i, at, now, text, sizeof text);
            say(k, at > now ? RGUARD_LOG_WARN : RGUARD_LOG_ERROR, k->o.paths[0], text);
        }
    }
}

static void take_result(rguard_credentials *k)
{
    struct check *c = &k->check;
    void *loaded = c->loaded;
    c->loaded = NULL;
    c->tried = false;
    if (c->rv == 0 && use(k, loaded, false, c->errmsg, sizeof c->errmsg) == 0) {
        k->in_use = c->sum;
        say(k, RGUARD_LOG_INFO, k->o.paths[0], ": the changed files are in use now");
        return;
    }
    if (!k->stale || k->refused != c->sum) {
        say(k, RGUARD_LOG_ERROR, c->errmsg, "; what was read before stays in use");
    }
    k->stale = true;
    k->refused = c->sum;
}

/* Starts the thread, without the program's signals. It is tried again at each check if it fails. */
static bool start_thread(rguard_credentials *k)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    k->refs++;
    k->has_thread = pthread_create(&k->thread, NULL, run_thread, k) == 0;
    if (!k->has_thread) {
        k->refs--;
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return k->has_thread;
}

/* Takes the result of the last check, and says what the next one is to do. */
static void between_checks(rguard_credentials *k)
{
    struct check *c = &k->check;
    if (k->outdated) {
        drop_result(k);
        c->sum = k->stale ? k->refused : k->in_use;
    } else if (c->tried) {
        take_result(k);
    }
    k->outdated = false;
    k->stale &= c->sum != k->in_use;
    const bool rests = k->stale && c->sum == k->refused && ++k->checks % RETRY_CHECKS != 0;
    c->wanted = c->sum != k->in_use && !rests;
}

static void on_timer(uv_timer_t *timer)
{
    rguard_credentials *k = timer->data;
    warn_of_expiry(k);
    uv_mutex_lock(&k->lock);
    const bool busy = k->busy;
    uv_mutex_unlock(&k->lock);
    if (busy || (!k->has_thread && !start_thread(k))) {
        if (++k->waited == STUCK_CHECKS) {
            say(k, RGUARD_LOG_WARN, k->o.paths[0],
                busy ? ": the file system does not answer, so changes are not noticed"
                     : ": no thread can be started, so changes are not noticed");
        }
        return;
    }
    k->waited = 0;
    between_checks(k);
    if (k->closed) { /* A callback has closed the credentials. */
        return;
    }
    uv_mutex_lock(&k->lock);
    k->busy = true;
    uv_cond_signal(&k->changed);
    uv_mutex_unlock(&k->lock);
}
