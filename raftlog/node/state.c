/* SPDX-License-Identifier: Apache-2.0 */
/* These tables say what a replica may do in each state, and which states may follow it. */
#include "raftlog/node/node.h"

#include "guard/support/testing.h"

#define GREET    RGUARD_MAY_GREET
#define TALK     RGUARD_MAY_TALK
#define APPLY    RGUARD_MAY_APPLY
#define READ     RGUARD_MAY_READ
#define STORE    RGUARD_MAY_STORE
#define BEGIN    RGUARD_MAY_BEGIN
#define FINISH   RGUARD_MAY_FINISH
#define STEP     RGUARD_MAY_STEP
#define SERVE    RGUARD_MAY_SERVE
#define CAMPAIGN RGUARD_MAY_CAMPAIGN
#define TRUST    RGUARD_MAY_TRUST
#define SAVE     RGUARD_MAY_SAVE
#define INSPECT  RGUARD_MAY_INSPECT
#define CHANGE   RGUARD_MAY_CHANGE

/* Only the engine's state decides on these actions. */
#define ENGINE_ONLY (SAVE | INSPECT | CHANGE)
#define ALL                                                                                   \
    (GREET | TALK | APPLY | READ | STORE | BEGIN | FINISH | STEP | SERVE | CAMPAIGN | TRUST | \
     ENGINE_ONLY)
/* No recovery state forbids these actions, because a recovery needs them. */
#define UPKEEP (STORE | BEGIN | FINISH | STEP)
/* A replica whose cluster has been replaced may do only this. */
#define REPLACED (ALL & ~(TALK | READ | SERVE | CAMPAIGN))

/* In each row, @may is a set of enum rguard_action, and bit s of @next is set if the state s may
 * follow. */

/* clang-format off */
#define TO(phase) (1u << RGUARD_PHASE_##phase)
static const struct { unsigned may, next; } phases[RGUARD_PHASES] = {
    [RGUARD_PHASE_OPENED]   = {ALL & ~(STEP | SERVE),             TO(ASKING) | TO(RUNNING) | TO(CANCELED)},
    [RGUARD_PHASE_ASKING]   = {ALL & ~(STEP | SERVE),             TO(OPENED) | TO(CANCELED)},
    [RGUARD_PHASE_RUNNING]  = {ALL,                               TO(CLOSING)},
    [RGUARD_PHASE_CLOSING]  = {ALL & ~(BEGIN | SERVE | CAMPAIGN), TO(CLOSED)},
    [RGUARD_PHASE_CLOSED]   = {GREET | READ | STORE,              0},
    [RGUARD_PHASE_CANCELED] = {GREET | READ | STORE,              0},
};
#undef TO

/* The API calls the recovery states the "ladder". GASPED may follow every other state. */
#define TO(state) (1u << RGUARD_LADDER_##state)
static const struct { const char *name; unsigned may, next; } recovery_states[] = {
    /* The replica takes part in everything. */
    [RGUARD_LADDER_SERVING]      = {"serving",      ALL,             TO(VIOLATED) | TO(BLOCKED) | TO(REPAIRING)},
    /* A violation is recorded, and nothing has been decided. */
    [RGUARD_LADDER_VIOLATED]     = {"violated",     UPKEEP,          TO(CONTAINED)},
    /* The state is damaged, and is to be rolled back in this process. */
    [RGUARD_LADDER_CONTAINED]    = {"contained",    UPKEEP,          TO(LOG_VERIFIED) | TO(ROLLED_BACK) | TO(POISONED)},
    /* The state is being rebuilt from the log on disk, whose entries are checked as they are read. */
    [RGUARD_LADDER_LOG_VERIFIED] = {"log_verified", ALL & ~(READ | CAMPAIGN | TRUST), TO(ROLLED_BACK) | TO(VIOLATED)},
    /* The state is that of last_applied. */
    [RGUARD_LADDER_ROLLED_BACK]  = {"rolled_back",  UPKEEP | READ,   TO(PROBATION) | TO(VIOLATED) | TO(BLOCKED) | TO(POISONED)},
    /* The replica waits until a quorum has its digest. */
    [RGUARD_LADDER_PROBATION]    = {"probation",    ALL & ~(CAMPAIGN | TRUST), TO(SERVING) | TO(VIOLATED) | TO(BLOCKED)},
    /* The engine waits at an entry that keeps failing, while libraft goes on (failed_entry/blocked.h).
     * Somebody has to lead, so that it can be rejected. */
    [RGUARD_LADDER_BLOCKED]      = {"blocked",      ALL & ~TRUST,    TO(SERVING) | TO(PROBATION) | TO(VIOLATED)},
    /* libraft is not started, and missing records are fetched from the peers. */
    [RGUARD_LADDER_REPAIRING]    = {"repairing",    UPKEEP | GREET,  TO(SERVING) | TO(RESYNCING)},
    /* libraft is not started, and the leader is asked for a re-sync. */
    [RGUARD_LADDER_RESYNCING]    = {"resyncing",    UPKEEP | GREET,  TO(SERVING)},
    /* A bug in the engine has stopped all applying. The log is intact. */
    [RGUARD_LADDER_POISONED]     = {"poisoned",     UPKEEP | READ,   0},
    /* The handover message is out, and the process is about to end. */
    [RGUARD_LADDER_GASPED]       = {"gasped",       UPKEEP,          0},
};
#undef TO

static const unsigned storage_states[RGUARD_STORAGE_STATES] = {
    [RGUARD_STORAGE_OK]     = ALL,
    [RGUARD_STORAGE_FAILED] = FINISH | STEP,
};

#define TO(state) (1u << RGUARD_ENGINE_##state)
/* A state that is not being loaded may become any of these. */
#define AT_REST (TO(CURRENT) | TO(UNACCEPTED) | TO(AHEAD) | TO(PROVISIONAL) | TO(UNUSABLE) | TO(LOADING))
static const struct { unsigned may, next; } engine_states[RGUARD_ENGINE_STATES] = {
    [RGUARD_ENGINE_CURRENT]     = {ALL,                         AT_REST | TO(BUFFERING) | TO(ABSENT)},
    [RGUARD_ENGINE_UNACCEPTED]  = {ALL & ~READ,                 AT_REST | TO(ABSENT)},
    [RGUARD_ENGINE_AHEAD]       = {ALL & ~(READ | SAVE),        AT_REST},
    [RGUARD_ENGINE_PROVISIONAL] = {ALL & ~(READ | SAVE),        AT_REST},
    [RGUARD_ENGINE_BUFFERING]   = {ALL & ~(SAVE | CHANGE),      TO(CURRENT) | TO(UNUSABLE) | TO(LOADING)},
    [RGUARD_ENGINE_LOADING]     = {ALL & ~(READ | ENGINE_ONLY), TO(CURRENT) | TO(UNUSABLE)},
    [RGUARD_ENGINE_ABSENT]      = {ALL & ~(READ | ENGINE_ONLY | TRUST), TO(CURRENT) | TO(UNUSABLE)},
    [RGUARD_ENGINE_UNUSABLE]    = {ALL & ~(READ | SAVE),        TO(LOADING) | TO(ABSENT)},
};
#undef TO
/* clang-format on */

#define RECOVERY_STATES (sizeof recovery_states / sizeof recovery_states[0])

bool rguard__tables_allow(const struct rguard_state *s, unsigned actions)
{
    const unsigned replica = phases[s->phase].may & recovery_states[s->recovery].may &
                             storage_states[s->storage] & (s->replaced_by != 0 ? REPLACED : ALL);
    return ((replica | ENGINE_ONLY) & engine_states[s->engine].may & actions) == actions;
}

bool rguard__is_muted(const struct rguard_node *node)
{
    return (recovery_states[node->state.recovery].may & TALK) == 0;
}

bool rguard__is_trusted(const struct rguard_node *node)
{
    return (recovery_states[node->state.recovery].may & TRUST) != 0;
}

bool rguard__lacks_state(const struct rguard_node *node)
{
    return node->state.engine == RGUARD_ENGINE_ABSENT;
}

bool rguard__has_started(const struct rguard_node *node)
{
    return (phases[node->state.phase].may & STEP) != 0 || node->state.phase == RGUARD_PHASE_CLOSED;
}

bool rguard__is_closing(const struct rguard_node *node)
{
    return (phases[node->state.phase].may & BEGIN) == 0;
}

bool rguard__is_asking(const struct rguard_node *node)
{
    return node->state.phase == RGUARD_PHASE_ASKING;
}

bool rguard__is_repairing(const struct rguard_node *node)
{
    return node->state.recovery == RGUARD_LADDER_REPAIRING ||
           node->state.recovery == RGUARD_LADDER_RESYNCING;
}

bool rguard__is_replaced(const struct rguard_node *node)
{
    return node->state.replaced_by != 0;
}

const char *rguard_ladder_state_name(uint32_t state)
{
    return state < RECOVERY_STATES ? recovery_states[state].name : "?";
}

bool rguard__recovery_state_allows(uint32_t from, uint32_t to)
{
    return from < RECOVERY_STATES && to < RECOVERY_STATES &&
           (to == RGUARD_LADDER_GASPED ? from != to : (recovery_states[from].next >> to & 1) != 0);
}

void rguard__set_phase(struct rguard_node *node, enum rguard_phase to)
{
    RGUARD_ASSERT((phases[node->state.phase].next >> to & 1) != 0);
    node->state.phase = to;
}

void rguard__enter_recovery_state(struct rguard_node *node, uint32_t to)
{
    RGUARD_ASSERT(rguard__recovery_state_allows(node->state.recovery, to));
    node->state.recovery = to;
}

void rguard__set_engine_state(struct rguard_node *node, enum rguard_engine_state to)
{
    RGUARD_ASSERT(to == node->state.engine ||
                  (engine_states[node->state.engine].next >> to & 1) != 0);
    node->state.engine = to;
}

void rguard__set_replaced_by(struct rguard_node *node, uint64_t cluster)
{
    node->state.replaced_by = cluster;
}

void rguard__set_storage_failed(struct rguard_node *node)
{
    node->state.storage = RGUARD_STORAGE_FAILED;
}
