# SPDX-License-Identifier: Apache-2.0
# The commands for operators, and the targets that run rguard-converge.

# Each file rguard-NAME.c in this folder is a command of its own.
SMALL_TOOLS := $(basename $(notdir $(wildcard raftlog/tool/rguard-*.c)))
$(foreach name,$(SMALL_TOOLS),$(call program,$(name),raftlog/tool/$(name).c guard/tool/json.c,-ljson-c))
$(addprefix $(B)/bin/rguard-,status member reject backup): $(call objects,raftlog/tool/status/*.c)
$(B)/bin/rguard-backup: $(call objects,raftlog/tool/backup/*.c)

KV_SRC   := $(MAIN_PARTS) $(wildcard raftlog/tool/kv/*.c raftlog/tool/kv/*/*.c raftlog/resp/resp.c raftlog/tool/status/*.c guard/tool/json.c)
$(call program,rguard-kv,$(KV_SRC),-ljson-c -lmicrohttpd -llmdb)
$(call program,rguard-wal,raftlog/tool/wal/*.c guard/tool/json.c,-ljson-c -llz4)
$(call program,rguard-converge,raftlog/tool/converge/*.c raftlog/resp/resp.c guard/tool/json.c,-ljson-c -lm)

tools: $(addprefix $(B)/bin/,$(SMALL_TOOLS) rguard-kv rguard-wal rguard-converge)

# ---- measuring recovery

##
## Measuring recovery
## make converge-all  every fault, both roles, all engines, beside libraft and etcd (RUNS=10 FAULTS=all)
## make campaign      1000 runs of the main faults, for p99; resumes where it stopped (RUNS= FAULTS=)
.PHONY: converge converge-all campaign

# Progress and the summary go to standard error. The long table on standard output is also in report.txt.
# One run of each fault takes a minute and a half. RUNS=5 gives medians.
# The order matters, because outage.svg shows the first four that hit the leader alone.
FIRST_FAULTS := oob_write,double_free,use_after_free,repeated_overrun,old_off_by_one,old_overrun,kill,hang
# Only SQLite can be filled and run on the library's defaults, so with another system there is neither.
DEFAULT_PATH = $(if $(filter --engine --engine=% --node --node=% --baseline=etcd --baseline=all,$(subst --baseline ,--baseline=,$(CONVERGE))),,--defaults --state 100MB)
converge:
	@$(call install_packages,lib build)
	+@$(PARALLEL) all
	@$(B)/bin/rguard-converge --engine sqlite $(DEFAULT_PATH) --baseline libraft --runs $(or $(RUNS),1) \
	    --fault $(or $(FAULTS),$(FIRST_FAULTS)) --out $(BUILD)/converge $(CONVERGE) 2>&1 >/dev/null

# MANUAL=PAGE: the target's table replaces the text between the lines <!-- TARGET --> and <!-- end --> there.
# CONVERGE='...' adds options.
into_manual = $(if $(MANUAL),sed -i -e '/^<!-- $@ -->/r $(BUILD)/$@/table.md' \
    -e '/^<!-- $@ -->/$(comma)/^<!-- end -->/{/^<!--/!d}' $(MANUAL))
comma := ,

converge-all: built
	$(B)/bin/rguard-converge --fault $(or $(FAULTS),all) --role both --engine sqlite,both --baseline all \
	    --runs $(or $(RUNS),10) --strikes 5 --out $(BUILD)/$@ $(CONVERGE) 2>&1
	$(into_manual)

CAMPAIGN := oob_write,kill,kill_resident,kill_default,hang
campaign: built
	$(B)/bin/rguard-converge --fault $(or $(FAULTS),$(CAMPAIGN)) --runs $(or $(RUNS),1000) --strikes 25 \
	    --resume --out $(BUILD)/$@ $(CONVERGE) 2>&1
	$(into_manual)
