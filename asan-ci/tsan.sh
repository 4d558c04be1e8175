#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make tsan-ci: tests under ThreadSanitizer. A race in any process that a test starts is a failure.
# usage: tsan.sh BUILD [PATTERN | threads | integration/NAME]        PATTERN picks among the unit tests
# shellcheck disable=SC2086 # lists, to be split into words
set -u
. asan-ci/lib.sh
begin "${1:-build}"

# The workers of log, snapshots, history and channel; the watcher; hosts; services; the lock-free parts of guard and failpoints.
THREADS='unit/test_groups integration/test_shards integration/test_durable unit/test_wal_prealloc unit/test_watch
    unit/test_snapshot unit/test_channel_uv unit/test_channel_network unit/test_trace unit/test_trap unit/test_violation_sources
    unit/test_violation unit/test_failpoint_control unit/test_failpoint_hazard integration/test_service
    unit/test_tsan_descriptors unit/test_recorder integration/test_concurrent_queries'
tools=
case ${2:-} in
    threads) tests=$THREADS; tools=$build/tsan/bin/shards ;;
    integration/*) tests=$2; tools='tools benchmarks' ;;
    *) tests=$(cd tests && printf '%s\n' unit/test_*.c | sed 's/\.c$//' | grep -F -e "${2:-}") ;;
esac
[ -n "$tests" ] || { echo "tsan.sh: no unit test has '$2' in its name" >&2; exit 64; }
targets=$(for test in $tests; do echo "$build/tsan/tests/$test"; done)
make_it VARIANT=tsan lib $tools $targets

# The runtime may fail to start if vm.mmap_rnd_bits is above 28.
fixed='setarch -R'; $fixed true 2>/dev/null || fixed=
counted $fixed env TSAN_OPTIONS="$(options_of tsan):log_path='$out/report'" RGUARD_TEST_PROGRAMS="$tests" \
    RGUARD_BIN="$(realpath "$build/tsan")/bin" bash tests/lib/run-tests.sh "$build" tsan
for report in "$out"/report.*; do
    grep -qs 'WARNING: ThreadSanitizer\|FATAL: ' "$report" || continue
    head -n 100 "$report"; failed=$((failed + 1))
done
end
