#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints the files that have changed lately, and the sources that include one of them at any depth.
# usage: changed.sh [--base]        --base prints only the commit with which the files are compared
# That is the last commit that is five hours older than the newest, so no other branch is needed, and the time of the run
# does not matter. Files that are deleted, or not committed, count too. Without so much history there is no base, and
# all files have changed.
set -eu
HOURS=5

newest=$(git log -1 --format=%ct 2>/dev/null) || newest=
base=${newest:+$(git rev-list -1 --first-parent --before="@$((newest - HOURS * 3600))" HEAD)}
# Commits that are not pushed yet count at any age.
if [ -n "$base" ] && pushed=$(git merge-base "$base" '@{upstream}' 2>/dev/null); then base=$pushed; fi

[ "${1:-}" != --base ] || exec echo "$base"
[ -n "$base" ] || exec git ls-files -co --exclude-standard

files=$(git diff --name-only --no-renames "$base" -- && git ls-files -o --exclude-standard)
includes=$(git grep --untracked -oP '^ *# *include *[<"]\K[^>"]+' -- '*.c' '*.h' '*.cpp' '*.hpp' '*.go') || [ $? = 1 ]

# Each line is FILE or FILE:HEADER. Headers are matched by their names alone, because the public ones are included from
# another folder than their own.
printf '%s\n' "$files" "$includes" | awk -F: '
    function name(path) { sub(/.*\//, "", path); return path }
    function add(path) { printed[path]; names[name(path)]; print path; grown = 1 }
    NF == 1 { add($1) }
    NF == 2 { source[NR] = $1; header[NR] = name($2) }
    END {
        while (grown) {
            grown = 0
            for (line in source) if (header[line] in names && !(source[line] in printed)) add(source[line])
        }
    }'
