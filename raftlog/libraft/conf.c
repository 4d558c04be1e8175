/* SPDX-License-Identifier: Apache-2.0 */
/* Configurations: who is a member, and their bytes. In snapshots and messages, little endian:
 *
 *     n u32; n x {id u64, role u32, address_len u32, address} */
#include "raftlog/libraft/libraft.h"

#include <errno.h>
#include <string.h>

#define MAX_SERVERS 64u

unsigned rguard__conf_voters(const struct raft_configuration *conf)
{
    unsigned n = 0;
    for (unsigned i = 0; i < conf->n; i++) {
        n += conf->servers[i].role == RAFT_VOTER;
    }
    return n;
}

bool rguard__conf_votes(const struct raft_configuration *conf, raft_id id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) {
            return conf->servers[i].role == RAFT_VOTER;
        }
    }
    return false;
}

bool rguard__conf_lone(const struct raft_configuration *conf, raft_id id)
{
    return rguard__conf_voters(conf) == 1 && rguard__conf_votes(conf, id);
}

const struct raft_server *rguard__conf_find(const struct raft_configuration *conf, raft_id id)
{
    for (unsigned i = 0; i < conf->n; i++) {
        if (conf->servers[i].id == id) {
            return &conf->servers[i];
        }
    }
    return NULL;
}

const char *rguard__conf_address(const struct raft_configuration *conf, uint64_t id)
{
    const struct raft_server *s = rguard__conf_find(conf, id);
    return s != NULL ? s->address : NULL;
}

int rguard__conf_copy(const struct raft_configuration *from, struct raft_configuration *to)
{
    int rv = 0;
    raft_configuration_init(to);
    for (unsigned i = 0; i < from->n && rv == 0; i++) {
        const struct raft_server *s = &from->servers[i];
        rv = raft_configuration_add(to, s->id, s->address, s->role);
    }
    if (rv != 0) {
        raft_configuration_close(to);
        raft_configuration_init(to);
    }
    return rv;
}

size_t rguard__conf_size(const struct raft_configuration *conf)
{
    size_t n = 4;
    for (unsigned i = 0; i < conf->n; i++) {
        n += 16 + strlen(conf->servers[i].address);
    }
    return n;
}

uint8_t *rguard__conf_encode(uint8_t *p, const struct raft_configuration *conf)
{
    p = rguard__put32(p, conf->n);
    for (unsigned i = 0; i < conf->n; i++) {
        const struct raft_server *s = &conf->servers[i];
        size_t len = strlen(s->address);
        p = rguard__put64(p, s->id);
        p = rguard__put32(p, (uint32_t)s->role);
        p = rguard__put32(p, (uint32_t)len);
        memcpy(p, s->address, len);
        p += len;
    }
    return p;
}

/* @return bytes consumed, or negative. */
static int conf_decode_server(const uint8_t *p, size_t left, struct raft_configuration *conf)
{
    char address[RGUARD_MAX_ADDRESS];
    if (left < 16) {
        return RGUARD_EPROTO;
    }
    uint64_t id = rguard__get64(p);
    uint32_t role = rguard__get32(p + 8);
    uint32_t len = rguard__get32(p + 12);
    if (id == 0 || role > RAFT_SPARE || len == 0 || len >= sizeof address || len > left - 16) {
        return RGUARD_EPROTO;
    }
    memcpy(address, p + 16, len);
    address[len] = '\0';
    int rv = raft_configuration_add(conf, id, address, (int)role);
    if (rv != 0) {
        return rv == RAFT_NOMEM ? -ENOMEM : RGUARD_EPROTO;
    }
    return (int)(16 + len);
}

int rguard__conf_decode(const uint8_t *p, size_t len, struct raft_configuration *conf)
{
    int rv = RGUARD_EPROTO;
    raft_configuration_init(conf);
    if (len < 4) {
        return rv;
    }
    uint32_t n = rguard__get32(p);
    const uint8_t *end = p + len;
    p += 4;
    if (n > MAX_SERVERS) {
        return rv;
    }
    for (uint32_t i = 0; i < n; i++) {
        rv = conf_decode_server(p, (size_t)(end - p), conf);
        if (rv < 0) {
            goto err;
        }
        p += rv;
    }
    if (p != end) {
        rv = RGUARD_EPROTO;
        goto err;
    }
    return 0;
err:
    raft_configuration_close(conf);
    raft_configuration_init(conf);
    return rv;
}

int rguard__conf_entry(const struct raft_configuration *conf, struct raft_buffer *buf)
{
    size_t used = 9; /* version, count */
    int rv = raft_configuration_encode(conf, buf);
    for (unsigned i = 0; i < conf->n; i++) {
        used += 10 + strlen(conf->servers[i].address); /* id, zero, role */
    }
    if (rv == 0 && used < buf->len) {
        memset((char *)buf->base + used, 0, buf->len - used);
    }
    return rv;
}

/* libraft's own encoding: version u8 = 1, count u64, {id u64, address with its zero, role u8}
 * each. */
int rguard__conf_of_entry(const struct raft_buffer *buf, struct raft_configuration *conf)
{
    const uint8_t *p = buf->base;
    const uint8_t *end = p + buf->len;
    raft_configuration_init(conf);
    if (buf->len < 9 || p[0] != 1 || rguard__get64(p + 1) > MAX_SERVERS) {
        return RGUARD_EPROTO;
    }
    uint64_t n = rguard__get64(p + 1);
    p += 9;
    for (uint64_t i = 0; i < n; i++) {
        const uint8_t *zero = end - p > 9 ? memchr(p + 8, 0, (size_t)(end - p) - 9) : NULL;
        int rv = zero == NULL
                     ? RAFT_MALFORMED
                     : raft_configuration_add(conf, rguard__get64(p), (const char *)p + 8, zero[1]);
        if (rv != 0) {
            raft_configuration_close(conf);
            raft_configuration_init(conf);
            return rv == RAFT_NOMEM ? -ENOMEM : RGUARD_EPROTO;
        }
        p = zero + 2;
    }
    return 0;
}
