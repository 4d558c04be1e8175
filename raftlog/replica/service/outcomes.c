/* SPDX-License-Identifier: Apache-2.0 */
/* This file sorts the statuses of requests into the outcomes that the metrics show. */
#include "raftlog/replica/service/outcomes.h"

#include <errno.h>

enum rguard_request_outcome rguard__request_outcome(int status)
{
    switch (status) {
        case 0:
            return RGUARD_REQUEST_OK;
        case -ETIMEDOUT:
            return RGUARD_REQUEST_TIMEOUT;
        case RGUARD_ELOST:
            return RGUARD_REQUEST_UNKNOWN;
        case RGUARD_EREJECTED:
            return RGUARD_REQUEST_REJECTED;
        case RGUARD_EDRAINING:
        case RGUARD_ECANCELED:
            return RGUARD_REQUEST_STOPPING;
        default:
            return RGUARD_REQUEST_REFUSED;
    }
}

const char *rguard__request_outcome_name(enum rguard_request_outcome outcome)
{
    static const char *const names[RGUARD_REQUEST_OUTCOMES] = {"ok",       "timeout",  "unknown",
                                                               "rejected", "stopping", "refused"};
    return names[outcome];
}
