#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# handover-storm: ten times, whoever leads hands over.
# Expected: each time another term begins, by notice; no term has two leaders, nothing is lost.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
for ((i = 0; i < 10; i++)); do
    arm "$LEADER" raftlog/reelect '1*return'
    await_leader_beyond "$TERM"
    await_acks 5
done
if is_rguard_kv; then # Other programs need not count these elections in INFO.
    sum=0
    for n in "${NODES[@]}"; do
        info "$n" || fail "node $n does not answer"
        sum=$((sum + INFO[elections_by_notice]))
    done
    say "$sum of 10 elections by notice"
    ((sum > 0)) || fail 'no election was by notice'
fi
end
