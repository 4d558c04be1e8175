#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# double-free: the leader's engine frees a slot twice under load.
# Expected: the free is refused, leadership goes to another node, the leader rewinds in the same process and agrees again.
# A program other than rguard-kv may restart or exit instead of rewinding.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
needs_failpoint kv/apply double_free
load_start
await_leader
old=$LEADER
is_rguard_kv || doom "$old"
arm "$old" kv/apply '1*double_free'
await 'a violation' logged "$old" 'violation='
await_leader_beyond "$TERM"
await_recovered "$old"
await_acks 50
if is_rguard_kv; then
    await 'a counted violation' info_at_least "$old" violations 1
    [[ ${INFO[process_id]} == "${PID[old]}" ]] || fail 'the process is another one'
fi
end
