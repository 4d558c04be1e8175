/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show that a record of the history outlasts its slot in the file (trouble/record.c), and
 * which records make a trouble recent (trouble/recorder.c). */
#include "raftlog/trouble/recorder.h"
#include "stored_shell.h"

TEST(a_slot_gives_its_record_back_unless_a_bit_has_flipped)
{
    for (enum rguard_record_phase phase = 0; phase < RGUARD_RECORD_PHASES; phase++) {
        struct rguard_trouble_record r = {1, 2, 3, 4, 5, phase, "disk_full", ""}, got;
        char slot[RGUARD_SLOT_BYTES];
        memset(r.text, 'x', phase * (sizeof r.text - 1) / 2);
        rguard__record_to_slot(&r, slot);
        assert_true(rguard__record_from_slot(slot, &got));
        assert_memory_equal(&got, &r, offsetof(struct rguard_trouble_record, code));
        assert_string_equal(got.code, r.code);
        assert_string_equal(got.text, r.text);
        for (unsigned bit = 0; bit < 8 * sizeof slot; bit++) {
            slot[bit / 8] ^= (char)(1 << bit % 8);
            assert_case(bit, rguard__record_from_slot(slot, &got), false);
            slot[bit / 8] ^= (char)(1 << bit % 8);
        }
    }
}

TEST(a_line_with_a_field_out_of_range_is_no_record)
{
    static const char *const lines[] = {"0 2 3 4 5 ends crash x",
                                        "-1 2 3 4 5 ends crash x",
                                        "253402300800000 2 3 4 5 ends crash x",
                                        "1 253402300800000 3 4 5 ends crash x",
                                        "1 2 3 4 4096 ends crash x",
                                        "1 2 3 4 5 ends Crash x",
                                        "1 2 3 4 5 ends a_code_that_has_thirty_two_bytes x",
                                        "1 2 3 4 5 ends"};
    struct rguard_trouble_record r;
    assert_true(rguard__record_parse("1 2 3 4 4095 a_later_phase crash x", &r));
    FOR_EACH_ROW (line, lines) {
        assert_case(line - lines, rguard__record_parse(*line, &r), false);
    }
}

static uint64_t add(struct rguard_recorder *h, uint64_t group, const char *code,
                    enum rguard_record_phase phase)
{
    struct rguard_trouble_record r = {.group = group, .phase = phase};
    snprintf(r.code, sizeof r.code, "%s", code);
    rguard__recorder_add(h, &r, "");
    return r.serial;
}

static struct rguard_recent recent(struct rguard_recorder *h, uint64_t ms, const char *code)
{
    struct rguard_recent all[RGUARD_MAX_TROUBLES];
    size_t n;
    rguard__recorder_recent(h, 0, ms, all);
    return all[rguard__trouble(code) - rguard__troubles(&n)];
}

TEST_SHELL(the_recent_troubles_are_the_own_groups_warnings_also_from_earlier_runs)
{
    enum { DAY_MS = 24 * 3600 * 1000 };
    new_shell(1);
    struct rguard_recorder *h = rguard__recorder_open(stored.dir);
    rguard__recorder_start(h);
    add(h, 0, "crash", RGUARD_RECORD_HAPPENS);
    const uint64_t last_crash = add(h, 0, "crash", RGUARD_RECORD_HAPPENS);
    add(h, 1, "crash", RGUARD_RECORD_HAPPENS);
    const uint64_t shortage = add(h, 0, "no_memory", RGUARD_RECORD_BEGINS);
    add(h, 0, "no_memory", RGUARD_RECORD_ENDS);
    add(h, 0, "no_descriptors", RGUARD_RECORD_BEGINS);
    add(h, 0, "receiving", RGUARD_RECORD_ENDS);
    for (int run = 0; run < 2; run++) {
        assert_int_equal(recent(h, DAY_MS, "crash").count, 2);
        assert_int_equal(recent(h, DAY_MS, "crash").serial, last_crash);
        assert_int_equal(recent(h, DAY_MS, "no_memory").count, 1);
        assert_int_equal(recent(h, DAY_MS, "no_memory").serial, shortage);
        assert_int_equal(recent(h, DAY_MS, "no_descriptors").count, 0);
        assert_int_equal(recent(h, DAY_MS, "receiving").count, 0);
        assert_int_equal(recent(h, 0, "crash").count, 0);
        rguard__recorder_close(h);
        h = run == 0 ? rguard__recorder_open(stored.dir) : NULL;
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
