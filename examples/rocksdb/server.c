/* SPDX-License-Identifier: Apache-2.0 */
/* A replicated RocksDB. Any node takes the lines "SET key value [key value ...]" and "GET key".
 *
 *     cc -g -D_GNU_SOURCE server.c store.c $(pkg-config --cflags --libs raftguard raftguard-heap) -lrocksdb -o server */
#include "store.h"

#include <err.h>
#include <netinet/in.h>
#include <pthread.h>

static rguard_service *service;

static int get(void *value, const void *key, size_t len)
{
    *(char **)value = store_get(key);
    return 0;
}

/* A thread serves each client. A line that the end of the connection has cut short is dropped. */
static void *serve(void *client)
{
    char *line = NULL;
    for (size_t cap = 0; getline(&line, &cap, client) > 0 && strchr(line, '\n') != NULL;) {
        char *value = NULL;
        line[strcspn(line, "\r\n")] = '\0';
        size_t args = 0;
        for (const char *c = line; (c = strchr(c, ' ')) != NULL && *++c != '\0';) {
            args += *c != ' ';
        }
        int rv = -EINVAL;
        if (strncmp(line, "SET ", 4) == 0 && args % 2 == 0) {
            rv = rguard_submit(service, line + 4, strlen(line) - 4, 10000, NULL, NULL);
        } else if (strncmp(line, "GET ", 4) == 0 && strchr(line + 4, ' ') == NULL) {
            rv = rguard_query(service, line + 4, strlen(line) - 3, 10000, get, &value);
        }
        const char *text = rv != 0 ? rguard_strerror(rv) : value != NULL ? value : "";
        dprintf(fileno(client), "%s%s\n", rv != 0 ? "ERR " : value != NULL ? "OK " : "OK", text);
        free(value);
    }
    free(line);
    return fclose(client), NULL;
}

int main(int argc, char **argv)
{
    struct rguard_peer peers[9] = {{0}};
    size_t n = 0, id = argc > 4 && argc < 14 ? strtoul(argv[2], NULL, 10) : 0;
    for (; id > 0 && argv[4 + n] != NULL; n++) {
        peers[n] = (struct rguard_peer){n + 1, argv[4 + n]};
    }
    if (id == 0 || id > n || atoi(argv[3]) < 1 || atoi(argv[3]) > 65535) {
        errx(64, "usage: server DIR ID CLIENT_PORT ADDRESS_OF_1 [ADDRESS_OF_2 ...]");
    }
    const struct sockaddr_in at = {
        AF_INET, htons((uint16_t)atoi(argv[3])), {htonl(INADDR_LOOPBACK)}, {0}};
    const int listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (const struct sockaddr *)&at, sizeof at) != 0 ||
        listen(listener, 128) != 0) {
        err(1, "port %s", argv[3]);
    }
    const struct rguard_replica_options options = {
        sizeof options, .defaults = RGUARD_DEFAULTS_0_5,  .dir = store_dir = argv[1],
        .id = id,       .address = peers[id - 1].address, .peers = peers,
        .n_peers = n,   .engine = &store_engine,          .watch = true};
    char why[512];
    if (rguard_service_open(&options, &service, why, sizeof why) != 0) {
        errx(1, "%s", why);
    }
    for (pthread_t thread;;) {
        FILE *client = fdopen(accept4(listener, NULL, NULL, SOCK_CLOEXEC), "r");
        if (client != NULL && pthread_create(&thread, NULL, serve, client) == 0) {
            pthread_detach(thread);
        } else if (client != NULL) {
            fclose(client);
        }
    }
}
