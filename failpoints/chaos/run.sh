#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# rguard-chaos runs chaos scripts one after the other, because they share the machine and time matters to them. It
# prints a table, and writes OUT/junit.xml and OUT/NAME.log. It needs the folder that it lies in, and may be linked to.
set -u
export LC_ALL=C # Times are written with a point, and xml() works on bytes.
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")") tool=${0##*/}
# A script of the user's that has the name "matrix" goes before the command.
[[ ${1:-} != matrix || -f matrix ]] || exec python3 -B "$here/../matrix" "${@:2}"
seed='' out=chaos-reports limit=300 plan='' scripts=() examples=() options=() named=1 added=''
[[ $tool != run.sh || $here != */failpoints/chaos ]] || out=${here%/*/*}/build/chaos
# In a checkout, rguard-chaos is a link that lies beside the programs of its build.
[[ $here != */failpoints/chaos || ! -x $(dirname "$0")/rguard-fp ]] || options=(--bin "$(dirname "$0")")

for f in "$here"/*.sh; do
    case ${f##*/} in lib*.sh | run.sh) ;; *) examples+=("$f") ;; esac
done

usage() {
    cat <<TEXT
usage: rguard-chaos [SCRIPT...] [--node CMD] [OPTION...]
       rguard-chaos --plan FILE [--node CMD] [OPTION...]
       rguard-chaos matrix --help    has each callback of an engine fail in each way

Runs chaos scripts. Each starts three nodes on loopback, injects faults under a write load, and
checks that no acknowledged write is lost. A SCRIPT is the name of an example, or else a file in
bash. Without one, all examples are run. The page docs/testing/chaos.md of the manual describes the
functions that a script can call.

  --node CMD         the program of the nodes, as for rguard-converge --node; default: rguard-kv
  --plan FILE        run this schedule of rguard-fp plan
  --rate N           at most so many writes a second; default: 100, or what the engine carries
  --seed N           for every script; default: random, and printed
  --out DIR          for junit.xml, a log of each script, and all files of a failed one;
                     default: chaos-reports, or build/chaos for run.sh in a checkout
  --keep             keep the files of a script that passes, too
  --timeout SECONDS  the time limit of each script; default: 300
  --bin DIR          where rguard-fp and an rguard-kv with failpoints are
  --list             describe the examples, and say where they are
  -h, --help         this text

A script is skipped if it needs something that the program lacks. That is an error if the script
was named, or if all were skipped. With --node, the example snapshot-restart is always added.

exit: 0 passed, 1 a script failed, 2 a script could not be run on this program, 64 bad usage,
      74 could not write, 130 interrupted
TEXT
}

bad_usage() {
    echo "$tool: $*; see --help" >&2
    exit 64
}

cannot_write() {
    echo "$tool: cannot write to $out" >&2
    exit 74
}

add_script() {
    local f
    for f in "${examples[@]}"; do
        [[ $f != "$here/$1.sh" ]] || { scripts+=("$f"); return; }
    done
    [[ -f $1 && -r $1 ]] || bad_usage "$1: no such script"
    if [[ $1 == /* ]]; then scripts+=("$1"); else scripts+=("$PWD/${1#./}"); fi
}

while (($# > 0)); do
    [[ $1 != --*=* ]] || set -- "${1%%=*}" "${1#*=}" "${@:2}"
    case $1 in
    --help | -h) usage; exit 0 ;;
    --list)
        for f in "${examples[@]}"; do sed -n '3s/^# //p; /^# It needs /s/^#/ /p' "$f"; done
        echo "These scripts are in $here."
        exit 0 ;;
    --keep) options+=("$1") ;;
    --seed | --out | --bin | --node | --plan | --rate | --timeout)
        [[ -n ${2:-} ]] || bad_usage "$1: needs a value"
        case $1 in
        --seed) seed=$2 ;; --out) out=$2 ;; --plan) plan=$2 ;; --timeout) limit=$2 ;; *) options+=("$1" "$2") ;;
        esac
        [[ $1 != --node ]] || added=$here/snapshot-restart.sh
        shift ;;
    -*) bad_usage "$1: no such option" ;;
    *) add_script "$1" ;;
    esac
    shift
done
if [[ -n $plan ]]; then
    ((${#scripts[@]} == 0)) || bad_usage '--plan takes no SCRIPT'
    [[ -f $plan && -r $plan ]] || bad_usage "--plan: $plan: not a file that can be read"
    plan=$(realpath -- "$plan") scripts=("$here/plan.sh")
fi
((${#scripts[@]} > 0)) || scripts=("${examples[@]}") named=0
# Other scripts end before the first snapshot, so the user's program always gets the one that saves and loads.
for f in "${scripts[@]}"; do [[ ! $f -ef $added ]] || added=''; done
seed=${seed:-$((SRANDOM % 1000000000))}
[[ $seed =~ ^[0-9]{1,9}$ ]] || bad_usage "--seed: $seed: not a number of at most nine digits"
[[ $limit =~ ^[1-9][0-9]{0,8}$ ]] || bad_usage "--timeout: $limit: not a number of seconds"
[[ $out != -* ]] || out=./$out
{ mkdir -p "$out" && rm -f "$out/junit.xml"; } || cannot_write

# The script cleans up when it is told to end. It may have been started a moment ago: ask the shell which it is.
interrupted() {
    trap '' INT TERM HUP
    # shellcheck disable=SC2046 # one word each
    kill -TERM $(jobs -rp) 2>/dev/null
    wait
    echo "$tool: interrupted" >&2
    exit 130
}
trap interrupted INT TERM HUP

# Escapes its input for XML, which can hold neither control characters nor bytes that are not UTF-8.
xml() {
    local next='[\x80-\xbf]'
    local utf8="[\xc2-\xdf]$next|\xe0[\xa0-\xbf]$next|[\xe1-\xec\xee]$next{2}|\xed[\x80-\x9f]$next|\xef[\x80-\xbe]$next"
    utf8+="|\xef\xbf[\x80-\xbd]|\xf0[\x90-\xbf]$next{2}|[\xf1-\xf3]$next{3}|\xf4[\x80-\x8f]$next{2}"
    tr '\000-\010\013\014\016-\037' '?' |
        sed -E "s/($utf8)|[\x80-\xff]/\1/g"'; s/&/\&amp;/g; s/</\&lt;/g; s/>/\&gt;/g; s/"/\&quot;/g; s/\r/\&#13;/g'
}
attribute() { printf %s "$1" | xml | sed -z 's/\n/\&#10;/g; s/\t/\&#9;/g'; }
now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }
seconds() { printf '%d.%03d' $(($1 / 1000)) $(($1 % 1000)); }

# run_script FILE: runs it between begin and end, into $log. Sets result and what.
run_script() {
    local again rc text=$1
    # Bash can read neither CRLF nor a byte order mark, so it gets a copy without them, which has the same line numbers.
    if grep -qaE $'\r$|^\xef\xbb\xbf' "$1"; then
        text=$(realpath -- "$out")/$name.lf.sh
        sed '1s/^\xef\xbb\xbf//; s/\r$//' "$1" >"$text" || cannot_write
    fi
    if [[ -n $plan && $1 != "$added" ]]; then printf -v again '%q --plan %q' "$0" "$plan"; else printf -v again '%q %q' "$0" "$1"; fi
    # shellcheck disable=SC2016 # The inner shell expands these.
    CHAOS_COMMAND=$again CHAOS_PLAN=$plan CHAOS_TEXT=$text timeout -s USR2 -k 20 "$limit" \
        bash -c '. "$1"; shift; begin "$@"; . "$CHAOS_TEXT"; end' \
        "$1" "$here/lib.sh" --seed "$seed" --out "$out" "${options[@]}" >"$log" 2>&1 &
    wait $!
    rc=$?
    case $rc in
    0) result=passed ;;
    64) cat "$log" >&2; exit 64 ;;
    77) result=skipped ;;
    *) result=FAILED ;;
    esac
    what=$(grep -am 1 ": $result: " "$log" | tr -d '\0') what=${what#*": $result: "}
    ((rc != 137)) || what=${what:-"killed, or not done within $limit s"}
    [[ -n $what ]] || result=FAILED what="it ended with status $rc, and without a verdict"
}

test_case() {
    printf '  <testcase classname="chaos" name="%s" time="%s">' "$(attribute "$name")" "$s"
    if [[ $result == FAILED ]]; then
        printf '\n    <failure message="%s">' "$(attribute "$what")"
        xml <"$log"
        printf '</failure>\n  '
    elif [[ $result == skipped ]]; then
        printf '<skipped message="%s"/>' "$(attribute "$what")"
    fi
    echo '</testcase>'
}

[[ -z $added ]] || scripts+=("$added")
echo "chaos: seed $seed, ${#scripts[@]} scripts, logs in $out"
printf '%-18s %-8s %6s  %s\n' script result s what
declare -A total=([passed]=0 [FAILED]=0 [skipped]=0) seen=()
began=$(now_ms) cases='' settings='' unmet=0
for script in "${scripts[@]}"; do
    name=${script##*/} name=${name%.sh}
    while [[ -n ${seen[/$name]:-} ]]; do name+=+; done # Two folders may have scripts of one name.
    seen[/$name]=1 log=$out/$name.log start=$(now_ms)
    : >"$log" || cannot_write
    if [[ $script == "$added" ]] && ((total[FAILED] + total[skipped] > 0)); then
        result=skipped what='it needs the other scripts to pass'
    else
        run_script "$script"
    fi
    [[ $result != skipped || $script == "$added" ]] || unmet=$named
    s=$(seconds $(($(now_ms) - start))) total[$result]=$((total[$result] + 1))
    printf '%-18s %-8s %6.1f  %s\n' "$name" "$result" "$s" "${what:0:160}"
    said=$(grep -am 1 ': options: ' "$log" | tr -d '\0') said=${said##*: options: }
    [[ -z $said || $settings == *"Options: $said"$'\n'* ]] || settings+="Options: $said"$'\n'
    cases+=$(test_case)$'\n'
    [[ $result != FAILED ]] || sed -n '/FAILED/,$s/^/    /p' "$log"
done
ms=$(($(now_ms) - began))
[[ $settings != *engine.digest=NULL* ]] || settings+=$'The engine has no digest, so replicas were compared only by check().\n'
printf %s "$settings"
{
    echo '<?xml version="1.0" encoding="UTF-8"?>'
    printf '<testsuite name="chaos" tests="%d" failures="%d" skipped="%d" time="%s">\n' \
        ${#scripts[@]} "${total[FAILED]}" "${total[skipped]}" "$(seconds $ms)"
    printf '  <properties><property name="seed" value="%s"/></properties>\n%s' "$seed" "$cases"
    printf '  <system-out>%s</system-out>\n</testsuite>\n' "$(printf %s "$settings" | xml)"
} >"$out/junit.xml" || cannot_write
skipped=''
((total[skipped] == 0)) || skipped=", ${total[skipped]} skipped"
echo "chaos: ${total[passed]} passed, ${total[FAILED]} failed$skipped, $((ms / 1000)) s; $out/junit.xml"
((total[FAILED] == 0)) || exit 1
((total[passed] > 0 && !unmet)) || exit 2
