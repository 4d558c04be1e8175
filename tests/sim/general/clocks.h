/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_CLOCKS_H
#define RGUARD_SIM_CLOCKS_H

/* The nodes' wall clocks drift, step and disagree. With the setting `timed`, the engine has a time (clocks.c). */

struct model_entry;
struct node;
struct op;
struct step;
struct world;

/* These are the clocks of one machine. */
struct clocks
{
    /* Steps have set its wall clock ahead by so many ms: now, at least, and at most. */
    int64_t step_ms, least_ms, most_ms;
    /* In the boot @measured_in of this node, its probe of each peer last found this offset, at this time. */
    struct
    {
        uint32_t measured_in;
        vtime at;
        int64_t offset_ms;
    } probes[MAX_NODES + 1];
    /* In the boot @served_in, it has first applied a stamp of the progress phase at this time. */
    uint32_t served_in;
    vtime served_at;
    /* In this boot it has last had the cluster's time. */
    uint32_t had_time_in;
    /* As the leader of this term it has had to begin that time, perhaps without the clock of some voter. */
    uint64_t began_in;
    bool began_in_doubt;
    /* It has last begun to lead in this term, at this time. */
    uint64_t led_in;
    vtime led_at;
};

/* This is what the oracle knows of the cluster's time. */
struct cluster_time
{
    /* Leaders have made these stamps, each at the true time @at. */
    struct stamp
    {
        uint64_t term, index;
        int64_t ms;
        vtime at;
    } *stamps;
    size_t n_stamps, stamps_capacity;
    /* The cluster's time has had a reason to be ahead of the true one by each of these ms. */
    int64_t *skews;
    size_t n_skews, skews_capacity;
    vtime stepped_at; /* A wall clock was last set at this time. */
};

/* These two implement rguard_channel_ops.steady_ms and .clock for @n. */
int64_t clocks_steady_ms(const struct node *n);
bool clocks_probe(struct node *n, uint64_t id, int64_t *ms);
/* Runs a `wall` step. Returns false for any other step. */
bool clocks_step(struct world *w, const struct step *s);
/* Judges the clock of a leader. Call it after each event of @n. */
void clocks_observe(struct node *n);
/* Notes when the committed entry @x with this @index was stamped, if it was. */
void clocks_committed(struct world *w, struct model_entry *x, uint64_t index);
/* Judges the time that the engine of @n is given with the entry @index. */
void clocks_applying(struct node *n, uint64_t index);
/* Judges the time of the state that has answered the read @op. */
void clocks_judge_read(const struct op *op);

#endif
