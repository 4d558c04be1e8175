#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# disk-full: the disk under the leader is full, and then has room.
# Expected: the leader hands over and stays; the others go on; with room it catches up.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
old=$LEADER
term=$TERM
arm "$old" wal/append 'errno(ENOSPC)'
await_leader_beyond "$term"
await_acks 50
fp "$old" off wal/append >/dev/null || fail "node $old does not answer"
await_caught_up "$old"
end
