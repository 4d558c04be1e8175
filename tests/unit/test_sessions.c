/* SPDX-License-Identifier: Apache-2.0 */
/* A full table of sessions evicts the same client as a search of the whole table. The logs of
 * earlier releases were applied with such a search, and a replay must give the same result. */
#include <stdint.h>

#include "raftlog/apply/apply.h"
#include "unit.h"

#include <stdlib.h>

static struct rguard_apply ap;
/* The session in each slot has this id, and was last used by the entry with this index. */
static uint64_t ids[RGUARD_MAX_CLIENTS], used[RGUARD_MAX_CLIENTS];

static void apply(struct rguard_request_id t)
{
    static uint8_t entry[RGUARD_ENVELOPE_BYTES + RGUARD_REQUEST_ID_BYTES];
    rguard__request_id_write(entry, &t, "", 0);
    ap.command = (struct rguard_command){1, ap.command.index + 1, {entry, sizeof entry}};
    ap.result = NULL;
    rguard__sessions_applied(&ap);
}

static size_t register_client(void)
{
    apply((struct rguard_request_id){.number = ap.command.index, .registers = true});
    const size_t slot = ap.sessions.registered % RGUARD_MAX_CLIENTS;
    ids[slot] = ap.sessions.registered;
    used[slot] = ap.command.index;
    return slot;
}

static void use(size_t slot)
{
    static uint64_t number;
    number++;
    apply((struct rguard_request_id){.client = ids[slot], .number = number});
    used[slot] = ap.command.index;
}

static size_t oldest(void)
{
    size_t found = 0;
    for (size_t i = 1; i < RGUARD_MAX_CLIENTS; i++) {
        found = used[i] < used[found] ? i : found;
    }
    return found;
}

/* Evicts @n sessions, and in between uses some of those that would be next. */
static void evict(unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        if (i % 3 == 0) {
            use((oldest() + i % 7) % RGUARD_MAX_CLIENTS);
        }
        const size_t expected = oldest();
        assert_int_equal(register_client(), expected);
    }
}

static int fill(void **state)
{
    (void)state;
    ap.command.index = 1000;
    for (size_t i = 0; i < RGUARD_MAX_CLIENTS; i++) {
        (void)register_client();
    }
    for (size_t i = 0; i < RGUARD_MAX_CLIENTS; i++) {
        use(i * 5003 % RGUARD_MAX_CLIENTS);
    }
    return 0;
}

static int empty(void **state)
{
    (void)state;
    rguard__sessions_free(&ap);
    return 0;
}

TEST_WITH(the_least_recently_used_session_is_evicted, fill, empty)
{
    struct raft_buffer table;
    evict(600);
    /* After a load the indexes may go on from a lower one. */
    assert_int_equal(rguard__sessions_save(&ap, &table), 0);
    assert_int_equal(rguard__sessions_load(&ap, table.base, table.len), 0);
    free(table.base);
    ap.command.index = used[oldest()] + 5;
    evict(20);
    assert_int_equal(rguard__sessions_save(&ap, &table), 0);
    assert_int_equal(rguard__sessions_load(&ap, table.base, table.len), 0);
    free(table.base);
    ap.command.index = 0;
    evict(20);
}

/* Reading the damaged session would end the process. */
TEST_WITH(an_eviction_seldom_reads_the_whole_table, fill, empty)
{
    uint8_t *newest =
        (uint8_t *)ap.sessions.table.base + (register_client() + 1) * RGUARD_SEAT_BYTES;
    *newest ^= 1;
    for (unsigned i = 0; i < 200; i++) {
        (void)register_client();
    }
}

TEST_WITH(a_damaged_list_of_old_sessions_changes_no_eviction, fill, empty)
{
    for (size_t at = 0; at < 24; at++) {
        evict(1);
        ((uint8_t *)ap.sessions.oldest)[at] ^= 0x10;
    }
    evict(1);
}

/* That session is compared with a copy, instead of its checksum. */
TEST_WITH(any_damage_to_the_session_that_was_used_last_is_noticed, fill, empty)
{
    static uint8_t entry[RGUARD_ENVELOPE_BYTES + RGUARD_REQUEST_ID_BYTES];
    uint8_t *session =
        (uint8_t *)ap.sessions.table.base + ap.sessions.table.len % RGUARD_SEAT_BYTES;
    use(0);
    rguard__request_id_write(
        entry, &(struct rguard_request_id){.client = ids[0], .number = UINT64_MAX}, "", 0);
    ap.command.buf = (struct raft_buffer){entry, sizeof entry};
    for (size_t at = 0; at < RGUARD_SEAT_BYTES; at++) {
        session[at] ^= 0x10;
        assert_false(rguard__sessions_admit(&ap));
        session[at] ^= 0x10;
        ap.sessions.written[at] ^= 0x10;
        assert_true(rguard__sessions_admit(&ap));
        ap.sessions.written[at] ^= 0x10;
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
