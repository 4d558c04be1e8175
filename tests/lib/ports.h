/* SPDX-License-Identifier: Apache-2.0 */
/* This header finds the ports on which the nodes of a test listen. */
#ifndef TESTS_PORTS_H
#define TESTS_PORTS_H

#include <stdint.h>

#define DISTINCT_PORTS 1000u

/* Returns a port of 127.0.0.1 that is free for TCP and UDP. Any DISTINCT_PORTS calls in a row return
 * different ports, so a test may choose all its addresses before it binds one. The port lies below
 * those that the kernel gives to outgoing connections, so a node that restarts finds it free.
 * Only one thread may call this function. */
uint16_t free_port(void);

#endif
