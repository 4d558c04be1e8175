#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs the pages that need an installation as their reader does, who has no checkout: an empty folder is mounted over it.
# usage: pages.sh PREFIX [PAGE...]      such as: pages.sh /usr/local chaos
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
prefix=$(realpath "$1"); shift
[ $# -gt 0 ] || set -- first-program try-a-fault rocksdb failpoints chaos matrix measuring-recovery sanitizers
tree=${here%/tests/system/install}
look_in "$prefix"
unset "${!RGUARD_@}"
cp "$tree"/tests/integration/manual.py "$work"
cd "$work"

apart=(unshare --mount)
"${apart[@]}" true 2>/dev/null || apart+=(--map-root-user)
# shellcheck disable=SC2016 # for the inner shell
apart+=(sh -c 'mount -t tmpfs -o ro none "$0" && test ! -e "$0/Makefile" && exec "$@"' "$tree")
if ! why=$("${apart[@]}" true 2>&1); then
    echo "     skipped: hiding the checkout: it takes a mount namespace: $why"
    apart=()
fi

# The pages mostly wait, so they run side by side.
declare -A runs
for page; do
    "${apart[@]}" python3 -B manual.py page "$prefix/share/doc/raftguard/docs/"*"/$page.md" >"$page.log" 2>&1 &
    runs[$page]=$!
done
failed=0
for page; do
    if wait "${runs[$page]}"; then echo "ok   page $page"; else cat "$page.log"; failed=1; fi
done
test $failed = 0
