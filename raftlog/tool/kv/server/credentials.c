/* SPDX-License-Identifier: Apache-2.0 */

/* The certificate and the users of the client port follow their files. The two are independent: if
 * one is faulty, only that one stays as it was. */

#include "client.h"
#include "raftlog/tool/kv/support/log.h"

#include <errno.h>
#include <stdlib.h>

static int load_tls(const char *const *paths, uint64_t arg, void **loaded, char *errmsg, size_t cap)
{
    (void)arg;
    *loaded = kv_tls_server(paths[0], paths[1], errmsg, cap);
    return *loaded != NULL ? 0 : -EINVAL;
}

static void release_tls(void *loaded)
{
    SSL_CTX_free(loaded);
}

static SSL_CTX *context(void *loaded)
{
    return loaded;
}

static int use_tls(void *user, void *loaded, bool asked, char *errmsg, size_t cap)
{
    struct kv_server *s = user;
    /* A certificate from a machine whose clock is ahead must not replace one that works. */
    if (!asked &&
        X509_cmp_current_time(X509_get0_notBefore(SSL_CTX_get0_certificate(loaded))) > 0) {
        snprintf(errmsg, cap, "%s: the certificate is not valid yet", s->files.cert);
        return -EINVAL;
    }
    SSL_CTX_free(s->tls); /* Open connections hold references of their own. */
    s->tls = loaded;
    return 0;
}

static int load_users(const char *const *paths, uint64_t arg, void **loaded, char *errmsg,
                      size_t cap)
{
    (void)arg;
    *loaded = kv_users_load(paths[0], errmsg, cap);
    return *loaded != NULL ? 0 : -EINVAL;
}

/* Takes over the new list of users, and dismisses the clients whose user has changed or gone. */
static int use_users(void *user, void *loaded, bool asked, char *errmsg, size_t cap)
{
    struct kv_server *s = user;
    (void)asked, (void)errmsg, (void)cap;
    free(s->auth.users);
    s->auth.users = loaded;
    for (struct client *c = s->clients; c != NULL; c = c->next) {
        if (c->user.right != KV_MAY_NOTHING && kv_users_same(loaded, &c->user) == NULL) {
            kv_client_dismiss(c);
        }
    }
    return 0;
}

static void on_log(void *user, int level, const char *line)
{
    (void)user;
    kv_log(level, "client port: %s", line);
}

/* Reads the files of @o, if it has any. The first time, that opens *@k. */
static int read_files(rguard_credentials **k, struct rguard_credentials_options o, char *errmsg,
                      size_t cap)
{
    o.size = sizeof o;
    o.log = on_log;
    if (o.paths[0] == NULL) {
        return 0;
    }
    return *k != NULL ? rguard_credentials_reload(*k, errmsg, cap)
                      : rguard_credentials_open(&o, k, errmsg, cap);
}

int kv_server_reload(struct kv_server *s, char *errmsg, size_t cap)
{
    const struct rguard_credentials_options tls = {.paths = {s->files.cert, s->files.key},
                                                   .load = load_tls,
                                                   .release = release_tls,
                                                   .use = use_tls,
                                                   .context = context,
                                                   .user = s};
    const struct rguard_credentials_options users = {.paths = {s->files.users},
                                                     .load = load_users,
                                                     .release = free,
                                                     .use = use_users,
                                                     .user = s};
    const int of_tls = read_files(&s->tls_files, tls, errmsg, cap);
    const int of_users = read_files(&s->users_file, users, errmsg, cap);
    return of_users != 0 ? of_users : of_tls;
}

void kv_credentials_start(struct kv_server *s)
{
    if (s->tls_files != NULL) {
        rguard_credentials_start(s->tls_files, s->loop);
    }
    if (s->users_file != NULL) {
        rguard_credentials_start(s->users_file, s->loop);
    }
}

void kv_credentials_close(struct kv_server *s)
{
    rguard_credentials_close(s->tls_files);
    rguard_credentials_close(s->users_file);
    s->tls_files = s->users_file = NULL;
}

size_t kv_server_metrics(const struct kv_server *s, char *buf, size_t cap)
{
    struct rguard_credentials_info tls = {.size = sizeof tls}, users = {.size = sizeof users};
    if (s == NULL || (s->tls_files == NULL && s->users_file == NULL)) {
        return 0;
    }
    (void)rguard_credentials_info(s->tls_files, &tls);
    (void)rguard_credentials_info(s->users_file, &users);
    tls.stale |= users.stale;
    const size_t len = (size_t)rguard_credentials_metrics(&tls, "raftguard_client_", buf, cap);
    return len < cap ? len : 0;
}
