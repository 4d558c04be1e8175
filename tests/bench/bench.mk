# SPDX-License-Identifier: Apache-2.0
# The benchmarks. Plain `make` does not build them.

##
## Benchmarks
## make bench-cluster three nodes beside one Redis; the library; a service; delayed disks and links, beside etcd (10 minutes)
##                    with SIZE=1G: stalls, catching up, restart and memory at that size of state
##                    with OTHER=COMMIT: in turns with that commit; bench-heap and bench-sqlite take it too
## make bench-heap    CPU time and memory of engines on the guarded heap, beside glibc, Scudo, secure mimalloc and ASan (10 minutes)
##                    with BENCH=--quick: SQLite and std::map alone (2 minutes)
## make bench-sqlite  writes a second and CPU time of a guarded SQLite cluster, beside glibc, Scudo and secure mimalloc (2 minutes)
##                    with SIZE=50M: in a store of that size (4 minutes; half of that with BENCH='--load pipelined')
## make bench-etcd    failover, writes a second and latency of a service, beside the etcd on PATH (SIZE=100M; 13 minutes)
## make bench-backup  the lag and the cost of an archive that follows, and a save and a restore beside cp (SIZE=5G; 13 minutes)
## make bench-deadly  how much of the time that cluster takes writes, with a deadly command every second (2 minutes)
## make bench-disk    disk, memory and traffic of three nodes of RocksDB, beside RocksDB alone (SIZE=1G VOTERS=3),
##                    and under three lasting loads (BENCH='--only lasting' or '--only store' for one part);
##                    BENCH='--only faults --beside BUILD' times the way back from faults, in turns with another build
## make bench-facade  each call of rocks::DB and of the adapter, beside plain RocksDB (BENCH=MultiGet for some rows; 5 minutes)
## make bench-pauses  how long a kill, a snapshot and an overload stop a service, beside one Redis (SIZE=267M; 4 minutes),
##                    and the slowest restart in a cycle of snapshots (8 more; BENCH='--rows restarts' or 'stops' for one)
## make bench-submit  the section service of bench-cluster alone: a filled store, leader and follower, a slow link (90 seconds)
## make compare       libraft's own log and ours through seven disk faults: what is lost, and what is reported
## make benchmarks    build the programs of the benchmarks without running them
.PHONY: benchmarks bench bench-backup bench-cluster bench-disk bench-etcd bench-facade bench-heap bench-pauses bench-submit compare

BENCH_TOOLS := $(B)/bin/rguard-bench-counter $(B)/bin/rguard-bench-delay $(B)/bin/rguard-bench-floor $(B)/bin/rguard-bench-table
benchmarks: $(B)/bin/rguard-bench $(B)/bin/rguard-wal-compare $(BENCH_TOOLS)

# rguard-bench compares failpoints with libfiu, which the first `make bench` installs.
HAVE_FIU := $(call have,fiu-control.h,1)
$(B)/obj/tests/bench/%.o: CPPFLAGS += -Iguard -Iwal $(if $(HAVE_FIU),-DRGUARD_HAVE_FIU)
# It shares the description of the machine and the statistics with rguard-converge.
BENCH_SRC := tests/bench/*.c raftlog/resp/resp.c guard/tool/json.c \
    $(patsubst %,raftlog/tool/converge/%.c,machine reply stats text)
$(call program,rguard-bench,$(BENCH_SRC),$(if $(HAVE_FIU),-lfiu) -ljson-c -lm)

$(call program,rguard-wal-compare,tests/bench/compare/*.c guard/tool/json.c,-ljson-c)
$(call program,rguard-bench-counter,tests/bench/cluster/counter.c)
$(call program,rguard-bench-delay,tests/bench/cluster/delay.c)
$(call program,rguard-bench-floor,tests/bench/cluster/floor.c)
$(call program,rguard-bench-table,tests/bench/cluster/table.c tests/bench/cluster/submit.c raftlog/resp/resp.c raftlog/main/address.c,$(EXAMPLE_HEAP))
$(B)/bin/rguard-bench-table: $(EXAMPLE_HEAP)

bench: $(BUILD)/has-bench
	+@$(PARALLEL) $(B)/bin/rguard-bench $(B)/bin/rguard-kv
	$(B)/bin/rguard-bench --dir $(BUILD)/bench

# The other commit gets today's counter.c. The builds of `make releases` will not do, because they are not optimised.
# Its deps.sh is emptied, so that it installs nothing.
ifneq ($(OTHER),)
OTHER_TREE := $(BUILD)/other-$(or $(shell git rev-parse -q --verify --short=8 '$(OTHER)^{commit}'),$(error OTHER=$(OTHER) is no commit))
OTHER_HEAP := $(OTHER_TREE)/build/librguard-heap.so
OTHER_OPTION := --other $(OTHER_TREE)/build/bin/rguard-kv
bench-heap: OTHER_OPTION := --heap $(OTHER_HEAP)
override BENCH += $(OTHER_OPTION)
benchmarks bench-cluster bench-sqlite: $(OTHER_TREE)/complete
detect bench-heap: $(OTHER_HEAP)
$(OTHER_TREE)/unpacked: tests/bench/cluster/counter.c
	mkdir -p $(@D) && git archive '$(OTHER)' | tar -xmC $(@D) && cp $< $(@D)/$<
	[ ! -e $(@D)/tests/lib/deps.sh ] || : > $(@D)/tests/lib/deps.sh
	touch $@
$(OTHER_HEAP): | $(OTHER_TREE)/unpacked
	+@$(PARALLEL) -C $(OTHER_TREE) BUILD=build VARIANT= OTHER= build/librguard-heap.so
$(OTHER_TREE)/complete: $(OTHER_TREE)/unpacked
	+@$(PARALLEL) -C $(@D) BUILD=build VARIANT= OTHER= $(addprefix build/bin/,rguard-kv rguard-bench-counter example-sqlite)
	touch $@
endif

# The section libraft needs a second counter, on 0.22. It says so if that libraft cannot be had.
RUNS_LIBRAFT    = $(if $(SIZE),,$(if $(filter --section% --only%,$(BENCH)),$(filter libraft,$(BENCH)),yes))
SECOND_COUNTER  = $(if $(filter 0.22,$(LIBRAFT_VERSION)),,$(if $(RUNS_LIBRAFT),$(BUILD)/0.22/bin/rguard-bench-counter))

# BENCH='--section ceiling --load pipelined --rounds 1' for less; BENCH=--help.
bench-cluster: $(BUILD)/has-cluster
	+@$(PARALLEL) $(B)/bin/rguard-kv $(BENCH_TOOLS)
	+@$(if $(SECOND_COUNTER),! $(MAKE) --no-print-directory libraft-0.22 || $(PARALLEL) $(ON_0_22) VARIANT= $(SECOND_COUNTER))
	python3 -B tests/bench/cluster --kv $(B)/bin/rguard-kv --tools $(B)/bin --out $(BUILD)/bench-cluster \
	    $(SECOND_COUNTER:%=--second-counter %) $(if $(SIZE),--size $(SIZE)) $(BENCH)

bench-pauses: $(BUILD)/has-cluster
	+@$(PARALLEL) $(addprefix $(B)/bin/rguard-,bench-table member fp) $(B)/bin/example-sqlite
	python3 -B tests/bench/cluster --pauses --size $(or $(SIZE),267M) --seconds 8 --tools $(B)/bin --out $(BUILD)/$@ $(BENCH)

bench-etcd: $(BUILD)/has-rocksdb
	+@$(PARALLEL) $(addprefix $(B)/bin/,rguard-bench-table rguard-bench-disk example-rocksdb)
	python3 -B tests/bench/cluster --etcd --size $(or $(SIZE),100M) --rounds 5 --tools $(B)/bin --out $(BUILD)/$@ $(BENCH)

bench-backup: $(BUILD)/has-rocksdb
	+@$(PARALLEL) $(addprefix $(B)/bin/,example-rocksdb rguard-backup rguard-member)
	python3 -B tests/bench/cluster --backup --size $(or $(SIZE),5G) --tools $(B)/bin --out $(BUILD)/$@ $(BENCH)

# The recipe is in raftlog/tool/converge/baseline/sqlite.mk. A filled store gets longer rounds, which include snapshots.
bench-sqlite: override BENCH := $(if $(SIZE),--size $(SIZE) --seconds 3) $(BENCH)

$(B)/bin/heap-workloads $(B)/bin/heap-workloads-asan: tests/bench/heap/workloads.cpp $(BUILD)/has-heapbench | $(STAGED)
	@mkdir -p $(@D)
	$(call say,cc,$@) $(CXX) -std=c++23 -O2 $(CPPFLAGS) $(if $(filter %-asan,$@),-fsanitize=address) $< -lsqlite3 -pthread -o $@

$(B)/bin/heap-workloads-checked: tests/bench/heap/workloads.cpp $(BUILD)/has-heapbench $(CHECKS_FILES) | $(STAGED) $(HEAP:%=$(B)/%)
	@mkdir -p $(@D)
	$(call say,cc,$@) $(CXX) -std=c++23 -O2 $(CPPFLAGS) $(CHECKS_CFLAGS) $< $(CHECKS_LIBS) -lsqlite3 -pthread -o $@

bench-heap: $(BUILD)/has-heaploads
	+@$(PARALLEL) $(addprefix $(B)/,librguard-heap.so bin/heap-workloads bin/heap-workloads-asan bin/heap-workloads-checked)
	python3 -B tests/bench/heap/run.py $(B) $(BENCH)

DISK_WRAPPED := rguard_service_open rguard_service_call rguard_submit_versioned rguard_submit_versioned_async rguard_query
$(call program,rguard-bench-disk,$(MAIN_SRC),$(ROCKSDB_LIBS))
$(B)/bin/rguard-bench-disk: $(B)/obj/tests/bench/disk/bench.cpp.o $(ROCKSDB_OBJ)/server.cpp.o $(ROCKSDB_OBJ)/store.cpp.o
$(B)/bin/rguard-bench-disk: private override LDFLAGS += $(DISK_WRAPPED:%=-Wl,--wrap=%)
benchmarks: $(call have,rocksdb/c.h,$(B)/bin/rguard-bench-disk)

bench-disk: $(BUILD)/has-diskbench
	+@$(PARALLEL) $(addprefix $(B)/,bin/rguard-bench-disk bin/rguard-member librguard-heap.so)
	python3 -B tests/bench/disk/run.py --build $(B) $(SIZE:%=--size %) $(VOTERS:%=--voters %) $(BENCH)

$(B)/bin/rguard-bench-facade: $(B)/obj/tests/bench/facade/bench.cpp.o $(B)/libraftguard.a
	$(call link,$(ROCKSDB_LIBS))
benchmarks: $(call have,rocksdb/c.h,$(B)/bin/rguard-bench-facade)

bench-facade: $(BUILD)/has-rocksdb
	+@$(PARALLEL) $(B)/bin/rguard-bench-facade
	rm -rf $(BUILD)/$@
	$(B)/bin/rguard-bench-facade $(BUILD)/$@ $(BENCH) | tee $(BUILD)/$@.md
	@[ "$$(tail -n 1 $(BUILD)/$@.md)" = done ]

bench-submit: $(BUILD)/has-cluster
	+@$(PARALLEL) $(B)/bin/rguard-bench-table $(B)/bin/rguard-bench-delay
	python3 -B tests/bench/cluster --section service --tools $(B)/bin --out $(BUILD)/$@ $(BENCH)

compare:
	+@$(PARALLEL) $(B)/bin/rguard-wal-compare
	$(B)/bin/rguard-wal-compare
