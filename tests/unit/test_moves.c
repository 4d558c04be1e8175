/* SPDX-License-Identifier: Apache-2.0 */
/* A member gives up its list of new addresses once a peer shows that the cluster has them. */

#include "shell.h"

#include "unit.h"
#include "wal/disk/data_dir.h"

#define LISTED "127.0.0.1:9102"
#define LATER  "127.0.0.1:9202"

/* Node 1 returns with a list that moves node 2, hears @card, and catches up with its sender.
 * Returns whether it then follows a later move of node 2 and has deleted the list. */
static bool gives_up_its_list(struct rguard_membership_msg card)
{
    struct shell s;
    char dir[128];
    shell_init(&s, 1, 3);
    sh_make_dir(dir, sizeof dir);
    shell_open(&s, dir, "sync");
    struct rguard_peers *ps = &s.rep.peers;
    s.rep.node.opt.address = "127.0.0.1:9101";
    sh_exited(sh_run("touch %s/" RGUARD_FILE_ADDRESSES, dir), 0);
    assert_int_equal(raft_configuration_add(&ps->moves.list, 2, LISTED, RAFT_VOTER), 0);
    assert_string_equal(rguard__moved(ps, 2, LATER), LISTED);

    card.members = s.raft.configuration;
    card.last_index = 1;
    rguard__moves_on_reply(ps, 3, &card);
    const bool follows = strcmp(rguard__moved(ps, 2, LATER), LATER) == 0;
    rguard__moves_tick(ps);
    assert_int_equal(sh_count_names(dir, RGUARD_FILE_ADDRESSES), 1);
    shell_append(&s, 2, true);
    s.raft.last_applied = 1;
    rguard__moves_tick(ps);
    assert_int_equal(sh_count_names(dir, RGUARD_FILE_ADDRESSES), !follows);

    raft_configuration_close(&ps->moves.list);
    shell_fini(&s);
    assert_int_equal(sh_remove_dir(dir), 0);
    return follows;
}

TEST(test_a_leaders_reply_ends_the_list)
{
    assert_true(gives_up_its_list((struct rguard_membership_msg){.final = true}));
}

TEST(test_a_reply_with_old_addresses_does_not)
{
    assert_false(gives_up_its_list((struct rguard_membership_msg){.final = true, .moving = true}));
    assert_false(gives_up_its_list((struct rguard_membership_msg){.final = false}));
}

/* Node 1 is elected with a list that moves node 2. Returns whether it puts the list into the log,
 * before or after node 3 has replied with @card. */
static bool puts_its_list_into_the_log(struct rguard_membership_msg card)
{
    struct shell s;
    shell_init(&s, 1, 3);
    struct rguard_peers *ps = &s.rep.peers;
    s.rep.node.opt.address = s.addresses[0];
    assert_int_equal(raft_configuration_add(&ps->moves.list, 2, LISTED, RAFT_VOTER), 0);
    card.members = s.raft.configuration;
    card.last_index = 1;
    rguard__moves_on_reply(ps, 3, &(struct rguard_membership_msg){.moving = true});
    shell_lead(&s, 3);
    bool due = rguard__moves_due(ps);
    assert_true(due || rguard__moves_await_replies(ps));
    rguard__moves_on_reply(ps, 3, &card);
    due = due || rguard__moves_due(ps);
    assert_false(rguard__moves_await_replies(ps));
    raft_configuration_close(&ps->moves.list);
    shell_fini(&s);
    return due;
}

TEST(test_a_leader_asks_whether_its_list_is_outdated)
{
    assert_true(puts_its_list_into_the_log((struct rguard_membership_msg){.moving = true}));
    assert_false(puts_its_list_into_the_log((struct rguard_membership_msg){.moving = false}));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
