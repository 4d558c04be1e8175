/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ADDRESS_H
#define KV_ADDRESS_H

#include <netdb.h>
#include <stdbool.h>
#include <stdint.h>

/* Numbers and addresses, as people write them. */

#define KV_HOST_CAP    254
#define KV_ADDRESS_CAP (KV_HOST_CAP + 8)
#define KV_NO_ADDRESS  "not HOST:PORT with a name, an IPv4 address or an [IPv6] address"

/* Nothing but decimal digits, from @min to @max. */
bool kv_number(const char *text, uint64_t min, uint64_t max, uint64_t *out);

/* "name:80", "10.0.0.1:80" or "[::1]:80". @host has no brackets. */
bool kv_address_split(const char *text, char host[KV_HOST_CAP], uint16_t *port);

/* The spelling that a cluster stores, in which localhost is 127.0.0.1. */
bool kv_address(const char *text, char out[KV_ADDRESS_CAP]);

/* Blocks. NULL, and *@out is for freeaddrinfo(); or what is wrong. */
const char *kv_address_resolve(const char *text, struct addrinfo **out);

bool kv_address_is_loopback(const struct sockaddr_storage *address);

/* These two disregard the port. The hash is the same for a whole /64 of IPv6. */
bool kv_address_same_host(const struct sockaddr_storage *a, const struct sockaddr_storage *b);
unsigned kv_address_hash(const struct sockaddr_storage *address);

#endif
