/* SPDX-License-Identifier: Apache-2.0 */
/* What a node with a full disk takes. */
#include <errno.h>

#include "shell.h"
#include "unit.h"

enum { LEFT };

static struct shell s;
static char dir[128];
static uint64_t free_bytes;

static uint64_t room(struct rguard_disk *d)
{
    (void)d;
    return free_bytes;
}

static int set_up(void **state)
{
    static struct rguard_disk_ops ops;
    (void)state;
    shell_init(&s, 1, 3);
    sh_make_dir(dir, sizeof dir);
    shell_open(&s, dir, "sync");
    ops = *s.rep.node.disk->ops;
    ops.free_bytes = room;
    s.rep.node.disk->ops = &ops;
    free_bytes = 0;
    rguard__disk_full_check(&s.rep);
    return !s.rep.full.now;
}

static int tear_down(void **state)
{
    (void)state;
    switch_on();
    rguard__requests_free(&s.rep);
    shell_fini(&s);
    return sh_remove_dir(dir);
}

static void hear(uint64_t kind, uint64_t a, uint64_t b)
{
    uint8_t body[24];
    rguard__put64(rguard__put64(rguard__put64(body, kind), a), b);
    if (rguard__is_free_space_report(body)) {
        rguard__free_space_frame(&s.rep.peers, 2, body);
    }
}

TEST_WITH(test_only_what_fits_is_taken_and_sent, set_up, tear_down)
{
    struct raft_entry entries[] = {{.buf.len = 500000}, {.buf.len = 500000}};
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = 2,
                             .append_entries = {.entries = entries, .n_entries = 2}};
    rguard__disk_full_incoming(&s.rep, &m);
    assert_int_equal(m.append_entries.n_entries, 1);
    hear(LEFT, 100000, 0);
    rguard__disk_full_outgoing(&s.rep, &m);
    assert_int_equal(m.append_entries.n_entries, 0);
    s.net.now_ms += SHELL_ELECTION; /* the message that there is space may have been lost */
    assert_int_equal(rguard__free_space_of(&s.rep.peers, 2), UINT64_MAX);
}

TEST_WITH(test_no_snapshot_is_installed_without_space, set_up, tear_down)
{
    const struct raft_install_snapshot snapshot = {
        .term = 2, .last_index = 9, .last_term = 2, .data.len = 1u << 20};
    assert_false(rguard__snapshot_admit(&s.rep, &snapshot));
    free_bytes = 2u << 20;
    assert_true(rguard__disk_full_may_install(&s.rep, snapshot.data.len, 256u << 10));
}

TEST_WITH(test_a_proposal_that_does_not_fit, set_up, tear_down)
{
    s.rep.storage.compaction.failed_at = UINT64_MAX; /* no snapshot will help */
    assert_int_equal(rguard__disk_full_admit(&s.rep, 4u << 20), -ENOSPC);
}

/* An idle leader asks this before it advances the time. */
TEST_WITH(test_a_full_disk_is_not_ample_although_it_takes_small_commands, set_up, tear_down)
{
    assert_int_equal(rguard__disk_full_admit(&s.rep, 24), 0);
    assert_false(rguard__disk_is_ample(&s.rep));
    free_bytes = 1u << 30;
    s.net.now_ms += 10 * SHELL_ELECTION;
    rguard__disk_full_tick(&s.rep);
    assert_true(rguard__disk_is_ample(&s.rep));
}

TEST_WITH(test_a_snapshot_whose_digest_no_peer_remembers, set_up, tear_down)
{
    s.rep.peers.confirmation =
        (struct rguard_confirmation){.own.index = 9, .replies = {.other = 1, .unknown = 1}};
    assert_int_equal(rguard__snapshot_decide(&s.rep, false), RGUARD_SNAPSHOT_DISCARD);
    s.rep.peers.confirmation.replies.other = 0;
    assert_int_equal(rguard__snapshot_decide(&s.rep, false), RGUARD_SNAPSHOT_WITHHOLD);
}

/* The node leads term 3. Its predecessor may have acknowledged entry 4, which is not applied
 * here. */
static void lead_behind_the_last_leader(void)
{
    static struct raft_progress progress[3];
    for (int i = 0; i < 4; i++) {
        shell_append(&s, 2, true);
    }
    shell_lead(&s, 3);
    s.raft.leader_state.progress = progress;
    shell_append(&s, 3, false);
    s.raft.commit_index = s.raft.last_applied = 3;
}

/* The disk has had no room for an entry of the new term. */
TEST_WITH(test_a_lone_voter_is_ready_without_a_barrier, set_up, tear_down)
{
    lead_behind_the_last_leader();
    s.raft.configuration.n = 1;
    assert_string_equal(rguard_replica_not_ready(&s.rep), "catching up");
    s.raft.commit_index = s.raft.last_applied = 4;
    assert_null(rguard_replica_not_ready(&s.rep));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
