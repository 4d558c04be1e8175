/* SPDX-License-Identifier: Apache-2.0 */
/* The engine of test_service_linear.py, for a service. Its state is the list of all writes, so that
 * one which was applied twice shows. It takes these lines, and replies:
 *
 *     set KEY VALUE MS    the write's position in the list; the key 9 always overruns a block
 *     new KEY VALUE MS    the same, as a command that needs version 1 of the engine
 *     get KEY 0 MS        the key's last value, or 0
 *     all 0 0 MS          all values
 *     bug                 the next write overruns a block, on this node and once
 *     info                the leader's id, and the restarts in place
 *     lead ID             the leader hands over to that member */
#include "front_end.h"

#include <errno.h>
#include <raftguard/service.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static struct write
{
    long key, value;
} list[1 << 18];
static size_t length;
static uint64_t sum;
static atomic_bool has_bug;

static int append(const void *bytes, size_t len)
{
    for (size_t at = 0; at < len && length < sizeof list / sizeof *list; at += sizeof *list) {
        memcpy(&list[length], (const char *)bytes + at, sizeof *list);
        sum = sum * 31 + (uint64_t)list[length++].value;
    }
    return 0;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    append(cmd, len);
    char *volatile block = malloc(len);
    if (block != NULL && (atomic_exchange(&has_bug, false) || list[length - 1].key == 9)) {
        ((volatile char *)block)[len] = 1;
    }
    free(block);
    *result = &length;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = length * sizeof *list;
    *data = malloc(*len + 1);
    return *data != NULL ? memcpy(*data, list, *len), 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    length = sum = 0;
    return append(data, len);
}

static uint64_t digest(void *user)
{
    (void)user;
    return sum;
}

static void copy_position(void *reply, void *result)
{
    fprintf(reply, " %zu", *(size_t *)result);
}

static int get(void *reply, const void *key, size_t len)
{
    size_t i = length;
    while (i > 0 && memcmp(&list[i - 1].key, key, len) != 0) {
        i--;
    }
    fprintf(reply, " %ld", i > 0 ? list[i - 1].value : 0);
    return 0;
}

static int get_all(void *reply, const void *query, size_t len)
{
    (void)query, (void)len;
    for (size_t i = 0; i < length; i++) {
        fprintf(reply, " %ld", list[i].value);
    }
    return 0;
}

static int describe(void *reply, rguard_replica *rep)
{
    struct rguard_replica_info info = {.size = sizeof info};
    const int rv = rguard_replica_info(rep, &info);
    fprintf(reply, " %u %u", (unsigned)info.leader_id, (unsigned)info.restarts);
    return rv;
}

static int lead(void *id, rguard_replica *rep)
{
    const struct rguard_change change = {sizeof change, RGUARD_CHANGE_LEAD, (uint64_t)*(long *)id,
                                         0, NULL};
    return rguard_members_change(rep, &change, NULL, NULL, NULL, 0);
}

static int execute(rguard_service *svc, const char *line, FILE *reply)
{
    struct write w = {0, 0};
    unsigned ms = 0;
    (void)sscanf(line, "%*s %ld %ld %u", &w.key, &w.value, &ms);
    switch (line[0]) {
        case 's':
            return rguard_submit(svc, &w, sizeof w, ms, copy_position, reply);
        case 'n':
            return rguard_submit_versioned(svc, 1, &w, sizeof w, ms, copy_position, reply);
        case 'g':
            return rguard_query(svc, &w.key, sizeof w.key, ms, get, reply);
        case 'a':
            return rguard_query(svc, NULL, 0, ms, get_all, reply);
        case 'b':
            has_bug = true;
            return 0;
        case 'l':
            return rguard_service_call(svc, lead, &w.key);
        default:
            return rguard_service_call(svc, describe, reply);
    }
}

static void configure(struct rguard_replica_options *o)
{
    static const struct rguard_engine engine = {.size = sizeof engine,
                                                .apply = apply,
                                                .snapshot = snapshot,
                                                .restore = restore,
                                                .digest = digest,
                                                .version = 1};
    o->engine = &engine;
    o->election_ms = 200;
    o->heartbeat_ms = 20;
    o->snapshot_threshold = 60;
    o->snapshot_trailing = 20;
    o->log = rguard_log_stderr;
}

const struct node_engine node_engine = {.configure = configure, .execute = execute};
