/* SPDX-License-Identifier: Apache-2.0 */
/* A service counts its requests by what their callers were told, for the metrics. */
#ifndef RGUARD_RAFTLOG_REPLICA_SERVICE_OUTCOMES_H
#define RGUARD_RAFTLOG_REPLICA_SERVICE_OUTCOMES_H

#include "raftlog/replica/report/monitor.h"

#include <stdatomic.h>

enum rguard_request_outcome {
    RGUARD_REQUEST_OK,       /* The command was applied, or the query's body has run. */
    RGUARD_REQUEST_TIMEOUT,  /* The deadline has passed, and nothing was applied. */
    RGUARD_REQUEST_UNKNOWN,  /* The command may or may not be applied. */
    RGUARD_REQUEST_REJECTED, /* The command was applied as nothing. */
    RGUARD_REQUEST_STOPPING, /* The service drains or closes. */
    RGUARD_REQUEST_REFUSED,  /* Any other error has kept the request from running. */
    RGUARD_REQUEST_OUTCOMES
};

/* Each array has the commands first, and then the queries. */
struct rguard_request_counts
{
    /* Only the loop's thread writes these. */
    uint64_t ended[2][RGUARD_REQUEST_OUTCOMES];
    struct rguard_histogram durations[2];
    /* These requests never reached the loop, so their callers' threads count them. */
    _Atomic uint64_t unqueued[2][RGUARD_REQUEST_OUTCOMES];
    atomic_bool drains; /* True once the service refuses all new requests. */
};

/* Returns true if the service refuses new requests, as before a stop. @counts is NULL if there is no service. */
static inline bool rguard__drains(const struct rguard_request_counts *counts)
{
    return counts != NULL && counts->drains;
}

/* Returns the outcome of a request for which the library has the @status. */
enum rguard_request_outcome rguard__request_outcome(int status);
/* Returns the label of @outcome in the metrics. */
const char *rguard__request_outcome_name(enum rguard_request_outcome outcome);

#endif
