/* SPDX-License-Identifier: Apache-2.0 */
/* Tests probation: which replies end it, which do not, and that a disagreement ends the process. */

#include "shell.h"
#include "unit.h"

static uint64_t any_digest(void *user)
{
    (void)user;
    return 0;
}

static uint64_t digest_of(uint64_t index)
{
    return index * 0x9e3779b97f4a7c15u;
}

static void applied(struct shell *s, uint64_t index, bool command)
{
    s->raft.last_applied = index;
    if (command) {
        s->rep.apply.digests.ring[index % RGUARD_DIGEST_RING] =
            (struct rguard_digest_at){index, digest_of(index)};
    }
}

/* A replica of @n that has applied ten commands and was just rolled back. */
static void on_probation(struct shell *s, unsigned n)
{
    shell_init(s, 1, n);
    s->rep.apply.engine.digest = any_digest;
    for (uint64_t i = 1; i <= 10; i++) {
        applied(s, i, true);
    }
    shell_follow(s, n > 1 ? 2 : 1, 2);
    s->rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    rguard__probation_begin(&s->rep.peers);
}

static void answer_from(struct shell *s, uint64_t peer, uint64_t index, uint64_t digest,
                        uint64_t known)
{
    uint8_t body[24];
    rguard__put64(rguard__put64(rguard__put64(body, index), digest), known);
    rguard__on_frame(&s->rep, peer, RGUARD_FRAME_DIGEST, body, sizeof body);
}

static bool over(const struct shell *s)
{
    return s->rep.node.state.recovery == RGUARD_LADDER_SERVING;
}

TEST(test_asks_everybody_from_the_loop)
{
    struct shell s;
    on_probation(&s, 3);
    assert_int_equal(s.net.n_frames, 0); /* begin is called inside libraft */
    assert_true(s.net.armed[RGUARD_TIMER_PROBE]);
    assert_int_equal(s.net.due_ms[RGUARD_TIMER_PROBE], s.net.now_ms);
    rguard__probe_digests(&s.rep);
    assert_int_equal(s.net.n_frames, 2);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(s.net.frames[i].to, 2 + i);
        assert_int_equal(s.net.frames[i].type, RGUARD_FRAME_DIGEST_ASK);
        assert_int_equal(s.net.frames[i].len, 8);
        assert_int_equal(rguard__get64(s.net.frames[i].body), 10);
    }
    assert_int_equal(s.net.due_ms[RGUARD_TIMER_PROBE], s.net.now_ms + s.rep.node.opt.heartbeat_ms);
    shell_fini(&s);
}

TEST(test_one_of_three_is_enough)
{
    struct shell s;
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 3, 10, digest_of(10), 1);
    assert_true(over(&s));
    assert_false(s.net.armed[RGUARD_TIMER_PROBE]);
    shell_fini(&s);
}

TEST(test_two_of_five)
{
    struct shell s;
    on_probation(&s, 5);
    rguard__probe_digests(&s.rep);
    assert_int_equal(s.net.n_frames, 4);
    answer_from(&s, 3, 10, digest_of(10), 1);
    assert_false(over(&s));
    for (int i = 0; i < 5; i++) {
        answer_from(&s, 3, 10, digest_of(10), 1); /* A peer counts only once. */
    }
    assert_false(over(&s));
    answer_from(&s, 5, 10, digest_of(10), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

TEST(test_alone)
{
    struct shell s;
    on_probation(&s, 1);
    rguard__probe_digests(&s.rep);
    assert_true(over(&s));
    assert_int_equal(s.net.n_frames, 0);
    shell_fini(&s);
}

/* The only voter is a majority, but a non-voter is no part of it. */
TEST(test_non_voter_needs_the_only_voter)
{
    struct shell s;
    on_probation(&s, 2);
    s.servers[0].role = RAFT_STANDBY;
    s.rep.node.divergence.index = 5;
    for (unsigned i = 0; i < 20; i++) {
        s.net.now_ms += s.rep.node.opt.election_ms;
        fake_channel_drain(&s.net, 0);
        rguard__probe_digests(&s.rep);
        assert_false(over(&s));
    }
    answer_from(&s, 2, 10, digest_of(10), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

/* Lets half an election timeout pass, in which the peers up to @last show that they are running, and
 * have no digest to compare. */
static void wait_beside(struct shell *s, uint64_t last)
{
    s->net.now_ms += (s->rep.node.opt.election_ms + 1) / 2;
    for (uint64_t peer = 2; peer <= last; peer++) {
        s->rep.peers.states[peer - 2].heard_ms = s->net.now_ms;
    }
    fake_channel_drain(&s->net, 0);
    rguard__probe_digests(&s->rep);
}

/* A diverged replica leads unconfirmed only if all voters run, and the last one has had time to
 * disagree. */
TEST(test_returning_voter_gets_time_to_disagree)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.divergence.index = 5;
    for (unsigned i = 0; i < 40; i++) {
        wait_beside(&s, 2);
    }
    wait_beside(&s, 3);
    assert_false(over(&s));
    wait_beside(&s, 3);
    assert_true(over(&s));
    assert_non_null(strstr(s.log, "nobody else can lead"));
    shell_fini(&s);
}

/* Not known, another index, a shape that is wrong: none of it counts, for or against. */
TEST(test_what_does_not_count)
{
    struct shell s;
    uint8_t body[64] = {0};
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 9, digest_of(9), 0);
    answer_from(&s, 2, 10, digest_of(10), 2);
    answer_from(&s, 2, 9, digest_of(9), 1);
    answer_from(&s, 2, 11, digest_of(11), 1);
    answer_from(&s, 2, 11, 1, 1);
    rguard__put64(rguard__put64(rguard__put64(body, 10), digest_of(10)), 1);
    for (size_t len = 0; len < sizeof body; len++) {
        if (len != 24) {
            rguard__on_frame(&s.rep, 2, RGUARD_FRAME_DIGEST, body, len);
        }
        if (len != 8) {
            rguard__on_frame(&s.rep, 2, RGUARD_FRAME_DIGEST_ASK, body, len);
        }
    }
    assert_false(over(&s));
    assert_int_equal(s.net.n_frames, 2); /* the two questions, no answer to nonsense */
    answer_from(&s, 2, 10, digest_of(10), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

/* A peer that has started anew knows nothing of an entry from before: another one is asked about. */
TEST(test_peers_forget)
{
    struct shell s;
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, 0, 0);
    assert_false(over(&s));
    applied(&s, 12, true);
    rguard__probe_digests(&s.rep);
    assert_int_equal(rguard__get64(s.net.frames[s.net.n_frames - 1].body), 12);
    answer_from(&s, 2, 12, digest_of(12), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

TEST(test_one_forgets_the_others_count)
{
    struct shell s;
    on_probation(&s, 5);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 3, 10, digest_of(10), 1);
    answer_from(&s, 2, 10, 0, 0);
    rguard__probe_digests(&s.rep); /* there is no newer entry */
    assert_false(over(&s));
    answer_from(&s, 4, 10, digest_of(10), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

static void ask_again(void *user)
{
    struct shell *s = user;
    rguard__probe_digests(&s->rep);
}

/* The peer has installed a snapshot beyond what this replica has applied, and its log is too short
 * to lead. A restarted process is not on probation, so a diverged one would be wrong again. */
TEST(test_nothing_in_common_and_nobody_leads)
{
    struct shell s;
    char text[1024];
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, 0, 0);
    rguard__probe_digests(&s.rep);
    s.net.now_ms += 3 * s.rep.node.opt.election_ms;
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, 0, 0);
    assert_true(died_of(forked(ask_again, &s, text, sizeof text), SIGABRT));
    assert_non_null(strstr(text, "nothing that can be compared"));
    s.rep.node.divergence.index = true;
    rguard__probe_digests(&s.rep);
    assert_false(over(&s));
    shell_fini(&s);
}

/* Only this replica knows that entry 10 is committed, and so nobody else can lead: what the others have
 * applied is enough when nobody has led for long. */
TEST(test_older_index_when_nobody_leads)
{
    struct shell s;
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    s.net.now_ms += 3 * s.rep.node.opt.election_ms - 1;
    answer_from(&s, 2, 9, digest_of(9), 1);
    assert_false(over(&s));
    s.rep.libraft.leader_heard_ms = s.net.now_ms;
    s.net.now_ms += 3 * s.rep.node.opt.election_ms - 1;
    answer_from(&s, 2, 9, digest_of(9), 1);
    assert_false(over(&s));
    s.net.now_ms++;
    answer_from(&s, 2, 9, digest_of(9), 0);
    answer_from(&s, 2, 11, digest_of(11), 1); /* not applied here */
    assert_false(over(&s));
    answer_from(&s, 2, 9, digest_of(9), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

static void disagree(void *user)
{
    struct shell *s = user;
    answer_from(s, 2, 10, digest_of(10) ^ 1, 1);
}

/* The next process is not on probation: it must not start from a snapshot that may hold the same state. */
TEST(test_disagreement_ends_the_process)
{
    struct shell s;
    char text[1024], dir[128];
    on_probation(&s, 5);
    sh_make_dir(dir, sizeof dir);
    shell_open(&s, dir, "sync");
    assert_int_equal(sh_run("touch %s/snapshot-%020d-%020d", dir, 8, 2), 0);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 3, 10, digest_of(10), 1);
    assert_true(died_of(forked(disagree, &s, text, sizeof text), SIGABRT));
    assert_non_null(strstr(text, "diverged"));
    assert_non_null(strstr(text, "the process ends"));
    assert_int_equal(sh_count_names(dir, "snapshot-"), 1);
    assert_int_equal(rguard__marked_verdict(dir, 8), RGUARD_SNAP_DOUBTED);
    shell_fini(&s);
    assert_int_equal(sh_remove_dir(dir), 0);
}

/* The next process would come to the same state. It does not lead until somebody agrees. */
TEST(test_rebuilt_and_still_diverged)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.divergence.index = true;
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, digest_of(10) ^ 1, 1);
    answer_from(&s, 3, 10, digest_of(10) ^ 1, 1);
    assert_false(over(&s));
    assert_non_null(strstr(s.log, "this replica does not lead"));
    answer_from(&s, 3, 10, digest_of(10), 1); /* it has been made anew as well */
    assert_true(over(&s));
    assert_false(s.rep.node.divergence.index);
    shell_fini(&s);
}

/* What was wrong at the entry may be overwritten since: a newer one is asked about. */
TEST(test_diverged_and_right_again)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.divergence.index = true;
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, digest_of(10) ^ 1, 1);
    applied(&s, 12, true);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 12, digest_of(12), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

static void hear_of_entry_5(void *user)
{
    answer_from(user, 2, 5, digest_of(5), 1);
}

/* Nobody leads, and what the peer has is older than anything that is known here. */
TEST(test_peer_is_too_old)
{
    struct shell s;
    char text[1024];
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    s.rep.apply.digests.ring[5] = (struct rguard_digest_at){0, 0};
    s.net.now_ms += 3 * s.rep.node.opt.election_ms;
    assert_true(died_of(forked(hear_of_entry_5, &s, text, sizeof text), SIGABRT));
    s.rep.node.divergence.index = true; /* the next process would lead, with the same state */
    assert_int_equal(forked(hear_of_entry_5, &s, text, sizeof text), 0);
    shell_fini(&s);
}

TEST(test_disagreement_outside_probation_is_somebody_elses)
{
    struct shell s;
    on_probation(&s, 3);
    rguard__probe_digests(&s.rep);
    answer_from(&s, 2, 10, digest_of(10), 1);
    assert_true(over(&s));
    answer_from(&s, 3, 10, digest_of(10) ^ 1, 1); /* late; its own probation will tell it */
    assert_true(over(&s));
    shell_fini(&s);
}

static uint64_t asked_about(struct shell *s)
{
    fake_channel_drain(&s->net, 0);
    rguard__probe_digests(&s->rep);
    assert_true(s->net.n_frames > 0);
    return rguard__get64(s->net.frames[0].body);
}

/* The same index again and again, until nobody can be expected to remember it. */
TEST(test_index_is_chosen_again)
{
    struct shell s;
    on_probation(&s, 5);
    assert_int_equal(asked_about(&s), 10);
    answer_from(&s, 2, 10, digest_of(10), 1);
    uint64_t last = 10 + RGUARD_DIGEST_RING / 2;
    for (uint64_t i = 11; i < last; i++) {
        applied(&s, i, true);
    }
    assert_int_equal(asked_about(&s), 10);
    applied(&s, last, true);
    assert_int_equal(asked_about(&s), last);
    /* What was agreed on before is no evidence about the new index. */
    answer_from(&s, 3, last, digest_of(last), 1);
    assert_false(over(&s));
    answer_from(&s, 2, 10, digest_of(10), 1);
    assert_false(over(&s));
    answer_from(&s, 2, last, digest_of(last), 1);
    assert_true(over(&s));
    shell_fini(&s);
}

/* Barriers and configurations have no digest: the command before them is asked about. */
TEST(test_last_entry_was_no_command)
{
    struct shell s;
    on_probation(&s, 3);
    applied(&s, 11, false);
    applied(&s, 12, false);
    assert_int_equal(asked_about(&s), 10);
    shell_fini(&s);
}

/* An entry that is not a command has the digest of the command before it, wherever a loop step has
 * ended, because a peer may have stopped at such an entry. */
TEST(test_every_entry_has_a_digest)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.apply.digests.present = 77;
    s.rep.apply.digests.index = 0; /* as after a snapshot: nobody knows what lies before */
    s.raft.last_applied = 20;
    rguard__digest_catch_up(&s.rep.apply);
    assert_null(rguard__digest_at(&s.rep.apply.digests, 19));
    uint64_t before = rguard__digest_at(&s.rep.apply.digests, 20)->digest;
    s.raft.last_applied = 24;
    rguard__digest_catch_up(&s.rep.apply);
    for (uint64_t i = 21; i < 24; i++) {
        assert_non_null(rguard__digest_at(&s.rep.apply.digests, i));
        assert_int_equal(rguard__digest_at(&s.rep.apply.digests, i)->digest, before);
    }
    assert_non_null(rguard__digest_at(&s.rep.apply.digests, 24));
    shell_fini(&s);
}

TEST(test_without_a_digest)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.apply.engine.digest = NULL;
    rguard__probe_digests(&s.rep);
    assert_true(over(&s));
    assert_non_null(strstr(s.log, "without a comparison"));
    shell_fini(&s);
}

TEST(test_stays_silent_when_not_asked_for)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    rguard__probe_digests(&s.rep); /* a timer that was late */
    s.rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    s.rep.node.state.phase = RGUARD_PHASE_CLOSING;
    rguard__probe_digests(&s.rep);
    assert_int_equal(s.net.n_frames, 0);
    shell_fini(&s);
}

/* ---- the side that is asked ------------------------------------------------------------------ */

static const struct fake_frame *reply(struct shell *s, uint64_t index)
{
    uint8_t body[8];
    fake_channel_drain(&s->net, 0);
    rguard__put64(body, index);
    rguard__on_frame(&s->rep, 3, RGUARD_FRAME_DIGEST_ASK, body, sizeof body);
    assert_int_equal(s->net.n_frames, 1);
    assert_int_equal(s->net.frames[0].to, 3);
    assert_int_equal(s->net.frames[0].type, RGUARD_FRAME_DIGEST);
    assert_int_equal(s->net.frames[0].len, 24);
    assert_int_equal(rguard__get64(s->net.frames[0].body), index);
    return &s->net.frames[0];
}

static void assert_reply(struct shell *s, uint64_t index, bool known)
{
    const struct fake_frame *f = reply(s, index);
    assert_int_equal(rguard__get64(f->body + 16), known);
    assert_int_equal(rguard__get64(f->body + 8), known ? digest_of(index) : 0);
}

static void ask(struct shell *s, uint64_t peer, uint64_t index)
{
    uint8_t body[8];
    rguard__put64(body, index);
    rguard__on_frame(&s->rep, peer, RGUARD_FRAME_DIGEST_ASK, body, sizeof body);
}

/* What is not applied yet is answered when it is; only the last question of a peer counts. */
TEST(test_answers_later_what_it_does_not_know_yet)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    fake_channel_drain(&s.net, 0);
    ask(&s, 3, UINT64_MAX);
    ask(&s, 3, 12);
    ask(&s, 2, 11);
    assert_int_equal(s.net.n_frames, 3); /* at once what it has */
    assert_int_equal(rguard__get64(s.net.frames[2].body), 10);
    assert_int_equal(rguard__get64(s.net.frames[2].body + 8), digest_of(10));
    fake_channel_drain(&s.net, 0);
    rguard__digest_queries_process(&s.rep.peers);
    assert_int_equal(s.net.n_frames, 0);
    s.raft.last_applied = 11;
    s.rep.apply.digests.ring[11 % RGUARD_DIGEST_RING] =
        (struct rguard_digest_at){11, digest_of(11)};
    rguard__digest_queries_process(&s.rep.peers);
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(s.net.frames[0].to, 2);
    assert_int_equal(rguard__get64(s.net.frames[0].body + 8), digest_of(11));
    s.raft.last_applied = 12; /* a barrier: it has no digest */
    rguard__digest_queries_process(&s.rep.peers);
    rguard__digest_queries_process(&s.rep.peers);
    assert_int_equal(s.net.n_frames, 2);
    assert_int_equal(s.net.frames[1].to, 3);
    assert_int_equal(rguard__get64(s.net.frames[1].body + 16), 0);
    shell_fini(&s);
}

TEST(test_answers_what_it_knows)
{
    struct shell s;
    on_probation(&s, 3);
    s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    assert_reply(&s, 10, true);
    assert_reply(&s, 1, true);
    assert_reply(&s, 0, false);
    s.rep.node.state.recovery = RGUARD_LADDER_PROBATION; /* A replica on probation replies too. */
    assert_reply(&s, 10, true);
    s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED; /* says nothing at all */
    fake_channel_drain(&s.net, 0);
    ask(&s, 3, 10);
    assert_int_equal(s.net.n_frames, 0);
    shell_fini(&s);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
