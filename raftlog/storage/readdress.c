/* SPDX-License-Identifier: Apache-2.0 */
/* New addresses for a directory whose node is not running. They go into a file of their own, and
 * the log is left to a leader (protocol/moves.c): members have logs of different lengths, so entries
 * that each wrote for itself would contradict each other. */
#include "raftlog/storage/storage.h"

#include <raftguard/backup.h>

#include <errno.h>

static int store(const char *dir, const struct raft_configuration *list)
{
    uint8_t bytes[RGUARD_MOVES_BYTES];
    const struct iovec all = {bytes, (size_t)(rguard__conf_encode(bytes, list) - bytes)};
    struct rguard_disk *disk;
    int rv = rguard__disk_open(dir, "sync", &disk);
    if (rv == 0) {
        rv = rguard__disk_write_file(disk, RGUARD_MOVES_FILE, &all, 1);
        disk->ops->destroy(disk);
    }
    return rv;
}

static int check(const struct rguard_survivor *s, const struct raft_configuration *list,
                 char *errmsg, size_t cap)
{
    if (s->member.cluster == 0 || s->forgetful) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            s->forgetful ? "term and vote are lost" : "its cluster has no id yet");
    }
    for (unsigned i = 0; i < s->conf.n; i++) {
        if (rguard__conf_find(list, s->conf.servers[i].id) == NULL) {
            return rguard__fail(errmsg, cap, -EINVAL, "member %llu, at %s, is not in the list",
                                s->conf.servers[i].id, s->conf.servers[i].address);
        }
    }
    return 0;
}

/* The log is opened for its lock, and only to be read: a clean close would hide a crash. */
static int store_locked(const char *dir, const struct raft_configuration *list)
{
    const struct rguard_wal_options options = {.size = sizeof options, .backend = "sync"};
    rguard_wal *wal;
    int rv = rguard__real_ruin(NULL, dir, &options, &wal);
    if (rv != 0) {
        return rv;
    }
    rv = store(dir, list);
    int closed = rguard_wal_close(wal);
    return rv != 0 ? rv : closed;
}

int rguard_readdress(const char *dir, const struct rguard_peer *peers, size_t n_peers, char *errmsg,
                     size_t errmsg_cap)
{
    struct rguard_survivor s;
    struct raft_configuration list;
    int rv = rguard__survivor_open(&s, dir, true, errmsg, errmsg != NULL ? errmsg_cap : 0);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__conf_of_peers(peers, n_peers, s.report.node_id, &list, errmsg, errmsg_cap);
    if (rv == 0) {
        rv = check(&s, &list, errmsg, errmsg_cap);
    }
    (void)rguard__survivor_close(&s);
    if (rv == 0 && (rv = store_locked(dir, &list)) != 0) {
        rguard__fail(errmsg, errmsg_cap, rv, "%s", rguard_strerror(rv));
    }
    raft_configuration_close(&list);
    return rv;
}
