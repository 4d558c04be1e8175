#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Links rguard-kv into one small file. usage: static.sh COMPILER ARGUMENTS...
set -eu
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT

# OpenSSL's unwind tables would be a tenth of the file, and nothing is ever thrown through it.
for archive in libssl.a libcrypto.a; do
    "$("$1" -print-prog-name=objcopy)" -R .eh_frame "$("$1" -print-file-name=$archive)" "$work/$archive"
done

# libmicrohttpd refers to GnuTLS, which Debian's archives do not suffice to link. For plain HTTP it only starts and
# ends it; any other call aborts.
"$("$1" -print-prog-name=nm)" --quiet -u "$("$1" -print-file-name=libmicrohttpd.a)" | grep -o 'gnutls_.*' | sort -u |
    sed 's/gnutls_global_.*/int &(void) { return 0; }/; t; s/.*/void &(void) { __builtin_abort(); }/' >"$work/no-gnutls.c"

# glibc warns of each function that could load a module. It has those for /etc/hosts and DNS built in.
status=0
"$@" "$work/no-gnutls.c" -L"$work" -static -s -Wl,--gc-sections,--eh-frame-hdr 2>"$work/said" || status=$?
grep -v -e 'in statically linked applications' -e ': in function' "$work/said" >&2 || :
exit $status
