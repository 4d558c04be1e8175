/* SPDX-License-Identifier: Apache-2.0 */

/* AUTH, and what a connection may do.
 *
 *     AUTH -> its turn -> another thread -+- the password was proven before -+-> reply
 *                                         +- the slow hash ------------------+
 *
 * Invariants:
 *  - One hash is computed at a time and none on the loop, so guessing takes one processor at most.
 *  - Every wrong guess costs a whole hash, whether its user exists or not. Even a password that was
 *    proven before waits for its turn. Otherwise a guesser would know from the mere delay that a
 *    guess is wrong.
 *  - The host that has not failed for longest is next, so a guesser delays mostly itself. */

#include "client.h"

#include <stdlib.h>
#include <string.h>

#define MAX_FAILURES 3  /* A connection is closed after this many failed logins. */
#define MAX_REFUSED  16 /* A connection is closed after this many commands before AUTH. */

/* One attempt to log in. */
struct attempt
{
    uv_work_t work;
    struct client *client;
    /* This is a copy, because the users file may be read again. Its name is empty for an unknown
     * user. */
    struct kv_user user;
    struct kv_password password;
    uint8_t proof[KV_HASH_BYTES]; /* This is the password's hash after one round. */
    bool right;                   /* True if the password is right. */
};

static void check_next(struct kv_server *s);

bool kv_auth_allows(struct client *c, struct kv_slice name, struct resp_out *out)
{
    if (kv_is_word(name, "AUTH") || kv_is_word(name, "HELLO") || kv_is_word(name, "QUIT")) {
        return true;
    }
    resp_error(out, "NOAUTH Authentication required.");
    c->ignores_input = ++c->pending.refused == MAX_REFUSED;
    return false;
}

void kv_serve_auth(struct call *call)
{
    if (call->argc > 3) {
        kv_reply_arity("AUTH", call->out);
        return;
    }
    call->client->in_hello = false;
    kv_auth_begin(call->client, call->argc == 3 ? call->argv[1] : KV_WORD("default"),
                  call->argv[call->argc - 1]);
}

void kv_auth_begin(struct client *c, struct kv_slice name, struct kv_slice password)
{
    struct kv_server *s = c->server;
    if (s->auth.users == NULL) {
        resp_error(&c->out, "ERR AUTH is not needed: this node has no --users");
        return;
    }
    struct attempt *a = calloc(1, sizeof *a);
    if (a == NULL) {
        kv_client_close(c);
        return;
    }
    const struct kv_user *user = kv_users_find(s->auth.users, name.data, name.len);
    a->work.data = a;
    a->client = c;
    a->user.rounds = s->auth.users->all[0].rounds;
    /* HMAC pads its key with zeros, and would take them at the end of a password for none. */
    if (user != NULL && password.len <= KV_MAX_PASSWORD &&
        memchr(password.data, 0, password.len) == NULL) {
        a->user = *user;
        a->password.len = password.len;
        memcpy(a->password.text, password.data, password.len);
    }
    c->attempt = a;
    kv_client_pause(c);
    check_next(s);
}

static void end_attempt(struct client *c)
{
    OPENSSL_cleanse(c->attempt, sizeof *c->attempt);
    free(c->attempt);
    c->attempt = NULL;
    kv_client_resume(c);
}

void kv_auth_cancel(struct client *c)
{
    if (c->attempt != NULL && c->attempt != c->server->auth.hashing) {
        end_attempt(c);
    }
}

/* ---- one attempt after the other ------------------------------------------------------------- */

/* Returns where the serial number of the last failed login from the host of @c is kept. */
static uint64_t *last_failure(const struct client *c)
{
    return &c->server->auth.last_failure[address_hash(&c->from) % AUTH_HOSTS];
}

/* Logs the client in or counts a failure, and writes the reply. */
static void conclude(struct attempt *a)
{
    struct client *c = a->client;
    struct kv_server *s = c->server;
    struct kv_user *user = a->right ? kv_users_same(s->auth.users, &a->user) : NULL;
    if (user != NULL) {
        c->user = a->user;
        user->proven = true;
        memcpy(user->proof, a->proof, sizeof user->proof);
        kv_preauth_leave(c);
        if (c->in_hello) {
            kv_finish_hello(c);
        } else {
            resp_simple(&c->out, "OK");
        }
    } else {
        *last_failure(c) = ++s->ctx.auth_failures;
        c->ignores_input |= ++c->auth_failures == MAX_FAILURES;
        kv_client_warn(c, "has failed to log in as ",
                       a->user.name[0] != '\0' ? a->user.name : "an unknown user");
        resp_error(&c->out, "WRONGPASS invalid username-password pair");
    }
    end_attempt(c);
}

/* Checks the password, on a worker thread. One that was proven before needs only one round. */
static void check(uv_work_t *work)
{
    struct attempt *a = work->data;
    const struct kv_user *user = &a->user;
    uint8_t hash[KV_HASH_BYTES];
    a->right = kv_user_hash(user, &a->password, 1, a->proof) && user->proven &&
               CRYPTO_memcmp(a->proof, user->proof, sizeof a->proof) == 0;
    if (!a->right) {
        a->right = kv_user_hash(user, &a->password, user->rounds, hash) &&
                   CRYPTO_memcmp(hash, user->hash, sizeof hash) == 0;
    }
    OPENSSL_thread_stop(); /* libuv's threads outlive OpenSSL's cleanup. */
}

static void on_checked(uv_work_t *work, int status)
{
    struct attempt *a = work->data;
    struct kv_server *s = a->client->server;
    (void)status;
    s->auth.hashing = NULL;
    conclude(a);
    check_next(s);
    s->end_if_empty(s);
}

/* Returns the waiting attempt whose host has not failed for longest. The oldest connection wins a
 * tie. */
static struct attempt *whose_turn(const struct kv_server *s)
{
    const struct client *best = NULL;
    for (const struct client *c = s->clients; c != NULL; c = c->next) {
        if (c->attempt != NULL && (best == NULL || *last_failure(c) <= *last_failure(best))) {
            best = c;
        }
    }
    return best != NULL ? best->attempt : NULL;
}

static void check_next(struct kv_server *s)
{
    struct attempt *a = s->auth.hashing == NULL ? whose_turn(s) : NULL;
    if (a == NULL) {
        return;
    }
    const struct kv_user *user = kv_users_same(s->auth.users, &a->user);
    if (user != NULL) {
        a->user = *user; /* The password may have been proven meanwhile. */
    }
    s->auth.hashing = a;
    (void)uv_queue_work(s->loop, &a->work, check, on_checked);
}
