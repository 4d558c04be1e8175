# shellcheck shell=bash
# SPDX-License-Identifier: Apache-2.0
# Judges the run of a chaos script. lib.sh states the invariant, and end() lists the checks in their order.
# shellcheck disable=SC2016,SC2034 # RESP has dollars; some variables are for lib.sh

MEMORY_ERRORS='asan|bounds|canary|double_free|guard_high|guard_low|io|magic|page_digest|sealed_write|slot_guard'
MEMORY_ERRORS+='|stack_overflow|undeclared_write|undo|use_after_free|value|wild|wrong_arena'
JOURNAL_FIRINGS=4096
declare -a VIOLATION_EXPECTED=() # 1: the node must have a violation

check_fired() {
    local f
    for f in "${FAULTS[@]}"; do
        # shellcheck disable=SC2086
        set -- $f
        fired_beyond "$@" || fail "$2 on node $1 did not fire"
    done
}

# injected NODE: prints which errors the node's failpoints may have caused: "none", "aborts", "memory" errors, or
# "any". An injected errno or return only leads the engine down a path of its own, which may end in an abort, except at
# the sites that plant bugs. raftguard must keep damage to the log and to messages from the engine.
injected() {
    journal_of "$1" | awk '
        $10 !~ /^(sleep|delay|pause|hang|yield|print|kill|exit)/ { aborts = 1 }
        $10 ~ /(^|\+)(overrun|double_free)/ { if ($3 == "kv/apply") memory = 1; else any = 1 }
        $3 ~ /^(wal|raftlog)\// { next }
        $10 ~ /(^|\+)(bitflip|torn|truncate|zero|garbage|short|lost|misdirect|callback)/ { any = 1 }
        $3 ~ /^kv\/(plant|stray|stale|errs|clock|misread)$/ && $10 ~ /^return/ { any = 1 }
        END { print any ? "any" : memory ? "memory" : aborts ? "aborts" : "none" }'
}

# Prints the first error of a node that no failpoint has injected, if there is one. A node tolerates such errors or
# recovers from them, so no other check would show that the engine has a bug.
own_error() {
    local n kinds fatal found
    for n in "${NODES[@]}"; do
        [[ -e n$n.log && -z ${VIOLATION_EXPECTED[n]:-} ]] || continue
        kinds="$MEMORY_ERRORS|digest" fatal=$MEMORY_ERRORS
        case $(injected "$n") in
        any) continue ;;
        none) fatal+='|signal|exception' ;;
        memory) # Only an injected error that went unnoticed can make the node diverge.
            grep -aEq "violation=($MEMORY_ERRORS) " "n$n.log" || continue
            kinds=digest fatal=digest ;;
        esac
        if found=$(grep -aEo -m 1 "violation=($kinds) .* index=[0-9]+" "n$n.log"); then
            found="${found%% *} in entry ${found##*=}"
        else # A node that has died logs the record only at its next start. An abort on purpose has no such line.
            found=$(grep -aEo -m 1 "fatal fault \(($fatal)\).*" "n$n.log") || continue
        fi
        found="node $n had an error that no failpoint has injected: $found"
        (($(journal_of "$n" | wc -l) < JOURNAL_FIRINGS)) ||
            found+=" (its journal keeps only the last $JOURNAL_FIRINGS firings; if an earlier one did, call expect_violation)"
        echo "$found"
        return
    done
}

expect_violation() {
    check_node "${1:-}"
    VIOLATION_EXPECTED[$1]=1
}

check_violations() {
    local n found
    found=$(own_error)
    [[ -z $found ]] || fail "$found"
    for n in "${!VIOLATION_EXPECTED[@]}"; do
        logged "$n" 'violation=\|fatal fault (' || fail "node $n was expected to have a violation, and had none"
    done
}

# A node goes on after it has named a misspelt variable, so the fault or detector that was meant is missing.
check_variables() {
    local found
    ! found=$(grep -aH -m 1 '^raftguard: .* is unknown and ignored' n[0-9].log) || fail "${found%%$'\n'*}"
}

check_majority() {
    local n running=0
    for n in "${NODES[@]}"; do ! asked "$n" || running=$((running + 1)); done
    ((2 * running > ${#NODES[@]})) ||
        fail "only $running of ${#NODES[@]} nodes run at the end, and the verdict needs a majority: start or continue them"
}

# Prints each node and the terms that it has led, from the records RGUARD_TRACE_LEADER (10) of the traces (trace.h).
# It fails if there is none, or if a ring has overwritten records.
traced_terms() {
    local trace capacity head terms=''
    for trace in n[0-9]*.trace; do
        [[ -s $trace ]] && read -r capacity head < <(od -An -tu8 -j 16 -N 16 "$trace") && ((head <= capacity)) || return 1
        terms+=$(od -An -v -w64 -tu4 -j 4096 -N $((64 * head)) "$trace" |
            awk -v node="${trace%%.*}" '$3 == 10 && $15 { print node, $5 }')$'\n'
    done
    grep . <<<"$terms"
}

# Prints what the first start of node 1 has said about its options, in the records RGUARD_TRACE_OPTIONS (20) that follow
# its RGUARD_TRACE_START (1). rguard-chaos copies these lines into its report.
say_options() {
    local said=''
    [[ ! -s n1.trace ]] || said=$(od -An -v -w64 -tu1 -j 4096 -N 65536 n1.trace | awk '
        { event = $9 + $12; starts += event == 1 }
        event == 20 && starts == 1 { for (i = 25; i <= 48; i++) if ($i >= 32 && $i < 127) printf "%c", $i + 0 }')
    echo "$NAME: options: ${said:-unknown}"
}

check_terms() {
    local twice terms
    terms=$(grep -aHo 'leader of term [0-9]*' n[0-9].log || traced_terms) ||
        fail "no node has logged that it leads: print the replica's log to standard error"
    twice=$(sort -u <<<"$terms" | awk '{ print $NF }' | sort | uniq -d | paste -sd' ')
    [[ -z $twice ]] || fail "two leaders in term $twice"
}

# read_back FILE: asks the leader for the writes in that file, at most 100 at a time, and fewer if those would keep it
# busy for more than 16 ms. It sorts their keys into the caller's variables there and missing, and those with another
# value into different as well.
read_back() {
    local fd ids id requests request LINE BULK batch=5 carried began
    there='' missing='' different=''
    find_leader && connect "$LEADER" || return 1
    while mapfile -t -n "$batch" ids && ((${#ids[@]} > 0)); do
        requests=''
        for id in "${ids[@]}"; do
            printf -v request '*2\r\n$3\r\nGET\r\n$%d\r\nk%s\r\n' $((${#id} + 1)) "$id"
            requests+=$request
        done
        clock_us
        began=$NOW_US
        printf %s "$requests" >&"$fd"
        for id in "${ids[@]}"; do
            { read_reply 5 && [[ $LINE == \$* ]]; } || break 2
            if [[ $LINE == '$-1' ]]; then missing+=" k$id"; else there+=" k$id"; fi
            [[ $LINE == '$-1' || $BULK == "v$id-$SEED" ]] || different+=" k$id is '$BULK'"
        done
        clock_us
        carried=$((16000 * ${#ids[@]} / (NOW_US > began ? NOW_US - began : 1)))
        batch=$((carried > 100 ? 100 : carried > batch ? carried : batch))
    done <"$1"
    exec {fd}>&-
    ((${#ids[@]} == 0))
}

# Every acknowledged write has its value at the leader, and no refused one is there.
check_content() {
    local there missing different
    await 'an answer to GET for each acknowledged write' read_back acked
    [[ -z $missing ]] || fail "acknowledged but lost:${missing:0:300}"
    [[ -z $different ]] || fail "acknowledged with another value:${different:0:300}"
    await 'an answer to GET for each refused write' read_back refused
    [[ -z $there ]] || fail "refused but there:${there:0:300}"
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
        ((STATUS == 0)) || fail "node $n: SIGTERM ended it with status $STATUS: $(last_words "$n")"
    done
}

# Judges the run. finish() prints the verdict, because a later command of the script may still fail.
end() {
    [[ $VERDICT != passed ]] || return 0 # rguard-chaos calls this after a script that may have called it.
    check_shell || abort_script
    check_node 1
    load_stop
    everyone_lives
    ((${#FAULTS[@]} + DEATHS + SIGNALLED > 0)) || fail 'no fault was armed, and no node was killed or stopped'
    check_majority
    SUMMARY="seed $SEED, faults fired: ${#FAULTS[@]}, nodes ended or stopped: $((DEATHS + SIGNALLED))"
    ((LEFT_OUT == 0)) || SUMMARY+=", steps left out: $LEFT_OUT"
    await 'one content at one index on all replicas' converged
    check_fired # Only now has every follower passed the sites of the last write.
    check_content
    await 'one content at one index on all replicas' converged
    check_terms
    check_close
    check_variables
    check_violations
    count acked
    VERDICT=passed SUMMARY+=", acknowledged writes that are there: $COUNT, $(since_start) s"
}
