/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps a program's clients from using up the descriptors that the log, the peers, the probes and the tools
 * need. A new descriptor has the lowest free number, so that of a new client says how many are in use. */
#include "parts.h"
#include "raftlog/main/log_lines.h"

#include <stdatomic.h>
#include <sys/param.h>
#include <sys/resource.h>

/* The limit is raised no further, because some programs close every descriptor up to it. */
#define MOST_DESCRIPTORS ((rlim_t)65536)
/* Clients take each number that the node frees below the reserve, so the reserve has room for all that the node
 * opens anew. It is at most a quarter of the limit. */
#define RESERVE 96u
#define SAY_MS  60000u /* A refusal is logged at most this often. */

void rguard__descriptors_raise(void)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur < MOST_DESCRIPTORS) {
        limit.rlim_cur = MIN(limit.rlim_max, MOST_DESCRIPTORS);
        (void)setrlimit(RLIMIT_NOFILE, &limit);
    }
}

static rlim_t soft_limit(void)
{
    struct rlimit limit;
    return getrlimit(RLIMIT_NOFILE, &limit) == 0 ? limit.rlim_cur : RLIM_INFINITY;
}

bool rguard__descriptors_leave(int fd, unsigned reserve)
{
    static _Atomic uint64_t quiet_until_ms;
    const rlim_t limit = soft_limit();
    if ((rlim_t)fd + 1 + reserve <= limit) {
        return true;
    }
    const uint64_t now_ms = uv_hrtime() / 1000000;
    uint64_t until_ms = quiet_until_ms;
    if (now_ms >= until_ms &&
        atomic_compare_exchange_strong(&quiet_until_ms, &until_ms, now_ms + SAY_MS)) {
        log_say(RGUARD_LOG_WARN,
                "new clients are refused: the node needs the last %u of its %llu descriptors; "
                "close idle clients, or raise the limit on open files",
                reserve, (unsigned long long)limit);
    }
    return false;
}

bool rguard_client_fits(int fd)
{
    return fd >= 0 && rguard__descriptors_leave(fd, (unsigned)MIN(RESERVE, soft_limit() / 4));
}
