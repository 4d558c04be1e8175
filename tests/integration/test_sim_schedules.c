/* SPDX-License-Identifier: Apache-2.0 */
/* These cases ask more of a schedule than that it passes (test_sim_stored.c): other seeds pass too, the
 * run has a certain outcome, or it fails when a rule of the replica is switched off. */
#include "sim_run.h"

/* Some schedules were found with a member that catches up slowly. These switches make it do so. */
#define LAGS "d43,connect_heartbeat,answer_lost"

TEST(found_on_replicas)
{
    found("d15-applied", "d15", SAFETY);
    found("d17", "d17", LIVENESS);
    found("d17-removed", "d17", LIVENESS);
    /* No seed of this schedule shows D18 any more. tests/unit/test_workarounds.c does. */
    expect(GREEN, "", "--schedule tests/sim/schedules/d18.sched --seed 1 --seeds 12");
    found("d22", "d22", LIVENESS);
    found("d23", "d23", SAFETY);
    found("d24", "d24", SAFETY);
    found("d25", "d25", LIVENESS);
    found("d27", "d27", SAFETY);
    found("lone_notice", "d16", SAFETY);
    found("d22-unlisted", "d22,fresh_majority", LIVENESS);
    found("watcher_kill", "watcher", LIVENESS);
    found("watcher_hang", "watcher", LIVENESS);
    seeds_pass("rematch", GREEN_SEEDS);
    found("stall_learn", "stall_learn", LIVENESS);
    seeds_pass("slow_entry", GREEN_SEEDS);
    seeds_pass("slow_entry_watched", GREEN_SEEDS);
    expect(GREEN, "", "--profile slow --seeds 20");
    found("stall_disk", "disk_hangs", LIVENESS);
    found("stall_path", "path_lost", LIVENESS);
    found("last_voter", "last_voter", LIVENESS);
}

TEST(rules_of_healing)
{
    found("anchor", "anchor,repair_prev", SAFETY);
    seeds_pass("load_again", GREEN_SEEDS);
    found("resync", "resync_learner,floor_raise", SAFETY);
    found("resync_alone", "resync_learner", SAFETY);
    found("resync", "resync_vote", SAFETY);
    found("resync_alone", "resync_majority", SAFETY);
    found("lost_end", "high_water", SAFETY);
    found("lost_segment", "high_water,newest_segment", SAFETY);
    found("torn_wait", "torn_wait", SAFETY);
    found("forgotten_vote", "floor_acks", SAFETY);
    expect(GREEN, "", "--profile all_rot --seeds 10");
}

/* Node 3 votes for node 2, is wiped, and helps to elect another leader of the same term. */
TEST(a_wiped_voter_of_five_votes_twice)
{
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/voted_twice.sched --verbose | "
                              "tr -d '\\n' | grep -q 'vote<3 t3 yes.*-- empty 3.*"
                              "[135]. leader of term 3.*vote<4 t3 no'"),
                     0);
}

/* Node 3 re-syncs before the disk of node 2 works again. */
TEST(a_follower_catches_up_from_the_disk)
{
    schedule("from_disk", 1, "from_disk", LIVENESS);
}

TEST(a_stuck_learner)
{
    expect(GREEN, "", "--schedule - --seeds 2 <tests/sim/schedules/resync_stuck.sched");
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/resync_stuck.sched --verbose | "
                              "sed '/-- slow 2 0/,$d' | grep 'member 3 may re-sync'"),
                     0);
}

/* Returns how many writes the first seed of a schedule has acknowledged. */
static unsigned long acknowledged(const char *name, const char *off)
{
    char arguments[128];
    (void)snprintf(arguments, sizeof arguments, "--schedule tests/sim/schedules/%s.sched --seeds 1",
                   name);
    expect(GREEN, off, arguments);
    const char *writes = strstr(sh_output, " writes and ");
    while (writes != NULL && writes > sh_output && writes[-1] != '\n') {
        writes--;
    }
    return writes != NULL ? strtoul(writes, NULL, 10) : 0;
}

/* Nothing goes wrong, but little gets done: there are elections all the time, or nothing is committed. */
TEST(work_gets_done)
{
    assert_true(acknowledged("d28", "") > acknowledged("d28", "d28") * 5 / 4);
    assert_true(acknowledged("disk_hangs", "") > acknowledged("disk_hangs", "disk_hangs") * 4);
    /* Leaders that hand over although all disks are slow cause seven elections for each seed. */
    seeds_pass("slow_disks", 10);
    const char *elections = strstr(sh_output, " unknown; ");
    assert_non_null(elections);
    assert_in_range(strtoul(elections + strlen(" unknown; "), NULL, 10), 1, 45);
}

static bool stays_up(const char *name, const char *off)
{
    (void)acknowledged(name, off);
    return strstr(sh_output, " 0 processes ended by themselves, 0 starts refused") != NULL;
}

TEST(full_disks)
{
    found("full_reads", "roll_call", SAFETY);
    /* A leader that stays on its full disk acknowledges fewer than 100 writes. */
    assert_true(acknowledged("full_leader", "") > 200);
    assert_true(stays_up("full_torn", ""));
    assert_true(stays_up("full_resync", ""));
}

TEST(damaged_files_of_an_engine)
{
    seeds_pass("query_refused", 4);
    found("second_report", "damage_count", LIVENESS);
}

/* A member without a state gets the leader's snapshot once, though it has asked the others too. */
TEST(a_snapshot_is_sent_once)
{
    passes("fill_gives_way");
    assert_non_null(strstr(sh_output, " 2 snapshots sent"));
}

TEST(wrong_content)
{
    found("wrong_snapshot", "vouch", SAFETY);
    found("wrong_snapshot", "tie", SAFETY);
    found("wrong_snapshot", "load_before_delete", SAFETY);
    found("digest_forgotten", "withheld", SAFETY);
    found("tie_lasts", "tie_refuses", SAFETY);
    found("tie_heals", "tie_rebuilds", LIVENESS);
    expect(GREEN, "", "--schedule tests/sim/schedules/tie_heals.sched --refuse undecided --seeds 8");
    expect(GREEN, LAGS, "--schedule tests/sim/schedules/lagging_voter.sched");
    seeds_pass("later_dispute", GREEN_SEEDS);
    seeds_pass("reload_again", GREEN_SEEDS);
    seeds_pass("restart_again", GREEN_SEEDS);
    expect(GREEN, LAGS, "--schedule tests/sim/schedules/damage_replaced.sched");
    found("not_deterministic", "outvoted", SAFETY);
    found("not_deterministic", "deterministic", LIVENESS);
}

/* A replay may repeat an error, but blocked peers can show it. So that excuse is refused. */
TEST(a_blocked_replica_disputes_a_snapshot)
{
    expect(GREEN, "",
           "--schedule tests/sim/schedules/blocked_digest.sched --refuse unconfirmed_snapshot "
           "--seed 30 --seeds 1");
}

/* Found by reading; red without their mends: 15 of a hundred seeds, and this one. */
TEST(probation_ends)
{
    expect(GREEN, "",
           "--schedule tests/sim/schedules/probation_install.sched --seed 1 --seeds 100");
}

/* The only voter must not find at libraft's look at the clock what raftlog's did not. Without that mend,
 * 9 of a hundred seeds are red. */
TEST(time_passes)
{
    expect(GREEN, "gasp", "--schedule tests/sim/schedules/lone_clock.sched --seeds 200");
}

/* A few seeds are green, and the first few show that the rule @off is missing. */
static void rule(const char *name, const char *off, int cut)
{
    char arguments[128];
    if (sh_is_out_of_focus(off)) {
        return;
    }
    (void)snprintf(arguments, sizeof arguments, "--schedule tests/sim/schedules/%s.sched --seeds 4",
                   name);
    expect(GREEN, "", arguments);
    (void)strcat(arguments, "00");
    expect(cut, off, arguments);
}

TEST(early_elections_and_priorities)
{
    rule("early_kill", "early_election", LIVENESS);
    rule("early_boot", "early_election", LIVENESS);
    rule("early_reset", "witnesses", SAFETY);
    seeds_pass("priority", 4);
}

TEST(elections_after_restarts_in_place)
{
    rule("restart_all", "restart_election", LIVENESS);
    rule("restart_majority", "restart_election", LIVENESS);
    rule("restart_slow_disks", "restart_election", LIVENESS);
    rule("restart_followers", "spares_leader", LIVENESS);
    rule("restart_late_loop", "spares_leader", LIVENESS);
    rule("restart_demoting_leader", "spares_leader", LIVENESS);
    rule("restart_repeats", "campaign_after_repeat", LIVENESS);
}

TEST(no_read_is_stale)
{
    skip_if_brief();
    found("read_deposed", "roll_call", SAFETY);
}

TEST(no_write_that_was_seen_is_rejected)
{
    rule("reject_absent", "reject_all", SAFETY);
    rule("reject_term", "reject_term", SAFETY);
    seeds_pass("reject_members", GREEN_SEEDS);
    rule("reject_leaving", "reject_leaving", SAFETY);
    rule("reject_applied", "reject_applied", SAFETY);
    rule("reject_old", "never_applied", SAFETY);
    rule("reject_sync", "never_applied_sync", SAFETY);
    rule("reject_lost", "never_applied_lost", SAFETY);
}

TEST(all_replicas_reject_the_same_entries)
{
    rule("reject_waits", "reject_wait", SAFETY);
    rule("reject_old", "reject_commit", SAFETY);
    rule("reject_forced", "reject_undo", SAFETY);
    expect(SAFETY, "",
           "--schedule tests/sim/schedules/reject_forced.sched --refuse forced_rejection");
}

/* On probation, one of two voters would leave the cluster without a leader for a long time. */
TEST(a_replica_serves_once_it_has_undone_an_entry)
{
    seeds_pass("reject_two", GREEN_SEEDS);
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/reject_two.sched --verbose | "
                              "grep 'state rebuilt\\|probation ended'"),
                     0);
    assert_null(strstr(sh_output, "probation ended"));
}

TEST(a_blocked_replica_waits_for_its_peers)
{
    rule("tolerate_differs", "judge", SAFETY);
    rule("tolerate_differs", "judge_digest", SAFETY);
    seeds_pass("tolerate_tie", GREEN_SEEDS);
    seeds_pass("tolerate_overruled", GREEN_SEEDS);
    seeds_pass("fill_disputed", GREEN_SEEDS);
    seeds_pass("tolerate_replay", GREEN_SEEDS);
    rule("blocked_one", "fill", LIVENESS);
}

/* Requires that each seed of a schedule tolerates and rejects so many entries, with no need for
 * force or for a fixed engine. */
static void decides(const char *name, unsigned tolerated, unsigned rejected)
{
    char text[160];
    (void)snprintf(text, sizeof text,
                   "--schedule tests/sim/schedules/%s.sched --seeds %u --refuse maybe_applied",
                   name, GREEN_SEEDS);
    expect(GREEN, "", text);
    (void)snprintf(text, sizeof text, "\n%lu entries tolerated, %lu rejected",
                   tolerated * sh_share_of(GREEN_SEEDS), rejected * sh_share_of(GREEN_SEEDS));
    assert_non_null(strstr(sh_output, text));
}

TEST(a_second_fault_changes_no_decision)
{
    decides("tolerate_behind", 1, 1);
    decides("tolerate_ahead", 1, 0);
    decides("tolerate_ahead_two", 1, 0);
    decides("reject_candidate", 0, 1);
    decides("reject_candidate_cut", 0, 1);
    decides("fill_tie", 0, 0);
    expect(GREEN, "", "--profile bugs_all --seed 1380396");
    expect(GREEN, "", "--profile bugs_all --seed 408");
    expect(GREEN, "", "--profile tolerate --seed 734");
}

TEST(slow_writes_do_not_put_off_the_comparison)
{
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/digest_by_time.sched --verbose | "
                              "sed '/-- heal/,$d' | grep 'diverged'"),
                     0);
}

TEST(a_blocked_replica_compares_digests)
{
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/blocked_outvote.sched --verbose | "
                              "sed '/-- heal/,$d' | grep 'diverged'"),
                     0);
}

TEST(the_only_state_reaches_the_blocked_replicas)
{
    seeds_pass("fill_right_blocked", 4);
}

TEST(a_suspect_computes_its_state_twice_before_it_sends_it)
{
    rule("donor_errs", "suspect", SAFETY);
    found("donor_errs_in_replay", "replay_digest", SAFETY);
    expect(GREEN, "", "--profile donor --seeds 40");
    expect(SAFETY, "suspect", "--profile donor --seeds 100");
    decides("donor_blocked_later", 0, 0);
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/donor_busy.sched --verbose | "
                              "sed '/-- heal/,$d' | grep 'is passed'"),
                     0);
}

TEST(a_wrong_replica_passes_on_the_longest_log)
{
    seeds_pass("wrong_longest_log", 4);
}

/* The excuse is refused, so no operator installs a fixed engine. */
TEST(a_tie_over_a_tolerated_result_ends_by_itself)
{
    expect(GREEN, "", "--schedule tests/sim/schedules/fill_standby_tie.sched --refuse undecided");
}

/* Both decisions are really taken, under faults. */
TEST(bugs_that_repeat)
{
    unsigned tolerated = 0, rejected = 0, filled = 0;
    expect(GREEN, "", "--profile bugs --seeds 150");
    const char *line = strstr(sh_output, " on average\n");
    assert_non_null(line);
    assert_int_equal(sscanf(line, " on average %u entries tolerated, %u rejected, %u", &tolerated,
                            &rejected, &filled),
                     3);
    assert_true(tolerated > 0 && rejected > 0 && filled > 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
