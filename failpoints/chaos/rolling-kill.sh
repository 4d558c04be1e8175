#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# rolling-kill: each node is killed in turn, in the middle of an append, while writes go on; the next when the last is back.
# Expected: writes go on with the other two, nothing is lost.
# shellcheck source=lib.sh
. "${CHAOS_LIB:-$(dirname "$0")/lib.sh}"
begin "$@"
start_cluster
load_start
pick 3
for i in 0 1 2; do
    n=$(((PICK + i) % 3 + 1))
    pick 20
    arm "$n" wal/append "@after($PICK)1*kill"
    await_death "$n"
    await_leader
    await_acks 30
    start "$n"
    await_caught_up "$n"
done
end
