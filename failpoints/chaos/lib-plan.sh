# shellcheck shell=bash
# SPDX-License-Identifier: Apache-2.0
# Makes and runs the schedules of `rguard-fp plan`. A schedule has comments and two kinds of line:
#
#     step N node K when hit(SITE,H) arm SITE=PROGRAM expect fired(1)
#     heal node K after N expect converged
#
# A step that damages data silently is left out, and counted. Such damage shows at no fixed step.

# make_plan FILE STEPS: plans for the failpoints of this cluster. Every site of a follower first counts its hits under
# the load, with a program that never fires, so that the plan has no step for a site that the load does not reach.
make_plan() {
    local sites
    await_leader
    pick_follower
    sites=$(fp "$FOLLOWER" list | awk '/^[^ ]/ && $2 ~ /:[0-9]+$/ && !seen[$1]++ { print $1 "=count[node=99]" }')
    fp "$FOLLOWER" configure "$sites"
    await_acks 50
    await_caught_up "$FOLLOWER"
    fp "$FOLLOWER" plan --seed "$SEED" --steps "$2" >"$1" 2>fp.err || fail "no plan: $(<fp.err)"
    fp "$FOLLOWER" off-all
    cat fp.err
}

# run_plan FILE: checks every line, runs them in order, and then heals the nodes that the plan has left faulty.
run_plan() {
    local line number=0 todo=() words n
    local step='^step +[0-9]+ +node +([1-3]|leader) +when +hit\([^,]+,([0-9]+)\) +arm +([^= ]+)=(.+) +expect +fired\(1\)$'
    local heal='^heal +node +([1-3]) +after +[0-9]+ +expect +converged$'
    [[ -r $1 && ! -d $1 ]] || fail "$1: cannot be read"
    while read -r line || [[ -n $line ]]; do
        number=$((number + 1)) line=${line#$'\xef\xbb\xbf'} line=${line%"${line##*[![:space:]]}"}
        if [[ $line =~ $step ]]; then
            todo+=("plan_step ${BASH_REMATCH[*]:1}")
        elif [[ $line =~ $heal ]]; then
            todo+=("plan_heal ${BASH_REMATCH[1]}")
        elif [[ -n $line && $line != '#'* ]]; then
            fail "$1: line $number: not a step for three nodes: $line"
        fi
    done <"$1"
    for line in "${todo[@]}"; do
        read -r -a words <<<"$line"
        "${words[@]}"
    done
    for n in "${NODES[@]}"; do
        ((UP[n] == 1)) || plan_heal "$n"
    done
}

# plan_step NODE HITS SITE PROGRAM...
plan_step() {
    local node=$1 hits=$2 site=$3 program=${*:4} fatal=0
    [[ $node != leader ]] || { await_leader; node=$LEADER; }
    local was_up=${UP[node]}
    case $site=$program in
    *=*bitflip* | *=*lost* | *=*misdirect*)
        say "left out: $site=$program"
        LEFT_OUT=$((LEFT_OUT + 1))
        return ;;
    wal/*=*ENOSPC* | wal/*=*'errno(28)'*) ;; # The node waits for free space.
    *=*kill* | wal/append=*errno* | wal/write=*errno*) fatal=1; doom "$node" ;;
    *=*sleep* | *=*pause* | raftlog/send=* | raftlog/reelect=*) ;;
    *) is_rguard_kv || doom "$node" ;; # Another program may answer the fault by exiting.
    esac
    arm "$node" "$site" "@after($hits)$program"
    if [[ $1 == leader ]] && is_withdrawn "$node" "$site"; then
        UP[node]=$was_up
        plan_step "$@"
        return
    fi
    await_fired "$node" "$site"
    ((!fatal)) || await_death "$node"
}

# is_withdrawn NODE SITE: waits for the fault that was armed last, on the leader. An earlier step may depose that node,
# which then may never pass the site. In that case the fault is taken back, and the status is 0.
is_withdrawn() {
    local before=${FAULTS[-1]##* }
    await "$2 on node $1 did not fire" fired_or_deposed "$1" "$2" "$before"
    ! fired_beyond "$1" "$2" "$before" && fp "$1" off "$2" && ! fired_beyond "$1" "$2" "$before" || return 1
    unset 'FAULTS[-1]'
    say "node $1 no longer leads"
}
fired_or_deposed() { fired_beyond "$@" || { info "$1" && [[ ${INFO[role]} != leader ]]; }; }

# A node that is dying or restarting does not take the command, and comes back with nothing armed.
plan_heal() {
    is_dead "$1" || fp "$1" off-all 2>/dev/null || ((UP[$1] == 0)) || fail "node $1 does not take off-all"
    await_recovered "$1"
}
