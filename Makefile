# SPDX-License-Identifier: Apache-2.0
# raftguard. `make help` lists the targets. Everything is built into build/; nothing is written elsewhere
# but by `make install` (into DESTDIR/PREFIX) and `make deps` (Debian packages).

CC       ?= gcc
VARIANT  ?=
BUILD    ?= build
B        := $(BUILD)$(if $(VARIANT),/$(VARIANT))
PREFIX   ?= /usr/local
LIBDIR   ?= $(PREFIX)/lib
VERSION  := $(shell sed -n 's/.*VERSION_STRING "\(.*\)"/\1/p' guard/version.h)
JOBS     ?= $(shell nproc 2>/dev/null || echo 2)

# Debian packages: what something cannot do without, and what it can do more with. The build installs its
# own, everything else installs its own when it is first asked for (has-*, below). Whatever has a header
# that the library includes when it is there belongs to the build.
NEEDED_build := gcc libc6-dev make libraft-dev libuv1-dev liburing-dev libssl-dev libmicrohttpd-dev liblmdb-dev
# For rguard-wal and rguard-fp; the library links neither.
NEEDED_build += libjson-c-dev liblz4-dev
WANTED_build := libisal-dev systemtap-sdt-dev valgrind
NEEDED_tests := libcmocka-dev openssl
WANTED_tests := git btrfs-progs clang-14 libclang-rt-14-dev lld-14 redis-tools curl iproute2 python3 pkg-config
# For building the first release.
WANTED_tests += libsodium-dev
# For the test of the ABI's lint.
WANTED_tests += abigail-tools
NEEDED_hosts := python3 redis-tools openssl iproute2 nftables vde-switch vde-wirefilter
WANTED_tests += $(NEEDED_hosts)
# What the replies of rguard-kv are compared with.
WANTED_tests += redis-server
NEEDED_clients := python3 python3-redis redis-tools openssl $(if $(shell command -v npm),,nodejs npm)
# For snapshots of raft_uv.
WANTED_tests += lz4
# A program that was written for raft_uv.
NEEDED_tests += libdqlite-dev
WANTED_tests += go-dqlite
NEEDED_chaos := redis-tools
WANTED_bench := libfiu-dev fiu-utils libsodium23
NEEDED_cluster := python3 redis-tools
NEEDED_mutants := python3
NEEDED_model := spin
NEEDED_fuzz  := clang-14 libclang-rt-14-dev
NEEDED_lint  := python3 abigail-tools
NEEDED_install := python3
NEEDED_deb   := build-essential debhelper $(WANTED_build) $(NEEDED_install)
NEEDED_lintian := lintian
NEEDED_installed := g++ pkg-config cmake man-db zsh redis-tools curl
WANTED_lint  := git clang-format-14 cppcheck shellcheck flake8 mypy
NEEDED_bare  := debootstrap git
# The kernel itself is taken out of its package, and not installed.
NEEDED_kernels := qemu-system-x86 busybox cpio kmod e2fsprogs xfsprogs btrfs-progs dmsetup
NEEDED_arm64 := gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-system-arm cpio kmod
# Those for arm64 are not installed either, but unpacked into build/arm64/sysroot.
SYSROOT_arm64 := libc6-dev libraft-dev libuv1-dev liburing-dev libssl-dev libisal-dev systemtap-sdt-dev \
    libmicrohttpd-dev liblmdb-dev libcmocka-dev busybox e2fsprogs xfsprogs btrfs-progs dmsetup binutils libjson-c-dev liblz4-dev
# For the examples in C++, Go and Rust. Nothing installs them by itself but CI: they are large.
NEEDED_languages := g++ clang-14 golang-go rustc bindgen
WANTED_languages := clang-tidy-14 rustfmt
PACKAGES     := $(sort $(foreach n,build tests chaos bench fuzz lint bare,$(NEEDED_$n) $(WANTED_$n)))

.DEFAULT_GOAL := all

# One short line for each file; V=1 shows the commands instead.
ifeq ($(V),)
.SILENT:
say = echo '  $(1)  $(2)' &&
endif

# The first make on a machine writes config.mk after it has seen that every package is there; make then
# reads it and starts over, so nothing below runs before its dependencies exist.
ifneq ($(filter-out clean help deps dist uninstall,$(or $(MAKECMDGOALS),all)),)
include $(BUILD)/config.mk
endif

# have HEADER,NAME: NAME where it is installed
have     = $(if $(wildcard $(SYSROOT)/usr/include/$(1) $(SYSROOT)/usr/include/*-linux-gnu/$(1)),$(2))
# Objects depend on which optional headers there are: when one comes or goes this is another file, and
# config.mk and all objects are made anew.
HEADERS_SEEN := $(BUILD)/headers$(call have,isa-l/crc.h,-isal)$(call have,sys/sdt.h,-sdt)$(call have,valgrind/memcheck.h,-valgrind)
# The same for libraft. LIBRAFT is a built tree or an install prefix, in the place of the system's.
ifneq ($(LIBRAFT),)
override LIBRAFT := $(abspath $(or $(wildcard $(LIBRAFT)),$(LIBRAFT)))
export LIBRAFT
NEEDED_build := $(filter-out libraft-dev,$(NEEDED_build))
endif
RAFT_H   := $(addsuffix /include/raft.h,$(or $(LIBRAFT),$(SYSROOT)/usr/local $(SYSROOT)/usr))
HEADERS_SEEN := $(HEADERS_SEEN)-raft$(firstword $(shell echo $(LIBRAFT) | cat - $(wildcard $(RAFT_H)) | cksum))
$(HEADERS_SEEN):
	@mkdir -p $(BUILD); rm -f $(BUILD)/headers*; touch $@

$(BUILD)/config.mk: Makefile $(HEADERS_SEEN)
	@sh tests/lib/deps.sh '$(NEEDED_build)' '$(WANTED_build)'
	@CC='$(CC)' sh raftlog/libraft/find.sh '$(LIBRAFT)' > $@.tmp
	@if [ -e $(SYSROOT)/usr/include/isa-l/crc.h ]; then echo 'HAVE_ISAL := 1'; fi >> $@.tmp; mv $@.tmp $@

$(BUILD)/has-%: Makefile
	@mkdir -p $(BUILD)
	@sh tests/lib/deps.sh '$(NEEDED_$*)' '$(WANTED_$*)'
	@touch $@

# The user's flags, from the command line or the environment, are set aside here and added after ours.
$(foreach f,CPPFLAGS CFLAGS LDFLAGS LDLIBS,$(eval export GIVEN_$f := $$(or $$($f),$$(value GIVEN_$f))) $(eval override undefine $f))

WARN     := -Wall -Wextra -Wpedantic -Wshadow -Wconversion -Wstrict-prototypes -Werror
# Sanitizers need only line numbers, and compile three times as long at -O2 -g.
OPT      ?= $(if $(filter asan tsan,$(VARIANT)),-O1 -g1,-O2 -g)
CFLAGS   += -std=c11 -D_GNU_SOURCE $(OPT) $(WARN) -fPIC -fvisibility=hidden -fno-omit-frame-pointer -pthread
CPPFLAGS += -iquote . -I$(BUILD)/include $(if $(HAVE_ISAL),-DRGUARD_HAVE_ISAL)
LDLIBS   := -lraft -luv -luring -lssl -lcrypto $(if $(HAVE_ISAL),-lisal) -pthread
LDFLAGS  += -rdynamic

ifneq ($(LIBRAFT),)
RAFT_CFLAGS := -isystem $(LIBRAFT)/include
RAFT_LIBS := -L$(LIBRAFT_LIBDIR) -Wl,-rpath,$(LIBRAFT_LIBDIR) -lraft
CPPFLAGS += $(RAFT_CFLAGS)
LDLIBS   := $(patsubst -lraft,$(RAFT_LIBS),$(LDLIBS))
# For the programs that tests compile themselves.
RAFT_ENV := C_INCLUDE_PATH=$(LIBRAFT)/include CPLUS_INCLUDE_PATH=$(LIBRAFT)/include \
    LIBRARY_PATH=$(LIBRAFT_LIBDIR) LD_LIBRARY_PATH=$(LIBRAFT_LIBDIR)
endif

ifeq ($(VARIANT),testing)
CPPFLAGS += -DRGUARD_TESTING
endif
ifeq ($(VARIANT),asan)
CPPFLAGS += -DRGUARD_TESTING
SANITIZE := -fsanitize=address,undefined -fno-sanitize-recover=undefined -fsanitize-recover=address
CFLAGS   += $(SANITIZE)
LDFLAGS  += $(SANITIZE)
endif
ifeq ($(VARIANT),tsan)
CPPFLAGS += -DRGUARD_TESTING
# The rings are seqlocks: their fences are for the processor, not for TSan.
SANITIZE := -fsanitize=thread $(if $(findstring clang,$(CC)),,-Wno-tsan)
CFLAGS   += $(SANITIZE)
LDFLAGS  += $(SANITIZE)
endif
ifeq ($(VARIANT),fuzz)
CPPFLAGS += -DRGUARD_TESTING
SANITIZE := -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=undefined
CFLAGS   += $(SANITIZE)
LDFLAGS  += $(SANITIZE)
endif
ifneq ($(filter-out 0 1,$(FAILPOINTS)),)
$(error FAILPOINTS is 0 or 1, not '$(FAILPOINTS)')
endif
ifeq ($(or $(FAILPOINTS),$(if $(filter release,$(VARIANT)),0)),0)
CPPFLAGS += -DRGUARD_NO_FAILPOINTS
endif
$(foreach f,CPPFLAGS CFLAGS LDFLAGS LDLIBS,$(eval $f += $$(GIVEN_$f)))

# note FILE,TEXT: the command that writes it. unless_noted FILE,TEXT: a prerequisite that is new unless FILE has TEXT.
note     = printf '%s\n' '$(subst ','\'',$(strip $(2)))' > $(1)
unless_noted = $(if $(subst [$(strip $(file <$(1)))],,[$(strip $(2))]),FORCE)
.PHONY: FORCE
.SECONDEXPANSION:

FLOORS   := guard failpoints wal raftlog
# in_floors PATTERN: what matches on any floor, and in its rooms
in_floors = $(wildcard $(addsuffix /$(1),$(FLOORS)) $(addsuffix /*/$(1),$(FLOORS)))
HEADERS  := $(wildcard $(addsuffix /*.h,$(FLOORS)))
# In the stage for our own folders, but not installed: seams and test switches.
PRIVATE  := disk.h shared.h testing.h channel.h
STAGED   := $(addprefix $(BUILD)/include/raftguard/,$(notdir $(HEADERS)))

TOOL_SRC := $(call in_floors,rguard-*.c)
# A preload library of its own: it stands in for malloc, locks and I/O.
FOREIGN  := $(call in_floors,foreign.c)
# Another: it stands in for raft_uv_init().
PRELOAD  := raftlog/uv_storage/preload.c
WAL_TOOL := $(wildcard raftlog/tool/wal/*.c)
FP_TOOL  := $(wildcard failpoints/tool/*.c)
LIB_SRC  := $(filter-out $(TOOL_SRC) $(WAL_TOOL) $(FP_TOOL) $(FOREIGN) $(PRELOAD),$(call in_floors,*.c))
LIB_SRC  += $(wildcard raftlog/libraft/$(LIBRAFT_VERSION)/*.c)
LIB_OBJ  := $(LIB_SRC:%.c=$(B)/obj/%.o)
KV_SRC   := $(wildcard examples/kv/*.c examples/kv/*/*.c)
# kv_objects PATTERNS: those of the sources in examples/kv that match
kv_objects = $(patsubst %.c,$(B)/obj/%.o,$(wildcard $(1:%=examples/kv/%.c)))
CONV_SRC := $(wildcard raftlog/tool/converge/*.c)
BENCH_SRC := $(wildcard tests/bench/*.c)
COMPARE_SRC := $(wildcard tests/compare/*.c)
RSIM_SRC := $(wildcard tests/sim/sim_*.c)
SIM_SRC  := $(filter-out $(RSIM_SRC),$(wildcard tests/sim/*.c))
FUZZ_SRC := $(wildcard tests/fuzz/fuzz_*.c)
TESTLIB_SRC := $(wildcard tests/lib/*.c)
UNIT_SRC := $(wildcard tests/unit/test_*.c)
INTEG_SRC := $(wildcard tests/integration/test_*.c)

TOOLS    := $(patsubst %.c,$(B)/bin/%,$(notdir $(wildcard $(TOOL_SRC)))) $(B)/bin/rguard-wal \
            $(if $(KV_SRC),$(B)/bin/rguard-kv) $(if $(CONV_SRC),$(B)/bin/rguard-converge) \
            $(if $(COMPARE_SRC),$(B)/bin/rguard-wal-compare) \
            $(if $(BENCH_SRC),$(B)/bin/rguard-bench) $(B)/bin/example-node $(if $(wildcard examples/dropin.c),$(B)/bin/dropin) \
            $(B)/bin/shards
TESTS    := $(UNIT_SRC:tests/%.c=$(B)/tests/%) $(INTEG_SRC:tests/%.c=$(B)/tests/%)

.PHONY: all built help deps headers lib tools tests test chaos hosts sim converge converge-all campaign bench bench-cluster groups compare lint format install uninstall clean asan-ci tsan-ci sanitize unit-tests bare kernels arm64 guest soak fuzz
.DELETE_ON_ERROR:
# Objects that only a pattern names are kept. For all targets it would make stamps that are missing (headers*)
# count as made.
.SECONDARY: $(patsubst %.c,$(B)/obj/%.o,$(wildcard tests/fuzz/*.c))

all: lib tools

# On all processors, unless the user has said on how many.
PARALLEL = $(MAKE) --no-print-directory $(if $(findstring jobserver,$(MAKEFLAGS)),,-j$(JOBS))
built:
	+@$(PARALLEL) all

help:
	@echo "make            library and tools into build/ (V=1 shows the commands; CFLAGS= adds flags; FAILPOINTS=0)"
	@echo "                LIBRAFT=FOLDER, with any target: a libraft that you have built (docs/internals/libraft.md)"
	@echo "make test       every fast test; ends with 'N passed, N failed' (T=pattern picks some)"
	@echo "make mutants    names the test switches that no test notices; resumes (SWITCHES='d1 tie' T=pattern)"
	@echo "make converge   the main job: inject faults into a real cluster, time it, write build/converge/"
	@echo "make converge-all  every fault, both roles and engines, beside libraft and etcd (RUNS=10 FAULTS=all)"
	@echo "make campaign   1000 runs of the main faults, for p99; goes on where it stopped (RUNS= FAULTS=)"
	@echo "make chaos      faults by name under a real cluster with load, one script each (SEED=N CHAOS='ctrl disk-full')"
	@echo "make hosts      clusters in network namespaces: partitions, loss, delay, changes of members (20 minutes)"
	@echo "make clients    rguard-kv with redis-py and the newest node-redis and ioredis, which it installs"
	@echo "make bench      each figure beside its anchor as a ratio; writes build/bench/bench.json (2 minutes)"
	@echo "make bench-cluster  writes a second on three nodes, beside libraft and etcd (17 minutes, 11 GiB)"
	@echo "                    with SIZE=1G: stalls, catching up, restart and memory at that size of state"
	@echo "make groups     1,000 groups in each of three processes: costs, handover, kills (RUN='--seconds 1800')"
	@echo "make compare    libraft's own disk and ours through seven disk faults: who loses what, who is told"
	@echo "make dqlite     Debian's dqlite on our storage and on raft_uv: a flipped bit, conversion, KILLS=100"
	@echo "make sim        simulated clusters under every fault, from a seed (SEEDS=1000 SEED=1)"
	@echo "make model      the rule for who may vote, checked by spin (T=pattern picks some cases)"
	@echo "make soak       the log against its model, then an hour of the simulator (SOAK_SECONDS=3600 or"
	@echo "                SEEDS=N, SEED=1; SOAK='--seed N ...': only the log, so)"
	@echo "make soak DURATION=30m  instead: random faults in real clusters (SEED=N)"
	@echo "make fuzz       libFuzzer on the parsers and the log (SECONDS=60 FUZZ=wal_dir)"
	@echo "make asan-ci    the unit tests and planted faults under AddressSanitizer and UBSan"
	@echo "make tsan-ci    the unit tests under ThreadSanitizer (T=pattern picks some; T=threads)"
	@echo "make sanitize   clusters of rguard-kv under ASan, UBSan, TSan and Valgrind (ALL=1: more)"
	@echo "make kernels    Debian's own kernel in an emulated machine: eight kinds of disk, protection keys (2 minutes)"
	@echo "make arm64      the same cross-compiled for arm64, with all unit tests of guard, failpoints and wal"
	@echo "make bare       the first two commands of the README on a bare Debian 12 in build/bare (root; 15 minutes)"
	@echo "make lint       format, arrows between rooms, the ABI, function length, cppcheck, shellcheck, flake8, mypy"
	@echo "make format     clang-format the sources in place"
	@echo "make install    DESTDIR= PREFIX=/usr/local; without failpoints unless FAILPOINTS=1"
	@echo "make uninstall  removes what install put there (same DESTDIR, PREFIX)"
	@echo "make deb        Debian packages into build/deb/"
	@echo "make dist       the sources of the last commit as build/raftguard-$(VERSION).tar.gz"
	@echo "make static     build/static/rguard-kv, which needs no other file"
	@echo "make install-check  installs into a temporary folder, uses that and removes it; tries the static rguard-kv"
	@echo "make bare-install   the same on a bare Debian 12, from the packages, a git URL and the tarball (root)"
	@echo "make deps       installs every missing Debian package now (root or sudo), else prints the command"
	@echo "make clean      removes build/"

deps:
	@sh tests/lib/deps.sh '$(NEEDED_build)' '$(filter-out $(NEEDED_build),$(PACKAGES))'

headers: $(STAGED)

define stage_rule
$(BUILD)/include/raftguard/$(notdir $(1)): $(1)
	@mkdir -p $$(@D)
	@cp $$< $$@
endef
$(foreach h,$(HEADERS),$(eval $(call stage_rule,$(h))))

lib: $(B)/libraftguard.a $(B)/libraftguard.so.0 $(B)/raftguard.pc $(B)/librguard-foreign.so

# An object is made anew when its own command changes.
COMPILE  = $(CC) $(CPPFLAGS) $(CFLAGS)
$(B)/obj/%.o: %.c $(HEADERS_SEEN) $$(call unless_noted,$$@.flags,$$(COMPILE)) | $(STAGED)
	@mkdir -p $(@D); rm -f $@.flags
	$(call say,cc,$<) $(COMPILE) -MMD -MP -c $< -o $@
	@$(call note,$@.flags,$(COMPILE))

# This floor has no sites, and so no use for the constructor by which failpoint.h registers them.
$(B)/obj/failpoints/%.o: CPPFLAGS += -DRGUARD_FP_ITSELF_

# A test build knows the name of every switch in the sources, and refuses any other.
ifneq ($(filter -DRGUARD_TESTING,$(CPPFLAGS)),)
SWITCH_NAMES := $(shell sh tests/lib/switches.sh | sed 's/.*/"&",/' | tr -d '\n')
$(B)/obj/guard/support/testing.o: CPPFLAGS += -DRGUARD_SWITCH_NAMES='$(SWITCH_NAMES)'
endif

# The watcher's process has no C library, and no runtime of any other kind.
$(B)/obj/raftlog/watchdog/process.o: override CFLAGS := $(filter-out --coverage -pg -fprofile-% -ftrivial-auto-var-init=%,$(CFLAGS)) \
    -ffreestanding -fno-sanitize=all -fno-stack-protector -fno-lto

# The simulator drives the log from behind its seam.
$(B)/obj/tests/sim/%.o: CPPFLAGS += -Iwal
$(B)/obj/tests/fuzz/%.o: CPPFLAGS += $(addprefix -I,$(FLOORS)) -Itests/sim
# Only the file's own room is on the include path for internal headers; unit tests see every room.
$(B)/obj/tests/unit/%.o: CPPFLAGS += $(addprefix -I,$(FLOORS)) -Itests/lib
$(B)/obj/tests/integration/%.o: CPPFLAGS += -Itests/lib
# It damages our own log where the format says things are.
$(B)/obj/tests/compare/%.o: CPPFLAGS += -Iwal

# Programs depend on the linker's flags through the archive.
$(B)/link.flags: TEXT := $(AR) $(LDFLAGS) $(LDLIBS) $(LIB_SRC)
$(B)/raftguard.map: TEXT := RAFTGUARD_0.1 { global: rguard_[!_]*; local: *; };
$(B)/link.flags $(B)/raftguard.map: $$(call unless_noted,$$@,$$(TEXT))
	@mkdir -p $(@D); $(call note,$@,$(TEXT))

$(B)/libraftguard.a: $(LIB_OBJ) $(B)/link.flags
	@rm -f $@
	$(AR) qcs $@ $(LIB_OBJ)

$(B)/libraftguard.so.0: $(LIB_OBJ) $(B)/raftguard.map $(B)/link.flags
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-soname,libraftguard.so.0 \
	    $(if $(SANITIZE),,-Wl,-z,defs) -Wl,--version-script=$(B)/raftguard.map $(LIB_OBJ) $(LDLIBS) -o $@
	@ln -sf libraftguard.so.0 $(B)/libraftguard.so

$(B)/librguard-%.so: private LDFLAGS += -Wl,-soname,$(@F)
$(B)/librguard-foreign.so: $(FOREIGN:%.c=$(B)/obj/%.o) $(B)/link.flags
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared $< -ldl -o $@

lib: $(B)/librguard-storage.so
$(B)/librguard-storage.so: $(PRELOAD:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared $(if $(SANITIZE),,-Wl,-z,defs) \
	    -Wl,--exclude-libs,ALL,--as-needed $^ $(LDLIBS) -o $@

tools: $(TOOLS)

link = $(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $(1) $(B)/libraftguard.a $(LDLIBS) $(2) -o $@

$(B)/bin/rguard-doctor: $(B)/obj/raftlog/tool/rguard-doctor.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$<)
$(B)/bin/rguard-fp: $(FP_TOOL:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(FP_TOOL:%.c=$(B)/obj/%.o),-ljson-c)
$(B)/bin/rguard-wal: $(WAL_TOOL:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(WAL_TOOL:%.c=$(B)/obj/%.o),-ljson-c -llz4)
$(B)/bin/uv-counter: $(B)/obj/tests/migrate/counter.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$<)
$(B)/bin/rguard-recover $(B)/bin/rguard-backup: $(B)/bin/%: $(B)/obj/raftlog/tool/%.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$<)
$(B)/bin/rguard-kv: $(KV_SRC:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(KV_SRC:%.c=$(B)/obj/%.o),-lmicrohttpd -llmdb)
$(B)/bin/rguard-converge: $(CONV_SRC:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(CONV_SRC:%.c=$(B)/obj/%.o),-lm)
$(B)/bin/rguard-wal-compare: $(COMPARE_SRC:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(COMPARE_SRC:%.c=$(B)/obj/%.o))
$(B)/bin/example-node: $(B)/obj/examples/node.o $(B)/obj/examples/kv/support/resp.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(filter %.o,$^))
$(B)/bin/dropin $(B)/bin/shards: $(B)/bin/%: $(B)/obj/examples/%.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$<)

TESTLIB_OBJ := $(TESTLIB_SRC:%.c=$(B)/obj/%.o)
$(TESTLIB_OBJ) $(TESTS:$(B)/%=$(B)/obj/%.o): | $(BUILD)/has-tests
# The kv engine is tested as a unit; its main() stays out.
KV_UNIT_OBJ := $(patsubst %.c,$(B)/obj/%.o,$(filter-out examples/kv/main.c,$(KV_SRC)))
$(B)/tests/%: $(B)/obj/tests/%.o $(TESTLIB_OBJ) $(KV_UNIT_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$< $(TESTLIB_OBJ) $(KV_UNIT_OBJ),-lcmocka -lmicrohttpd -llmdb -lm)
# Lanes are tested on the simulated disk.
$(B)/tests/unit/test_lanes: $(patsubst %,$(B)/obj/tests/%.o,unit/test_lanes sim/disk_sim sim/disk_sim_mount) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(filter %.o,$^),-lcmocka)
# The harness is tested as a unit, too.
CONV_UNIT_OBJ := $(patsubst %.c,$(B)/obj/%.o,$(filter-out raftlog/tool/converge/main.c,$(CONV_SRC)))
$(B)/obj/tests/unit/test_converge_%.o: CPPFLAGS += -Iraftlog/tool/converge
$(B)/tests/unit/test_converge_%: $(B)/obj/tests/unit/test_converge_%.o $(CONV_UNIT_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$< $(CONV_UNIT_OBJ),-lcmocka -lm)

# The benchmark borrows the harness's machine line, statistics and JSON.
BENCH_OBJ := $(BENCH_SRC:%.c=$(B)/obj/%.o) \
    $(patsubst %,$(B)/obj/raftlog/tool/converge/%.o,machine reply stats text)
$(B)/obj/tests/bench/%.o: CPPFLAGS += -Iguard -Iwal $(if $(HAVE_FIU),-DRGUARD_HAVE_FIU)
# libfiu is there from the first make bench on.
HAVE_FIU := $(call have,fiu-control.h,1)
$(B)/bin/rguard-bench: $(BENCH_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(BENCH_OBJ),$(if $(HAVE_FIU),-lfiu) -lm)

# A target is linked with libFuzzer, or with a driver that replays a corpus.
FUZZ_OBJ := $(patsubst %,$(B)/obj/tests/sim/%.o,disk_sim disk_sim_mount dump) \
    $(call kv_objects,arena/* data/* support/* tool/link) \
    $(B)/obj/raftlog/tool/wal/input.o $(B)/obj/raftlog/tool/wal/raft_uv_format.o
$(B)/fuzz/%: $(B)/obj/tests/fuzz/%.o $(FUZZ_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,-fsanitize=fuzzer $< $(FUZZ_OBJ),-ljson-c)
$(B)/replay/%: $(B)/obj/tests/fuzz/%.o $(B)/obj/tests/fuzz/driver.o $(FUZZ_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$< $(B)/obj/tests/fuzz/driver.o $(FUZZ_OBJ),-ljson-c)
REPLAYS  := $(FUZZ_SRC:tests/fuzz/%.c=$(B)/replay/%)

$(B)/bin/rguard-wal-oracle: $(SIM_SRC:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(SIM_SRC:%.c=$(B)/obj/%.o))

# Real replicas on a simulated world; it names the commit whose traces it makes.
COMMIT   := $(or $(shell git describe --always --dirty --abbrev=12 2>/dev/null),unknown)
RSIM_OBJ := $(RSIM_SRC:%.c=$(B)/obj/%.o) $(patsubst %,$(B)/obj/tests/sim/%.o,disk_sim disk_sim_mount) \
    $(call kv_objects,arena/* data/* support/resp)
$(RSIM_SRC:%.c=$(B)/obj/%.o): CPPFLAGS += -Iraftlog
$(B)/obj/tests/sim/sim_main.o: CPPFLAGS += -DRGUARD_SIM_COMMIT='"$(COMMIT)"'
$(B)/bin/rguard-sim: $(RSIM_OBJ) $(B)/libraftguard.a
	@mkdir -p $(@D)
	$(call link,$(RSIM_OBJ))

# T picks the test programs whose names it is part of, as run-tests.sh does; those of tests/integration
# run tools, of which only the ones that some test alone needs are left out.
PICKED   := $(if $(T),$(foreach t,$(TESTS),$(if $(findstring $(T),$(t)),$(t))),$(TESTS))
needed_by = $(if $(strip $(foreach t,$(1),$(filter %/$(t),$(PICKED)))),$(2))
tests: $(PICKED) $(if $(filter $(B)/tests/integration/%,$(PICKED)),tools) $(B)/librguard-foreign.so \
    $(call needed_by,test_wal_oracle,$(B)/bin/rguard-wal-oracle) \
    $(call needed_by,test_foreign_files,$(B)/bin/uv-counter $(B)/bin/rguard-sim) \
    $(call needed_by,test_release,$(B)/bin/uv-counter) \
    $(call needed_by,test_guard_tools,$(B)/tests/unit/test_guard_matrix) \
    $(call needed_by,test_sim test_sim_schedules test_manual,$(B)/bin/rguard-sim) \
    $(call needed_by,test_fuzz_corpus,$(REPLAYS))

# Programs built against an earlier release, and data that it wrote, must go on working. Each has its ABI on file.
RELEASES := $(patsubst tests/fixtures/%.abi,release-%,$(wildcard tests/fixtures/*.abi))
.PHONY: releases $(RELEASES)
releases: $(RELEASES)
$(RELEASES): MAKEOVERRIDES :=
$(RELEASES): release-%: $(BUILD)/has-tests
	+@sh tests/lib/release.sh $(BUILD) $*

unit-tests: $(filter $(B)/tests/unit/%,$(PICKED)) $(B)/librguard-foreign.so

# Tests run on the testing variant, where detectors have off-switches. The ordinary tools are built as
# well: the integration tests use both.
test: built
	+@$(if $(call needed_by,test_release test_upgrade test_identity,yes),$(PARALLEL) releases)
	+@$(PARALLEL) VARIANT=testing T='$(T)' tests
	@$(RAFT_ENV) bash tests/lib/run-tests.sh $(BUILD) testing '$(T)'

# Every test switch in turn is held off until some test fails. SWITCHES picks switches, T picks programs.
.PHONY: mutants
mutants: built $(BUILD)/has-mutants
	+@$(if $(call needed_by,test_release test_upgrade test_identity,yes),$(PARALLEL) releases)
	+@$(PARALLEL) VARIANT=testing T='$(T)' tests
	@$(RAFT_ENV) python3 -B tests/lib/mutants.py $(BUILD) --jobs $(JOBS) --pattern '$(T)' $(SWITCHES)

# Which run is under way goes to standard error: 2>&1 lets a pipe see it as well.
converge: built
	$(B)/bin/rguard-converge --fault oob_write,double_free,kill --role leader --engine both --runs 12 --strikes 3 \
	    --election 150 --heartbeat 15 --baseline libraft --out $(BUILD)/converge 2>&1

# MANUAL=docs/reference/performance.md: the target's table replaces what stands between its two marks there.
# CONVERGE='...' adds options.
into_manual = $(if $(MANUAL),sed -i -e '/^<!-- $@ -->/r $(BUILD)/$@/table.md' \
    -e '/^<!-- $@ -->/$(comma)/^<!-- end -->/{/^<!--/!d}' $(MANUAL))
comma := ,

converge-all: built
	$(B)/bin/rguard-converge --fault $(or $(FAULTS),all) --role both --engine both --baseline all \
	    --runs $(or $(RUNS),10) --strikes 5 --out $(BUILD)/$@ $(CONVERGE) 2>&1
	$(into_manual)

CAMPAIGN := oob_write,kill,kill_resident,kill_default,hang
campaign: built
	$(B)/bin/rguard-converge --fault $(or $(FAULTS),$(CAMPAIGN)) --runs $(or $(RUNS),1000) --strikes 25 \
	    --resume --out $(BUILD)/$@ $(CONVERGE) 2>&1
	$(into_manual)

# Scripts against three real nodes; build/chaos/junit.xml. SEED=N repeats a run, CHAOS='NAME ...' picks.
chaos: built $(BUILD)/has-chaos
	@bash failpoints/chaos/run.sh --bin $(B)/bin --out $(BUILD)/chaos $(if $(filter command% environment%,$(origin SEED)),--seed $(SEED)) $(CHAOS)

hosts: built $(BUILD)/has-hosts
	+@$(PARALLEL) VARIANT=testing tools
	RGUARD_BIN=$(B)/bin RGUARD_TESTING_BIN=$(BUILD)/testing/bin python3 -B tests/hosts all

.PHONY: clients
clients: $(BUILD)/has-clients
	+@$(PARALLEL) $(B)/bin/rguard-kv
	@RGUARD_TESTING_BIN=$(B)/bin sh tests/clients/run.sh $(BUILD)/clients

bench: $(BUILD)/has-bench
	+@$(PARALLEL) $(B)/bin/rguard-bench $(B)/bin/rguard-kv
	$(B)/bin/rguard-bench --dir $(BUILD)/bench

# BENCH='--only guarded bare --rounds 1' for less; BENCH=--help.
bench-cluster: built $(BUILD)/has-cluster
	python3 -B tests/bench/cluster --kv $(B)/bin/rguard-kv --out $(BUILD)/bench-cluster $(if $(SIZE),--size $(SIZE)) $(BENCH)

# RUN='--groups 100 --seconds 1800' for another run; RUN=--help.
groups: built $(BUILD)/has-cluster
	python3 -B tests/groups/run.py --shards $(B)/bin/shards --dir $(BUILD) $(RUN)

# Debian's dqlite as it is, and with its one call of raft_uv_init() changed. It needs Debian's libraft.
DQLITE   := bin/dqlite-node bin/dqlite-changed bin/rguard-wal librguard-storage.so
$(B)/obj/tests/dqlite/node.o: | $(BUILD)/has-tests
$(B)/bin/dqlite-node: $(B)/obj/tests/dqlite/node.o
	@mkdir -p $(@D)
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $< -ldqlite -o $@
$(B)/bin/dqlite-changed: $(B)/obj/tests/dqlite/node.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	objcopy --redefine-sym raft_uv_init=rguard_storage_init $$($(CC) -print-file-name=libdqlite.a) $(B)/dqlite.a
	$(call link,$< $(B)/dqlite.a,-lsqlite3)
$(B)/tests/integration/test_dqlite: | $(if $(LIBRAFT)$(filter-out 0.15,$(LIBRAFT_VERSION)),,$(addprefix $(B)/,$(DQLITE)))
.PHONY: dqlite
dqlite:
	+@$(PARALLEL) VARIANT=testing $(addprefix $(BUILD)/testing/,$(DQLITE))
	RGUARD_TESTING_BIN=$(BUILD)/testing/bin python3 -Bu tests/dqlite long $(or $(KILLS),100)

compare: built
	$(B)/bin/rguard-wal-compare

asan-ci:
	@sh asan-ci/run.sh $(BUILD)
tsan-ci:
	@sh asan-ci/tsan.sh $(BUILD) '$(T)'
sanitize:
	@sh asan-ci/clusters.sh $(BUILD) $(if $(ALL),all)

# What the log has promised is there or reported, whatever the disk does: a million single faults,
# 100,000 double faults, 10,000 traces with a power failure at every operation; 3 minutes on two
# processors. Then the simulator for SOAK_SECONDS, or over SEEDS seeds. SOAK='--seed N --single N ...'
# asks only the log, and something else.
# With DURATION it is another soak: real clusters under random faults.
SOAK_SECONDS ?= 3600
ifneq ($(DURATION),)
soak: built
	$(B)/bin/rguard-converge --soak $(DURATION) --role both --engine both --out $(BUILD)/soak \
	    $(if $(filter file,$(origin SEED)),,--seed $(SEED)) $(CONVERGE) 2>&1
else
soak:
	+@$(PARALLEL) VARIANT=testing \
	    $(addprefix $(BUILD)/testing/bin/,rguard-wal-oracle rguard-sim)
	$(BUILD)/testing/bin/rguard-wal-oracle $(SOAK)
ifeq ($(SOAK),)
	$(BUILD)/testing/bin/rguard-sim --seed $(SEED) \
	    $(if $(filter file,$(origin SEEDS)),--seconds $(SOAK_SECONDS),--seeds $(SEEDS))
endif
endif

.PHONY: model
model: $(BUILD)/has-model
	@sh tests/model/check.sh '$(T)'

# SEEDS runs of a simulated cluster under faults, from seed SEED on.
SEEDS    ?= 1000
SEED     ?= 1
sim:
	+@$(PARALLEL) VARIANT=testing $(BUILD)/testing/bin/rguard-sim
	$(BUILD)/testing/bin/rguard-sim --seed $(SEED) --seeds $(SEEDS)

# libFuzzer on every target, SECONDS each, from the corpus of the tree; FUZZ=name picks one. What it
# finds new stays in build/fuzz/corpus, what crashes in build/fuzz/crash-*.
SECONDS  ?= 60
FUZZ     ?= $(FUZZ_SRC:tests/fuzz/fuzz_%.c=%)
fuzz: $(BUILD)/has-fuzz
	+@$(PARALLEL) CC=clang-14 VARIANT=fuzz $(FUZZ:%=$(BUILD)/fuzz/fuzz/fuzz_%)
	@for f in $(FUZZ); do \
	    mkdir -p $(BUILD)/fuzz/corpus/$$f; echo "fuzz: $$f"; \
	    $(BUILD)/fuzz/fuzz/fuzz_$$f -max_total_time=$(SECONDS) -timeout=10 -rss_limit_mb=2048 -malloc_limit_mb=64 \
	        -max_len=65536 -print_final_stats=1 -verbosity=0 -artifact_prefix=$(BUILD)/fuzz/crash-$$f- \
	        $(BUILD)/fuzz/corpus/$$f tests/fuzz/corpus/$$f || exit 1; \
	done

# Emulated machines; they need no KVM and no root. On amd64 the unit tests that depend on kernel or
# processor, on arm64 all of guard, failpoints and wal. T=pattern picks some.
GUEST_amd64 := wal_platform arena slots seal seal_keys trap trap_repair
GUEST_arm64 := arena conduct crc32c error guard_% image image_% seal% slots% trace trap% violation window% \
    failpoint_% wal%
guest_tests = $(filter $(addprefix test_,$(GUEST_$(1))),$(notdir $(filter $(B)/tests/unit/%,$(PICKED))))
$(B)/bin/without-uring: $(B)/obj/tests/kernels/without-uring.o
	@mkdir -p $(@D)
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $< -o $@
guest: lib $(addprefix $(B)/bin/,rguard-kv rguard-wal rguard-doctor without-uring)
	+@$(PARALLEL) VARIANT=testing headers $(addprefix $(BUILD)/testing/tests/unit/,$(call guest_tests,$(GUEST)))

kernels: $(BUILD)/has-kernels
	+@$(PARALLEL) GUEST=amd64 guest
	@bash tests/kernels/run.sh amd64 $(BUILD) $(call guest_tests,amd64)

ARM64_ROOT := $(abspath $(BUILD))/arm64/sysroot
arm64: $(BUILD)/has-arm64
	@bash tests/kernels/unpack.sh $(BUILD)/arm64 arm64 $(SYSROOT_arm64)
	+@$(PARALLEL) GUEST=arm64 BUILD=$(BUILD)/arm64 SYSROOT=$(ARM64_ROOT) AR=aarch64-linux-gnu-ar \
	    CC='aarch64-linux-gnu-gcc --sysroot=$(ARM64_ROOT)' guest
	@bash tests/kernels/run.sh arm64 $(BUILD)/arm64 $(call guest_tests,arm64)

# The README's commands on a Debian that has nothing yet.
bare: $(BUILD)/has-bare
	@bash tests/lib/bare.sh $(BUILD)

lint: built $(BUILD)/has-lint
	@sh tests/lib/lint.sh $(B)/obj

SOURCES = $(shell git ls-files -co --exclude-standard '*.c' '*.h' '*.cpp' '*.hpp')
format: $(BUILD)/has-lint
	clang-format-14 -i $(SOURCES)
	! command -v rustfmt >/dev/null || rustfmt examples/rust/map.rs
	! command -v gofmt >/dev/null || gofmt -w examples/cgo

include deploy/install.mk

clean:
	rm -rf $(BUILD)

-include $(shell [ -d $(B)/obj ] && find $(B)/obj -name '*.d' 2>/dev/null)
