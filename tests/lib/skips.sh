#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Judges skipped tests. usage: skips.sh EXPECTED SKIPPED
# SKIPPED has a line "STEP: TEST: WHAT IT SAID" for each. EXPECTED has paragraphs: a comment that gives a reason, and
# below it patterns for such lines, in which * is any text. This prints each skip, and fails if one matches no pattern.
set -u
[[ $# = 2 && -r $1 && -r $2 ]] || { echo "usage: skips.sh EXPECTED SKIPPED" >&2; exit 64; }

patterns=() reason=''
while IFS= read -r line || [ -n "$line" ]; do
    case $line in
        '') reason='' ;;
        '#'*) reason=$line ;;
        *)
            [ -n "$reason" ] || { echo "$1 gives no reason for: $line"; exit 1; }
            line=${line//\\/\\\\}; line=${line//\[/\\[}; line=${line//\(/\\(}; patterns+=("${line//\?/\\?}") ;;
    esac
done <"$1"

unexpected=()
while IFS= read -r skip; do
    for pattern in "${patterns[@]}"; do
        # shellcheck disable=SC2053 # it is a pattern
        if [[ $skip == $pattern ]]; then echo "$skip"; continue 2; fi
    done
    unexpected+=("$skip")
done <"$2"

if [ ${#unexpected[@]} -gt 0 ]; then
    printf '\nMake these tests run, or else copy their lines to %s, below the reason:\n' "$1"
    printf '%s\n' "${unexpected[@]}" ''
fi
echo "$(wc -l <"$2") skipped, ${#unexpected[@]} of them unexpected"
[ ${#unexpected[@]} = 0 ]
