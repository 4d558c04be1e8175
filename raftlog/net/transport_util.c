/* SPDX-License-Identifier: Apache-2.0 */
/* What all parts of the transport use: logging, the reference count, finding a peer by its id, and
 * the check of addresses.
 *
 * Invariant: without TLS, the transport uses only loopback addresses. */
#include "guard/support/testing.h"
#include "raftlog/net/transport.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The same warning is not repeated for this many ms. */
#define QUIET_MS 60000u

void rguard__transport_say(struct transport *c, int level, const char *fmt, ...)
{
    char line[512];
    va_list args;
    if (c->cfg.events.log == NULL || c->closing) {
        return;
    }
    va_start(args, fmt);
    vsnprintf(line, sizeof line, fmt, args);
    va_end(args);
    c->cfg.events.log(c->cfg.events.user, level, line);
}

bool rguard__transport_should_warn(struct transport *c, const char *who, const char *what)
{
    uint32_t about = rguard_crc32c(rguard_crc32c(0, who, strlen(who)), what, strlen(what));
    uint64_t now = uv_now(c->loop);
    struct warning *place = NULL;
    struct warning *list = c->warnings[who[0] == '\0'];
    for (struct warning *k = list; k < list + MAX_WARNINGS; k++) {
        if (k->quiet_until_ms <= now) {
            place = k;
        } else if (k->about == about) {
            return false;
        }
    }
    if (place != NULL) {
        *place = (struct warning){about, now + QUIET_MS};
    }
    return place != NULL;
}

void rguard__transport_unref(struct transport *c)
{
    RGUARD_ASSERT(c->refs > 0);
    c->refs--;
    if (c->refs > 0 || !c->closing) {
        return;
    }
    FOR_EACH_PEER_SLOT (p, c) {
        if (p->handover_fd >= 0) {
            close(p->handover_fd);
        }
    }
    if (c->diag >= 0) {
        close(c->diag);
    }
    RGUARD_ASSERT(c->connections == NULL); /* Each connection holds a reference. */
    for (struct write_buffer *p = c->free_buffers; p != NULL; p = p->next) {
        free(p->bytes);
    }
    RGUARD_FREE_LIST(c->free_buffers)
    void (*closed)(void *user) = c->closed;
    void *user = c->closed_user;
    rguard__tls_free(c->tls);
    OPENSSL_cleanse(c->peers, sizeof c->peers);
    free(c);
    if (closed != NULL) {
        closed(user);
    }
}

struct peer *rguard__transport_find_peer(struct transport *c, uint64_t id)
{
    FOR_EACH_PEER_SLOT (p, c) {
        if (p->id == id && id != 0) {
            return p;
        }
    }
    return NULL;
}

bool rguard__transport_allows(const struct transport *c, const struct rguard_endpoints *e)
{
    return c->tls != NULL || rguard__all_loopback(e);
}

int rguard__transport_check(struct rguard_channel *base, const char *address)
{
    struct rguard_endpoints e;
    if (rguard__address_parse(address, &e) != 0) {
        return -EINVAL;
    }
    if (!rguard__transport_allows(transport_of(base), &e)) {
        return RGUARD_EREFUSED;
    }
    return rguard__is_wildcard(&e) ? -EINVAL : 0;
}

int rguard__transport_check_and_warn(struct transport *c, const char *address)
{
    int rv = rguard__transport_check(&c->base, address);
    if (rv != 0 && rguard__transport_should_warn(c, address, "refused")) {
        rguard__transport_say(c, RGUARD_LOG_WARN, "address %s %s", address,
                              rv == RGUARD_EREFUSED ? NOT_LOOPBACK : NOT_AN_ADDRESS);
    }
    return rv;
}
