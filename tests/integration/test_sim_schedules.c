/* SPDX-License-Identifier: Apache-2.0 */
/* This runs the schedules in tests/sim/schedules/ that show the rules of a replica and the faults that
 * were found in it. Each passes, and one that has a switch fails when its rule is switched off. */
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
    passes("late_voter");
    found("d22", "d22", LIVENESS);
    found("d23", "d23", SAFETY);
    found("d24", "d24", SAFETY);
    found("d25", "d25", LIVENESS);
    found("d27", "d27", SAFETY);
    found("lone_notice", "d16", SAFETY);
    passes("old_leader");
    passes("outvoted_leads");
    passes("diverged_last_voter");
    passes("diverged_longest_log");
    passes("new_voters");
    passes("removed");
    passes("gasp_again");
    found("d22-unlisted", "d22,fresh_majority", LIVENESS);
    found("watcher_kill", "watcher", LIVENESS);
    found("watcher_hang", "watcher", LIVENESS);
    seeds_pass("rematch", GREEN_SEEDS);
    passes("stall_grace");
    found("stall_learn", "stall_learn", LIVENESS);
    seeds_pass("slow_entry", GREEN_SEEDS);
    seeds_pass("slow_entry_watched", GREEN_SEEDS);
    expect(GREEN, "", "--profile slow --seeds 20");
    found("stall_disk", "disk_hangs", LIVENESS);
    found("stall_path", "path_lost", LIVENESS);
    passes("deaf");
    found("last_voter", "last_voter", LIVENESS);
}

TEST(rules_of_healing)
{
    found("anchor", "anchor,repair_prev", SAFETY);
    passes("cut_revives");
    passes("empty_voter");
    passes("first_leader");
    passes("peer_lost_metadata");
    passes("cut_whole");
    passes("read_poisoned");
    seeds_pass("load_again", GREEN_SEEDS);
    passes("snapshot_read_again");
    found("resync", "resync_learner,floor_raise", SAFETY);
    found("resync_alone", "resync_learner", SAFETY);
    found("resync", "resync_vote", SAFETY);
    passes("resync");
    found("resync_alone", "resync_majority", SAFETY);
    passes("resync_two");
    found("lost_end", "high_water", SAFETY);
    found("lost_segment", "high_water,newest_segment", SAFETY);
    passes("second_cluster");
    found("torn_wait", "torn_wait", SAFETY);
    found("forgotten_vote", "floor_acks", SAFETY);
    passes("snapshots_two");
    passes("snapshots_last");
    expect(GREEN, "", "--profile all_rot --seeds 10");
}

/* Node 3 votes for node 2, is wiped, and helps to elect another leader of the same term. */
TEST(a_wiped_voter_of_five_votes_twice)
{
    passes("voted_twice");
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
    passes("full_all");
    found("full_reads", "roll_call", SAFETY);
    /* A leader that stays on its full disk acknowledges fewer than 100 writes. */
    assert_true(acknowledged("full_leader", "") > 200);
    assert_true(stays_up("full_torn", ""));
    assert_true(stays_up("full_resync", ""));
    passes("full_resync");
    passes("full_after_asking");
    passes("full_spare");
    passes("full_copy");
    passes("disk_stays_full");
    passes("log_takes_snapshots_space");
}

TEST(a_node_starts_with_what_its_disk_has)
{
    passes("empty_segment");
    passes("snapshot_only_copy");
    passes("snapshot_hit_at_start");
    passes("resync_meta_lost");
}

TEST(a_member_goes_back_to_the_first_release)
{
    passes("downgrade_cut_off");
    passes("old_first_write");
}

TEST(damaged_files_of_an_engine)
{
    passes("compaction_loops");
    seeds_pass("query_refused", 4);
    passes("damaged_link_returns");
    passes("exdev_blames_snapshot");
    passes("eio_blames_snapshot");
    passes("damage_is_saved");
    found("second_report", "damage_count", LIVENESS);
}

/* Each of these has two faults whose cures once got in each other's way. */
TEST(faults_that_meet)
{
    passes("better_follower_is_often_busy");
    passes("bad_sender_is_elected_again");
    passes("handshakes_behind_commands");
    passes("unverified_table_of_lying_disk");
    passes("demoted_leader_loses_link");
    passes("refusals_put_off_election");
    passes("segment_deleted_before_power_failure");
    /* A member without a state gets the leader's snapshot once, though it has asked the others too. */
    passes("fill_gives_way");
    assert_non_null(strstr(sh_output, " 3 snapshots sent"));
    passes("appends_complete_together");
    passes("load_fails_once");
    passes("damage_before_founding");
    passes("full_backlog_new_leader");
    passes("removed_leader_has_backlog");
    passes("slow_leader_fills");
    passes("knows_no_reachable_voter");
    passes("repair_needs_next_segment");
    passes("founder_has_damaged_state");
    passes("fill_after_shortage");
    passes("third_report");
    passes("slow_replay_lets_elect");
    passes("short_disk_loads_wrongly");
    passes("lost_machine_is_still_heard");
    passes("first_entry_is_not_dropped");
    passes("log_leaves_no_room");
    passes("snapshot_waits_for_commit");
    passes("first_slow_entries_block");
    passes("full_before_snapshot_is_due");
    passes("next_segment_beside_snapshot");
    passes("backlog_before_first_snapshot");
    passes("followers_restart_under_slow_leader");
    passes("young_leader_is_cut_off");
    passes("untried_successor_first");
    passes("slow_stop_before_return");
    passes("blocked_before_trial");
    passes("load_before_trial");
    passes("kill_beside_wrong_address");
    passes("empty_nodes_pass_founder");
    passes("founders_lose_a_connection");
    passes("join_during_replacement");
    passes("dies_while_it_stores");
    passes("full_beside_blocked_members");
    passes("overruled_by_spread_damage");
    passes("spread_damage_poisons");
    passes("small_disk_trims_at_start");
    passes("closing_leader_is_deposed");
    passes("demoted_leader_has_backlog");
    passes("handover_before_save");
    passes("loses_note_of_loaded_snapshot");
    passes("foreign_directory_shows_nothing");
    passes("damaged_link_fails_an_entry");
    passes("leaders_snapshot_takes_kept_space");
    passes("start_on_full_disk");
    passes("diverged_beside_absent_voter");
    passes("blocked_leader_fills_log");
    passes("load_crashes_on_full_disk");
    passes("full_disk_keeps_unloadable");
    passes("leaving_member_knows_peer");
    passes("stall_just_after_demotion");
    passes("blocked_leader_is_cut_off");
    passes("culprit_without_peers");
    passes("busy_leader_replaces_bad_snapshot");
    passes("successes_in_order");
}

TEST(wrong_content)
{
    found("wrong_snapshot", "vouch", SAFETY);
    found("wrong_snapshot", "tie", SAFETY);
    passes("third_decides");
    expect(GREEN, LAGS, "--schedule tests/sim/schedules/lagging_voter.sched");
    seeds_pass("later_dispute", GREEN_SEEDS);
    passes("new_voter");
    passes("verdict_deferred");
    passes("fill_rebuilt");
    passes("wrong_and_paused");
    passes("disputed_hands_over");
    passes("probation_non_voter");
    passes("probation_repairing");
    passes("fill_full_disk");
    seeds_pass("reload_again", GREEN_SEEDS);
    seeds_pass("restart_again", GREEN_SEEDS);
    passes("unjudged_again");
    passes("reload_retry");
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
    passes("probation_forgot");
    passes("outvoted_asks");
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
    passes("early_members");
    seeds_pass("priority", 4);
}

TEST(no_read_is_stale)
{
    found("read_deposed", "roll_call", SAFETY);
    passes("read_deposed");
    passes("read_standby");
    passes("read_late");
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
    passes("dispute_shared");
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
    expect(GREEN, "", "--schedule tests/sim/schedules/blocked_successor.sched");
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
    passes("two_blocked_dispute");
    passes("unjudged_blocked");
    passes("lagging_blocked");
    passes("digest_forgotten");
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/blocked_outvote.sched --verbose | "
                              "sed '/-- heal/,$d' | grep 'diverged'"),
                     0);
}

TEST(the_only_state_reaches_the_blocked_replicas)
{
    passes("fill_diverged");
    passes("fill_diverged_blocked");
    passes("fill_old_tie");
    passes("fill_wrong_blocked");
    passes("fill_unjudged");
    passes("fill_unjudged_clean");
    passes("fill_withheld");
    passes("fill_verdict");
    passes("fill_snapshot");
    seeds_pass("fill_right_blocked", 4);
    passes("fill_across");
    passes("fill_across_standby");
}

TEST(a_state_is_sent_only_if_it_was_computed_twice)
{
    rule("donor_errs", "computed_twice", SAFETY);
    found("donor_errs_in_replay", "replay_digest", SAFETY);
    expect(GREEN, "", "--profile donor --seeds 40 --refuse unconfirmed_snapshot");
    decides("donor_blocked_later", 0, 0);
    passes("donor_starts_early");
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/donor_busy.sched --verbose | "
                              "sed '/-- heal/,$d' | grep 'is passed'"),
                     0);
}

TEST(a_wrong_replica_passes_on_the_longest_log)
{
    seeds_pass("wrong_longest_log", 4);
}

TEST(a_member_that_missed_a_rejection_rebuilds_its_state)
{
    passes("reject_differs");
}

TEST(a_spare_holds_up_no_rejection)
{
    passes("reject_spare");
}

TEST(a_retry_is_no_copy_of_a_rejected_command)
{
    passes("reject_retry");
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
