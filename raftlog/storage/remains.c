/* SPDX-License-Identifier: Apache-2.0 */
/* What can be made of a damaged directory without libraft: who the members were, a log that begins
 * behind its snapshot, a shorter log, or an empty one. */
#include "raftlog/storage/damage.h"
#include "raftlog/storage/snapshot_file.h"

#include <raftguard/testing.h>

#include <stdlib.h>

struct rguard_wal_options rguard__log_options(const struct rguard_node *node)
{
    return (struct rguard_wal_options){.size = sizeof(struct rguard_wal_options),
                                       .node_id = node->opt.id,
                                       .segment_bytes = node->opt.wal_segment_bytes,
                                       .max_record_bytes = node->opt.max_entry_bytes,
                                       .backend = node->opt.wal_backend};
}

/* ---- whom to ask ----------------------------------------------------------------------------- */

static void members_in_log(rguard_wal *wal, struct raft_configuration *members)
{
    const uint64_t first = rguard_wal_first_index(wal);
    struct rguard_wal_record r;
    for (uint64_t i = rguard_wal_last_index(wal); first != 0 && i >= first && !members->n; i--) {
        if (rguard_wal_stat(wal, i, &r) != 0 || r.type != RAFT_CHANGE) {
            continue;
        }
        const struct raft_buffer buf = {malloc(r.len), r.len};
        if (buf.base != NULL && rguard_wal_read(wal, i, &r, buf.base, buf.len) == 0) {
            (void)rguard__conf_of_entry(&buf, members);
        }
        free(buf.base);
    }
}

/* The last one that was not empty stays. */
static void prefer(struct raft_configuration *members, struct raft_configuration *newer)
{
    if (newer->n > 0) {
        raft_configuration_close(members);
        *members = *newer;
        raft_configuration_init(newer);
    }
}

uint64_t rguard__last_members(const struct rguard_node *node, rguard_wal *wal,
                              struct raft_configuration *members)
{
    const struct rguard_wal_member anybody = {.cluster = 0};
    struct raft_configuration logged = {NULL, 0};
    struct rguard_snapshot_note found;
    struct rguard_notes notes;
    struct raft_snapshot *s;
    rguard__notes_load(node, &notes);
    *members = notes.members;
    if (rguard__snapshot_find(node->disk, &anybody, UINT64_MAX, &s, &found) == 0 && s != NULL) {
        prefer(members, &s->configuration);
        rguard__snapshot_free(s);
    }
    members_in_log(wal, &logged);
    prefer(members, &logged);
    return found.cluster;
}

bool rguard__has_somebody_to_ask(const struct rguard_node *node, rguard_wal *wal)
{
    struct raft_configuration members = {NULL, 0};
    if (node->opt.n_peers > 1 || node->opt.join != NULL) {
        return true;
    }
    if (wal != NULL) {
        (void)rguard__last_members(node, wal, &members);
    }
    bool others = members.n > 1;
    raft_configuration_close(&members);
    return others;
}

/* ---- doing without records ------------------------------------------------------------------- */

int rguard__cover(const struct rguard_node *node, rguard_wal *wal)
{
    struct rguard_snapshot_note note;
    struct rguard_wal_member own = {.size = sizeof own};
    struct raft_snapshot *s = NULL;
    struct listing l;
    rguard_wal_member_get(wal, &own);
    if (rguard__snapshots_list(node->disk, &l) != 0 || l.n == 0 ||
        l.files[0].index < rguard__wal_lack(wal).last ||
        rguard__snapshot_newest(node->disk, &own, &s, &note) != 0 || s == NULL) {
        return RGUARD_ECORRUPT;
    }
    int rv = RGUARD_TEST_OFF("cover") ? RGUARD_ECORRUPT : rguard_wal_cover(wal, s->index, s->term);
    rguard__snapshot_free(s);
    return rv;
}

static int give_up(const struct rguard_node *node, const struct rguard_wal_options *o,
                   const rguard_wal *ruin, uint64_t term, bool *all)
{
    const struct rguard_seams *seams = &node->seams;
    struct rguard_disk *disk;
    int rv = rguard__wal_clear_quarantine(ruin);
    if (rv != 0) {
        return rv;
    }
    if (!*all && seams->open_disk(seams->user, node->opt.dir, &disk) == 0 &&
        rguard__wal_give_up_tail(disk, o) == 0) {
        return 0;
    }
    *all = true;
    rv = seams->open_disk(seams->user, node->opt.dir, &disk);
    return rv != 0 ? rv : rguard__wal_start_over(disk, o, ruin, node->member.cluster, term);
}

int rguard__give_up(struct rguard_node *node, uint64_t term, bool *all)
{
    struct rguard_wal_options o = rguard__log_options(node);
    rguard_wal *ruin;
    o.seed = (node->nonce + node->net->random(node->channel)) | 1;
    (void)rguard_wal_close(node->wal);
    node->wal = NULL;
    int rv = node->seams.open_ruin(node->seams.user, node->opt.dir, &o, &ruin);
    if (rv == 0) {
        rv = give_up(node, &o, ruin, term, all);
        (void)rguard_wal_close(ruin);
    }
    return rv;
}
