/* SPDX-License-Identifier: Apache-2.0 */
/* This file names the failures that are known, and not mended yet. It only labels a run that an oracle
 * has failed, so it may look into the replicas. No such run is green.
 *
 * Each row has a schedule of its name in ../known/, which test_sim requires to fail in that way. To mend
 * one, move its schedule to ../schedules/, and delete its row and its function. */
#include "tests/sim/sim_guarded_internal.h"

#include <string.h>

#include "raftlog/libraft/libraft.h"

/* This describes a failure: the node that its message begins with, or NULL, and the leader, or NULL. */
struct failure
{
    struct world *w;
    struct node *n, *leader;
};

static bool says(const struct failure *f, const char *words)
{
    return strstr(f->w->why, words) != NULL;
}

/* Returns the replica of @n if it has started, and otherwise NULL. */
static const rguard_replica *running(const struct node *n)
{
    return n != NULL && node_up(n) && n->raft != NULL ? replica_of(n) : NULL;
}

/* Tells whether the recovery has not ended. */
static bool stalls(const struct failure *f)
{
    return says(f, "of recovery") || says(f, "task is not done");
}

/* Tells whether something has taken longer than its bound in a trial. */
static bool is_late(const struct failure *f)
{
    return says(f, "its caller within") || says(f, "catch up within");
}

/* ---- a member without a usable state --------------------------------------------------------- */

static bool nobody_confirms_fill(const struct failure *f)
{
    bool has = false;
    FOR_EACH_NODE (n, f->w) {
        has = has || (running(n) != NULL && rguard__awaits_state(running(n)) &&
                      running(f->leader) != NULL && running(f->leader)->schedule.tried_at != 0);
    }
    return stalls(f) && has;
}

/* ---- handovers and snapshots ----------------------------------------------------------------- */

static bool slow_leader_stays(const struct failure *f)
{
    return (is_late(f) || stalls(f)) && f->leader != NULL && f->leader->lasting.lag != 0 &&
           f->w->schedule->setup.no_notice;
}

static bool cut_off_from_leader(const struct failure *f)
{
    return (is_late(f) || stalls(f)) && f->n != NULL && f->leader != NULL &&
           lasting_are_severed(f->n, f->leader);
}

/* ---- engines on disk ------------------------------------------------------------------------- */

static const struct
{
    const char *name, *what;
    bool (*is)(const struct failure *f);
} rows[] = {
#define ROW(name, what) {#name, what, name}
    ROW(nobody_confirms_fill,
        "the only member with a state has no confirmed snapshot that the other's log continues"),
    ROW(slow_leader_stays, "without handover messages, a leader that is too slow keeps the lead"),
    ROW(cut_off_from_leader,
        "a cut link is noticed late, or no handover gets around it, as without messages"),
#undef ROW
};
#define ROWS (sizeof rows / sizeof rows[0])
_Static_assert(ROWS <= MOST_KNOWN, "the summary counts the seeds of each row");

unsigned known_failure(struct world *w)
{
    unsigned id = 0;
    (void)sscanf(w->why, "node %u", &id);
    const struct failure f = {w, world_node(w, id), world_leader(w)};
    for (unsigned i = 0; i < ROWS; i++) {
        if (rows[i].is(&f)) {
            return i + 1;
        }
    }
    return 0;
}

const char *known_name(unsigned number)
{
    return number >= 1 && number <= ROWS ? rows[number - 1].name : NULL;
}

void known_list(FILE *to)
{
    for (size_t i = 0; i < ROWS; i++) {
        fprintf(to, "%-28s%s\n", rows[i].name, rows[i].what);
    }
}
