#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# follower-rewind: a follower's engine writes past the end of an allocation while it applies a command.
# Expected: the trap catches it, the follower rewinds to last_applied in the same process and agrees again.
# A program other than rguard-kv may restart or exit instead of rewinding.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
needs_failpoint kv/apply 'overrun(16)'
load_start
pick_follower
is_rguard_kv || doom "$FOLLOWER"
arm "$FOLLOWER" kv/apply '1*overrun(16)'
await 'a violation' logged "$FOLLOWER" 'violation='
await_recovered "$FOLLOWER"
await_acks 50
if is_rguard_kv; then
    await 'a rewind' info_at_least "$FOLLOWER" rewinds 1
    [[ ${INFO[process_id]} == "${PID[FOLLOWER]}" ]] || fail 'the process is another one'
fi
end
