#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# poison-entry: every replica's engine fails on every command from entry 100 on, as with a bug that all of them share.
# Expected: unavailable and quiet: the processes live, logs stay whole, no cascade of elections. When the engine is
# mended and the nodes are started again, everything is there.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
export RGUARD_ON_REPEAT=stop # By default, the nodes would tolerate the overrun.
begin "$@"
start_cluster
needs_failpoint kv/apply 'overrun(16)'
# The bug comes from the environment, so that it is still there when a node restarts. Another program may also exit.
start_with_bug() {
    start "$1" 'RGUARD_FAILPOINTS=kv/apply=overrun(16)[index>=100]'
    is_rguard_kv || doom "$1"
}
for n in "${NODES[@]}"; do
    kill_node "$n"
    start_with_bug "$n"
done
await_leader
before=$TERM
# A leader that restarts may tell nobody that the entry is committed, so each node can meet it only as the leader. It
# hands over at each of its two tries, and again when it leads a third time and gives up. No majority is left when two
# have given up. Each handover costs up to two terms, because both followers may campaign.
handovers=$((2 * ${#NODES[@]} + 2))
limit=$((before + 2 * handovers))
! is_rguard_kv || limit=$((before + 10)) # It makes both tries in one process, without leading again.
load_start
# The third may never hear that the entry is committed: whoever could tell it has fallen silent.
two_gave_up() {
    local n
    POISONED=()
    for n in "${NODES[@]}"; do
        is_rguard_kv || is_alive "$n" || { await_death "$n"; start_with_bug "$n"; }
        ! info "$n" || [[ ${INFO[ladder]:-poisoned} != poisoned ]] || ! logged "$n" 'poisoned: ' || POISONED+=("$n")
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
    ! fired_beyond "$n" kv/apply 2 || fail "node $n has tried the entry more than twice"
    if ! info "$n"; then
        ! is_rguard_kv || fail "node $n does not answer"
        continue # This one may have exited.
    fi
    ((INFO[term] <= limit)) || fail "node $n is in term ${INFO[term]}, it was $before: a cascade of elections"
done
for n in "${NODES[@]}"; do
    kill_node "$n"
    start "$n"
done
await_leader
await_acks 50
end
