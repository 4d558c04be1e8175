#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make lint: format, include direction, the ABI, licence lines, function length, cppcheck, shellcheck; the examples in
# C++, Go and Rust with their own tools. Prints every finding.
# shellcheck disable=SC2046 # lists of files, to be split into words
bad=0
complain() { echo "lint: $*" >&2; bad=1; }
files=$(git ls-files -co --exclude-standard '*.c' '*.h')
cpp=$(git ls-files -co --exclude-standard '*.cpp' '*.hpp')
others=$(git ls-files -co --exclude-standard '*.go' '*.rs' '*.py')

if command -v clang-format-19 >/dev/null; then
    for f in $files $cpp; do
        clang-format-19 --dry-run -Werror "$f" >/dev/null 2>&1 || complain "$f: not formatted (make format)"
    done
else echo "lint: clang-format-19 is not installed; format is not checked"; fi

for f in $files $cpp $others; do
    head -n 1 "$f" | grep -q 'SPDX-License-Identifier: Apache-2.0' || complain "$f: no SPDX line"
done

for f in $(git ls-files -co --exclude-standard '*.sh'); do
    head -n 2 "$f" | grep -q 'SPDX-License-Identifier: Apache-2.0' || complain "$f: no SPDX line"
    case $(head -n 1 "$f") in
        *bash) bash -n "$f" || complain "$f: not bash" ;;
        *) sh -n "$f" || complain "$f: not sh" ;;
    esac
done
if command -v shellcheck >/dev/null; then
    shellcheck -x -P SCRIPTDIR failpoints/chaos/*.sh tests/integration/*.sh tests/system/kernels/*.sh tests/lib/*.sh .ci/run \
        deploy/*.sh tests/system/install/*.sh tests/model/*.sh || bad=1
else echo "lint: shellcheck is not installed; not run"; fi

# forbid FOLDER PATTERN [EXCEPT]: no file of FOLDER but EXCEPT may include a header that matches PATTERN
forbid() {
    grep -lE "^ *# *include *[<\"]($2)" $(git ls-files -co --exclude-standard "$1/*.c" "$1/*.h") /dev/null |
        while read -r f; do [ "$f" = "${3:-}" ] || echo "$f"; done
}
direction=$(
    forbid guard 'raftguard/(failpoint|wal|disk|raftlog|channel)\.h|raft\.h|raft/|uv\.h|openssl|liburing'
    forbid guard 'isa-l' guard/support/crc32c_isal.c
    forbid failpoints 'raftguard/(wal|disk|raftlog|channel)\.h|raft\.h|raft/|uv\.h|openssl|liburing|isa-l'
    forbid wal 'raftguard/(raftlog|channel)\.h|raft\.h|raft/|uv\.h|openssl|isa-l'
    forbid wal 'liburing' wal/disk/uring.c
    forbid raftlog 'liburing|isa-l'
    # The baseline is no example to follow: on 0.22 it cannot run without the workaround for D31.
    forbid examples '(guard|failpoints|wal|raftlog)/' examples/sqlite/baseline.c
)
for f in $direction; do complain "$f: includes a header that its layer must not use"; done
python3 tests/lib/arrows.py "${1:-build/obj}" || bad=1
build=$(dirname "${1:-build/obj}")
python3 tests/lib/abi.py "$build/include" "$build/libraftguard.so.0" tests/fixtures/*.abi || bad=1
fields='state|current_term|voted_for|log|configuration\w*|commit_index|last_(applied|stored)|\w+_state|snapshot'
if grep -rnP "\braft->(?!data\b)|\br->($fields)\b" raftlog --exclude-dir=libraft; then
    complain "only raftlog/libraft looks into a struct raft"
fi

if grep -rnP 'node(\.|->)state(\.\w+)? = ' raftlog --exclude=state.c; then
    complain "only node/state.c changes the state of a node"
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
if command -v cppcheck >/dev/null; then
    cppcheck --quiet -j "$(nproc)" --std=c11 --enable=warning,portability --inline-suppr --error-exitcode=1 \
        --suppress=missingIncludeSystem --suppress=unknownMacro --suppress=varFuncNullUB --suppress=preprocessorErrorDirective \
        --suppress=normalCheckLevelMaxBranches --suppress='nullPointerArithmeticOutOfMemory:tests/*' \
        --suppress='nullPointerOutOfMemory:tests/*' --suppress='nullPointerOutOfResources:tests/*' \
        --suppress='ctunullpointerOutOfMemory:tests/*' --suppress='ctunullpointerOutOfResources:tests/*' \
        -D_GNU_SOURCE -DRAFT_NOMEM=1 -I . -I build/include $(echo "$files" | grep '\.c$') || bad=1
else echo "lint: cppcheck is not installed; not run"; fi

# has TOOL...: whether they are all there
has() {
    for tool; do command -v "$tool" >/dev/null || { echo "lint: $tool is not installed; not run"; return 1; }; done
}
if has g++ clang-tidy; then # its standard error only counts what it does not show
    clang-tidy --quiet --warnings-as-errors='*' --header-filter=examples \
        --checks='-*,bugprone-*,-bugprone-easily-swappable-parameters,clang-analyzer-*' \
        $(echo "$cpp" | grep '\.cpp$') -- -std=c++17 -isystem build/include -iquote . -Iraftlog/bindings/cpp 2>/dev/null || bad=1
fi
if has flake8; then
    flake8 --max-line-length 120 $(echo "$others" | grep '\.py$') || bad=1
fi
if has mypy; then
    mypy --strict --no-error-summary --cache-dir "$build/mypy" tests/lib/mutants.py tests/lib/suite.py \
        tests/bench/heap/run.py tests/system/engines/*.py || bad=1
    mypy --strict --ignore-missing-imports --no-error-summary --cache-dir "$build/mypy" \
        tests/bench/cluster/*.py || bad=1
fi
if has rustfmt; then
    rustfmt --check --config-path raftlog/bindings/rust $(echo "$others" | grep '\.rs$') || bad=1
fi
if has gofmt go; then
    [ -z "$(gofmt -l examples/cgo)" ] || complain "examples/cgo: not formatted (make format)"
    (export GOCACHE="$PWD/build/go-cache" CGO_CFLAGS="-I$PWD/build/include"; cd examples/cgo && go vet) || bad=1
fi
[ $bad -eq 0 ] && echo "lint: clean"
exit $bad
