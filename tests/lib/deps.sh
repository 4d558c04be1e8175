#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs those of the named Debian packages that are missing, as root or through sudo; else it prints the command.
# usage: deps.sh 'NEEDED...' ['WANTED...']
# It fails when a needed one stays missing. It names each wanted one that stays missing, and installs the others.
# A system without apt is searched for the packages' files instead. There it installs nothing, and names dnf's packages.
# shellcheck disable=SC2086 # lists of packages, to be split into words

# Each row has Debian's package, Fedora's, a header or a command that it brings, and its name for pkg-config.
known="gcc gcc ${CC:-cc}
g++ gcc-c++ ${CXX:-c++}
libc6-dev glibc-devel gnu/libc-version.h
libraft-dev raft-devel raft.h
libuv1-dev libuv-devel uv.h libuv
liburing-dev liburing-devel liburing.h liburing
libssl-dev openssl-devel openssl/ssl.h openssl
libmicrohttpd-dev libmicrohttpd-devel microhttpd.h libmicrohttpd
liblmdb-dev lmdb-devel lmdb.h lmdb
libjson-c-dev json-c-devel json-c/json.h json-c
liblz4-dev lz4-devel lz4frame.h liblz4
libsqlite3-dev sqlite-devel sqlite3.h sqlite3
libisal-dev isa-l-devel isa-l/crc.h
systemtap-sdt-dev systemtap-sdt-devel sys/sdt.h
valgrind valgrind-devel valgrind/memcheck.h
libcmocka-dev libcmocka-devel cmocka.h cmocka
openssl openssl openssl
python3 python3 python3
redis-tools /usr/bin/redis-cli redis-cli
iproute2 iproute ip"

# Prints Fedora's names of those packages whose header or command is not found.
not_found() {
    for p; do
        echo "$known" | grep "^$p " | while read -r _ name file module; do
            case $file in
                *.h) echo "#include <$file>" | ${CC:-cc} ${GIVEN_CPPFLAGS-} ${GIVEN_CFLAGS-} -E - ;;
                *) command -v "$file" ;;
            esac >/dev/null 2>&1 && continue
            printf ' %s' "$name"
            if pkg-config --exists "$module" 2>/dev/null; then
                echo "raftguard: only pkg-config finds $module; to use that one, give make" \
                    "CPPFLAGS='$(pkg-config --cflags "$module")' LDFLAGS='$(pkg-config --libs-only-L "$module")'" >&2
            fi
        done
    done
}

if ! command -v dpkg-query >/dev/null || ! command -v apt-get >/dev/null; then
    needed=$(not_found $1) wanted=$(not_found ${2-}) unknown=''
    for p in $1; do
        echo "$known" | grep -q "^$p " || command -v "$p" >/dev/null || unknown="$unknown $p"
    done
    [ -z "$unknown" ] || echo "raftguard: this may also need what Debian calls$unknown" >&2
    [ -z "$wanted" ] || echo "raftguard: optional packages are missing; on Fedora: dnf install$wanted" >&2
    [ -z "$needed" ] || echo "raftguard: missing packages; on Fedora, as root: dnf install$needed" >&2
    [ -z "$needed" ]; exit
fi

missing() {
    for p; do
        [ "$(dpkg-query -Wf '${db:Status-Abbrev}' "$p" 2>/dev/null | cut -c 2)" = i ] || printf ' %s' "$p"
    done
}
needed=$(missing $1) wanted=$(missing ${2-})
[ -n "$needed$wanted" ] || exit 0

if [ "$(id -u)" = 0 ]; then as=''
elif sudo -n true 2>/dev/null; then as=sudo
else
    echo "raftguard: missing packages; as root: apt-get install -y$needed$wanted" >&2
    [ -z "$needed" ]; exit
fi
apt() { $as env DEBIAN_FRONTEND=noninteractive apt-get -q -y --no-install-recommends -o DPkg::Lock::Timeout=120 "$@" >/dev/null; }
echo "raftguard: installing$needed$wanted"
# The lists of a new machine are empty, those of an old one name files that are gone.
apt install $needed $wanted 2>/dev/null || { apt update; apt install $needed $wanted 2>/dev/null; } || {
    # apt installs nothing if it cannot install one package, so the wanted ones are tried one at a time.
    [ -z "$needed" ] || apt install $needed || exit
    for p in $wanted; do
        apt install $p || echo "raftguard: $p cannot be installed; what needs it is left out" >&2
    done
}
