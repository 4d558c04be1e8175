#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# slow-disk: forty writes of the leader's log take 50 ms longer each.
# Expected: writes become slow, none is lost, and there is never more than one leader in a term.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
arm "$LEADER" wal/write '40*sleep(50ms)'
slow=$LEADER
await 'forty slow writes' fired_beyond "$slow" wal/write 39
await_acks 30
end
