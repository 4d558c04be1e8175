/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when a replica trusts a snapshot that it has made or loaded. They cover
 * snapshot/unconfirmed.c, mismatch.c and bad_snapshot.c, and who is suspect. */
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

static void hear_blocked(uint64_t peer)
{
    rguard__suspect_hear(
        rep, peer, &(struct rguard_entry_report){.index = ENTRIES, .state = RGUARD_ENTRY_FAILED});
}

TEST_SHELL(an_unconfirmed_snapshot_is_trusted_only_on_request_and_if_nothing_speaks_against_it)
{
    enum { SILENT, AGREES, DIFFERS, HAS_FORGOTTEN, PEERS };
    for (unsigned number = 0; number < PEERS * 3 * 2 * 2; number++) {
        unsigned n = number;
        const unsigned peer = digit(&n, PEERS), blocked = digit(&n, 3);
        const bool is_asked = digit(&n, 2), is_full = digit(&n, 2);
        struct rguard_confirmation *asked = &rep->peers.confirmation;
        begin();
        for (unsigned i = 0; i < blocked; i++) {
            hear_blocked(2 + i);
        }
        rguard__unconfirmed_is_asked_for(&rep->unconfirmed, is_asked ? rguard__now(&rep->node) : 0);
        rep->full.now = is_full;
        rguard__snapshot_confirm(rep, ENTRIES);
        asked->state = peer == AGREES ? RGUARD_CONFIRMATION_GIVEN : asked->state;
        asked->replies.other = peer == DIFFERS;
        asked->replies.unknown = peer == HAS_FORGOTTEN;
        const bool is_last = is_asked && peer != DIFFERS;
        const bool is_trusted = peer == AGREES || (is_last && blocked < 2);
        const bool is_withheld = !is_trusted && (is_last || (is_full && peer == HAS_FORGOTTEN));
        assert_case(number, rguard__snapshot_decide(rep, false),
                    is_trusted    ? RGUARD_SNAPSHOT_TRUST
                    : is_withheld ? RGUARD_SNAPSHOT_WITHHOLD
                                  : RGUARD_SNAPSHOT_DISCARD);
        assert_case(number, rguard__first_withheld(&rep->storage), is_withheld ? ENTRIES : 0);
    }
}

TEST_SHELL(a_suspicion_outlasts_a_restart_and_ends_when_a_peer_shows_the_digest)
{
    begin();
    hear_blocked(2);
    assert_int_equal(rguard__suspect_entry(rep), 0);
    hear_blocked(3);
    rguard__suspect_tick(rep);
    restart();
    open_engine();
    assert_int_equal(rguard__suspect_entry(rep), ENTRIES);
    rep->peers.agreement.shared_at = ENTRIES;
    rguard__suspect_tick(rep);
    restart();
    open_engine();
    assert_int_equal(rguard__suspect_entry(rep), 0);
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

TEST_SHELL(a_crash_in_a_load_bars_an_own_snapshot_only_the_second_time)
{
    for (unsigned number = 0; number < 2 * 2; number++) {
        unsigned n = number;
        const bool is_again = digit(&n, 2), is_received = digit(&n, 2);
        const struct rguard__crash crash = {.magic = RGUARD__CRASH_MAGIC,
                                            .flags = RGUARD__CRASH_FAULT | RGUARD__CRASH_LOADING |
                                                     (is_again ? RGUARD__CRASH_LOADING_AGAIN : 0),
                                            .snapshot = ENTRIES,
                                            .sender = is_received ? 2 : 0};
        begin();
        rep->node.state.phase = RGUARD_PHASE_OPENED;
        assert_int_equal(rguard__follow_crash_file(rep, &crash), 0);
        rguard__bad_snapshot_load(rep);
        assert_case(number, rguard__snap_may(&rep->storage.snaps, ENTRIES, RGUARD_USE_LOAD),
                    !is_again);
    }
}

TEST_SHELL(the_next_process_knows_how_the_load_of_a_members_snapshot_has_ended)
{
    enum { MATCHES, MISMATCHES, IS_REFUSED, LACKS_MEMORY, NEVER_RETURNS, ENDS };
    static const int statuses[ENDS] = {0, RGUARD_ECHECKSUM, -EINVAL, -ENOMEM};
    for (unsigned end = 0; end < ENDS; end++) {
        begin();
        rep->state_fetch.source = 2;
        rep->transfers.loader.index = ENTRIES;
        rguard__received_load_begins(rep);
        if (end != NEVER_RETURNS) {
            rguard__received_load_ends(rep, statuses[end], end == MISMATCHES);
        }
        restart();
        rguard__bad_snapshot_load(rep);
        const struct rguard_fetch_round round = rep->state_fetch.round;
        assert_case(end, round.turns, end != MATCHES);
        assert_case(end, round.failed, end == MATCHES || end == LACKS_MEMORY ? 0 : ENTRIES);
        assert_case(end, round.has_erred, end != MATCHES && end != MISMATCHES);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
