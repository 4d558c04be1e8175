#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make asan-ci: the unit tests under AddressSanitizer and UBSan, then clusters of rguard-kv with planted faults.
# usage: run.sh [BUILD]
set -u
. asan-ci/lib.sh
begin "${1:-build}"
make_it VARIANT=asan unit-tests tools
counted env ASAN_OPTIONS="$(asan_options)" bash tests/lib/run-tests.sh "$build" asan unit/
counted asan-ci/run --node "$build/asan/bin/rguard-kv" --tools asan,ubsan --out "$build/asan-ci"
end
