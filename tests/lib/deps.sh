#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Finds out which of the named Debian packages are missing, and installs them only if it is told to.
#
#     deps.sh check JOBS 'NEEDED...' ['WANTED...']     prints the command that would install them
#     deps.sh install JOBS 'NEEDED...' ['WANTED...']   says so and installs them, as root or through sudo; else as check
#     deps.sh find 'PACKAGE...'                        prints lines for make: flags from pkg-config, and what is missing
#     deps.sh cppflags 'PACKAGE...'                    prints only the preprocessor's flags
#
# The first two fail when a needed package stays missing. A package of the table below counts as present if the
# compiler, the shell or pkg-config finds what it brings, however that came there. For any other, dpkg is asked.
# shellcheck disable=SC2086 # lists of packages, to be split into words

# Each row has Debian's package, Fedora's, a header or a command that it brings, and its name for pkg-config.
known="gcc gcc ${CC:-cc}
g++ gcc-c++ ${CXX:-c++}
binutils binutils ${AR:-ar}
libc6-dev glibc-devel gnu/libc-version.h
libraft-dev raft-devel raft.h raft
libuv1-dev libuv-devel uv.h libuv
liburing-dev liburing-devel liburing.h liburing
libssl-dev openssl-devel openssl/ssl.h openssl
libmicrohttpd-dev libmicrohttpd-devel microhttpd.h libmicrohttpd
liblmdb-dev lmdb-devel lmdb.h lmdb
libjson-c-dev json-c-devel json-c/json.h json-c
liblz4-dev lz4-devel lz4frame.h liblz4
libsqlite3-dev sqlite-devel sqlite3.h sqlite3
librocksdb-dev rocksdb-devel rocksdb/c.h
libisal-dev isa-l-devel isa-l/crc.h
systemtap-sdt-dev systemtap-sdt-devel sys/sdt.h
valgrind valgrind-devel valgrind/memcheck.h
libcmocka-dev libcmocka-devel cmocka.h cmocka
openssl openssl openssl
python3 python3 python3
redis-tools /usr/bin/redis-cli redis-cli
iproute2 iproute ip"

say() { echo "raftguard: $*" >&2; }
has_apt() { command -v dpkg-query >/dev/null && command -v apt-get >/dev/null; }

# Sets fedora, file and module from the row of a package. All are empty if it has no row.
row() {
    read -r _ fedora file module <<END
$(echo "$known" | grep "^$1 ")
END
}

# Prints those headers of the table that the compiler finds, each in quotes.
find_headers() {
    echo "$known" | while read -r _ _ h _; do
        case $h in *.h) printf '#if __has_include(<%s>)\n"%s"\n#endif\n' "$h" "$h" ;; esac
    done | ${CC:-cc} ${GIVEN_CPPFLAGS-} ${GIVEN_CFLAGS-} -E -P - 2>/dev/null
}
compiler_finds() { case $headers in *"\"$file\""*) ;; *) false ;; esac; }
pkg_config_finds() { [ -n "$module" ] && ${PKG_CONFIG:-pkg-config} --exists "$module" 2>/dev/null; }

missing() {
    for p; do
        row "$p"
        case $file in
            *.h) compiler_finds || pkg_config_finds ;;
            '') ! has_apt || [ "$(dpkg-query -Wf '${db:Status-Abbrev}' "$p" 2>/dev/null | cut -c 2)" = i ] ;;
            *) command -v "$file" >/dev/null ;;
        esac || printf ' %s' "$p"
    done
}

# Prints what pkg-config answers to OPTION for those packages that only it finds. usage: flags OPTION PACKAGE...
flags() {
    option=$1; shift
    for p; do
        row "$p"
        compiler_finds || ! pkg_config_finds || printf ' %s' "$(${PKG_CONFIG:-pkg-config} "$option" "$module")"
    done
}
cppflags() { for flag in $(flags --cflags $1); do case $flag in -I*) flag=-isystem${flag#-I} ;; esac; printf ' %s' "$flag"; done; }
ldflags() { for flag in $(flags --libs-only-L $1); do printf ' %s -Wl,-rpath,%s' "$flag" "${flag#-L}"; done; }

command_for() {
    if has_apt; then
        echo "as root: apt-get install$(printf ' %s' "$@"), or: make deps FOR='$jobs'"
    else
        echo "on Fedora, as root: dnf install$(for p; do row "$p"; printf ' %s' "$fedora"; done)"
    fi
}

report() {
    unknown=$(has_apt || for p in $1; do row "$p"; [ -n "$file" ] || command -v "$p" >/dev/null || printf ' %s' "$p"; done)
    [ -z "$unknown" ] || say "this may also need what Debian calls$unknown"
    [ -z "$wanted" ] || say "optional packages are missing; $(command_for $wanted)"
    [ -z "$needed" ] || say "missing packages; $(command_for $needed)"
    [ -z "$needed" ]
}

# The last variable keeps Ubuntu from restarting the machine's services afterwards.
apt() {
    $as env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
        apt-get -q -y --no-install-recommends -o DPkg::Lock::Timeout=120 "$@" >/dev/null
}

install() {
    as=''
    [ "$(id -u)" = 0 ] || as=sudo
    if ! has_apt || ! command -v ${as:-apt-get} >/dev/null; then report "$1"; return; fi
    say "about to run: ${as:+$as }apt-get install$needed$wanted"
    say "with INSTALL_DEPS=0, make installs nothing"
    # sudo may ask for a password only if somebody is there to answer.
    [ -z "$as" ] || sudo -n true 2>/dev/null || { [ -t 2 ] && sudo true; } || { report "$1"; return; }
    # The lists of a new machine are empty, those of an old one name files that are gone.
    apt install $needed $wanted 2>/dev/null || { apt update; apt install $needed $wanted 2>/dev/null; } || {
        # apt installs nothing if it cannot install one package, so the wanted ones are tried one at a time.
        [ -z "$needed" ] || apt install $needed || return
        for p in $wanted; do
            apt install $p || say "$p cannot be installed; what needs it is left out"
        done
    }
}

headers=$(find_headers)
case ${1-} in
    check | install)
        jobs=$2 needed=$(missing $3) wanted=$(missing ${4-})
        if [ "$1" = install ] && [ -n "$needed$wanted" ]; then install "$3"; else report "$3"; fi
        ;;
    find) printf 'FOUND_CPPFLAGS :=%s\nFOUND_LDFLAGS :=%s\nNOT_FOUND :=%s\n' "$(cppflags "$2")" "$(ldflags "$2")" "$(missing $2)" ;;
    cppflags) cppflags "$2" ;;
    *) say "usage: deps.sh check|install JOBS NEEDED [WANTED], or deps.sh find|cppflags PACKAGES"; exit 64 ;;
esac
