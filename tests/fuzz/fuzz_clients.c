/* SPDX-License-Identifier: Apache-2.0 */
/* The input as a table of clients, then in pieces as the tickets of entries. */
#include "fuzz.h"

#include "raftlog/apply/apply.h"

#include <stdlib.h>
#include <string.h>

static struct rguard_apply ap;

static void apply(const uint8_t *ticket)
{
    static uint8_t answer[RGUARD_MAX_ANSWER],
        entry[RGUARD_ENVELOPE_BYTES + RGUARD_REQUEST_ID_BYTES];
    const struct rguard_request_id t = {rguard__get64(ticket), rguard__get64(ticket + 8),
                                        ticket[16], ticket[20] % 2, 0};
    rguard__request_id_write(entry, &t, "", 0);
    if (rguard__envelope_check(entry, sizeof entry) != 0) {
        return;
    }
    ap.command = (struct rguard_command){1, ap.command.index + 1, {entry, sizeof entry}};
    ap.result = answer;
    rguard__sessions_applied(&ap);
    RGUARD_ASSERT(t.client == 0 || !rguard__sessions_admit(&ap));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct raft_buffer table;
    (void)rguard__envelope_check(data, size);
    (void)rguard__sessions_load(&ap, data, size);
    for (size_t at = 0; at + RGUARD_REQUEST_ID_BYTES <= size; at += RGUARD_REQUEST_ID_BYTES) {
        apply(data + at);
    }
    RGUARD_ASSERT(rguard__sessions_save(&ap, &table) == 0);
    RGUARD_ASSERT(rguard__sessions_load(&ap, table.base, table.len) == 0);
    free(table.base);
    rguard__sessions_free(&ap);
    return 0;
}
