# SPDX-License-Identifier: Apache-2.0
# The unit and integration tests, and the checks of the sources. README.md says what lies where.

##
## Checking a change
## make check         all unit and integration tests (T=pattern picks some; SUITE=quick, rest or seldom picks a part)
## make lint          format, dependencies between modules, the ABI, function length, cppcheck, shellcheck, flake8, mypy
## make lint-changed  the same, but the slow linters read only what has changed lately
## make format        clang-format the sources in place
## make mutants       name the test switches that no test notices; resumes (SWITCHES='d1 tie' SAMPLE=4 T=pattern)
## make asan-ci       the unit tests and planted faults under AddressSanitizer and UBSan
## make asan-faults   only those planted faults
## make tsan-ci       the unit tests under ThreadSanitizer (T=pattern picks some; T=threads)
## make sanitize      clusters of rguard-kv under ASan, UBSan, TSan and Valgrind, and the examples in C++, Rust and Go (ALL=1: more)
.PHONY: test check test-programs tests unit-tests mutants releases lint lint-changed format asan-ci asan-faults tsan-ci sanitize

# The clusters of all tests and benchmarks found themselves.
export RGUARD_FOUNDING := all-empty

# ---- test programs

C_TESTS  := $(patsubst %.c,$(B)/%,$(wildcard tests/unit/test_*.c tests/integration/test_*.c))
PY_TESTS := $(patsubst %.py,$(B)/%,$(wildcard tests/integration/test_*.py))
TESTS    := $(C_TESTS) $(PY_TESTS)

# Unit tests may include the internal headers of every layer.
$(B)/obj/tests/unit/%.o: CPPFLAGS += $(addprefix -I,$(LAYERS)) -Itests/lib
$(B)/obj/tests/integration/%.o: CPPFLAGS += -Itests/lib

# The optimiser would take longer for the test programs themselves than they run.
$(B)/obj/tests/unit/test_%.o $(B)/obj/tests/integration/test_%.o: CFLAGS += -O0 -U_FORTIFY_SOURCE

TESTLIB_OBJ := $(call objects,tests/lib/*.c)
$(TESTLIB_OBJ) $(C_TESTS:$(B)/%=$(B)/obj/%.o): | $(BUILD)/has-tests

# gold links a test program in half the time.
$(C_TESTS): private LDFLAGS += $(if $(SYSROOT),,$(if $(wildcard /usr/bin/ld.gold),-fuse-ld=gold))

# A test is linked with tests/lib, and with all of rguard-kv but its main().
$(B)/tests/%: $(B)/obj/tests/%.o $(TESTLIB_OBJ) $(call objects,$(filter-out %/main.c,$(KV_SRC))) $(B)/libraftguard.a
	$(call link,-lcmocka -ljson-c -lmicrohttpd -llmdb -lm)

# The shared log is tested on the simulated disk.
SIM_DISK := tests/sim/disk_sim*.c
$(B)/tests/unit/test_wal_shared: $(call objects,tests/unit/test_wal_shared.c $(SIM_DISK)) $(B)/libraftguard.a
	$(call link,-lcmocka)

# The times of rguard-backup are not in the library.
$(B)/tests/unit/test_backup_times: $(call objects,tests/unit/test_backup_times.c raftlog/tool/backup/time*.c) $(B)/libraftguard.a
	$(call link,-lcmocka)

# The tests of rguard-converge are linked with all of it but its main(). The rule names its targets, because make 4.4
# would prefer the pattern rule above.
CONVERGE_OBJ := $(filter-out %/main.o,$(call objects,raftlog/tool/converge/*.c raftlog/resp/resp.c guard/tool/json.c))
$(B)/obj/tests/unit/test_converge_%.o: CPPFLAGS += -Iraftlog/tool/converge
$(filter $(B)/tests/unit/test_converge_%,$(C_TESTS)): $(B)/%: $(B)/obj/%.o $(CONVERGE_OBJ) $(B)/libraftguard.a
	$(call link,-lcmocka -ljson-c -lm)

# uv-counter writes data directories with raft_uv, for the tests of their conversion.
$(call program,uv-counter,tests/integration/uv_counter.c)

# test_checks.py tries the test machinery on this program.
$(call program,test-probe,tests/integration/probe.c tests/lib/sh.c,-lcmocka)
$(B)/obj/tests/integration/probe.o: | $(BUILD)/has-tests

# test_heap.py runs this program on the guarded heap. Its calls of memcpy() and the like must stay calls.
$(call program,heap-probe,tests/integration/heap_probe*.c)
$(B)/obj/tests/integration/heap_probe%o: override CFLAGS += -fno-builtin -U_FORTIFY_SOURCE
$(B)/tests/integration/test_heap $(B)/tests/integration/test_system_service: | $(B)/bin/heap-probe $(B)/librguard-heap.so $(B)/librguard-heap.a
$(addprefix $(B)/tests/integration/test_,allocators checked heap_programs jemalloc): | $(HEAP:%=$(B)/%)
$(B)/tests/integration/test_ordinary_server $(B)/tests/integration/test_tolerate $(B)/tests/integration/test_survive $(B)/tests/integration/test_warnings $(B)/tests/integration/test_older_blocks: | $(B)/librguard-heap.so

$(B)/tests/integration/test_bundle $(B)/tests/integration/test_donor $(B)/tests/integration/test_forked_snapshot $(B)/tests/integration/test_reject $(B)/tests/integration/test_restart: | $(B)/librguard-heap.so

$(call program,restored-shards,tests/integration/restored_shards.c)
$(B)/tests/integration/test_after_restore: | $(B)/bin/restored-shards $(call have,rocksdb/c.h,$(B)/bin/rocksdb-ledger)
$(B)/tests/integration/test_found: | $(B)/bin/shards
$(B)/tests/integration/test_other_users: | $(B)/bin/shards $(B)/bin/troubled-program
$(B)/tests/integration/test_private_files: | $(B)/bin/table-node $(call have,rocksdb/c.h,$(B)/bin/rocksdb-ledger)

# These nodes have one front end. test_restart.py links it with a third engine, under flags of its own.
$(call program,counting-node,tests/integration/front_end.c tests/integration/counting_engine.c)
$(patsubst %,$(B)/tests/integration/test_%,founding_data existing_data silent_engines): | $(B)/bin/counting-node $(B)/librguard-heap.so
$(call program,table-node,tests/integration/front_end.c tests/integration/table_engine.c)
$(patsubst %,$(B)/tests/integration/test_%,archive backup_network interim links links_transfer space_metrics damage_reports release upgrade_engines): | $(B)/bin/table-node
$(call program,service-node,tests/integration/front_end.c tests/integration/list_engine.c)
$(B)/tests/integration/test_service_linear: | $(B)/bin/service-node $(B)/librguard-heap.so
$(patsubst %,$(B)/tests/integration/test_%,release remedies lost_writes doubted_database): | $(B)/librguard-heap.so
$(B)/tests/integration/test_release $(B)/tests/integration/test_backup_network: | $(B)/bin/account-memory-bug
$(B)/tests/integration/test_backup_network: | $(call have,rocksdb/c.h,$(B)/bin/account-rocksdb-bug)
$(B)/tests/integration/test_release $(B)/tests/integration/test_upgrade_rocksdb: | $(call have,rocksdb/c.h,$(B)/bin/example-rocksdb $(B)/bin/rocksdb-ledger)

$(B)/tests/integration/test_older_blocks: | $(B)/libraftguard.so.0

# A test in Python gets a launcher of the same name, so that it is picked, started and counted like one in C.
$(PY_TESTS): $(B)/%: %.py tests/tests.mk | $(BUILD)/has-tests
	@mkdir -p $(@D)
	@printf '%s\n' '#!/bin/sh' 'command -v python3 >/dev/null || exec printf "# needs python3\nok # SKIP $(@F)\n"' \
	    'exec python3 -Bu tests/lib/suite.py $< "$$@"' > $@ && chmod +x $@

# This is the engine of EngineNode in tests/lib/cluster.py.
$(PY_TESTS): | $(B)/bin/matrix-engines

# ---- what a run of the tests builds

# `make test` runs the unit tests and these, which try each main promise on a real cluster.
QUICK    := shipped replica linear restart tolerate warnings disk_repair members watchdog

# .ci/run runs every program but these, which only `.ci/run --all` runs.
# These test the Makefile, the linters and the benchmarks, and not the library.
SELDOM   := abi arrows bench bench_cluster default_path deps flags reference wal_compare
# These test the tools that inject faults. The steps of .ci/run use those tools on the library.
SELDOM   += chaos_tool converge sanitizers test_node
# These test an example or a way to deploy, and take long for what they add about the library.
SELDOM   += hosts language_tools locks rust_and_go sqlite statefulset systemd
# These run other people's programs on the heap, whose own rules test_heap.py tests.
SELDOM   += detect heap_programs
# These test what only rguard-kv does.
SELDOM   += kv_cluster kv_credentials kv_large kv_like_redis kv_limits kv_members kv_reads

# These programs take longest, and start first, so that the short ones fill the gaps.
LONG     := sim_stored sim_as_shipped released_programs backup_network heap exit older_blocks \
    matrix_cells failing_entries failing_snapshots troubles matrix_oracle sim_setups sim_schedules sim wal_oracle \
    chaos_tool converge rocksdb rocksdb_import rocksdb_options rocksdb_upkeep main shared_bugs slow_apply manual \
    guard_tools kv_cluster languages test_node sqlite upgrade upgrade_engines upgrade_rocksdb release

integration = $(1:%=$(B)/tests/integration/test_%)
in_order    = $(filter $(1),$(call integration,$(LONG))) $(filter-out $(call integration,$(LONG)),$(1))
SUITE_all   := $(filter $(B)/tests/integration/%,$(TESTS)) $(filter $(B)/tests/unit/%,$(TESTS))
SUITE_quick := $(call integration,$(QUICK)) $(filter $(B)/tests/unit/%,$(TESTS))
SUITE_seldom := $(call integration,$(SELDOM))
SUITE_rest  := $(filter-out $(SUITE_quick) $(SUITE_seldom),$(SUITE_all))
SUITE    := $(if $(T),all,$(if $(filter check,$(MAKECMDGOALS)),all,$(if $(filter test,$(MAKECMDGOALS)),quick,all)))
$(foreach s,$(or $(SUITE),none),$(if $(SUITE_$s)$(filter all,$s),,$(error SUITE has '$s', which is none of: quick rest seldom all)))

# T picks the test programs whose paths contain it. WITHOUT names unit tests that are left out.
PICKED   := $(call in_order,$(foreach t,$(foreach s,$(SUITE),$(SUITE_$s)),$(if $(T),$(if $(findstring $(T),$(t)),$(t)),$(t))))
PICKED   := $(filter-out $(addprefix $(B)/tests/unit/test_,$(WITHOUT)),$(PICKED))

# $(call needed_by,TESTS,FILES) is FILES if one of these integration tests is picked.
needed_by = $(if $(strip $(foreach t,$(1),$(filter %/integration/$(t),$(PICKED)))),$(2))

unit-tests: $(filter $(B)/tests/unit/%,$(PICKED)) $(B)/librguard-foreign.so

# Any integration test may run any tool. Other programs are built only for the tests that run them.
tests: $(PICKED) $(if $(filter $(B)/tests/integration/%,$(PICKED)),tools) $(B)/librguard-foreign.so \
    $(call needed_by,test_wal_oracle,$(B)/bin/rguard-wal-oracle) \
    $(call needed_by,test_wal_compare,$(B)/bin/rguard-wal-compare) \
    $(call needed_by,test_checks,$(B)/bin/test-probe) \
    $(call needed_by,test_release test_raft_uv_directories,$(B)/bin/uv-counter) \
    $(call needed_by,test_guard_tools,$(B)/tests/unit/test_guard_matrix) \
    $(call needed_by,test_sim test_sim_defects test_sim_schedules test_sim_setups test_sim_stored test_sim_as_shipped test_manual test_saved_files,$(B)/bin/rguard-sim) \
    $(call needed_by,test_fuzz_corpus,replays)

# The programs and the nodes of the last release must go on working. The file of its ABI names its commit.
RELEASES := $(patsubst tests/fixtures/%.abi,release-%,$(wildcard tests/fixtures/*.abi))
.PHONY: $(RELEASES)
releases: $(RELEASES)
$(RELEASES): MAKEOVERRIDES :=
$(RELEASES): release-%: $(BUILD)/has-check
	+@sh tests/lib/release.sh $(BUILD) $*

# Tests are built in the testing variant, where detectors can be switched off. The integration tests also run the
# ordinary tools, and some of them these.
BESIDE_TESTS := $(call needed_by,test_bench test_bench_cluster test_wal_compare,benchmarks) \
    $(call needed_by,test_bench_cluster,$(B)/bin/example-sqlite-glibc) \
    $(call needed_by,test_released_programs,$(B)/raftguard-rocksdb.pc $(B)/raftguard-failpoints.pc) \
    $(call needed_by,test_after_restore test_release test_released_programs test_upgrade test_upgrade_datagrams test_upgrade_engines test_upgrade_rocksdb \
    test_backup_network test_lost_writes test_older_blocks test_readiness test_service_linear test_sqlite test_succession test_survive,releases)

# ---- running them

# The tests beyond the quick ones use many more packages.
TEST_JOBS := lib build tests $(if $(filter-out $(SUITE_quick),$(PICKED)),check)
test:
	@$(call install_packages,$(TEST_JOBS))
	+@$(MAKE) --no-print-directory check SUITE='$(SUITE)'

# This builds all that `make check` runs.
test-programs: $(TEST_JOBS:%=$(BUILD)/has-%) built
	+@$(if $(strip $(BESIDE_TESTS)),$(PARALLEL) $(BESIDE_TESTS))
	+@$(PARALLEL) VARIANT=testing T='$(T)' SUITE='$(SUITE)' tests

check: test-programs
	@$(RAFT_ENV) RGUARD_TEST_PROGRAMS="$${RGUARD_TEST_PROGRAMS:-$(PICKED:$(B)/tests/%=%)}" \
	    bash tests/lib/run-tests.sh $(BUILD) testing '$(T)'

# Every test switch in turn is held off until some test fails. Here all tools come from the testing variant.
mutants: built $(BUILD)/has-mutants
	+@$(if $(filter releases,$(BESIDE_TESTS)),$(PARALLEL) releases)
	+@$(PARALLEL) VARIANT=testing T='$(T)' tests $(filter benchmarks,$(BESIDE_TESTS))
	@$(RAFT_ENV) python3 -B tests/lib/mutants.py $(BUILD) --jobs $(JOBS) --pattern '$(T)' $(SAMPLE:%=--sample %) $(SWITCHES)

asan-ci:
	@sh asan-ci/run.sh $(BUILD)
asan-faults:
	@sh asan-ci/run.sh $(BUILD) faults
tsan-ci:
	@sh asan-ci/tsan.sh $(BUILD) '$(T)'
sanitize:
	@sh asan-ci/clusters.sh $(BUILD) $(if $(ALL),all)

# ---- the sources

lint: built $(BUILD)/has-lint
	@sh tests/lib/lint.sh $(B)/obj
lint-changed: built $(BUILD)/has-lint
	@sh tests/lib/lint.sh $(B)/obj changed

SOURCES = $(shell git ls-files -co --exclude-standard '*.c' '*.h' '*.cpp' '*.hpp')
format: $(BUILD)/has-lint
	clang-format-19 -i $(SOURCES)
	! command -v rustfmt >/dev/null || rustfmt --config-path raftlog/bindings/rust $$(git ls-files -co --exclude-standard '*.rs')
	! command -v gofmt >/dev/null || gofmt -w examples/cgo examples/go
