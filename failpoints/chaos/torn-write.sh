#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# torn-write: a batch of the log reaches the disk in part, and the process is killed; on a follower, then on the leader.
# Expected: the next start drops the torn tail, which nobody was told about, and the replica gets the rest from the leader.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
pick_follower
first=900001
for n in "$FOLLOWER" "$LEADER"; do
    # It holds still while many writes come; they are the next batch, of which one sector is written.
    freeze "$n" wal/append
    arm "$n" wal/batch '@after(1)1*torn(512)'
    arm "$n" wal/write '@after(1)1*kill'
    burst "$LEADER" $first 20
    thaw "$n" wal/append
    await_death "$n"
    await_acks 30
    start "$n"
    await_caught_up "$n"
    grep -q 'torn' "n$n.log" || fail "node $n found no torn tail: the fault did not bite"
    first=$((first + 100))
done
end
