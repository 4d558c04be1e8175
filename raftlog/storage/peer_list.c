/* SPDX-License-Identifier: Apache-2.0 */
/* The members that an operator names for a directory whose node is not running.
 *
 *     list = id "=" address { "," id "=" address }
 *
 * No name is looked up: the machines may not exist yet. */
#include "raftlog/storage/storage.h"
#include "raftlog/util/address.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* 0: it has none. */
static uint64_t id_of(const char *item)
{
    char *end;
    errno = 0;
    uint64_t id = strtoull(item, &end, 10);
    return item[0] >= '0' && item[0] <= '9' && *end == '=' && errno == 0 ? id : 0;
}

static bool is_address(const char *text)
{
    struct rguard_endpoints e;
    return rguard__address_parse(text, &e) == 0 && !rguard__is_wildcard(&e);
}

size_t rguard__peers_parse(char *list, struct rguard_peer peers[RGUARD_MAX_MEMBERS])
{
    size_t n = 0;
    for (char *item; (item = strsep(&list, ",")) != NULL; n++) {
        uint64_t id = id_of(item);
        if (id == 0 || n == RGUARD_MAX_MEMBERS) {
            return 0;
        }
        char *address = strchr(item, '=') + 1;
        if (strncmp(address, "localhost:", 10) == 0) {
            memcpy(address, "127.0.0.1:", 10); /* as rguard-kv spells it */
        }
        peers[n] = (struct rguard_peer){id, address};
    }
    return n;
}

static int by_id(const void *a, const void *b)
{
    const struct raft_server *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

int rguard__conf_of_peers(const struct rguard_peer *peers, size_t n, uint64_t own,
                          struct raft_configuration *conf, char *errmsg, size_t cap)
{
    raft_configuration_init(conf);
    if (n > RGUARD_MAX_MEMBERS) {
        return rguard__fail(errmsg, cap, -EINVAL, "more than %d peers", RGUARD_MAX_MEMBERS);
    }
    for (size_t i = 0; i < n; i++) {
        const raft_id id = peers[i].id;
        if (id == 0 || peers[i].address == NULL || !is_address(peers[i].address)) {
            return rguard__fail(errmsg, cap, -EINVAL, "peer %llu: not ID=HOST:PORT", id);
        }
        int rv = raft_configuration_add(conf, id, peers[i].address, RAFT_VOTER);
        if (rv != 0) {
            return rguard__fail(errmsg, cap, rv == RAFT_NOMEM ? -ENOMEM : -EINVAL, "peer %llu: %s",
                                id, raft_strerror(rv));
        }
    }
    if (rguard__conf_address(conf, own) == NULL) {
        return rguard__fail(errmsg, cap, -EINVAL, "own id %llu is not among the peers",
                            (unsigned long long)own);
    }
    qsort(conf->servers, conf->n, sizeof *conf->servers, by_id);
    return 0;
}
