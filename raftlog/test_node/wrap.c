/* SPDX-License-Identifier: Apache-2.0 */
/* What both kinds of test node do with the author's engine and options before a replica gets them. */
#include <err.h>
#include <errno.h>
#include <raftguard/main.h>
#include <stdlib.h>
#include <string.h>
#include <sysexits.h>

#include "guard/mitigation/heap.h"
#include "parts.h"

#pragma weak rguard_heap_interface

static void must(int rc, const char *what)
{
    if (rc != 0) {
        errx(1, "%s: %s", what, rguard_strerror(rc));
    }
}

bool rguard__test_copy_sized(void *to, size_t size, const void *from)
{
    if (from == NULL || *(const size_t *)from != size) {
        return false;
    }
    memcpy(to, from, size);
    return true;
}

struct rguard_engine *rguard__test_wrap(struct rguard_test_node *node, void *user,
                                        struct rguard_replica_options *o, void (*plant)(void))
{
    static struct rguard_engine engine;
    const char *guilty = rguard_flag_value("guilty");
    const unsigned threshold = o->snapshot_threshold;
    must(node->configure != NULL ? node->configure(user, o) : 0, "configure()");
    /* The tools force a snapshot by this flag, so configure() can only lower it. */
    if (threshold != 0 && (o->snapshot_threshold == 0 || o->snapshot_threshold > threshold)) {
        o->snapshot_threshold = threshold;
    }
    if (!rguard__test_copy_sized(&engine, sizeof engine, o->engine) || engine.apply == NULL) {
        errx(EX_SOFTWARE, "struct rguard_engine: its size is wrong, or it has no apply()");
    }
    if (engine.digest == NULL && node->check == NULL) {
        errx(EX_SOFTWARE, "struct rguard_engine: with verbs, it needs digest()");
    }
    /* The tools make throwaway clusters. The options stay those of the shipped build. */
    must(setenv("RGUARD_FOUNDING", "all-empty", 0) == 0 ? 0 : -errno, "the environment");
    o->engine = node->engine = &engine;
    o->policy = o->policy == 0 && engine.n_arenas > 0 ? RGUARD_POLICY_REWIND : o->policy;
    must(rguard__test_add_faults(&engine, node, plant, guilty != NULL ? guilty : ""),
         "the arena for planted faults");
    must(node->n_verbs == 0 ? rguard__test_add_numbers(&engine, node) : 0, "the table of writes");
    rguard__test_add_callback_faults(&engine, o);
    return &engine;
}

static bool has_guarded_heap(void)
{
    return rguard_heap_interface != NULL && rguard_heap_interface() != NULL;
}

const char *rguard__test_guard_of(const struct rguard_replica_options *o)
{
    const bool restarts = o->policy == RGUARD_POLICY_ABORT || o->policy == RGUARD_POLICY_RESTART;
    return o->engine->n_arenas > 0 ? "arena" : has_guarded_heap() && restarts ? "heap" : "none";
}
