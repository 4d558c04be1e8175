# SPDX-License-Identifier: Apache-2.0
# The Debian packages that each job uses. A job fails without those in NEEDED_job, and does less without those in
# WANTED_job. A target that depends on $(BUILD)/has-job installs both when it is first asked for.
# tests/lib/deps.sh knows how to find the main ones on other distributions.

# The package of an optional header belongs here, so that the first build already sees the header.
NEEDED_build := gcc libc6-dev make libraft-dev libuv1-dev liburing-dev libssl-dev libmicrohttpd-dev liblmdb-dev
# Only the tools link these.
NEEDED_build += libjson-c-dev liblz4-dev
# Only the example on SQLite links this.
NEEDED_build += libsqlite3-dev
WANTED_build := libisal-dev systemtap-sdt-dev valgrind
NEEDED_tests := libcmocka-dev openssl
WANTED_tests := git btrfs-progs clang libclang-rt-dev lld redis-tools curl iproute2 python3 pkg-config
# The guarded heap is tested under a program in C++.
WANTED_tests += g++
# The first release is built with this.
WANTED_tests += libsodium-dev
# The test of the ABI check uses this.
WANTED_tests += abigail-tools
NEEDED_hosts := python3 redis-tools openssl iproute2 nftables vde-switch vde-wirefilter
WANTED_tests += $(NEEDED_hosts)
# The replies of rguard-kv are compared with those of this server.
WANTED_tests += redis-server
NEEDED_clients := python3 python3-redis redis-tools openssl $(if $(shell command -v npm),,nodejs npm)
# The test of deploy/statefulset.yml reads it with this.
WANTED_tests += python3-yaml
# The report of rguard-chaos is tested in a German locale.
WANTED_tests += locales
# raft_uv compresses its snapshots.
WANTED_tests += lz4
# dqlite is the test case of a program that was written for raft_uv. After Debian 12 it has its own Raft, and its fork
# cowsql takes its place. Both need the system's libraft.
DQLITE_NAME  := $(if $(filter 12.%,$(file </etc/debian_version)),dqlite,cowsql)
ifeq ($(LIBRAFT),)
NEEDED_tests += lib$(DQLITE_NAME)-dev
WANTED_tests += go-$(DQLITE_NAME)
endif
# Bugs are planted in engines on std::map and on RocksDB, which only `make detect` and `make rocksdb` install.
NEEDED_tests += g++
NEEDED_engines := python3 librocksdb-dev libclang-rt-dev
WANTED_bench := libfiu-dev fiu-utils libsodium23
NEEDED_cluster := python3 redis-tools redis-server
# Disks and links are delayed with these.
WANTED_cluster := e2fsprogs iproute2
NEEDED_heapbench := python3 g++ libclang-rt-dev
# Only a run of that benchmark needs these, and not its build.
NEEDED_heaploads := rocksdb-tools time
NEEDED_mutants := python3
NEEDED_model := spin
NEEDED_fuzz  := clang libclang-rt-dev
NEEDED_lint  := python3 abigail-tools
NEEDED_install := python3
NEEDED_deb   := build-essential debhelper $(WANTED_build) $(NEEDED_install)
NEEDED_lintian := lintian
NEEDED_installed := g++ cargo pkg-config cmake man-db zsh redis-tools curl
# Versions of clang-format disagree, so this is one that both Debian 12 and 13 have.
WANTED_lint  := git clang-format-19 cppcheck shellcheck flake8 mypy
NEEDED_bare  := debootstrap git
# The kernel itself is taken out of its package, and not installed.
NEEDED_kernels := qemu-system-x86 busybox cpio kmod e2fsprogs xfsprogs btrfs-progs dmsetup
NEEDED_arm64 := gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-system-arm cpio kmod
# Those for arm64 are not installed either, but unpacked into build/arm64/sysroot.
SYSROOT_arm64 := libc6-dev libraft-dev libuv1-dev liburing-dev libssl-dev libisal-dev systemtap-sdt-dev \
    libmicrohttpd-dev liblmdb-dev libcmocka-dev busybox e2fsprogs xfsprogs btrfs-progs dmsetup binutils libjson-c-dev liblz4-dev \
    libsqlite3-dev
# The examples in C++, Go and Rust need these. They are large, so only CI installs them.
NEEDED_languages := g++ clang golang-go rustc cargo
WANTED_languages := clang-tidy rustfmt
PACKAGES     := $(sort $(foreach n,build tests bench fuzz lint bare,$(NEEDED_$n) $(WANTED_$n)))

$(BUILD)/has-%: deploy/packages.mk
	@mkdir -p $(BUILD)
	@CC='$(CC)' sh tests/lib/deps.sh '$(NEEDED_$*)' '$(WANTED_$*)'
	@touch $@

## make deps          install the common Debian packages now (root or sudo), or else print the command
.PHONY: deps
deps:
	@CC='$(CC)' sh tests/lib/deps.sh '$(NEEDED_build)' '$(filter-out $(NEEDED_build),$(PACKAGES))'
