/* SPDX-License-Identifier: Apache-2.0 */
/* What an operator writes for the channel: the same bytes as a key file, and as an address. */
#include "fuzz.h"

#include "raftlog/net/tls.h"
#include "raftlog/util/address.h"

#include <string.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct rguard_keys keys;
    struct rguard_endpoints endpoints;
    unsigned line;
    if (rguard__keys_parse((const char *)data, size, &keys, &line) == NULL) {
        RGUARD_ASSERT(keys.n >= 1 && keys.n <= RGUARD_MAX_KEYS && size >= 64 * keys.n);
    }
    char *text = strndup((const char *)data, size);
    if (rguard__address_parse(text, &endpoints) == 0) {
        RGUARD_ASSERT(strlen(text) < RGUARD_MAX_ADDRESS && endpoints.n <= 1);
    }
    free(text);
    return 0;
}
