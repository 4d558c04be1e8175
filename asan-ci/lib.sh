# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=sh disable=SC2089,SC2090 # the quotes are for the sanitizer
# Shared by the scripts in this folder: sanitizer options from options/*.txt, one per line; builds; the sum.
options_of() { grep -v '^#' "asan-ci/options/$1.txt" | paste -sd: -; }
# Strict checks also report a correct strndup() of unterminated bytes, so only our own code is held to them.
asan_options() { echo "$(options_of asan):strict_string_checks=1"; }
LSAN_OPTIONS="suppressions='$PWD/asan-ci/supp/lsan.supp':print_suppressions=0"
UBSAN_OPTIONS=$(options_of ubsan)
export LSAN_OPTIONS UBSAN_OPTIONS

begin() { # BUILD
    build=$1; passed=0; failed=0
    out=$(mktemp -d); trap 'rm -rf "$out"' EXIT; trap 'exit 130' INT TERM
    make_it headers "$build/has-cluster"
}

make_it() { ${MAKE:-make} --no-print-directory -j"${JOBS:-$(nproc)}" BUILD="$build" "$@" || exit 1; }

# Runs a command that ends with "N passed, N failed". Any other end, or nothing done, is a failure.
counted() {
    "$@" 2>&1 | tee "$out/printed"
    counts=$(sed -n '$s/^\([0-9]*\) passed, \([0-9]*\) failed.*/\1 \2/p' "$out/printed")
    case $counts in '' | '0 0') counts='0 1' ;; esac
    passed=$((passed + ${counts% *})); failed=$((failed + ${counts#* }))
}

end() {
    echo "$passed passed, $failed failed"
    [ "$failed" -eq 0 ]
}
