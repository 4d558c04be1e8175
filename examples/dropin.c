/* SPDX-License-Identifier: Apache-2.0 */
/* The smallest program on raftguard: a replicated counter on one node. "dropin DIR" adds 1 and
 * prints the sum. DIR must exist. */
#include <raftguard/raftlog.h>
#include <stdio.h>
#include <string.h>
#include <uv.h>

static rguard_replica *replica;

static int apply(void *sum, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)index, (void)len;
    rguard_touch(sum, sizeof(uint64_t)); /* Declare the write, so that a rewind can undo it. */
    *(uint64_t *)sum += *(const unsigned char *)cmd;
    *result = sum;
    return 0;
}

/* Returns a hash of the state, with which raftguard checks a rewind. */
static uint64_t digest(void *sum)
{
    return *(uint64_t *)sum;
}

static void applied(void *user, int status, void *sum, uint64_t index)
{
    (void)user;
    printf("entry %lu: %s, sum %lu\n", index, rguard_strerror(status), sum ? *(uint64_t *)sum : 0);
    rguard_replica_close(replica, NULL, NULL);
}

int main(int argc, char **argv)
{
    const bool help = argc == 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0);
    if (argc != 2 || help) {
        return fputs("usage: dropin DIR (it must exist)\n", help ? stdout : stderr), help ? 0 : 64;
    }
    struct raft raft;
    struct rguard_peer self = {1, "127.0.0.1:9001"};
    struct rguard_arena_options memory = {
        .size = sizeof memory, .name = "sum", .bytes = 1 << 16, .slots = RGUARD_SLOTS_GUARDED};
    rguard_arena *arena = NULL;
    uint64_t *sum = NULL;
    char why[256] = "";
    int rc = rguard_arena_create(&memory, &arena);
    rc = rc == 0 ? rguard_alloc(arena, sizeof *sum, (void **)&sum) : rc;
    if (rc == 0) {
        *sum = 0;
    }
    struct rguard_engine engine = {.size = sizeof engine,
                                   .user = sum,
                                   .apply = apply,
                                   .digest = digest,
                                   .arenas = &arena,
                                   .n_arenas = 1};
    struct rguard_replica_options options = {.size = sizeof options,
                                             .raft = &raft,
                                             .loop = uv_default_loop(),
                                             .dir = argv[1],
                                             .id = 1,
                                             .address = self.address,
                                             .peers = &self,
                                             .n_peers = 1,
                                             .engine = &engine,
                                             .policy = RGUARD_POLICY_REWIND};
    rc = rc == 0 ? rguard_replica_open(&options, &replica, why, sizeof why) : rc;
    rc = rc == 0 ? rguard_replica_start(replica, why, sizeof why) : rc;
    rc = rc == 0 ? rguard_propose(replica, "\1", 1, applied, NULL) : rc;
    if (rc != 0) {
        return fprintf(stderr, "dropin: %s\n", why[0] ? why : rguard_strerror(rc)), 1;
    }
    return uv_run(options.loop, UV_RUN_DEFAULT);
}
