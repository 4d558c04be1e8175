/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_OLD_COPY_H
#define RGUARD_SIM_OLD_COPY_H

/* A node's disk is copied, and put back later. old_copy.c has these steps and their oracle. */

struct node;
struct step;
struct world;

/* An engine on disk has a volume of its own, so each can be put back alone. */
enum volume { BOTH_VOLUMES, LOG_VOLUME, DATABASE_VOLUME, VOLUMES };

/* An entry that a node has stored, and knows to be committed. */
struct known_entry
{
    uint64_t index, term;
};

struct old_copy
{
    /* This is the copy, or NULL, with the node's promise and knowledge at that time. */
    struct sim_disk *disk;
    struct promise promise;
    struct known_entry recorded_then;
    /* The node has known of @recorded for so long that its disk must have it, and of @seen since this run_time. */
    struct known_entry recorded, seen;
    uint64_t seen_at;
    /* Only the log's volume was put back, and the node has not started since. */
    bool has_older_log;
    bool was_alone;        /* The node was the only voter when the copy was taken. */
    uint64_t linked_inode; /* This table had rotted by then, or it is 0. */
    bool is_back;          /* The node has returned on a copy of its log. */
    unsigned extent; /* This was the extent of the damage to its state, when the copy was taken. */
};

/* Runs a `copy` or `put_back` step. Returns false for any other step. */
bool old_copy_step(struct node *n, const struct step *s);
/* Checks the node after each of its events, also once the history has forked. */
void old_copy_observe(struct node *n);
/* Returns true if an old copy explains that a leader lacks a committed entry, or is the second of its term. The
 * history has then forked. The model knows only one, so from then on only this oracle judges. */
bool old_copy_forks(struct world *w);

#endif
