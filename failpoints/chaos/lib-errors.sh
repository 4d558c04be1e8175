# shellcheck shell=bash
# SPDX-License-Identifier: Apache-2.0
# Makes every mistake in a chaos script fail that script, with its file and line. Bash reports mistakes in three ways:
#
#     a status that nobody tests                      -> the ERR trap, which functions and subshells inherit
#     an unknown command, even in a condition         -> command_not_found_handle()
#     a bad expansion, which may only skip a command  -> a message in shell.log, which check_shell() reads
#
# Invariant: the first failure is in the file $DIR/failure, whichever process has met it. A subshell cannot end the
# script by exiting, so it also sends SIGUSR1.

# Sets WHERE to the lines of the script that are being run, innermost first. CALLED is the function that the innermost
# of them has called.
where() {
    local i
    WHERE='' CALLED=''
    for ((i = 1; i < ${#BASH_SOURCE[@]}; i++)); do
        [[ ${BASH_SOURCE[i]} != "${CHAOS_LIB%.sh}"* && ! ${BASH_SOURCE[i]} -ef $CHAOS_LIB ]] || continue
        WHERE+="${WHERE:+, called from }${BASH_SOURCE[i]#"$ORIGIN"/}:${BASH_LINENO[i - 1]}"
        CALLED=${CALLED:-${FUNCNAME[i - 1]}}
    done
}

has_failed() { [[ $VERDICT == failed || (-n $DIR && -s $DIR/failure) ]]; }

# note_failure TEXT [PLACE]: prints and records a failure, unless there has been one already.
note_failure() {
    local text="$1${2:+ ($2)}"
    ! has_failed || return 0
    VERDICT=failed
    [[ -z $DIR ]] || printf '%s\n' "$text" >"$DIR/failure"
    printf '%s\n' "$NAME: FAILED: $text" >&"$REPORT"
}

abort_script() {
    ((BASHPID == $$)) || kill -USR1 $$
    exit 1
}

fail() {
    where
    note_failure "$*" "$WHERE"
    abort_script
}

command_not_found_handle() {
    [[ $1 != *$'\r' ]] || fail 'this file has CRLF line ends, and bash needs LF'
    fail "$1: command not found"
}

# on_error COMMAND STATUS...: the ERR trap, with the status of each command of the pipeline.
on_error() {
    local command=$1 status=$2 each
    shift 2
    for each; do
        ((each == 0 || each == 141)) || status=$each
    done
    # A writer gets SIGPIPE when its reader has seen enough, as in `seq 99999 | head -n 1`.
    ((status != 141)) || return 0
    # rguard-chaos reads the script with `.`, whose status repeats that of a last line such as `[[ ... ]] && ...`.
    [[ ${#FUNCNAME[@]} -gt 1 || $command == return* ]] || return 0
    where
    if [[ -n $CALLED && $CALLED != on_error ]]; then
        command=$CALLED
    elif (($# > 1)); then
        command="... | $command"
    fi
    fail "\`$command\` ended with status $status"
}

# Fails for any new error message of the shell itself. Those about killed children and lost connections are expected.
check_shell() {
    local line message='^(.+): line ([0-9]+): (.*)' file place
    local expected='^ *[0-9]+ [A-Z][a-z]|^warning: |connect: |/dev/tcp/|Connection re|Broken pipe|No such process'
    while [[ -n $SHELL_LOG ]] && IFS= read -r -u "$SHELL_LOG" line; do
        [[ $line =~ $message ]] || continue
        file=${BASH_REMATCH[1]%: eval} place=${file#"$ORIGIN"/}:${BASH_REMATCH[2]} line=${BASH_REMATCH[3]}
        [[ ($file == "$0" || $file == *.sh) && ! $line =~ $expected ]] || continue
        if [[ $file == "${CHAOS_LIB%.sh}"* || $file -ef $CHAOS_LIB ]]; then
            where
            line="$CALLED${CALLED:+: }$line" place=${WHERE:-$place}
        fi
        note_failure "$line" "$place"
    done
    ! has_failed
}

set -uE -o pipefail
trap 'on_error "$BASH_COMMAND" "$?" "${PIPESTATUS[@]}"' ERR
trap 'exit 1' USR1
trap 'fail "not done within the time limit"' USR2
