/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CRC32C_COMBINE_H
#define RGUARD_CRC32C_COMBINE_H

#include <stdint.h>

/* For data shorter than this, rguard_crc32c() is about as fast as rguard__crc32c_combine(). */
#define RGUARD_CRC32C_WORTH_COMBINING (16u << 10)

/* Returns rguard_crc32c(@crc, data, @len) without reading the data, given @of_data, which is
 * rguard_crc32c(0, data, @len). It takes about 50 ns for each bit that is set in @len. */
uint32_t rguard__crc32c_combine(uint32_t crc, uint32_t of_data, uint64_t len);

#endif
