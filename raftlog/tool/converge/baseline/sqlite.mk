# SPDX-License-Identifier: Apache-2.0
# Three programs are linked from the objects of examples/sqlite. Only the first is an example; the others are measured against it.
#
#     example-sqlite           raftguard and the guarded heap
#     example-sqlite-glibc     raftguard and glibc's heap
#     example-sqlite-libraft   stock libraft and glibc's heap

SQLITE_SRC  := examples/sqlite/*.c $(MAIN_SRC)
SQLITE_LIBS := -lsqlite3 -lmicrohttpd
SQLITE_WRAP := $(patsubst %,-Xlinker --wrap=rguard_%,service_open service_close service_call submit_versioned_async \
    query_async replica_info replica_metrics replica_read stream_read)

$(call program,example-sqlite,$(SQLITE_SRC),$(EXAMPLE_HEAP) $(SQLITE_LIBS))
$(B)/bin/example-sqlite: $(EXAMPLE_HEAP)
$(call program,example-sqlite-glibc,$(SQLITE_SRC),$(SQLITE_LIBS))
$(call program,example-sqlite-libraft,$(SQLITE_SRC) raftlog/tool/converge/baseline/sqlite.c raftlog/tool/kv/backend/bare.c,$(SQLITE_WRAP) $(SQLITE_LIBS))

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
