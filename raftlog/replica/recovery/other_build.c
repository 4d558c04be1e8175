/* SPDX-License-Identifier: Apache-2.0 */
/* This file counts the results that other builds have contradicted (other_build.h). The number of the marker
 * RGUARD_MARKER_CONTRADICTED has these fields, from its highest bit down:
 *
 *     [count: 2 bits] [this build: 30 bits] [checksum of the last result: 32 bits]
 *
 * A later marker thus has a higher number, and takes the place of an earlier one. */
#include "raftlog/replica/recovery/other_build.h"

#include "guard/support/hash.h"
#include "wal/disk/data_dir.h"

#define COUNT_SHIFT 62
#define BUILD_BITS  UINT64_C(0x3fffffff00000000)
/* The first result may rest on a snapshot or a database that the last build has written. A rebuild begins
 * earlier, and so may rightly give a second one. */
#define MOST_RESULTS 2u

enum rguard_repetition rguard__own_result_judge(struct rguard_own_results earlier, uint32_t result)
{
    /* No rebuild would pass through the entry either, so none could disprove the state. */
    if (result == 0) {
        return RGUARD_RESULT_STANDS;
    }
    /* Chance does not repeat itself. */
    if (result == earlier.last) {
        return RGUARD_RESULT_STANDS;
    }
    return earlier.count < MOST_RESULTS ? RGUARD_RESULT_IS_NEW : RGUARD_RESULT_VARIES;
}

void rguard__other_build_load(struct rguard_node *node)
{
    const uint64_t marker = rguard__marker(node, RGUARD_MARKER_CONTRADICTED);
    const bool is_of_this_build = (marker & BUILD_BITS) == (node->build & BUILD_BITS);
    /* The results of an earlier build say nothing about this one, and none matter once the divergence is over. */
    if (marker != 0 && is_of_this_build && node->divergence.recorded_index != 0) {
        node->divergence.other_build = RGUARD_SOME_BUILD;
    } else {
        rguard__other_build_forget(node);
    }
}

enum rguard_repetition rguard__own_result_add(struct rguard_node *node, struct rguard_digest_at own)
{
    const uint64_t marker = rguard__marker(node, RGUARD_MARKER_CONTRADICTED);
    const struct rguard_own_results earlier = {(unsigned)(marker >> COUNT_SHIFT), (uint32_t)marker};
    const uint32_t result = own.index != 0 ? (uint32_t)rguard__mix64(own.digest) | 1 : 0;
    const enum rguard_repetition verdict = rguard__own_result_judge(earlier, result);
    /* The first marker is needed even without a result, so that the next process serves nobody either. */
    if (verdict != RGUARD_RESULT_IS_NEW && marker != 0) {
        return verdict;
    }
    const uint64_t next =
        (uint64_t)(earlier.count + 1) << COUNT_SHIFT | (node->build & BUILD_BITS) | result;
    /* Rebuilds that no marker counts could go on for ever. */
    return rguard__marker_make(node, RGUARD_MARKER_CONTRADICTED, next) == 0 ? verdict
                                                                            : RGUARD_RESULT_STANDS;
}

void rguard__other_build_forget(struct rguard_node *node)
{
    node->divergence.other_build = 0;
    if (rguard__marker(node, RGUARD_MARKER_CONTRADICTED) != 0) {
        rguard__marker_drop(node, RGUARD_MARKER_CONTRADICTED);
    }
}
