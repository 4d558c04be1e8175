/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the comparison of first configurations: who is refused, what is said, and the decoder. */

#include "shell.h"
#include "unit.h"

/* This is node 1 with an empty log, which makes it a founder, and its peer 2. */
struct fixture
{
    struct shell s;
    struct rguard_peer_state *peer;
    char dir[128];
    char text[RGUARD_FIRST_MEMBERS_TEXT];
};

/* Returns the first entry that has the voters from 1 to @n. */
static struct rguard_first_members voters(uint32_t n)
{
    struct rguard_first_members f = {.index = 1, .n = n, .voters = (uint32_t)((1ull << n) - 1)};
    for (uint32_t i = 0; i < n; i++) {
        f.ids[i] = i + 1;
    }
    return f;
}

static int setup(void **state)
{
    struct fixture *f = calloc(1, sizeof *f);
    shell_init(&f->s, 1, 3);
    sh_make_dir(f->dir, sizeof f->dir);
    shell_open(&f->s, f->dir, "sync");
    f->peer = shell_meet(&f->s, 2, 0x2200);
    f->s.rep.node.member.cluster = 0;
    f->s.rep.peers.first = f->peer->handshake.first = voters(3);
    *state = f;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *f = *state;
    switch_on();
    rguard_wal_close(f->s.rep.node.wal);
    f->s.rep.node.wal = NULL;
    assert_int_equal(sh_remove_dir(f->dir), 0);
    shell_fini(&f->s);
    free(f);
    return 0;
}

static bool refuses(struct fixture *f)
{
    return rguard__first_members_judge(&f->s.rep.peers, f->peer);
}

static enum rguard_members_difference compare(struct fixture *f)
{
    return rguard__first_members_compare(&f->s.rep.peers, f->peer, f->text);
}

TEST_WITH(test_a_founder_refuses_another_list, setup, teardown)
{
    struct fixture *f = *state;
    assert_false(refuses(f));
    f->peer->handshake.first = voters(5);
    assert_true(refuses(f));
    assert_int_equal(compare(f), RGUARD_MEMBERS_DIFFER);
    assert_string_equal(f->text, "it has the members 1,2,3, and node 2 has 1,2,3,4,5");
    switch_off("first_members");
    assert_false(refuses(f));
}

TEST_WITH(test_roles_count, setup, teardown)
{
    struct fixture *f = *state;
    f->peer->handshake.first.voters = 3;
    assert_true(refuses(f));
    assert_int_equal(compare(f), RGUARD_MEMBERS_DIFFER);
    assert_non_null(strstr(f->text, "has 1,2,3 (no vote)"));
}

TEST_WITH(test_addresses_only_warn, setup, teardown)
{
    struct fixture *f = *state;
    f->peer->handshake.first.addresses++;
    assert_false(refuses(f));
    assert_int_equal(compare(f), RGUARD_MEMBERS_DIFFER_IN_ADDRESSES);
}

TEST_WITH(test_a_running_cluster_refuses_only_a_founder, setup, teardown)
{
    struct fixture *f = *state;
    f->s.rep.node.member.cluster = 0xc1;
    f->peer->handshake.first = voters(5);
    assert_false(refuses(f));
    assert_int_equal(compare(f), RGUARD_MEMBERS_DIFFER);
    f->peer->handshake.first.is_founder = true;
    assert_true(refuses(f));
}

TEST_WITH(test_only_equal_indexes_are_compared, setup, teardown)
{
    struct fixture *f = *state;
    f->peer->handshake.first = voters(5);
    for (uint64_t index = 0; index <= 2; index += 2) {
        f->peer->handshake.first.index = index;
        assert_false(refuses(f));
        assert_int_equal(compare(f), RGUARD_MEMBERS_AGREE);
    }
}

TEST_WITH(test_the_longest_list_is_decoded_whole_or_not_at_all, setup, teardown)
{
    struct fixture *f = *state;
    uint8_t bytes[RGUARD_FIRST_MEMBERS_BYTES];
    f->s.rep.peers.first = voters(RGUARD_MAX_MEMBERS);
    assert_ptr_equal(rguard__first_members_put(&f->s.rep.peers, bytes), bytes + sizeof bytes);
    for (size_t len = 0; len < sizeof bytes; len++) {
        assert_int_equal(rguard__first_members_get(bytes, len).index, 0);
    }
    f->peer->handshake.first = rguard__first_members_get(bytes, sizeof bytes);
    assert_int_equal(f->peer->handshake.first.index, 1);
    assert_true(f->peer->handshake.first.is_founder);
    assert_int_equal(compare(f), RGUARD_MEMBERS_AGREE);
}

/* Each input has a block of its own, so that a sanitizer sees a read beyond its end. */
TEST_WITH(test_random_bytes_are_decoded_within_their_length, setup, teardown)
{
    struct fixture *f = *state;
    uint64_t seed = 1;
    for (unsigned round = 0; round < 20000; round++) {
        const size_t len = 1 + draw(&seed) % (RGUARD_FIRST_MEMBERS_BYTES + 16);
        uint8_t *bytes = malloc(len);
        for (size_t i = 0; i < len; i++) {
            bytes[i] = (uint8_t)draw(&seed);
        }
        if (len >= 16) {
            rguard__put32(rguard__put64(bytes, 1) + 4, (uint32_t)(draw(&seed) % 40));
        }
        const struct rguard_first_members got = rguard__first_members_get(bytes, len);
        assert_true(got.index == 0 || (got.n <= RGUARD_MAX_MEMBERS && 24 + 8 * got.n <= len));
        f->peer->handshake.first = got;
        assert_int_equal(compare(f), got.index == 0 ? RGUARD_MEMBERS_AGREE : RGUARD_MEMBERS_DIFFER);
        free(bytes);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
