# SPDX-License-Identifier: Apache-2.0
# The long tests of whole systems: real clusters, other people's programs, other kernels, a bare machine.

##
## Testing whole systems
## make chaos         named faults in a real cluster under load, one script each (SEED=N CHAOS='ctrl disk-full')
## make matrix        each callback of six engines fails in each way (MATRIX='disk:apply --every'; 10 minutes)
## make hosts         clusters in network namespaces: partitions, loss, delay, membership changes (20 minutes)
## make clients       rguard-kv with redis-py and the newest node-redis and ioredis, which it installs
## make groups        1,000 groups in each of three processes: costs, handover, kills (RUN='--seconds 1800')
## make dqlite        Debian's dqlite (12) or cowsql (13) on our storage and on raft_uv: a flipped bit, conversion, KILLS=100
## make heap-programs git, Python, SQLite, Redis, Go and the build of this tree, with and without the guarded heap
## make hardened      the library and the manual's hello.c with dpkg-buildflags and LTO; arm64's signed return addresses
## make check-0.22    the quick tests of raftlog and 400 seeds on libraft 0.22 from Debian 12's backports, in build/0.22
## make kernels       Debian's own kernel in an emulated machine: eight kinds of disk, protection keys (2 minutes)
## make arm64         the same cross-compiled for arm64, with all unit tests of guard, failpoints and wal
## make bare          the README's two commands, lint and deb on a bare Debian in build/bare (DEBIAN=12 or 13; root; 30 minutes)
##                    with SUDO=1: as a user who has sudo; with ONLY=readme: without lint and deb
.PHONY: chaos matrix hosts clients groups dqlite heap-programs hardened guest kernels arm64 bare
.PHONY: libraft-0.22 build-0.22 check-0.22 converge-0.22

# ---- clusters

# The results go to build/chaos/junit.xml. Only a SEED that the user has given is passed on.
chaos: built
	@bash failpoints/chaos/run.sh --bin $(B)/bin --out $(BUILD)/chaos $(if $(filter command% environment%,$(origin SEED)),--seed $(SEED)) $(CHAOS)

# Without debugging information, the report of each fault takes far less processor time.
$(B)/bin/matrix-engines: private LDFLAGS += -Wl,-S
$(call program,matrix-engines,tests/system/matrix/engines.c $(TEST_MAIN_SRC),$(EXAMPLE_HEAP) -llmdb -lmicrohttpd)
$(B)/bin/matrix-engines: $(EXAMPLE_HEAP)
$(B)/bin/matrix-engines-unguarded: private LDFLAGS += -Wl,-S
$(call program,matrix-engines-unguarded,tests/system/matrix/engines.c $(TEST_MAIN_SRC),-llmdb -lmicrohttpd)
$(B)/tests/integration/test_background: | $(B)/bin/matrix-engines-unguarded
# Any test in Python may have rows (tests/lib/rows.py).
$(PY_TESTS): | $(B)/bin/matrix-engines
$(B)/tests/integration/test_matrix_cells: | $(call have,rocksdb/c.h,$(B)/bin/rocksdb-ledger-node)

matrix: $(BUILD)/has-build $(BUILD)/has-cluster
	+@$(PARALLEL) $(B)/bin/matrix-engines
	@bash failpoints/chaos/run.sh matrix --out $(BUILD)/matrix --all-ways --known tests/system/matrix/known-failures.txt $(MATRIX) \
	    $(foreach k,plain slices fork view disk concurrent,--node '$k=$(B)/bin/matrix-engines --kind $k')

hosts: built $(BUILD)/has-hosts
	+@$(PARALLEL) VARIANT=testing tools
	RGUARD_BIN=$(B)/bin RGUARD_TESTING_BIN=$(BUILD)/testing/bin python3 -B tests/system/hosts all

clients: $(BUILD)/has-clients
	+@$(PARALLEL) $(B)/bin/rguard-kv
	@RGUARD_TESTING_BIN=$(B)/bin sh tests/system/clients/run.sh $(BUILD)/clients

# RUN=--help lists the options.
groups: built $(BUILD)/has-cluster
	python3 -B tests/system/groups/run.py --shards $(B)/bin/shards --dir $(BUILD) $(RUN)

# ---- dqlite

# dqlite-node is Debian's dqlite as it is. In dqlite-changed its one call of raft_uv_init() goes to our storage.
DQLITE   := bin/dqlite-node bin/dqlite-changed bin/rguard-wal librguard-storage.so $(HEAP) dqlite-bug.so
$(call objects,tests/system/dqlite/*.c): | $(BUILD)/has-check
$(B)/obj/tests/system/dqlite/node.o: CPPFLAGS += $(if $(filter cowsql,$(DQLITE_NAME)),-DCOWSQL)
$(B)/bin/dqlite-node: $(B)/obj/tests/system/dqlite/node.o
	@mkdir -p $(@D)
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $< -l$(DQLITE_NAME) -o $@
$(B)/bin/dqlite-changed: $(B)/obj/tests/system/dqlite/node.o $(B)/libraftguard.a
	@mkdir -p $(@D)
	objcopy --redefine-sym raft_uv_init=rguard_storage_init $$($(CC) -print-file-name=lib$(DQLITE_NAME).a) $(B)/dqlite.a
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $< $(B)/dqlite.a $(B)/libraftguard.a $(LDLIBS) -lsqlite3 -o $@
$(B)/dqlite-bug.so: $(B)/obj/tests/system/dqlite/bug.o
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) -shared $< -lsqlite3 -o $@

# They need Debian's libraft. With another one they are not built, and the test is skipped.
$(B)/tests/integration/test_dqlite: | $(if $(LIBRAFT),,$(addprefix $(B)/,$(DQLITE)))

dqlite:
	+@$(PARALLEL) VARIANT=testing $(addprefix $(BUILD)/testing/,$(DQLITE))
	RGUARD_TESTING_BIN=$(BUILD)/testing/bin python3 -Bu tests/system/dqlite long $(or $(KILLS),100)

# ---- other programs on the guarded heap

# uv-guarded is a program for any version of libraft, with our storage and the heap linked.
$(call program,uv-guarded,tests/integration/uv_guarded.c,$(B)/librguard-heap.a)
$(B)/bin/uv-guarded: $(B)/librguard-heap.a
$(B)/tests/integration/test_uv_guarded: | $(if $(HEAP),$(B)/bin/uv-guarded)

heap-programs: built $(BUILD)/has-check $(BUILD)/has-languages
	RGUARD_BIN=$(B)/bin RGUARD_HEAP_PROGRAMS_LONG=1 python3 -Bu tests/lib/suite.py tests/integration/test_heap_programs.py

# ---- the flags of distributions

hardened: $(BUILD)/has-hardened
	@$(RAFT_ENV) RGUARD_RELEASES=$(BUILD) python3 -Bu tests/lib/suite.py tests/system/hardened/check.py

# ---- the libraft of newer distributions

# These are the unit tests of guard, failpoints and wal. Of these, only test_wal_platform uses libraft.
LOWER_LAYERS := arena crc32c error guard_% image image_% seal% slots% trace trap% violation% window% \
    failpoint_% wal%
NO_LIBRAFT := $(filter-out wal_platform,$(filter $(LOWER_LAYERS),$(patsubst tests/unit/test_%.c,%,$(wildcard tests/unit/test_*.c))))

# With these variables, make builds on that libraft.
ON_0_22  := BUILD=$(BUILD)/0.22 LIBRAFT=$(BUILD)/libraft-0.22/usr
# The checks on it need little optimisation, and take all programs from the testing variant. So there is one build.
CHECKS_ON_0_22 := $(ON_0_22) VARIANT=testing OPT='-O1 -g1' SUITE=quick WITHOUT='$(NO_LIBRAFT)'
libraft-0.22:
	@bash tests/lib/backport.sh $(BUILD)/$@

build-0.22: libraft-0.22
	+@$(PARALLEL) $(CHECKS_ON_0_22) all tests $(BUILD)/0.22/testing/bin/rguard-sim

check-0.22: libraft-0.22
	+@$(MAKE) --no-print-directory $(CHECKS_ON_0_22) sim SEEDS=$(if $(RGUARD_TEST_BRIEF),100,400)
	+@RGUARD_BIN=$(abspath $(BUILD))/0.22/testing/bin $(MAKE) --no-print-directory $(CHECKS_ON_0_22) check

converge-0.22: libraft-0.22
	+@$(MAKE) --no-print-directory $(CHECKS_ON_0_22) converge CONVERGE='--baseline none'

# ---- emulated machines, which need neither KVM nor root

# These unit tests run in the guest: on amd64 those that depend on kernel or processor, on arm64 all of guard,
# failpoints and wal. T=pattern picks some.
GUEST_amd64 := wal_platform arena slots seal seal_keys trap trap_repair
GUEST_arm64 := $(LOWER_LAYERS)
guest_tests = $(filter $(addprefix test_,$(GUEST_$(1))),$(notdir $(filter $(B)/tests/unit/%,$(PICKED))))

$(B)/bin/without-uring: $(B)/obj/tests/system/kernels/without-uring.o
	@mkdir -p $(@D)
	$(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $< -o $@

guest: lib $(addprefix $(B)/bin/,rguard-kv rguard-wal rguard-doctor without-uring)
	+@$(PARALLEL) VARIANT=testing headers $(addprefix $(BUILD)/testing/tests/unit/,$(call guest_tests,$(GUEST)))

kernels: $(BUILD)/has-kernels
	+@$(PARALLEL) GUEST=amd64 guest
	@bash tests/system/kernels/run.sh amd64 $(BUILD) $(call guest_tests,amd64)

ARM64_ROOT := $(abspath $(BUILD))/arm64/sysroot
arm64: $(BUILD)/has-arm64
	@bash tests/system/kernels/unpack.sh $(BUILD)/arm64 arm64 $(SYSROOT_arm64)
	+@$(PARALLEL) GUEST=arm64 BUILD=$(BUILD)/arm64 SYSROOT=$(ARM64_ROOT) AR=aarch64-linux-gnu-ar \
	    CC='clang-22 --target=aarch64-linux-gnu --sysroot=$(ARM64_ROOT) --gcc-toolchain=/usr' guest
	@bash tests/system/kernels/run.sh arm64 $(BUILD)/arm64 $(call guest_tests,arm64)

# ---- a Debian that has nothing installed yet

bare: $(BUILD)/has-bare
	@DEBIAN='$(DEBIAN)' SUDO='$(SUDO)' ONLY='$(ONLY)' bash tests/lib/bare.sh $(BUILD)
