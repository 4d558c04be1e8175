#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Installs those of the named Debian packages that are missing, as root or through sudo; else it prints the command.
# usage: deps.sh 'NEEDED...' ['WANTED...']
# It fails when a needed one stays missing. It names each wanted one that stays missing, and installs the others.
# shellcheck disable=SC2086 # lists of packages, to be split into words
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
