#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Builds the package of the current directory for `rguard-sanitize --asan`, as target/asan/PLATFORM/debug/PROGRAM.
# usage: sh asan.sh [OPTION OF CARGO BUILD...]
set -eu
out=$(realpath -m "${CARGO_TARGET_DIR:-target}/asan")
mkdir -p "$out"

# A process can have only one runtime of ASan, which must come first. So gcc's, which raftguard needs, replaces that of
# rustc. Debian's rustc names such a file although it has none.
cat >"$out/asan-gcc" <<'END'
#!/bin/sh
for word; do
    shift
    case $word in *_rt.asan.a) ;; *) set -- "$@" "$word" ;; esac
done
exec gcc -Wl,--no-as-needed -lasan "$@"
END
chmod +x "$out/asan-gcc"

# A stable rustc takes -Z only with RUSTC_BOOTSTRAP. With --target, build scripts and macros are not instrumented.
export PATH="$out:$PATH" RUSTC_BOOTSTRAP=1
export RUSTFLAGS="${RUSTFLAGS:-} -Zsanitizer=address -Cforce-frame-pointers=yes -Clinker=asan-gcc"
platform=$("${RUSTC:-rustc}" -vV | sed -n 's/^host: //p')
exec cargo build --features raftguard/asan --target "$platform" --target-dir "$out" "$@"
