/* SPDX-License-Identifier: Apache-2.0 */
/* A node of dqlite with short timeouts, until SIGTERM. It knows nothing of raftguard. */
#include <dqlite.h>
#include <err.h>
#include <signal.h>
#include <stdlib.h>

int main(int argc, char **argv)
{
    dqlite_node *node;
    sigset_t stop;
    if (argc != 5) {
        errx(64, "usage: ID ADDRESS DIR ENTRIES-PER-SNAPSHOT");
    }
    const unsigned entries = (unsigned)atoi(argv[4]);
    signal(SIGPIPE, SIG_IGN);
    sigemptyset(&stop);
    sigaddset(&stop, SIGTERM);
    sigprocmask(SIG_BLOCK, &stop, NULL);
    if (dqlite_node_create((dqlite_node_id)atoi(argv[1]), argv[2], argv[3], &node) != 0) {
        errx(1, "cannot be created");
    }
    if (dqlite_node_set_bind_address(node, argv[2]) != 0 ||
        dqlite_node_set_network_latency_ms(node, 15) != 0 ||
        dqlite_node_set_snapshot_params(node, entries, entries) != 0 ||
        dqlite_node_start(node) != 0) {
        errx(1, "cannot start: %s", dqlite_node_errmsg(node));
    }
    sigwait(&stop, &(int){0});
    int rv = dqlite_node_stop(node);
    dqlite_node_destroy(node);
    return rv;
}
