#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# The parts that stand alone. usage: parts.sh [PREFIX]
# Without PREFIX they are built, installed and used on a machine that lacks libraft, libuv and OpenSSL, and CMake
# fetches the tree. With PREFIX they are used beside the whole library that is installed there.
# shellcheck disable=SC2046 # pkg-config's flags, to be split into words
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
tree=${here%/tests/system/install}
unset MAKEFLAGS LIBRAFT
export RGUARD_FAILPOINTS='demo/save=@at(2)errno(EIO)' RGUARD_FAILPOINTS_SEED=1
saves=$'raftguard: failpoints: 1 armed (environment), seed 1; for tests only\nsuccess\nInput/output error\nsuccess'
balance='slot_guard: the balance is still 7'

# runs FOLDER PART...: the example of each part does its job, and loads none of the three libraries.
runs() {
    local part program
    for part in "${@:2}"; do
        program=$1/${part/fp/failpoints}
        case $part in
            guard) prints "$balance" "$program" ;;
            heap) prints '*raftguard: *write just past the end of a block of 3 bytes*' "$program" Ada ;;
            checks) prints '*raftguard: *load: read just past the end of a block of 2 bytes*' "$program" ;;
            fp) prints "$saves" "$program" ;;
            wal)
                mkdir "$1/log"
                prints one env -u RGUARD_FAILPOINTS -u RGUARD_FAILPOINTS_SEED "$program" "$1/log" one
                prints $'one\ntwo' env -u RGUARD_FAILPOINTS -u RGUARD_FAILPOINTS_SEED "$program" "$1/log" two
                ;;
        esac
        prints '' grep -E 'lib(raft|uv|ssl|crypto)' <(ldd "$program")
    done
}

# project FOLDER OPTION...: builds parts/CMakeLists.txt.
project() {
    { cmake -S "$here/parts" -B "$1" -DEXAMPLES="$tree/examples" -DCMAKE_C_FLAGS=-O0 "${@:2}" &&
        cmake --build "$1" -j 2; } >"$work/cmake.log" 2>&1 || { cat "$work/cmake.log"; false; }
}

# Removes what the compiler, the linker and pkg-config would find, in this mount namespace only. The libuv and OpenSSL
# that programs load stay, because cmake is one of them.
hide_libraries() {
    mkdir "$work/overlay"
    mount -t tmpfs none "$work/overlay"
    mkdir "$work/overlay"/{upper,work}
    mount -t overlay -o "lowerdir=/usr,upperdir=$work/overlay/upper,workdir=$work/overlay/work" none /usr || return
    rm -rf /usr/include/{raft,uv}{,.h} /usr/include/{,*/}openssl /usr/lib/*/libraft.* \
        /usr/lib/*/lib{uv,uv_a,ssl,crypto}.{a,so} /usr/lib/*/pkgconfig/{raft,libuv*,libssl,libcrypto,openssl}.pc
    umount -l "$work/overlay"
}

alone() {
    local make=(make -s -C "$tree" BUILD="$work/build" OPT=-O0 DESTDIR=) part taken
    prints '*missing packages*libraft-dev libuv1-dev libssl-dev*' "${make[@]}" lib
    for part in fp wal guard; do
        local prefix=$work/$part places=(PREFIX="$work/$part" LIBDIR="$work/$part/lib")
        "${make[@]}" "install-$part" "${places[@]}" >/dev/null
        look_in "$prefix"
        taken=${part/guard/guard;heap}
        mkdir "$work/pc-$part"
        for name in ${taken/;/ }; do
            cc "$tree/examples/${name/fp/failpoints}.c" $(pkg-config --cflags --libs "raftguard-$name") \
                -o "$work/pc-$part/${name/fp/failpoints}"
            project "$work/cmake-$name" -DPARTS="$name"
            runs "$work/pc-$part" "$name"
            runs "$work/cmake-$name" "$name"
        done
        if [[ $part == guard ]]; then
            cc -c -flto "$here/parts/checked.c" $(pkg-config --cflags raftguard-checks) -o "$work/checked.o"
            cc -flto "$work/checked.o" $(pkg-config --libs raftguard-checks) -o "$work/pc-guard/checks"
            runs "$work/pc-guard" checks
            for compiler in $(type -P gcc clang-22); do
                "$compiler" -Werror "$here/parts/checked.c" $(pkg-config --cflags --libs raftguard-checks) \
                    -o "$work/pc-guard/checks"
                runs "$work/pc-guard" checks
            done
            runs "$work/cmake-heap" checks
        fi
        prints '*only parts of raftguard are installed*' project "$work/whole-$part"
        prints '*there is no raftguard::static*' project "$work/static-$part" -DPARTS=static
        "${make[@]}" uninstall "${places[@]}"
        prints '' find "$prefix" ! -type d
        echo "ok   $part alone"
    done
    project "$1" -DTREE="$tree" -DPARTS='guard;heap;wal;fp'
    runs "$1" guard heap checks wal fp
    echo 'ok   parts by FetchContent'
}

# runs_beside PROGRAM...: each uses all parts and a replica, without a warning. Beside the shared library it has no guard
# or log of its own.
runs_beside() {
    for program; do
        mkdir "$program.data" "$program.log"
        prints "$saves"$'\n'"$balance"$'\nhello\nexit 0' \
            sh -c '"$@"; echo "exit $?"' sh timeout 60 "$program" "$program.data" "$host:7101" "$program.log"
        case ${program##*/} in raftguard-first | raftguard-last)
            prints '' grep -E ' T rguard_(wal_|arena_|guard_)' <(nm "$program") ;;
        esac
    done
}

beside() {
    local parts=(raftguard-{guard,wal,fp}) whole
    look_in "$1"
    cd "$work"
    cc -c -I"$tree/examples" $(pkg-config --cflags raftguard) "$here/parts/beside.c"
    for whole in raftguard raftguard-static raftguard-failpoints; do
        cc beside.o $(pkg-config --libs "$whole" "${parts[@]}") -o "$whole-first"
        cc beside.o $(pkg-config --libs "${parts[@]}" "$whole") -o "$whole-last"
        runs_beside "./$whole"-{first,last}
    done
    mkdir lto
    cc -c -flto -I"$tree/examples" $(pkg-config --cflags raftguard) "$here/parts/beside.c" -o lto/beside.o
    cc -flto -Wl,--as-needed lto/beside.o $(pkg-config --libs raftguard "${parts[@]}") -o lto/raftguard-first
    cc -flto -Wl,--as-needed lto/beside.o $(pkg-config --libs "${parts[@]}" raftguard) -o lto/raftguard-last
    project cmake-lto -DWHOLE=raftguard -DCMAKE_INTERPROCEDURAL_OPTIMIZATION=ON -DCMAKE_EXE_LINKER_FLAGS=-Wl,--as-needed
    runs_beside {lto,cmake-lto}/raftguard-{first,last}
    # Only an order that is written by hand can put a part first.
    cc beside.o $(pkg-config --libs "${parts[@]}") $(pkg-config --libs raftguard-static) -o by-hand
    runs_beside ./by-hand
    for part in guard wal; do
        cc beside.o $(pkg-config --libs "raftguard-$part") $(pkg-config --libs raftguard raftguard-fp) -o wrong
        prints "raftguard: *link it with -lraftguard before -lrguard-$part" ./wrong
    done
    project cmake -DWHOLE='raftguard;static;failpoints'
    runs_beside cmake/{raftguard,static,failpoints}-{first,last}
    echo 'ok   parts beside the whole library'
}

case ${1-} in
    --hidden) hide_libraries; alone "$2" ;;
    '')
        apart=(unshare --mount)
        "${apart[@]}" true 2>/dev/null || apart+=(--map-root-user)
        if why=$("${apart[@]}" mount -t overlay -o lowerdir=/usr:/etc none /mnt 2>&1); then
            "${apart[@]}" bash "$0" --hidden "$work/fetched"
        else
            echo "     skipped: the parts without libraft: it takes an overlay in a mount namespace: $why"
        fi
        project "$work/fetched" -DTREE="$tree" -DWHOLE=raftguard
        runs_beside "$work/fetched"/raftguard-{first,last}
        echo 'ok   the whole library by FetchContent'
        ;;
    *) beside "$1" ;;
esac
