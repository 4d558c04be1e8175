# SPDX-License-Identifier: Apache-2.0
# The two simulators, and the model checker.

##
## Simulating and fuzzing
## make sim           simulated clusters under every fault, from a seed (SEEDS=1000 SEED=1)
## make sim-coverage  the share of lines that those seeds run, by file (UNREACHED=path lists the other lines)
## make model         who may vote, elections, rejections and divergence, checked by spin (T=pattern picks some cases)
## make soak          the log against its model, then an hour of the simulator (SOAK_SECONDS=3600 or SEEDS=N, SEED=1)
##                    with SOAK='--seed N ...': only the log, with these options
##                    with DURATION=30m: random faults in real clusters instead (SEED=N)
.PHONY: sim sim-coverage model model-if-changed soak

SEEDS    ?= 1000
SEED     ?= 1
SOAK_SECONDS ?= 3600

# The simulated disk implements the log's internal disk interface.
$(B)/obj/tests/sim/%.o: CPPFLAGS += -Iwal

# rguard-sim runs real replicas in a simulated world. It prints the commit that its traces belong to.
SIM_SRC  := $(wildcard tests/sim/sim_*.c tests/sim/engine/*.c tests/sim/general/*.c)
# The library's calls of these functions go to the simulated disk, to the history of a node's restarts, or through an oracle.
comma    := ,
SIM_WRAPS := $(patsubst %,-Wl$(comma)--wrap=%,$(shell sed -n "s/^WRAP.[^,]*, \([a-z_]*\),.*/\1/p" tests/sim/sim_posix.c tests/sim/general/*.c))
COMMIT   := $(or $(shell git describe --always --dirty --abbrev=12 2>/dev/null),unknown)
$(call objects,$(SIM_SRC)): CPPFLAGS += -Iraftlog
$(B)/obj/tests/sim/sim_main.o: CPPFLAGS += -DRGUARD_SIM_COMMIT='"$(COMMIT)"'
ifeq ($(VARIANT),coverage)
$(B)/obj/tests/sim/sim_run.o: CPPFLAGS += -DSIM_COVERAGE
endif
$(call program,rguard-sim,$(SIM_SRC) $(SIM_DISK) $(addprefix raftlog/tool/kv/,arena/*.c data/*.c) raftlog/resp/resp.c,$$(SIM_WRAPS))

# rguard-wal-oracle runs the log alone on the simulated disk.
$(call program,rguard-wal-oracle,$(filter-out $(SIM_SRC),$(wildcard tests/sim/*.c)))

sim:
	+@$(PARALLEL) VARIANT=testing $(BUILD)/testing/bin/rguard-sim
	$(BUILD)/testing/bin/rguard-sim --seed $(SEED) --seeds $(SEEDS)

sim-coverage:
	+@$(PARALLEL) VARIANT=coverage $(BUILD)/coverage/bin/rguard-sim
	@find $(BUILD)/coverage -name '*.gcda' -delete
	$(BUILD)/coverage/bin/rguard-sim --seed $(SEED) --seeds $(SEEDS) >$(BUILD)/coverage/summary || \
	    { cat $(BUILD)/coverage/summary; exit 1; }
	@python3 tests/sim/coverage.py $(BUILD)/coverage/obj $(if $(UNREACHED),--unreached '$(UNREACHED)')

model: $(BUILD)/has-model
	@sh tests/model/check.sh '$(T)'
model-if-changed: $(BUILD)/has-model
	@sh tests/model/check.sh --if-changed

# The log's part is a million single faults, 100,000 double faults, and 10,000 traces with a power failure at every
# operation. It takes 3 minutes on two processors.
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
