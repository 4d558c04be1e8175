/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the leader among the given addresses and the members that they name. A wrong choice costs only an attempt,
 * since a node has a quorum confirm that it leads before it gives entries. */
#include "guard/support/escape.h"
#include "raftlog/storage/group.h"
#include "raftlog/tool/backup/backup.h"
#include "wal/disk/disk.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

/* The members have this many ms to answer, which a silent one uses up. That doubles after so many surveys without a
 * leader, since the network may be slow. */
#define FIRST_SURVEY_MS 250u
#define SURVEYS         4u
#define MOST_DOUBLINGS  3u

#define FOR_EACH_ANSWER(node, survey)                                                        \
    for (const struct st_node *node = (survey)->nodes; node < (survey)->nodes + (survey)->n; \
         node++)                                                                             \
        if (node->outcome == ST_ANSWERED)

/* Sets *@id to the cluster that the tool means. Another one counts only once that has gone, and only alone. */
static int choose_cluster(const struct bk_cluster *c, uint64_t *id, struct rguard_source *s)
{
    uint64_t other = 0;
    *id = 0;
    FOR_EACH_ANSWER(node, &c->survey)
    {
        const uint64_t own = node->reply.cluster;
        if (own != 0 && own == c->id) {
            *id = own;
            return 0;
        }
        other = *id != 0 && own != 0 && own != *id ? own : other;
        *id = *id != 0 ? *id : own;
    }
    return other == 0 ? 0
                      : rguard__source_fail(s, RGUARD_EREFUSED,
                                            "the addresses lead to the clusters %016" PRIx64
                                            " and %016" PRIx64
                                            "; see rguard-status, and back up a directory",
                                            *id, other);
}

static bool has_replied(const struct st_node *node)
{
    return node->id != 0;
}

static const char *advice_for(const struct st_node *node)
{
    /* A node that has replied has given its own reason. */
    if (has_replied(node)) {
        return "";
    }
    return node->outcome == ST_DOWN || node->outcome == ST_SILENT
               ? "; give the peer port of a member that runs, or back up a directory"
               : "; give the members' peer ports, and their --key-file or certificates";
}

/* Explains why no node has answered as the leader. */
static int fail_without_leader(const struct bk_cluster *c, struct rguard_source *s)
{
    const struct st_survey *survey = &c->survey;
    const struct st_node *worst = survey->nodes;
    /* Credentials that no node has ever taken are not worth a wait. */
    bool is_hopeless = c->id == 0;
    char address[RGUARD_MAX_ADDRESS], why[512];
    FOR_EACH_ANSWER(node, survey)
    {
        if (strcmp(node->reply.role, "host") == 0) {
            return rguard__source_fail(s, -EINVAL,
                                       "these are multi-Raft hosts; name a group with --group");
        }
        return rguard__source_fail(s, RGUARD_ENOTLEADER,
                                   "no leader answers, so nobody can confirm what is committed. "
                                   "Without a quorum, back up the directories");
    }
    for (const struct st_node *node = survey->nodes; node < survey->nodes + survey->n; node++) {
        worst = node->outcome > worst->outcome ? node : worst;
        is_hopeless &= node->outcome == ST_REFUSED && !has_replied(node);
    }
    rguard__escape(address, sizeof address, worst->address);
    rguard__escape(why, sizeof why, worst->why);
    return rguard__source_fail(s, is_hopeless ? -EINVAL : RGUARD_EREFUSED, "%s: %s%s", address, why,
                               advice_for(worst));
}

static void find_neighbour(const struct st_survey *survey, struct bk_leader *out)
{
    FOR_EACH_ANSWER(node, survey)
    {
        const char *dir = node->reply.dir;
        if (dir[0] == '/' && rguard__member_runs(dir, rguard__wal_shows_writer)) {
            snprintf(out->neighbour, sizeof out->neighbour, "%s", dir);
        }
    }
}

static int find(struct bk_cluster *c, struct bk_leader *out, struct rguard_source *s)
{
    const struct st_node *leader = NULL;
    if (!st_ask_all(c->options, FIRST_SURVEY_MS << MIN(c->misses / SURVEYS, MOST_DOUBLINGS),
                    &c->survey)) {
        return rguard__source_fail(s, c->id == 0 ? -EINVAL : RGUARD_EREFUSED,
                                   "no member was asked");
    }
    const int rv = choose_cluster(c, &out->cluster, s);
    if (rv != 0) {
        return rv;
    }
    FOR_EACH_ANSWER(node, &c->survey)
    {
        const bool leads =
            strcmp(node->reply.role, "leader") == 0 && node->reply.cluster == out->cluster;
        leader = leads && (leader == NULL || node->reply.term > leader->reply.term) ? node : leader;
    }
    if (leader == NULL) {
        return fail_without_leader(c, s);
    }
    strcpy(out->address, leader->address);
    out->id = leader->id;
    find_neighbour(&c->survey, out);
    return 0;
}

int bk_find_leader(struct bk_cluster *c, struct bk_leader *out, struct rguard_source *s)
{
    *out = (struct bk_leader){.id = 0};
    (void)pthread_mutex_lock(&c->mutex);
    const int rv = find(c, out, s);
    c->id = rv == 0 ? out->cluster : c->id;
    c->misses = rv == 0 ? 0 : c->misses + 1;
    (void)pthread_mutex_unlock(&c->mutex);
    return rv;
}
