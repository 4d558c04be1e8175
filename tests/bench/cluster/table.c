/* SPDX-License-Identifier: Apache-2.0 */
/* This is one member of a service as a user first writes it: a hash table from malloc() on the
 * guarded heap, with snapshot() and restore(). pauses.py, service.py, restart.py, worst.py and
 * beside_etcd.py measure it. Every member takes these requests, in RESP:
 *
 *     SET key value          the key has 16 bytes
 *     FILL first count len   one command makes the keys that loads.py has for these numbers
 *     SLOW ms deadline_ms    the command takes so long in apply()
 *     LOAD way in_flight ms first count len
 *                            the member itself sets those keys at random (submit.h), and answers
 *                            with the number of calls and their ns; without keys it changes nothing
 *     FAULT                  the command follows a null pointer, on this member alone and only once
 *     SNAPSHOT               is answered when this member has stored one
 *     INFO, QUIT
 *
 * A request is answered when it ends. So only pipelined commands that succeed keep their order. */
#include <err.h>
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/service.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sysexits.h>
#include <unistd.h>
#include <uv.h>

#include "raftlog/main/address.h"
#include "raftlog/resp/resp.h"
#include "submit.h"

#define KEY_BYTES  16u
#define MOST_VALUE 4096u
#define BUCKETS    (1u << 20)

static const char usage[] =
    "usage: rguard-bench-table --id N --dir D --listen HOST:PORT --peers 1=HOST:PORT,...\n"
    "       [--bind HOST:PORT] [--fork] [--timed] [--election MS] [--snapshot-threshold N]";

static rguard_service *service;

static void *need(void *block)
{
    if (block == NULL) {
        errx(1, "out of memory");
    }
    return block;
}

/* ---- the engine ------------------------------------------------------------------------------ */

/* A snapshot has this head for each item, and then its value. */
struct head
{
    char key[KEY_BYTES];
    uint32_t len;
};

struct item
{
    struct item *next;
    struct head head;
    char *value;
};

enum verb { SET, FILL, SLOW, FAULT };

/* A command ends after the bytes that its value has. */
struct command
{
    uint32_t verb, first, count, ms;
    struct head head;
    char value[MOST_VALUE];
};

static struct item *buckets[BUCKETS];
static uint64_t keys, bytes, sum;
/* A FAULT command counts itself here. A request sets this to NULL, until the next restart. */
static uint64_t faults, *_Atomic fault_counter = &faults;
/* This process image has spent so many ns in restore(), and in apply() if that is timed. */
static uint64_t restore_ns, apply_ns;

static uint32_t checksum(const struct item *i)
{
    return rguard_crc32c(rguard_crc32c(0, i->head.key, KEY_BYTES), i->value, i->head.len);
}

static void put(const struct head *head, const char *value)
{
    struct item **at = &buckets[rguard_crc32c(0, head->key, KEY_BYTES) % BUCKETS];
    while (*at != NULL && memcmp((*at)->head.key, head->key, KEY_BYTES) != 0) {
        at = &(*at)->next;
    }
    if (*at == NULL) {
        *at = need(calloc(1, sizeof **at));
        keys++;
    } else {
        sum -= checksum(*at);
        bytes -= sizeof *head + (*at)->head.len;
        free((*at)->value);
    }
    (*at)->head = *head;
    (*at)->value = memcpy(need(malloc(head->len)), value, head->len);
    sum += checksum(*at);
    bytes += sizeof *head + head->len;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    static struct command c;
    memcpy(&c, cmd, len);
    if (c.verb == SET) {
        put(&c.head, c.value);
    } else if (c.verb == SLOW) {
        usleep(c.ms * 1000);
    } else if (c.verb == FAULT) {
        ++*fault_counter;
    }
    for (uint32_t i = 0; c.verb == FILL && i < c.count; i++) {
        char key[KEY_BYTES + 1];
        snprintf(key, sizeof key, "key:%012" PRIu32, c.first + i);
        memcpy(c.head.key, key, KEY_BYTES);
        put(&c.head, c.value);
    }
    return 0;
}

static int timed_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const uint64_t began_ns = uv_hrtime();
    const int rv = apply(user, index, cmd, len, result);
    apply_ns += uv_hrtime() - began_ns;
    return rv;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    char *to = *data = malloc(bytes + 1);
    if (to == NULL) {
        return -ENOMEM;
    }
    for (size_t b = 0; b < BUCKETS; b++) {
        for (const struct item *i = buckets[b]; i != NULL; i = i->next) {
            to = mempcpy(mempcpy(to, &i->head, sizeof i->head), i->value, i->head.len);
        }
    }
    *len = bytes;
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    const uint64_t began_ns = uv_hrtime();
    for (size_t b = 0; b < BUCKETS; b++) {
        for (struct item *i; (i = buckets[b]) != NULL; free(i)) {
            buckets[b] = i->next;
            free(i->value);
        }
    }
    keys = bytes = sum = 0;
    struct head head;
    for (size_t at = 0; at < len; at += sizeof head + head.len) {
        memcpy(&head, (const char *)data + at, sizeof head);
        put(&head, (const char *)data + at + sizeof head);
    }
    restore_ns += uv_hrtime() - began_ns;
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return sum;
}

/* ---- clients --------------------------------------------------------------------------------- */

/* Each client has a thread that reads. The replica's thread writes the answers. */
struct client
{
    int fd;
    atomic_uint unanswered;
};

static void send_reply(struct client *c, struct resp_out *reply)
{
    (void)send(c->fd, reply->data, reply->len, MSG_NOSIGNAL);
    resp_out_free(reply);
    c->unanswered--;
}

static void answer(void *client, int status)
{
    struct resp_out reply = {0};
    if (status == 0) {
        resp_simple(&reply, "OK");
    } else {
        resp_error(&reply, "ERR %s", rguard_strerror(status));
    }
    send_reply(client, &reply);
}

static void on_snapshot(void *client, int status, uint64_t index)
{
    (void)index;
    answer(client, status);
}

static int ask_for_snapshot(void *client, rguard_replica *rep)
{
    return rguard_replica_snapshot(rep, on_snapshot, client);
}

static int tell_info(void *client, rguard_replica *rep)
{
    struct rguard_replica_info i = {.size = sizeof i};
    struct resp_out text = {0}, reply = {0};
    (void)rguard_replica_info(rep, &i);
    resp_print(&text,
               "role:%s\r\nstanding:%s\r\nterm:%" PRIu64 "\r\napplied_index:%" PRIu64
               "\r\ndigest:%" PRIx64 "\r\nkeys:%" PRIu64
               "\r\npeers_connected:%u\r\n"
               "violations:%" PRIu64 "\r\n",
               rguard_role_name(i.role), rguard_standing_name(i.standing), i.term, i.applied_index,
               i.digest, keys, i.peers_connected, i.violations + i.restarts);
    resp_print(&text, "restore_ns:%" PRIu64 "\r\napply_ns:%" PRIu64 "\r\n", restore_ns, apply_ns);
    resp_text(&reply, false, &text);
    send_reply(client, &reply);
    return 0;
}

static bool is(struct resp_request q, const char *verb, unsigned argc)
{
    return q.argc == argc && q.argv[0].len == strlen(verb) &&
           memcmp(q.argv[0].data, verb, q.argv[0].len) == 0;
}

static uint32_t number_in(struct resp_arg word)
{
    char text[12];
    snprintf(text, sizeof text, "%.*s", (int)word.len, word.data);
    return (uint32_t)strtoul(text, NULL, 10);
}

/* The commands of a LOAD are made from this one. */
static struct command pattern;
static_assert(sizeof pattern <= LOAD_MOST_BYTES, "submit.c has room for any command");

static size_t make_command(void *cmd, uint64_t n)
{
    const size_t len = pattern.count > 0 ? offsetof(struct command, value) + pattern.head.len
                                         : offsetof(struct command, head);
    struct command *c = memcpy(cmd, &pattern, len);
    uint64_t key = pattern.count > 0 ? c->first + (n * 0x9e3779b97f4a7c15u >> 32) % c->count : 0;
    for (char *digit = c->head.key + KEY_BYTES; key > 0; key /= 10) {
        *--digit = (char)('0' + key % 10);
    }
    return len;
}

static int run_load(struct client *c, struct resp_request q)
{
    const struct load load = {service, (enum way)number_in(q.argv[1]), number_in(q.argv[2]),
                              make_command};
    const uint32_t count = number_in(q.argv[5]), len = number_in(q.argv[6]);
    if (load.way >= WAYS || load.in_flight > RGUARD_MAX_REQUESTS || len > MOST_VALUE) {
        return -EINVAL;
    }
    pattern = (struct command){
        .verb = count > 0 ? SET : FILL, .first = number_in(q.argv[4]), .count = count};
    memcpy(pattern.head.key, "key:000000000000", KEY_BYTES);
    memset(pattern.value, 'w', pattern.head.len = len);
    const uint64_t began_ns = uv_hrtime();
    uint64_t n;
    const int rv = load_run(&load, number_in(q.argv[3]), &n);
    if (rv == 0) {
        struct resp_out reply = {0};
        resp_print(&reply, "+%" PRIu64 " %" PRIu64 "\r\n", n, uv_hrtime() - began_ns);
        send_reply(c, &reply);
    }
    return rv;
}

/* Begins the request @q. Returns 0 if it has been or will be answered, or else an error. */
static int begin(struct client *c, struct resp_request q)
{
    struct command cmd = {.verb = SET};
    uint32_t deadline_ms = 0;
    if (is(q, "SET", 3) && q.argv[1].len == KEY_BYTES && q.argv[2].len <= MOST_VALUE) {
        memcpy(cmd.head.key, q.argv[1].data, KEY_BYTES);
        memcpy(cmd.value, q.argv[2].data, cmd.head.len = (uint32_t)q.argv[2].len);
    } else if (is(q, "FILL", 4) && number_in(q.argv[3]) <= MOST_VALUE) {
        cmd = (struct command){
            .verb = FILL, .first = number_in(q.argv[1]), .count = number_in(q.argv[2])};
        memset(cmd.value, 'v', cmd.head.len = number_in(q.argv[3]));
    } else if (is(q, "SLOW", 3)) {
        cmd = (struct command){.verb = SLOW, .ms = number_in(q.argv[1])};
        deadline_ms = number_in(q.argv[2]);
    } else if (is(q, "FAULT", 1)) {
        cmd.verb = FAULT;
        fault_counter = NULL;
    } else if (is(q, "LOAD", 7)) {
        return run_load(c, q);
    } else if (is(q, "SNAPSHOT", 1) || is(q, "INFO", 1)) {
        return rguard_service_call(service, is(q, "INFO", 1) ? tell_info : ask_for_snapshot, c);
    } else {
        return -EINVAL;
    }
    const size_t len = offsetof(struct command, value) + cmd.head.len;
    int rv;
    while ((rv = rguard_submit_async(service, &cmd, len, deadline_ms, NULL, answer, c)) ==
           RGUARD_EBUSY) {
        usleep(1000);
    }
    return rv;
}

/* Reads more of the client's bytes into @parser. Returns false if the connection has ended. */
static bool receive(const struct client *c, struct resp_parser *parser)
{
    char *where;
    size_t room;
    const ssize_t n = resp_reserve(parser, &where, &room) == 0 ? read(c->fd, where, room) : -1;
    if (n > 0) {
        resp_received(parser, (size_t)n);
    }
    return n > 0;
}

static void *serve(void *client)
{
    struct client *c = client;
    struct resp_parser parser;
    struct resp_request q;
    resp_init(&parser);
    for (;;) {
        const int status = resp_next(&parser, &q);
        if (status == RESP_MORE && receive(c, &parser)) {
            continue;
        }
        if (status != RESP_REQUEST || is(q, "QUIT", 1)) {
            break;
        }
        c->unanswered++;
        const int rv = begin(c, q);
        if (rv != 0) {
            answer(c, rv);
        }
    }
    while (c->unanswered > 0) {
        usleep(1000);
    }
    resp_free(&parser);
    close(c->fd);
    free(c);
    return NULL;
}

/* ---- the program ----------------------------------------------------------------------------- */

static unsigned positive(const char *text)
{
    uint64_t n;
    if (text == NULL || !decimal_parse(text, 1, INT32_MAX, &n)) {
        errx(EX_USAGE, "%s", usage);
    }
    return (unsigned)n;
}

static void take_peers(struct rguard_replica_options *o, char *list)
{
    static struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    for (o->peers = peers; list != NULL && o->n_peers < RGUARD_MAX_MEMBERS; o->n_peers++) {
        char *address = strsep(&list, ",");
        peers[o->n_peers].id = positive(strsep(&address, "="));
        peers[o->n_peers].address = address;
    }
}

static void take_options(struct rguard_replica_options *o, struct rguard_engine *engine, int argc,
                         char **argv)
{
    static const struct option known[] = {{"id", required_argument, NULL, 'i'},
                                          {"dir", required_argument, NULL, 'd'},
                                          {"listen", required_argument, NULL, 'l'},
                                          {"peers", required_argument, NULL, 'p'},
                                          {"bind", required_argument, NULL, 'b'},
                                          {"fork", no_argument, NULL, 'f'},
                                          {"timed", no_argument, NULL, 't'},
                                          {"election", required_argument, NULL, 'e'},
                                          {"snapshot-threshold", required_argument, NULL, 's'},
                                          {0}};
    for (int letter; (letter = getopt_long(argc, argv, "", known, NULL)) != -1;) {
        if (letter == 'i') {
            o->id = positive(optarg);
        } else if (letter == 'd') {
            o->dir = optarg;
        } else if (letter == 'l') {
            o->announce = optarg;
        } else if (letter == 'p') {
            take_peers(o, optarg);
        } else if (letter == 'b') {
            o->bind = optarg;
        } else if (letter == 'f') {
            engine->flags |= RGUARD_ENGINE_FORK;
        } else if (letter == 't') {
            engine->apply = timed_apply;
        } else if (letter == 'e') {
            o->election_ms = positive(optarg);
        } else if (letter == 's') {
            o->snapshot_threshold = positive(optarg);
        } else {
            errx(EX_USAGE, "%s", usage);
        }
    }
    for (size_t i = 0; i < o->n_peers; i++) {
        o->address = o->peers[i].id == o->id ? o->peers[i].address : o->address;
    }
    if (optind < argc || o->dir == NULL || o->announce == NULL || o->address == NULL) {
        errx(EX_USAGE, "%s", usage);
    }
}

/* Returns a socket that listens at @address, which must be on loopback. Its connections inherit
 * TCP_NODELAY. */
static int listen_at(const char *address)
{
    struct addrinfo *a;
    struct sockaddr_storage at = {0};
    const char *wrong = address_resolve(address, &a);
    if (wrong != NULL || !address_is_loopback(memcpy(&at, a->ai_addr, a->ai_addrlen))) {
        errx(EX_USAGE, "--listen %s: %s", address, wrong != NULL ? wrong : "not on loopback");
    }
    const int fd = socket(a->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0 ||
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) != 0 ||
        bind(fd, a->ai_addr, a->ai_addrlen) != 0 || listen(fd, SOMAXCONN) != 0) {
        err(1, "--listen %s", address);
    }
    freeaddrinfo(a);
    return fd;
}

int main(int argc, char **argv)
{
    struct rguard_engine engine = {.size = sizeof engine,
                                   .apply = apply,
                                   .snapshot = snapshot,
                                   .restore = restore,
                                   .digest = digest};
    struct rguard_replica_options o = {.size = sizeof o, .engine = &engine};
    char why[512];
    take_options(&o, &engine, argc, argv);
    if (rguard_fp_init_from_env(NULL) != 0) {
        errx(EX_CONFIG, "the failpoints in the environment cannot be set up");
    }
    if (mkdir(o.dir, 0700) != 0 && errno != EEXIST) {
        err(1, "%s", o.dir);
    }
    if (rguard_service_open(&o, &service, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    for (const int listener = listen_at(o.announce);;) {
        struct client *c = need(calloc(1, sizeof *c));
        pthread_t thread;
        c->fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
        if (c->fd < 0 || (errno = pthread_create(&thread, NULL, serve, c)) != 0) {
            err(1, "a client");
        }
        pthread_detach(thread);
    }
}
