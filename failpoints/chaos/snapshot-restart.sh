#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# snapshot-restart: every node saves a snapshot under load; then all are killed, and must load theirs, also an engine on disk.
# Expected: each starts from its snapshot, and nothing is lost. rguard-chaos --node adds this script to every run.
# It needs an engine with snapshots.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"

# This is a value of enum rguard_trace_saves.
NO=1
# An engine may answer "not now", so a node cannot save only when it has failed this often.
SAVE_TRIES=3

# traced NODE CONDITION FIELD prints a field of the first record in the node's trace (trace.h) that meets the condition.
traced() {
    [[ -s n$1.trace ]] || return 0
    od -An -v -w64 -tu4 -j 4096 -N 65536 "n$1.trace" |
        awk "{ event = \$3; index_ = \$7 + \$8; b = \$11 + \$12 } \$15 && $2 && !seen++ { print $3 }"
}

kill_all() { for n in "${NODES[@]}"; do kill_node "$n"; done; }
start_all() { for n in "${NODES[@]}"; do start "$n"; done; }
agree_or_end() { is_dead 1 || is_dead 2 || is_dead 3 || converged; }

has_saved() {
    local files=("n$1"/snapshot-*[0-9]) failures
    [[ ! -e ${files[0]} ]] || return 0
    mapfile -t failures < <(grep -aEo '(engine made no snapshot|snapshot at index [0-9]+ not stored): .*' "n$1.log" |
        grep -av 'given up' || :)
    ((${#failures[@]} < SAVE_TRIES)) || fail "node $1 cannot save a snapshot: ${failures[0]}"
    return 1
}

# A node whose engine refuses a snapshot replays its log instead. The trace shows that, and the log may say why.
# A start records its load as RGUARD_TRACE_ROLLED_BACK (8), with b = 3, and an index of at most 1 for the empty state.
has_loaded() {
    local said loaded signs='engine refused the snapshot|is loaded with |snapshot at 0, log |state at entry [0-9]+ is kept|fatal fault'
    loaded=$(traced "$1" 'event == 8 && b == 3' index_)
    said=$(tail -n "+$((lines[$1] + 1))" "n$1.log")
    [[ ! $said =~ ($signs)[^$'\n']* ]] || fail "node $1 has not loaded its snapshot: ${BASH_REMATCH[0]}"
    [[ $loaded != [01] ]] || fail "node $1 has not loaded its snapshot: its trace shows a start from the empty state"
    [[ -n $loaded ]]
}

start_cluster
saves=$(traced 1 'event == 1' b)
[[ -n $saves ]] || fail 'snapshots were NOT checked: node 1 does not heed --trace'
((saves != NO)) || skip 'the engine has no snapshots'

kill_all
SNAPSHOT_THRESHOLD=20
start_all
doom "${NODES[@]}"
await 'a cluster that takes --snapshot-threshold' agree_or_end
for n in "${NODES[@]}"; do
    is_alive "$n" || fail "snapshots were NOT checked: node $n does not start with --snapshot-threshold"
    await_recovered "$n"
done
load_start
for n in "${NODES[@]}"; do await "a snapshot of node $n, which must heed --snapshot-threshold" has_saved "$n"; done
await_acks 5

# No peer can supply what a snapshot lacks. Without the file "durable", an engine on disk cannot keep its state.
kill_all
declare -a lines
for n in "${NODES[@]}"; do
    rm -f "n$n/durable"
    [[ ! -e n$n.trace ]] || mv "n$n.trace" "n$n.earlier.trace"
    lines[n]=$(wc -l <"n$n.log")
done
start_all
for n in "${NODES[@]}"; do await "a start of node $n from its snapshot" has_loaded "$n"; done
await_acks 5
end
