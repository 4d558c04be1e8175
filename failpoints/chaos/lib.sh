#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# What every chaos script shares: a cluster of three rguard-kv processes, a load, waiting, the verdict.
#
#     . lib.sh; begin "$@"; start_cluster; load_start
#     arm NODE SITE PROGRAM; await ...; start NODE; ...
#     end
#
# Invariant: a script passes only when every fault it armed has fired, every acknowledged write is in the
# content that all living replicas share at one index, nothing that was refused is in there, no term had
# two leaders, no node died that was not meant to, and all that live close cleanly. Whatever happens, nothing
# it started and no file of it is left (but the directory, with --keep).
#
# Nothing here waits for time to pass: await() polls for an event and fails at a deadline. The shell's own
# remarks about killed children go to shell.log; what is meant for a reader goes to descriptor 3.
# shellcheck disable=SC2016,SC2034 # RESP has dollars; some variables are for scripts
set -u

NODES=(1 2 3)
ELECTION_MS=300
HEARTBEAT_MS=30
PATIENCE=${RGUARD_CHAOS_PATIENCE:-40} # seconds, of one await
LOAD_MAX=4000                         # writes; below what INFO digests from memory

declare -A INFO=()              # of the node that was asked last
declare -a PID=() PORT=() RAFT=() # by node
declare -a UP=()                # 1: has to be alive
declare -a MUTE=()              # 1: is paused, do not ask it
declare -a FAULTS=()            # "NODE SITE FIRED_BEFORE", one for each arm()
LEADER='' TERM=0 LOADER='' DIR='' VERDICT=''

# ---- beginning and end ---------------------------------------------------------------------------

usage() {
    # The script's own header is its manual.
    awk 'NR > 2 && /^#/ { sub(/^# ?/, ""); print; next } NR > 2 { exit }' "$0"
    cat <<TEXT

usage: ${0##*/} [--seed N] [--keep] [--bin DIR]
  --seed N   of every choice the script and the failpoints make; default: random, and printed
  --keep     leave the directory with logs, journals and data
  --bin DIR  where rguard-kv and rguard-fp are; default \$RGUARD_BIN, else build/bin
RGUARD_TEST_ENGINE=lmdb runs the nodes on that engine.
exit: 0 passed, 1 failed, 64 bad usage, 130 interrupted
TEXT
}

bad_usage() {
    echo "${0##*/}: $*; see --help" >&2
    exit 64
}

begin() {
    local root
    NAME=${0##*/} NAME=${NAME%.sh} SEED='' KEEP='' STARTED=$SECONDS
    root=$(cd "${BASH_SOURCE[0]%/*}/../.." && pwd)
    BIN=${RGUARD_BIN:-$root/build/bin}
    while (($# > 0)); do
        case $1 in
        --help | -h) usage; exit 0 ;;
        --keep) KEEP=1 ;;
        --seed | --bin)
            (($# > 1)) || bad_usage "$1: needs a value"
            if [[ $1 == --bin ]]; then BIN=$2; else SEED=$2; fi
            shift ;;
        *) bad_usage "$1: no such option" ;;
        esac
        shift
    done
    SEED=${SEED:-$((SRANDOM % 1000000000))}
    [[ $SEED =~ ^[0-9]{1,9}$ ]] || bad_usage "--seed: $SEED: not a number of at most nine digits"
    SEED=$((10#$SEED)) RANDOM=$((10#$SEED % 32768))
    BIN=$(cd "$BIN" 2>/dev/null && pwd)
    [[ -x $BIN/rguard-kv && -x $BIN/rguard-fp ]] ||
        bad_usage "no rguard-kv and rguard-fp there: run make, or give --bin"
    command -v redis-cli >/dev/null || bad_usage "redis-cli is not installed (redis-tools)"
    DIR=$(mktemp -d "${TMPDIR:-/tmp}/rguard-chaos-XXXXXX") || exit 1
    trap '' PIPE
    trap finish EXIT
    trap 'exit 130' INT TERM HUP
    cd "$DIR" || exit 1
    mkfifo tick && exec 3>&2 2>shell.log {TICK}<>tick
    touch acked refused unknown
}

# The EXIT trap: heals, ends whatever is left, says what a reader needs to see it again. It may have come in the
# middle of anything: of `IFS= read`, whose IFS would hold in here too, or between `&` and PID=$!.
finish() {
    local rc=$? IFS=$' \t\n'
    trap '' INT TERM HUP
    # shellcheck disable=SC2046 # one word each
    kill -KILL $(jobs -rp) 2>/dev/null
    wait
    if ((rc != 0 && rc != 130)) || [[ $rc == 0 && $VERDICT != passed ]]; then
        report "$rc"
        rc=1
    fi
    cd / || exit 1
    if [[ -n $KEEP ]]; then
        echo "$NAME: kept $DIR" >&3
    else
        rm -rf "$DIR"
    fi
    exit "$rc"
}

report() {
    local n j schedule
    [[ -n $VERDICT ]] || echo "$NAME: FAILED: the script ended early (status $1)" >&3
    {
        echo "$NAME: replay: $0 --seed $SEED"
        for j in n[0-9].journal; do
            schedule=$([[ -e $j ]] && "$BIN/rguard-fp" replay "$j" 2>/dev/null | grep -v '^#' | paste -sd';')
            [[ -z $schedule ]] || echo "$NAME: replay: ${j%.journal} had fired: $schedule"
        done
        grep -v 'Killed\|Aborted\|Terminated\|Connection re' shell.log | tail -n 10
        for n in "${NODES[@]}"; do
            [[ ! -e n$n.log ]] || tail -n 6 "n$n.log"
        done
    } >&3
}

fail() {
    VERDICT=failed
    echo "$NAME: FAILED: $*" >&3
    exit 1
}

say() { echo "$NAME: $(since_start) s: $*"; }
since_start() { echo "$((SECONDS - STARTED))"; }

# A number from 1 to $1 in PICK; the same seed, the same numbers. Not for subshells.
pick() { PICK=$((RANDOM % $1 + 1)); }

# ---- waiting -------------------------------------------------------------------------------------

tick() { read -r -t "$1" -u "$TICK" _; }

# await WHAT COMMAND...: until COMMAND succeeds.
await() {
    local until=$((SECONDS + PATIENCE)) what=$1
    shift
    until "$@"; do
        ((SECONDS < until)) || fail "$what: not within $PATIENCE s"
        everyone_lives
        tick 0.03
    done
}

# ---- nodes ---------------------------------------------------------------------------------------

# A zombie is not alive, and neither is somebody else's process with that number.
is_alive() {
    local stat
    [[ -n ${PID[$1]:-} ]] && read -r -a stat 2>/dev/null <"/proc/${PID[$1]}/stat" &&
        [[ ${stat[3]} == "$$" && ${stat[2]} != Z ]]
}
is_dead() { ! is_alive "$1"; }

everyone_lives() {
    local n
    for n in "${NODES[@]}"; do
        [[ ${UP[n]:-0} == 0 ]] || is_alive "$n" || {
            UP[n]=0
            fail "node $n died: $(tail -n 1 "n$n.log")"
        }
    done
}

# Below the range of ports for outgoing connections, which a client that retries could take.
free_ports() {
    local taken port hex n
    taken=$(cat /proc/net/{tcp,udp})
    for n in "${NODES[@]}"; do
        for port in PORT RAFT; do
            local -n slot=$port
            while slot[n]=$((12000 + SRANDOM % 20000)); printf -v hex ':%04X ' "${slot[n]}"
                [[ $taken == *"$hex"* ]]; do :; done
            taken+=$hex
        done
    done
}

# start NODE [VAR=VALUE...]; an old life of it has ended.
start() {
    local n=$1 peers='' p
    shift
    for p in "${NODES[@]}"; do peers+=",$p=127.0.0.1:${RAFT[p]}"; done
    rm -f "n$n.sock"
    env RGUARD_FAILPOINTS_SOCK="n$n.sock" RGUARD_FAILPOINTS_JOURNAL="n$n.journal" RGUARD_FAILPOINTS_NODE="n$n" \
        RGUARD_FAILPOINTS_SEED="$SEED" "$@" setpriv --pdeathsig KILL \
        "$BIN/rguard-kv" --id "$n" --listen "127.0.0.1:${PORT[n]}" --peers "${peers#,}" --dir "n$n" \
        --engine "${RGUARD_TEST_ENGINE:-arena}" ${REPAIR:+--repair "$REPAIR"} \
        --election $ELECTION_MS --heartbeat $HEARTBEAT_MS {TICK}<&- 3>&- >>"n$n.log" 2>&1 &
    PID[n]=$! UP[n]=1 MUTE[n]=0
}

# These are meant to die from now on.
doom() {
    local n
    for n in "$@"; do UP[n]=0; done
}

# What the failpoints or a kill have ended. STATUS is what it ended with.
await_death() {
    doom "$1"
    await "node $1 is to die" is_dead "$1"
    wait "${PID[$1]}"
    STATUS=$?
    PID[$1]=''
}

kill_node() {
    doom "$1"
    kill -KILL "${PID[$1]}"
    await_death "$1"
}

start_cluster() {
    local n try
    for try in 1 2 3; do
        free_ports
        for n in "${NODES[@]}"; do start "$n"; done
        UP=() # a port may be taken in the meantime: that is not the cluster's fault
        until converged || ! { is_alive 1 && is_alive 2 && is_alive 3; }; do
            ((SECONDS - STARTED < 2 * PATIENCE)) || fail "the cluster does not settle"
            tick 0.03
        done
        if is_alive 1 && is_alive 2 && is_alive 3; then
            for n in "${NODES[@]}"; do UP[n]=1; done
            await 'control sockets (a build without failpoints has none)' test -S n1.sock -a -S n2.sock -a -S n3.sock
            return
        fi
        for n in "${NODES[@]}"; do ! is_alive "$n" || kill_node "$n"; done
        rm -rf n[0-9] n[0-9].*
    done
    fail "the cluster does not start (attempt $try)"
}

# ---- asking nodes --------------------------------------------------------------------------------

info() {
    local fd line key
    INFO=()
    { exec {fd}<>"/dev/tcp/127.0.0.1/${PORT[$1]}"; } 2>/dev/null || return 1
    printf '*1\r\n$4\r\nINFO\r\n' >&"$fd"
    while IFS= read -r -t 1 -u "$fd" line && line=${line%$'\r'} && [[ -n $line ]]; do
        key=${line%%:*}
        INFO[$key]=${line#*:}
    done
    exec {fd}>&-
    [[ -n ${INFO[value_pages]:-} ]] # the last one
}

asked() { [[ ${UP[$1]:-1} == 1 && ${MUTE[$1]:-0} == 0 && -n ${PID[$1]:-} ]]; }

# Sets LEADER and TERM to the leader with the highest term.
find_leader() {
    local n
    LEADER='' TERM=0
    for n in "${NODES[@]}"; do
        if asked "$n" && info "$n" && [[ ${INFO[role]} == leader ]] && ((INFO[term] > TERM)); then
            LEADER=$n TERM=${INFO[term]}
        fi
    done
    [[ -n $LEADER ]]
}

leader_beyond() { find_leader && ((TERM > $1)); }
await_leader() { await 'a leader' find_leader; }
await_leader_beyond() { await "a leader after term $1" leader_beyond "$1"; }

# A follower in FOLLOWER, the seed's choice, and the other one in OTHER.
pick_follower() {
    local all=() n
    for n in "${NODES[@]}"; do [[ $n == "$LEADER" ]] || all+=("$n"); done
    pick 2
    FOLLOWER=${all[PICK - 1]} OTHER=${all[2 - PICK]}
}

# One leads, the others follow it, and all hold one content at one index.
converged() {
    local n seen='' now leaders=0
    for n in "${NODES[@]}"; do
        asked "$n" || continue
        info "$n" || return 1
        [[ ${INFO[ladder]} == serving && ${INFO[applied_index]} == "${INFO[last_index]}" ]] || return 1
        now="${INFO[term]} ${INFO[leader_id]} ${INFO[applied_index]} ${INFO[digest]}"
        [[ -z $seen || $now == "$seen" ]] || return 1
        [[ ${INFO[digest]} == "${INFO[digest_incremental]}" ]] || return 1
        seen=$now
        case ${INFO[role]} in
        leader) leaders=$((leaders + 1)) LEADER=$n TERM=${INFO[term]} ;;
        follower) ;;
        *) return 1 ;;
        esac
    done
    ((leaders == 1))
}

applied_at_least() { info "$1" && ((INFO[applied_index] >= $2)); }

# Until a node that came back has all that the leader had applied when this was called.
await_caught_up() {
    await_leader
    info "$LEADER" || await 'the leader' info "$LEADER"
    await "node $1 at index ${INFO[applied_index]}" applied_at_least "$1" "${INFO[applied_index]}"
}

info_at_least() { info "$1" && ((${INFO[$2]:-0} >= $3)); }

# The last index that a start found in its log.
recovered() { RECOVERED=$(sed -n 's/.*recovered in .*log [0-9]*\.\.\([0-9]*\) verified.*/\1/p' "n$1.log" | tail -n 1); }

# ---- faults --------------------------------------------------------------------------------------

fp() { "$BIN/rguard-fp" -s "n$1.sock" "${@:2}"; }

# From the journal: it is there after the process has gone.
fired() { FIRED=$("$BIN/rguard-fp" journal "n$1.journal" 2>/dev/null | awk -v s="$2" '$3 == s' | wc -l); }
fired_beyond() { fired "$1" "$2" && ((FIRED > $3)); }

expect_fault() { fired "$1" "$2"; FAULTS+=("$1 $2 $FIRED"); }

arm() {
    expect_fault "$1" "$2"
    fp "$1" set "$2" "$3" 2>fp.err || fail "node $1 does not take $2=$3: $(head -n 1 fp.err)"
    say "node $1: $2=$3"
}
await_fired() {
    local f
    for f in "${FAULTS[@]}"; do
        [[ $f != "$1 $2 "* ]] || set -- "$1" "$2" "${f##* }"
    done
    await "$2 on node $1 did not fire" fired_beyond "$@"
}

# The node holds still at the site until thaw().
freeze() {
    arm "$1" "$2" '1*pause(60s)'
    fp "$1" wait "$2" --paused 1 --timeout "${PATIENCE}s" 2>fp.err ||
        fail "$2 on node $1 did not fire: $(head -n 1 fp.err)"
    MUTE[$1]=1
}
thaw() {
    fp "$1" off "$2" || fail "node $1 does not take off $2"
    MUTE[$1]=0
}

# ---- load ----------------------------------------------------------------------------------------

# One client: SET with a key of its own for every attempt, the next when the last is answered. An attempt ends
# in acked, refused (the answer says that it was not carried out) or unknown.
load_run() {
    local id=0 node=1 port='' fd='' line key value
    while [[ ! -e load.stop ]] && ((id < LOAD_MAX)); do
        if [[ -z $fd ]]; then
            { exec {fd}<>"/dev/tcp/127.0.0.1/${port:-${PORT[node]}}"; } 2>/dev/null || fd=''
            port=''
            node=$((node % ${#NODES[@]} + 1))
            [[ -n $fd ]] || { tick 0.02; continue; }
        fi
        id=$((id + 1)) key=k$id value=v$id-$SEED line=
        printf '*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n' ${#key} "$key" ${#value} "$value" >&"$fd"
        IFS= read -r -t 1 -u "$fd" line
        case $line in
        +OK*) echo "$id" >>acked; tick 0.004; continue ;;
        -MOVED*) echo "$id" >>refused; line=${line%$'\r'} port=${line##*:} ;;
        -CLUSTERDOWN* | -BUSY* | -OOM* | -ERR*) echo "$id" >>refused ;;
        *) echo "$id ${line%$'\r'}" >>unknown ;;
        esac
        exec {fd}>&-
        fd=''
        tick 0.01
    done
}

# burst NODE FIRST N: N writes from kFIRST on, all at once; nobody waits for the answers.
burst() {
    local fd i key value
    printf -v value '%0200d' 0
    { exec {fd}<>"/dev/tcp/127.0.0.1/${PORT[$1]}"; } 2>/dev/null || fail "node $1 does not answer"
    for ((i = $2; i < $2 + $3; i++)); do
        key=k$i
        printf '*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$200\r\n%s\r\n' ${#key} "$key" "$value"
    done >&"$fd"
    # Kept open: a client that is gone might be taken for one that gave up.
}

# The first line of the answer to a GET, empty when there is none.
first_line_of_get() {
    local fd line=
    { exec {fd}<>"/dev/tcp/127.0.0.1/${PORT[$1]}"; } 2>/dev/null || fail "node $1 does not take clients"
    printf '*2\r\n$3\r\nGET\r\n$%d\r\n%s\r\n' ${#2} "$2" >&"$fd"
    IFS= read -r -t 2 -u "$fd" line
    exec {fd}>&-
    LINE=${line%$'\r'}
}

load_start() {
    load_run &
    LOADER=$!
    await_acks 20
}

count() { COUNT=$(wc -l <"$1"); }
counts_beyond() {
    local f sum=0
    for f in "${@:2}"; do count "$f"; sum=$((sum + COUNT)); done
    ((sum >= $1))
}

# That many more than there are now.
await_acks() {
    count acked
    await "$1 more writes acknowledged" counts_beyond $((COUNT + $1)) acked
}
await_failures() {
    count refused; local sum=$COUNT
    count unknown
    await "$1 more writes not acknowledged" counts_beyond $((sum + COUNT + $1)) refused unknown
}

load_stop() {
    : >load.stop
    wait "$LOADER"
    LOADER=''
}

# ---- verdict -------------------------------------------------------------------------------------

check_faults() {
    local f
    ((${#FAULTS[@]} > 0)) || fail 'no fault was armed'
    for f in "${FAULTS[@]}"; do
        # shellcheck disable=SC2086
        set -- $f
        fired_beyond "$@" || fail "$2 on node $1 did not fire"
    done
}

check_terms() {
    local twice
    twice=$(grep -ho 'rguard-kv\[[0-9]*\] info: leader of term [0-9]*' n[0-9].log | sort -u |
        awk '{ print $NF }' | sort | uniq -d | paste -sd' ')
    [[ -z $twice ]] || fail "two leaders in term $twice"
}

# Every acknowledged write has its value at the leader, no refused one is there.
content_agrees() {
    sed 's/^/GET k/' acked refused | redis-cli -p "${PORT[LEADER]}" >got 2>/dev/null
    ! grep -q '^MOVED\|^CLUSTERDOWN\|^BUSY' got && (($(wc -l <got) == $(cat acked refused | wc -l)))
}
check_content() {
    local wrong
    await 'the content' content_agrees
    count acked
    wrong=$(sed "s/.*/v&-$SEED/" acked | cat - <(sed 's/.*//' refused) | paste -d' ' - got <(cat acked refused) |
        awk -v acked="$COUNT" 'NR <= acked && $1 != $2 { lost = lost " k" $NF }
            NR > acked && NF > 1 { extra = extra " k" $NF }
            END { if (lost) print "acknowledged but lost:" lost; if (extra) print "refused but there:" extra }')
    [[ -z $wrong ]] || fail "${wrong:0:300}"
}

check_close() {
    local n alive=()
    for n in "${NODES[@]}"; do ! asked "$n" || alive+=("$n"); done
    for n in "${alive[@]}"; do
        UP[n]=0
        kill -TERM "${PID[n]}"
    done
    for n in "${alive[@]}"; do
        await_death "$n"
        ((STATUS == 0)) || fail "node $n: SIGTERM ended it with status $STATUS: $(tail -n 1 "n$n.log")"
    done
}

end() {
    [[ -z $LOADER ]] || load_stop
    check_faults
    await 'one content at one index on all replicas' converged
    check_content
    await 'one content at one index on all replicas' converged
    check_terms
    check_close
    count acked
    VERDICT=passed
    echo "$NAME: passed: seed $SEED, faults fired: ${#FAULTS[@]}, acknowledged writes that are there: $COUNT, $(since_start) s"
}
