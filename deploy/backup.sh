#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Saves a backup of the node in DIR into FOLDER, and deletes all but the last KEEP of those that it has saved there.
# It fails if the new backup's log does not follow on from the last one's, since no restore could then join them.
set -eu
umask 077

usage() {
    echo "usage: $0 DIR FOLDER KEEP, where KEEP is a number from 2 on" >&2
    exit 64
}

[ $# = 3 ] || usage
case $3 in '' | *[!0-9]* | 0* | 1) usage ;; esac
dir=$1 folder=$2 keep=$3

# The PATH of cron lacks /usr/local/bin, so an installed script takes the tool that was installed with it.
here=$(dirname "$(realpath "$0")")
case $here in */share/raftguard) PATH=${here%/share/raftguard}/bin:$PATH ;; esac

# A name begins with a serial number, because the clock may be set back.
names() {
    find "$folder/" -maxdepth 1 -regextype posix-extended -regex '.*/[0-9]{8}-[0-9TZ-]+\.backup' -printf '%f\n' | sort
}

mkdir -p "$folder"
last=$(names | tail -n 1)
new=$(echo "$last" | awk -F - '{ printf "%08d", $1 + 1 }')-$(date -u +%Y-%m-%dT%H%M%SZ).backup
rguard-backup save "$dir" "$folder/$new" --oldest
names | head -n "-$keep" | while read -r old; do rm "$folder/$old"; done
[ -z "$last" ] || rguard-backup check "$folder/$last" "$folder/$new" >/dev/null
