# SPDX-License-Identifier: Apache-2.0
# The examples in C, and those on RocksDB. The others say in their opening comments how they are built.

# This is empty under a sanitizer, which has a heap of its own.
EXAMPLE_HEAP := $(addprefix $(B)/,$(filter %.a,$(HEAP)))

$(call program,example-node,examples/node.c $(TEST_NODE_SRC),$(EXAMPLE_HEAP))
$(call program,shards,examples/shards.c)
$(call program,leaders,examples/leaders.c,$(EXAMPLE_HEAP))
$(call program,example-tally,examples/tally.c $(MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd)
$(call program,example-tally-test,examples/tally.c $(TEST_MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd)
$(call program,example-counter,examples/counter/server.c $(MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd)
$(B)/bin/example-counter $(B)/bin/example-node $(B)/bin/leaders $(B)/bin/example-tally $(B)/bin/example-tally-test: $(EXAMPLE_HEAP)
$(B)/tests/integration/test_statefulset $(B)/tests/integration/test_system_service: | $(B)/bin/example-tally

tools: $(addprefix $(B)/bin/,example-counter example-node example-tally example-tally-test leaders shards)

##
## The examples on RocksDB
## make rocksdb       run their test nodes, and a third program, under rguard-converge, rguard-chaos and rguard-sanitize (minutes)
## make rocksdb-flips flip a bit in each kind of its files, in all 72 cases of which make test runs two (SEED=1; minutes)
## make rocksdb-newest  the adapter's tests on the newest RocksDB of conda-forge, by micromamba (ROCKSDB_VERSION=9: another)
##                    with any target, ROCKSDB=PREFIX uses the RocksDB in that folder; give it a BUILD of its own
.PHONY: rocksdb rocksdb-flips rocksdb-newest

# The prefix of another RocksDB may bring a newer libstdc++ than the compiler's.
ifneq ($(ROCKSDB),)
ROCKSDB_CFLAGS := -isystem $(ROCKSDB)/include
ROCKSDB_LINK   := $(wildcard $(ROCKSDB)/lib/librocksdb.so $(ROCKSDB)/lib/libstdc++.so.6) \
    -Xlinker -rpath=$(ROCKSDB)/lib -Xlinker --allow-shlib-undefined
endif

# The C compiler's driver compiles the C++ too, so that both have the same sanitizer.
COMPILE_CPP = $(CC) $(CPPFLAGS) $(filter-out -std=c23 -D_GNU_SOURCE -Wstrict-prototypes,$(CFLAGS)) -std=c++23
$(B)/obj/%.cpp.o: private COMPILE_CPP += $(ROCKSDB_CFLAGS)
$(B)/obj/%.cpp.o: %.cpp $(HEADERS_SEEN) $$(call if_changed,$$@.flags,$$(RECORDED)) | $(STAGED) $(BUILD)/has-rocksdb
	@mkdir -p $(@D); rm -f $@.flags
	$(call say,cc,$<) $(COMPILE_CPP) $(if $(SANITIZE),-fno-sanitize=vptr) -MMD -MP -c $< -o $@
	@$(call record,$@.flags,$(RECORDED))

ROCKSDB_OBJ  := $(B)/obj/examples/rocksdb
ROCKSDB_LIBS := $(or $(ROCKSDB_LINK),-lrocksdb) -lstdc++ -lm -lmicrohttpd
$(call program,example-rocksdb,$(MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(call program,example-rocksdb-node,$(TEST_MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
ROCKSDB_EXAMPLES := $(B)/bin/example-rocksdb $(B)/bin/example-rocksdb-node
$(ROCKSDB_EXAMPLES): $(ROCKSDB_OBJ)/server.cpp.o $(ROCKSDB_OBJ)/store.cpp.o $(EXAMPLE_HEAP)
$(patsubst %,$(B)/tests/integration/test_%,rocksdb rocksdb_flips release): | $(call have,rocksdb/c.h,$(ROCKSDB_EXAMPLES))

$(call program,example-sessions,$(MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(call program,example-sessions-node,$(TEST_MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(B)/bin/example-sessions $(B)/bin/example-sessions-node: $(B)/obj/examples/sessions/server.cpp.o $(EXAMPLE_HEAP)
# This program calls the adapter's callbacks itself, and so stands in for these two functions of a replica.
$(B)/bin/rocksdb-garbage: $(B)/obj/tests/integration/rocksdb_garbage.cpp.o $(B)/libraftguard.a
	$(call link,-Xlinker --wrap=rguard_command_time_ms -Xlinker --wrap=rguard_engine_background $(ROCKSDB_LIBS))
$(B)/tests/integration/test_rocksdb_garbage: | $(call have,rocksdb/c.h,$(B)/bin/example-sessions $(B)/bin/rocksdb-garbage)

# This user of the adapter has three families and a comparator.
$(call program,rocksdb-ledger,$(MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(call program,rocksdb-ledger-node,$(TEST_MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(B)/bin/rocksdb-ledger $(B)/bin/rocksdb-ledger-node: $(B)/obj/tests/integration/rocksdb_ledger.cpp.o $(EXAMPLE_HEAP)
$(patsubst %,$(B)/tests/integration/test_rocksdb_%,adapter garbage import upkeep): | $(call have,rocksdb/c.h,$(B)/bin/rocksdb-ledger)

# The program of tests/integration/account.h has two stores, and a build with a bug and one with its fix.
$(foreach b,bug fix,$(call program,account-memory-$b,$(addprefix tests/integration/account,.c _$b.c _in_memory.c) $(MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd))
$(foreach b,bug fix,$(call program,account-rocksdb-$b,$(addprefix tests/integration/account,.c _$b.c) $(MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS)))
ACCOUNTS = $(B)/bin/account-$(1)-bug $(B)/bin/account-$(1)-fix
$(call ACCOUNTS,memory): $(EXAMPLE_HEAP)
$(call ACCOUNTS,rocksdb): $(B)/obj/tests/integration/rocksdb_account.cpp.o $(EXAMPLE_HEAP)
$(patsubst %,$(B)/tests/integration/test_%,search after_a_bug other_build tied_cluster history): | $(call ACCOUNTS,memory) $(call have,rocksdb/c.h,$(call ACCOUNTS,rocksdb))

# The first of these is a program from before the cluster. The others try options and rocks::DB against a model.
$(B)/bin/rocksdb-plain $(B)/bin/rocksdb-options $(B)/bin/rocksdb-facade: $(B)/bin/rocksdb-%: $(B)/obj/tests/integration/rocksdb_%.cpp.o $(B)/libraftguard.a
	$(call link,$(ROCKSDB_LIBS))
$(B)/tests/integration/test_rocksdb_import: | $(call have,rocksdb/c.h,$(B)/bin/rocksdb-plain)
$(B)/tests/integration/test_rocksdb_options: | $(call have,rocksdb/c.h,$(B)/bin/rocksdb-options)
$(B)/tests/integration/test_rocksdb_facade: | $(call have,rocksdb/c.h,$(B)/bin/rocksdb-facade)
# The optimiser would take most of the time of their tests.
$(B)/obj/tests/integration/rocksdb_%.cpp.o: private COMPILE_CPP += -O0 -U_FORTIFY_SOURCE

ROCKSDB_NODES := example-rocksdb-node example-sessions-node rocksdb-ledger-node
rocksdb: $(BUILD)/has-rocksdb built
	+@$(PARALLEL) $(ROCKSDB_NODES:%=$(B)/bin/%)
	+@$(PARALLEL) VARIANT=asan $(ROCKSDB_NODES:%=$(BUILD)/asan/bin/%)
	+@$(PARALLEL) VARIANT=tsan $(ROCKSDB_NODES:%=$(BUILD)/tsan/bin/%)
	rm -rf $(BUILD)/$@
	set -e; PATH=$(abspath $(B)/bin):$$PATH; for node in $(ROCKSDB_NODES); do \
	    rguard-converge --node $(B)/bin/$$node --runs 1 --out $(BUILD)/$@/converge-$$node \
	        --election 600 --heartbeat 30 --fault oob_write,use_after_free,wild_pointer,kill,directory_gone; \
	    rguard-chaos --node $(B)/bin/$$node --out $(BUILD)/$@/chaos-$$node; \
	    asan-ci/run --asan $(BUILD)/asan/bin/$$node --tsan $(BUILD)/tsan/bin/$$node \
	        --out $(BUILD)/$@/sanitize-$$node; done
	$(B)/bin/rguard-chaos matrix --node $(B)/bin/rocksdb-ledger-node --out $(BUILD)/$@/matrix
	$(B)/bin/rguard-chaos matrix --node $(B)/bin/example-sessions-node --out $(BUILD)/$@/matrix-sessions

rocksdb-flips: $(BUILD)/has-rocksdb
	+@FLIPS=$(or $(FLIPS),all) SEED=$(SEED) RGUARD_TEST_SECONDS=3600 $(MAKE) --no-print-directory check T=rocksdb_flips

OTHER_ROCKSDB := $(BUILD)/rocksdb-$(or $(ROCKSDB_VERSION),newest)
rocksdb-newest:
	[ -e $(OTHER_ROCKSDB)/prefix/lib/librocksdb.so ] || micromamba create -q -y -p $(abspath $(OTHER_ROCKSDB))/prefix \
	    --override-channels -c conda-forge 'rocksdb$(ROCKSDB_VERSION:%==%)'
	+@$(PARALLEL) check T=test_rocksdb BUILD=$(OTHER_ROCKSDB) ROCKSDB=$(abspath $(OTHER_ROCKSDB))/prefix

include raftlog/tool/converge/baseline/sqlite.mk
