/* SPDX-License-Identifier: Apache-2.0 */
/* A node as somebody else might write it: public headers only, its state on the heap, a thread of its
 * own, one command of a client at a time. check.py copies it out of the tree, and edits bugs in. */
#include <err.h>
#include <raftguard/plant.h>
#include <raftguard/raftlog.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#define NOTES 1024

struct command
{
    char key[24], text[72];
};

static struct note
{
    char key[24], *text;
} notes[NOTES];

static rguard_replica *replica;
static _Atomic unsigned applied;

/* ---- the engine ------------------------------------------------------------------------------ */

static unsigned hash(const char *text)
{
    unsigned sum = 7;
    while (*text != '\0') {
        sum = sum * 31 + (unsigned char)*text++;
    }
    return sum;
}

static struct note *find(const char *key)
{
    for (unsigned i = 0; i < NOTES; i++) {
        struct note *n = &notes[(hash(key) + i) % NOTES];
        if (n->text == NULL || strcmp(n->key, key) == 0) {
            return n;
        }
    }
    errx(1, "too many notes");
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    const struct command *c = cmd;
    struct note *n = find(c->key);
    free(n->text);
    n->text = malloc(strlen(c->text) + 1);
    strcpy(n->text, c->text);
    strcpy(n->key, c->key);
    (void)RGUARD_FP_MUTATE("kv/apply", "a note is stored", 0, n->text, strlen(n->text) + 1);
    RGUARD_FP_PLANT();
    applied++;
    return 0;
}

static uint64_t digest(void *user)
{
    uint64_t sum = 0;
    for (unsigned i = 0; i < NOTES; i++) {
        sum += notes[i].text != NULL ? (i + 1) * (unsigned char)notes[i].text[0] : 0;
    }
    return sum;
}

static void *show_progress(void *unused)
{
    for (;; usleep(50000)) {
        printf("%u applied\n", applied);
    }
    return NULL;
}

/* ---- clients --------------------------------------------------------------------------------- */

struct client
{
    uv_tcp_t tcp;
    struct command command;
    bool busy, gone;
    size_t len;
    char bytes[1 << 16];
};

static void serve(struct client *c);

static void say(struct client *c, const char *line, const char *bulk)
{
    int fd;
    if (uv_fileno((uv_handle_t *)&c->tcp, &fd) != 0) {
        return;
    }
    if (bulk != NULL) {
        dprintf(fd, "$%zu\r\n%s\r\n", strlen(bulk), bulk);
    } else {
        dprintf(fd, "%s\r\n", line);
    }
}

static void on_applied(void *user, int status, void *result, uint64_t index)
{
    struct client *c = user;
    say(c, status == 0 ? "+OK" : "-ERR lost", NULL);
    c->busy = false;
    serve(c);
}

static void on_readable(void *user, int status)
{
    struct client *c = user;
    say(c, status == 0 ? "$-1" : "-ERR lost", status == 0 ? find(c->command.key)->text : NULL);
    c->busy = false;
    serve(c);
}

static void info(struct client *c)
{
    char text[160];
    struct rguard_replica_info i = {.size = sizeof i};
    rguard_replica_info(replica, &i);
    snprintf(text, sizeof text, "role:%s\nterm:%lu\napplied_index:%lu\ndigest:%lx\nstanding:%s\n",
             rguard_role_name(i.role), i.term, i.applied_index, i.digest,
             rguard_standing_name(i.standing));
    say(c, NULL, text);
}

/* Whether a whole request of that form was there. */
static bool take(struct client *c, const char *form)
{
    int end = 0;
    c->bytes[c->len] = '\0';
    /* cppcheck-suppress wrongPrintfScanfArgNum ; a form takes those that it needs */
    sscanf(c->bytes, form, &end, c->command.key, c->command.text);
    if (end == 0 || strncmp(c->bytes + end, "\r\n", 2) != 0) {
        return false;
    }
    c->len -= end + 2;
    memmove(c->bytes, c->bytes + end + 2, c->len);
    return true;
}

static void serve(struct client *c)
{
    while (!c->busy && !c->gone) {
        if (take(c, "*1 $4 INFO%1$n")) {
            info(c);
            continue;
        }
        if (take(c, "*2 $3 GET $%*d %2$23s%1$n")) {
            c->busy = rguard_read_barrier(replica, on_readable, c) == 0;
        } else if (take(c, "*3 $3 SET $%*d %2$23s $%*d %3$71s%1$n")) {
            c->busy = rguard_propose(replica, &c->command, sizeof c->command, on_applied, c) == 0;
        } else {
            return;
        }
        if (!c->busy) {
            say(c, "-ERR not the leader", NULL);
        }
    }
    if (!c->busy) {
        free(c);
    }
}

static void on_gone(uv_handle_t *tcp)
{
    ((struct client *)tcp)->gone = true;
    serve((struct client *)tcp);
}

static void on_room(uv_handle_t *tcp, size_t wanted, uv_buf_t *room)
{
    struct client *c = (struct client *)tcp;
    *room = uv_buf_init(c->bytes + c->len, sizeof c->bytes - 1 - c->len);
}

static void on_bytes(uv_stream_t *tcp, ssize_t n, const uv_buf_t *room)
{
    if (n < 0) {
        uv_close((uv_handle_t *)tcp, on_gone);
        return;
    }
    ((struct client *)tcp)->len += n;
    serve((struct client *)tcp);
}

static void on_client(uv_stream_t *server, int status)
{
    struct client *c = calloc(1, sizeof *c);
    uv_tcp_init(server->loop, &c->tcp);
    uv_accept(server, (uv_stream_t *)&c->tcp);
    uv_tcp_nodelay(&c->tcp, 1);
    uv_read_start((uv_stream_t *)&c->tcp, on_room, on_bytes);
}

/* ---- life ------------------------------------------------------------------------------------ */

static void on_closed(void *user)
{
    exit(0);
}

static void on_term(uv_signal_t *term, int signo)
{
    rguard_replica_close(replica, on_closed, NULL);
}

static void to_log(void *user, int level, const char *line)
{
    warnx("%s", line);
}

static char *flag(char **argv, const char *name)
{
    while (*argv != NULL && strcmp(*argv++, name) != 0) {
    }
    if (*argv == NULL) {
        errx(64, "%s is missing", name);
    }
    return *argv;
}

int main(int argc, char **argv)
{
    static struct raft raft;
    static uv_tcp_t server;
    static uv_signal_t term;
    struct rguard_peer peers[3];
    char why[256], *list = flag(argv, "--peers");
    for (int i = 0; i < 3; i++) {
        peers[i] = (struct rguard_peer){i + 1, strsep(&list, ",") + 2};
    }
    struct rguard_engine engine = {.size = sizeof engine, .apply = apply, .digest = digest};
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &raft,
                                       .loop = uv_default_loop(),
                                       .id = atoi(flag(argv, "--id")),
                                       .dir = flag(argv, "--dir"),
                                       .peers = peers,
                                       .n_peers = 3,
                                       .engine = &engine,
                                       .election_ms = atoi(flag(argv, "--election")),
                                       .heartbeat_ms = atoi(flag(argv, "--heartbeat")),
                                       .log = to_log};
    o.address = peers[o.id - 1].address;
    struct rguard_fp_error error = {0};
    if (rguard_fp_init_from_env(&error) != 0) {
        errx(78, "%s", error.message);
    }
    if (rguard_replica_open(&o, &replica, why, sizeof why) != 0 ||
        rguard_replica_start(replica, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    pthread_t progress;
    pthread_create(&progress, NULL, show_progress, NULL);
    struct sockaddr_in at;
    uv_ip4_addr("127.0.0.1", atoi(strchr(flag(argv, "--listen"), ':') + 1), &at);
    uv_tcp_init(o.loop, &server);
    uv_tcp_bind(&server, (struct sockaddr *)&at, 0);
    if (uv_listen((uv_stream_t *)&server, 64, on_client) != 0) {
        errx(1, "cannot listen");
    }
    uv_signal_init(o.loop, &term);
    uv_signal_start(&term, on_term, SIGTERM);
    return uv_run(o.loop, UV_RUN_DEFAULT);
}
