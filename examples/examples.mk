# SPDX-License-Identifier: Apache-2.0
# The examples in C. Those in C++, Go and Rust say in their opening comments how they are built.

# This is empty under a sanitizer, which has a heap of its own.
EXAMPLE_HEAP := $(addprefix $(B)/,$(filter %.a,$(HEAP)))

$(call program,example-node,examples/node.c $(TEST_NODE_SRC),$(EXAMPLE_HEAP))
$(call program,shards,examples/shards.c)
$(call program,leaders,examples/leaders.c,$(EXAMPLE_HEAP))
$(B)/bin/example-node $(B)/bin/leaders: $(EXAMPLE_HEAP)

tools: $(addprefix $(B)/bin/,example-node leaders shards)

##
## The example on RocksDB
## make rocksdb       run its test node under rguard-converge, rguard-chaos and rguard-sanitize (minutes)
.PHONY: rocksdb

$(B)/obj/examples/rocksdb/%.o $(B)/obj/tests/bench/disk/%.o: override CFLAGS += -Wno-unused-parameter
$(call program,example-rocksdb,examples/rocksdb/server.c examples/rocksdb/store.c,$(EXAMPLE_HEAP) -lrocksdb)
$(call program,example-rocksdb-node,examples/rocksdb/node.c examples/rocksdb/store.c $(TEST_NODE_SRC),$(EXAMPLE_HEAP) -lrocksdb)
ROCKSDB_EXAMPLES := $(B)/bin/example-rocksdb $(B)/bin/example-rocksdb-node
$(ROCKSDB_EXAMPLES): $(EXAMPLE_HEAP)
$(B)/tests/integration/test_rocksdb: | $(call have,rocksdb/c.h,$(ROCKSDB_EXAMPLES))

rocksdb: $(BUILD)/has-rocksdb built
	+@$(PARALLEL) $(B)/bin/example-rocksdb-node
	+@$(PARALLEL) VARIANT=asan $(BUILD)/asan/bin/example-rocksdb-node
	rm -rf $(BUILD)/$@
	$(B)/bin/rguard-converge --node $(B)/bin/example-rocksdb-node --runs 1 --out $(BUILD)/$@/converge \
	    --election 600 --heartbeat 30 --fault oob_write,use_after_free,wild_pointer,kill,directory_gone
	$(B)/bin/rguard-chaos --node $(B)/bin/example-rocksdb-node --out $(BUILD)/$@/chaos
	PATH=$(abspath $(B)/bin):$$PATH asan-ci/run --asan $(BUILD)/asan/bin/example-rocksdb-node --out $(BUILD)/$@/sanitize

include raftlog/tool/converge/baseline/sqlite.mk
