#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make asan-ci: the unit tests under AddressSanitizer and UBSan, then clusters of rguard-kv with planted faults.
# usage: run.sh [BUILD [faults]]        faults: only the clusters, as `make asan-faults` runs them
set -u
. asan-ci/lib.sh
begin "${1:-build}"
if [ "${2:-}" = faults ]; then
    # The optimiser would take longer than these clusters run.
    make_it VARIANT=asan OPT='-O0 -g1' "$build/asan/bin/rguard-kv"
else
    make_it VARIANT=asan unit-tests tools
    counted env ASAN_OPTIONS="$(asan_options)" bash tests/lib/run-tests.sh "$build" asan unit/
fi
counted asan-ci/run --node "$build/asan/bin/rguard-kv" --tools asan,ubsan --out "$build/asan-ci"
end
