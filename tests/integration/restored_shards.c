/* SPDX-License-Identifier: Apache-2.0 */
/* The example shards.c, whose groups add 1000 after a restore. It is for test_after_restore.py. */
#include <raftguard/host.h>

static typeof(rguard_replica_open) open_asking;

#define rguard_replica_open open_asking
#include "examples/shards.c"
#undef rguard_replica_open

static int open_asking(const struct rguard_replica_options *options, rguard_replica **out,
                       char *errmsg, size_t cap)
{
    static const uint64_t amount = 1000;
    struct shard *s = options->engine->user;
    s->engine.after_restore = &amount;
    s->engine.after_restore_len = sizeof amount;
    return rguard_replica_open(options, out, errmsg, cap);
}
