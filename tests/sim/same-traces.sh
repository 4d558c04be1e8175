#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# The same seeds give the same traces, whoever has compiled the simulator: gcc, clang, with sanitizers or without.
# usage: same-traces.sh BUILD CLANG_BUILD [SEEDS]     builds what is missing
set -u
build=${1:-build}; clang=${2:-build-clang}; seeds=${3:-12}
. asan-ci/lib.sh
ASAN_OPTIONS=$(asan_options); export ASAN_OPTIONS
make="${MAKE:-make} --no-print-directory -j2"
$make BUILD="$build" VARIANT=testing "$build/testing/bin/rguard-sim" >/dev/null || exit 1
$make BUILD="$build" VARIANT=asan "$build/asan/bin/rguard-sim" >/dev/null || exit 1
$make OPT=-O0 CC=clang-22 BUILD="$clang" "$clang/bin/rguard-sim" >/dev/null || exit 1

first=; same=0; other=0
for bin in "$build/testing/bin" "$build/asan/bin" "$clang/bin"; do
    traces=$("$bin/rguard-sim" --seeds "$seeds" | sed -n 's/^traces //p')
    echo "$bin: ${traces:-failed}"
    first=${first:-$traces}
    if [ -n "$traces" ] && [ "$traces" = "$first" ]; then same=$((same + 1)); else other=$((other + 1)); fi
done
echo "$same passed, $other failed"
[ "$other" -eq 0 ]
