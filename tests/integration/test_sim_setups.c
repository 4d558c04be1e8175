/* SPDX-License-Identifier: Apache-2.0 */
/* These schedules show how a cluster is founded, and how its members recover from faults that last or
 * that they share. test_sim_stored.c requires each to pass. Here most must fail without a rule or an excuse. */
#include "sim_run.h"

TEST(rare_cases_are_judged_by_their_limits)
{
    skip_if_brief();
    rests_on("slow_voter_delays_election", "no_majority");
    rests_on("queries_wait_for_slow_member", "held_queries");
    rests_on("rot_in_open_view", "latent_damage");
    rests_on("each_voter_has_dead_link", "no_better_leader");
    rests_on("slow_preferred_returns", "slow_preferred");
    rests_on("no_space_to_repair", "no_space");
    rests_on("no_space_without_grant", "no_space");
    rests_on("first_state_is_wiped", "empty_majority");
    rests_on("entry_hides_later_one", "maybe_applied");
    rests_on("misuse_without_notice", "unwarned");
    rests_on("both_voters_are_damaged", "two_wrong");
    rests_on("dead_link_outlasts_short_timeouts", "unnoticed_cut");
    rests_on("wrong_address_and_damaged_log", "wrong_address");
    rests_on("leader_is_lost_in_promotion", "unfinished_change");
    rests_on("both_states_rot", "no_state_left");
    rests_on("wrong_address_and_dead_link", "wrong_address");
    rests_on("late_founder_is_needed", "late_founder");
    rests_on("majority_needs_full_backlog", "slow_majority");
    rests_on("short_backlog_is_applied", "replays");
    rests_on("promotion_keeps_lead", "promoting");
    rests_on("fault_between_load_crashes", "load_again");
    rests_on("reload_follows_failed_save", "reload_after_save");
    rests_on("only_source_is_damaged", "damaged_source");
    rests_on("restart_in_tie", "undecided");
    rests_on("deadly_queries_without_notice", "unwarned");
    rests_on("leader_drops_telling_entries", "no_cluster_id");
    rests_on("tie_keeps_needed_voter_out", "undecided");
    rests_on("slow_member_has_wrong_address", "wrong_address");
    rests_on("slow_leader_is_replaced", "no_notice");
    rests_on("quarantine_fills_disk", "no_space");
    rests_on("majority_needs_one_of_two_slow", "slow_majority");
    rests_on("findings_hold_queries", "held_queries");
    rests_on("broken_member_is_still_heard", "unnoticed_cut");
    rests_on("copy_hashes_rot_anew", "latent_damage");
    rests_on("all_learn_of_misuse_alone", "unwarned");
    rests_on("mistyped_founder_is_damaged", "wrong_address");
    rests_on("known_members_have_left", "unknown_members");
    rests_on("mitigation_awaits_redial", "unwarned");
    rests_on("damaged_saves_let_log_fill_disk", "log_takes_space");
    rests_on("knows_only_replaced_machine", "unknown_members");
    rests_on("held_queries_outlast_recovery", "held_queries");
    rests_on("both_followers_need_rotten_table", "damaged_source");
    rests_on("caller_resumes_while_cut_off", "unnoticed_cut");
    rests_on("old_build_is_needed", "no_majority");
    rests_on("old_build_on_disk_is_needed", "no_majority");
    rests_on("removed_without_state", "wrong_read");
    rests_on("new_voter", "poisoned");
    rests_on("unjudged_again", "unjudged_result");
    rests_on("foreign_directory_shows_nothing", "lost_write");
    rests_on("wrong_majority_confirms", "wrong_snapshot");
}

/* Requires the schedule @name to pass without the stated limit @excuse. */
static void needs_no(const char *name, const char *excuse)
{
    char arguments[160];
    (void)snprintf(arguments, sizeof arguments,
                   "--schedule tests/sim/schedules/%s.sched --refuse %s --seeds 4", name, excuse);
    expect(GREEN, "", arguments);
}

TEST(cases_close_to_a_limit_recover_by_themselves)
{
    skip_if_brief();
    needs_no("only_lost_member_has_applied", "maybe_applied");
    needs_no("holders_are_cut_apart", "no_peer");
    needs_no("slow_member_must_confirm", "slow_majority");
    needs_no("old_build_without_notice", "no_notice");
    needs_no("finding_uses_up_try", "maybe_applied");
    needs_no("rejection_outdates_snapshot", "forced_rejection");
    needs_no("own_snapshot_of_holder_crashes", "no_peer");
    needs_no("only_removed_member_has_log", "no_state_left");
    needs_no("late_candidate_loses", "late_candidate");
    needs_no("reload_follows_failed_load", "reload_after_save");
    needs_no("two_leaders_send_damage", "damaged_source");
    needs_no("confirmer_is_lost", "no_peer");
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
    ends_for("bad_sender_is_elected_again", "its state is wrong");
    ends_for("sole_voter_waits_then_loads_wrongly", "it cannot take part");
    ends_for("misdirected_write_hits_table", "policy is restart");
}

/* The schedule counts disk operations, so a change could move its crash out of the load unnoticed. */
TEST(the_power_fails_between_a_load_and_the_name_of_its_snapshot)
{
    assert_int_equal(
        simulate("",
                 "--schedule tests/sim/schedules/loses_note_of_unnamed_snapshot.sched --verbose | "
                 "grep -a -A3 'it is as a snapshot has left it' | grep -ac 'snapshot at 0,'"),
        0);
}

TEST(a_member_without_a_usable_state)
{
    found("mismatch_stays", "stateless", SAFETY);
    /* The save for a tie would come first. */
    found("wrong_state_is_saved", "same_entry,tie_rebuilds", SAFETY);
    found("bad_block_bars_election", "last_resort", LIVENESS);
    seeds_pass("fill_at_same_entry", 4);
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/sole_voter_is_deaf.sched --refuse sole_voter");
    seeds_pass("slow_member_holds_up", 4);
    seeds_pass("slow_member_is_elected", 16);
    found("nobody_confirms_fill", "last_source", LIVENESS);
}

TEST(a_remedy_does_no_more_harm_than_its_fault)
{
    skip_if_brief();
    found("load_bug_costs_log", "load_again", LIVENESS);
    found("save_crashes", "save_pause", LIVENESS);
    found("save_is_killed", "save_pause", LIVENESS);
    found("load_crashes_after_stop", "load_crashes", LIVENESS);
    found("skips_unspared", "only_others", SAFETY);
    found("needed_voter_is_probed", "only_others", SAFETY);
    found("all_ask_to_rebuild", "askers_yield", SAFETY);
    found("only_link_between_voters_rebuilds", "does_without", SAFETY);
    found("probe_counts_peer_that_goes_ahead", "reply_lapses", SAFETY);
    found("second_skip_asks_anew", "spared", SAFETY);
    found("silent_follower_cannot_lead", "spared", LIVENESS);
    found("stall_deposes_only_leader", "spared", LIVENESS);
    found("bad_request_keeps_database", "keeps_database", LIVENESS);
    found("retry_innocent_entry", "retries_block", LIVENESS);
    found("retry_flaky_entry", "retries_block", LIVENESS);
    found("snapshot_starves_engine", "engine_reserve", LIVENESS);
}

TEST(a_bug_that_all_share_costs_a_restart_or_two)
{
    skip_if_brief();
    found("misuse_repeats", "first_finding", LIVENESS);
    expect(LIVENESS, "",
           "--schedule tests/sim/schedules/misuse_at_same_moment.sched --refuse unwarned");
    found("deadly_queries", "holds_queries", LIVENESS);
    found("timeout_is_not_deadly", "only_deadly", SAFETY);
    found("error_is_not_deadly", "only_deadly", SAFETY);
}

TEST(a_body_on_its_callers_thread_shows_only_what_counts)
{
    skip_if_brief();
    found("body_sees_commit", "body_held", SAFETY);
    found("body_delays_close", "await_bodies", SAFETY);
    found("body_delays_load", "load_beside_loop", LIVENESS);
    found("body_delays_load", "load_beside_loop,await_bodies", SAFETY);
}

/* Each planted bug would pass if an oracle believed the replica, or looked only at the last state. */
TEST(an_excuse_rests_on_what_was_injected)
{
    skip_if_brief();
    found("floor_stays", "floor_ends", LIVENESS);
    found("floor_stays_on_follower", "floor_ends", LIVENESS);
    found("reload_applies_twice", "reload_once", SAFETY);
    found("full_disk_keeps_state", "durable_removal", SAFETY);
}

TEST(a_handover_by_choice_leaves_nobody_worse_off)
{
    skip_if_brief();
    found("handovers_starve", "waits_for_fill", LIVENESS);
    found("cut_off_by_priority", "hears_all", LIVENESS);
    found("leader_hears_less", "hears_more", LIVENESS);
    found("slow_leader", "slow_leader", LIVENESS);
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
    assert_int_equal(simulate("",
                              "--schedule tests/sim/schedules/copies_count_as_linked.sched "
                              "--verbose | grep -ac 'the snapshot shares none of its'"),
                     0);
}

/* The id is given in two steps, so a member that is down holds it up. */
TEST(a_cluster_without_an_id_gets_one)
{
    expect(GREEN, "", "--profile no_id --seeds 40");
    assert_int_equal(
        simulate("",
                 "--schedule tests/sim/schedules/id_waits_for_all_members.sched --verbose | "
                 "sed '1,/---- kill 3 10/d' | grep -c 'member of cluster'"),
        0);
    assert_string_equal(sh_output, "3\n");
}

TEST(founding)
{
    found("peer_list", "first_members", SAFETY);
    found("corrected_port", "first_members", LIVENESS);
    found("missed_founding_loss", "all_founders", LIVENESS);
    found("missed_founding_remove", "all_founders", LIVENESS);
    seeds_pass("split_first_vote", 4);
    expect(GREEN, "", "--profile founding --seeds 60");
    found("restart_ends_command", "found_command", SAFETY);
    found("restart_ends_command", "command_lapses", SAFETY);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
