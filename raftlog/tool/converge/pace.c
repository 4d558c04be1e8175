/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the load, the timeouts and the time limits by what the engine of --node carries.
 *
 * The load is open-loop, so an engine that gets more than it carries falls behind for ever. Writes
 * therefore take at most half of a node's time, which leaves as much for catching up. A fast engine
 * gets CV_RATE_PER_NODE whatever was measured, so that its figures can be compared. */
#include <sys/param.h>

#include "converge.h"
#include "load.h"

/* A write that comes alone is taken to cost this much more than one in a burst. */
#define ALONE_US 200u
/* A node's loop spends at most this long on the requests that the tool sends it at once. */
#define BUSY_US 16000u
/* The election timeout is at least this many requests long. The stall timeout is a sixth of it. */
#define REQUESTS_PER_ELECTION 24u

void cv_pace_choose(struct cv_options *o)
{
    /* With round rates, a second measurement mostly leads to the same load. */
    static const unsigned rates[] = {CV_RATE_PER_NODE, 500, 200, 100, 50, 20, 10, 5, 2, 1};
    const uint64_t each_us =
        (uint64_t)o->write_us * (o->followers_forward ? o->nodes : 1) + ALONE_US;
    for (size_t i = 0; i < sizeof rates / sizeof *rates && !o->is_rate_given; i++) {
        o->rate = rates[i];
        if (2 * each_us * o->rate <= 1000000) {
            break;
        }
    }
    const uint64_t least_us = (uint64_t)REQUESTS_PER_ELECTION * MAX(o->write_us, o->read_us);
    while (o->timeouts == CV_TIMEOUTS_CHOSEN && o->election_ms * 1000ull < least_us &&
           o->election_ms < CV_DEFAULT_ELECTION_MS) {
        o->election_ms = MIN(2 * o->election_ms, CV_DEFAULT_ELECTION_MS);
        o->heartbeat_ms = o->election_ms / 10;
    }
}

unsigned cv_pace_at_once(unsigned request_us, unsigned most)
{
    return MIN(MAX(BUSY_US / MAX(request_us, 1), 1), most);
}

unsigned cv_pace_probe_rate(const struct cv_options *o)
{
    /* The reads take at most a fifth of a node's time. */
    return MIN(MAX(200000 / MAX(o->read_us, 1), 1), CV_PROBE_RATE);
}

unsigned cv_pace_extra_ms(const struct cv_options *o, uint64_t writes)
{
    const uint64_t usual_us = 1000000 / CV_RATE_PER_NODE;
    const uint64_t each_us = MAX(MAX(1000000 / o->rate, 2ull * o->write_us), usual_us);
    return (unsigned)MIN(writes * (each_us - usual_us) / 1000, INT32_MAX);
}
