/* SPDX-License-Identifier: Apache-2.0 */
/* Addresses as people write them: "10.0.0.1:7101", "[fd00::1]:7101", "db1.example.com:7101". */
#ifndef RGUARD_RAFTLOG_ADDRESS_H
#define RGUARD_RAFTLOG_ADDRESS_H

#include "raftlog/util/util.h"

#include <netinet/in.h>

#define RGUARD_MAX_ENDPOINTS 8u

union rguard_endpoint
{
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* What an address stands for, IPv4 first. */
struct rguard_endpoints
{
    unsigned n;
    int error; /* of getaddrinfo() */
    union rguard_endpoint at[RGUARD_MAX_ENDPOINTS];
};

/* 0 or -EINVAL. It asks nobody: a host name has no endpoints yet. */
int rguard__address_parse(const char *text, struct rguard_endpoints *out);
/* Takes as long as the resolver does. */
void rguard__address_resolve(const char *text, struct rguard_endpoints *out);
bool rguard__all_loopback(const struct rguard_endpoints *e);
/* 0.0.0.0 or [::]: one can listen there, but not be called. */
bool rguard__is_wildcard(const struct rguard_endpoints *e);

#endif
