/* SPDX-License-Identifier: Apache-2.0 */
/* A backup file or a bundle, with its checksums turned off to reach the code behind them; and the
 * same bytes as a list of peers. */
#include "fuzz.h"
#include "raftlog/storage/backup_file.h"

#include <stdlib.h>
#include <string.h>

static void as_backup(const uint8_t *data, size_t size, bool is_bundle)
{
    char text[RGUARD_EVENT_BYTES];
    struct rguard_backup b = {
        .is_bundle = is_bundle, .file = fmemopen((void *)(uintptr_t)data, size, "r"), .left = size};
    RGUARD_ASSERT(b.file != NULL);
    RGUARD_ASSERT(rguard__backup_read(&b, NULL) != 0 || b.info.snapshot_bytes < size);
    RGUARD_ASSERT(rguard_violation_text(&b.record.v, text, sizeof text) > 0);
    RGUARD_ASSERT(rguard_violation_json(&b.record.v, text, sizeof text) > 0);
    fclose(b.file);
}

static void as_peers(const uint8_t *data, size_t size)
{
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    struct raft_configuration conf;
    char *list = strndup((const char *)data, size);
    const size_t n = rguard__peers_parse(list, peers, 0);
    if (rguard__conf_of_peers(peers, n, 1, &conf, NULL, 0) == 0) {
        RGUARD_ASSERT(rguard__conf_size(&conf) <= RGUARD_MAX_CONF_BYTES);
    }
    raft_configuration_close(&conf);
    free(list);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    setenv("RGUARD_TEST_OFF", "backup_crc", 0);
    if (size > 0) {
        as_backup(data, size, false);
        as_backup(data, size, true);
        as_peers(data, size);
    }
    return 0;
}
