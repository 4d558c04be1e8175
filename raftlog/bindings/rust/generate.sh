#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Prints src/sys.rs, which `make reference` writes and tests/integration/test_languages.py compares.
# usage: generate.sh [FLAG OF CLANG...]
set -eu
here=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/raftguard"
for layer in guard failpoints wal raftlog; do cp "$here/../../../$layer"/*.h "$work/raftguard"; done
printf '#include <errno.h>\n#include <raftguard/main.h>\n' >"$work/all.h"

types='engine|engine_flag|error|flag|fp_(action|hit|site)|load|log_level|mark|peer|policy|program|role'
types="$types|replica_(info|options)|(call|done|metrics|propose|query|result)_cb"
opaque='arena|host|replica|service|stream'
functions='client_fits|command_time_ms|flag_value|fp_(eval|register)|log_stderr|main_run|propose|strerror'
functions="$functions|replica_(found|info)"
functions="$functions|(query|submit_versioned)(_async)?|service_(call_async|open|stop|close)|stream_(read|write)"

# Each release of these tools has its own way to write the same, so the system's come before those in a user's home.
PATH=/usr/bin:$PATH
for tool in bindgen clang rustfmt; do
    command -v $tool >/dev/null || { echo "raftguard: src/sys.rs needs $tool: make deps FOR=languages" >&2; exit 1; }
done
# bindgen would take the newest libclang, and Debian's loses the fields of some structs with that.
LIBCLANG_PATH=$(realpath "$(clang -print-resource-dir)/../..")
export LIBCLANG_PATH
# The types of libraft and libuv are left out, since they differ between machines.
bindgen "$work/all.h" -o "$work/sys.rs" --no-layout-tests --no-doc-comments --no-rustfmt-bindings --size_t-is-usize \
    --no-prepend-enum-name --no-derive-debug --no-recursive-allowlist --ctypes-prefix c \
    --allowlist-type "rguard_($types|$opaque)" --allowlist-function "rguard_($functions)" \
    --allowlist-var 'RGUARD_(DEFAULTS_0_9|FP_CAN_(ERRNO|RETURN))' --allowlist-var 'E(DEADLK|INVAL|IO|NOMEM|NOTEMPTY)' \
    --raw-line 'use std::os::raw as c;' --raw-line 'type raft = c::c_void;' --raw-line 'type uv_loop_s = c::c_void;' \
    -- -I "$work" "$@"
printf '// SPDX-License-Identifier: Apache-2.0\n\n// generate.sh writes this file from the headers. Do not edit it.\n\n'
sed 's/:: *std *:: *option *:: *//g' "$work/sys.rs" | rustfmt --config-path "$here"
