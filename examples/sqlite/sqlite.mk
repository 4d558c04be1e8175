# SPDX-License-Identifier: Apache-2.0
# Three programs are linked from the same objects. Only the first is an example; the others are measured against it.
#
#     example-sqlite           raftguard and the guarded heap
#     example-sqlite-glibc     raftguard and glibc's heap
#     example-sqlite-libraft   stock libraft and glibc's heap

SQLITE_SRC  := $(addprefix examples/sqlite/,engine.c batch.c cache.c quota.c main.c) $(TEST_NODE_SRC)
SQLITE_WRAP := $(patsubst %,-Xlinker --wrap=rguard_%,replica_open replica_start replica_close replica_info replica_query \
    read_barrier propose propose_once stream_read)

$(call program,example-sqlite,$(SQLITE_SRC),$(EXAMPLE_HEAP) -lsqlite3)
$(B)/bin/example-sqlite: $(EXAMPLE_HEAP)
$(call program,example-sqlite-glibc,$(SQLITE_SRC),-lsqlite3)
$(call program,example-sqlite-libraft,$(SQLITE_SRC) examples/sqlite/baseline.c raftlog/tool/kv/backend/bare.c,$(SQLITE_WRAP) -lsqlite3)

tools: $(B)/bin/example-sqlite $(B)/bin/example-sqlite-libraft

# BENCH='--rounds 15' gives a steadier ratio.
.PHONY: bench-sqlite
bench-sqlite: $(BUILD)/has-cluster
	+@$(PARALLEL) $(addprefix $(B)/bin/example-,sqlite sqlite-glibc sqlite-libraft)
	python3 -B tests/bench/cluster --sqlite $(B)/bin/example-sqlite --out $(BUILD)/bench-cluster --rounds 6 --seconds 1 $(BENCH)

.PHONY: bench-deadly
bench-deadly: $(BUILD)/has-cluster
	+@$(PARALLEL) $(B)/bin/example-sqlite
	python3 -B tests/bench/cluster --sqlite $(B)/bin/example-sqlite --deadly --out $(BUILD)/bench-cluster --seconds 30 $(BENCH)
