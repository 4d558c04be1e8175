/* SPDX-License-Identifier: Apache-2.0 */
/* A stream of frames, before and after a HELLO. Each is tried as it is, and with a right checksum. */
#include "fuzz.h"

#include "raftlog/net/codec.h"

#include <stdlib.h>
#include <string.h>

#define CLUSTER 0x1234u

static void open_and_seal(const uint8_t *bytes, size_t len)
{
    struct rguard_frame f;
    uint8_t *copy = malloc(len); /* exactly as long, for ASan */
    memcpy(copy, bytes, len);
    bool sound = rguard__frame_open(copy, CLUSTER, &f) == 0;
    RGUARD_ASSERT(f.body + f.len == copy + len);
    rguard__frame_seal(copy, &f);
    RGUARD_ASSERT(sound == (memcmp(copy, bytes, len) == 0));
    bool named = f.cluster != 0;
    RGUARD_ASSERT(rguard__frame_open(copy, CLUSTER, &f) == 0);
    RGUARD_ASSERT(named == (rguard__frame_open(copy, CLUSTER + 1, &f) != 0));
    free(copy);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct rguard_channel_config config = {.max_frame = 20000};
    for (size_t at = 0;;) {
        int64_t n = rguard__frame_measure(&config, at > 0, data + at, size - at);
        RGUARD_ASSERT(n <= RGUARD_FRAME_HEAD + (at > 0 ? 20000 : RGUARD_QUERY_BYTES));
        if (n <= 0 || (size_t)n > size - at) {
            return 0;
        }
        open_and_seal(data + at, (size_t)n);
        at += (size_t)n;
    }
}
