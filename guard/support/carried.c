/* SPDX-License-Identifier: Apache-2.0 */
/* The words are a list of records. Each has a key, the number of its counters, the image that has
 * last asked for it, and then the counters. */
#include "guard/support/carried.h"

#include <string.h>

enum { KEY, LENGTH, IMAGE, COUNTERS };

struct rguard__carried rguard__carried;

uint64_t *rguard__carry(uint64_t key, const uint64_t *initial, size_t n)
{
    struct rguard__carried *c = &rguard__carried;
    size_t at = 0;
    while (at + COUNTERS <= c->used && (c->words[at + KEY] != key || c->words[at + LENGTH] != n)) {
        at += COUNTERS + c->words[at + LENGTH] % RGUARD__CARRIED_WORDS;
    }
    if (at + COUNTERS + n > RGUARD__CARRIED_WORDS) {
        return NULL;
    }
    uint64_t *record = c->words + at;
    if (at >= c->used || record[IMAGE] == c->image) {
        memcpy(record + COUNTERS, initial, n * sizeof *initial);
    }
    c->used = at >= c->used ? at + COUNTERS + n : c->used;
    record[KEY] = key;
    record[LENGTH] = n;
    record[IMAGE] = c->image;
    return record + COUNTERS;
}
