#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# plan: six steps of `rguard-fp plan --seed N`, one after the other: arm, wait until it has fired, heal where the plan says so.
# Expected: what every script expects; the plan never wounds a majority. Left out: silent damage to the log, which
# shows at no fixed step; rguard-converge has those faults.
. "${BASH_SOURCE[0]%/*}/lib.sh"
begin "$@"
start_cluster
load_start

step() { # N node K|leader when hit(SITE,H) arm SITE=PROGRAM expect fired(1)
    local node=$3 hit=${5##*,} site=${7%%=*} program=${7#*=} fatal=0
    case $program in
    *bitflip* | *lost* | *misdirect*) say "left out: $site=$program"; return ;;
    *ENOSPC* | *'errno(28)'*) ;; # it waits for room
    *kill* | *errno*) fatal=1; doom "$node" ;;
    esac
    [[ $node != leader ]] || { await_leader; node=$LEADER; }
    arm "$node" "$site" "@after(${hit%)})$program"
    await_fired "$node" "$site"
    ((!fatal)) || await_death "$node"
}

heal() { # node K after N expect converged
    if [[ ${PID[$2]} ]]; then fp "$2" off-all; else start "$2"; fi
    await_caught_up "$2"
}

fp 1 --json list >sites
"$BIN/rguard-fp" plan --seed "$SEED" --steps 6 --catalog sites >schedule || fail 'no plan'
mapfile -t lines <schedule
for line in "${lines[@]}"; do
    read -r -a words <<<"$line"
    case ${words[0]} in
    step) step "${words[@]:1}" ;;
    heal) heal "${words[@]:1}" ;;
    esac
done
end
