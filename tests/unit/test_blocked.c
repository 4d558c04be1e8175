/* SPDX-License-Identifier: Apache-2.0 */
/* After a forced rejection, some members wait for the state of a replica that a later entry blocks.
 * These tests show that the two sides do not wait for each other. */

#include "sh.h"
#include "shell.h"
#include "unit.h"

enum { TERM = 2, ENTRY = 5 };

static struct shell s;

/* Makes node 1 one of three voters that hear each other. ENTRY blocks it for the reason @why. */
static void begin(enum rguard_block why)
{
    shell_init(&s, 1, 3);
    for (int i = 1; i <= ENTRY; i++) {
        shell_append(&s, TERM, true);
    }
    s.raft.commit_index = s.raft.last_applied = ENTRY;
    shell_follow(&s, 2, TERM);
    rguard__block(&s.rep, why, ENTRY, ENTRY + 1);
}

/* Encodes @report about ENTRY, and delivers it as a frame from @peer. */
static void hear(uint64_t peer, struct rguard_entry_report report)
{
    report.index = ENTRY;
    report.term = TERM;
    rguard__entry_report_send(&s.rep.peers, peer, &report);
    assert_true(s.net.n_frames > 0);
    const struct fake_frame frame = s.net.frames[s.net.n_frames - 1];
    assert_int_equal(frame.type, RGUARD_FRAME_OUTCOME);
    rguard__blocked_frame(&s.rep, peer, frame.body, frame.len);
}

/* Returns true if a tolerated result is kept once @waiting voters say that they need a state. */
static bool keeps_result(unsigned waiting)
{
    begin(RGUARD_BLOCK_UNCONFIRMED);
    for (unsigned id = 2; id <= 3; id++) {
        hear(id, (struct rguard_entry_report){.state = RGUARD_ENTRY_PENDING,
                                              .cannot_rebuild = id - 2 < waiting});
    }
    const bool kept = s.rep.blocked.why == RGUARD_BLOCK_NONE;
    assert_true(kept == (strstr(s.log, "wait for this replica's state") != NULL));
    shell_fini(&s);
    return kept;
}

TEST(a_result_stays_if_its_judges_need_the_state)
{
    assert_false(keeps_result(1)); /* The other voter can still make a majority. */
    assert_true(keeps_result(2));
}

/* Returns the voter that a blocked leader hands over to, or 0. Node 3 reports the state @of_3. */
static uint64_t successor(enum rguard_block why, enum rguard_entry_state of_3)
{
    static struct raft_progress progress[SHELL_SERVERS];
    char dir[256];
    begin(why);
    sh_make_dir(dir, sizeof dir); /* The replica stores that it has never applied the entry. */
    assert_int_equal(rguard__disk_open(dir, "sync", &s.rep.node.disk), 0);
    s.rep.blocked.cannot_rebuild = why == RGUARD_BLOCK_CONTAINS_REJECTED;
    hear(2, (struct rguard_entry_report){.state = RGUARD_ENTRY_PENDING});
    hear(3, (struct rguard_entry_report){.state = of_3});
    shell_lead(&s, TERM);
    progress[2].match_index = ENTRY;
    s.raft.leader_state.progress = progress;
    s.rep.libraft.barrier_index = 1;
    s.rep.blocked.barrier.data = &s; /* The shell cannot append another entry. */
    s.net.now_ms += 2 * SHELL_ELECTION;
    for (unsigned i = 0; i < s.rep.peers.n_states; i++) {
        struct rguard_peer_state *c = &s.rep.peers.states[i];
        c->answered_ms = s.net.now_ms;
        c->boot.has_fitness = true;
        c->boot.fitness.applied = ENTRY - 1;
    }
    rguard__blocked_tick(&s.rep);
    const uint64_t id = rguard__awaits_successor(&s.rep) ? s.rep.changes.change.id : 0;
    shell_fini(&s);
    sh_exited(sh_run("rm -r %s", dir), 0);
    return id;
}

TEST(a_leader_that_needs_a_state_hands_over_to_a_blocked_voter)
{
    assert_int_equal(successor(RGUARD_BLOCK_FAILED, RGUARD_ENTRY_APPLIED), 3);
    assert_int_equal(successor(RGUARD_BLOCK_FAILED, RGUARD_ENTRY_BEHIND), 0);
    assert_int_equal(successor(RGUARD_BLOCK_CONTAINS_REJECTED, RGUARD_ENTRY_PENDING), 0);
    assert_int_equal(successor(RGUARD_BLOCK_CONTAINS_REJECTED, RGUARD_ENTRY_BEHIND), 3);
}

static int save_nothing(void *user, void **data, size_t *len)
{
    (void)user, (void)data, (void)len;
    return 0;
}

/* libraft would give that snapshot its own applied index, which the state does not have. */
TEST(a_waiting_peer_does_not_let_libraft_snapshot_a_blocked_state)
{
    begin(RGUARD_BLOCK_FAILED);
    rguard__block(&s.rep, RGUARD_BLOCK_FAILED, ENTRY, ENTRY); /* The state lies before ENTRY. */
    assert_true(rguard__may(&s.rep.node, RGUARD_MAY_SAVE));
    s.rep.apply.engine.snapshot = save_nothing;
    rguard__snapshot_want(&s.rep.schedule, &s.rep.node, RGUARD_SNAPSHOT_PEER_WAITS);
    assert_false(rguard__schedule_admits(&s.rep));
    shell_fini(&s);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
