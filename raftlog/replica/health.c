/* SPDX-License-Identifier: Apache-2.0 */
/* Passes on to the program what the channel's probes find: events, and the majority's time. No
 * decision of the replica depends on either. */
#include "raftlog/replica/health.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <time.h>

static const char *truth(bool value)
{
    return value ? "true" : "false";
}

void rguard__on_health(void *replica, uint64_t id, const struct rguard_peer_health *h)
{
    const rguard_replica *rep = replica;
    rguard__event(&rep->node, "peer",
                  "\"member\":%" PRIu64
                  ",\"udp_blocked\":%s,\"clock_off\":%s,"
                  "\"clock_offset_ms\":%" PRId64 ",\"duplicate\":%s",
                  id, truth(h->udp_blocked), truth(h->clock_off), h->clock_offset_ms,
                  truth(h->duplicate));
}

int64_t rguard_replica_time_ms(rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    struct timespec t = {0};
    if (node->channel != NULL && node->net->time_ms != NULL) {
        return node->net->time_ms(node->channel);
    }
    (void)clock_gettime(CLOCK_REALTIME, &t);
    return (int64_t)t.tv_sec * 1000 + t.tv_nsec / 1000000;
}
