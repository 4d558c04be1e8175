/* SPDX-License-Identifier: Apache-2.0 */
/* A node of dqlite or cowsql with short timeouts, until SIGTERM. It knows nothing of raftguard. */
#include <err.h>
#include <signal.h>
#include <stdlib.h>

#ifdef COWSQL
#include <cowsql.h>
#define API(name) cowsql_##name
#else
#include <dqlite.h>
#define API(name) dqlite_##name
#endif

int main(int argc, char **argv)
{
    API(node) * node;
    sigset_t stop;
    if (argc != 5) {
        errx(64, "usage: ID ADDRESS DIR ENTRIES-PER-SNAPSHOT");
    }
    const unsigned entries = (unsigned)atoi(argv[4]);
    signal(SIGPIPE, SIG_IGN);
    sigemptyset(&stop);
    sigaddset(&stop, SIGTERM);
    sigprocmask(SIG_BLOCK, &stop, NULL);
    if (API(node_create)((API(node_id))atoi(argv[1]), argv[2], argv[3], &node) != 0) {
        errx(1, "cannot be created");
    }
    if (API(node_set_bind_address)(node, argv[2]) != 0 ||
        API(node_set_network_latency_ms)(node, 15) != 0 ||
        API(node_set_snapshot_params)(node, entries, entries) != 0 || API(node_start)(node) != 0) {
        errx(1, "cannot start: %s", API(node_errmsg)(node));
    }
    sigwait(&stop, &(int){0});
    int rv = API(node_stop)(node);
    API(node_destroy)(node);
    return rv;
}
