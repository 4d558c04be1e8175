#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# old-leader: a leader keeps entries that it could not replicate, is killed, and rejoins under another leader.
# Expected: its entries go, what the others acknowledged is there everywhere; nobody was told that its entries had been written.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
old=$LEADER
pick_follower
doom "$FOLLOWER" "$OTHER"
for n in "$FOLLOWER" "$OTHER"; do arm "$n" wal/append '1*kill'; done
burst "$old" 900001 5
for n in "$FOLLOWER" "$OTHER"; do await_death "$n"; done
seq 900001 900005 >>refused
kill_node "$old"
for n in "$FOLLOWER" "$OTHER"; do start "$n"; done
await_leader
await_acks 50
start "$old"
await_caught_up "$old"
recovered "$old"
unreplicated=$RECOVERED
for n in "$FOLLOWER" "$OTHER"; do
    recovered "$n"
    ((RECOVERED < unreplicated)) || fail "the old leader had nothing that node $n had not: $unreplicated, $RECOVERED"
done
say "the old leader came with a log up to $unreplicated, the others had $RECOVERED"
end
