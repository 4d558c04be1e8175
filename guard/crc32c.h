/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CRC32C_H
#define RGUARD_CRC32C_H

#include <raftguard/version.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Returns the CRC32C of @len bytes at @data. Network frames, log batches, snapshots and commands
 * all use this checksum: Castagnoli's polynomial (0x82f63b78 reflected), initial value and final
 * xor ~0. The CRC of "123456789" is 0xe3069283. Any thread may call this; a signal handler may once
 * the process has made a first call.
 *
 * @crc: 0 for a fresh sum, or the result of an earlier call to continue it.
 * Cost: at 4 KiB, 17-28 GB/s with SSE4.2, at least that with libisal, 49 GB/s with AVX-512, 2 GB/s
 *       with tables; 15 GB/s at 256 bytes. */
RGUARD_API uint32_t rguard_crc32c(uint32_t crc, const void *data, size_t len);

/* Returns the name of the implementation that rguard_crc32c() uses on this machine: "avx512",
 * "isal", "sse4.2", "armv8" or "slice8". */
RGUARD_API const char *rguard_crc32c_backend(void);

#ifdef __cplusplus
}
#endif
#endif
