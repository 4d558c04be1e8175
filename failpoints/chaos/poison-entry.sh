#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# poison-entry: every replica's engine fails on every command, as with a bug that all of them share.
# Expected: unavailable and quiet: the processes live, logs stay whole, no cascade of elections. When the engine is
# mended and the nodes are started again, everything is there.
. "${BASH_SOURCE[0]%/*}/lib.sh"
export RGUARD_ON_REPEAT=stop # By default, the nodes would tolerate the overrun.
begin "$@"
start_cluster
load_start
await_leader
before=$TERM
for n in "${NODES[@]}"; do fp "$n" set kv/apply 'overrun(16)' || fail "node $n does not take kv/apply"; done
# The third may never hear that the entry is committed: whoever could tell it has fallen silent.
two_gave_up() {
    local n
    POISONED=()
    for n in "${NODES[@]}"; do
        ! info "$n" || [[ ${INFO[ladder]} != poisoned ]] || POISONED+=("$n")
    done
    ((${#POISONED[@]} >= 2))
}
await 'two nodes give up on the entry' two_gave_up
for n in "${POISONED[@]}"; do FAULTS+=("$n kv/apply 1"); done # each has tried twice
say "nodes ${POISONED[*]} are poisoned"
count acked
acked=$COUNT
await_failures 100
count acked
((COUNT == acked)) || fail 'a write was acknowledged by an engine that fails'
for n in "${NODES[@]}"; do
    info "$n"
    ((INFO[term] <= before + 10)) || fail "node $n is in term ${INFO[term]}, it was $before: a cascade of elections"
done
for n in "${NODES[@]}"; do
    kill_node "$n"
    start "$n"
done
await_leader
await_acks 50
end
