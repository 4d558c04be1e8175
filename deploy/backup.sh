#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Adds what is new in the node's directory DIR to the archive FOLDER. The writes of the last KEEP runs that have added
# any can then be undone (docs/operate/backup.md).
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

mkdir -p "$folder"
exec rguard-backup archive --keep "$keep" -- "$dir" "$folder"
