/* SPDX-License-Identifier: Apache-2.0 */
/* Which defects the libraft of this build has. Each is a short story, told to one stock server, that
 * returns whether it went wrong. The outcome must be what the tables of raftlog/libraft/README.md
 * say, where the symptoms are. */

#include "puppet.h"
#include "shell.h"
#include "unit.h"

static bool d1(void)
{
    lead();
    propose();
    end_append(RAFT_IOERR);
    return raft.state == RAFT_LEADER;
}

static bool d2(void)
{
    boot();
    hear_entries(2, 1, "2", 0);
    end_append(RAFT_IOERR);
    hear_entries(2, 2, "2", 0);
    return pup.n_appends == 2;
}

static bool d8(void)
{
    boot();
    hear_entries(2, 1, "", 0);
    pup.now += 1001;
    return !ask_vote(3, 3, POLITELY).vote_granted;
}

static bool d11(void)
{
    boot_with(3, "=2");
    elect();
    hear_result(2, 0, 2);
    return raft.commit_index == 2;
}

static bool d13(void)
{
    boot_with(3, "=22");
    hear_entries(3, 1, "", 0);
    return last_sent()->append_entries_result.last_log_index > 1;
}

static bool d14(void)
{
    static struct raft_transfer req;
    lead();
    GIVEN(raft_transfer(&raft, &req, 2, NULL) == 0);
    GIVEN(ask_vote(3, 4, DISRUPTING).vote_granted);
    return ask_vote(2, 4, DISRUPTING).vote_granted;
}

static bool d15(void)
{
    boot_with(3, "=+");
    GIVEN(raft.configuration.n == 4);
    hear_entries(3, 1, "3", 0);
    store_all();
    return raft.configuration.n == 4;
}

static bool d16(void)
{
    boot_with(1, "=2");
    return raft.state == RAFT_LEADER && raft.current_term == 2;
}

static bool d17(void)
{
    boot_with(2, "=-");
    tick_after(2000);
    return pup.n_sent == 0;
}

static bool d18(void)
{
    boot();
    GIVEN(ask_vote(2, 9, POLITELY).vote_granted);
    return ask_vote(3, 3, PRE_VOTE).term < 9;
}

static bool d19(void)
{
    boot();
    hear_snapshot(2, 5);
    store_snapshot();
    hear_entries(2, 3, "222", 0);
    return last_sent()->append_entries_result.rejected != 0;
}

static bool d20(void)
{
    static struct raft_change req;
    boot_with(3, "=2");
    elect();
    return raft_add(&raft, &req, 4, "4", NULL) == 0;
}

static bool d22(void)
{
    boot_with(3, "=-");
    return !ask_vote(2, 3, POLITELY).vote_granted;
}

static bool d23(void)
{
    boot();
    hear_entries(2, 1, "+", 0);
    tick_after(2000);
    store_all();
    return raft.configuration.n == 3;
}

static void snapshot_entry_2(void)
{
    raft_set_snapshot_threshold(&raft, 2);
    hear_entries(2, 2, "", 2);
    tick_after(1);
    GIVEN(pup.snapshot.index == 2);
}

static bool d24(void)
{
    boot_with(3, "=2");
    hear_entries(2, 2, "+", 0);
    store_all();
    snapshot_entry_2();
    return pup.snapshot.configuration.n == 4;
}

static bool d25(void)
{
    boot();
    hear_entries(2, 1, "+", 0);
    store_all();
    hear_snapshot(2, 5);
    store_snapshot();
    return raft.configuration_uncommitted_index != 0;
}

static bool d26(void)
{
    boot();
    hear_entries(3, 1, "333", 0);
    store_all();
    hear_snapshot(4, 3);
    return pup.put == NULL;
}

static bool d27(void)
{
    boot();
    hear_entries(2, 1, "2", 0);
    hear_entries(3, 1, "3", 0);
    hear_entries(4, 1, "2", 0);
    end_append(0);
    if (raft.last_stored == 2) {
        return true; /* the next write replaces it */
    }
    store_all();
    hear_entries(4, 1, "2", 2);
    store_all();
    return pup.applied != '2';
}

static bool d28(void)
{
    boot();
    tick_after(2000);
    hear_vote(true);
    GIVEN(raft.current_term == 3);
    tick_after(2000);
    return raft.current_term == 4;
}

static void lead_from_snapshot(void)
{
    lead();
    propose();
    const raft_index last = propose();
    store_all();
    raft_set_snapshot_threshold(&raft, (unsigned)last);
    raft_set_snapshot_trailing(&raft, 1);
    hear_result(2, 0, last);
    tick_after(1);
    store_snapshot();
}

/* Server 3 has nothing, and refuses each heartbeat. @return how many snapshots it is sent. */
static unsigned refuse_heartbeats(raft_term *last_term)
{
    unsigned snapshots = 0;
    pup.n_sent = 0;
    for (unsigned beat = 0, i = 0; beat < 6; beat++) {
        tick_after(100);
        for (; i < pup.n_sent; i++) {
            const struct raft_message *m = &pup.sent[i];
            if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
                *last_term = m->install_snapshot.last_term;
                snapshots++;
            } else if (m->server_id == 3) {
                hear_result(3, m->append_entries.prev_log_index, 0);
            }
        }
    }
    GIVEN(snapshots > 0);
    return snapshots;
}

static bool d29(void)
{
    raft_term term;
    lead_from_snapshot();
    return refuse_heartbeats(&term) > 1;
}

static bool d30(void)
{
    lead();
    const raft_index first = propose();
    propose();
    store_all();
    hear_result(2, 0, first);
    return raft.commit_index < first;
}

static bool d31(void)
{
    lead();
    const raft_index index = propose();
    store_all();
    hear_result(2, 0, index);
    tick_after(100);
    GIVEN(raft.last_applied == index);
    return pup.n_answered == 0;
}

static bool d32(void)
{
    boot();
    hear_entries(2, 1, "2+", 0);
    store_all();
    GIVEN(raft.configuration.n == 4);
    hear_entries(3, 2, "3", 0);
    store_all();
    return raft.configuration.n == 4;
}

static bool d33(void)
{
    lead();
    hear_result(3, 0, raft_last_index(&raft));
    tick_after(100);
    const raft_index index = propose();
    store_all();
    hear_result(2, 0, index);
    tick_after(100);
    GIVEN(last_sent()->server_id == 3);
    return last_sent()->append_entries.n_entries > 0;
}

static bool d34(void)
{
    boot_with(3, "=2");
    snapshot_entry_2();
    hear_snapshot(2, 5);
    store_snapshot();
    return false;
}

__attribute__((noinline, no_sanitize_address)) static void soil_stack(void)
{
    volatile char junk[16384];
    for (size_t i = 0; i < sizeof junk; i++) {
        junk[i] = 0x55;
    }
}

static bool d35(void)
{
    boot_with(3, "=222222");
    soil_stack();
    hear_entries(1, 9, "", 0);
    return last_sent()->append_entries_result.last_log_index != 7;
}

static bool d36(void)
{
    boot();
    hear_vote(true);
    return raft.current_term == 3;
}

static bool d37(void)
{
    boot_with(3, "=222");
    hear_entries(2, 4, "", 3);
    hear_entries(3, 2, "", 4);
    return raft.commit_index < 3;
}

static bool d38(void)
{
    raft_term term = 0;
    lead_from_snapshot();
    pup.snapshot.index++; /* the disk has a newer one by now */
    pup.snapshot.term++;
    refuse_heartbeats(&term);
    return term != pup.snapshot.term;
}

static bool d39(void)
{
    boot_with(3, "=2");
    hear_entries(2, 2, "", 2);
    hear_entries(3, 1, "3", 0);
    return raft.state != RAFT_UNAVAILABLE;
}

static bool d40(void)
{
    boot_with(3, "=22");
    hear_entries(3, 1, "", 3);
    return raft.last_applied > 1;
}

static bool d41(void)
{
    static struct raft_change req;
    boot_with(1, "=");
    return raft_assign(&raft, &req, 1, RAFT_STANDBY, NULL) == 0;
}

/* ---- no defects, but not the order of 0.15 --------------------------------------------------- */

static bool leader_applies_unstored(void)
{
    lead();
    const raft_index index = propose();
    hear_result(2, 0, index);
    hear_result(3, 0, index);
    const bool early = raft.last_applied == index;
    store_all();
    GIVEN(raft.last_applied == index);
    return early;
}

static bool follower_applies_unstored(void)
{
    boot();
    hear_entries(2, 1, "2", 2);
    const bool early = raft.last_applied == 2;
    store_all();
    GIVEN(raft.last_applied == 2);
    return early;
}

static bool first_leader_appends(void)
{
    boot();
    elect();
    return raft_last_index(&raft) > 1;
}

/* ---- the judge ------------------------------------------------------------------------------- */

struct story
{
    const char *name;
    bool (*goes_wrong)(void);
};

static void play(void *user)
{
    const struct story *s = user;
    _exit(s->goes_wrong() ? 78 : 0);
}

/* A crash is a yes, too; a sanitizer makes an exit code of it. */
static const char *outcome(bool (*goes_wrong)(void), bool adapted)
{
    char text[512];
    pup.adapted = adapted;
    const int status = forked(play, &(struct story){"", goes_wrong}, text, sizeof text);
    assert_false(WIFEXITED(status) && WEXITSTATUS(status) == 77);
    if (WIFSIGNALED(status)) {
        print_message("# %s %.*s\n", strsignal(WTERMSIG(status)), (int)strcspn(text, "\n"), text);
    }
    return status == 0 ? "no" : "yes";
}

static void is_as_the_manual_says(void **state)
{
    const struct story *s = *state;
    const char *has = outcome(s->goes_wrong, false);
    const int column = 3 + (RGUARD_LIBRAFT > 15) + (RGUARD_LIBRAFT > 18);
    print_message("# %s in " RGUARD_LIBRAFT_NAME ": %s\n", s->name, has);
    sh_exited(sh_run("grep '^| %s |' raftlog/libraft/README.md | cut -d'|' -f%d | tr -d ' \\n'",
                     s->name, column),
              0);
    assert_string_equal(sh_output, has);
}

TEST(test_the_adapter_works_around_its_defects)
{
    bool (*const stories[])(void) = {d31, d32, d33, d34, d35, d36};
    for (size_t i = 0; i < sizeof stories / sizeof *stories; i++) {
        assert_string_equal(outcome(stories[i], true), "no");
    }
}

static void differs(bool (*story)(void), bool stock_does)
{
    assert_string_equal(outcome(story, false), stock_does ? "yes" : "no");
    assert_string_equal(outcome(story, true), "no");
}

TEST(test_the_adapter_keeps_the_order)
{
    differs(leader_applies_unstored, RGUARD_LIBRAFT >= 18);
    differs(follower_applies_unstored, RGUARD_LIBRAFT == 22);
    differs(first_leader_appends, RGUARD_LIBRAFT == 18);
}

#define D(n) {"D" #n, d##n}

int main(void)
{
    static struct story stories[] = {D(1),  D(2),  D(8),  D(11), D(13), D(14), D(15), D(16),
                                     D(17), D(18), D(19), D(20), D(22), D(23), D(24), D(25),
                                     D(26), D(27), D(28), D(29), D(30), D(31), D(32), D(33),
                                     D(34), D(35), D(36), D(37), D(38), D(39), D(40), D(41)};
    for (size_t i = 0; i < sizeof stories / sizeof *stories; i++) {
        ADD_TEST(stories[i].name, is_as_the_manual_says, NULL, NULL, &stories[i]);
    }
    return run_all_tests(NULL, NULL);
}
