/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements ports.h. Ports are drawn at random, so that test programs which share a
 * loopback seldom try the same one. manual.py has the range below this one, and cluster.py that above. */
#include "ports.h"

#include <err.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#define FIRST_PORT 12000u
#define PORTS      8000u

static uint16_t recent[DISTINCT_PORTS];

static bool is_recent(uint16_t port)
{
    for (unsigned i = 0; i < DISTINCT_PORTS; i++) {
        if (recent[i] == port) {
            return true;
        }
    }
    return false;
}

static bool can_bind(uint16_t port, int type)
{
    const struct sockaddr_in at = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const int fd = socket(AF_INET, type | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        err(1, "socket");
    }
    const bool is_bound = bind(fd, (const struct sockaddr *)&at, sizeof at) == 0;
    close(fd);
    return is_bound;
}

uint16_t free_port(void)
{
    static unsigned calls;
    uint32_t dice;
    for (unsigned tries = 0; tries < PORTS && getentropy(&dice, sizeof dice) == 0; tries++) {
        const uint16_t port = (uint16_t)(FIRST_PORT + dice % PORTS);
        if (!is_recent(port) && can_bind(port, SOCK_STREAM) && can_bind(port, SOCK_DGRAM)) {
            recent[calls++ % DISTINCT_PORTS] = port;
            return port;
        }
    }
    err(1, "cannot find a free port");
}
