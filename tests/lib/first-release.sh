#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# make first-release: builds what was released first, from the history, into BUILD/4f00214: include/, libraftguard.*,
# bin/rguard-kv, and its sources in src/. The tests of run-tests.sh find that folder in RGUARD_FIRST_RELEASE. Without
# the history (a tarball, a shallow clone) nothing is built, and the tests that need it are skipped.
# usage: first-release.sh BUILD
set -eu
commit=4f00214; to=$1/$commit
[ ! -e "$to/complete" ] || exit 0
if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "raftguard: commit $commit, the first release, is not in this history; tests against it are skipped"
    exit 0
fi
if [ ! -e /usr/include/sodium.h ]; then
    echo "raftguard: the first release needs libsodium-dev; tests against it are skipped"
    exit 0
fi
if [ "$(sh raftlog/libraft/find.sh 2>/dev/null)" != 'LIBRAFT_VERSION := 0.15' ]; then
    echo "raftguard: the first release needs libraft 0.15 installed; tests against it are skipped"
    exit 0
fi
rm -rf "$to"; mkdir -p "$to/src"
git archive -o "$to/src.tar" "$commit"
# Files as old as the commit, or newer than the clock says, would mislead make: -m.
tar -xmf "$to/src.tar" -C "$to/src"; rm "$to/src.tar"
# That it is there already keeps the old Makefile from installing packages.
cp "$1/config.mk" "$to/"
echo "  cc  the first release, $commit, for tests against it"
${MAKE:-make} --no-print-directory -C "$to/src" BUILD=.. VARIANT= ../libraftguard.a ../libraftguard.so.0 ../bin/rguard-kv >"$to/log"
touch "$to/complete"
