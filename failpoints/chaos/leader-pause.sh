#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# leader-pause: the leader stands still across an election and goes on as if nothing had happened.
# Expected: the others elect a leader and acknowledge writes; the old one follows it when it is released.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
old=$LEADER
freeze "$old" raftlog/reelect
await_leader_beyond "$TERM"
say "node $LEADER leads term $TERM"
await_acks 50
thaw "$old" raftlog/reelect
await_caught_up "$old"
end
