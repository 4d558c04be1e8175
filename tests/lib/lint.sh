#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make lint: format, include direction, the ABI, licence lines, function length, and a linter for each language. Prints
# every finding. Each tool finds its files by their kind, and a tool that is not installed is reported as a skip.
# usage: lint.sh OBJECTS [changed]
# With "changed", the slow linters read only what changed.sh names. One whose settings have changed still reads all.
# shellcheck disable=SC2046,SC2086 # lists of files, to be split into words
bad=0
# The linters take settings from these files.
SETTINGS='(^|/)(mypy\.ini|uncovered\.txt|\.clang-tidy|\.?shellcheckrc|\.flake8|setup\.cfg|tox\.ini|\.?clippy\.toml)$'
complain() { echo "lint: $*" >&2; bad=1; }
build=$(dirname "${1:-build/obj}")

# has TOOL...: whether they are all there
has() {
    for tool; do command -v "$tool" >/dev/null || { echo "     skipped: $tool: it is not installed"; return 1; }; done
}
sources() { git ls-files -co --exclude-standard "$@"; }
# scripts SUFFIX INTERPRETER: the files that have this suffix, or this interpreter in their first line
scripts() {
    { sources "*.$1"; git grep --untracked -nIE "^#!.*[/ ]($2)( |\$)" | awk -F: '$2 == 1 { print $1 }'; } | sort -u
}
covered() { grep -vxE "$(grep '^[^#]' tests/lib/uncovered.txt)"; }
files=$(sources '*.c' '*.h')
cpp=$(sources '*.cpp' '*.hpp')
others=$(sources '*.go' '*.rs' '*.py')
shell=$(scripts sh '(ba|da)?sh')
python=$(scripts py 'python3?')

base=
[ "${2:-}" != changed ] || base=$(sh tests/lib/changed.sh --base) || exit
changed=$build/lint-changed
{ [ -z "$base" ] || sh tests/lib/changed.sh; } >"$changed" || exit
# options TOOL: the lines that call this tool, in the version of this script that is on standard input
options() { sed -n "/^if has.* $1[ ;]/,/^fi/{/^if /!p}"; }
# due TOOL FILE...: those of the files that the tool has to read
due() {
    tool=$1
    shift
    if [ -z "$base" ] || grep -qE "$SETTINGS" "$changed" ||
        [ "$(options "$tool" <"$0")" != "$(git show "$base:tests/lib/lint.sh" | options "$tool")" ]; then
        printf '%s\n' "$@"
    else
        printf '%s\n' "$@" | grep -xF -f "$changed"
    fi
}
# is_due TOOL FILE...: whether the tool has to read any of the files
is_due() { [ -n "$(due "$@")" ]; }

if has clang-format-19; then
    findings=$(clang-format-19 --dry-run -Werror --ferror-limit=1 $files $cpp 2>&1) || bad=1
    for f in $(echo "$findings" | sed -n 's/:[0-9]*:[0-9]*: error: .*//p'); do complain "$f: not formatted (make format)"; done
fi

for f in $files $cpp $others; do
    read -r first <"$f"
    case $first in *'SPDX-License-Identifier: Apache-2.0'*) ;; *) complain "$f: no SPDX line" ;; esac
done

for f in $shell; do
    head -n 2 "$f" | grep -q 'SPDX-License-Identifier: Apache-2.0' || complain "$f: no SPDX line"
    case $(head -n 1 "$f") in
        *bash) bash -n "$f" || complain "$f: not bash" ;;
        *) sh -n "$f" || complain "$f: not sh" ;;
    esac
done
shell=$(due shellcheck $shell | covered)
if has shellcheck && [ -n "$shell" ]; then
    shellcheck -x -P SCRIPTDIR $(echo "$shell" | covered) || bad=1
fi

# forbid FOLDER PATTERN [EXCEPT]: no file of FOLDER but EXCEPT may include a header that matches PATTERN
forbid() {
    grep -lE "^ *# *include *[<\"]($2)" $(sources "$1/*.c" "$1/*.h") /dev/null |
        while read -r f; do [ "$f" = "${3:-}" ] || echo "$f"; done
}
# These are the headers of other libraries. arrows.py has the rules for our own.
direction=$(
    forbid guard 'raft\.h|raft/|uv\.h|openssl|liburing'
    forbid guard 'isa-l' guard/support/crc32c_isal.c
    forbid failpoints 'raft\.h|raft/|uv\.h|openssl|liburing|isa-l'
    forbid wal 'raft\.h|raft/|uv\.h|openssl|isa-l'
    forbid wal 'liburing' wal/disk/uring.c
    forbid raftlog 'liburing|isa-l'
)
for f in $direction; do complain "$f: includes a header that its layer must not use"; done
python3 tests/lib/arrows.py "${1:-build/obj}" || bad=1
python3 tests/lib/abi.py "$build/include" "$build/libraftguard.so.0" tests/fixtures/*.abi || bad=1
python3 tests/lib/default_path.py || bad=1
python3 tests/lib/simulated.py || bad=1
python3 tests/lib/owners.py || bad=1
python3 tests/lib/main_header.py "$build/include" || bad=1
fields='state|current_term|voted_for|log|configuration\w*|commit_index|last_(applied|stored)|\w+_state|snapshot'
if grep -rnP "\braft->(?!data\b)|\br->($fields)\b" raftlog --exclude-dir=libraft; then
    complain "only raftlog/libraft looks into a struct raft"
fi

if grep -rnP 'node(\.|->)state(\.\w+)? = ' raftlog --exclude=state.c; then
    complain "only node/state.c changes the state of a node"
fi

not_core='--exclude-dir=tool --exclude-dir=main --exclude-dir=test_node'
# only_in PATTERN FILES...: no other C file of the core of raftlog has a match of PATTERN
only_in() {
    pattern=$1
    shift
    matches=$(grep -rlP "$pattern" raftlog --include='*.c' $not_core)
    for f in $matches; do
        case " $* " in
            *" ${f#raftlog/} "*) ;;
            *) complain "$f: $pattern belongs only in $*" ;;
        esac
    done
}
# One file decides when a snapshot begins, and one when a leader hands over. fault_message.c has the signal handler.
only_in 'rguard__snapshot_now\(' libraft/snapshot.c replica/snapshot/schedule.c
[ "$(grep -c 'rguard__snapshot_now(' raftlog/replica/snapshot/schedule.c)" = 1 ] || complain "schedule.c begins a snapshot in one place"
only_in 'raft_set_snapshot_threshold\(' libraft/control.c libraft/version.c
only_in 'backoff\.(pause|kind)\b' storage/backoff.c
only_in 'rguard__handover_(send|planned)\(' protocol/handover.c replica/handover.c
only_in 'rguard__handover_with_fault\(' protocol/handover.c replica/failed_entry/fault_message.c

if grep -rnP '\b(secure_|uv_os_)?getenv *\(' guard failpoints wal raftlog --include='*.[ch]' --include='*.hpp' \
    $not_core --exclude=environment.h; then
    complain "the libraries read variables with rguard__getenv(), which a program with raised privileges can trust"
fi

# A function of more than 70 lines says why in the line above it ("/* long: ... */"); tables are exempt.
for f in $(echo "$files" | grep '\.c$'); do
    awk -v f="$f" '
        /\/\* long: /      { why = NR }
        /^\{/              { start = NR; open = 1; head = NR }
        /^\}/ && open      { if (NR - start > 70 && start - why > 6) printf "%s:%d: function of %d lines without /* long: reason */\n", f, start, NR - start; open = 0 }
    ' "$f"
done | { while read -r line; do echo "lint: $line" >&2; found=1; done; [ -z "$found" ]; } || bad=1

# cppcheck does not read raft.h, and would pass over every file that asks for libraft's version.
# A test need not check an allocation: if that fails, so does the test.
files=$(due cppcheck $(sources '*.c'))
if has cppcheck && [ -n "$files" ]; then
    cppcheck --quiet -j "$(nproc)" --std=c11 --enable=warning,portability --inline-suppr --error-exitcode=1 \
        --suppress=missingIncludeSystem --suppress=unknownMacro --suppress=varFuncNullUB --suppress=preprocessorErrorDirective \
        --suppress=normalCheckLevelMaxBranches --suppress='nullPointerArithmeticOutOfMemory:tests/*' \
        --suppress='nullPointerOutOfMemory:tests/*' --suppress='nullPointerOutOfResources:tests/*' \
        --suppress='ctunullpointerOutOfMemory:tests/*' --suppress='ctunullpointerOutOfResources:tests/*' \
        -D_GNU_SOURCE -DRAFT_NOMEM=1 -I . -I build/include $(echo "$files" | grep '\.c$') || bad=1
fi

# A node's state is a global, and one that cannot be made should end the program.
cpp=$(due clang-tidy-22 $(sources '*.cpp'))
if has g++ clang-tidy-22 && [ -n "$cpp" ]; then # its standard error only counts what it does not show
    echo "$cpp" | grep '\.cpp$' | xargs -P "$(nproc)" -I FILE \
        clang-tidy-22 --quiet --warnings-as-errors='*' --header-filter='examples|\.hpp$' \
        --checks='-*,bugprone-*,-bugprone-easily-swappable-parameters,-bugprone-throwing-static-initialization,clang-analyzer-*' \
        FILE -- -std=c++23 -I "$build/include" -iquote . 2>/dev/null || bad=1
fi
if has flake8 && is_due flake8 $python; then
    flake8 --max-line-length 120 $(due flake8 $python) || bad=1
fi
# Each folder is checked by itself, because several have modules of the same name. They share the cache, which saves
# reading the standard library for each. A module may import any other, so all are read or none.
if has mypy && is_due mypy $python $(grep '\.py$' "$changed"); then
    typed=$(echo "$python" | covered)
    for folder in $(dirname $typed | sort -u); do
        mypy --config-file tests/lib/mypy.ini --cache-dir "$build/mypy" \
            $(for f in $typed; do [ "$(dirname "$f")" != "$folder" ] || echo "$f"; done) || bad=1
    done
fi
if has gofmt go && is_due go $(sources '*.go' '*/go.mod'); then
    for f in $(gofmt -l $(sources '*.go')); do complain "$f: not formatted (make format)"; done
    top=$(realpath "$build")
    export GOCACHE="$top/go-cache" CGO_CFLAGS="-I$top/include" PKG_CONFIG_PATH="$top"
    for f in $(sources '*/go.mod'); do (cd "${f%/*}" && go vet) || bad=1; done
fi

# Each release of Rust's tools has other opinions, so the system's come before those in a user's home.
PATH=/usr/bin:$PATH
rust=$(sources '*.rs')
if has rustfmt; then
    rustfmt --check --config-path raftlog/bindings/rust $rust || bad=1
fi
if has clippy-driver && is_due clippy-driver $rust $(sources '*/Cargo.toml'); then
    clippy() {
        CARGO_PKG_RUST_VERSION=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' raftlog/bindings/rust/Cargo.toml) \
            clippy-driver --edition 2021 -D warnings --emit metadata --out-dir "$build/clippy" "$@" || bad=1
    }
    for f in $(sources '*/lib.rs'); do
        clippy --crate-type lib --crate-name "$(sed -n 's/^name = "\(.*\)"/\1/p; T; q' "${f%/src/*}/Cargo.toml" | tr - _)" "$f"
    done
    for f in $rust; do
        grep -q '^fn main(' "$f" || continue
        clippy --crate-name program --extern raftguard="$build/clippy/libraftguard.rmeta" "$f"
    done
fi
[ $bad -eq 0 ] && echo "lint: clean"
exit $bad
