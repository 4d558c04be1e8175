/* SPDX-License-Identifier: Apache-2.0 */
/* How much of the loop's time a replica gives to images. */

#include "shell.h"
#include "unit.h"

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    (void)data;
    return len == 0 ? 0 : RGUARD_EPROTO;
}

/* Milliseconds until there is an image of 10 MiB. */
static uint64_t time_to_an_image(bool restores)
{
    const struct rguard_arena_options options = {.size = sizeof options, .bytes = 32u << 20};
    rguard_arena *arena;
    struct shell s;
    void *slot;
    uint64_t ms = 0;
    assert_int_equal(rguard_arena_create(&options, &arena), 0);
    assert_int_equal(rguard_alloc(arena, 9u << 20, &slot), 0);
    shell_init(&s, 1, 3);
    s.rep.apply.engine = (struct rguard_engine){
        .restore = restores ? restore : NULL, .arenas = &arena, .n_arenas = 1};
    s.rep.node.opt.image_every = 1;
    s.raft.last_applied = 1;
    assert_int_equal(rguard__images_open(&s.rep.apply, NULL, 0), 0);
    for (rguard__images_take(&s.rep.apply, &(struct rguard_violation){0});
         s.rep.apply.images.index == 0 && ms < 10000; ms++) {
        s.net.now_ms++;
        rguard__images_take(&s.rep.apply, &(struct rguard_violation){0});
    }
    rguard__images_close(&s.rep.apply);
    rguard_arena_destroy(arena);
    shell_fini(&s);
    return ms;
}

TEST(test_images_are_taken_in_steps_with_pauses)
{
    assert_int_equal(time_to_an_image(true), 2 * 256);
}

TEST(test_an_engine_without_restore_is_imaged_at_once)
{
    assert_int_equal(time_to_an_image(false), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
