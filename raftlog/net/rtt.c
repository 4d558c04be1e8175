/* SPDX-License-Identifier: Apache-2.0 */
/* Measures the round-trip time of a connection. The kernel's average includes delayed
 * acknowledgements, so its minimum is used. This is a file of its own because only <linux/tcp.h>
 * declares that field, and that header clashes with libuv's. */
#include "raftlog/net/codec.h"

#include <linux/tcp.h>
#include <netinet/in.h>

unsigned rguard__round_trip_ms(int fd)
{
    struct tcp_info info = {0};
    socklen_t len = sizeof info;
    bool known =
        getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &len) == 0 && info.tcpi_min_rtt != UINT32_MAX;
    return known ? info.tcpi_min_rtt / 1000 : 0;
}
