#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs every test program of a build, several at a time, and adds up their TAP lines.
# usage: run-tests.sh BUILD VARIANT [PATTERN]     RGUARD_TEST_PROGRAMS="unit/test_wal ...": only among these
# RGUARD_TEST_JOBS=N runs N at a time. Without it, three run on each processor, and up to eight while one is idle.
# RGUARD_TEST_ONLY=FUNCTION runs only the test function of that name.
# A program that crashes, times out or reports nothing counts as one failure.
# Each program's output stays in BUILD/VARIANT/logs, or in RGUARD_TEST_LOGS, and is printed whole if it fails.
# Its child processes add TAP lines of their own to the file that RGUARD_TEST_TAP names.
build=$1; variant=$2; pattern=$3
limit=${RGUARD_TEST_SECONDS:-1200}
# Most programs wait more than they compute. They share one disk, and in RGUARD_TEST_DIR they fill it.
processors=$(nproc)
at_once=$((processors < 3 ? 3 * processors : 8)); at_most=$((processors < 2 ? 8 : 16))
[ -z "$RGUARD_TEST_DIR" ] || at_once=1 at_most=1
at_once=${RGUARD_TEST_JOBS:-$at_once}; at_most=${RGUARD_TEST_JOBS:-$at_most}
passed=0; failed=0; skipped=0
declare -A running=() began=()
logs=${RGUARD_TEST_LOGS:-$build/$variant/logs}; mkdir -p "$logs" || exit
# The files are written here first, so that two runs at a time do not count each other's lines.
scratch=$(mktemp -d); trap 'rm -rf "$scratch"' EXIT
# A program gets a process group of its own from timeout, so that an interrupt has to be handed on.
trap '{ kill "${!running[@]}"; wait; } 2>/dev/null; echo interrupted >&2; exit 130' INT TERM HUP
export CMOCKA_MESSAGE_OUTPUT=TAP
export RGUARD_BIN="${RGUARD_BIN:-$PWD/$build/bin}" RGUARD_TESTING_BIN="$PWD/$build/$variant/bin"
# It has a folder for the last release, if that could be built (release.sh).
export RGUARD_RELEASES="$PWD/$build"

# A loopback for each, where that is allowed: nobody else takes the port of a node that is restarting.
loopback='ip link set lo up'
# The raft_uv of 0.18 takes a machine with 127.0.0.1 alone for one without IPv4.
! grep -qs 'LIBRAFT_VERSION := 0.18' "$build/config.mk" || loopback+=' && ip address add 127.0.0.2/8 dev lo'
apart=(unshare --net sh -c "$loopback"' && exec "$@"' sh)
"${apart[@]}" true 2>/dev/null || apart=()

# This shell notes the processor time of a program. It outlives SIGTERM, so that timeout goes on to SIGKILL.
# shellcheck disable=SC2016 # That shell expands it.
timed='trap : TERM; "$@"; rc=$?; times >"$0"; exit $rc'

# With the usual signals, not with those of a background job.
start() { # NAME
    local log=$scratch/${1/\//-}.log
    : >"$log.tap"
    RGUARD_TEST_TAP=$log.tap timeout -k 5 "$limit" sh -c "$timed" "$log.times" \
        env --default-signal=INT,QUIT "${apart[@]}" "$build/$variant/tests/$1" >"$log" 2>&1 &
    running[$!]=$1; began[$1]=$SECONDS
}

count() { # NAME EXIT-CODE
    local name=$1 rc=$2 log=$scratch/${1/\//-}.log ok bad skip
    cat "$log.tap" >>"$log"; cp "$log" "$logs/"
    # cmocka 1.1.5 prints a skipped test as "not ok N # SKIP name".
    skip=$(grep -ac '^\(not \)*ok .*# SKIP' "$log")
    ok=$(grep -a '^ok ' "$log" | grep -avc '# SKIP'); bad=$(grep -a '^not ok ' "$log" | grep -avc '# SKIP')
    if [ "$rc" -ne 0 ] && [ "$bad" -eq 0 ]; then bad=1; fi
    if [ "$rc" -eq 0 ] && [ $((ok + skip)) -eq 0 ]; then bad=1; fi
    passed=$((passed + ok)); failed=$((failed + bad)); skipped=$((skipped + skip))
    if [ "$bad" -gt 0 ]; then
        echo "FAIL $build/$variant/tests/$name (exit $rc)"; cat "$log"
    else
        echo "ok   $name: $ok tests, $((SECONDS - began[$name])) s," \
            "$(awk -F '[ms ]+' 'END { printf "%.0f", 60 * ($1 + $3) + $2 + $4 }' "$log.times") processor s"
    fi
    # What a test says right before it is skipped is why. A test in Python names its file itself.
    awk -v program="${name#*/}" '
        sub(/^(not )?ok .*# SKIP /, "") {
            print "     skipped: " (/\.py:/ ? "" : program ":") $0 (why == "" ? "" : ": " why); why = ""; next
        }
        { sub(/^# /, ""); why = /^(not )?ok |^1\.\./ ? "" : $0 }' "$log"
}

has_room() {
    [ "${#running[@]}" -ge "$at_once" ] || return 0
    [ "${#running[@]}" -lt "$at_most" ] || return 1
    # The kernel says how many threads want a processor now. This shell is one of them.
    local threads
    read -r _ _ _ threads _ </proc/loadavg && [ "${threads%/*}" -le "$processors" ]
}

all_have_ended() { [ "${#running[@]}" -eq 0 ]; }

# Not by wait -n, which misses a job that has ended before it is called.
count_until() { # CONDITION
    until "$1"; do
        sleep 0.1
        for pid in "${!running[@]}"; do
            ! kill -0 "$pid" 2>/dev/null || continue
            wait "$pid"; count "${running[$pid]}" $?
            unset "running[$pid]"
        done
    done
}

for source in ${RGUARD_TEST_PROGRAMS:-$(cd tests && echo integration/test_*.[cp]* unit/test_*.c)}; do
    program=$build/$variant/tests/${source%.*}
    [[ -x $program && $program == *"$pattern"* ]] || continue
    count_until has_room
    start "${program#"$build/$variant/tests/"}"
done
count_until all_have_ended
if [ "$skipped" -gt 0 ]; then echo "$passed passed, $failed failed, $skipped skipped"
else echo "$passed passed, $failed failed"; fi
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
