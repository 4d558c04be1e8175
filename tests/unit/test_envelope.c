/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the envelope around a command: damage to any bit is found wherever it is checked. */

#include "shell.h"
#include "unit.h"

#define COMMAND 64u
#define BYTES   (RGUARD_ENVELOPE_BYTES + COMMAND)

static void fill(uint8_t envelope[BYTES])
{
    for (unsigned i = 0; i < COMMAND; i++) {
        envelope[RGUARD_ENVELOPE_BYTES + i] = (uint8_t)(i * 37 + 11);
    }
    rguard__envelope_write(envelope, envelope + RGUARD_ENVELOPE_BYTES, COMMAND);
}

TEST(test_intact)
{
    uint8_t bytes[BYTES];
    fill(bytes);
    assert_int_equal(rguard__envelope_check(bytes, BYTES), 0);
    rguard__envelope_write(bytes, NULL, 0);
    assert_int_equal(rguard__envelope_check(bytes, RGUARD_ENVELOPE_BYTES), 0);
}

static unsigned flips_found(void)
{
    uint8_t bytes[BYTES];
    unsigned found = 0;
    fill(bytes);
    for (unsigned bit = 0; bit < BYTES * 8; bit++) {
        bytes[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        found += rguard__envelope_check(bytes, BYTES) == RGUARD_ECHECKSUM;
        bytes[bit / 8] ^= (uint8_t)(1u << (bit % 8));
    }
    assert_int_equal(rguard__envelope_check(bytes, BYTES), 0);
    return found;
}

TEST(test_every_bit)
{
    assert_int_equal(flips_found(), BYTES * 8);
}

TEST(test_every_bit_switched_off)
{
    switch_off("envelope");
    unsigned found = flips_found();
    switch_on();
    assert_int_equal(found, 0);
}

/* At this length a CRC32C finds every pair of flipped bits, anywhere in the envelope. */
TEST(test_pairs_of_bits)
{
    uint8_t bytes[BYTES];
    fill(bytes);
    for (unsigned a = 0; a < BYTES * 8; a++) {
        bytes[a / 8] ^= (uint8_t)(1u << (a % 8));
        for (unsigned b = a + 1; b < BYTES * 8; b++) {
            bytes[b / 8] ^= (uint8_t)(1u << (b % 8));
            assert_int_equal(rguard__envelope_check(bytes, BYTES), RGUARD_ECHECKSUM);
            bytes[b / 8] ^= (uint8_t)(1u << (b % 8));
        }
        bytes[a / 8] ^= (uint8_t)(1u << (a % 8));
    }
}

/* Refused are a buffer that is too short, too long or all zeros, and another command under this
 * header. */
TEST(test_wrong_shape)
{
    uint8_t bytes[BYTES + 1] = {0}, other[BYTES];
    for (size_t len = 0; len <= BYTES; len++) {
        assert_int_equal(rguard__envelope_check(bytes, len), RGUARD_ECHECKSUM);
    }
    fill(bytes);
    for (size_t len = 0; len <= BYTES + 1; len++) {
        assert_int_equal(rguard__envelope_check(bytes, len), len == BYTES ? 0 : RGUARD_ECHECKSUM);
    }
    fill(other);
    memset(other + RGUARD_ENVELOPE_BYTES, 'x', COMMAND);
    rguard__envelope_write(other, other + RGUARD_ENVELOPE_BYTES, COMMAND);
    assert_int_equal(rguard__envelope_check(other, BYTES), 0);
    memcpy(other + RGUARD_ENVELOPE_BYTES, bytes + RGUARD_ENVELOPE_BYTES, COMMAND);
    assert_int_equal(rguard__envelope_check(other, BYTES), RGUARD_ECHECKSUM);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
