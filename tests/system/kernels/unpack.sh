#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Debian's packages of another architecture and what they depend on, unpacked into DIR/sysroot. apt reads the sources of
# this machine but keeps its lists in DIR/apt: dpkg learns of no new architecture, and nobody has to be root.
# usage: unpack.sh DIR ARCHITECTURE PACKAGE...
set -eu
dir=$(realpath -m "$1") arch=$2; shift 2
state=$dir/apt sysroot=$dir/sysroot
[ "$(cat "$sysroot/packages" 2>/dev/null)" != "$*" ] || exit 0

echo "$arch: fetching $*"
rm -rf "$state" "$sysroot"
mkdir -p "$state"/{lists,archives}/partial
touch "$state/status"
# The hooks of this machine look after its own lists and cache.
cat >"$state/config" <<END
#clear APT::Architectures;
#clear APT::Update;
APT::Architecture "$arch";
APT::Architectures { "$arch"; };
Acquire::Languages "none";
Dir::State "$state";
Dir::State::status "$state/status";
Dir::Cache "$state";
END
apt-get -c "$state/config" -qq update
apt-get -c "$state/config" -qq install --download-only --no-install-recommends "$@"
for package in "$state"/archives/*.deb; do dpkg-deb -x "$package" "$sysroot"; rm "$package"; done

# A link to /lib/... would lead the linker out of the sysroot.
find "$sysroot" -lname '/*' | while read -r link; do ln -sfnr "$sysroot$(readlink "$link")" "$link"; done
echo "$*" >"$sysroot/packages"
