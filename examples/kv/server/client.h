/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_CLIENT_H
#define KV_CLIENT_H

#include "context.h"
#include "examples/kv/support/address.h"
#include "examples/kv/support/tls.h"
#include "examples/kv/support/users.h"
#include "server.h"

#include <sys/queue.h>

/* Inside the server: what its files share. */

#define MAX_QUEUED    ((size_t)1 << 20)
#define AUTH_HOSTS    1024u
#define WATCH_BUCKETS 4096u

/* Of a stranger in the lobby. */
struct pending_login
{
    TAILQ_ENTRY(client) link;
    uint64_t since_ms;
    size_t bytes;     /* received */
    unsigned refused; /* commands */
    bool deferred;    /* due at the next tick */
};

struct preauth
{
    TAILQ_HEAD(clients, client) clients; /* oldest first */
    uv_timer_t tick;
    uint64_t spent_ns, quiet_until_ms;
};

struct auth
{
    struct kv_users *users; /* NULL: everybody is an operator */
    struct attempt *hashing;
    uint64_t last_failure[AUTH_HOSTS]; /* its serial number, by the hash of the host */
};

/* What HELLO and CLIENT set. */
struct client_settings
{
    bool resp3;
    char name[256];
};

/* Between MULTI and EXEC. */
struct multi
{
    bool open, aborted;
    bool lists; /* all keys */
    unsigned steps, traits;
    unsigned passes; /* over all keys */
    struct resp_out transaction;
};

struct active_expiry
{
    uv_timer_t timer;
    uint64_t term, cursor;
    unsigned entries; /* on their way */
};

struct client
{
    uv_tcp_t tcp;
    uv_write_t write;
    struct kv_server *server;
    struct client *prev, *next;
    struct client *next_scheduled;
    struct resp_parser in;
    struct resp_request held; /* argc 0, or a request that may not run yet */
    struct resp_out out;      /* the next write */
    struct resp_out sending;  /* the one under way, len 0: none */
    struct op *head, *tail;
    unsigned ops, reads;  /* in the queue; reads among them */
    unsigned waiting;     /* ops the backend holds, also those whose socket is gone */
    size_t queued;        /* bytes of the ops in the queue */
    bool scheduled;       /* in server->due */
    bool reading;         /* from the socket */
    bool more;            /* parsing stopped because too much is queued */
    bool eof;             /* the client sends nothing more */
    bool ignores_input;   /* nothing more is parsed: the connection ends when all is said */
    bool paused;          /* AUTH or MEMBER is under way, and will write to out */
    bool unauthenticated; /* in the lobby */
    bool closing, closed;
    SSL *tls;                /* NULL: plain text, or nothing has arrived */
    struct attempt *attempt; /* to log in */
    unsigned auth_failures;
    struct kv_user user;
    uint64_t id;
    struct client_settings settings, requested; /* by a HELLO whose password is being checked */
    bool in_hello;                              /* there is such a HELLO */
    bool modern; /* it has introduced itself as no client of release 0.1 could (hello.c) */
    struct multi multi;
    struct watch *watch;
    struct pending_login pending;
    struct sockaddr_storage from;
};

struct kv_server
{
    struct kv_context ctx;
    uv_loop_t *loop;
    struct sockaddr_storage address;
    uv_tcp_t listener;
    bool held, caller_waits; /* See kv_server_hold(). */
    uv_prepare_t turn;
    uv_timer_t linger; /* before the server stops: until it listens again */
    unsigned max_clients;
    bool stopped;
    unsigned handles; /* listener, turn, linger, lobby.tick, sweep.timer */
    struct client *clients;
    struct client *scheduled;
    struct op *reads, **reads_end; /* wait for the next barrier */
    struct op *barrier;            /* wait for the one under way */
    struct resp_out scratch;       /* one encoded command */
    struct kv_slice argv[RESP_MAX_ARGS];
    LIST_HEAD(watchers, watched) watched[WATCH_BUCKETS];
    unsigned watches;
    uint64_t flushes; /* proposed while there were any */
    bool transacted;  /* a transaction was proposed here: there is no way back to keep open */
    struct active_expiry expiry;
    unsigned changes; /* of members, under way */
    struct kv_server_files files;
    SSL_CTX *tls;    /* NULL: plain text */
    bool local_only; /* it listens off loopback, without protection */
    struct preauth preauth;
    struct auth auth;
    void (*closed)(void *user);
    void *user;
};

/* One request. */
struct call
{
    struct client *client;
    struct kv_context *ctx;
    struct kv_slice *argv;
    unsigned argc;
    struct resp_out *out;
    struct rguard_once once;
    const struct kv_command *command;
    const struct server_command *server_command; /* NULL: a command on keys */
    bool deferred; /* nothing was done; it comes again when the client is next served */
};

enum timing {
    IN_ORDER,  /* when everything before it is answered */
    NO_EFFECT, /* likewise; in MULTI at once, for it changes nothing */
    LAST,      /* in turn, and the connection ends behind it */
    ALONE,     /* in turn, and nothing more is parsed until then */
    AT_ONCE
};

/* A command that the server answers itself. */
struct server_command
{
    const char *name;
    int arity;
    enum kv_right needs;
    enum timing timing;
    void (*run)(struct call *call);
};

/* server.c */
void kv_server_end_if_empty(struct kv_server *s);

/* client.c */
struct client *kv_client_new(struct kv_server *s);
void kv_client_schedule(struct client *c); /* it is served in this turn of the loop or the next */
void kv_client_serve(struct client *c);
bool kv_client_decrypt(struct client *c); /* true: there is more to parse */
void kv_client_pause(struct client *c);
void kv_client_resume(struct client *c);  /* may free it */
void kv_client_release(struct client *c); /* it waits for one thing less; may free it */
void kv_client_dismiss(struct client *c); /* closes it when what has begun is answered */
void kv_client_close(struct client *c);

/* dispatch.c */
void kv_dispatch(struct client *c);

/* commands.c */
const struct server_command *kv_server_command_find(struct kv_slice name);
const struct kv_command *kv_public_command(struct kv_slice name);
bool kv_is_subcommand(const struct call *call, const char *subcommand, unsigned argc);
void kv_reply_call_arity(const struct call *call, const char *name);
void kv_reply_no_subcommand(const struct call *call);

/* queue.c */
void kv_queue_reply(struct client *c, struct resp_out *reply); /* frees it */
void kv_queue_server_command(struct call *call);
/* @watch: NULL; the client's, which this read confirms; or that of an EXEC, which is taken over. */
void kv_queue_read(struct client *c, const struct resp_out *transaction, struct watch *watch);
/* May put @call off. After an error nothing is queued, and kv_queue_refusal() has the reply. */
int kv_queue_write(struct call *call, const struct resp_out *entry, unsigned traits);
void kv_queue_refusal(struct call *call, const struct resp_out *entry, int status);
void kv_serve_register(struct call *call);
void kv_queue_answer(struct client *c);
void kv_queue_drop(struct client *c);
bool kv_queue_is_full(const struct client *c);
void kv_queue_barrier(struct kv_server *s);

/* preauth.c */
void kv_preauth_enter(struct client *c);
void kv_preauth_leave(struct client *c);
bool kv_preauth_evict(struct kv_server *s); /* false: nobody is there */
void kv_preauth_serve(struct client *c);
/* A line in the log, unless there was one just now. */
void kv_client_warn(const struct client *c, const char *what, const char *detail);

/* auth.c. Is a stranger's command looked at? If not, @out has the error. */
bool kv_auth_allows(struct client *c, struct kv_slice name, struct resp_out *out);
void kv_serve_auth(struct call *call);
void kv_auth_begin(struct client *c, struct kv_slice name, struct kv_slice password);
void kv_auth_cancel(struct client *c);
void kv_auth_use(struct kv_server *s, struct kv_users *users); /* takes them over */

/* member.c */
void kv_serve_member(struct call *call);

/* hello.c */
void kv_finish_hello(struct client *c); /* carries out c->asked */
void kv_serve_hello(struct call *call);
void kv_serve_client(struct call *call);
void kv_serve_ping(struct call *call);
void kv_serve_echo(struct call *call);
void kv_serve_select(struct call *call);
void kv_serve_readonly(struct call *call);
void kv_serve_ok(struct call *call);

/* info.c */
#define KV_REDIS_VERSION "7.0.0" /* whose commands these are */
void kv_serve_info(struct call *call);
void kv_serve_role(struct call *call);
void kv_serve_config(struct call *call);
void kv_serve_time(struct call *call);

/* cluster.c */
unsigned kv_slot(struct kv_slice key);
unsigned kv_slot_of_entry(const struct client *c, const void *entry); /* for -MOVED */
void kv_serve_cluster(struct call *call);

/* multi.c */
bool kv_multi_takes(struct call *call); /* false: it is to run now */
void kv_multi_end(struct client *c);
void kv_serve_multi(struct call *call);
void kv_serve_exec(struct call *call);
void kv_serve_discard(struct call *call);

/* watch.c. A watch may be NULL. */
void kv_serve_watch(struct call *call);
void kv_serve_unwatch(struct call *call);
bool kv_watch_defers(struct call *call); /* until every WATCH is answered */
void kv_watch_confirm(struct watch *w, bool read, int64_t soonest);
void kv_watch_proposed(struct kv_server *s, const void *entry);
bool kv_watch_holds(const struct watch *w);
void kv_watch_free(struct watch *w);

/* active_expiry.c */
void kv_active_expiry_start(struct kv_server *s);

#endif
