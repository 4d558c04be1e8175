#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make model: searches every state of vote_floor.pml in each situation below. The model explains the settings.
# usage: check.sh [PATTERN]     With a pattern, only the lines that contain it. Ends with "N passed, N failed".
model=$(cd "$(dirname "$0")" && pwd)/vote_floor.pml
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
cd "$work" || exit 1
pattern=${1:-}; passed=0; failed=0

# verdict SETTING...: a search that was cut short is neither safe nor unsafe.
verdict() {
    # shellcheck disable=SC2046 # Each setting becomes one word.
    { spin $(printf -- '-D%s ' "$@") -a "$model" && cc -O1 -w -DSAFETY -DNOREDUCE -DMEMLIM=2048 -o pan pan.c &&
        ./pan -E -n -m10000 -w22; } >log 2>&1
    if grep -q 'assertion violated' log; then echo unsafe
    elif grep -q 'errors: 0' log && ! grep -q 'not completed\|too small' log; then echo safe
    else echo undecided; fi
}

# expect VERDICT SETTING...
expect() {
    case "$*" in *"$pattern"*) ;; *) return ;; esac
    wanted=$1; shift
    if [ "$(verdict "$@")" = "$wanted" ]; then
        passed=$((passed + 1))
        echo "ok   $wanted: $* ($(awk '/states, stored/ { print $1 }' log) states)"
    else
        failed=$((failed + 1))
        echo "FAIL not $wanted: $*"; cat log
    fi
}

expect safe CUTS=2
expect safe CUTS=1 TEARS=1
expect safe WIPES=1 CUTS=1
expect safe WIPES=1 FOUNDING=1
expect safe WIPES=1 BEFORE=7 AFTER=3
expect safe WIPES=1 BEFORE=3 AFTER=7
expect safe TEARS=1 BEFORE=7 AFTER=3
expect safe CUTS=1 BEFORE=7 AFTER=3
expect safe CUTS=1 BEFORE=3 AFTER=7

# Each rule is needed.
expect unsafe OFF=NO_FLOOR CUTS=1
expect unsafe OFF=LOW_FLOOR CUTS=1
expect unsafe OFF=VOTES CUTS=1
expect unsafe OFF=STANDS CUTS=1
expect unsafe OFF=SUCCESSOR CUTS=1
expect unsafe OFF=OLD_LEADER CUTS=1
expect unsafe OFF=ONE_VOTER TEARS=1
expect unsafe OFF=SILENT CUTS=1 TEARS=1
expect unsafe OFF=ACKS WIPES=1
expect unsafe OFF=COMMITTED WIPES=1
expect unsafe OFF=PAIR WIPES=1 BEFORE=7 AFTER=3
expect unsafe OFF=ASKS WIPES=1 FOUNDING=1

# These are the limits that docs/healing.md states.
expect unsafe TEARS=2
expect unsafe TEARS=1 BEFORE=3 AFTER=7

echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
