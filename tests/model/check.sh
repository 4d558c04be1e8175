#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make model: searches every state of vote_floor.pml in each case below. The model explains the settings.
# usage: check.sh [PATTERN]     With a pattern, only the cases that contain it. Ends with "N passed, N failed".
model=$(cd "$(dirname "$0")" && pwd)/vote_floor.pml
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

cases() {
    cat <<'END'
safe CUTS=2
safe CUTS=1 TEARS=1
safe WIPES=1 CUTS=1
safe WIPES=1 FOUNDING=1
safe WIPES=1 BEFORE=7 AFTER=3
safe WIPES=1 BEFORE=3 AFTER=7
safe TEARS=1 BEFORE=7 AFTER=3
safe CUTS=1 BEFORE=7 AFTER=3
safe CUTS=1 BEFORE=3 AFTER=7

# Each rule is needed.
unsafe OFF=NO_FLOOR CUTS=1
unsafe OFF=LOW_FLOOR CUTS=1
unsafe OFF=VOTES CUTS=1
unsafe OFF=STANDS CUTS=1
unsafe OFF=SUCCESSOR CUTS=1
unsafe OFF=OLD_LEADER CUTS=1
unsafe OFF=ONE_VOTER TEARS=1
unsafe OFF=SILENT CUTS=1 TEARS=1
unsafe OFF=ACKS WIPES=1
unsafe OFF=COMMITTED WIPES=1
unsafe OFF=PAIR WIPES=1 BEFORE=7 AFTER=3
unsafe OFF=ASKS WIPES=1 FOUNDING=1

# These are the limits that docs/concepts/disk-repair.md states.
unsafe TEARS=2
unsafe TEARS=1 BEFORE=3 AFTER=7
END
}

# verdict OPTIMISATION SETTING...: a search that was cut short is neither safe nor unsafe.
verdict() {
    optimise=$1; shift
    # shellcheck disable=SC2046 # Each setting becomes one word.
    { spin $(printf -- '-D%s ' "$@") -a "$model" && cc "$optimise" -w -DSAFETY -DNOREDUCE -DMEMLIM=2048 -o pan pan.c &&
        ./pan -E -n -m10000 -w22; } >log 2>&1
    if grep -q 'assertion violated' log; then echo unsafe
    elif grep -q 'errors: 0' log && ! grep -q 'not completed\|too small' log; then echo safe
    else echo undecided; fi
}

# Each case runs in a process of its own. A counterexample is found sooner than the search is optimised.
if [ "${1:-}" = --case ]; then
    wanted=$2; shift 2
    cd "$work" || exit 1
    optimise=-O1; [ "$wanted" = safe ] || optimise=-O0
    if [ "$(verdict "$optimise" "$@")" = "$wanted" ]; then
        echo "ok   $wanted: $* ($(awk '/states, stored/ { print $1 }' log) states)"
    else
        echo "FAIL not $wanted: $*"; cat log
    fi
    exit 0
fi

cases | grep '^safe\|^unsafe' | grep -F -e "${1:-}" >"$work/cases"
xargs -r -L 1 -P "$(nproc)" sh "$0" --case <"$work/cases" | tee "$work/results"
passed=$(grep -c '^ok ' "$work/results")
failed=$(($(wc -l <"$work/cases") - passed))
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
