/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_META_H
#define RGUARD_WAL_LOG_META_H

/* How a cluster member stores its vote during an election. The header is not installed. */
#include <raftguard/wal.h>

/* Does what rguard_wal_meta_set() does, in the time of one write, unless both a batch and a background job are in flight.
 * A device that destroys the sectors it is writing when the power fails can then destroy both
 * copies, so this is for a member whose peers can repair that. A batch may complete meanwhile: ask
 * rguard_wal_timeout_ms() again afterwards. */
int rguard__wal_meta_set_parallel(rguard_wal *w, uint64_t term, uint64_t vote);

#endif
