/* SPDX-License-Identifier: Apache-2.0 */
/* Parses and resolves addresses as people write them: "10.0.0.1:7101", "[fd00::1]:7101" or
 * "db1.example.com:7101". */
#ifndef RGUARD_RAFTLOG_ADDRESS_H
#define RGUARD_RAFTLOG_ADDRESS_H

#include "raftlog/node/node.h"

#include <netinet/in.h>

/* A host name yields at most this many socket addresses; further ones are ignored. */
#define RGUARD_MAX_ENDPOINTS 8u

/* An endpoint is one IPv4 or IPv6 socket address. */
union rguard_endpoint
{
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* These are the endpoints that one address stands for, IPv4 first. */
struct rguard_endpoints
{
    unsigned n;
    int error; /* This is the result of getaddrinfo(). */
    union rguard_endpoint at[RGUARD_MAX_ENDPOINTS];
};

/* Parses @text without blocking, and returns 0 or -EINVAL. A valid host name yields no
 * endpoints. */
int rguard__address_parse(const char *text, struct rguard_endpoints *out);
/* Parses @text and looks up its host name, blocking for as long as the resolver does. A failure
 * is left in out->error. */
void rguard__address_resolve(const char *text, struct rguard_endpoints *out);
/* Tells whether every endpoint is a loopback address. That is true of an empty list. */
bool rguard__all_loopback(const struct rguard_endpoints *e);
/* Tells whether the address is 0.0.0.0 or [::], where a node can listen but cannot be dialed. */
bool rguard__is_wildcard(const struct rguard_endpoints *e);

#endif
