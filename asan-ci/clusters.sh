#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make sanitize: rguard-kv under all four tools, then real bugs in a program from outside the tree, then the
# examples in C++, Rust and Go.
# usage: clusters.sh BUILD [all]        all: LMDB under every tool too, and every check of asan-ci/run
set -u
. asan-ci/lib.sh
begin "${1:-build}"
make_it lib "$build/bin/rguard-kv"
for variant in asan tsan; do make_it VARIANT=$variant lib "$build/$variant/bin/rguard-kv"; done

engine() { # NAME TOOLS
    kv="bin/rguard-kv --engine $1"
    counted asan-ci/run --node "$build/asan/$kv" --tsan "$build/tsan/$kv" --valgrind "$build/$kv" --tools "$2" \
        --out "$build/sanitize/$1"
}
engine arena asan,ubsan,tsan,valgrind
engine lmdb "tsan${2:+,asan,ubsan,valgrind}"
counted env RGUARD_BIN="$build/bin" python3 -B tests/system/sanitizers/check.py Bugs ${2:+Planted}
make_it tools
make_it VARIANT=asan "$build/asan/libraftguard-asan.a"
counted env RGUARD_BIN="$build/bin" PYTHONPATH=tests/lib python3 -B tests/system/sanitizers/examples.py
end
