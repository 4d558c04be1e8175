#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Install the packages, use, purge: nothing is left. Only for the machine that make bare-install makes.
# usage: from-packages.sh FOLDER TOOL_PACKAGE...
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
debs=$1; shift
apt() { DEBIAN_FRONTEND=noninteractive apt-get -qy --no-install-recommends "$@"; }
files() { find /etc /opt /run /srv /usr /var -path /var/cache -prune -o -print | sort; }
purge() { apt purge '?installed?name(raftguard)'; }

# Each first alone, so that nothing else brings what it has forgotten to depend on.
apt install "$debs"/libraftguard-{heap,parts-dev}_*.deb gcc libc6-dev pkgconf
prints '' find /usr/lib -name 'libraft.*' -o -name 'libuv.*'
for example in guard heap wal failpoints; do
    # shellcheck disable=SC2046 # pkg-config's flags, to be split into words
    cc "$here/../../../examples/$example.c" $(pkg-config --cflags --libs "raftguard-${example/failpoints/fp}") -o "$work/$example"
done
purge
apt install "$debs"/raftguard-tools_*.deb
bash "$here/use.sh" /usr main_job chaos
for tool in /usr/bin/rguard-*; do "$tool" --help >/dev/null; done

apt install "$debs"/*.deb make "$@"
bash "$here/use.sh" /usr
bash "$here/parts.sh" /usr
for file in /usr/bin/rguard-kv /usr/lib/*-linux-gnu/libraftguard.so.0; do
    prints '*.c:[0-9]*' addr2line -e "$file" "$(nm -D "$file" | awk '/ rguard_alloc(@|$)/ { print $1 }')"
done
purge
prints '' grep -E 'raftguard|rguard' <(files) /etc/passwd /etc/ld.so.cache

# Once more, now that all that they depend on is there, for files of any name.
files >"$work/before"
apt install "$debs"/*.deb
purge
files | diff "$work/before" -
echo "ok   purge"
