/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_CLIENT_H
#define KV_CLIENT_H

#include "commands.h"
#include "examples/kv/support/address.h"
#include "examples/kv/support/tls.h"
#include "server.h"

#include <sys/queue.h>

/* Inside the server: what its files share. */

#define MAX_QUEUED ((size_t)1 << 20)
#define AUTH_HOSTS 1024u

/* Of a stranger in the lobby. */
struct stay
{
    TAILQ_ENTRY(client) link;
    uint64_t since_ms;
    size_t bytes;     /* received */
    unsigned unheard; /* commands */
    bool put_off;     /* due at the next tick */
};

struct lobby
{
    TAILQ_HEAD(strangers, client) strangers; /* oldest first */
    uv_timer_t tick;
    uint64_t spent_ns, quiet_until_ms;
};

struct auth
{
    struct kv_users *users; /* NULL: everybody is an operator */
    struct attempt *hashing;
    uint64_t last_failure[AUTH_HOSTS]; /* its serial number, by the hash of the host */
};

struct client
{
    uv_tcp_t tcp;
    uv_write_t write;
    struct kv_server *server;
    struct client *prev, *next;
    struct client *next_due;
    struct resp_parser in;
    struct resp_request held; /* argc 0, or a request that may not run yet */
    struct resp_out out;      /* the next write */
    struct resp_out sending;  /* the one under way, len 0: none */
    struct op *head, *tail;
    unsigned ops, reads; /* in the queue; reads among them */
    unsigned waiting;    /* ops the backend holds, also those whose socket is gone */
    size_t queued;       /* bytes of the ops in the queue */
    bool due;            /* in server->due */
    bool reading;        /* from the socket */
    bool more;           /* parsing stopped because too much is queued */
    bool eof;            /* the client sends nothing more */
    bool deaf;           /* nothing more is parsed: the connection ends when all is said */
    bool paused;         /* AUTH or MEMBER is under way, and will write to out */
    bool stranger;       /* in the lobby */
    bool closing, closed;
    SSL *tls;                /* NULL: plain text, or nothing has arrived */
    struct attempt *attempt; /* to log in */
    unsigned auth_failures;
    struct kv_user user;
    struct stay stay;
    struct sockaddr_storage from;
};

struct kv_server
{
    struct kv_context ctx;
    uv_loop_t *loop;
    struct sockaddr_storage address;
    uv_tcp_t listener;
    uv_prepare_t turn;
    uv_timer_t linger; /* before the server stops: until it listens again */
    unsigned max_clients;
    bool stopped;
    unsigned handles; /* listener, turn, linger, lobby.tick */
    struct client *clients;
    struct client *due;
    struct op *reads, **reads_end; /* wait for the next barrier */
    struct op *barrier;            /* wait for the one under way */
    void *scratch;                 /* one encoded command */
    size_t scratch_cap;
    struct kv_slice argv[RESP_MAX_ARGS];
    struct rguard_once once; /* goes with argv */
    unsigned changes;        /* of members, under way */
    struct kv_server_files files;
    SSL_CTX *tls;    /* NULL: plain text */
    bool local_only; /* it listens off loopback, without protection */
    struct lobby lobby;
    struct auth auth;
    void (*closed)(void *user);
    void *user;
};

/* server.c */
void kv_server_end_if_empty(struct kv_server *s);

/* client.c */
struct client *kv_client_new(struct kv_server *s);
void kv_client_due(struct client *c); /* it is served in this turn of the loop or the next */
void kv_client_serve(struct client *c);
bool kv_client_decrypt(struct client *c); /* true: there is more to parse */
void kv_client_pause(struct client *c);
void kv_client_resume(struct client *c);  /* may free it */
void kv_client_release(struct client *c); /* it waits for one thing less; may free it */
void kv_client_dismiss(struct client *c); /* closes it when what has begun is answered */
void kv_client_close(struct client *c);

/* queue.c */
void kv_queue_parse(struct client *c);
void kv_queue_answer(struct client *c);
void kv_queue_drop(struct client *c);
bool kv_queue_is_full(const struct client *c);
void kv_queue_barrier(struct kv_server *s);

/* lobby.c */
void kv_lobby_enter(struct client *c);
void kv_lobby_leave(struct client *c);
bool kv_lobby_evict(struct kv_server *s); /* false: nobody is there */
void kv_lobby_serve(struct client *c);
/* A line in the log, unless there was one just now. */
void kv_lobby_complain(const struct client *c, const char *what, const char *detail);

/* auth.c. Is a stranger's command looked at? If not, @out has the error. */
bool kv_auth_hears(struct client *c, struct kv_slice name, struct resp_out *out);
void kv_auth_begin(struct client *c, const struct kv_slice *argv, unsigned argc);
void kv_auth_cancel(struct client *c);
void kv_auth_use(struct kv_server *s, struct kv_users *users); /* takes them over */

/* member.c */
void kv_member_begin(struct client *c, const struct kv_slice *argv, unsigned argc);

#endif
