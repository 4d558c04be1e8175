#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# For the scripts of this folder: the first command that fails ends them, and is named.
set -eEu
# shellcheck disable=SC2034 # for those scripts
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill 2>/dev/null || :; wait; rm -rf "$work"' EXIT
trap 'echo "FAILED: ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR

# An address of loopback that is this run's own, with all of its ports.
# shellcheck disable=SC2034
host=127.$((RANDOM % 100 + 100)).$((RANDOM % 256)).$((RANDOM % 254 + 1))

# look_in PREFIX: has the shell, the compiler and the loader find what is installed there.
look_in() {
    if [[ $1 != /usr && $1 != /usr/local ]]; then
        export PATH=$1/bin:$PATH PKG_CONFIG_PATH=$1/lib/pkgconfig LD_LIBRARY_PATH=$1/lib CMAKE_PREFIX_PATH=$1
    fi
}

# prints PATTERN COMMAND...: whether all that it prints matches; if not, that is shown.
prints() {
    local printed
    printed=$("${@:2}" 2>&1 || :)
    # shellcheck disable=SC2053
    [[ $printed == $1 ]] || { printf '%s\n' "${*:2}: should print '$1', but prints:" "$printed" >&2; return 1; }
}
