/* SPDX-License-Identifier: Apache-2.0 */
/* A node returns on an old copy of its disk, or of one of its volumes. It may then help to elect a leader that
 * lacks committed entries, which no rule can prevent. These properties hold all the same, and in every other run:
 *
 *     no node truncates an entry that it has known to be committed for longer than its disk may lag
 *     no node halts for a lost commit, unless some disk was put back or has lied
 *     a start leaves a database alone that is ahead of its log
 *
 * Invariant: what a node must know follows from libraft's commit index, and never from its own commit mark. */
#include "tests/sim/sim_guarded_internal.h"

#include "wal/repair/member.h"

#include <string.h>
#include <sys/param.h>

/* ---- the steps ------------------------------------------------------------------------------- */

static void take_copy(struct node *n)
{
    struct old_copy *c = &n->old_copy;
    /* Without a cluster id, the copy would be an empty directory, which is another fault. */
    if (!node_up(n) || n->raft == NULL || node_is_repairing(n) ||
        replica_of(n)->node.member.cluster == 0) {
        return;
    }
    oracle_promise(n);
    sim_disk_free(c->disk);
    c->disk = sim_disk_clone(n->disk, sim_fork(n->w->schedule->seed, 35000 + n->id));
    sim_disk_crash(c->disk, SIM_CRASH_ALL);
    sim_disk_capacity(c->disk, 0);
    c->promise = n->promise;
    c->recorded_then = c->recorded;
    c->extent = n->victim.extent;
    c->linked_inode = n->victim.linked_inode;
    c->was_alone = rguard__conf_lone(&n->raft->configuration, n->id);
}

static bool is_on(enum volume volume, const char *name)
{
    return (strncmp(name, TABLES_FOLDER "/", sizeof TABLES_FOLDER) == 0) ==
           (volume == DATABASE_VOLUME);
}

static void put_volume_back(struct sim_disk *to, const struct sim_disk *from, enum volume volume)
{
    const char *name;
    for (size_t i = 0; (name = sim_file_name(to, i)) != NULL;) {
        if (is_on(volume, name)) {
            sim_file_remove(to, name);
        } else {
            i++;
        }
    }
    for (size_t i = 0; (name = sim_file_name(from, i)) != NULL; i++) {
        size_t size;
        const uint8_t *bytes = sim_file(from, name, &size);
        if (is_on(volume, name)) {
            sim_file_put(to, name, bytes, size);
        }
    }
}

static void put_back(struct node *n, enum volume volume, vtime after)
{
    struct world *w = n->w;
    struct old_copy *c = &n->old_copy;
    /* Such a node has another directory than the one that was copied, or none. */
    if (c->disk == NULL || n->emptied || n->state == NODE_BROKEN) {
        return;
    }
    node_crash(n, DEATH_END, SIM_CRASH_ALL, 0);
    sim_disk_crash(n->disk, SIM_CRASH_ALL);
    if (volume == BOTH_VOLUMES) {
        n->disk = c->disk; /* The other disk is leaked with the mounts of its dead processes. */
        n->victim.linked_inode = c->linked_inode;
        sim_disk_capacity(n->disk, n->lasting.disk);
    } else {
        put_volume_back(n->disk, c->disk, volume);
        sim_disk_free(c->disk);
    }
    c->disk = NULL;
    n->remedies.database = DATABASE_IS_UNJUDGED;
    /* The copy has the damage of its time, and no evidence of it. */
    n->victim.extent = MAX((unsigned)n->victim.extent, c->extent);
    /* An older log does not know either that the present database was given up for its damage. */
    if (volume == LOG_VOLUME && n->victim.is_chosen && n->victim.extent == DAMAGE_IS_GONE) {
        n->victim.extent = DAMAGE_IS_IN_STATE;
    }
    if (volume != DATABASE_VOLUME) {
        w->has_old_copy = c->is_back = true;
        n->had = MAX(n->had, n->promise.last);
        n->promise = c->promise;
        n->crash.magic = 0;
        c->recorded = c->seen = c->recorded_then;
        c->has_older_log = volume == LOG_VOLUME;
        /* Such a node elects itself and commits within its start, before its log could be judged. */
        if (c->was_alone) {
            (void)old_copy_forks(w);
        }
    }
    world_at(w, w->now + after, EV_BOOT, n);
}

bool old_copy_step(struct node *n, const struct step *s)
{
    if (s->kind == STEP_COPY) {
        take_copy(n);
    } else if (s->kind == STEP_PUT_BACK) {
        n->remedies.snapshot[0] = '\0'; /* The step may take that file away. */
        put_back(n, (enum volume)s->arg[1], s->arg[2] * MS);
    }
    return s->kind == STEP_COPY || s->kind == STEP_PUT_BACK;
}

/* ---- the oracle ------------------------------------------------------------------------------ */

bool old_copy_forks(struct world *w)
{
    w->has_forked = w->has_forked || (w->has_old_copy && excused(w, EXCUSE_OLD_COPY));
    return w->has_forked;
}

/* Fails the run, although its history may have forked. */
static void fail(struct node *n, const char *what, uint64_t index)
{
    n->w->has_forked = false;
    world_fail(n->w, RUN_SAFETY, "node %u %s %llu", (unsigned)n->id, what,
               (unsigned long long)index);
}

WRAP(int, rguard_wal_truncate_suffix, rguard_wal *wal, uint64_t from)
{
    struct node *n = guarded_running();
    const struct known_entry known = n->old_copy.recorded;
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(wal);
    if (from <= known.index && rguard__wal_term(wal, known.index) == known.term) {
        fail(n, "truncates the committed entry", known.index);
    } else if (from <= mark.index && rguard__wal_term(wal, mark.index) == mark.term) {
        fail(n, "truncates the entry of its commit mark,", mark.index);
    }
    return __real_rguard_wal_truncate_suffix(wal, from);
}

static void note_commits(struct node *n)
{
    struct old_copy *c = &n->old_copy;
    const uint64_t index = MIN(n->raft->commit_index, n->raft->last_stored);
    const uint64_t term = rguard__log_term(n->raft, index);
    if (n->run_time - c->seen_at <= MARK_LAG) {
        return;
    }
    c->recorded = c->seen;
    c->seen_at = n->run_time;
    /* A founder may abandon its first entry. */
    if (index > c->seen.index && term > 1) {
        c->seen = (struct known_entry){index, term};
    }
}

static void judge_halt(struct node *n)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(guarded_log(n));
    if (mark.contradicted_in != 0 && !old_copy_forks(n->w)) {
        fail(n, "halts although no disk was put back, at entry", mark.index);
    } else if (mark.contradicted_in != 0 && guarded_may_ack(n)) {
        fail(n, "goes on although a leader has contradicted its entry", mark.index);
    }
}

static void judge_database(struct node *n)
{
    const struct rguard_durable *d = &replica_of(n)->apply.durable;
    const bool is_ahead =
        d->found.origin == d->origin && d->found.index > rguard_wal_last_index(guarded_log(n));
    if (n->old_copy.has_older_log && is_ahead && n->engine->state.mark.index != d->found.index) {
        fail(n, "erases its database, although its log lacks entry", d->found.index);
    }
    n->old_copy.has_older_log = false;
}

void old_copy_observe(struct node *n)
{
    /* Its log may be closed, or be replaced. */
    if (node_is_repairing(n) || guarded_log(n) == NULL) {
        return;
    }
    note_commits(n);
    judge_halt(n);
    judge_database(n);
}
