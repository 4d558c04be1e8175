#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Says which libraft there is, as lines for make, or why it will not do.
# usage: find.sh [FOLDER]    a built tree or an install prefix; without it, the one that $CC finds
set -eu
refuse() { echo "raftguard: $*" >&2; exit 1; }
first() { for file; do [ ! -e "$file" ] || { echo "$file"; break; }; done; }
advice="only Canonical's 0.15.0 and 0.18.1 and cowsql's 0.22.0 and 0.22.1 work.
Build v0.22.1 of https://github.com/cowsql/raft in a folder, and run: make LIBRAFT=FOLDER"

root=${1:-}
if [ -n "$root" ]; then
    [ -d "$root" ] || refuse "LIBRAFT=$root is no folder"
    header=$root/include/raft.h
    [ -e "$header" ] || [ -e "$header.in" ] || refuse "LIBRAFT=$root has no include/raft.h"
    library=$(first "$root/.libs/libraft.so" "$root"/lib*/libraft.so "$root"/lib/*/libraft.so)
    [ -n "$library" ] || refuse "LIBRAFT=$root has no libraft.so in .libs or lib: build libraft first"
    echo "LIBRAFT_LIBDIR := ${library%/*}"
else
    header=$(echo '#include <raft.h>' | ${CC:-cc} -E - 2>/dev/null | sed -n 's/^# 1 "\(.*\/raft\.h\)".*/\1/p' | head -n 1)
    [ -n "$header" ] || refuse "the compiler finds no raft.h; $advice"
    root=${header%/include/*}
fi

# Before 0.18.1 the header has no number, or a wrong one.
has() { grep -q "$1" "$header"; }
part() { sed -n "s/^#define RAFT_VERSION_$1  *//p" "$header"; }
pc=$(first "$root/raft.pc" "$root"/lib*/pkgconfig/raft.pc "$root"/lib/*/pkgconfig/raft.pc)
if [ "$(part MAJOR)" = 0 ]; then version=0.$(part MINOR).$(part RELEASE)
elif [ -n "$pc" ]; then version=$(sed -n 's/^Version: *//p' "$pc")
elif has RAFT_VERSION_MAJOR; then version='0.17 or later'
elif has raft_heap_get; then version=0.16
elif has snapshot_async; then version=0.15.0
else version='0.14 or older'
fi
maker=Canonical
! has raft_step || maker=cowsql

! has '^#define RAFT__LEGACY_no' || refuse "$header is of a libraft without raft_io (--disable-v0)"
case "$maker $version" in
    'Canonical 0.15.0' | 'Canonical 0.18.1' | 'cowsql 0.22.'[01]) echo "LIBRAFT_VERSION := ${version%.*}" ;;
    *) refuse "$header is $maker's libraft $version; $advice" ;;
esac
