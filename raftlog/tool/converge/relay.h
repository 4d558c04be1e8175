/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_RELAY_H
#define CV_RELAY_H

#include "cluster.h"

/* The relay injects network faults. It is a process that listens at each node's Raft address and
 * forwards the bytes to the port on which the node really listens. It does not parse them. */

/* Says what the relay does to the victim's traffic. */
enum cv_net_fault {
    /* All traffic passes. */
    CV_NET_OK = 0,
    /* No traffic passes in either direction. */
    CV_NET_CUT,
    /* The victim receives nothing, but its peers still hear it. */
    CV_NET_CUT_INBOUND,
    /* TCP traffic is delayed by 20 ms in each direction. */
    CV_NET_SLOW,
    /* A bit flips in every 50th chunk of TCP traffic, starting with the next one. */
    CV_NET_CORRUPT,
    /* The next cv_relay_set() closes the victim's connections, so the bytes that the relay has held
     * back never arrive. */
    CV_NET_RESET
};

/* Starts the relay, and sets c->relay and c->relay_fd. Returns 0, or -1 after a message. */
int cv_relay_open(struct cv_cluster *c);

/* Applies @net_fault to the traffic of node @victim, and returns when it is in effect. Returns 0,
 * or after a message 1 if the victim's connections could not be identified, or -1 on an error. */
int cv_relay_set(const struct cv_cluster *c, unsigned victim, int net_fault);

#endif
