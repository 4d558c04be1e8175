#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# make bare: does what the README says on a Debian that has nothing yet, so that no package of this machine helps.
# Debian has no GCC 16, so that alone is copied from here, unless it is this machine's own package.
# It makes that Debian in BUILD/bare (debootstrap, minbase), clones the committed tree with its history into it, runs
# the README's first two commands, `make lint` and `make deb` there, and times each. BUILD/bare.log has what they print.
# usage: bare.sh BUILD
# make bare-install: instead installs there in each way, uses that and removes it. usage: bare.sh BUILD DIST PACKAGES
# DEBIAN in the environment names the release: 12, 13, bookworm or trixie. By default it is that of this machine.
# With SUDO=1 the commands are typed by a user who is not root and has sudo. ONLY=readme leaves out lint and deb.
# shellcheck disable=SC2016 # what stands in single quotes is for apt, or for a shell inside
set -u
root=$1/bare log=$1/bare.log tree=/root/raftguard worker='' user=root sudo='' compilers=''
own=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release) release=${DEBIAN:-$own}
case ${release,,} in
    12 | bookworm) release=bookworm ;;
    13 | trixie) release=trixie ;;
    *) echo "raftguard: DEBIAN is 12, 13, bookworm or trixie, not '$release'" >&2; exit 64 ;;
esac
case ${SUDO:-0} in
    0) ;;
    1) tree=/home/reader/raftguard sudo='sudo ' ;;
    *) echo "raftguard: SUDO is 0 or 1, not '$SUDO'" >&2; exit 64 ;;
esac
[ "${ONLY:-readme}" = readme ] || { echo "raftguard: ONLY is readme or empty, not '$ONLY'" >&2; exit 64; }
[ -z "$sudo" ] || [ $# -eq 1 ] || { echo "raftguard: SUDO=1 is only for make bare" >&2; exit 64; }
[ "$(id -u)" = 0 ] || { echo "raftguard: make bare needs root, for debootstrap and chroot" >&2; exit 1; }

# apart COMMAND...: with mounts and processes in namespaces of their own, which end with the first process, and that
# one with this script, whatever ends it. set -m: the command gets the usual signals, an interrupt only this script.
set -m
apart() {
    unshare --mount --pid --fork --kill-child "$@" </dev/null >>"$log" 2>&1 &
    worker=$!
    wait "$worker"; local rc=$?
    worker=''
    return $rc
}
clear_up() {
    [ -z "$worker" ] || { kill -KILL "$worker"; wait "$worker"; } 2>/dev/null
    rm -rf --one-file-system "$root"
}
trap 'clear_up; exit 130' INT TERM HUP

# try WORDS COMMAND...: says how it went and how long it took; the root stays to be looked at when it failed.
try() {
    local words=$1 start=$SECONDS rc; shift
    echo "bare: $words"
    "$@"; rc=$?
    if [ $rc -ne 0 ]; then
        tail -n 40 "$log"
        echo "bare: FAILED after $((SECONDS - start)) s, exit code $rc; all of it is in $log, the machine in $root"
        exit 1
    fi
    echo "bare: ok, $((SECONDS - start)) s"
}

# From where this machine has its packages, and with all it needs to reach them.
make_root() {
    local mirror
    mirror=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' 'Created-By: Packages' | sed -n "s/^$own //p")
    eval "$(apt-config shell http_proxy Acquire::http::Proxy https_proxy Acquire::https::Proxy)"
    export http_proxy https_proxy
    apart debootstrap --variant=minbase "$release" "$root" "${mirror%%$'\n'*}" || return
    # Another release keeps the one source that debootstrap has written.
    if [ "$release" = "$own" ]; then
        rm "$root/etc/apt/sources.list"
        cp -rL /etc/apt/{sources.list,sources.list.d,preferences.d} "$root/etc/apt/" 2>/dev/null
    fi
    cp -rL /etc/apt/{apt.conf,apt.conf.d,keyrings,trusted.gpg.d} "$root/etc/apt/" 2>/dev/null
    cp -nL /usr/share/keyrings/* "$root/usr/share/keyrings/"
    cp -L /etc/resolv.conf /etc/hosts "$root/etc/"
    mkdir -p "$root/etc/ssl/certs"; cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/" 2>/dev/null
    git clone -q --no-hardlinks . "$root$tree" && inside 'apt-get update'
}

# The compiler keeps its paths. The commands that start it may be links or scripts outside its prefix.
add_compiler() {
    local prefix tools
    prefix=$(realpath "$(dirname "$(gcc -print-prog-name=cc1)")/../../../..") || return
    [ "$prefix" != /usr ] || return 0
    mapfile -t tools < <(type -P cc gcc c++ g++)
    compilers=$(dirname "${tools[0]}"):
    cp -a --parents "$prefix" "${tools[@]}" "$root" || return
    printf '%s\n' "$prefix/lib64" "$prefix/lib" >"$root/etc/ld.so.conf.d/00-gcc.conf"
    inside ldconfig
}

# From here on, this user types the commands.
add_user() {
    inside 'apt-get install -y sudo && useradd -s /bin/bash reader && chown -R reader: /home/reader &&
        echo "reader ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/reader' && user=reader
}

# inside COMMAND: as the user types it in the tree there. The root is a mount that is moved over /, or tests could make
# no namespaces in it.
inside() {
    local as=(HOME=/root "PATH=$compilers/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    [ "$user" = root ] || as=(HOME="/home/$user" "PATH=$compilers/usr/local/bin:/usr/bin:/bin"
        setpriv --reuid "$user" --regid "$user" --init-groups)
    echo "$user\$ $1" >>"$log"
    apart sh -c 'mount --bind "$0" "$0" &&
        mount --rbind /dev "$0/dev" && mount --rbind /sys "$0/sys" && mount -t proc proc "$0/proc" &&
        cd "$0" && mount --move . / &&
        chroot . env -i TERM=dumb ${http_proxy:+http_proxy="$http_proxy"} ${https_proxy:+https_proxy="$https_proxy"} "$@"
        exit $?' "$root" "${as[@]}" bash -c "cd $tree && $1"
}

rm -rf --one-file-system "$root"; mkdir -p "$root"; : >"$log"
try "a Debian $release in $root" make_root
try "this machine's GCC" add_compiler
if [ $# -eq 1 ]; then
    [ -z "$sudo" ] || try 'a user who has sudo' add_user
    try "${sudo}apt-get install -y make && make converge" inside "${sudo}apt-get install -y make && make converge"
    try 'make test' inside 'make test'
    tail -n 1 "$log"
    if [ -z "${ONLY-}" ]; then
        try 'make lint' inside 'make deps FOR=lint && make lint'
        try 'make deb' inside 'make deps FOR=deb && make deb'
    fi
else
    check='bash tests/system/install'
    try 'what is to be installed' cp -a "$1"/deb/*.deb "$1/$2.tar.gz" "$root/root/"
    try 'from the packages' inside "$check/from-packages.sh /root $3"
    try 'from the tarball' inside "cd && tar -xf $2.tar.gz && cd $2 && make deps FOR='lib build install' &&
        $check/from-source.sh /usr/local"
    try 'from a git URL' inside "apt-get install -y git && cd && git clone --depth 1 file://$tree clone && cd clone &&
        $check/from-source.sh /usr/local"
fi
clear_up
