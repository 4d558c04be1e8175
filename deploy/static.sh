#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Links rguard-kv into one small file. usage: static.sh COMPILER ARGUMENTS...
set -eu
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT

# Unwind tables would be an eighth of the file. Only the C library needs its own; our backtraces follow frame pointers.
echo 'SECTIONS { /DISCARD/ : { EXCLUDE_FILE(*libc.a: *libgcc*.a: *crt*.o) *(.eh_frame) } } INSERT AFTER .bss' >"$work/small.ld"

# libmicrohttpd refers to GnuTLS, which Debian's archives do not suffice to link. For plain HTTP it only starts and
# ends it; any other call aborts.
"$("$1" -print-prog-name=nm)" --quiet -u "$("$1" -print-file-name=libmicrohttpd.a)" | grep -o 'gnutls_.*' | sort -u |
    sed 's/gnutls_global_.*/int &(void) { return 0; }/; t; s/.*/void &(void) { __builtin_abort(); }/' >"$work/unused.c"

# libraft compresses snapshots at LZ4's default level, so any call of the slow compressor aborts too.
"$("$1" -print-prog-name=nm)" --quiet -u "$("$1" -print-file-name=liblz4.a)" | grep -o 'LZ4_.*\(HC\|favorDecompression\|CompressionLevel\).*' |
    sort -u | sed 's/.*/void &(void) { __builtin_abort(); }/' >>"$work/unused.c"

# OpenSSL loads the error texts of all its parts. These are of parts that a node never calls.
printf 'int ossl_err_load_%s_strings(void) { return 1; }\n' \
    ASYNC CMP CMS COMP CRMF CT DSO ENGINE ESS HTTP OCSP OSSL_STORE PKCS7 PKCS12 TS UI >"$work/openssl.c"

# A static program cannot load OpenSSL's engines from other files.
echo 'void engine_load_dynamic_int(void) {}' >>"$work/openssl.c"

# glibc warns of each function that could load a module. It has those for /etc/hosts and DNS built in.
status=0
"$1" "$work/unused.c" "$work/openssl.c" "${@:2}" \
    -static -s -Wl,--gc-sections,--sort-section=alignment -T "$work/small.ld" >"$work/said" 2>&1 || status=$?
grep -v -e 'in statically linked applications' -e 'linker garbage collection into account' -e ': in function' "$work/said" >&2 || :
exit $status
