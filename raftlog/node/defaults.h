/* SPDX-License-Identifier: Apache-2.0 */
/* What options.defaults changes in the other options. Code that a set of defaults changes without
 * an option of its own compares node->opt.defaults with the number of that set. */
#ifndef RGUARD_RAFTLOG_DEFAULTS_H
#define RGUARD_RAFTLOG_DEFAULTS_H

#include <raftguard/raftlog.h>

/* Gives the fields of @o that are 0 the values that @o->defaults asks for. Returns 0, or -EINVAL
 * with the reason in @errmsg if this release does not know that number. */
int rguard__defaults_apply(struct rguard_replica_options *o, char *errmsg, size_t cap);

#endif
