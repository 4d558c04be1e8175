/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the decisions of apply/errors.c on each cell of the table that opens engine.h, for
 * engines with and without files. */
#include <errno.h>

#include "raftlog/apply/apply.h"
#include "unit.h"

enum kind { IN_MEMORY, DURABLE, VIEWS_FILES, KINDS };

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user, (void)mark;
    return 0;
}

static int view_files(void *user, void *view, const char *dir)
{
    (void)user, (void)view, (void)dir;
    return 0;
}

/* Returns the state of member 1 among so many @voters. It is valid until the next call. */
static struct rguard_apply *member(enum kind kind, unsigned voters)
{
    static struct raft_server servers[] = {{.id = 1, .role = RAFT_VOTER},
                                           {.id = 2, .role = RAFT_VOTER}};
    static struct raft raft;
    static struct rguard_node node;
    static struct rguard_apply ap = {.node = &node, .raft = &raft};
    raft.configuration = (struct raft_configuration){.servers = servers, .n = voters};
    node.opt = (struct rguard_replica_options){.id = 1};
    ap.engine = (struct rguard_engine){.durable = kind == DURABLE ? durable : NULL,
                                       .view_files = kind == VIEWS_FILES ? view_files : NULL};
    return &ap;
}

static bool commit_reports_damage(const struct rguard_apply *ap, int error)
{
    return rguard__error_class(ap, RGUARD__CALLBACK_COMMIT, error) == RGUARD_ERROR_CORRUPTION;
}

TEST(a_shortage_is_the_same_for_every_callback)
{
    static const int shortages[] = {-ENOSPC, -EDQUOT, -EMFILE, -ENFILE, RGUARD_ENOTNOW};
    const struct rguard_apply *ap = member(DURABLE, 2);
    for (enum rguard__callback c = RGUARD__CALLBACK_NONE; c < RGUARD__CALLBACKS; c++) {
        for (size_t i = 0; i < sizeof shortages / sizeof *shortages; i++) {
            assert_int_equal(rguard__error_class(ap, c, shortages[i]), RGUARD_ERROR_SHORTAGE);
            assert_false(rguard__blames_snapshot(shortages[i]));
        }
        assert_int_equal(rguard__error_class(ap, c, RGUARD_ECORRUPT), RGUARD_ERROR_CORRUPTION);
        assert_int_equal(rguard__error_class(ap, c, -ENOMEM), RGUARD_ERROR_BUG);
        assert_int_equal(rguard__error_class(ap, c, -EAGAIN), RGUARD_ERROR_BUG);
    }
}

TEST(apply_and_queries_rebuild_only_for_a_corrupt_file)
{
    for (enum kind kind = IN_MEMORY; kind < KINDS; kind++) {
        const struct rguard_apply *ap = member(kind, 2);
        assert_false(rguard__is_damage_report(ap, 0));
        assert_false(rguard__is_damage_report(ap, -ENOMEM));
        assert_false(rguard__is_damage_report(ap, RGUARD_ECHECKSUM));
        assert_int_equal(rguard__is_damage_report(ap, RGUARD_ECORRUPT), kind != IN_MEMORY);
    }
}

TEST(commit_rebuilds_for_both_errors_with_any_engine)
{
    for (enum kind kind = IN_MEMORY; kind < KINDS; kind++) {
        const struct rguard_apply *ap = member(kind, 2);
        assert_false(commit_reports_damage(ap, -ENOMEM));
        assert_true(commit_reports_damage(ap, RGUARD_ECHECKSUM));
        assert_true(commit_reports_damage(ap, RGUARD_ECORRUPT));
    }
}

TEST(a_failed_snapshot_rebuilds_for_a_damaged_state_or_file)
{
    assert_false(rguard__blames_state(-ENOMEM));
    assert_true(rguard__blames_state(RGUARD_ECHECKSUM));
    assert_true(rguard__blames_state(RGUARD_ECANARY));
    assert_true(rguard__blames_state(RGUARD_EVIOLATION));
    assert_false(rguard__blames_state(RGUARD_ECORRUPT));
    assert_true(rguard__is_damage_report(member(VIEWS_FILES, 2), RGUARD_ECORRUPT));
}

TEST(a_load_takes_another_snapshot_unless_it_lacks_something)
{
    assert_false(rguard__blames_snapshot(0));
    assert_false(rguard__blames_snapshot(-ENOMEM));
    assert_false(rguard__blames_snapshot(RGUARD_EUNSUPPORTED));
    assert_true(rguard__blames_snapshot(RGUARD_ECHECKSUM));
    assert_true(rguard__blames_snapshot(RGUARD_ECORRUPT));
}

TEST(commit_rebuilds_the_state_of_a_sole_voter_that_links)
{
    struct rguard_apply *ap = member(VIEWS_FILES, 1);
    assert_true(commit_reports_damage(ap, RGUARD_ECORRUPT));
    ap->engine.flags = RGUARD_ENGINE_LINK_ALONE;
    assert_true(commit_reports_damage(ap, RGUARD_ECORRUPT));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
