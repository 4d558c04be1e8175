#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# sync-eio: a write of the leader's log does not become durable (EIO).
# Expected: that leader hands over and ends, since nobody knows what its disk holds now; the others go on; it
# comes back with a verified log. (Repair in the same process is not built.)
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
old=$LEADER
arm "$old" wal/write '1*errno(EIO)'
await_death "$old"
((STATUS != 0)) || fail "node $old ended with status 0"
await_leader_beyond "$TERM"
await_acks 50
start "$old"
await_caught_up "$old"
end
