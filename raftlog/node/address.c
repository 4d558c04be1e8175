/* SPDX-License-Identifier: Apache-2.0 */
/* Parses and resolves addresses. Only rguard__address_resolve() ever asks a name server. */
#include "raftlog/node/address.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>

#define MAX_LABEL 63u
#define DIGITS    "0123456789"
#define IN_LABEL  DIGITS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_"

/* An address is split at its last colon. An IPv6 host is bracketed. */
struct parts
{
    char host[RGUARD_MAX_ADDRESS];
    const char *port;
    bool bracketed;
};

static bool split(const char *text, struct parts *out)
{
    const char *colon = strrchr(text, ':');
    char *end;
    if (colon == NULL || colon == text || strlen(text) >= RGUARD_MAX_ADDRESS) {
        return false;
    }
    *out = (struct parts){.port = colon + 1, .bracketed = text[0] == '[' && colon[-1] == ']'};
    size_t bracket = out->bracketed;
    memcpy(out->host, text + bracket, (size_t)(colon - text) - 2 * bracket);
    long port = strtol(out->port, &end, 10);
    return *end == '\0' && port >= 1 && port <= 65535;
}

/* Tells whether @label is a valid host name. If its last label has only digits, it is a mistyped
 * IPv4 address. @source RFC 1123, 2.1. */
static bool is_name(const char *label)
{
    for (;;) {
        size_t len = strspn(label, IN_LABEL);
        if (len == 0 || len > MAX_LABEL || (label[len] != '.' && label[len] != '\0')) {
            return false;
        }
        if (label[len] == '\0' || label[len + 1] == '\0') {
            return strspn(label, DIGITS) < len;
        }
        label += len + 1;
    }
}

static void take_family(const struct addrinfo *a, int family, struct rguard_endpoints *out)
{
    for (; a != NULL && out->n < RGUARD_MAX_ENDPOINTS; a = a->ai_next) {
        if (a->ai_family == family) {
            memcpy(&out->at[out->n++], a->ai_addr, a->ai_addrlen);
        }
    }
}

static void look_up(const struct parts *p, int flags, struct rguard_endpoints *out)
{
    const struct addrinfo hints = {.ai_flags = flags | AI_NUMERICSERV,
                                   .ai_family = p->bracketed ? AF_INET6 : AF_UNSPEC,
                                   .ai_socktype = SOCK_STREAM};
    struct addrinfo *found;
    out->error = getaddrinfo(p->host, p->port, &hints, &found);
    if (out->error == 0) {
        take_family(found, AF_INET, out);
        take_family(found, AF_INET6, out);
        freeaddrinfo(found);
    }
}

int rguard__address_parse(const char *text, struct rguard_endpoints *out)
{
    struct parts p;
    struct in_addr v4;
    memset(out, 0, sizeof *out);
    if (!split(text, &p)) {
        return -EINVAL;
    }
    if (!p.bracketed && inet_pton(AF_INET, p.host, &v4) != 1) {
        return is_name(p.host) ? 0 : -EINVAL;
    }
    look_up(&p, AI_NUMERICHOST, out);
    return out->n > 0 ? 0 : -EINVAL;
}

void rguard__address_resolve(const char *text, struct rguard_endpoints *out)
{
    struct parts p;
    if (rguard__address_parse(text, out) != 0) {
        out->error = EAI_NONAME;
    } else if (out->n == 0 && split(text, &p)) {
        look_up(&p, 0, out);
    }
}

static bool is_loopback(const union rguard_endpoint *e)
{
    return e->any.sa_family == AF_INET ? ntohl(e->v4.sin_addr.s_addr) >> 24 == IN_LOOPBACKNET
                                       : IN6_IS_ADDR_LOOPBACK(&e->v6.sin6_addr);
}

bool rguard__all_loopback(const struct rguard_endpoints *e)
{
    for (unsigned i = 0; i < e->n; i++) {
        if (!is_loopback(&e->at[i])) {
            return false;
        }
    }
    return true;
}

bool rguard__is_wildcard(const struct rguard_endpoints *e)
{
    if (e->n == 0) {
        return false;
    }
    return e->at[0].any.sa_family == AF_INET ? e->at[0].v4.sin_addr.s_addr == INADDR_ANY
                                             : IN6_IS_ADDR_UNSPECIFIED(&e->at[0].v6.sin6_addr);
}
