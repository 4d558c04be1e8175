/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the periodic comparison of digests: when one begins, what ends it, and which replica
 * concludes that it has diverged. */

#include "shell.h"
#include "unit.h"
#include "wal/disk/data_dir.h"

#define EVERY 10u
#define OWN   0xaau
#define OTHER 0xbbu

static char dir[128]; /* A diverged replica writes a marker file. */

static uint64_t any_digest(void *user)
{
    (void)user;
    return OWN;
}

static void apply_up_to(struct shell *s, uint64_t index)
{
    while (s->raft.last_applied < index) {
        uint64_t i = ++s->raft.last_applied;
        s->rep.apply.digests.ring[i % RGUARD_DIGEST_RING] = (struct rguard_digest_at){i, OWN};
    }
    rguard__agreement_process(&s->rep.peers);
}

static void start(struct shell *s, unsigned n)
{
    shell_init(s, 1, n);
    shell_open(s, dir, "sync");
    s->rep.apply.engine.digest = any_digest;
    s->rep.apply.digests.every = EVERY;
    s->rep.node.opt.policy = RGUARD_POLICY_REWIND;
    shell_follow(s, 2, 2);
}

static void answer(struct shell *s, uint64_t peer, uint64_t index, uint64_t digest, uint64_t known)
{
    uint8_t body[24];
    rguard__put64(rguard__put64(rguard__put64(body, index), digest), known);
    rguard__on_frame(&s->rep, peer, RGUARD_FRAME_DIGEST, body, sizeof body);
}

static void answer_from(struct shell *s, uint64_t peer, uint64_t index, uint64_t digest)
{
    answer(s, peer, index, digest, 1);
}

/* Answers the queries with which the replica seeks the first entry that differs, which is @first. */
static void answer_search(struct shell *s, uint64_t first)
{
    const struct rguard_first_difference *d = &s->rep.peers.difference;
    for (unsigned rounds = 0; d->asked != 0; rounds++) {
        assert_true(rounds < 14 && !rguard__may_read(&s->rep));
        answer_from(s, d->peer, d->asked, d->asked < first ? OWN : OTHER);
    }
}

static bool open_at(const struct shell *s, uint64_t index)
{
    return s->rep.peers.agreement.index == index &&
           s->net.armed[RGUARD_TIMER_PROBE] == (index != 0);
}

TEST(test_every_so_many_entries)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY - 1);
    assert_int_equal(s.net.n_frames, 0);
    apply_up_to(&s, EVERY + 3); /* Several entries are applied in one loop step. */
    assert_int_equal(s.net.n_frames, 2);
    assert_int_equal(rguard__get64(s.net.frames[1].body), EVERY);
    apply_up_to(&s, EVERY + 4);
    assert_int_equal(s.net.n_frames, 2);
    rguard__probe_digests(&s.rep); /* the timer: nobody has answered */
    assert_int_equal(s.net.n_frames, 4);
    /* The peer replies with its newest digest, not the one asked for. */
    answer_from(&s, 3, EVERY - 1, OWN);
    assert_true(open_at(&s, EVERY));
    answer_from(&s, 3, EVERY, OWN);
    assert_true(open_at(&s, 0));
    rguard__probe_digests(&s.rep);
    assert_int_equal(s.net.n_frames, 4);
    apply_up_to(&s, 3 * EVERY);
    assert_true(open_at(&s, 3 * EVERY));
    shell_fini(&s);
}

TEST(test_the_minority_has_diverged)
{
    struct shell s;
    start(&s, 5);
    apply_up_to(&s, EVERY);
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 2, EVERY, OTHER); /* A peer counts only once. */
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 9, EVERY, OTHER); /* A node that is no member does not count. */
    answer_from(&s, 3, EVERY, OTHER);
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_SERVING);
    answer_from(&s, 4, EVERY, OTHER);
    answer_search(&s, 7);
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_CONTAINED);
    assert_true(s.rep.rewind.suspect);
    assert_int_equal(rguard__marker(&s.rep.node, RGUARD_MARKER_DOUBTED), 1);
    assert_non_null(strstr(s.log, "diverged: digest 00000000000000aa at index 10"));
    assert_non_null(strstr(s.log, "the first entry that differs is 7\n"));
    shell_fini(&s);
}

TEST(test_nobody_knows)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 3, EVERY, OTHER + 1);
    assert_true(open_at(&s, 0));
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_SERVING);
    assert_non_null(strstr(s.log, "no digest at index 10 has a majority"));
    shell_fini(&s);
}

/* A peer that has restarted can never answer for an earlier entry, so the next
 * comparison decides. */
TEST(test_peers_forget)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    answer_from(&s, 2, EVERY, OTHER);
    answer(&s, 3, EVERY, 0, 0);
    assert_true(open_at(&s, 0));
    assert_true(rguard__may_read(&s.rep));
    apply_up_to(&s, 2 * EVERY);
    assert_true(open_at(&s, 2 * EVERY));
    answer_from(&s, 2, 2 * EVERY, OTHER);
    answer_from(&s, 3, 2 * EVERY, OTHER);
    answer_search(&s, EVERY);
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_CONTAINED);
    shell_fini(&s);
}

/* The peers are asked again although no entry comes, since one may have rebuilt its state. */
static void compare_again(struct shell *s)
{
    s->net.now_ms += s->rep.node.opt.heartbeat_ms;
    rguard__agreement_tick(&s->rep.peers);
    assert_true(open_at(s, EVERY));
}

TEST(test_a_voter_that_gives_no_digest_delays_a_tie_by_half_a_timeout)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    const uint64_t began_ms = s.net.now_ms;
    for (; s.net.now_ms - began_ms < s.rep.node.opt.election_ms / 2; compare_again(&s)) {
        answer_from(&s, 2, EVERY, OTHER);
        answer(&s, 3, EVERY, 0, 0);
        assert_true(rguard__may_read(&s.rep));
    }
    answer_from(&s, 2, EVERY, OTHER);
    assert_non_null(strstr(s.log, "\"1\":\"00000000000000aa\",\"2\":\"00000000000000bb\"\n"));
    answer_search(&s, 4);
    assert_string_equal(rguard__difference_words(&s.rep.peers).text, "4");
    answer(&s, 3, EVERY, 0, 0);
    compare_again(&s);
    assert_false(rguard__may_read(&s.rep));
    answer_from(&s, 2, EVERY, OWN);
    assert_true(rguard__may_read(&s.rep));
    shell_fini(&s);
}

TEST(test_a_voter_that_has_diverged_makes_no_tie)
{
    struct shell s;
    start(&s, 2);
    rguard__peer_record(&s.rep.peers, 2)->handshake.diverged = true;
    apply_up_to(&s, EVERY);
    answer_from(&s, 2, EVERY, OTHER);
    assert_true(rguard__may_read(&s.rep));
    shell_fini(&s);
}

/* The peer has restarted from a snapshot, and knows nothing before that. Later it falls silent. */
TEST(test_the_search_for_the_first_difference_says_what_it_knows)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 3, EVERY, OTHER);
    answer(&s, 3, 5, 0, 0);
    answer_from(&s, 3, 7, OTHER);
    assert_int_equal(rguard__agreement_resume(&s.rep.peers), RGUARD_VERDICT_DEFERRED);
    s.net.now_ms += s.rep.node.opt.heartbeat_ms;
    assert_int_equal(rguard__agreement_resume(&s.rep.peers), RGUARD_VERDICT_DIVERGED);
    assert_non_null(strstr(s.log, "the first entry that differs is among 1 to 7\n"));
    shell_fini(&s);
}

/* A snapshot that is being stored may hold the error, so the verdict waits for it. */
TEST(test_waits_for_a_snapshot)
{
    struct shell s;
    start(&s, 5);
    apply_up_to(&s, EVERY);
    RGUARD_RAFT_PUT(&s.raft).data = &s;
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 3, EVERY, OTHER);
    answer_from(&s, 4, EVERY, OTHER);
    answer(&s, 5, EVERY, 0, 0); /* The last peer has forgotten, but the others have decided. */
    answer_search(&s, 1);
    assert_false(rguard__may_read(&s.rep));
    assert_true(open_at(&s, EVERY));
    RGUARD_RAFT_PUT(&s.raft).data = NULL;
    answer_from(&s, 3, EVERY, OTHER);
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_CONTAINED);
    shell_fini(&s);
}

/* Under load the next entry to compare is there before an answer about the last one is. */
TEST(test_entries_faster_than_answers)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    apply_up_to(&s, 5 * EVERY);
    assert_true(open_at(&s, EVERY));
    /* The entries come in one proposal batch. */
    apply_up_to(&s, EVERY + RGUARD_DIGEST_RING / 2);
    assert_true(open_at(&s, EVERY));
    s.net.now_ms += s.rep.node.opt.election_ms; /* no answer will come any more */
    rguard__agreement_process(&s.rep.peers);
    assert_true(open_at(&s, (EVERY + RGUARD_DIGEST_RING / 2) / EVERY * EVERY));
    shell_fini(&s);
}

/* A rollback replaces the state that the comparison was about. */
TEST(test_a_rollback_ends_the_comparison)
{
    struct shell s;
    start(&s, 3);
    apply_up_to(&s, EVERY);
    s.rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    rguard__agreement_process(&s.rep.peers);
    s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    answer_from(&s, 2, EVERY, OTHER);
    answer_from(&s, 3, EVERY, OTHER);
    assert_int_equal(s.rep.node.state.recovery, RGUARD_LADDER_SERVING);
    shell_fini(&s);
}

int main(void)
{
    sh_make_dir(dir, sizeof dir);
    int failed = run_all_tests(NULL, NULL);
    return sh_remove_dir(dir) != 0 || failed != 0;
}
