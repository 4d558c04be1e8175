#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Unpacks libraft 0.22 from Debian 12's backports into DIR, and installs nothing. DIR/usr can then be given as LIBRAFT.
# apt asks the mirror that this machine uses and checks Debian's signature, but keeps its lists in DIR/apt.
# usage: backport.sh DIR
# shellcheck disable=SC2016 # what stands in single quotes is for apt
set -eu
[ $# = 1 ] || { echo "usage: backport.sh DIR" >&2; exit 64; }
dir=$(realpath -m "$1")
state=$dir/apt
[ ! -e "$dir/usr/include/raft.h" ] || exit 0

mirror=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' 'Created-By: Packages' 2>/dev/null |
    sed -n 's/^bookworm //p' | head -n 1)
[ -n "$mirror" ] || { echo "raftguard: the backport of libraft needs Debian 12, after apt-get update" >&2; exit 1; }

rm -rf "$state"
mkdir -p "$state"/{lists,archives}/partial
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bookworm-backports main" >"$state/sources.list"
# The hooks of this machine look after its own lists and cache.
cat >"$state/config" <<END
#clear APT::Update;
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
Acquire::Retries "3";
Dir::Etc::sourcelist "$state/sources.list";
Dir::Etc::sourceparts "-";
Dir::State::lists "$state/lists";
Dir::Cache "$state";
END
cd "$state"
apt-get -c config -qq --error-on=any update
apt-get -c config -qq download libraft0/bookworm-backports libraft-dev/bookworm-backports
for package in *.deb; do dpkg-deb -x "$package" unpacked; done
mv -T unpacked/usr "$dir/usr"
rm -rf "$state"
