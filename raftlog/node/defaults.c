/* SPDX-License-Identifier: Apache-2.0 */
/* The sets of defaults that a program can ask for. A released set never changes, and a field that
 * the program has set is never overwritten. */
#include "raftlog/node/defaults.h"

#include "raftlog/node/node.h"

#include <errno.h>
#include <inttypes.h>

bool rguard__host_allows(const struct rguard_node *node, enum rguard_lone_behaviour what)
{
    return (node->env.lacks & RGUARD_LONE_BIT(what)) == 0;
}

bool rguard__does(const struct rguard_node *node, enum rguard_behaviour what)
{
    return rguard__defaults_have(node->opt.defaults, what);
}

int rguard__defaults_apply(struct rguard_replica_options *o, char *errmsg, size_t cap)
{
    if (!rguard__defaults_are_known(o->defaults)) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "option missing or wrong: defaults is %" PRIu64
                            ", but release " RGUARD_VERSION_STRING
                            " knows only " RGUARD_KNOWN_DEFAULTS,
                            o->defaults);
    }
    if (o->founding == RGUARD_FOUNDING_AUTO &&
        rguard__defaults_have(o->defaults, RGUARD_FOUNDS_WITH_ALL)) {
        o->founding = RGUARD_FOUNDING_ALL_EMPTY;
    }
    return 0;
}
