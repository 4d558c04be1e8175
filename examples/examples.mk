# SPDX-License-Identifier: Apache-2.0
# The examples in C, and the one on RocksDB. The others say in their opening comments how they are built.

# This is empty under a sanitizer, which has a heap of its own.
EXAMPLE_HEAP := $(addprefix $(B)/,$(filter %.a,$(HEAP)))

$(call program,example-node,examples/node.c $(TEST_NODE_SRC),$(EXAMPLE_HEAP))
$(call program,shards,examples/shards.c)
$(call program,leaders,examples/leaders.c,$(EXAMPLE_HEAP))
$(call program,example-tally,examples/tally.c $(MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd)
$(call program,example-tally-test,examples/tally.c $(TEST_MAIN_SRC),$(EXAMPLE_HEAP) -lmicrohttpd)
$(B)/bin/example-node $(B)/bin/leaders $(B)/bin/example-tally $(B)/bin/example-tally-test: $(EXAMPLE_HEAP)
$(B)/tests/integration/test_statefulset $(B)/tests/integration/test_system_service: | $(B)/bin/example-tally

tools: $(addprefix $(B)/bin/,example-node example-tally example-tally-test leaders shards)

##
## The example on RocksDB
## make rocksdb       run its test node under rguard-converge, rguard-chaos and rguard-sanitize (minutes)
## make rocksdb-flips flip a bit in each kind of its files, in all 72 cases of which make test runs two (SEED=1; minutes)
.PHONY: rocksdb rocksdb-flips

# The C compiler's driver compiles the C++ too, so that both have the same sanitizer.
COMPILE_CPP = $(CC) $(CPPFLAGS) $(filter-out -std=c11 -D_GNU_SOURCE -Wstrict-prototypes,$(CFLAGS)) -std=c++17
$(B)/obj/%.cpp.o: %.cpp $(HEADERS_SEEN) $$(call if_changed,$$@.flags,$$(RECORDED)) | $(STAGED) $(BUILD)/has-rocksdb
	@mkdir -p $(@D); rm -f $@.flags
	$(call say,cc,$<) $(COMPILE_CPP) $(if $(SANITIZE),-fno-sanitize=vptr) -MMD -MP -c $< -o $@
	@$(call record,$@.flags,$(RECORDED))

ROCKSDB_OBJ  := $(B)/obj/examples/rocksdb
ROCKSDB_LIBS := -lrocksdb -lstdc++ -lm -lmicrohttpd
$(call program,example-rocksdb,$(MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
$(call program,example-rocksdb-node,$(TEST_MAIN_SRC),$(EXAMPLE_HEAP) $(ROCKSDB_LIBS))
ROCKSDB_EXAMPLES := $(B)/bin/example-rocksdb $(B)/bin/example-rocksdb-node
$(ROCKSDB_EXAMPLES): $(ROCKSDB_OBJ)/server.cpp.o $(ROCKSDB_OBJ)/store.cpp.o $(EXAMPLE_HEAP)
$(patsubst %,$(B)/tests/integration/test_%,rocksdb rocksdb_flips release): | $(call have,rocksdb/c.h,$(ROCKSDB_EXAMPLES))

rocksdb: $(BUILD)/has-rocksdb built
	+@$(PARALLEL) $(B)/bin/example-rocksdb-node
	+@$(PARALLEL) VARIANT=asan $(BUILD)/asan/bin/example-rocksdb-node
	rm -rf $(BUILD)/$@
	$(B)/bin/rguard-converge --node $(B)/bin/example-rocksdb-node --runs 1 --out $(BUILD)/$@/converge \
	    --election 600 --heartbeat 30 --fault oob_write,use_after_free,wild_pointer,kill,directory_gone
	$(B)/bin/rguard-chaos --node $(B)/bin/example-rocksdb-node --out $(BUILD)/$@/chaos
	PATH=$(abspath $(B)/bin):$$PATH asan-ci/run --asan $(BUILD)/asan/bin/example-rocksdb-node --out $(BUILD)/$@/sanitize

rocksdb-flips: $(BUILD)/has-rocksdb
	+@FLIPS=$(or $(FLIPS),all) SEED=$(SEED) RGUARD_TEST_SECONDS=3600 $(MAKE) --no-print-directory check T=rocksdb_flips

include raftlog/tool/converge/baseline/sqlite.mk
