/* SPDX-License-Identifier: Apache-2.0 */

/* Parses and compares network addresses.
 *
 *     address = ( name | IPv4 | "[" IPv6 [ "%" zone ] "]" ) ":" port
 *
 * An accepted address has no blank, quote or control character, so it can be printed anywhere. */

#include "address.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NUMERIC "0123456789."
#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_"

bool decimal_parse(const char *text, uint64_t min, uint64_t max, uint64_t *out)
{
    char *end = NULL;
    errno = 0;
    unsigned long long v = strtoull(text, &end, 10);
    if (text[0] < '0' || text[0] > '9' || *end != '\0' || errno != 0 || v < min || v > max) {
        return false;
    }
    *out = v;
    return true;
}

static bool is_ipv6(const char *host)
{
    struct in6_addr unused;
    char bare[HOST_CAP];
    const char *zone = strchr(host, '%');
    snprintf(bare, sizeof bare, "%.*s", (int)strcspn(host, "%"), host);
    return inet_pton(AF_INET6, bare, &unused) == 1 &&
           (zone == NULL ||
            (zone[1] != '\0' && zone[1 + strspn(zone + 1, NUMERIC LETTERS)] == '\0'));
}

static bool is_host(const char *host)
{
    struct in_addr unused;
    if (host[strspn(host, NUMERIC)] == '\0') {
        return inet_pton(AF_INET, host, &unused) == 1;
    }
    return host[0] != '.' && host[0] != '-' && host[strspn(host, NUMERIC LETTERS)] == '\0';
}

bool address_split(const char *text, char host[HOST_CAP], uint16_t *port)
{
    uint64_t number = 0;
    const char *colon = strrchr(text, ':');
    if (colon == NULL || colon - text >= HOST_CAP || !decimal_parse(colon + 1, 1, 65535, &number)) {
        return false;
    }
    bool bracketed = text[0] == '[' && colon[-1] == ']';
    int skip = bracketed ? 1 : 0;
    snprintf(host, HOST_CAP, "%.*s", (int)(colon - text) - 2 * skip, text + skip);
    *port = (uint16_t)number;
    return bracketed ? is_ipv6(host) : is_host(host);
}

bool address_normalize(const char *text, char out[ADDRESS_CAP])
{
    char host[HOST_CAP];
    uint16_t port = 0;
    if (!address_split(text, host, &port)) {
        return false;
    }
    snprintf(out, ADDRESS_CAP, text[0] == '[' ? "[%s]:%u" : "%s:%u",
             strcmp(host, "localhost") == 0 ? "127.0.0.1" : host, (unsigned)port);
    return true;
}

const char *address_resolve(const char *text, struct addrinfo **out)
{
    const struct addrinfo hints = {.ai_flags = AI_NUMERICSERV, .ai_socktype = SOCK_STREAM};
    char host[HOST_CAP];
    uint16_t port = 0;
    if (!address_split(text, host, &port)) {
        return MALFORMED_ADDRESS;
    }
    /* A name means its IPv4 address if it has one, as for the peers' port. */
    struct addrinfo ipv4 = hints;
    ipv4.ai_family = AF_INET;
    int rc = text[0] != '[' ? getaddrinfo(host, strrchr(text, ':') + 1, &ipv4, out) : EAI_NONAME;
    rc = rc == 0 ? 0 : getaddrinfo(host, strrchr(text, ':') + 1, &hints, out);
    /* A chroot may have no /etc/hosts. There, too, localhost means 127.0.0.1, as in
     * address_normalize(). */
    if (rc != 0 && strcmp(host, "localhost") == 0) {
        rc = getaddrinfo("127.0.0.1", strrchr(text, ':') + 1, &hints, out);
    }
    return rc == 0 ? NULL : gai_strerror(rc);
}

/* Returns the host as an IPv6 address. IPv4 is mapped to ::ffff:a.b.c.d. */
static struct in6_addr host_of(const struct sockaddr_storage *address)
{
    struct in6_addr mapped = {.s6_addr = {[10] = 0xff, [11] = 0xff}};
    if (address->ss_family != AF_INET) {
        return ((const struct sockaddr_in6 *)address)->sin6_addr;
    }
    memcpy(&mapped.s6_addr[12], &((const struct sockaddr_in *)address)->sin_addr, 4);
    return mapped;
}

bool address_is_loopback(const struct sockaddr_storage *address)
{
    const struct in6_addr host = host_of(address);
    return IN6_IS_ADDR_LOOPBACK(&host) || (IN6_IS_ADDR_V4MAPPED(&host) && host.s6_addr[12] == 127);
}

bool address_same_host(const struct sockaddr_storage *a, const struct sockaddr_storage *b)
{
    const struct in6_addr one = host_of(a), other = host_of(b);
    return IN6_ARE_ADDR_EQUAL(&one, &other);
}

unsigned address_hash(const struct sockaddr_storage *address)
{
    const struct in6_addr host = host_of(address);
    unsigned hash = 0;
    for (int i = 0; i < (IN6_IS_ADDR_V4MAPPED(&host) ? 16 : 8); i++) {
        hash = hash * 31 + host.s6_addr[i];
    }
    return hash;
}
