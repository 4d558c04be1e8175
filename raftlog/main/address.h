/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_RAFTLOG_MAIN_ADDRESS_H
#define RGUARD_RAFTLOG_MAIN_ADDRESS_H

#include <netdb.h>
#include <stdint.h>

/* Parses numbers and network addresses, as people write them. */

#define HOST_CAP          254
#define ADDRESS_CAP       (HOST_CAP + 8)
#define MALFORMED_ADDRESS "not HOST:PORT with a name, an IPv4 address or an [IPv6] address"

/* Parses @text, which must be only decimal digits, as a number from @min to @max. */
bool decimal_parse(const char *text, uint64_t min, uint64_t max, uint64_t *out);

/* Splits "name:80", "10.0.0.1:80" or "[::1]:80" into @host, without brackets, and @port. Returns
 * false if @text is malformed. */
bool address_split(const char *text, char host[HOST_CAP], uint16_t *port);

/* Writes @text in the spelling that a cluster stores, in which localhost is 127.0.0.1. Returns
 * false if it is malformed. */
bool address_normalize(const char *text, char out[ADDRESS_CAP]);

/* Resolves @text, which may block. Returns NULL and a list for freeaddrinfo(), or a text that says
 * what is wrong. */
const char *address_resolve(const char *text, struct addrinfo **out);

bool address_is_loopback(const struct sockaddr_storage *address);

/* Returns whether two addresses are equal, ignoring their ports. */
bool address_same_host(const struct sockaddr_storage *a, const struct sockaddr_storage *b);

/* Returns a hash of the host, without the port. It is the same for a whole /64 of IPv6. */
unsigned address_hash(const struct sockaddr_storage *address);

#endif
