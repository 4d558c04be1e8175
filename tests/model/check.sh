#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make model: searches every state of a model in each case below. The models explain the settings.
# usage: check.sh [PATTERN]     With a pattern, only the cases that contain it. Ends with "N passed, N failed".
#        check.sh --if-changed  All cases, unless the file "passed" shows that these very models have passed them.
# The models read no C. So a run of all cases that passes writes their checksum into that file, which is committed.
models=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

cases() {
    sed 's/safe /&vote_floor /' <<'END'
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

# These are limits that docs/concepts/guarantees.md and docs/reference/known-limits.md state.
unsafe TEARS=2
unsafe TEARS=1 BEFORE=3 AFTER=7
END
    sed 's/safe /&five_voters /' <<'END'
safe TERMS=2

unsafe OFF=ENTRY TERMS=2
unsafe OFF=ACKS TERMS=2
END
    sed 's/safe /&election /' <<'END'
safe CRASHES=1 WIPES=1

unsafe OFF=OWN_VOTE CRASHES=1 TERMS=1
unsafe OFF=ANSWER CRASHES=1 TERMS=1
unsafe OFF=NONCE CRASHES=1 WIPES=1
END
    sed 's/safe /&founders /' <<'END'
safe MISTYPED=1 RESTARTS=2 WIPES=1
safe MISTYPED=1 RESTARTS=2 MAJORITY=1
safe MISTYPED=3 RESTARTS=2 MAJORITY=1 APART=1

unsafe OFF=COMPARE MISTYPED=1
unsafe OFF=STORED MISTYPED=1 RESTARTS=1
unsafe OFF=AWAIT MISTYPED=1
unsafe OFF=BOOT MISTYPED=1 RESTARTS=1
unsafe OFF=DROP MISTYPED=1 RESTARTS=1
unsafe OFF=FRESH MISTYPED=1 RESTARTS=2 MAJORITY=1
unsafe OFF=ASKS MISTYPED=1 RESTARTS=2 WIPES=1

# This is a limit: nodes that are a majority of the same wrong list found a cluster of their own.
unsafe MISTYPED=3 MAJORITY=1
END
    sed 's/safe /&stateless /' <<'END'
safe FAULTS=2
safe FAULTS=2 BARRED=1

unsafe OFF=CAMPAIGNS FAULTS=2
unsafe OFF=WAITS FAULTS=2
unsafe OFF=TRIES FAULTS=2
unsafe OFF=REFUSAL FAULTS=2
unsafe OFF=PATIENCE FAULTS=2 BARRED=1
unsafe OFF=RECENT FAULTS=2
unsafe OFF=LED FAULTS=2
unsafe OFF=GIVES_WAY FAULTS=2
unsafe OFF=WHOLE_LOG FAULTS=2
unsafe OFF=STATE FAULTS=2
unsafe OFF=VOTES FAULTS=2
unsafe OFF=CHECKS FAULTS=2
unsafe OFF=KEEPS FAULTS=2

# This is a limit: a leader without a state cannot serve a follower that is behind its log.
unsafe FAULTS=2 COMPACTED=1
END
    sed 's/safe /&read_index /' <<'END'
safe ENTRY=1
safe ENTRY=1 READER=1
safe VOTERS=5 READER=1

unsafe OFF=LATER_ROUND
unsafe OFF=LATER_QUERY READER=1 ENTRY=1
unsafe OFF=NEW_ROUND
unsafe OFF=SAME_TERM
unsafe OFF=QUERY_ROUND VOTERS=5 READER=1
unsafe OFF=LATER_ENTRY ENTRY=1
END
    sed 's/safe /&reject /' <<'END'
safe RESTARTS=1 WIPES=1
safe RESTARTS=1 TOLERATE=1 TERMS=2
safe RESTARTS=1 FORCE=1 TERMS=2
safe REMOVE=1
safe UNTRIED=1

unsafe OFF=ALL
unsafe OFF=MEMBERS REMOVE=1
unsafe OFF=LEAVING
unsafe OFF=AFTER_ALL UNTRIED=1
unsafe OFF=TERM_ RESTARTS=1
unsafe OFF=NEVER RESTARTS=1
unsafe OFF=SYNC RESTARTS=2
unsafe OFF=LOST RESTARTS=1 WIPES=1
unsafe OFF=WAIT RESTARTS=1 FORCE=1 TERMS=2
unsafe OFF=COMMIT FORCE=1 TERMS=2
unsafe OFF=UNDO FORCE=1 TERMS=2
unsafe OFF=JUDGE TOLERATE=1 TERMS=2
unsafe OFF=DIGEST TOLERATE=1 TERMS=2
unsafe OFF=PROPOSERS RESTARTS=1 TERMS=2
END
    sed 's/safe /&divergence /' <<'END'
safe ERRORS=2

unsafe OFF=TIE
unsafe OFF=MAJORITY ERRORS=2
unsafe OFF=QUORUM
unsafe OFF=INDEX
unsafe OFF=MARKER
unsafe OFF=CONFIRM
unsafe OFF=EARLIER
unsafe OFF=WITHHOLD
unsafe OFF=UNKNOWN
unsafe OFF=REPLAY
unsafe OFF=BASE

# This is a limit that docs/concepts/guarantees.md states.
unsafe ERRORS=2 ALIKE=1
END
}

# verdict OPTIMISATION MODEL SETTING...: a search that was cut short is neither safe nor unsafe.
verdict() {
    optimise=$1 model=$models/$2.pml; shift 2
    # shellcheck disable=SC2046 # Each setting becomes one word.
    { spin $(printf -- '-D%s ' "$@") -a "$model" && cc "$optimise" -w -DSAFETY -DNOREDUCE -DMEMLIM=2048 -o pan pan.c &&
        ./pan -E -n -m100000 -w22; } >log 2>&1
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

checksum=$(cat "$models"/*.pml "$models/check.sh" | sha256sum | cut -d ' ' -f 1)
if [ "${1:-}" = --if-changed ]; then
    shift
    if grep -qsxF "$checksum" "$models/passed"; then echo "The models have not changed since they passed."; exit 0; fi
fi

cases | grep '^safe\|^unsafe' | grep -F -e "${1:-}" >"$work/cases"
xargs -r -L 1 -P "$(nproc)" sh "$0" --case <"$work/cases" | tee "$work/results"
passed=$(grep -c '^ok ' "$work/results")
failed=$(($(wc -l <"$work/cases") - passed))
echo "$passed passed, $failed failed"
if [ "$failed" -gt 0 ] || [ "$passed" -eq 0 ]; then exit 1; fi
[ -n "${1:-}" ] || grep -qsxF "$checksum" "$models/passed" || echo "$checksum" >"$models/passed"
