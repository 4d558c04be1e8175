# SPDX-License-Identifier: Apache-2.0
# The Debian packages that each job uses. A job fails without those in NEEDED_job, and does less without those in
# WANTED_job. A target that depends on $(BUILD)/has-job installs nothing: it prints the command for what is missing.
# tests/lib/deps.sh knows how to find the main ones on other distributions. No package here may start a daemon.

NEEDED_guard := gcc binutils libc6-dev
NEEDED_wal   := $(NEEDED_guard) liburing-dev
NEEDED_lib   := $(NEEDED_wal) $(if $(LIBRAFT),,libraft-dev) libuv1-dev libssl-dev
WANTED_lib   := libisal-dev systemtap-sdt-dev
# The library of rguard_main() has an HTTP port.
NEEDED_main  := $(NEEDED_lib) libmicrohttpd-dev
# The tools link these, and the example on SQLite the last.
NEEDED_build := $(NEEDED_main) liblmdb-dev libjson-c-dev liblz4-dev libsqlite3-dev
# The job "tests" is what plain `make test` runs, and "check" all other unit and integration tests.
NEEDED_tests := libcmocka-dev openssl g++
WANTED_tests := python3 iproute2
WANTED_check := git btrfs-progs clang-22 libclang-rt-22-dev lld-22 redis-tools curl pkg-config valgrind sqlite3
# The test of the ABI check uses this.
WANTED_check += abigail-tools
NEEDED_hosts := python3 redis-tools openssl iproute2 nftables vde-switch vde-wirefilter
WANTED_check += $(NEEDED_hosts)
# Debian's Node.js is too old for the clients, so their script asks for it.
NEEDED_clients := python3 python3-redis redis-tools openssl
# The test of deploy/statefulset.yml reads it with this.
WANTED_check += python3-yaml
# The report of rguard-chaos is tested in a German locale.
WANTED_check += locales
# The guarded heap and librguard-jemalloc are compared with these.
WANTED_check += libjemalloc-dev libmimalloc-dev
# raft_uv compresses its snapshots.
WANTED_check += lz4
# systemd-analyze lists the system calls that a service may make.
WANTED_check += systemd
# dqlite is the test case of a program that was written for raft_uv. After Debian 12 it has its own Raft, and its fork
# cowsql takes its place. Both need the system's libraft.
DQLITE_NAME  := $(if $(filter 12.%,$(file </etc/debian_version)),dqlite,cowsql)
ifeq ($(LIBRAFT),)
NEEDED_check := lib$(DQLITE_NAME)-dev
WANTED_check += go-$(DQLITE_NAME)
endif
# Plain `make` does not build the example on RocksDB.
NEEDED_rocksdb := python3 g++ librocksdb-dev
WANTED_check += librocksdb-dev
NEEDED_engines := $(NEEDED_rocksdb) libclang-rt-22-dev
NEEDED_diskbench := $(NEEDED_rocksdb) iproute2
WANTED_bench := libfiu-dev fiu-utils libsodium23
NEEDED_cluster := python3 redis-tools
# Disks and links are delayed with these.
WANTED_cluster := e2fsprogs iproute2
NEEDED_heapbench := python3 g++ libclang-rt-22-dev
# Only a run of that benchmark needs these, and not its build.
NEEDED_heaploads := rocksdb-tools time
NEEDED_mutants := python3
NEEDED_model := spin
NEEDED_fuzz  := clang-22 libclang-rt-22-dev
# Without its llvm-symbolizer, a report names no function.
WANTED_fuzz  := llvm-22
NEEDED_lint  := python3 abigail-tools librocksdb-dev
NEEDED_install := python3
NEEDED_deb   := $(NEEDED_build) $(WANTED_lib) valgrind build-essential debhelper $(NEEDED_install)
NEEDED_lintian := lintian
# `pkg-config --static` names libunistring for libmicrohttpd, whose package does not depend on it.
# CMake is needed too, and Debian's is too old.
NEEDED_installed := libunistring-dev g++ cargo golang-go libsqlite3-dev librocksdb-dev pkg-config man-db zsh redis-tools curl
# Versions of clang-format disagree, so this is one that both Debian 12 and 13 have.
WANTED_lint  := git clang-format-19 cppcheck shellcheck flake8 mypy
NEEDED_bare  := debootstrap git
# The kernel itself is taken out of its package, and not installed.
NEEDED_kernels := qemu-system-x86 busybox cpio kmod e2fsprogs xfsprogs btrfs-progs dmsetup
# Debian has no GCC 16 for arm64, so clang compiles. The older gcc brings the linker and libgcc.
NEEDED_arm64 := clang-22 gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-system-arm cpio kmod
# Those for arm64 are not installed either, but unpacked into build/arm64/sysroot.
SYSROOT_arm64 := libc6-dev libraft-dev libuv1-dev liburing-dev libssl-dev libisal-dev systemtap-sdt-dev \
    libmicrohttpd-dev liblmdb-dev libcmocka-dev busybox e2fsprogs xfsprogs btrfs-progs dmsetup binutils libjson-c-dev liblz4-dev \
    libsqlite3-dev
NEEDED_hardened := python3 dpkg-dev pkg-config clang-22 lld-22 golang-go gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
# The examples in C++, Go and Rust need these. They are large, so only CI installs them.
NEEDED_languages := g++ clang-22 golang-go rustc cargo
WANTED_languages := clang-tidy-22 rustfmt rust-clippy bindgen clang

# A group stands for several jobs.
GROUP_common := lib build tests check bench fuzz lint bare
GROUP_ci     := $(GROUP_common) languages kernels clients installed install model mutants cluster heapbench hardened
JOB_NAMES    := $(sort $(patsubst WANTED_%,%,$(patsubst NEEDED_%,%,$(filter NEEDED_% WANTED_%,$(.VARIABLES)))))

# $(call job_of,SOURCE) is the job whose packages it takes to compile that source.
job_of = $(firstword $(if $(filter raftlog/main/port,$(1)),main) \
    $(if $(filter raftlog/test_node/% raftlog/resp/% raftlog/main/%,$(1)),lib) \
    $(if $(findstring /tool/,$(1))$(filter examples/sqlite/%,$(1)),build) \
    $(if $(filter guard/% failpoints/% deploy/link/heap_needed,$(1)),guard) $(if $(filter wal/%,$(1)),wal) lib)

# ---- checking

DEPS     = CC='$(CC)' sh tests/lib/deps.sh
FIND_LIBRAFT = CC="$(CC) $$($(DEPS) cppflags libraft-dev)" sh raftlog/libraft/find.sh '$(LIBRAFT)'
# This command fails if there is a libraft that will not do, and says why.
REFUSE_LIBRAFT = $(if $(LIBRAFT),,! $(DEPS) check lib libraft-dev 2>/dev/null ||) $(FIND_LIBRAFT) >/dev/null

CHECKS   := $(JOB_NAMES:%=$(BUILD)/has-%)
$(CHECKS): $(BUILD)/has-%: deploy/packages.mk
	@$(if $(filter lib build,$*),$(REFUSE_LIBRAFT))
	@$(DEPS) check $* '$(NEEDED_$*)' '$(WANTED_$*)'
	@mkdir -p $(@D); touch $@

# Debian's package redis-server would start a daemon. Its program is only another name for one of redis-tools.
$(BUILD)/has-check $(BUILD)/has-cluster: | $(BUILD)/path/redis-server
$(BUILD)/path/redis-server:
	@mkdir -p $(@D); ln -sf /usr/bin/redis-check-rdb $@
export PATH := $(PATH)$(if $(findstring $(abspath $(BUILD)/path),$(PATH)),,:$(abspath $(BUILD)/path))

# ---- installing

INSTALL_DEPS ?= 1
ifneq ($(filter-out 0 1,$(INSTALL_DEPS)),)
$(error INSTALL_DEPS is 0 or 1, not '$(INSTALL_DEPS)')
endif

# $(call install_packages,JOBS) is the command that installs what these jobs lack. Only a make that starts after it
# sees the new headers.
install_packages = $(if $(filter lib build,$(1)),{ $(REFUSE_LIBRAFT); } &&) \
    $(DEPS) $(if $(filter 0,$(INSTALL_DEPS)),check,install) '$(1)' \
    '$(sort $(foreach j,$(1),$(NEEDED_$j)))' '$(sort $(foreach j,$(1),$(WANTED_$j)))'

## make deps          install the common Debian packages (root or sudo); FOR='lib lint': those of these jobs
.PHONY: deps
deps: ASKED = $(foreach j,$(or $(FOR),common),$(or $(GROUP_$j),$j))
deps:
	$(foreach j,$(filter-out $(JOB_NAMES),$(ASKED)),$(error FOR has '$j', which is none of: common ci $(JOB_NAMES)))
	@$(call install_packages,$(ASKED))
