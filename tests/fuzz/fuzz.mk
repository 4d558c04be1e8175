# SPDX-License-Identifier: Apache-2.0
# Each fuzz_NAME.c is linked twice: with libFuzzer into fuzz/, and with a driver that replays a corpus into replay/.

## make fuzz          libFuzzer on the parsers and the log (SECONDS=60 FUZZ=wal_dir)
.PHONY: fuzz replays

FUZZ_SRC := $(wildcard tests/fuzz/fuzz_*.c)
SECONDS  ?= 60
FUZZ     ?= $(FUZZ_SRC:tests/fuzz/fuzz_%.c=%)

$(B)/obj/tests/fuzz/%.o: CPPFLAGS += $(addprefix -I,$(LAYERS)) -Itests/sim

# Only patterns name these objects, so make would delete them as intermediate. A .SECONDARY for all targets would
# let a missing stamp (headers*) count as made.
.SECONDARY: $(call objects,tests/fuzz/*.c)

# Besides the library, the targets use the simulated disk and the parsers of rguard-kv and rguard-wal.
FUZZ_OBJ := $(call objects,$(SIM_DISK) tests/sim/dump.c guard/tool/json.c raftlog/resp/resp.c $(addprefix raftlog/main/,flags.c address.c log_lines.c) \
    $(addprefix raftlog/tool/kv/,arena/*.c data/*.c support/*.c tool/connection.c) \
    raftlog/tool/backup/replies.c $(addprefix raftlog/tool/wal/,input.c raft_uv_format.c) \
    $(addprefix raftlog/tool/status/,reply.c change.c diagnose.c remedies.c print.c target.c))

$(B)/fuzz/%: $(B)/obj/tests/fuzz/%.o $(FUZZ_OBJ) $(B)/libraftguard.a
	$(call link,-fsanitize=fuzzer -ljson-c)
$(B)/replay/%: $(B)/obj/tests/fuzz/%.o $(B)/obj/tests/fuzz/driver.o $(FUZZ_OBJ) $(B)/libraftguard.a
	$(call link,-ljson-c)

replays: $(FUZZ_SRC:tests/fuzz/%.c=$(B)/replay/%)

# Each target runs for SECONDS, starting from the corpus in the tree. New inputs are kept in build/fuzz/corpus, and
# those that crash in build/fuzz/crash-*.
fuzz: $(BUILD)/has-fuzz
	+@$(PARALLEL) CC=clang-22 VARIANT=fuzz $(FUZZ:%=$(BUILD)/fuzz/fuzz/fuzz_%)
	@for f in $(FUZZ); do \
	    mkdir -p $(BUILD)/fuzz/corpus/$$f; echo "fuzz: $$f"; \
	    $(BUILD)/fuzz/fuzz/fuzz_$$f -max_total_time=$(SECONDS) -timeout=10 -rss_limit_mb=2048 -malloc_limit_mb=64 \
	        -max_len=65536 -print_final_stats=1 -verbosity=0 -artifact_prefix=$(BUILD)/fuzz/crash-$$f- \
	        $(BUILD)/fuzz/corpus/$$f tests/fuzz/corpus/$$f || exit 1; \
	done
