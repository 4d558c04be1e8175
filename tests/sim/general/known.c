/* SPDX-License-Identifier: Apache-2.0 */
/* This file names the failures that are known, and not mended yet. It only labels a run that an oracle
 * has failed, so it may look into the replicas. No such run is green.
 *
 * Each row has a schedule of its name in ../known/, which test_sim requires to fail in that way. To mend
 * one, move its schedule to ../schedules/, and delete its row and its function. */
#include "tests/sim/sim_guarded_internal.h"

#include <string.h>

/* This describes a failure: the node that its message begins with, or NULL, and the leader, or NULL. */
struct failure
{
    struct world *w;
    struct node *n, *leader;
};

static bool snapshot_waits_for_commit(const struct failure *f)
{
    bool waits = false;
    FOR_EACH_NODE (n, f->w) {
        waits = waits || (f->leader != NULL && n->raft != NULL && n->lasting.disk != 0 &&
                          n->raft->last_applied > f->leader->raft->commit_index);
    }
    return waits && strstr(f->w->why, "of recovery") != NULL;
}

static bool log_leaves_no_room(const struct failure *f)
{
    return strstr(f->w->why, "of recovery") != NULL && f->n != NULL && f->n->lasting.disk != 0 &&
           sim_disk_room(f->n->disk) < cost_state_bytes(f->w->cold_bytes) + SIM_SEGMENT_BYTES;
}

static bool first_slow_entries_block(const struct failure *f)
{
    return strstr(f->w->why, "is deaf") != NULL && f->n != NULL && f->n != f->leader &&
           f->n->lasting.lag != 0;
}

/* The last row has no name, and only ends the table. */
static const struct
{
    const char *name, *what;
    bool (*is)(const struct failure *f);
} rows[] = {{"snapshot_waits_for_commit",
             "a nearly full member keeps its last space for a snapshot, which the leader could "
             "confirm only if that member stored one more entry",
             snapshot_waits_for_commit},
            {"log_leaves_no_room",
             "while a member's snapshots fail, its log takes the space that its own or the "
             "leader's would need",
             log_leaves_no_room},
            {"first_slow_entries_block",
             "a follower whose engine has just become slow applies the entries of several appends "
             "without a poll",
             first_slow_entries_block},
            {NULL, NULL, NULL}};
#define ROWS (sizeof rows / sizeof rows[0] - 1)
_Static_assert(ROWS <= MOST_KNOWN, "the summary counts the seeds of each row");

unsigned known_failure(struct world *w)
{
    unsigned id = 0;
    (void)sscanf(w->why, "node %u", &id);
    const struct failure f = {w, world_node(w, id), world_leader(w)};
    for (unsigned i = 0; rows[i].name != NULL; i++) {
        if (rows[i].is(&f)) {
            return i + 1;
        }
    }
    return 0;
}

const char *known_name(unsigned number)
{
    return number >= 1 && number < ROWS + 1 ? rows[number - 1].name : NULL;
}

void known_list(FILE *to)
{
    for (size_t i = 0; rows[i].name != NULL; i++) {
        fprintf(to, "%-28s%s\n", rows[i].name, rows[i].what);
    }
}
