/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_SCHEDULE_H
#define RGUARD_SIM_SCHEDULE_H

/* A schedule lists the faults of one run as steps, each with its time. sim.h includes this file. */

/* Each row gives a step's constant, its word in a schedule, and the number of its arguments. The
 * comment above it lists the arguments in brackets. For node*, 0 means whichever node leads at that
 * moment. `restart` is the delay in ms until the supervisor starts the node again. */
#define STEPS(X)                                                                                       \
    /* [node*, enum sim_crash, restart] The power fails. */                                            \
    X(CRASH, "crash", 3)                                                                               \
    /* [node*, n, enum sim_crash, restart] The power fails after n more disk operations. */            \
    X(CRASH_AT, "crash_at", 4)                                                                         \
    /* [node*, restart] The process is killed. */                                                      \
    X(KILL, "kill", 2)                                                                                 \
    /* [node*, restart] The process shuts down cleanly. */                                             \
    X(STOP, "stop", 2)                                                                                 \
    /* [node*, ms] The whole machine pauses. */                                                        \
    X(PAUSE, "pause", 2)                                                                               \
    /* From now on every node has a watchdog. */                                                       \
    X(WATCH, "watch", 0)                                                                               \
    /* [node*, ms] Only the loop pauses, so the watchdog notices. */                                   \
    X(HANG, "hang", 2)                                                                                 \
    /* [least, most] The term must have risen by this much since the last such step. */                \
    X(TERM, "term", 2)                                                                                 \
    /* [node, 1000000 + ppm] The node's clock runs at this rate. */                                    \
    X(RATE, "rate", 2)                                                                                 \
    /* [node*, us] Each disk completion is delayed; 0 0 ends that on all nodes. */                     \
    X(SLOW, "slow", 2)                                                                                 \
    /* [node*, enum sim_op, enum sim_fault_kind, skip] A later disk operation fails. */                \
    X(DISK, "disk", 4)                                                                                 \
    /* [node, bytes] The disk has only this much free space; 0 lifts the limit. */                     \
    X(FULL, "full", 2)                                                                                 \
    /* [node, random] One bit flips in the log, a snapshot or the metadata. */                         \
    X(ROT, "rot", 2)                                                                                   \
    /* [node, random] One sector of those files becomes unreadable. */                                 \
    X(UNREADABLE, "unreadable", 2)                                                                     \
    /* [node, random] Stale blocks will lie behind the end of the log. */                              \
    X(STALE, "stale", 2)                                                                               \
    /* [from, to] The wire drops everything. */                                                        \
    X(CUT, "cut", 2)                                                                                   \
    /* From now on a node learns of a refused redial and of a peer's new boot. Without this */         \
    /* step it does not, so that a schedule can rely on the election timeout. */                       \
    X(REFUSALS, "refusals", 0)                                                                         \
    /* [node*, node*, ms] The connections between two nodes are reset, and new ones are refused */     \
    /* for so long. */                                                                                 \
    X(RESET, "reset", 3)                                                                               \
    /* [node, 100 + priority] The node has this priority from now on. */                               \
    X(PRIORITY, "priority", 2)                                                                         \
    /* [node] This node must lead now. */                                                              \
    X(LEADS, "leads", 1)                                                                               \
    /* [from, to] The wire works again; 0 0 means all wires. */                                        \
    X(HEAL, "heal", 2)                                                                                 \
    /* [bit set of nodes] The set is cut off from the rest. Bit 0 inverts the leader's bit. */         \
    X(PARTITION, "partition", 1)                                                                       \
    /* [from, to, drop, duplicate, reorder, flip, us] The wire gets these fault rates and this */      \
    /* delay; 0 0 means all wires. */                                                                  \
    X(NET, "net", 7)                                                                                   \
    /* [node*, kind] The engine has a fault: 0 an overrun, 1 a double free, 2 a forced */              \
    /* rollback, 3 a smashed canary, 4 two double frees, 5 one wrong result that the node */           \
    /* cannot notice, 6 a wrong result in every entry. */                                              \
    X(MEMORY, "memory", 2)                                                                             \
    /* [node*, random] One bit of a value flips, and the scrubber must find it. */                     \
    X(FLIP, "flip", 2)                                                                                 \
    /* The leader hands over. */                                                                       \
    X(HANDOVER, "handover", 0)                                                                         \
    /* [node, which] A recorded handover message is replayed to the node. */                           \
    X(FORGE, "forge", 2)                                                                               \
    /* [node] The node is removed, unless it leads; 0 makes the leader remove itself. */               \
    X(REMOVE, "remove", 1)                                                                             \
    /* [node] The node is added as a spare and promoted; 0 means the first non-voter. */               \
    X(ADD, "add", 1)                                                                                   \
    /* [ms] Some node must lead after this time, or the run fails. */                                  \
    X(LEADER, "leader", 1)                                                                             \
    /* [ms] A leader of a later term must acknowledge a write within this time. */                     \
    X(WRITTEN, "written", 1)                                                                           \
    /* [node*, us] Each blocking disk call takes this long. */                                         \
    X(BLOCK, "block", 2)                                                                               \
    /* [node*, role] The node becomes a standby (0), a voter (1) or a spare (2). */                    \
    X(ROLE, "role", 2)                                                                                 \
    /* [us] This much time passes whenever a replica reads its clock. */                               \
    X(CLOCK, "clock", 1)                                                                               \
    /* [node] The next new leader removes the node as soon as it may. */                               \
    X(EARLY, "early", 1)                                                                               \
    /* [node*, restart] The node loses its data directory. */                                          \
    X(EMPTY, "empty", 2)                                                                               \
    /* [bit set of nodes, restart] All these nodes lose their data directories. */                     \
    X(LOSE, "lose", 2)                                                                                 \
    /* [node, kind, restart] The node gets the directory of another cluster, which has a */            \
    /* cluster id (0) or none (1). */                                                                  \
    X(FOREIGN, "foreign", 3)                                                                           \
    /* [node] The node's disk is copied while it runs. */                                              \
    X(COPY, "copy", 1)                                                                                 \
    /* [node, enum volume, restart] The node is killed, and returns on that copy. */                   \
    X(PUT_BACK, "put_back", 3)                                                                         \
    /* [node, restart] An operator cuts the node's damaged log. */                                     \
    X(CUT_LOG, "cut_log", 2)                                                                           \
    /* [bit set of nodes, entries] At time 0, all nodes get directories without a cluster id, */       \
    /* which have so many entries after the first. Those in the set are behind. */                     \
    X(NO_ID, "no_id", 2)                                                                               \
    /* [node*, enum rguard_change_kind, by] The leader calls rguard_members_change(). */               \
    X(MEMBER, "member", 3)                                                                             \
    /* [node*, enum damage, random, restart] Files are damaged; with restart 0 the node runs */        \
    /* on. */                                                                                          \
    X(DAMAGE, "damage", 4)                                                                             \
    /* [node*] The node asks for a re-sync, as if its state had diverged. */                           \
    X(RESYNC, "resync", 1)                                                                             \
    /* [node*, on] A shortage of descriptors and memory for the disk begins (1) or ends */             \
    /* (0). */                                                                                         \
    X(LACK, "lack", 2)                                                                                 \
    /* From time 0 on, the clients submit to any node, as the callers of a service do. */              \
    X(SUBMIT, "submit", 0)                                                                             \
    /* [n] At time 0, the nodes are told to remember only the digests of the last n entries. */        \
    X(REMEMBER, "remember", 1)                                                                         \
    /* [enum repeat, aborts, sessions] At time 0, the nodes get this options.on_repeat, and */         \
    /* perhaps a policy that aborts (1) or restarts in place (2), */                                   \
    /* and the clients retry in sessions. The next three steps need this one. */                       \
    X(REPEAT, "repeat", 3)                                                                             \
    /* [bit set of nodes, enum bug_kind, percent, back] The next write meets a bug on these */         \
    /* nodes, which spares so many tries. Bit 0 inverts the leader's bit. Unless back is 0, it */      \
    /* is a write so many entries before the last acknowledged one, from each next start on. */        \
    X(BUG, "bug", 4)                                                                                   \
    /* [bit set of nodes, on] From their next start on, these nodes have all bugs or none. */          \
    X(BUILD, "build", 2)                                                                               \
    /* [enum operator_mode, ms] An operator looks at the leader this often, and rejects the */         \
    /* entry that blocks it: never (0), if that needs no force (1), or in any case (2). */             \
    X(OPERATOR, "operator", 2)                                                                         \
    /* [bit set of nodes, ms, count] The next so many entries each take this long on these nodes. */   \
    X(SLOW_APPLY, "slow_apply", 3)                                                                     \
    /* [node*, on, restart] The node restarts on a build that gives every entry another result (1), */ \
    /* or on that of the others again (0). */                                                          \
    X(OTHER_BUILD, "other_build", 3)                                                                   \
    /* ---- The steps from here on need a setup. */                                                    \
    /* [node*, random] One bit flips in a value in memory, and nothing notices. */                     \
    X(FLIP_VALUE, "flip_value", 2)                                                                     \
    /* [node*, linked, random] One bit flips in a table that a snapshot links (1), or in another. */   \
    X(ROT_TABLE, "rot_table", 3)                                                                       \
    /* [node*, enum wrong_call, more, random] The next load or save is wrong, and so many more. */     \
    X(WRONG, "wrong", 4)                                                                               \
    /* [node*, enum finding] The heap finds a bug: in the next apply or query, or now. */              \
    X(FINDING, "finding", 2)                                                                           \
    /* [node*, on] Hard links fail with EXDEV (1), or work again (0). */                               \
    X(EXDEV, "exdev", 2)                                                                               \
    /* [enum load_bug, key, ms] All nodes' load() has a bug, for so long unless that is 0. */          \
    X(LOAD_BUG, "load_bug", 3)                                                                         \
    /* [bit set of nodes, enum save_bug, call] Each save fails there, in the call with this number. */ \
    X(SAVE_BUG, "save_bug", 3)                                                                         \
    /* [slow, rounds, ms] A bad request crashes a thread outside the engine, on one node after the */  \
    /* other and this often. With slow, it comes once more while each node replays a certain entry. */ \
    X(BAD_REQUEST, "bad_request", 3)                                                                   \
    /* [count] The next so many queries crash the nodes that run them. */                              \
    X(DEADLY_QUERIES, "deadly_queries", 1)                                                             \
    /* [enum misuse, enum finding, key] Each command, or each query, of this key misuses a block. */   \
    X(MISUSE, "misuse", 3)                                                                             \
    /* The operator installs a build without these five bugs, and restarts the members in turn. */     \
    X(DEPLOY, "deploy", 0)                                                                             \
    /* [node, enum typo] At time 0, the operator mistypes the node's list of peers. */                 \
    X(MISTYPE, "mistype", 2)                                                                           \
    /* [node] The operator corrects that list, and restarts the node. */                               \
    X(CORRECT, "correct", 1)                                                                           \
    /* The operator restarts the members in turn, each when it may be stopped. */                      \
    X(RESTART_ALL, "restart_all", 0)                                                                   \
    /* [node*] The operator lets a new machine join, and replaces the node by it. */                   \
    X(REPLACE, "replace", 1)                                                                           \
    /* [node*] The operator asks for a snapshot. */                                                    \
    X(SNAPSHOT, "snapshot", 1)                                                                         \
    /* [node*] The operator asks for the status and the metrics. */                                    \
    X(INSPECT, "inspect", 1)                                                                           \
    /* A supervisor asks each member whether it may be stopped, and stops none. */                     \
    X(PROBE, "probe", 0)                                                                               \
    /* [bytes] The clients write all cold keys again, with so many bytes more than the least. */       \
    X(RESIZE, "resize", 1)                                                                             \
    /* [bit set of nodes, s ahead, s behind] Their wall clocks are set to be off by so much. */        \
    X(WALL, "wall", 3)                                                                                 \
    /* [node*] The node's machine is lost for good. */                                                 \
    X(LOST, "lost", 1)                                                                                 \
    /* [node*, node*] The first node cannot reach the second for good, in either direction. */         \
    X(SEVER, "sever", 2)                                                                               \
    /* [node*, percent] An entry takes longer by this share of the time between two, until a 0. */     \
    X(LAG, "lag", 2)                                                                                   \
    /* [node*] For good, the other nodes write snapshots that this one's older build cannot read. */   \
    X(OLD_BUILD, "old_build", 1)                                                                       \
    /* [bytes] For good, each disk holds only so much more than it does, or what Limits asks for. */   \
    X(SMALL_DISKS, "small_disks", 1)                                                                   \
    /* ---- These are the trials of the progress phase. They stand at time 0, in their order. */       \
    /* [timeouts] Nothing but the load happens for so many election timeouts. */                       \
    X(THEN_REST, "then_rest", 1)                                                                       \
    /* The leader is killed, and started again once the others serve. */                               \
    X(THEN_KILL, "then_kill", 0)                                                                       \
    /* [node*, timeouts, emptied] The node is away for so long, and may return with a new disk. */     \
    X(THEN_AWAY, "then_away", 3)                                                                       \
    /* [node*] The operator replaces the node by a new machine. */                                     \
    X(THEN_REPLACE, "then_replace", 1)                                                                 \
    /* The operator restarts the members in turn. */                                                   \
    X(THEN_RESTART, "then_restart", 0)

enum step_kind {
#define STEP_ENUM(name, text, n) STEP_##name,
    STEPS(STEP_ENUM)
#undef STEP_ENUM
        STEP_KINDS
};

#define STEP_ARGS 7

struct step
{
    vtime at;
    enum step_kind kind;
    uint64_t arg[STEP_ARGS];
};

struct schedule
{
    uint64_t seed;
    unsigned nodes;
    /* The faults exceed the budget: the cluster may be unavailable, but never unsafe. */
    bool beyond;
    vtime end; /* The fault phase ends at this time. */
    /* These are the snapshot settings, in entries. If threshold is 0, snapshots go by the size of
     * the log, and trailing sets the log's budget in units of 512 bytes. */
    unsigned threshold, trailing;
    unsigned think_us; /* A client waits this long, on average, between two operations. */
    /* These are the entries between two images (0: no images) and between two digests (0: every
     * 1024). */
    unsigned images, digests;
    /* A node keeps this many bytes of its log in memory; 0 means the replica's default. */
    unsigned memory;
    /* True if the commit index waits for a heartbeat, as the timing of most stored schedules needs. */
    bool has_late_commits;
    struct setup setup;
    struct step *steps; /* The steps are sorted by time. */
    size_t n, capacity;
};

/* Generates a schedule for the arena engine from @seed. If @nodes is 0, the seed also decides the
 * size of the cluster. */
void schedule_generate(struct schedule *s, uint64_t seed, unsigned nodes, bool faults);
/* Generates a schedule that aims a few faults at one kind of defect (sim_profile.c). Returns -1 if
 * there is no such profile. */
int schedule_profile(struct schedule *s, const char *profile, uint64_t seed, unsigned nodes);
/* Lets the seed of a generated schedule without a setup choose its founding and its memory for the log. */
void schedule_choose_options(struct schedule *s);
/* Prints the name and the purpose of every profile. */
void profile_list(FILE *to);
/* Appends a copy of @step, without sorting. */
void schedule_add(struct schedule *s, const struct step *step);
/* Sorts the steps by time. */
void schedule_sort(struct schedule *s);
/* Returns true if @s has a step of this @kind. */
bool schedule_has(const struct schedule *s, enum step_kind kind);
/* Frees the steps, and zeroes @s. */
void schedule_free(struct schedule *s);
/* Prints @s in the form that schedule_read() parses. */
void schedule_print(const struct schedule *s, FILE *to);
/* Parses a schedule. Returns 0, or -1 with the reason in @why. */
int schedule_read(struct schedule *s, FILE *from, char *why, size_t cap);
/* Returns true, and sets *@value, if @word is a decimal number. */
bool schedule_number(const char *word, uint64_t *value);
/* Returns true if the arguments of the step @x are in range. */
bool schedule_sane(const struct schedule *s, const struct step *x);
/* Writes a step's word and arguments into @text. */
void step_text(const struct step *s, char *text, size_t cap);

/* Runs an `empty`, `lose`, `foreign`, `cut_log` or `no_id` step. */
void directory_step(struct world *w, struct node *n, const struct step *s);
/* Checks, after each event, that a node with another cluster's directory has stayed isolated. */
void oracle_foreign(struct node *n);
/* Runs a `refusals`, `reset`, `priority` or `leads` step. Returns false for any other step. */
bool election_step(struct world *w, struct node *n, const struct step *s);
/* Adds refusals, resets and priorities to most generated schedules. */
void schedule_elections(struct schedule *s);
/* Runs a `watch`, `hang` or `term` step. Returns false for any other step. */
bool watchdog_step(struct world *w, struct node *n, const struct step *s);
/* Sends the node's handover message as its watchdog would, if it has one. */
void watchdog_fire(struct node *n);
/* Lets the time pass that the node's engine needs for the entry @index. */
void watchdog_apply(struct node *n, uint64_t index);
/* Lets the node's loop be busy for @ms, while its watchdog and its keepalives go on. */
void watchdog_busy(struct node *n, uint64_t ms);
/* Carries out one step of the schedule. */
void step_do(struct world *w, const struct step *s);
/* Restarts every replica that is poisoned, or whose engine has erred again in its rebuild for a tie. */
void world_restart_fixed(struct world *w);
void world_end_faults(struct world *w); /* Ends all faults, and starts every node that may run. */

#endif
