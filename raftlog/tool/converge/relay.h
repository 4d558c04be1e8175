/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_RELAY_H
#define CV_RELAY_H

#include "cluster.h"

/* The network between the nodes, for the faults that need one: a process that listens at each
 * node's raft address and passes the bytes to where the node really is, whatever they mean. */

/* What happens to the traffic of the victim. */
enum cv_weather {
    CV_FAIR = 0,
    CV_CUT,   /* nothing passes */
    CV_DEAF,  /* nothing reaches it */
    CV_SLOW,  /* 20 ms in each direction */
    CV_NOISY, /* a bit flips in every 50th piece, from the next one on */
    CV_RESET  /* its connections end, and what was held back never arrives */
};

/* Sets c->relay and c->relay_fd. 0, or -1 after a message. */
int cv_relay_open(struct cv_cluster *c);

/* Returns when @weather holds. 0; after a message 1 if it has missed the victim, or -1. */
int cv_relay_set(const struct cv_cluster *c, unsigned victim, int weather);

#endif
