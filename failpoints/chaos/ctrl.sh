#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# ctrl: a follower's disk has lost a write of its log, the other follower lags, the leader is down: acknowledged writes are whole only there.
# Expected: the damaged one refuses to start, the lagging one does not lead, no write is acknowledged: unavailable, nothing lost.
# When the old leader is back, all that was acknowledged is.
# It needs rguard-kv or a program of main.h, whose repair can be switched off.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
needs_flags 'its flag --repair off'
REPAIR=off # or the scrub mends the log before the kill; rguard-converge has this fault with repair
start_cluster
load_start
await_leader
old=$LEADER
pick_follower
arm "$FOLLOWER" wal/batch '2*lost' # two in a row: one may be empty, a mark that the log is idle, which nobody would miss
await_fired "$FOLLOWER" wal/batch
freeze "$OTHER" wal/append
await_acks 50
kill_node "$FOLLOWER"
kill_node "$old"
start "$FOLLOWER"
await_death "$FOLLOWER"
((STATUS != 0)) || fail 'a damaged log was taken for a whole one'
say "node $FOLLOWER refuses: $(tail -n 1 "n$FOLLOWER.log")"
thaw "$OTHER" wal/append
count acked
before=$COUNT
await_failures 40
count acked
((COUNT == before)) || fail 'a write was acknowledged without a quorum that had the log'
start "$old"
await_leader
await_acks 50
end
