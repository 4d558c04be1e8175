/* SPDX-License-Identifier: Apache-2.0 */
/* A table of mitigations, from the data directory or from a peer; also with its checksum made right. */
#include "fuzz.h"

#include "guard/mitigation/mitigations.h"

#include <string.h>

static void use(const void *data, size_t size)
{
    struct rguard__mitigations read, merged = {.n = 0};
    char line[64];
    if (!rguard__mitigations_read(data, size, &read)) {
        return;
    }
    for (unsigned i = 0; i < read.n; i++) {
        RGUARD_ASSERT(rguard__mitigations_add(&merged, &read.each[i]) == (int)i);
        RGUARD_ASSERT(rguard__mitigations_add(&merged, &read.each[i]) < 0);
        rguard__mitigation_text(&read.each[i], line, sizeof line);
        RGUARD_ASSERT(strchr(line, '\n') == NULL);
    }
    for (unsigned i = 0; i < read.n; i++) {
        const struct rguard__diagnosis d = {
            .error = read.each[i].error, .distance = read.entries[i], .flags = read.each[0].flags};
        unsigned at;
        (void)rguard__mitigations_step(&merged, read.entries[i], false, &d, &read.each[i], &at);
    }
    RGUARD_ASSERT(rguard__mitigations_read(&merged, rguard__mitigations_seal(&merged), &read));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct rguard__mitigations sealed = {.n = 0};
    use(data, size);
    if (size > 0 && size <= sizeof sealed) {
        memcpy(&sealed, data, size);
        sealed.n %= RGUARD__MITIGATIONS + 1;
        use(&sealed, rguard__mitigations_seal(&sealed));
    }
    return 0;
}
