/* SPDX-License-Identifier: Apache-2.0 */
/* This runs the schedules in tests/sim/schedules/ that show how a cluster is founded, and how its members
 * recover from faults that last or that they share. */
#include "sim_run.h"

TEST(a_member_gets_its_leader_and_its_snapshot_in_time)
{
    passes("dead_link_after_kill");
    passes("dead_link_after_two_kills");
    passes("dead_link_after_removal");
    passes("short_disk_drops_sent_snapshot");
    passes("sent_snapshot_is_replaced");
    passes("short_disk_drops_log_of_member");
    passes("backlog_fills_disk");
    passes("log_fills_disk_before_budget");
    passes("log_without_state_fills_disk");
    passes("full_log_bars_install");
    passes("refusal_outlives_recovery");
    passes("refusal_outlives_close");
    passes("untried_entry_is_applied");
    passes("own_loads_leave_no_time_for_offers");
    passes("removed_files_hold_space");
    passes("loaded_snapshot_is_not_stored");
    passes("retry_after_removal");
    passes("sender_is_replaced_before_complaint");
    passes("shortage_spans_restarts");
    passes("handover_waits_for_old_build");
    passes("load_is_not_noted");
    passes("wrong_load_on_full_disk");
    passes("resync_outlives_known_members");
    passes("slow_leader_replays");
    passes("only_state_with_stranded_follower");
    passes("disk_fails_after_wrong_load");
    passes("reserve_bars_first_commit");
    passes("full_backlog_drops_entries");
    passes("restarts_put_off_preferred");
    passes("old_difference_after_probation");
    passes("lead_returns_within_tick");
    passes("leader_is_deaf_for_each_entry");
    passes("held_results_each_apply");
    passes("dead_link_after_own_removal");
    passes("mended_load_forgets_complaints");
    passes("lagging_member_has_answered");
    passes("install_counts_only_unwritten_end");
    passes("kept_state_frees_log_for_install");
    passes("replayed_snapshot_is_only_measured");
    passes("founder_has_torn_tail");
    passes("waiting_member_misses_removal");
    passes("only_first_state_is_damaged");
    passes("restart_awaits_blocking_load");
}

TEST(rare_cases_need_no_excuse)
{
    passes("unnoticed_cut_before_handover");
    passes("member_is_added_late");
    passes("sole_voter_is_slow");
    passes("new_log_is_damaged");
    passes("load_crashes_after_deploy");
    passes("load_crashes_after_stop");
    passes("two_mistype_one_address");
    passes("linked_rot_resyncs");
    passes("catch_up_in_bursts");
    passes("reset_during_partition");
    passes("wrong_digest_during_restarts");
    passes("short_disks_hand_over");
    passes("founder_misses_first_leader");
    passes("both_hellos_are_lost");
    passes("rejection_before_first_state");
    passes("deposed_leader_is_deaf");
    passes("link_is_down_after_partition");
    passes("first_state_comes_late");
    passes("each_short_disk_hands_over");
    passes("replaced_leader_stalls");
    passes("fast_clock_ends_shortage");
    passes("successors_have_dead_link");
    passes("first_writes_fill_link");
    passes("call_follows_starting_leader");
    passes("slow_member_reloads_before_trial");
    passes("hang_shortens_pause");
    passes("demotion_is_cut_off");
    passes("own_snapshots_fill_disk");
    passes("fixed_engine_is_fixed_once");
    passes("old_defaults_repair_snapshot");
    passes("old_frames_hold_up_connection");
    passes("new_leader_replays");
    passes("crash_cuts_successful_start");
    passes("kept_database_outlives_second_start");
    passes("successor_does_not_hear_complainer");
    passes("reply_of_dead_leader_lapses");
    passes("load_bug_hinders_resync");
}

TEST(rare_cases_are_judged_by_their_limits)
{
    rests_on("slow_voter_delays_election", "no_majority");
    rests_on("queries_wait_for_slow_member", "held_queries");
    rests_on("rot_in_open_view", "latent_damage");
    rests_on("blocking_reload_fails", "blocking_reload");
    rests_on("only_lost_member_has_applied", "maybe_applied");
    rests_on("each_voter_has_dead_link", "no_better_leader");
    rests_on("slow_preferred_returns", "slow_preferred");
    rests_on("no_space_to_repair", "no_space");
    rests_on("holders_are_cut_apart", "no_peer");
    rests_on("no_space_without_grant", "no_space");
    rests_on("first_state_is_wiped", "empty_majority");
    rests_on("entry_hides_later_one", "maybe_applied");
    rests_on("misuse_without_notice", "unwarned");
    rests_on("both_voters_are_damaged", "two_wrong");
    rests_on("demoted_leader_stays", "demoted_leader");
    rests_on("dead_link_outlasts_short_timeouts", "unnoticed_cut");
    rests_on("wrong_address_and_damaged_log", "wrong_address");
    rests_on("leader_is_lost_in_promotion", "unfinished_change");
    rests_on("both_states_rot", "no_state_left");
    rests_on("wrong_address_and_dead_link", "wrong_address");
    rests_on("late_founder_is_needed", "late_founder");
    rests_on("old_log_takes_space", "log_takes_space");
    rests_on("majority_needs_full_backlog", "slow_majority");
    rests_on("old_defaults_replay", "replays");
    rests_on("promotion_keeps_lead", "promoting");
    rests_on("fault_between_load_crashes", "load_again");
    rests_on("reload_follows_failed_save", "reload_after_save");
    rests_on("only_source_is_damaged", "damaged_source");
    rests_on("restart_in_tie", "undecided");
    rests_on("deadly_queries_without_notice", "unwarned");
    rests_on("leader_drops_telling_entries", "no_cluster_id");
    rests_on("tie_keeps_needed_voter_out", "undecided");
    rests_on("old_build_without_notice", "no_notice");
    rests_on("slow_member_has_wrong_address", "wrong_address");
    rests_on("finding_uses_up_try", "maybe_applied");
    rests_on("slow_leader_is_replaced", "no_notice");
    rests_on("quarantine_fills_disk", "no_space");
    rests_on("majority_needs_one_of_two_slow", "slow_majority");
    rests_on("findings_hold_queries", "held_queries");
    rests_on("broken_member_is_still_heard", "unnoticed_cut");
    rests_on("rejection_outdates_snapshot", "forced_rejection");
    rests_on("own_snapshot_of_holder_crashes", "no_peer");
    rests_on("wrong_majority_confirms", "two_wrong");
    rests_on("copy_hashes_rot_anew", "latent_damage");
    rests_on("slow_member_must_confirm", "slow_majority");
    rests_on("all_learn_of_misuse_alone", "unwarned");
    rests_on("only_removed_member_has_log", "no_state_left");
    rests_on("mistyped_founder_is_damaged", "wrong_address");
    rests_on("known_members_have_left", "unknown_members");
    rests_on("busy_voter_campaigns_late", "late_candidate");
    rests_on("only_slow_member_confirms", "slow_majority");
    rests_on("mitigation_awaits_redial", "unwarned");
    rests_on("damaged_saves_let_log_fill_disk", "log_takes_space");
    rests_on("late_candidate_loses", "late_candidate");
    rests_on("knows_only_replaced_machine", "unknown_members");
    rests_on("held_queries_outlast_recovery", "held_queries");
    rests_on("reload_follows_failed_load", "reload_after_save");
    rests_on("full_disk_costs_confirmed_snapshot", "no_peer");
    rests_on("both_followers_need_rotten_table", "damaged_source");
    rests_on("two_leaders_send_damage", "damaged_source");
    rests_on("caller_resumes_while_cut_off", "unnoticed_cut");
    rests_on("old_build_is_needed", "no_majority");
    rests_on("old_build_on_disk_is_needed", "no_majority");
}

/* Requires the schedule @name to pass, with a process that ends for the cause with these @words. */
static void ends_for(const char *name, const char *words)
{
    sh_exited(
        sh_run(
            "said=$(%s/rguard-sim --shrink 0 --verbose --schedule tests/sim/schedules/%s.sched) && "
            "echo \"$said\" | grep -ac 'ends: %s'",
            sh_testing_bin(), name, words),
        0);
}

TEST(a_process_may_end_for_a_fault_that_has_struck_it)
{
    ends_for("damage_while_awaiting_resync", "it cannot take part");
    ends_for("full_disk_at_founding", "its storage failed");
    ends_for("crashing_snapshots_fill_disk", "its state is wrong");
    ends_for("sole_voter_waits_then_loads_wrongly", "it cannot take part");
    ends_for("misdirected_write_hits_table", "policy is restart");
}

TEST(a_member_without_a_usable_state)
{
    found("mismatch_stays", "stateless", SAFETY);
    found("fill_at_same_entry", "can_fill", LIVENESS);
    passes("mismatch_spreads");
    passes("two_save_wrongly");
    found("wrong_state_is_saved", "same_entry", SAFETY);
    found("bad_block_bars_election", "last_resort", LIVENESS);
    passes("mismatch_bars_election");
    passes("sole_voter_stays_out");
    passes("removed_without_state");
    seeds_pass("fill_at_same_entry", 4);
    passes("damaged_snapshot_returns");
    passes("backlog_is_deaf");
    passes("closing_follower_is_deaf");
    passes("crashing_snapshot_returns");
    passes("rebuild_is_deaf");
    passes("reload_is_deaf");
    passes("rejection_is_deaf");
    passes("sole_voter_is_deaf");
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/sole_voter_is_deaf.sched --refuse sole_voter");
    seeds_pass("slow_member_holds_up", 4);
    seeds_pass("slow_member_is_elected", 16);
    passes("slow_member_stores_late");
    passes("slow_member_is_unheard");
    passes("replay_begins_beyond_limit");
    passes("resync_ends_twice");
    found("nobody_confirms_fill", "only_state", LIVENESS);
    passes("confirmer_is_lost");
    expect(LIVENESS, "", "--schedule tests/sim/schedules/confirmer_is_lost.sched --refuse no_peer");
}

TEST(a_remedy_does_no_more_harm_than_its_fault)
{
    found("load_bug_costs_log", "load_again", LIVENESS);
    found("save_crashes", "save_pause", LIVENESS);
    found("save_is_killed", "save_pause", LIVENESS);
    passes("log_grows_while_save_pauses");
    passes("install_needs_paused_save");
    found("load_crashes", "load_crashes", LIVENESS);
    found("skips_unspared", "only_others", SAFETY);
    found("needed_voter_is_probed", "only_others", SAFETY);
    found("all_ask_to_rebuild", "askers_yield", SAFETY);
    found("second_skip_asks_anew", "spared", SAFETY);
    found("sender_asks_before_reload", "spared", SAFETY);
    found("silent_follower_cannot_lead", "spared", LIVENESS);
    found("stall_deposes_only_leader", "spared", LIVENESS);
    found("bad_request_keeps_database", "keeps_database", LIVENESS);
    passes("quick_retry_keeps_database");
    passes("second_bad_request_keeps_database");
    passes("rebuilds_in_turn_load_slowly");
    passes("due_rebuild_replays_slowly");
    passes("engine_fault_costs_database");
    found("retry_innocent_entry", "retries_block", LIVENESS);
    passes("retry_without_end");
    found("retry_flaky_entry", "retries_block", LIVENESS);
    found("old_build_complains", "one_handover", LIVENESS);
    found("snapshot_starves_engine", "engine_reserve", LIVENESS);
    passes("follower_loads_wrongly");
    passes("crash_in_load_blames_sender");
    passes("only_snapshot_is_rejected");
    passes("damage_reports_stay_own");
    passes("removed_member_is_spared");
    passes("read_errors_fail_one_start");
    passes("two_voters_put_off_resync");
    passes("slow_member_counts_old_replies");
    passes("torn_wait_before_first_state");
    passes("shortage_outlasts_log");
}

TEST(a_bug_that_all_share_costs_a_restart_or_two)
{
    found("misuse_repeats", "first_finding", LIVENESS);
    passes("misuse_at_same_moment");
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/misuse_at_same_moment.sched --refuse unwarned");
    found("deadly_queries", "holds_queries", LIVENESS);
    found("timeout_is_not_deadly", "only_deadly", SAFETY);
    found("error_is_not_deadly", "only_deadly", SAFETY);
}

TEST(a_body_on_its_callers_thread_shows_only_what_counts)
{
    found("body_sees_commit", "body_held", SAFETY);
    passes("body_awaits_own_barrier");
    passes("body_outlasts_rejection");
    found("body_delays_close", "await_bodies", SAFETY);
    found("body_delays_load", "load_beside_loop", LIVENESS);
    found("body_delays_load", "load_beside_loop,await_bodies", SAFETY);
}

/* Each planted bug would pass if an oracle believed the replica, or looked only at the last state. */
TEST(an_excuse_rests_on_what_was_injected)
{
    found("floor_stays", "floor_ends", LIVENESS);
    found("floor_stays_on_follower", "floor_ends", LIVENESS);
    found("reload_applies_twice", "reload_once", SAFETY);
    found("full_disk_keeps_state", "durable_removal", SAFETY);
    passes("abort_after_misdirected_write");
}

TEST(a_handover_by_choice_leaves_nobody_worse_off)
{
    found("handovers_starve", "waits_for_fill", LIVENESS);
    found("cut_off_by_priority", "hears_all", LIVENESS);
    found("leader_hears_less", "hears_more", LIVENESS);
    found("slow_leader", "slow_leader", LIVENESS);
    passes("preferred_waits_longer");
    passes("waiting_leader_gives_way");
    passes("cut_off_from_leader");
    passes("cut_off_member_is_elected");
    passes("blocked_log_leaves_room");
    passes("slow_leader_stays");
    passes("dead_link_is_unnoticed");
    /* These four rest on a stated limit. */
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/short_disk_loads_wrongly.sched --refuse damaged_source");
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/dead_link_is_unnoticed.sched --seeds 40 --refuse "
           "unnoticed_cut");
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/cut_off_from_leader.sched --refuse no_handover");
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/slow_leader_stays.sched --refuse no_handover");
}

TEST(a_snapshot_is_due_by_what_it_costs)
{
    passes("returning_member_replays");
    passes("copies_count_as_linked");
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/copies_count_as_linked.sched "
                              "--verbose | grep -ac 'the snapshot shares none of its'"),
                     0);
    passes("leader_lacks_barrier");
}

TEST(founding)
{
    found("peer_list", "first_members", SAFETY);
    found("corrected_port", "first_members", LIVENESS);
    found("missed_founding_loss", "all_founders", LIVENESS);
    found("missed_founding_remove", "all_founders", LIVENESS);
    passes("source_has_short_list");
    passes("dropped_first_entry_returns");
    passes("state_awaited_with_short_list");
    passes("shortage_ends_founder");
    passes("founding_id_shown");
    passes("founding_token_kept");
    passes("tokens_agree");
    passes("wrong_address_and_loss");
    passes("founder_counts_a_witness");
    passes("other_token_follows");
    seeds_pass("split_first_vote", 4);
    passes("foreign_no_metadata");
    passes("foreign_no_id_no_metadata");
    expect(GREEN, "", "--profile founding --seeds 60");
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
