/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when a replica trusts a snapshot that it has made or loaded. They cover
 * snapshot/unconfirmed.c, mismatch.c and bad_snapshot.c. */
#include "stored_shell.h"

#include <limits.h>

enum { DIGEST = 111, OTHER_DIGEST = 222 };

static uint64_t digest;

static uint64_t read_digest(void *user)
{
    (void)user;
    return digest;
}

static void open_engine(void)
{
    rep->node.opt.snapshot_threshold = UINT_MAX;
    rep->apply.digests.every = rep->node.opt.digest_every = 4;
    rep->apply.engine.digest = read_digest;
    rep->apply.digests.present = digest;
}

static void begin(void)
{
    digest = DIGEST;
    new_shell(3);
    open_engine();
}

/* ---- a new snapshot -------------------------------------------------------------------------- */

TEST_SHELL(a_snapshot_may_be_sent_only_if_its_digest_was_computed_twice)
{
    enum { SILENT, AGREES, DIFFERS, HAS_FORGOTTEN, PEERS };
    enum { NO_REPLAY, SAME, OTHER, KEPT_DATABASE, REPLAYS };
    for (unsigned number = 0; number < PEERS * REPLAYS * 2; number++) {
        unsigned n = number;
        const unsigned peer = digit(&n, PEERS), replay = digit(&n, REPLAYS);
        const bool is_full = digit(&n, 2);
        struct rguard_confirmation *asked = &rep->peers.confirmation;
        begin();
        if (replay != NO_REPLAY) {
            rguard__first_result_keep(rep);
            digest = replay == OTHER ? OTHER_DIGEST : DIGEST;
            restart();
            open_engine();
            s.raft.last_applied = 0;
            rep->apply.durable.kept = replay == KEPT_DATABASE ? ENTRIES : 0;
            rguard__first_result_resume(rep);
            s.raft.last_applied = ENTRIES;
        }
        rep->full.now = is_full;
        rguard__snapshot_confirm(rep, ENTRIES);
        asked->state = peer == AGREES ? RGUARD_CONFIRMATION_GIVEN : asked->state;
        asked->replies.other = peer == DIFFERS;
        asked->replies.unknown = peer == HAS_FORGOTTEN;
        /* A replay repeats an error that has a lasting cause, so a peer outweighs it. */
        const bool is_confirmed = peer == AGREES || (replay == SAME && peer != DIFFERS);
        const bool is_withheld = !is_confirmed && is_full && peer == HAS_FORGOTTEN;
        assert_case(number, rguard__snapshot_decide(rep, false),
                    is_confirmed  ? RGUARD_SNAPSHOT_TRUST
                    : is_withheld ? RGUARD_SNAPSHOT_WITHHOLD
                                  : RGUARD_SNAPSHOT_DISCARD);
        assert_case(number, rguard__first_withheld(&rep->storage), is_withheld ? ENTRIES : 0);
    }
}

static struct rguard_put put;

static void end_snapshot(rguard_replica *replica)
{
    rguard__bad_snapshot_made(replica, &put);
}

TEST_SHELL(only_two_snapshots_in_a_row_with_bad_content_condemn_the_state)
{
    enum { GOOD, BAD_CONTENT, SHORTAGE, RESULTS, SNAPSHOTS = 3 };
    static struct raft_snapshot snapshot = {.index = ENTRIES};
    for (unsigned number = 0; number < RESULTS * RESULTS * RESULTS; number++) {
        unsigned n = number, in_a_row = 0;
        begin();
        for (unsigned i = 0; i < SNAPSHOTS && in_a_row < 2; i++) {
            const unsigned result = digit(&n, RESULTS);
            put.snapshot = &snapshot;
            put.status = result == GOOD ? 0 : result == SHORTAGE ? -ENOSPC : RGUARD_ECHECKSUM;
            rep->apply.check.failed = result == BAD_CONTENT;
            in_a_row = result == GOOD ? 0 : in_a_row + (result == BAD_CONTENT);
            assert_case(number, ends_process(end_snapshot), in_a_row == 2);
        }
    }
}

/* ---- a load ---------------------------------------------------------------------------------- */

TEST_SHELL(a_load_with_another_digest_is_refused_whichever_version_has_saved_it)
{
    enum { COMPARES, NOT_RECORDED, TURNED_OFF, SETUPS };
    for (unsigned number = 0; number < SETUPS * 16; number++) {
        unsigned n = number;
        const unsigned setup = digit(&n, SETUPS);
        const bool differs = digit(&n, 2), is_same_version = digit(&n, 2);
        const bool is_own = digit(&n, 2), follows_refusal = digit(&n, 2);
        begin();
        struct rguard_recorded saved = rguard__state_record(rep);
        saved.version += !is_same_version;
        saved.is_known &= setup != NOT_RECORDED;
        rep->node.opt.digest_every = setup == TURNED_OFF ? UINT_MAX : 4;
        rep->bad_snapshots.mismatch = follows_refusal ? 1 : 0;
        rep->apply.digests.present = differs ? OTHER_DIGEST : DIGEST;
        const bool refuses = differs && setup == COMPARES;
        assert_case(number, rguard__load_compare(rep, ENTRIES, &saved, is_own), !refuses);
        assert_case(number, rguard__may_read(rep), !refuses);
        assert_case(number, rep->bad_snapshots.mismatch, refuses ? ENTRIES : 0);
        assert_case(number, rguard__marked_verdict(stored.dir, ENTRIES),
                    refuses && is_own ? RGUARD_SNAP_MISMATCHED : RGUARD_SNAP_SOUND);
    }
}

TEST_SHELL(a_crash_in_a_load_bars_an_own_snapshot_only_the_second_time_and_a_peers_at_once)
{
    for (unsigned number = 0; number < 2 * 2; number++) {
        unsigned n = number;
        const bool is_again = digit(&n, 2), is_received = digit(&n, 2);
        const struct rguard__crash crash = {.magic = RGUARD__CRASH_MAGIC,
                                            .flags = RGUARD__CRASH_FAULT | RGUARD__CRASH_LOADING |
                                                     (is_again ? RGUARD__CRASH_LOADING_AGAIN : 0),
                                            .snapshot = ENTRIES,
                                            .sender = is_received ? 2 : 0};
        const struct rguard_transfer offer = {.index = ENTRIES};
        begin();
        rep->node.state.phase = RGUARD_PHASE_OPENED;
        assert_int_equal(rguard__follow_crash_file(rep, &crash), 0);
        rguard__bad_snapshot_load(rep);
        assert_case(number, rguard__snap_may(&rep->storage.snaps, ENTRIES, RGUARD_USE_LOAD),
                    !is_again);
        assert_case(number, rguard__bad_snapshot_offer(rep, 2, &offer), is_received);
        assert_case(number, last_frame(2, RGUARD_FRAME_WANT) != NULL, is_received);
        /* The fault may have been this member's, so the next offer is taken. */
        assert_case(number, rguard__bad_snapshot_offer(rep, 2, &offer), false);
    }
}

TEST_SHELL(a_member_that_has_diverged_since_a_load_waits_a_while_for_another_sender)
{
    for (unsigned number = 0; number < 2 * 2 * 2; number++) {
        unsigned n = number;
        const bool has_diverged = digit(&n, 2), has_choice = digit(&n, 2);
        const uint64_t sender = 2 + digit(&n, 2);
        const struct rguard_transfer offer = {.index = ENTRIES};
        begin();
        rguard__bad_snapshot_installed(rep, 2);
        restart();
        open_engine();
        rguard__bad_snapshot_load(rep);
        rep->node.divergence.index = has_diverged ? ENTRIES : 0;
        if (!has_choice) {
            disconnect(sender == 2 ? 3 : 2);
        }
        assert_case(number, rguard__bad_snapshot_offer(rep, sender, &offer),
                    has_diverged && has_choice && sender == 2);
        wait_timeouts(11);
        assert_case(number, rguard__bad_snapshot_offer(rep, sender, &offer), false);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
