/* SPDX-License-Identifier: Apache-2.0 */
/* A user's program, in C and in C++, that needs all that raftguard links: it traps a real fault, and
 * starts and closes a replica. usage: user DIR ADDRESS */
#include <raftguard/raftlog.h>

#include <err.h>
#include <uv.h>

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    return 0;
}

int main(int argc, char **argv)
{
    static struct raft raft;
    static struct rguard_engine engine;
    static struct rguard_replica_options options;
    struct rguard_peer self = {1, argv[2]};
    rguard_replica *replica;
    char why[256] = "the trap does not work";
    engine.size = sizeof engine;
    engine.apply = apply;
    options.size = sizeof options;
    options.raft = &raft;
    options.loop = uv_default_loop();
    options.dir = argv[1];
    options.id = self.id;
    options.address = self.address;
    options.peers = &self;
    options.n_peers = 1;
    options.engine = &engine;
    if (rguard_replica_open(&options, &replica, why, sizeof why) != 0 ||
        rguard_replica_start(replica, why, sizeof why) != 0 || rguard_guard_selftest(NULL) != 0) {
        errx(1, "%s", why);
    }
    rguard_replica_close(replica, NULL, NULL);
    return uv_run(options.loop, UV_RUN_DEFAULT);
}
