/* SPDX-License-Identifier: Apache-2.0 */
/* Tests which frames the table in replica/events.c lets through, and to which handler. */

#include "shell.h"
#include "unit.h"

enum { FREE_SPACE, ROUND, TERM = 2 };

static struct shell s;

/* Node 2 has sent its handshake, and node 3 has not. */
static int setup(void **state)
{
    (void)state;
    shell_init_unmet(&s, 1, 3);
    shell_meet(&s, 2, 2000);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    shell_fini(&s);
    return 0;
}

/* Delivers the first @len bytes of three words. */
static void hear(uint64_t peer, uint16_t type, uint64_t first, uint64_t second, size_t len)
{
    uint8_t body[24];
    rguard__put64(rguard__put64(rguard__put64(body, first), second), 1);
    rguard__on_frame(&s.rep, peer, type, body, len);
}

TEST_WITH(the_first_word_tells_free_space_from_a_round, setup, teardown)
{
    hear(2, RGUARD_FRAME_READ_ROUND, ROUND, TERM, 24);
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(rguard__free_space_of(&s.rep.peers, 2), UINT64_MAX);
    hear(2, RGUARD_FRAME_DISK_FULL, FREE_SPACE, TERM, 24);
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(rguard__free_space_of(&s.rep.peers, 2), TERM);
}

TEST_WITH(a_frame_needs_its_length_and_a_member, setup, teardown)
{
    hear(2, RGUARD_FRAME_DISK_FULL, FREE_SPACE, 5, 23);
    hear(3, RGUARD_FRAME_DISK_FULL, FREE_SPACE, 5, 24);
    rguard__peer_find(&s.rep.peers, 2)->boot.status = RGUARD_PEER_REFUSED;
    hear(2, RGUARD_FRAME_DISK_FULL, FREE_SPACE, 5, 24);
    assert_int_equal(rguard__free_space_of(&s.rep.peers, 2), UINT64_MAX);
    assert_int_equal(rguard__free_space_of(&s.rep.peers, 3), UINT64_MAX);
}

TEST_WITH(only_an_unknown_type_is_logged, setup, teardown)
{
    hear(2, RGUARD_FRAME_HANDSHAKE, 0, 0, 24);
    assert_string_equal(s.log, "");
    hear(2, 99, 0, 0, 24);
    assert_string_not_equal(s.log, "");
    assert_int_equal(s.net.n_frames + s.n_got, 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
