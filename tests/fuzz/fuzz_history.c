/* SPDX-License-Identifier: Apache-2.0 */
/* A record of the history, as the line of a reply and as a slot of the file. */
#include "fuzz.h"

#include "raftlog/trouble/record.h"

#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char line[2 * RGUARD_SLOT_BYTES] = "", slot[RGUARD_SLOT_BYTES];
    struct rguard_trouble_record r, again = {.serial = 0};
    if (size == 0 || size >= sizeof line) {
        return 0;
    }
    memcpy(line, data, size);
    (void)rguard__record_from_slot(line, &r);
    if (rguard__record_parse(line, &r)) {
        rguard__record_to_slot(&r, slot);
        RGUARD_ASSERT(rguard__record_from_slot(slot, &again));
        RGUARD_ASSERT(again.serial == r.serial && again.phase == r.phase &&
                      again.kind < RGUARD_RECORD_KINDS);
        RGUARD_ASSERT(strcmp(again.code, r.code) == 0 &&
                      strncmp(again.text, r.text, strlen(again.text)) == 0);
        slot[size % sizeof slot] ^= 1;
        RGUARD_ASSERT(!rguard__record_from_slot(slot, &again));
    }
    return 0;
}
