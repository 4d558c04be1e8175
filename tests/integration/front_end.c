/* SPDX-License-Identifier: Apache-2.0 */
/* The front end of the tests' node programs: it opens a replica for the engine that it is linked
 * with, and takes commands. It also compiles against the last release.
 *
 *     PROGRAM ID PEERS [WORD...]     PEERS is host:port,host:port,...; has() shows the words
 *
 * It reads lines from its standard input, and answers each with one line:
 *
 *     info [N]                  describes this node, and repeats the number
 *     metrics, read BUG         are answered by this node
 *     query BUG                 is a read whose bytes the replica is given
 *     needed                    says whether this node may be stopped, without waiting for peers
 *     put BUG                   is proposed, and adds 1 to the counter
 *     thrice BUG                is proposed three times, each time with a harmless command after it
 *     seventh BUG               is proposed after six harmless commands
 *     aside BUG                 is proposed in the other group of a host
 *     now BUG                   runs the bug on the loop, outside any apply
 *
 * With the word port=N it opens a service instead, and has a thread for each client of that port.
 * The engine runs a client's lines. Each reply is a line: a status, and numbers. */
#include "front_end.h"

#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <raftguard/failpoint.h>
#include <raftguard/host.h>
#include <raftguard/service.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <unistd.h>
#include <uv.h>

#define REFUSED 3 /* This is the exit code of a node that cannot start. */

char **words;
int home;
static rguard_replica *replica, *other_group;

bool has(const char *word)
{
    for (char **w = words; *w != NULL; w++) {
        if (strcmp(*w, word) == 0) {
            return true;
        }
    }
    return false;
}

const char *value_of(const char *prefix)
{
    for (char **w = words; *w != NULL; w++) {
        if (strncmp(*w, prefix, strlen(prefix)) == 0) {
            return *w + strlen(prefix);
        }
    }
    return NULL;
}

rguard_replica *own_replica(void)
{
    return replica;
}

void say(void *user, int level, const char *line)
{
    (void)user, (void)level;
    fprintf(stderr, "%s\n", line);
}

/* ---- a replica on the program's own loop ----------------------------------------------------- */

void answer(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)result;
    printf("%s %llu\n", rguard_err_name(status), (unsigned long long)index);
}

static void ignore_answer(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)status, (void)result, (void)index;
}

static int read_with(void *bug)
{
    return node_engine.strike(bug);
}

static void print_info(rguard_replica *rep, const char *number)
{
    struct rguard_replica_info i = {.size = sizeof i};
    struct itimerval timer;
    rguard_replica_info(rep, &i);
    getitimer(ITIMER_VIRTUAL, &timer);
    printf(
        "role=%s state=%s count=%llu restarts=%llu violations=%llu rewinds=%llu reloads=%llu "
        "notices=%llu peers=%u timer=%ld term=%llu mitigations=%llu tolerated=%llu rejected=%llu "
        "applied=%llu standing=%s%s\n",
        rguard_role_name(i.role), rguard_ladder_state_name(i.ladder),
        (unsigned long long)node_engine.count(), (unsigned long long)i.restarts,
        (unsigned long long)i.violations, (unsigned long long)i.rewinds,
        (unsigned long long)i.reloads, (unsigned long long)i.notices_received, i.peers_connected,
        (long)timer.it_value.tv_sec, (unsigned long long)i.term, (unsigned long long)i.mitigations,
        (unsigned long long)i.tolerated, (unsigned long long)i.rejected,
        (unsigned long long)i.applied_index, rguard_standing_name(i.standing), number);
}

static void serve(char *line)
{
    static char text[32768];
    int rv = 0;
    if (strncmp(line, "info", 4) == 0 || strncmp(line, "other", 5) == 0) {
        print_info(line[0] == 'i' ? replica : other_group, line + strcspn(line, " "));
    } else if (strcmp(line, "metrics") == 0) {
        rguard_replica_metrics(replica, text, sizeof text);
        for (char *end = text; (end = strchr(end, '\n')) != NULL;) {
            *end = ';';
        }
        puts(text);
    } else if (strcmp(line, "needed") == 0) {
        const char *why = rguard_replica_needed(replica, &(uint64_t){0});
        puts(why != NULL ? why : "stoppable");
    } else if (strcmp(line, "scrub") == 0) {
        answer(NULL, rguard_replica_scrub(replica, 0), NULL, 0);
    } else if (strncmp(line, "read ", 5) == 0) {
        answer(NULL, rguard_replica_read(replica, read_with, line + 5), NULL, 0);
    } else if (strncmp(line, "query ", 6) == 0) {
        answer(NULL, rguard_replica_query(replica, line, strlen(line), read_with, line + 6), NULL,
               0);
    } else if (strncmp(line, "thrice ", 7) == 0) {
        for (unsigned i = 0; i < 6 && rv == 0; i++) {
            const char *command = i % 2 == 0 ? line + 7 : "nothing";
            rv = rguard_propose(replica, command, strlen(command) + 1, ignore_answer, NULL);
        }
        answer(NULL, rv, NULL, 0);
    } else if (strncmp(line, "seventh ", 8) == 0) {
        for (unsigned i = 1; i <= 7 && rv == 0; i++) {
            const char *command = i == 7 ? line + 8 : "nothing";
            rv = rguard_propose(replica, command, strlen(command) + 1, ignore_answer, NULL);
        }
        answer(NULL, rv, NULL, 0);
    } else if (strncmp(line, "now ", 4) == 0) {
        if ((rv = node_engine.strike(line + 4)) != ANSWERS_LATER) {
            answer(NULL, rv, NULL, 0);
        }
    } else if (strncmp(line, "aside ", 6) == 0) {
        if ((rv = rguard_propose(other_group, line + 6, strlen(line + 6) + 1, answer, NULL)) != 0) {
            answer(NULL, rv, NULL, 0);
        }
    } else if (strncmp(line, "put ", 4) == 0 &&
               (rv = rguard_propose(replica, line + 4, strlen(line + 4) + 1, answer, NULL)) != 0) {
        answer(NULL, rv, NULL, 0);
    }
}

/* Reads one whole line and no more, so that a restart loses at most that line. If the sweep's thread
 * restarts the process in the middle of one, the next image reads the rest, which serve() ignores. */
static void on_input(uv_poll_t *poll, int status, int events)
{
    static char line[64];
    size_t len = 0;
    (void)poll, (void)status, (void)events;
    do {
        if (read(STDIN_FILENO, &line[len], 1) != 1) {
            _exit(0);
        }
    } while (line[len] != '\n' && ++len < sizeof line - 1);
    line[len] = '\0';
    serve(line);
}

static void open_replica(const struct rguard_replica_options *o, rguard_replica **out)
{
    char why[512];
    if (rguard_replica_open(o, out, why, sizeof why) != 0 ||
        rguard_replica_start(*out, why, sizeof why) != 0) {
        say(NULL, 0, why);
        _exit(REFUSED);
    }
    if (has("load") && node_engine.count() == 0) {
        say(NULL, 0, "started with an empty state");
    }
}

/* The other group has no state. */
static int apply_aside(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)len, (void)result;
    return node_engine.strike(cmd);
}

/* Makes @o the options of group 1 on a new host, and opens group 2 there first. */
static void move_to_host(struct rguard_replica_options *o)
{
    const struct rguard_host_options host = {.size = sizeof host,
                                             .defaults = o->defaults,
                                             .loop = o->loop,
                                             .dir = o->dir,
                                             .id = o->id,
                                             .address = o->address,
                                             .wal_segment_bytes = o->wal_segment_bytes,
                                             .max_entry_bytes = o->max_entry_bytes,
                                             .log = say};
    const struct rguard_engine idle = {.size = sizeof idle, .apply = apply_aside};
    if (rguard_host_open(&host, &o->host, NULL, 0) != 0) {
        _exit(1);
    }
    o->dir = NULL;
    o->group = 1;
    struct rguard_replica_options second = *o;
    second.group = 2;
    second.engine = &idle;
    open_replica(&second, &other_group);
}

/* ---- a service ------------------------------------------------------------------------------- */

static rguard_service *service;

static void *serve_client(void *client)
{
    char line[128], *text;
    size_t len;
    while (fgets(line, sizeof line, client) != NULL) {
        FILE *reply = open_memstream(&text, &len);
        const int status = node_engine.execute(service, line, reply);
        fclose(reply);
        dprintf(fileno(client), "%d%s\n", status, status == 0 ? text : "");
        free(text);
    }
    fclose(client);
    return NULL;
}

[[noreturn]] static void run_service(const struct rguard_replica_options *o, int port)
{
    char why[512];
    const struct sockaddr_in at = {AF_INET, htons((uint16_t)port), {htonl(INADDR_LOOPBACK)}, {0}};
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) != 0 ||
        bind(fd, (const struct sockaddr *)&at, sizeof at) != 0 || listen(fd, 64) != 0) {
        err(1, "port %d", port);
    }
    if (rguard_service_open(o, &service, why, sizeof why) != 0) {
        errx(REFUSED, "%s", why);
    }
    for (;;) {
        pthread_t thread;
        FILE *client = fdopen(accept(fd, NULL, NULL), "r");
        if (client != NULL && pthread_create(&thread, NULL, serve_client, client) == 0) {
            pthread_detach(thread);
        }
    }
}

int main(int argc, char **argv)
{
    static struct rguard_peer peers[3];
    uv_poll_t input;
    size_t n = 0;
    if (argc < 3) {
        return 2;
    }
    words = argv + 3;
    if (has("failpoints") && rguard_fp_init_from_env(NULL) != 0) {
        return 2;
    }
    home = open(".", O_PATH | O_CLOEXEC);
    setvbuf(stdout, NULL, _IOLBF, 0);
    for (char *p = strtok(strdup(argv[2]), ","); p != NULL && n < 3; p = strtok(NULL, ","), n++) {
        peers[n] = (struct rguard_peer){n + 1, p};
    }
    const uint64_t id = strtoull(argv[1], NULL, 10);
    struct rguard_replica_options o = {.size = sizeof o,
                                       .dir = value_of("dir=") != NULL ? value_of("dir=") : "data",
                                       .id = id,
                                       .address = peers[id - 1].address,
                                       .peers = peers,
                                       .n_peers = n,
                                       .wal_segment_bytes = 1 << 20,
                                       .log = say};
    /* Tests also compile this file against release 0.9, where 0 would choose older behaviour. */
    o.defaults = RGUARD_DEFAULTS_0_9;
    node_engine.configure(&o);
    if (has("join")) {
        o.join = peers[0].address;
        o.peers = NULL;
        o.n_peers = 0;
    }
    if (value_of("port=") != NULL) {
        run_service(&o, atoi(value_of("port=")));
    }
    o.loop = uv_default_loop();
    if (has("host")) {
        move_to_host(&o);
    }
    open_replica(&o, &replica);
    uv_poll_init(o.loop, &input, STDIN_FILENO);
    uv_poll_start(&input, UV_READABLE, on_input);
    puts("ready");
    return node_engine.run != NULL ? node_engine.run(o.loop) : uv_run(o.loop, UV_RUN_DEFAULT);
}
