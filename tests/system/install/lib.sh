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

# prints PATTERN COMMAND...: whether all that it prints matches; if not, that is shown.
prints() {
    local printed
    printed=$("${@:2}" 2>&1 || :)
    # shellcheck disable=SC2053
    [[ $printed == $1 ]] || { printf '%s\n' "${*:2}: should print '$1', but prints:" "$printed" >&2; return 1; }
}
