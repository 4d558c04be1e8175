#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints the name of every test switch in the sources, one a line, in the order of strcmp().
# Run it in the root of the tree. The test builds and `make mutants` take their lists from here.
export LC_ALL=C
grep -rhzoE --include='*.c' --include='*.h' 'RGUARD_TEST_OFF\([[:space:]]*"[^"]+"' \
    guard failpoints wal raftlog examples tests | tr -d '\n' | tr '\0' '\n' | cut -d '"' -f 2 | sort -u
