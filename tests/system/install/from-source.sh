#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# make install, use, make uninstall: nothing is left. usage: from-source.sh [PREFIX]      default: a temporary one
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
prefix=${1:-$work}
places=("DESTDIR=" "PREFIX=$prefix" "LIBDIR=$prefix/lib" "UNITDIR=$prefix/lib/systemd/system"
    "ZSHDIR=$prefix/share/zsh/site-functions")
files() { find "$prefix" ! -type d -o -name '*guard*' | sort; }
dead_links() {
    grep -roP --include='*.md' '\]\(\K[\w./-]+(?=[)#])' "$prefix/share/doc/raftguard" |
        while IFS=: read -r page link; do [ -e "${page%/*}/$link" ] || echo "$page: $link"; done
}

before=$(files)
make --no-print-directory install "${places[@]}"
[ "$prefix" != /usr/local ] || ldconfig
prints "" dead_links
test -f "$prefix/share/doc/raftguard/examples/node.c"
bash "$here/use.sh" "$prefix"
bash "$here/parts.sh" "$prefix"
make --no-print-directory uninstall "${places[@]}"
prints "$before" files
echo "ok   uninstall"
