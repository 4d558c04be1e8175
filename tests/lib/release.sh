#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make releases: builds an earlier release from the history, into BUILD/COMMIT: include/, libraftguard.*, bin/rguard-kv,
# its guarded heap, bin/example-sqlite and the two archives of rguard_main() if it has them, and its sources in src/.
# From 0.8 on it builds bin/example-rocksdb too, if RocksDB is installed.
# The tests of run-tests.sh find these folders in RGUARD_RELEASES. Without the history (a tarball, a shallow clone)
# nothing is built, and the tests that need it are skipped. A release is built on the same libraft as this tree, except
# the first, which knows only the system's 0.15.
# usage: release.sh BUILD COMMIT
set -eu
commit=$2; to=$1/$commit
skip() { echo "raftguard: release $commit $1; tests against it are skipped"; exit 0; }

[ ! -d "$to/src/examples/sqlite" ] || [ -e "$to/bin/example-sqlite" ] || rm -f "$to/complete"
# lacks_rocksdb: whether the release has the adapter, and its example can be built but is missing
lacks_rocksdb() {
    [ -e "$to/src/raftlog/bindings/cpp/rocksdb.hpp" ] && [ -e /usr/include/rocksdb/c.h ] && [ ! -e "$to/bin/example-rocksdb" ]
}
! lacks_rocksdb || rm -f "$to/complete"
libraft=$(sh raftlog/libraft/find.sh "${LIBRAFT-}" | grep LIBRAFT_VERSION)
grep -qsxF "$libraft" "$to/config.mk" || rm -f "$to/complete"
[ ! -e "$to/complete" ] || exit 0
git cat-file -e "$commit^{commit}" 2>/dev/null || skip 'is not in this history'
if [ "$commit" = 4f00214 ]; then
    [ "$(sh raftlog/libraft/find.sh 2>/dev/null)" = 'LIBRAFT_VERSION := 0.15' ] || skip 'needs libraft 0.15 installed'
    [ -e /usr/include/sodium.h ] || skip 'needs libsodium-dev'
fi
rm -rf "$to"; mkdir -p "$to/src"
git archive -o "$to/src.tar" "$commit"
# Files as old as the commit, or newer than the clock says, would mislead make: -m.
tar -xmf "$to/src.tar" -C "$to/src"; rm "$to/src.tar"
# The old Makefiles install packages. The first does not if it has a config.mk, and the others do it in this script.
cp "$1/config.mk" "$to/"
[ ! -e "$to/src/tests/lib/deps.sh" ] || : >"$to/src/tests/lib/deps.sh"
echo "  cc  release $commit, for tests against it"
heap=; [ ! -d "$to/src/guard/heap" ] || heap=../librguard-heap.so
sqlite=; [ ! -d "$to/src/examples/sqlite" ] || sqlite=../bin/example-sqlite
main=; [ ! -e "$to/src/raftlog/main.h" ] || main=yes
rocksdb=; ! lacks_rocksdb || rocksdb=../bin/example-rocksdb
# The optimiser would take most of the time, and a release cannot heed the warnings of a later compiler.
${MAKE:-make} --no-print-directory -C "$to/src" BUILD=.. VARIANT= OPT='-O0 -w' \
    ../libraftguard.a ../libraftguard.so.0 ../bin/rguard-kv ${heap:+"$heap"} ${sqlite:+"$sqlite"} \
    ${rocksdb:+"$rocksdb"} ${main:+../libraftguard-main.a ../libraftguard-test-node.a} >"$to/log"
touch "$to/complete"
