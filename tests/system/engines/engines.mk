# SPDX-License-Identifier: Apache-2.0
# Engines on other people's libraries, with planted bugs. README.md says what is run.

##
## Testing the guarded heap
## make detect        what six allocators make of real engines' bugs, and of planted ones (RUN=--help, MANUAL=PAGE)
##                    with RUNS=5: the mean and the range of each sum; with OTHER=COMMIT: that commit's heap too
## make detect-cluster  what those bugs cost three nodes, on the guarded heap and on glibc (RUN=--help, MANUAL=PAGE)
##                    without RUN, it goes on with detect-acknowledged
## make detect-acknowledged  whether a recovery from a bug changes an acknowledged write (RUN=--help, MANUAL=PAGE)
.PHONY: detect detect-cluster detect-acknowledged

ENGINES_SRC := tests/system/engines
ENGINES_OBJ := $(B)/obj/$(ENGINES_SRC)
ENGINE_LIBS_sqlite  := -lsqlite3
ENGINE_LIBS_rocksdb := -lrocksdb

# $(call engines_object,FOLDER,SUFFIX,VARIABLE,FLAGS) defines how the sources with that suffix are compiled into FOLDER.
define engines_object
$(patsubst $(ENGINES_SRC)/%.$(2),$(1)/%.o,$(wildcard $(ENGINES_SRC)/*.$(2))): $(1)/%.o: $(ENGINES_SRC)/%.$(2) \
    $(HEADERS_SEEN) $(B)/engines.flags | $(STAGED) $(BUILD)/has-tests
	@mkdir -p $$(@D)
	$$(call say,cc,$$<) $$($(3)) $(4) -MMD -MP -c $$< -o $$@
endef
COMPILE_CPP = $(filter-out -std=c23 -Wshadow -Wstrict-prototypes,$(COMPILE)) -std=c++23
$(B)/engines.flags: $$(call if_changed,$$@,$$(COMPILE))
	@mkdir -p $(@D); $(call record,$@,$(COMPILE))

# As in a user's build with ASan, the program is instrumented and the libraries that it links are not.
$(eval $(call engines_object,$(ENGINES_OBJ),c,COMPILE))
$(eval $(call engines_object,$(ENGINES_OBJ),cpp,COMPILE_CPP))
$(eval $(call engines_object,$(ENGINES_OBJ)/asan,c,COMPILE,-fsanitize=address))
$(eval $(call engines_object,$(ENGINES_OBJ)/asan,cpp,COMPILE_CPP,-fsanitize=address))
$(eval $(call engines_object,$(ENGINES_OBJ)/checked,c,COMPILE,$(CHECKS_CFLAGS)))
$(eval $(call engines_object,$(ENGINES_OBJ)/checked,cpp,COMPILE_CPP,$(CHECKS_CFLAGS)))
$(patsubst %,$(ENGINES_OBJ)/checked/%.o,census shapes once records detect solo bug map sqlite rocksdb): $(CHECKS_FILES)

DETECT   := $(addprefix $(B)/bin/detect-,map sqlite rocksdb)
$(DETECT): $(B)/bin/detect-%: $(addprefix $(ENGINES_OBJ)/,detect.o solo.o bug.o %.o) $(B)/libraftguard.a
	$(call link,$(ENGINE_LIBS_$*) -lstdc++)
$(DETECT:%=%-asan): $(B)/bin/detect-%-asan: $(addprefix $(ENGINES_OBJ)/asan/,detect.o solo.o bug.o %.o) $(B)/libraftguard.a
	$(call link,$(ENGINE_LIBS_$*) -lstdc++ -fsanitize=address)
$(DETECT:%=%-checked): $(B)/bin/detect-%-checked: $(addprefix $(ENGINES_OBJ)/checked/,detect.o solo.o bug.o %.o) \
    $(B)/libraftguard.a | $(HEAP:%=$(B)/%)
	$(call link,$(ENGINE_LIBS_$*) -lstdc++ $(CHECKS_LIBS))
$(B)/bin/detect-rocksdb $(B)/bin/detect-rocksdb-asan $(B)/bin/detect-rocksdb-checked: $(B)/obj/examples/rocksdb/store.cpp.o

# The census stores nothing in its std::map. An optimiser would remove its bugs, and merge or split its call paths.
CENSUS   := $(B)/bin/census $(B)/bin/census-asan $(B)/bin/census-checked
$(patsubst %,$(ENGINES_OBJ)/%.o,shapes asan/shapes checked/shapes once asan/once checked/once records checked/records): \
    private override CFLAGS += -O0 -fno-builtin -U_FORTIFY_SOURCE
$(B)/bin/census: $(addprefix $(ENGINES_OBJ)/,census.o shapes.o solo.o map.o) $(B)/libraftguard.a
	$(call link,-lstdc++)
$(B)/bin/census-asan: $(addprefix $(ENGINES_OBJ)/asan/,census.o shapes.o solo.o map.o) $(B)/libraftguard.a
	$(call link,-lstdc++ -fsanitize=address)
$(B)/bin/census-checked: $(addprefix $(ENGINES_OBJ)/checked/,census.o shapes.o solo.o map.o) $(B)/libraftguard.a | $(HEAP:%=$(B)/%)
	$(call link,-lstdc++ $(CHECKS_LIBS))

ONCE     := $(B)/bin/once $(B)/bin/once-asan $(B)/bin/once-checked
$(B)/bin/once: $(addprefix $(ENGINES_OBJ)/,once.o solo.o map.o) $(B)/libraftguard.a
	$(call link,-lstdc++)
$(B)/bin/once-asan: $(addprefix $(ENGINES_OBJ)/asan/,once.o solo.o map.o) $(B)/libraftguard.a
	$(call link,-lstdc++ -fsanitize=address)
$(B)/bin/once-checked: $(addprefix $(ENGINES_OBJ)/checked/,once.o solo.o map.o) $(B)/libraftguard.a | $(HEAP:%=$(B)/%)
	$(call link,-lstdc++ $(CHECKS_LIBS))

$(B)/bin/census-node: $(addprefix $(ENGINES_OBJ)/,census_node.o lines.o shapes.o) $(call objects,$(MAIN_SRC)) $(B)/libraftguard.a
	$(call link,-lmicrohttpd)

RECORDS_NODE := $(addprefix $(ENGINES_OBJ)/,records_node.o lines.o) $(call objects,$(MAIN_SRC)) $(B)/libraftguard.a
$(B)/bin/records-node: $(ENGINES_OBJ)/records.o $(RECORDS_NODE)
	$(call link,-lmicrohttpd)
$(B)/bin/records-node-checked: $(ENGINES_OBJ)/checked/records.o $(RECORDS_NODE) | $(HEAP:%=$(B)/%)
	$(call link,-lmicrohttpd $(CHECKS_LIBS))
ACKNOWLEDGED := $(addprefix $(B)/bin/,records-node rguard-member rguard-backup) $(HEAP:%=$(B)/%)

$(B)/tests/integration/test_acknowledged: | $(ACKNOWLEDGED)
$(B)/tests/integration/test_shared_bugs: | $(addprefix $(B)/bin/,census-node rguard-status) $(HEAP:%=$(B)/%)
$(B)/tests/integration/test_detect: | $(addprefix $(B)/bin/,census once detect-map detect-sqlite) $(HEAP:%=$(B)/%)

# MANUAL=tests/bench/README.md puts the tables between that page's markers.
detect: $(BUILD)/has-engines
	+@$(PARALLEL) $(CENSUS) $(ONCE) $(DETECT) $(DETECT:%=%-asan) $(DETECT:%=%-checked) $(B)/librguard-heap.so
	python3 -B $(ENGINES_SRC)/detect.py --build $(B) --out $(BUILD)/$@ $(RUNS:%=--runs %) $(OTHER_HEAP:%=--heap %) $(RUN)
	$(into_manual)

detect-cluster: $(BUILD)/has-engines
	+@$(PARALLEL) $(B)/bin/census-node $(B)/librguard-heap.so
	python3 -B $(ENGINES_SRC)/detect_cluster.py --build $(B) --out $(BUILD)/$@ $(RUN)
	$(into_manual)
	+$(if $(RUN),,@$(MAKE) --no-print-directory detect-acknowledged)

detect-acknowledged:
	+@$(PARALLEL) $(ACKNOWLEDGED) $(B)/bin/records-node-checked
	python3 -B $(ENGINES_SRC)/detect_acknowledged.py --build $(B) --out $(BUILD)/$@ $(RUN)
	$(into_manual)
