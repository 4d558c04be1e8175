/* SPDX-License-Identifier: Apache-2.0 */
/* All addresses have changed while the cluster was down, and each directory has a list of the new
 * ones (storage/readdress.c).
 *
 *     the list is in force    it goes before every configuration: in the log, a snapshot or a card
 *     a leader                puts all of it into one entry, so two members may swap their addresses
 *     the others              ask around until a card shows that this is done, and then go by that card
 *     the file goes           when the own log has come as far
 *
 * So a member that returns late does not bring its list back over later moves.
 *
 * Invariant: the list says where members are, never who they are. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

int rguard__moves_load(struct rguard_peers *ps, char *errmsg, size_t cap)
{
    void *bytes;
    size_t len;
    int rv =
        rguard__disk_read_file(ps->node->disk, RGUARD_MOVES_FILE, RGUARD_MOVES_BYTES, &bytes, &len);
    if (rv == 0) {
        rv = rguard__conf_decode(bytes, len, &ps->moves.list);
        free(bytes);
    }
    if (rv == 0 || rv == -ENOENT) {
        return 0;
    }
    return rguard__fail(errmsg, cap, rv,
                        "%s/" RGUARD_MOVES_FILE ": %s; run rguard-recover --addresses again",
                        ps->node->opt.dir, rguard_strerror(rv));
}

bool rguard__is_moving(const struct rguard_peers *ps)
{
    return ps->moves.list.n > 0 && ps->moves.done_by == 0;
}

const char *rguard__moved(const struct rguard_peers *ps, uint64_t id, const char *address)
{
    const char *listed = rguard__is_moving(ps) ? rguard__conf_address(&ps->moves.list, id) : NULL;
    return listed != NULL ? listed : address;
}

bool rguard__moves_due(const struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    for (unsigned i = 0; i < members->n && rguard__is_moving(ps); i++) {
        const struct raft_server *s = &members->servers[i];
        if (strcmp(rguard__moved(ps, s->id, s->address), s->address) != 0) {
            return true;
        }
    }
    return false;
}

void rguard__moves_hear(struct rguard_peers *ps, const struct rguard_card *card)
{
    const char *own = rguard__conf_address(&card->members, ps->node->opt.id);
    bool knows = card->final || (own != NULL && strcmp(own, ps->node->opt.address) == 0);
    if (rguard__is_moving(ps) && !card->moving && knows && !RGUARD_TEST_OFF("moves_hear")) {
        ps->moves.done_by = card->last_index;
    }
}

static bool is_in_the_log(const struct rguard_peers *ps)
{
    const uint64_t index = ps->moves.done_by;
    if (rguard__leads(ps->raft)) {
        return rguard__members_committed(ps->libraft) && !rguard__moves_due(ps);
    }
    return index != 0 && rguard__applied(ps->raft) >= index && rguard__stored(ps->raft) >= index;
}

void rguard__moves_tick(struct rguard_peers *ps)
{
    struct rguard_disk *d = ps->node->disk;
    if (ps->moves.list.n == 0 || ps->node->closing || !is_in_the_log(ps)) {
        return;
    }
    int rv = d->ops->unlink(d, RGUARD_MOVES_FILE);
    if (rv == 0) {
        rv = d->ops->sync_dir(d);
    }
    rguard__say(ps->node, rv == 0 ? RGUARD_LOG_INFO : RGUARD_LOG_WARN,
                "the log has the addresses again; removing their list: %s", rguard_strerror(rv));
    raft_configuration_close(&ps->moves.list);
    raft_configuration_init(&ps->moves.list);
}
