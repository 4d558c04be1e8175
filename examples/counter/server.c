/* SPDX-License-Identifier: Apache-2.0 */
/* A counter that counts each request once, however often its client repeats it (docs/guide/clients.md).
 *
 *     cc server.c $(pkg-config --cflags --libs raftguard-main raftguard-heap) -o counter
 *
 * A request is a line, and so is its reply:
 *
 *     OPEN                 gives a new client id
 *     INCR client number   adds 1, and gives the count; each new request of a client has a higher number
 *     GET                  gives the count
 *
 *     OK value             the request was applied, now or by an earlier attempt
 *     UNKNOWN why          this attempt may have been applied, or may still be
 *     RETRY why            this attempt was not applied, but another may be
 *     ERR why              this attempt was not applied, and another would fail too
 *     EXPIRED why          as ERR, and the client needs a new id
 *
 * Invariant: an INCR is applied only if the table has its client, with a lower number. So the table can
 * forget a client at any time, without counting any of its requests twice. */
#define _GNU_SOURCE 1
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <raftguard/crc32c.h>
#include <raftguard/raftguard.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <unistd.h>

/* ---- the engine ------------------------------------------------------------------------------ */

/* All members must evict the same client, so this bound is part of the format, and no flag. */
#define MAX_CLIENTS 256

/* A row of the table remembers a client's last request. A free row is all zeros. */
struct client
{
    uint64_t id, number, answer;
    uint64_t used_at; /* This is the index of the client's last command in the log. */
};

/* The table is part of the state, so it is in each snapshot and in the digest. */
static struct
{
    uint64_t count;
    struct client clients[MAX_CLIENTS];
} state;

/* The number 0 opens the client, and any other increments the count. */
struct command
{
    uint64_t client, number;
};

struct reply
{
    const char *failure; /* This is the whole line, or NULL for "OK" and @value. */
    uint64_t value;
};

/* A new client takes a free row, or else that of the client which has been idle for longest. */
static struct reply open_client(uint64_t id, uint64_t index)
{
    struct client *oldest = state.clients;
    for (struct client *c = state.clients; c < state.clients + MAX_CLIENTS; c++) {
        oldest = c->used_at < oldest->used_at ? c : oldest;
    }
    *oldest = (struct client){.id = id, .used_at = index};
    return (struct reply){.value = id};
}

static struct client *find_client(uint64_t id)
{
    for (struct client *c = state.clients; c < state.clients + MAX_CLIENTS; c++) {
        if (c->used_at != 0 && c->id == id) {
            return c;
        }
    }
    return NULL;
}

static struct reply increment(struct command request, uint64_t index)
{
    struct client *c = find_client(request.client);
    /* An earlier attempt may have been applied before the client was evicted. */
    if (c == NULL) {
        return (struct reply){.failure = "EXPIRED this client is not known, or not any more"};
    }
    /* An attempt can be delayed until after the client's next request. */
    if (request.number < c->number) {
        return (struct reply){.failure = "ERR this client has used a higher number since"};
    }
    /* With the same number, the request is a repetition, and only gets its answer again. */
    if (request.number > c->number) {
        c->number = request.number;
        c->answer = ++state.count;
    }
    c->used_at = index;
    return (struct reply){.value = c->answer};
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    static struct reply reply;
    struct command request;
    (void)user;
    *result = &reply;
    if (len != sizeof request) {
        reply = (struct reply){.failure = "ERR this is no command of the counter"};
        return 0;
    }
    memcpy(&request, cmd, len);
    reply = request.number == 0 ? open_client(request.client, index) : increment(request, index);
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    if ((*data = malloc(sizeof state)) == NULL) {
        return -ENOMEM;
    }
    memcpy(*data, &state, *len = sizeof state);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    if (len == 0) {
        memset(&state, 0, sizeof state);
        return 0;
    }
    if (len != sizeof state) {
        return RGUARD_EUNSUPPORTED;
    }
    memcpy(&state, data, len);
    return 0;
}

/* This runs after each command. A state of more than a few KiB would keep a running sum instead. */
static uint64_t digest(void *user)
{
    (void)user;
    return rguard_crc32c(0, &state, sizeof state);
}

/* ---- its clients ----------------------------------------------------------------------------- */

#define TIMEOUT_MS 3000 /* A client waits longer than this, so that it hears the outcome. */

static rguard_service *service;

static void copy_reply(void *reply, void *result)
{
    memcpy(reply, result, sizeof(struct reply));
}

static int read_count(void *reply, const void *query, size_t len)
{
    (void)query, (void)len;
    *(struct reply *)reply = (struct reply){.value = state.count};
    return 0;
}

/* Removes a blank and a number above 0 from the front of *@text, and returns the number, or else 0. */
static uint64_t take_number(char **text)
{
    if (**text != ' ' || strspn(*text + 1, "0123456789") == 0) {
        return 0;
    }
    errno = 0;
    const uint64_t number = strtoull(*text, text, 10);
    return errno == 0 ? number : 0;
}

/* Returns false unless @line is a whole INCR. */
static bool parse_increment(char *line, struct command *request)
{
    if (strncmp(line, "INCR", 4) != 0) {
        return false;
    }
    line += 4;
    request->client = take_number(&line);
    request->number = take_number(&line);
    return request->client != 0 && request->number != 0 && *line == '\0';
}

/* Carries out the request in @line. Returns an error of the library, or 0 with a @reply. */
static int execute(char *line, struct reply *reply)
{
    struct command request = {0};
    if (strcmp(line, "GET") == 0) {
        return rguard_query(service, NULL, 0, TIMEOUT_MS, read_count, reply);
    }
    if (strcmp(line, "OPEN") == 0) {
        /* An id that apply() counted up would be given out again after a restore from a backup. */
        if (getrandom(&request.client, sizeof request.client, 0) < 0) {
            return -errno;
        }
    } else if (!parse_increment(line, &request)) {
        reply->failure = "ERR usage: OPEN, INCR client number, GET; numbers begin at 1";
        return 0;
    }
    return rguard_submit(service, &request, sizeof request, TIMEOUT_MS, copy_reply, reply);
}

/* Returns the word that tells a client what to do after this @error of the library. */
static const char *word_for(int error)
{
    switch (error) {
        case RGUARD_ELOST:
            return "UNKNOWN";
        /* These are the request's own fault, so no other member would take it. */
        case RGUARD_EREJECTED:
        case RGUARD_EREFUSED:
        case RGUARD_ETOOBIG:
            return "ERR";
        default:
            return "RETRY";
    }
}

/* Returns false if the line is cut short, too long or no text. A FILE would hold up exit() (raftguard.h). */
static bool read_line(int fd, char *line, size_t cap)
{
    for (size_t n = 0; read(fd, &line[n], 1) == 1; n++) {
        if (line[n] == '\n') {
            line[n > 0 && line[n - 1] == '\r' ? n - 1 : n] = '\0';
            return true;
        }
        if (line[n] == '\0' || n + 1 == cap) {
            dprintf(fd, "ERR a line must be text, and end within %zu bytes\n", cap);
            break;
        }
    }
    return false;
}

/* A thread serves each connection. */
static void *talk(void *connection)
{
    const int fd = (int)(intptr_t)connection;
    for (char line[64]; read_line(fd, line, sizeof line);) {
        struct reply reply = {0};
        const int error = execute(line, &reply);
        if (error != 0) {
            dprintf(fd, "%s %s\n", word_for(error), rguard_strerror(error));
        } else if (reply.failure != NULL) {
            dprintf(fd, "%s\n", reply.failure);
        } else {
            dprintf(fd, "OK %" PRIu64 "\n", reply.value);
        }
    }
    close(fd);
    return NULL;
}

static int serve(void *user, rguard_service *svc, int listener)
{
    (void)user;
    service = svc;
    for (int fd; (fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0 || errno != EINVAL;) {
        pthread_t thread;
        if (rguard_client_fits(fd) &&
            pthread_create(&thread, NULL, talk, (void *)(intptr_t)fd) == 0) {
            pthread_detach(thread);
            continue;
        }
        close(fd);
        usleep(10000); /* Descriptors or memory have run out for now. */
    }
    return 0;
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest};
    const struct rguard_program program = {
        .size = sizeof program, .engine = &engine, .serve = serve};
    return rguard_main(&program, argc, argv);
}
