/* SPDX-License-Identifier: Apache-2.0 */
/* The linker puts this function in front of rguard_service_open(), so that examples/sqlite is
 * measured with the newest defaults, whichever it chooses itself. */
#include <raftguard/service.h>

__typeof__(rguard_service_open) __real_rguard_service_open, __wrap_rguard_service_open;

int __wrap_rguard_service_open(const struct rguard_replica_options *options, rguard_service **out,
                               char *errmsg, size_t errmsg_cap)
{
    struct rguard_replica_options newest = *options;
    newest.defaults = RGUARD_DEFAULTS_0_6;
    return __real_rguard_service_open(&newest, out, errmsg, errmsg_cap);
}
