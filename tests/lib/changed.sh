#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints the files that have changed lately, and the files that include or source one of them at any depth.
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
includes=$(git grep --untracked -oP '^ *# *include *\K[<"][^>"]+' -- '*.c' '*.h' '*.cpp' '*.hpp' '*.go') || [ $? = 1 ]
sourced=$(git grep --untracked -IoP '(^|[;&|]) *(\. |source |# shellcheck .*source=).*?\K[\w-]+\.sh\b') || [ $? = 1 ]

# Each line is FILE, or FILE:"HEADER, or FILE:<HEADER.
printf '%s\n' "$files" "$includes" "$(echo "$sourced" | sed 's/:/:</')" | awk -F: '
    function name(path) { sub(/.*\//, "", path); return path }
    function exists(path,    found) { found = (getline line <path) >= 0; close(path); return found }
    # The compiler looks beside the file, and then at the top. Any other header stands for all files of its name.
    function header(file, text,    path, beside) {
        path = substr(text, 2)
        beside = substr(file, 1, length(file) - length(name(file))) path
        if (text ~ /^<|\.\//) return "any " name(path)
        return exists(beside) ? beside : exists(path) ? path : "any " name(path)
    }
    function add(path) { changed[path]; changed["any " name(path)]; print path; grown = 1 }
    NF == 1 { add($1) }
    NF == 2 { source[NR] = $1; included[NR] = header($1, $2) }
    END {
        while (grown) {
            grown = 0
            for (n in source) if (included[n] in changed && !(source[n] in changed)) add(source[n])
        }
    }'
