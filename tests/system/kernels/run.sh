#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# make kernels, make arm64: our programs on Debian's own kernel, on the file systems and block devices that people have,
# on an emulated processor. Nothing is installed but tools: the kernel comes out of its package, and the machine has no
# disk and no network, only a root in memory with busybox, the tests and the libraries they need.
# usage: run.sh amd64|arm64 BUILD [UNIT-TEST...]
set -eu
arch=$1 build=$(realpath "$2") here=$(dirname "$0"); shift 2
work=$build/kernels
root=$work/root
PATH=$PATH:/usr/sbin:/sbin
mkdir -p "$work"

case $arch in
    amd64) # This machine's own programs. -cpu max: whatever can be emulated, protection keys among it.
        triplet=x86_64-linux-gnu sysroot='' apt=() loader=/lib64/ld-linux-x86-64.so.2 aes=aesni-intel
        qemu=(qemu-system-x86_64 -cpu max) console=ttyS0 seconds=600 ;;
    arm64) # Those that unpack.sh has fetched. The processor is that of Graviton2 and Ampere Altra.
        triplet=aarch64-linux-gnu sysroot=$build/sysroot apt=(-c "$build/apt/config") loader=/lib/ld-linux-aarch64.so.1 aes=aes-ce-blk
        qemu=(qemu-system-aarch64 -machine virt -cpu neoverse-n1) console=ttyAMA0 seconds=3600 ;;
    *) echo "usage: run.sh amd64|arm64 BUILD [UNIT-TEST...]" >&2; exit 64 ;;
esac

# The newest kernel that Debian 12 has, unpacked once.
package=$(apt-cache "${apt[@]}" depends "linux-image-$arch" | sed -n 's/.*Depends: //p')
version=${package#linux-image-}
if [ ! -e "$work/$package/lib/modules/$version/modules.dep" ]; then
    echo "$arch: fetching $package"
    (cd "$work" && rm -f ./*.deb && apt-get "${apt[@]}" -qq download "$package" &&
        dpkg-deb -x ./*.deb "$package" && rm ./*.deb)
    depmod -b "$work/$package" "$version"
fi

# put FILE PLACE: into the root, with the libraries that it loads; ldd cannot tell those of another architecture.
put() {
    local library
    install -D "$1" "$root$2"
    for library in $(readelf -d "$1" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p'); do borrow "/lib/$triplet/$library"; done
}
# borrow PATH...: Debian's files, which its packages have either there or below /usr.
borrow() {
    local path
    for path; do
        if [ -e "$root$path" ]; then continue
        elif [ -e "$sysroot$path" ]; then put "$sysroot$path" "$path"
        else put "$sysroot/usr$path" "$path"; fi
    done
}

rm -rf "$root"
mkdir -p "$root"/{proc,sys,dev,tmp,test/bin}
# glibc loads libgcc_s by itself when a thread exits.
borrow "$loader" "/lib/$triplet/libgcc_s.so.1" /bin/{busybox,readelf} /sbin/{mkfs.ext4,mkfs.xfs,mkfs.btrfs,dmsetup}
for module in ext4 xfs btrfs overlay brd zram dm-crypt dm-thin-pool xts "$aes"; do
    modprobe -d "$work/$package" -S "$version" --show-depends "$module" | sed -n 's/^insmod //p'
done | awk '!seen[$0]++' >"$work/modules"
while read -r module _; do
    cp "$module" "$root/test/"; echo "${module##*/}" >>"$root/test/modules"
done <"$work/modules"
for program in "$build"/bin/{rguard-{kv,wal,doctor},without-uring} "${@/#/$build/testing/tests/unit/}"; do
    put "$program" "/test/bin/${program##*/}"
done
put "$build/librguard-foreign.so" /test/librguard-foreign.so
"$triplet-strip" "$root"/test/bin/*
install -m 755 "$here/guest.sh" "$root/init"
(cd "$root" && find . | cpio -o -H newc -R 0:0 --quiet) >"$work/root.cpio"

# boot CLOCK QEMU-OPTION...: it ends by itself; a kernel that hangs is stopped. nokaslr: else arm64 changes page tables
# at every system call, which is slow to emulate.
boot() {
    local time=$1; shift
    timeout --foreground "$seconds" "${qemu[@]}" "$@" -nographic -no-reboot -nic none \
        -kernel "$work/$package/boot/vmlinuz-$version" -initrd "$work/root.cpio" \
        -append "console=$console quiet panic=-1 mitigations=off nokaslr init_on_alloc=0 CLOCK=$time" </dev/null 2>&1 |
        sed -u 's/\r//g' | tee "$work/$time.log"
    grep -q '^[1-9][0-9]* passed, 0 failed' "$work/$time.log"
}
status=0
# A guest takes the time in which the emulator translates, or is not run, for processor time of its own. The test that
# judges milliseconds of that gets a machine whose clock counts instructions, 4 ns each.
[ ! -e "$root/test/bin/test_trap_repair" ] || boot counted -accel tcg -icount shift=2,sleep=off -m 1G || status=1
boot real -accel tcg,thread=multi -smp 2 -m 4G || status=1
exit $status
