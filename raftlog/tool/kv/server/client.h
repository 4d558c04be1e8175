/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_CLIENT_H
#define KV_CLIENT_H

#include "context.h"
#include "raftlog/main/address.h"
#include "raftlog/tool/kv/support/tls.h"
#include "raftlog/tool/kv/support/users.h"
#include "server.h"

#include <sys/queue.h>

/* The internals that the files of the server share. */

/* No request of a connection is parsed while this many bytes of its requests and replies wait. */
#define MAX_QUEUED    ((size_t)1 << 20)
#define AUTH_HOSTS    1024u
#define WATCH_BUCKETS 4096u

/* The state of a connection that has yet to finish its TLS handshake or to log in. */
struct pending_login
{
    TAILQ_ENTRY(client) link;
    uint64_t since_ms;
    size_t bytes;     /* It has sent this many bytes. */
    unsigned refused; /* This many of its commands were refused with NOAUTH. */
    bool deferred;    /* True if it is to be served at the next tick. */
};

/* All connections that have yet to log in, and their budget of processor time (preauth.c). */
struct preauth
{
    /* The oldest connection comes first. */
    TAILQ_HEAD(clients, client) clients;
    uv_timer_t tick;
    /* spent_ns is the processor time that they have used and not yet paid off. No warning about a
     * client is logged before quiet_until_ms. */
    uint64_t spent_ns, quiet_until_ms;
};

struct auth
{
    struct kv_users *users; /* If this is NULL, every client is an operator. */
    /* A worker thread is hashing the password of this attempt, if it is not NULL. */
    struct attempt *hashing;
    /* This holds the serial number of each host's last failed login, by the hash of its address. */
    uint64_t last_failure[AUTH_HOSTS];
};

/* The settings of a connection that HELLO and CLIENT change. */
struct client_settings
{
    bool resp3;
    char name[256];
};

/* A connection's transaction between MULTI and EXEC. */
struct multi
{
    bool open, aborted; /* aborted is true once a command was refused, so that EXEC will fail. */
    bool lists;         /* True if a step is KEYS or SCAN. */
    unsigned steps, traits;      /* traits is the union of the steps' enum kv_trait. */
    unsigned passes;             /* This many steps go over all keys. */
    struct resp_out transaction; /* This is the encoded entry so far. */
};

/* The leader's search for expired keys (active_expiry.c). */
struct active_expiry
{
    uv_timer_t timer;
    uint64_t term, cursor;
    unsigned entries; /* This many of its entries are proposed and not yet applied. */
};

/* Why and how long a connection waits (throttle.c). Times are those of uv_now(). */
struct throttle
{
    uint64_t wake_ms;   /* The client is served again at this time, unless it is 0. */
    uint64_t writes_ms; /* No write of the client is proposed before this time. */
    /* Commands of the client could not run at these times, first and last in a row. */
    uint64_t retrying_ms, retried_ms;
    /* The socket last took bytes at this time, and then unsent were left of the running write. */
    uint64_t progress_ms;
    size_t unsent;
    /* The write with this index got RGUARD_ELOST at lost_ms, unless the index is 0. */
    uint64_t lost_index, lost_ms;
    unsigned
        rejections; /* This many of its writes in a row were rejected, or have blocked the replica. */
};

/* Input that was read ahead, and that the parser has not seen yet (backlog.c). */
struct backlog
{
    struct chunk *first, *last;
    bool reads_ahead; /* True while the socket is read although no request may be parsed. */
    /* Unless this is 0, further input is read and dropped until this time. */
    uint64_t drops_until_ms;
};

/* The KEYS and SCAN commands of all connections, which run one at a time (listing.c). */
struct listings
{
    TAILQ_HEAD(listers, client) clients; /* The first client has its turn. */
    uv_idle_t idle;
    struct kv_workspace *workspace; /* The first listing maps this. */
    bool holds_writes;              /* True while the first client's KEYS is between two slices. */
    bool yields; /* True if no slice may run before the next iteration of the loop. */
    /* These describe the state at the last slice. The pairs are the same while they are. */
    uint64_t term, reloads, entries;
};

/* One client connection. */
struct client
{
    uv_tcp_t tcp;
    uv_write_t write;
    struct kv_server *server;
    struct client *prev, *next;
    struct client *next_scheduled;
    struct resp_parser in;
    /* This request is parsed but may not run yet. Its argc is 0 if there is none. */
    struct resp_request held;
    struct resp_out out; /* Replies collect here for the next write. */
    /* These bytes are being written. Its len is 0 if no write is under way. */
    struct resp_out sending;
    struct op *head, *tail; /* This is the queue of unanswered commands, oldest first (queue.c). */
    unsigned ops, reads;    /* These count the queued commands, and the reads among them. */
    /* This many callbacks are outstanding. The client is not freed before they have come. */
    unsigned waiting;
    size_t queued;  /* The commands in the queue count for this many bytes. */
    bool scheduled; /* True while the client is in the list server->scheduled. */
    bool reading;   /* True while the socket is being read. */
    bool more;      /* True if parsing has stopped because the queue is full. */
    bool eof;       /* True once the client has closed its side. */
    /* If true, nothing more is parsed, and the connection closes after its last reply. */
    bool ignores_input;
    bool paused; /* True while AUTH or MEMBER is under way, which will write its reply to out. */
    bool unauthenticated; /* True while the client is in the list server->preauth. */
    bool closing, closed;
    SSL *tls; /* This is NULL for plain text, and before the first byte has arrived. */
    struct attempt *attempt; /* This is the login that is under way, or NULL. */
    unsigned auth_failures;
    struct kv_user user;
    uint64_t id;
    /* requested holds the settings of a HELLO until its password has been checked. */
    struct client_settings settings, requested;
    bool in_hello; /* True if the login under way came from HELLO, not from AUTH. */
    bool readonly; /* True between READONLY and READWRITE: a follower serves the client's reads. */
    struct throttle throttle;
    struct backlog backlog;
    size_t counted; /* out and sending count for this many bytes in server->reply_bytes. */
    bool lists;     /* True while the client is in the list server->listings. */
    TAILQ_ENTRY(client) listing;
    struct multi multi;
    struct watch *watch;
    struct pending_login pending;
    struct sockaddr_storage from;
};

/* The reads of all connections that need one kind of read barrier (queue.c). */
struct barrier
{
    struct op *waiting, *last; /* These reads wait for the next barrier. */
    struct op *running;        /* These reads wait for the barrier that is under way. */
};

struct kv_server
{
    struct kv_context ctx;
    uv_loop_t *loop;
    struct sockaddr_storage address;
    uv_tcp_t listener;
    bool held, caller_waits; /* See kv_server_hold(). */
    uv_prepare_t turn;       /* This serves the scheduled clients once in each loop iteration. */
    /* This timer limits the wait for the last replies. Before the server stops, it times the retry
     * of a failed listener. */
    uv_timer_t linger;
    uv_timer_t tick; /* This timer runs while any client is throttled. */
    unsigned max_clients;
    bool stopped;
    /* This many of the server's own libuv handles are not closed yet. */
    unsigned handles;
    struct client *clients;
    struct client *scheduled; /* These clients have work to do in the next turn. */
    /* The reads that only a leader serves have their own barriers, and so have all others. */
    struct barrier leader_reads, follower_reads;
    /* This many structs of answered writes are kept for reuse. */
    struct op *spare_ops;
    unsigned n_spare_ops;
    struct resp_out scratch; /* One command at a time is encoded here. */
    struct kv_slice argv[RESP_MAX_ARGS];
    /* This hash table holds the keys of all WATCHes. */
    LIST_HEAD(watchers, watched) watched[WATCH_BUCKETS];
    unsigned watches;
    uint64_t flushes; /* This counts the FLUSHALLs that were proposed while any WATCH was active. */
    struct active_expiry expiry;
    struct listings listings;
    /* All clients together have this many bytes of unsent or reserved replies, and of backlog. */
    size_t reply_bytes, backlog_bytes;
    bool lacks_memory; /* True if a reply has not fitted since the last tick. */
    unsigned changes;  /* This many membership changes are under way. */
    struct kv_server_files files;
    rguard_credentials *tls_files, *users_file; /* Each is NULL without its files. */
    SSL_CTX *tls;                               /* This is NULL if clients use plain text. */
    /* True if the server listens beyond loopback without TLS and users. It then serves only its own
     * machine. */
    bool local_only;
    struct preauth preauth;
    struct auth auth;
    /* These two lead up to socket.c and server.c, which know all parts of a client and of the server. The first does the work of kv_client_close(). The second closes the server's handles, once it has stopped and its backend and all clients are gone. */
    void (*close_socket)(struct client *c);
    void (*end_if_empty)(struct kv_server *s);
    void (*closed)(void *user);
    void *user;
};

/* One request while it is dispatched. */
struct call
{
    struct client *client;
    struct kv_context *ctx;
    struct kv_slice *argv;
    unsigned argc;
    struct resp_out *out;
    struct rguard_once once; /* once.client is 0 unless the request began with ONCE. */
    const struct kv_command *command;
    const struct server_command *server_command; /* This is NULL for a command on keys. */
    /* A handler sets this if it has done nothing, and wants the request again when the client is
     * next served. */
    bool deferred;
};

/* When a server command runs, relative to the earlier commands of its connection. */
enum timing {
    IN_ORDER,  /* It runs when all earlier commands are answered. */
    NO_EFFECT, /* It runs in order, but inside MULTI at once, as it changes nothing. */
    MODE,      /* It runs like NO_EFFECT, but nothing more is parsed until then. */
    LAST,      /* It runs in order, and the connection closes after it. */
    ALONE,     /* It runs in order, and nothing more is parsed until then. */
    AT_ONCE    /* It runs as soon as it is parsed. */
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

/* Adds a client whose socket is yet to be accepted. Returns NULL if there is no memory. */
struct client *kv_client_new(struct kv_server *s);

/* Has @c served in this iteration of the loop or the next. */
void kv_client_schedule(struct client *c);

/* Answers what is finished, dispatches new requests, and writes the replies. */
void kv_client_serve(struct client *c);

/* Decrypts received bytes, and returns whether there is more to parse. */
bool kv_client_decrypt(struct client *c);

/* Passes bytes from the socket to TLS or to the parser. This closes @c if there is no memory. */
void kv_client_take(struct client *c, const char *bytes, size_t len);

/* Stops parsing requests until kv_client_resume(), and keeps @c alive until then. */
void kv_client_pause(struct client *c);

/* Ends a pause. This may free @c. */
void kv_client_resume(struct client *c);

/* Notes that one outstanding callback has come. This may free @c. */
void kv_client_release(struct client *c);

/* Reads no more requests, and closes the connection when those that have begun are answered. */
void kv_client_dismiss(struct client *c);

/* Closes the connection now, and drops its unsent replies. */
void kv_client_close(struct client *c);

/* Does the work of kv_client_close(). Call that instead. */
void kv_socket_close(struct client *c);

/* Frees @c if its socket has closed, and no callback is outstanding. */
void kv_client_free_if_unused(struct client *c);

/* Parses and starts the requests of @c, until the input ends or one has to wait. */
void kv_dispatch(struct client *c);

/* Returns the server command called @name, or NULL. */
const struct server_command *kv_server_command_find(struct kv_slice name);

/* Returns the command on keys called @name, or NULL if there is none that clients may send. */
const struct kv_command *kv_public_command(struct kv_slice name);

/* Runs call->server_command, and replaces a reply that does not fit by an error. */
void kv_run_server_command(struct call *call);

/* Returns whether the request has @argc words, and @subcommand as its second. */
bool kv_is_subcommand(const struct call *call, const char *subcommand, unsigned argc);

/* Writes the error for an unknown subcommand. */
void kv_reply_no_subcommand(const struct call *call);

/* Queues a finished @reply behind the earlier commands, and frees it. */
void kv_queue_reply(struct client *c, struct resp_out *reply);

/* Queues a server command, to run when the earlier commands are answered. */
void kv_queue_server_command(struct call *call);

/* Queues a read-only @transaction with @traits, to run after the next read barrier. @watch may be NULL. If it is
 * c->watch, this is the read that confirms a WATCH. Otherwise it belongs to an EXEC, and the queue
 * takes it over. */
void kv_queue_read(struct client *c, const struct resp_out *transaction, unsigned traits,
                   struct watch *watch);

/* Proposes @entry and queues its reply, or defers @call. After an error nothing is queued, and
 * call->out has the reply. */
void kv_queue_write(struct call *call, const struct resp_out *entry, unsigned traits);

/* Runs REGISTER, which opens a client session for ONCE. */
void kv_serve_register(struct call *call);

/* Answers commands from the head of the queue, as far as results and the socket allow. */
void kv_queue_answer(struct client *c);

/* Discards the queue of a client that is closing. */
void kv_queue_drop(struct client *c);

/* Frees the structs of answered writes that the server has kept to save calls of malloc(). */
void kv_queue_free_spares(struct kv_server *s);

/* Returns whether so much is queued that no further request may be parsed. */
bool kv_queue_is_full(const struct client *c);

/* Returns whether a follower may serve a command with @traits for this client. */
bool kv_follower_serves(const struct client *c, unsigned traits);

/* Starts a read barrier for the waiting reads, unless one of their kind is under way. */
void kv_queue_barrier(struct kv_server *s);

/* Notes the @status of a write of @c, and delays its next writes after rejections. @index is that
 * of its entry, or 0. */
void kv_throttle_note(struct client *c, int status, uint64_t index);

/* Returns whether the next write of @c has to wait. The client is then served again later. */
bool kv_throttle_delays_write(struct client *c);

/* Has @c served again shortly, for a command that cannot run now. Returns false instead if it has
 * been retrying for too long. Set throttle.retrying_ms to 0 when such a command has run. */
bool kv_throttle_retry(struct client *c);

/* Defers @call while kv_lacks_time(), or in the end refuses it. Returns false if it may be stamped now (clock.c). */
bool kv_awaits_time(struct call *call);

/* Has @c served again at the next tick. */
void kv_throttle_yield(struct client *c);

/* Notes that a write to the socket of @c has begun. */
void kv_throttle_sending(struct client *c);

/* Returns for how many ms the socket of @c has taken none of the bytes that wait for it. */
uint64_t kv_stalled_ms(const struct client *c);

/* Brings server->reply_bytes up to date with the buffers of @c. */
void kv_replies_count(struct client *c);

/* Returns whether @c may have a reply of @len bytes more. */
bool kv_replies_fit(struct client *c, size_t len);

/* Returns how many bytes of requests and replies may wait for one connection now. */
size_t kv_replies_share(const struct kv_server *s);

/* Returns whether @c should be read although none of its requests may be parsed now. */
bool kv_backlog_wanted(const struct client *c);

/* Keeps bytes that were read ahead. If they are too many, it drops the backlog, writes the connection's last reply to @refusal, and returns false. */
bool kv_backlog_add(struct client *c, const char *bytes, size_t len, struct resp_out *refusal);

/* Passes the oldest chunk of the backlog to kv_client_take(). There must be one. */
void kv_backlog_feed(struct client *c);

/* Discards the backlog. */
void kv_backlog_free(struct client *c);

/* Prepares server->listings. */
void kv_listings_init(struct kv_server *s);

/* Runs a slice of the read at the head of the queue of @c, if it is that client's turn. @body is
 * called in a read window, and calls kv_read_slice() on server->listings.workspace. Returns
 * -EINPROGRESS if @c will be served again for more. Otherwise the read has finished with this
 * status. */
int kv_listing_run(struct client *c, int (*body)(void *user), void *user);

/* Ends the listing of @c, if it has one. */
void kv_listing_leave(struct client *c);

/* These two put @c under the limits for connections that have not logged in, and lift them. */
void kv_preauth_enter(struct client *c);
void kv_preauth_leave(struct client *c);

/* Closes the oldest connection that has not logged in. Returns false if there is none. */
bool kv_preauth_evict(struct kv_server *s);

/* Calls @serve if the budget allows it, and otherwise at a later tick. */
void kv_preauth_serve(struct client *c, void (*serve)(struct client *c));

/* Logs a warning about @c, unless one about any client was logged in the last 5 seconds. */
void kv_client_warn(const struct client *c, const char *what, const char *detail);

/* Returns whether command @name may run before login. If not, it writes the error to @out. */
bool kv_auth_allows(struct client *c, struct kv_slice name, struct resp_out *out);

/* Runs AUTH. */
void kv_serve_auth(struct call *call);

/* Pauses @c and queues the check of its password. The reply is written when that is done. */
void kv_auth_begin(struct client *c, struct kv_slice name, struct kv_slice password);

/* Drops the pending login of @c, unless its password is already being hashed. */
void kv_auth_cancel(struct client *c);

/* These two begin and cease to follow changes of the certificate and the users (credentials.c). */
void kv_credentials_start(struct kv_server *s);
void kv_credentials_close(struct kv_server *s);

/* member.c */
void kv_serve_member(struct call *call);

/* Applies c->requested and writes the reply to HELLO. */
void kv_finish_hello(struct client *c);

/* Each kv_serve_*() runs the server commands that commands.c assigns to it. */
void kv_serve_hello(struct call *call);
void kv_serve_client(struct call *call);
void kv_serve_ping(struct call *call);
void kv_serve_echo(struct call *call);
void kv_serve_select(struct call *call);
void kv_serve_readonly(struct call *call);
void kv_serve_readwrite(struct call *call);
void kv_serve_ok(struct call *call);

/* Clients are told this version, whose commands the server follows. */
#define KV_REDIS_VERSION "7.0.0"
void kv_serve_info(struct call *call);
void kv_serve_role(struct call *call);
void kv_serve_config(struct call *call);
void kv_serve_time(struct call *call);

/* Returns the Redis Cluster hash slot of @key. */
unsigned kv_slot(struct kv_slice key);

/* Returns the slot for a -MOVED reply to @entry: that of its first key, or 0 if it has none. */
unsigned kv_slot_of_entry(const struct client *c, const void *entry);
void kv_serve_cluster(struct call *call);

/* Adds the request to the open transaction, or refuses it. Returns false if it has to run now
 * instead, as EXEC does. */
bool kv_multi_takes(struct call *call);

/* Forgets the transaction and the WATCH of @c. */
void kv_multi_end(struct client *c);
void kv_serve_multi(struct call *call);
void kv_serve_exec(struct call *call);
void kv_serve_discard(struct call *call);

/* watch.c */
void kv_serve_watch(struct call *call);
void kv_serve_unwatch(struct call *call);

/* Defers @call and returns true while the client has a WATCH and unanswered reads. */
bool kv_watch_defers(struct call *call);

/* Records the outcome of a WATCH's read, which lies in @read. That is NULL if the read has
 * failed. */
void kv_watch_confirm(struct watch *w, const struct kv_workspace *read);

/* Breaks every watch on a key that @entry writes. Call it for each entry that is proposed. */
void kv_watch_proposed(struct kv_server *s, const void *entry);

/* Returns whether no watched key can have changed. @w may be NULL, which always holds. */
bool kv_watch_holds(const struct watch *w);

/* Frees @w, which may be NULL. */
void kv_watch_free(struct watch *w);

/* Starts the timer with which a leader has expired keys removed, and garbage freed. */
void kv_active_expiry_start(struct kv_server *s);

#endif
