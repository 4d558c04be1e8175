# shellcheck shell=bash
# SPDX-License-Identifier: Apache-2.0
# What every chaos script shares: a cluster of three nodes, a load, faults and waiting. The nodes are processes of
# rguard-kv, or of the program that --node names. docs/testing/chaos.md describes the functions that are for scripts.
#
#     . lib.sh; begin "$@"; start_cluster; load_start
#     arm NODE SITE PROGRAM; await ...; start NODE; ...
#     end
#
# Invariant: a script passes only when none of its commands has failed, it has injected a fault, every fault it armed
# has fired, every acknowledged write is in the content that all living replicas share at one index, nothing that was
# refused is in there, no term had two leaders, no node died that was not meant to, and all that live close cleanly.
# No node has had a memory error of its own, or has diverged.
# Whatever happens, no node is left running. The script's directory is kept after a failure, and with --keep.
#
# Nothing here waits for time to pass: await() polls for an event and fails at a deadline. Standard error goes to
# shell.log, because the shell remarks there on every killed child. Descriptor 3 leads to the reader.
# shellcheck disable=SC2016,SC2034 # RESP has dollars; some variables are for scripts
! declare -F begin >/dev/null || return 0 # rguard-chaos has read this file already.

export LC_ALL=C # The shell's messages and numbers must not depend on the user's language.
export RGUARD_FOUNDING=all-empty # The clusters are throwaway ones.
CHAOS_LIB=$(realpath "${BASH_SOURCE[0]}")
NAME=${0##*/} NAME=${NAME%.sh} ORIGIN=$PWD
exec 3>&2 {REPORT}>&2

NODES=(1 2 3)
ELECTION_MS=300
HEARTBEAT_MS=30
SNAPSHOT_THRESHOLD=''
PATIENCE=${RGUARD_CHAOS_PATIENCE:-40} # seconds, of one await
LOAD_PAUSE_US=10000                   # after each answer, before the next write
LOAD_MAX=16000                        # writes; below what rguard-kv's INFO digests from memory
WAIT_WEIGHT=30                        # refusals, as which a write counts that has waited its whole second

declare -A INFO=()                # of the node that was asked last
declare -a PID=() PORT=() RAFT=() # by node
declare -a UP=()                  # 1: has to be alive
declare -a MUTE=()                # 1: is paused, do not ask it
declare -a FAULTS=()              # "NODE SITE FIRED_BEFORE", one for each arm()
LEADER='' TERM=0 LOADER='' DIR='' VERDICT='' SHELL_LOG='' NODE_COMMAND='' SIGNALLED=0 DEATHS=0 LEFT_OUT=0

# shellcheck source=lib-errors.sh
. "${CHAOS_LIB%.sh}-errors.sh"
# shellcheck source=lib-plan.sh
. "${CHAOS_LIB%.sh}-plan.sh"
# shellcheck source=lib-verdict.sh
. "${CHAOS_LIB%.sh}-verdict.sh"

# ---- beginning and end ---------------------------------------------------------------------------

usage() {
    # The script's own header is its manual.
    awk 'NR > 2 && /^#/ { sub(/^# ?/, ""); print; next } NR > 2 { exit }' "$0"
    cat <<TEXT

usage: ${0##*/} [--node CMD] [--rate N] [--seed N] [--keep] [--out DIR] [--bin DIR]
  --node CMD the program of the nodes, as for rguard-converge --node; default: rguard-kv
  --rate N   at most so many writes a second; default: 100, or what the engine carries
  --seed N   of every choice the script and the failpoints make; default: random, and printed
  --keep     leave the directory with logs, journals and data, even if the script passes
  --out DIR  where to make that directory; default \$TMPDIR, else /tmp
  --bin DIR  where rguard-kv and rguard-fp are; default \$RGUARD_BIN, else those installed or built with this script
RGUARD_TEST_ENGINE=lmdb runs rguard-kv on that engine.
exit: 0 passed, 1 failed, 64 bad usage, 77 skipped, 130 interrupted
TEXT
}

bad_usage() {
    echo "${0##*/}: $*; see --help" >&2
    exit 64
}

# This file lies in PREFIX/share/raftguard/chaos, or in failpoints/chaos of a checkout.
default_bin() {
    case $CHAOS_LIB in
    */share/raftguard/chaos/*) echo "${CHAOS_LIB%/share/raftguard/*}/libexec/raftguard" ;;
    *) echo "${CHAOS_LIB%/*/*/*}/build/bin" ;;
    esac
}

take_options() {
    SEED='' LOAD_RATE='' KEEP='' OUT=${TMPDIR:-/tmp} BIN=${RGUARD_BIN:-$(default_bin)}
    while (($# > 0)); do
        case $1 in
        --help | -h) usage; exit 0 ;;
        --keep) KEEP=1 ;;
        --rate)
            [[ ${2:-} =~ ^[1-9][0-9]{0,5}$ ]] || bad_usage "--rate: ${2:-}: not a number of writes a second"
            LOAD_RATE=$2 LOAD_PAUSE_US=$((1000000 / $2))
            shift ;;
        --seed | --bin | --node | --out)
            [[ -n ${2:-} ]] || bad_usage "$1: needs a value"
            case $1 in --seed) SEED=$2 ;; --bin) BIN=$2 ;; --node) NODE_COMMAND=$2 ;; --out) OUT=$2 ;; esac
            shift ;;
        *) bad_usage "$1: no such option" ;;
        esac
        shift
    done
    SEED=${SEED:-$((SRANDOM % 1000000000))}
    [[ $SEED =~ ^[0-9]{1,9}$ ]] || bad_usage "--seed: $SEED: not a number of at most nine digits"
    [[ $PATIENCE =~ ^[1-9][0-9]{0,8}$ ]] || bad_usage "RGUARD_CHAOS_PATIENCE: $PATIENCE: not a number of seconds"
    SEED=$((10#$SEED)) RANDOM=$((10#$SEED % 32768))
    [[ $BIN == /* ]] || BIN=$PWD/$BIN
    [[ $OUT == /* ]] || OUT=$PWD/$OUT
    [[ -x $BIN/rguard-fp && (-x $BIN/rguard-kv || -n $NODE_COMMAND) ]] ||
        bad_usage "no rguard-kv and rguard-fp in $BIN: run make, or give --bin"
}

begin() {
    [[ -z $DIR ]] || return 0 # rguard-chaos has called it already.
    take_options "$@"
    STARTED=$SECONDS
    mkdir -p "$OUT"
    DIR=$(mktemp -d "$OUT/rguard-chaos-XXXXXX")
    trap : PIPE
    trap finish EXIT
    trap 'exit 130' INT TERM HUP
    cd "$DIR" || exit 1
    mkfifo tick
    # shellcheck disable=SC2094 # check_shell() reads what the shell writes.
    exec 2>>shell.log {SHELL_LOG}<shell.log {TICK}<>tick {DIR_FD}<.
    touch acked refused unknown waits
}

# The EXIT trap ends whatever is left, and prints the verdict. It may have come in the middle of anything: of
# `IFS= read`, whose IFS would hold in here too, or between `&` and PID=$!.
finish() {
    local rc=$? IFS=$' \t\n'
    trap '' INT TERM HUP USR1 USR2
    trap - ERR
    set +e
    # shellcheck disable=SC2046 # one word each
    kill -KILL $(jobs -rp) 2>/dev/null
    wait
    cd "$DIR" || exit 1
    if ((rc == 130)); then
        :
    elif check_shell && [[ $rc/$VERDICT == 0/passed ]]; then
        echo "$NAME: passed: $SUMMARY"
    elif has_failed || [[ $rc/$VERDICT != 77/skipped ]]; then
        note_failure "the script ended early (status $rc)"
        report >&"$REPORT"
        rc=1 KEEP=1
    fi
    rm -f tick n[0-9].sock
    cd / || exit 1
    if [[ -n $KEEP ]]; then
        echo "$NAME: kept $DIR" >&"$REPORT"
    else
        rm -rf "$DIR"
    fi
    exit "$rc"
}

report() {
    local n j schedule
    echo "$NAME: replay: ${CHAOS_COMMAND:-$0} --seed $SEED${LOAD_RATE:+ --rate $LOAD_RATE}${NODE_COMMAND:+ --node ${NODE_COMMAND@Q}}"
    for j in n[0-9].journal; do
        schedule=$([[ -e $j ]] && "$BIN/rguard-fp" replay "$j" 2>/dev/null | grep -v '^#' | paste -sd';')
        [[ -z $schedule ]] || echo "$NAME: replay: ${j%.journal} had fired: $schedule"
    done
    grep -av 'Killed\|Aborted\|Terminated\|Connection re' shell.log | tail -n 10
    for n in "${NODES[@]}"; do
        [[ -e n$n.log ]] || continue
        {
            grep -aE -m 5 '^raftguard: .*, in entry [0-9]|ERROR: [A-Za-z]+Sanitizer|^ +#[0-3] ' "n$n.log" && echo ...
            tail -n 6 "n$n.log"
        } | sed "s/^/n$n.log: /"
    done
}

# last_words NODE: prints why the node has ended. A sanitizer says that well before its last line.
last_words() { grep -a -m 1 '^SUMMARY: ' "n$1.log" || tail -n 1 "n$1.log"; }

skip() {
    VERDICT=skipped
    echo "$NAME: skipped: $*"
    exit 77
}

is_rguard_kv() { [[ -z $NODE_COMMAND ]]; }
needs_rguard_kv() { is_rguard_kv || skip "it needs rguard-kv, for $*; run it without --node"; }
# needs_flags WHAT: the same, but a program of main.h will do too, since it has the flags of rguard-kv.
needs_flags() { is_rguard_kv || has_flags || needs_rguard_kv "$@"; }
has_flags() {
    [[ $(env -C "$ORIGIN" timeout 10 sh -c "exec $NODE_COMMAND --help" 2>&1 </dev/null || :) == *--repair*--metrics* ]]
}

# needs_failpoint SITE PROGRAM: skips the script unless the nodes accept that. No node has the id 99, so nothing fires.
needs_failpoint() {
    local status=0
    ! is_rguard_kv || return 0
    fp 1 set "$1" "$2[node=99]" 2>fp.err || status=$?
    ((status != 3 && status != 6)) || skip "it needs a failpoint $1 that takes $2, and this program has none"
    ((status == 0)) || fail "node 1 does not take $1=$2: $(head -n 1 fp.err)"
    fp 1 off "$1"
}

say() { echo "$NAME: $(since_start) s: $*"; }
since_start() { echo "$((SECONDS - STARTED))"; }

# A number from 1 to $1 in PICK; the same seed, the same numbers. Not for subshells.
pick() { PICK=$((RANDOM % $1 + 1)); }

# ---- waiting -------------------------------------------------------------------------------------

tick() { read -r -t "$1" -u "$TICK" _ || :; }

clock_us() { NOW_US=${EPOCHREALTIME/./}; }

# Sets EXTRA_PATIENCE to the seconds by which a slow engine or a low rate can prolong a wait. A node may have to apply
# every write again, and a script may wait for a hundred more, or for AWAITED_ACKS. The load has timed its fastest write.
set_extra_patience() {
    local writes=0 write_us=0 more=$((100 + ${AWAITED_ACKS:-0}))
    [[ ! -s $DIR/load.pace ]] || read -r writes write_us <"$DIR/load.pace" || :
    EXTRA_PATIENCE=$(((2 * writes * write_us + more * (write_us + LOAD_PAUSE_US - 10000)) / 1000000))
    ((EXTRA_PATIENCE > 0)) || EXTRA_PATIENCE=0
}

# await WHAT COMMAND...: until COMMAND succeeds.
await() {
    set_extra_patience
    local patience=$((PATIENCE + EXTRA_PATIENCE)) what=$1
    local until=$((SECONDS + patience))
    shift
    (($# > 0)) || fail 'await needs a description and a command'
    until "$@"; do
        check_shell || abort_script
        [[ ! -e $DIR/load.spent ]] || what="${what%% (the load *} (the load has sent all its LOAD_MAX writes)"
        ((SECONDS < until)) || fail "$what: not within $patience s$(own_error | sed 's/^/; /')"
        everyone_lives
        tick 0.03
    done
}

# ---- nodes ---------------------------------------------------------------------------------------

check_node() {
    ((${#PORT[@]} > 0)) || fail 'there is no cluster: call start_cluster first'
    [[ ${1:-} =~ ^[1-9]$ && -n ${PORT[$1]:-} ]] || fail "'${1:-}' is not a node"
}

# A zombie is not alive, and neither is somebody else's process with that number. But while a service's thread restarts
# the process in place, the main thread is a zombie beside that thread, and may then be shown once as gone.
is_alive() {
    local stat
    while [[ -n ${PID[$1]:-} ]] && read -r -a stat 2>/dev/null <"/proc/${PID[$1]}/stat"; do
        [[ ${stat[2]} == X || ${stat[19]} == 0 ]] && continue
        [[ ${stat[3]} == "$$" && (${stat[2]} != Z || ${stat[19]} != 1) ]] && return 0
        return 1
    done
    return 1
}
is_dead() { ! is_alive "$1"; }

everyone_lives() {
    local n
    for n in "${NODES[@]}"; do
        [[ ${UP[n]:-0} == 0 ]] || is_alive "$n" || {
            UP[n]=0
            fail "node $n died: $(last_words "$n")"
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

# start NODE [VAR=VALUE...]. The command of --node is run by sh, in the directory where the user has typed it.
start() {
    check_node "${1:-}"
    is_dead "$1" || fail "node $1 is running already"
    [[ -z ${REPAIR:-} ]] || needs_flags 'its flag --repair'
    local n=$1 peers='' p program=(env -C "$ORIGIN" sh -c "exec $NODE_COMMAND \"\$@\"" sh)
    shift
    ! is_rguard_kv || program=("$BIN/rguard-kv" --engine "${RGUARD_TEST_ENGINE:-arena}")
    for p in "${NODES[@]}"; do peers+=",$p=127.0.0.1:${RAFT[p]}"; done
    rm -f "n$n.sock"
    [[ -d n$n ]] || mkdir -m 700 "n$n"
    # The path of a socket has to be short, and a % in either path would be expanded, so both go through /proc.
    env RGUARD_FAILPOINTS_SOCK="/proc/$$/fd/$DIR_FD/n$n.sock" RGUARD_FAILPOINTS_JOURNAL="/proc/$$/fd/$DIR_FD/n$n.journal" \
        RGUARD_FAILPOINTS_NODE="n$n" RGUARD_FAILPOINTS_SEED="$SEED" "$@" setpriv --pdeathsig KILL \
        "${program[@]}" --id "$n" --listen "127.0.0.1:${PORT[n]}" --peers "${peers#,}" --dir "$DIR/n$n" \
        --election "$ELECTION_MS" --heartbeat "$HEARTBEAT_MS" --trace "$DIR/n$n.trace" \
        ${SNAPSHOT_THRESHOLD:+--snapshot-threshold "$SNAPSHOT_THRESHOLD"} ${REPAIR:+--repair "$REPAIR"} \
        {TICK}<&- {REPORT}>&- {SHELL_LOG}<&- 3>&- >>"n$n.log" 2>&1 &
    PID[n]=$! UP[n]=1 MUTE[n]=0
}

# These are meant to die from now on.
doom() {
    local n
    for n in "$@"; do
        check_node "$n"
        UP[n]=0
    done
}

# Waits for a node that the failpoints or a kill have ended. STATUS is what it ended with.
await_death() {
    doom "${1:-}"
    [[ -n ${PID[$1]} ]] || fail "node $1 is not running"
    await "node $1 is to die" is_dead "$1"
    STATUS=0
    wait "${PID[$1]}" || STATUS=$?
    PID[$1]='' DEATHS=$((DEATHS + 1))
}

# signal_node NODE SIGNAL. A node that has died by itself must not pass for one that was killed.
signal_node() {
    check_node "${1:-}"
    everyone_lives
    [[ -n ${PID[$1]} ]] || fail "node $1 is not running"
    is_dead "$1" || kill "-$2" "${PID[$1]}"
}

kill_node() {
    signal_node "${1:-}" KILL
    await_death "$1"
    say "node $1: killed"
}

stop_node() {
    signal_node "${1:-}" STOP
    MUTE[$1]=1 SIGNALLED=$((SIGNALLED + 1))
    say "node $1: stopped"
}

continue_node() {
    signal_node "${1:-}" CONT
    MUTE[$1]=0
}

all_alive() { is_alive 1 && is_alive 2 && is_alive 3; }
settled_or_dead() { ! all_alive || converged; }

# Skips the script if node 1 serves clients of its own, as a production build does. Another protocol shows that at once.
# Silence or an error shows it only in a program of main.h, which listens when it can answer. The caller has `listens`.
answers_or_dead() {
    local fd LINE='' BULK
    all_alive || return 0
    connect 1 || return 1
    { send_command INFO && read_reply 1; } || :
    exec {fd}>&-
    [[ $LINE != \$* ]] && all_alive || return 0
    listens=${listens:-$SECONDS}
    [[ $LINE == [!-]* ]] || { ((SECONDS - listens > PATIENCE / 8)) && has_flags; } || return 1
    skip 'it does not answer INFO as a test node does: link the program with raftguard-test-node'
}

# Another process may take a port before a node has bound it, so there are three attempts.
start_cluster() {
    local n try listens
    [[ -n $DIR ]] || fail 'call begin first'
    for try in 1 2 3; do
        free_ports
        for n in "${NODES[@]}"; do start "$n"; done
        UP=() listens=''
        is_rguard_kv || await 'a cluster whose nodes answer INFO and agree' answers_or_dead
        await 'a cluster whose nodes answer INFO and agree' settled_or_dead
        if all_alive; then
            UP=([1]=1 [2]=1 [3]=1) DEATHS=0
            say_options
            return
        fi
        for n in "${NODES[@]}"; do
            ((try < 3)) || is_alive "$n" || fail "node $n does not start: $(last_words "$n")"
        done
        for n in "${NODES[@]}"; do
            is_dead "$n" || kill -KILL "${PID[n]}" || :
            await_death "$n"
        done
        rm -rf n[0-9] n[0-9].*
    done
}

# ---- asking nodes --------------------------------------------------------------------------------

# connect NODE: opens a connection in the caller's variable fd.
connect() {
    check_node "${1:-}"
    { exec {fd}<>"/dev/tcp/127.0.0.1/${PORT[$1]}"; } 2>/dev/null
}

# read_reply SECONDS: reads one reply from fd. LINE is its first line, and BULK its string if it has one.
read_reply() {
    BULK=''
    IFS= read -r -t "$1" -u "$fd" LINE || return 1
    LINE=${LINE%$'\r'}
    [[ $LINE =~ ^\$([0-9]{1,7})$ ]] || return 0
    IFS= read -r -t "$1" -u "$fd" -N $((10#${BASH_REMATCH[1]} + 2)) BULK || return 1
    BULK=${BULK%$'\r\n'}
}

# send_command WORD...: sends a command to the caller's fd, in one write. A printf with the line ends in its format
# would write each line by itself, and all but the first would wait 40 ms for the node's delayed acknowledgement.
send_command() {
    local word request="*$#"$'\r\n'
    for word in "$@"; do request+="\$${#word}"$'\r\n'$word$'\r\n'; done
    printf %s "$request" >&"$fd"
}

info() {
    local fd line LINE BULK=''
    INFO=()
    connect "${1:-}" || return 1
    { send_command INFO && read_reply 1; } || BULK=''
    exec {fd}>&-
    [[ -n $BULK ]] || return 1
    while IFS= read -r line; do
        [[ $line != [a-z]*:* ]] || INFO[${line%%:*}]=${line#*:}
    done <<<"${BULK//$'\r'/}"
    [[ -n ${INFO[role]:-} && -n ${INFO[digest]:-} && ${INFO[term]:-}/${INFO[applied_index]:-} =~ ^[0-9]+/[0-9]+$ ]] ||
        fail "the INFO of node $1 needs role, term, applied_index and digest, but is: ${BULK//[$'\r\n']/ }"
}

# A doomed node is asked for as long as it lives.
asked() { [[ ${MUTE[$1]:-0} == 0 && -n ${PID[$1]:-} ]] && { [[ ${UP[$1]:-1} == 1 ]] || is_alive "$1"; }; }

# logged NODE PATTERN: whether the node's log has a line that matches, in the sense of grep.
logged() { check_node "${1:-}"; grep -aq -e "$2" "n$1.log"; }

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
    [[ -n $LEADER ]] || await_leader
    for n in "${NODES[@]}"; do [[ $n == "$LEADER" ]] || all+=("$n"); done
    pick 2
    FOLLOWER=${all[PICK - 1]} OTHER=${all[2 - PICK]}
}

# One leads, the others follow it, and all hold one content at one index. Lines of INFO that a node need not have
# are checked if they are there.
converged() {
    local n seen='' now leaders=0
    for n in "${NODES[@]}"; do
        asked "$n" || continue
        info "$n" || return 1
        [[ ${INFO[ladder]:-serving} == serving && ${INFO[standing]:-member} == member ]] || return 1
        [[ ${INFO[applied_index]} == "${INFO[last_index]:-${INFO[applied_index]}}" ]] || return 1
        now="${INFO[term]} ${INFO[leader_id]:-} ${INFO[applied_index]} ${INFO[digest]}"
        [[ -z $seen || $now == "$seen" ]] || return 1
        [[ ${INFO[digest]} == "${INFO[digest_incremental]:-${INFO[digest]}}" ]] || return 1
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

leader_answers() { find_leader && info "$LEADER"; }

# Until a node that came back has all that the leader had applied when this was called.
await_caught_up() {
    await 'a leader' leader_answers
    await "node $1 at index ${INFO[applied_index]}" applied_at_least "$1" "${INFO[applied_index]}"
}

# revive NODE COMMAND...: starts the node again if it was doomed and has died, and then runs the command.
revive() {
    if ((UP[$1] == 0)) && is_dead "$1"; then
        [[ -z ${PID[$1]} ]] || await_death "$1"
        say "node $1 is started again"
        start "$1"
    fi
    "${@:2}"
}

# The same as await_caught_up, for a node that may or may not survive its fault. Afterwards it has to stay alive.
await_recovered() {
    check_node "${1:-}"
    await 'a leader' revive "$1" leader_answers
    await "node $1 at index ${INFO[applied_index]}" revive "$1" applied_at_least "$1" "${INFO[applied_index]}"
    UP[$1]=1
}

info_at_least() { info "$1" && ((${INFO[$2]:-0} >= $3)); }

# The last index that a start found in its log.
recovered() { RECOVERED=$(sed -n 's/.*recovered in .*log [0-9]*\.\.\([0-9]*\) verified.*/\1/p' "n$1.log" | tail -n 1); }

# ---- faults --------------------------------------------------------------------------------------

# A node opens its control socket before it answers clients, so one that answers without it will never have one.
has_socket() {
    [[ ! -S n$1.sock ]] || return 0
    is_alive "$1" || return 0
    info "$1" || return 1
    [[ -S n$1.sock ]] || fail "node $1 has no failpoint socket: call rguard_fp_init_from_env(), in a build with failpoints"
}

fp() {
    check_node "${1:-}"
    [[ -S n$1.sock ]] || await "the failpoint socket of node $1" has_socket "$1"
    "$BIN/rguard-fp" -s "n$1.sock" "${@:2}"
}

# A node's journal is there after the process has gone. A node that is starting has none yet.
journal_of() { "$BIN/rguard-fp" journal "n$1.journal" 2>/dev/null || :; }
fired() { FIRED=$(journal_of "$1" | awk -v s="$2" '$3 == s' | wc -l); }
fired_beyond() { fired "$1" "$2" && ((FIRED > $3)); }

expect_fault() { fired "$1" "$2"; FAULTS+=("$1 $2 $FIRED"); }

# A fault that ends the process may fire before the node has confirmed it.
arm() {
    (($# == 3)) || fail 'arm needs a node, a site and a program'
    expect_fault "$1" "$2"
    fp "$1" set "$2" "$3" 2>fp.err || fired_beyond "$1" "$2" "${FAULTS[-1]##* }" ||
        fail "node $1 does not take $2=$3: $(head -n 1 fp.err)"
    say "node $1: $2=$3"
}
await_fired() {
    local f
    for f in "${FAULTS[@]}"; do
        [[ $f != "$1 $2 "* ]] || set -- "$1" "$2" "${f##* }"
    done
    (($# == 3)) || fail "$2 on node $1 was not armed"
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
# in acked, refused (the answer says that it was not carried out) or unknown. Only rguard-kv promises that of -ERR.
load_run() {
    local id=0 node=1 port='' fd='' line key value sent pause fastest=1000000
    printf -v pause '%d.%06d' $((LOAD_PAUSE_US / 1000000)) $((LOAD_PAUSE_US % 1000000))
    trap '' PIPE
    while [[ ! -e load.stop ]] && ((id < LOAD_MAX)); do
        if [[ -z $fd ]]; then
            { exec {fd}<>"/dev/tcp/127.0.0.1/${port:-${PORT[node]}}"; } 2>/dev/null || fd=''
            port=''
            node=$((node % ${#NODES[@]} + 1))
            [[ -n $fd ]] || { tick 0.02; continue; }
        fi
        id=$((id + 1)) key=k$id value=v$id-$SEED line=
        clock_us
        sent=$NOW_US
        send_command SET "$key" "$value" || :
        IFS= read -r -t 1 -u "$fd" line || (($? <= 128)) || seq "$WAIT_WEIGHT" >>waits
        line=${line%$'\r'}
        if [[ $line == +OK* ]]; then
            clock_us
            ((NOW_US < sent || NOW_US - sent >= fastest)) || fastest=$((NOW_US - sent))
            printf '%9d %9d\n' "$id" "$fastest" 1<>load.pace # The line is overwritten in place, and so is never empty.
            echo "$id" >>acked
            tick "$pause"
            continue
        elif [[ $line =~ ^-(MOVED|CLUSTERDOWN|BUSY|OOM) ]] || { is_rguard_kv && [[ $line == -ERR* ]]; }; then
            echo "$id" >>refused
        else
            echo "$id $line" >>unknown
        fi
        [[ $line != -MOVED* || " ${PORT[*]} " != *" ${line##*:} "* ]] || port=${line##*:}
        exec {fd}>&-
        fd=''
        tick 0.01
    done
    ((id < LOAD_MAX)) || : >load.spent
}

# burst NODE FIRST N: N writes from kFIRST on, all at once; nobody waits for the answers.
burst() {
    local fd i value
    printf -v value '%064d' 0
    connect "$1" || fail "node $1 does not answer"
    for ((i = $2; i < $2 + $3; i++)); do
        send_command SET "k$i" "$value" || break
    done
    # Kept open: a client that is gone might be taken for one that gave up.
}

# The first line of the answer to a GET, empty when there is none.
first_line_of_get() {
    local fd
    connect "$1" || fail "node $1 does not take clients"
    LINE=''
    { send_command GET "$2" && read_reply 2; } || :
    exec {fd}>&-
}

load_start() {
    check_node 1
    [[ -z $LOADER && ! -e load.stop ]] || fail 'a script can start the load only once'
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

check_number() { [[ ${1:-} =~ ^(0|[1-9][0-9]{0,8})$ ]] || fail "'${1:-}' is not a number"; }

# That many more than there are now.
await_acks() {
    check_number "${1:-}"
    [[ -n $LOADER ]] || fail 'there is no load: call load_start first'
    local AWAITED_ACKS=$1
    count acked
    await "$1 more writes acknowledged" counts_beyond $((COUNT + $1)) acked
}
# A service does not refuse a write while it has no leader, but holds it. That tests it for longer than WAIT_WEIGHT
# refusals would, so the file waits has that many lines for each such write.
await_failures() {
    local f sum=0
    check_number "${1:-}"
    for f in refused unknown waits; do count "$f"; sum=$((sum + COUNT)); done
    await "$1 more writes not acknowledged" counts_beyond $((sum + $1)) refused unknown waits
}

load_stop() {
    [[ -n $LOADER ]] || return 0
    : >load.stop
    wait "$LOADER"
    LOADER=''
}
