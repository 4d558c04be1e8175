/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_GENERAL_H
#define RGUARD_SIM_GENERAL_H

/* A run with a setup (setup.h) is that of a program as it ships. It has more kinds of fault than a run
 * of the arena engine, and ends with a progress phase under load.
 *
 *     generator.c   draws the setup and the schedule
 *     options.c     gives a node the options of the setup
 *     costs.c       derives the callers' rate, and the bounds of the progress phase
 *     damage.c      damages an engine's state, and judges a state that is wrong
 *     operator.c    mistypes, corrects, restarts and replaces, as the manual says
 *     found.c       gives the command that founds the cluster, and judges who obeys it
 *     lasting.c     has the faults that stay for good, and says who must serve despite them
 *     clocks.c      has the wall clocks, and judges the cluster's time
 *     limits.c      says which stated limits explain a missed bound
 *     progress.c    runs the progress phase
 *
 * sim.h includes this file. */

struct engine;
struct node;
struct op;
struct schedule;
struct step;
struct world;

#define FOR_EACH_NODE(x, w) for (struct node *x = (w)->nodes; x < (w)->nodes + (w)->n; x++)

/* ---- generator.c ----------------------------------------------------------------------------- */

/* Draws a schedule from @seed. If @nodes is 0, the seed also decides the number of voters. */
void schedule_general(struct schedule *s, uint64_t seed, unsigned nodes, bool faults);

/* ---- options.c ------------------------------------------------------------------------------- */

/* Tells whether @s has three or five voters with the options of rguard_main(). */
bool options_are_default(const struct schedule *s);
/* Changes the options @o of the node @n to what its setup says. */
void options_of_setup(struct node *n, struct rguard_replica_options *o);

/* ---- costs.c --------------------------------------------------------------------------------- */

/* Returns what a call that takes @time on an average member takes on @n. */
vtime cost_on(const struct node *n, vtime time);
/* Returns for how large a budget of log a small disk has room. */
uint64_t cost_small_budget(const struct schedule *s);
/* Returns the mean time between two writes at which the cluster of @s can carry the load. */
vtime cost_gap(const struct schedule *s);
/* Returns how long an entry takes on the slowest member that has no fault. */
vtime cost_longest_entry(const struct schedule *s);
/* Returns how long a blocking save takes on the slowest member, or 0 if saves do not block. */
vtime cost_blocking_save(const struct schedule *s);
/* Returns how many bytes the state has if each cold key has @cold_bytes. */
uint64_t cost_state_bytes(uint64_t cold_bytes);
/* Returns how many bytes the next write adds to the log, on average. */
uint64_t cost_entry_bytes(const struct schedule *s);
/* Returns within what time a cluster without faults answers a caller. */
vtime bound_answer(const struct schedule *s);
/* Returns by how much a slow member that completes the majority may delay an answer. */
vtime bound_lag(const struct world *w);
/* Returns by how much the writes that fill the state may delay a call that was made at the time @since. */
vtime bound_first_writes(const struct world *w, vtime since);
/* Returns within what time a member catches up that needs a snapshot, and then @entries entries. */
vtime bound_catch_up(const struct schedule *s, uint64_t entries);
/* Returns within what time a cluster has recovered from a trial, or @after_faults from those of its schedule. */
vtime bound_recovery(const struct world *w, bool after_faults);
/* Returns within what time the scrub of @n has read all that its disk has now. */
vtime bound_scrub(const struct node *n);

/* ---- damage.c -------------------------------------------------------------------------------- */

#define MOST_SPOILED 64u

enum wrong_call { WRONG_LOAD, WRONG_SAVE, WRONG_CALLS };
enum finding { FINDING_IN_APPLY, FINDING_IN_QUERY, FINDING_BY_SWEEP };
/* An engine's own checksums can show damage to each of these. */
enum met_by { MET_BY_ACCESS, MET_BY_SAVE, MET_BY_COMPACTION };

/* This is the damage that steps have done to the state of one node. */
struct victim
{
    bool is_chosen;              /* A step has damaged this node's state, or is about to. */
    unsigned strikes;            /* So many faults have hit that state. */
    unsigned wrong_saves;        /* So many of those were wrong saves. */
    unsigned wrong[WRONG_CALLS]; /* So many more of the node's loads and saves are wrong. */
    uint64_t chance;             /* This decides which value such a call gets wrong. */
    uint64_t linked_inode;       /* This table has rotted while a snapshot linked it, or 0. */
    bool is_hashed_anew;    /* That snapshot was given up, or a later one has copied the rot. */
    bool has_loaded_damage; /* Its engine has been given a snapshot of a damaged member. */

    /* The damage is in the node's state alone, or may be in one of its snapshots too. It is gone once the
     * node has ended its process for it, and has no such snapshot. */
    enum { DAMAGE_IS_GONE, DAMAGE_IS_IN_STATE, DAMAGE_MAY_BE_IN_SNAPSHOT } extent;
};

struct damage_to_state
{
    unsigned victims; /* So many nodes have been chosen to be damaged. */
    /* The value that the write @op has given to @key was damaged on the node @on, and may have spread. */
    struct spoiled
    {
        unsigned key;
        uint64_t op;
        const struct node *on;
    } spoiled[MOST_SPOILED];
    unsigned n_spoiled;
    unsigned strikes;       /* So many faults have hit the states of all victims. */
    bool has_spread;        /* Another node has had a wrong state that counts. */
    bool has_tied;          /* A wrong state has left no digest with a majority. */
    bool is_saved;          /* An engine that verifies no file has saved a damaged one. */
    uint32_t fatal_queries; /* A query of each of these keys has had a memory bug. */
    unsigned met;           /* An engine has met damage in each of these ways (enum met_by). */
};

/* Runs a `flip_value`, `rot_table`, `wrong`, `finding` or `exdev` step. Returns false for any other. */
bool damage_step(struct node *n, const struct step *s);
/* Returns the key whose value the present load or save of @n gets wrong, or -1. */
int damage_strikes(struct node *n, enum wrong_call call);
/* Tells whether a step has damaged the state of @n, or that of a member whose snapshot @n has loaded. */
bool damage_has_reached(const struct node *n);
/* Notes whose snapshot the engine of @n is about to load. */
void damage_loading(struct node *n);
/* Notes that the engine of @n saves its state. */
void damage_saving(struct node *n);
/* Notes that @n has ended its process for a fault in its state, which the next one must not keep. */
void damage_reported(struct node *n);
/* Notes that the engine of @n has found damage, and that it was right to. */
void damage_met(struct node *n, enum met_by how);
/* Lets the heap of @n find a bug if one is due at this place. It then does not return. */
void damage_find(struct node *n, enum finding where, unsigned key);
/* Returns true if a step has made wrong what the write @op has given to @key, and a stated limit lets
 * @n have it. */
bool damage_explains_value(struct node *n, unsigned key, uint64_t op);
/* Fails the run unless the digest of @n @is_right, or a step and a stated limit explain it. */
void damage_judge_digest(struct node *n, bool is_right);
/* Judges a query of the key @key that @n has refused for having ended a process. */
void damage_judge_refusal(struct node *n, unsigned key);
/* Tells whether two damaged voters are a majority, and have saved their states without checking them. */
bool damage_has_majority(struct world *w);
/* Tells whether all wrong states of the run stem from a single fault. */
bool damage_has_one_cause(struct world *w);
/* Returns true if @n is damaged, and may take no peer's state, or has no peer and no whole log. */
bool damage_leaves_no_source(const struct node *n);
/* Tells whether a value in @e has a flipped bit. */
bool damage_has_flipped_bit(const struct engine *e);
/* Tells whether the snapshots of @n may have a value that a step has damaged, on it or on a peer. */
bool damage_may_be_sent(const struct node *n);
/* Tells whether @n has failed to load a snapshot, and each peer that could send another has a damaged value. */
bool damage_is_in_every_source(const struct node *n);
/* Tells whether faults have left no member with a state machine from which the remaining logs could be replayed. */
bool damage_leaves_no_state(struct world *w);
/* Tells whether a stated limit explains that the run makes no progress: the engine has met damage that it
 * has saved in a file without verifying that. */
bool damage_is_beyond_repair(struct world *w);
/* Notes which damage the checkpoint that @n is making will have hashed as good. */
void damage_before_checkpoint(struct node *n);
/* Returns true while the table that has rotted on @n is in use, and a snapshot links it. */
bool damage_awaits_scrub(const struct node *n);
/* Returns true if some fault may show only now, or later: damage, a bug, or a request to re-sync. */
bool damage_may_be_latent(const struct world *w);

/* ---- found.c --------------------------------------------------------------------------------- */

/* Plans the first command to found for the process of @n, which has just started. */
void found_boot(struct node *n);
/* Fails the run if @n has bootstrapped by default, although no command was given while its process ran. */
void found_check(struct node *n);

/* ---- operator.c ------------------------------------------------------------------------------ */

enum typo { TYPO_NONE, TYPO_SHORT_LIST, TYPO_PEER_PORT, TYPO_OWN_PORT };

/* A supervisor has asked the process of this @boot since the time @since whether it may be stopped. */
struct probe
{
    uint64_t round; /* This is the argument of rguard_replica_needed(). */
    uint32_t boot;
    vtime since;
};

/* The operator has one task at a time, and looks after it four times in an election timeout. */
struct task
{
    enum { TASK_NONE, TASK_STOP, TASK_AWAIT_READY, TASK_REPLACE } stage;
    uint64_t id, by; /* The task concerns the member @id, which the node @by may replace. */
    struct probe probe;
    uint32_t boot; /* The member was stopped in this boot. */
    vtime since;
    bool is_scheduled;
};

/* Runs a step of the operator. Returns false for any other step. */
bool operator_step(struct world *w, struct node *n, const struct step *s);
/* Gives the options @o of @n the peers, or the address to join, that the operator has typed. */
void operator_types(struct node *n, struct rguard_replica_options *o);
/* Corrects what is mistyped on @n, and restarts it if there was anything. */
void operator_correct(struct node *n);
/* If @n cannot take its corrected list of peers because its log is damaged, this function counts the excuse,
 * empties its directory, and returns true. */
bool operator_empties_founder(struct node *n);
/* Begins to restart the members in turn. */
void operator_restart_all(struct world *w);
/* Begins to replace @n by a new machine. Returns false if there is none, or the operator is busy. */
bool operator_replace(struct node *n);
/* Asks @n for a snapshot. */
void operator_snapshot(struct node *n);
/* Returns a voter that must serve and has stored a mistyped address of another member, or NULL. */
struct node *operator_finds_wrong_address(struct world *w);
/* Tells whether any running voter has stored a mistyped address of another member. */
bool operator_has_left_wrong_address(struct world *w);

/* ---- lasting.c ------------------------------------------------------------------------------- */

/* These faults of a node outlast the fault phase. */
struct lasting
{
    bool is_lost;     /* Its machine is gone. */
    uint32_t severed; /* Its links to this bit set of nodes are cut. */
    vtime noticed;    /* By this time both ends have noticed that the last of those is dead. */
    vtime
        cut_off_at; /* It was last cut off from a leader, before anybody could know, at this time. */
    vtime cut_leader_since; /* The last leader from which it is cut off was elected at this time. */
    vtime lag;              /* Its engine takes this much longer for an entry. */
    vtime behind_at;        /* That engine last kept it from storing entries at this time. */
    uint64_t disk;          /* Its disk holds this many bytes, or any number if this is 0. */
    vtime short_at;         /* That disk was last short of space at this time. */
    bool has_led;           /* It was the leader after its last event. */
    /* Unless this is 0, its build reads only the snapshots before this entry, and up to the last that it has saved. */
    uint64_t old_since, saved;
};

/* A node that does not vote has caught up so many @rounds with the leader of @term, in this @boot. A round
 * takes at least an election timeout. The present one began @at this time, when that leader's log ended at @index, and ends
 * once the node has applied a later entry. */
struct following
{
    uint32_t boot;
    uint64_t term, index;
    vtime at;
    unsigned rounds;
};

/* Runs a `lost`, `sever`, `lag`, `old_build` or `small_disks` step. Returns false for any other step. */
bool lasting_step(struct world *w, struct node *n, const struct step *s);
/* Tells whether @n has a small disk, with less room than two segments, a snapshot and its growth. */
bool lasting_is_short(const struct node *n);
/* Tells whether the build of @n can read the snapshot at @index. */
bool lasting_can_read(const struct node *n, uint64_t index);
/* Puts the lasting faults into force again, after a step that may have ended some. */
void lasting_enforce(struct world *w);
/* Tells whether some node is lost, cut off from another, slow, or on an old build for good. */
bool lasting_has_fault(struct world *w);
/* Ends the lasting faults, as an operator would, who starts a node with an old build anew. Returns false if
 * there were none. */
bool lasting_end(struct world *w);
/* Fails the run if a node does not vote although it keeps up with a leader that commits. Call it often, once
 * only the lasting faults are left. */
void lasting_judge_votes(struct world *w);
/* Notes, after an event at @n, what the questions below must know of it when it is down. */
void lasting_observe(struct node *n);
/* Returns the configuration of the longest log among the running nodes, or NULL. */
const struct raft_configuration *world_members(const struct world *w);
/* Returns true if @n is the only voter. */
bool world_is_sole_voter(const struct node *n);
/* Returns true if a majority of the voters has no lasting fault, and has lost no data. */
bool lasting_has_majority(const struct world *w);
/* Returns true if a majority of the voters can store entries and reach each other without @n. */
bool lasting_can_spare(const struct node *n);
/* Returns true if the link between @a and @b is cut for good. */
bool lasting_are_severed(const struct node *a, const struct node *b);
/* A leader that is slow or cut off from @n keeps the lead with no_notice, while it fills another member, and
 * if each voter has a dead link. If that is so, this function counts the excuse, ends that one fault, and returns
 * true. */
bool lasting_relieve_leader(struct node *n);
/* If @n is cut off from all voters that it knows, and has missed the addition of others, this function counts
 * the excuse, mends one link, and returns true. */
bool lasting_reconnect(struct node *n);
/* Tells whether the majority needs a slow member that takes over an election timeout for an entry, or could not
 * store entries at the time @since or later. */
bool lasting_needs_slow_member(struct world *w, vtime since);
/* If the member @late, or one that the majority needs, can get a snapshot only from peers with damaged memory, this
 * function counts the excuse, ends the lasting faults, and returns true. */
bool lasting_reach_intact_source(const struct node *late);
/* Tells whether a majority has founded the cluster, and now needs a voter that has missed that. */
bool lasting_needs_late_founder(struct world *w);
/* Tells whether an unfinished promotion blocks all elections: the longest log is on a node that is no voter in its own
 * configuration, but is one in a peer's. */
bool lasting_has_unfinished_change(struct world *w);
/* If the member @late waits for a small disk that has no space for a repair or a snapshot, this function counts the
 * excuse, frees space on all disks, and returns true. */
bool lasting_free_space(const struct node *late);
/* Prints the free space and the files of each disk that a `small_disks` step has limited. */
void lasting_print_small_disks(struct world *w);
/* A leader that has noticed a dead link has handed over, and its successor serves, within so many election timeouts. */
#define HANDOVER_TIMEOUTS 10u
/* Returns true if @n has been cut off from a leader, at the time @since or later, before anybody could know that. */
bool lasting_cut_was_unnoticed(const struct node *n, vtime since);
/* Tells whether the members may have disagreed at the time @at on whether a machine that is gone for good is
 * reachable, because only some of their connections to it had closed. */
bool lasting_loss_is_unnoticed(struct world *w, vtime at);
/* Gives @n the time to notice a dead link, because that link or its process is new. */
void lasting_notice_anew(struct node *n);
/* Returns true if @n is a member that is connected to the intact majority, and is fast enough. */
bool lasting_must_serve(const struct node *n);

/* ---- limits.c -------------------------------------------------------------------------------- */

/* Returns true if a stated limit lets @n go without a right state until an operator comes. */
bool limit_keeps_wrong(struct node *n);
/* Tells whether a stored wrong address keeps @n from the voters with which it could elect a leader. */
bool limit_keeps_apart(struct node *n);
/* Returns true if one of the manual's known limits explains that the node @n answers no client until an operator acts. */
bool limit_keeps_out(struct node *n);
/* Mends all lost machines, cut links and slow or old engines, if the manual says that they can keep the node @n from
 * answering clients. Returns true if so. */
bool limit_ends_lasting_faults(struct node *n);
/* Returns true if the manual lets the leader put off its handover to a member of higher priority just now.
 * It then sets *@limit, but counts no excuse. */
bool limit_keeps_lead(struct world *w, enum excuse *limit);
/* Returns true if a link of a member that has never restarted has died so lately that the cluster cannot have
 * noticed it and handed over. */
bool limit_hides_dead_link(struct world *w);

/* ---- progress.c ------------------------------------------------------------------------------ */

/* The bound on calls is waived for these reasons, until the cluster has recovered. */
enum waiver {
    WAIVER_LATENT_FAULT, /* An earlier fault has come to light. */
    WAIVER_NO_MAJORITY,  /* The trial takes down a member that the majority needs. */
    WAIVER_NO_HANDOVER,  /* A stated limit keeps the lead with a member that is slow or cut off. */
    WAIVERS
};

/* In the progress phase each member has one caller, who repeats a call until it succeeds. */
struct caller
{
    vtime waits_since; /* Its present call was first made at this time; 0 if it has none. */
    vtime wrote;       /* Its last write that has succeeded was made at this time. */
    vtime
        start_ends; /* The start ends at this time that has last held up one of its calls on another node. */
    uint32_t unread; /* It has yet to read this bit set of keys. */
    bool is_excused; /* Its member is away or catches up, so its calls may take any time. */
};

/* Ends the faults of a majority, and checks that the cluster recovers and stays up under load. */
void progress_run(struct world *w);
/* Judges for how long the event that has just ended has kept the loop of @n from polling. */
void progress_judge_loop(struct node *n);

#endif
