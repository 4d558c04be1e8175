#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make releases: builds an earlier release from the history, into BUILD/COMMIT, on the same libraft as this tree. That
# folder gets include/, the libraries, the guarded heap, bin/rguard-kv, bin/example-sqlite, and the sources in src/.
# If RocksDB is installed, it gets bin/example-rocksdb too. The tests of run-tests.sh find it in RGUARD_RELEASES.
# Without the history (a tarball, a shallow clone) nothing is built, and the tests that need it are skipped.
# usage: release.sh BUILD COMMIT
set -eu
commit=$2; to=$1/$commit

rocksdb=; [ ! -e /usr/include/rocksdb/c.h ] || rocksdb=bin/example-rocksdb
libraft=$(sh raftlog/libraft/find.sh "${LIBRAFT-}" | grep LIBRAFT_VERSION)
if [ -e "$to/complete" ] && [ -e "$to/$rocksdb" ] && grep -qsxF "$libraft" "$to/config.mk"; then exit 0; fi
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "raftguard: release $commit is not in this history; tests against it are skipped"; exit 0
fi

rm -rf "$to"; mkdir -p "$to/src"
git archive -o "$to/src.tar" "$commit"
# Files as old as the commit, or newer than the clock says, would mislead make: -m.
tar -xmf "$to/src.tar" -C "$to/src"; rm "$to/src.tar"
echo "  cc  release $commit, for tests against it"
# The optimiser would take most of the time, and a release cannot heed the warnings of a later compiler.
${MAKE:-make} --no-print-directory -C "$to/src" BUILD=.. VARIANT= OPT='-O0 -w' \
    ../libraftguard.a ../libraftguard.so.0 ../librguard-heap.so ../libraftguard-main.a ../libraftguard-test-node.a \
    ../bin/rguard-kv ../bin/example-sqlite ${rocksdb:+"../$rocksdb"} >"$to/log"
touch "$to/complete"
