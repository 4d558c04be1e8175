#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# isolated-leader: nothing that the leader sends gets out, and nothing reaches it, while clients still do.
# Expected: the others elect a leader; the old one acknowledges no write and answers no read with what is old; it follows when
# it is connected again.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
await_leader
old=$LEADER
arm "$old" raftlog/send return
arm "$old" raftlog/receive return
MUTE[old]=1 # it may go on calling itself leader for a while
await_leader_beyond "$TERM"
say "node $LEADER leads term $TERM"
await_acks 50
count acked
newest=k$(tail -n 1 acked)
first_line_of_get "$old" "$newest" # it cannot know it, and must not say that there is none
[[ $LINE != \$* ]] || fail "node $old answers a read of $newest with $LINE"
for site in raftlog/send raftlog/receive; do fp "$old" off $site; done
MUTE[old]=0
await_caught_up "$old"
end
