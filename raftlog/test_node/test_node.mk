# SPDX-License-Identifier: Apache-2.0
# The libraries for an author's tests: the test library of test_node.h, and raftguard under ASan and UBSan.

# The test library borrows the parsers of RESP, of addresses and of flags. It has its own copy of the parser of words,
# which the shared library does not export. A program has one of these lists: the first for rguard_test_node_main(), or
# the second, with libmicrohttpd, for rguard_main().
TEST_PARTS    := $(addprefix raftlog/test_node/,callbacks.c faults.c numbered.c server.c ways.c wrap.c) raftlog/resp/resp.c
TEST_NODE_SRC := $(TEST_PARTS) raftlog/test_node/main.c guard/support/words.c \
    $(addprefix raftlog/main/,flags.c process.c address.c log_lines.c)
TEST_MAIN_SRC := $(TEST_PARTS) raftlog/test_node/service.c $(MAIN_BODY)

$(B)/obj/test-node.o: $(call objects,$(TEST_NODE_SRC))
	$(call merge,rguard_test_*)

$(B)/obj/test-main.o: $(call objects,$(TEST_MAIN_SRC))
	$(call merge,$(MAIN_NAMES))

# The linker takes only the object that a program uses. Without libmicrohttpd, `make lib` leaves the second one out.
$(B)/libraftguard-test-node.a: $(B)/obj/test-node.o $(if $(call have,microhttpd.h,1)$(wildcard $(BUILD)/has-build),$(B)/obj/test-main.o)
	@rm -f $@
	$(AR) qcs $@ $^

# Under a sanitizer the archive has no test switches, since the shared library does not export their function.
$(B)/obj/raftlog/test_node/%.o: CPPFLAGS += $(if $(SANITIZE),-URGUARD_TESTING)

lib: $(if $(filter release testing,$(VARIANT)),,$(B)/libraftguard-test-node.a)

# ---- installation

# The instrumented library has the objects of the variant asan, so a tree that has run `make asan-ci` compiles only one
# file for it. That file replaces the code that reads the test switches. INSTALL_ASAN=0 leaves the library out.
$(B)/libraftguard-asan.a: $$(filter-out %/guard/support/testing.o,$$(LIB_OBJ)) $(call objects,asan-ci/no_switches.c)
	@rm -f $@
	$(AR) qcs $@ $^

INSTALL_ASAN ?= 1
ifneq ($(filter-out 0 1,$(INSTALL_ASAN)),)
$(error INSTALL_ASAN is 0 or 1, not '$(INSTALL_ASAN)')
endif
TEST_PC  := raftguard-test-node.pc $(if $(filter 1,$(INSTALL_ASAN)),raftguard-asan.pc)

.PHONY: test-libraries install-test-libraries uninstall-test-libraries
installable: test-libraries
test-libraries: $(BUILD)/has-build | $(filter all built lib tools,$(MAKECMDGOALS))
	+@$(PARALLEL) VARIANT= $(BUILD)/libraftguard-test-node.a
	+@$(if $(filter 1,$(INSTALL_ASAN)),$(PARALLEL) VARIANT=asan $(BUILD)/asan/libraftguard-asan.a)

install-lib: install-test-libraries
install-test-libraries: installable
	install -D -m 644 -t '$(TO_LIB)' $(BUILD)/libraftguard-test-node.a
	$(if $(filter 1,$(INSTALL_ASAN)),install -m 644 -t '$(TO_LIB)' $(BUILD)/asan/libraftguard-asan.a)
	$(call install_filled,$(TEST_PC),pkgconfig)

uninstall-lib: uninstall-test-libraries
uninstall-test-libraries:
	rm -f $(foreach n,test-node asan,'$(TO_LIB)/libraftguard-$n.a' '$(TO_LIB)/pkgconfig/raftguard-$n.pc')

# ---- tests

$(call program,test-node-engine,tests/integration/node_engine.c $(TEST_NODE_SRC))
$(call program,main-program-test,tests/integration/main_program.c $(TEST_MAIN_SRC),$(MAIN_WRAP))
$(call program,stamped-program-test,tests/integration/stamped_program.c $(TEST_MAIN_SRC),-lmicrohttpd)
$(B)/tests/integration/test_stamps: | $(B)/bin/stamped-program-test
$(B)/tests/integration/test_history: | $(B)/bin/example-tally $(B)/bin/example-tally-test
$(B)/tests/integration/test_main: | $(B)/bin/main-program-test $(B)/bin/example-tally-test
$(B)/tests/integration/test_test_node $(B)/tests/integration/test_chaos_tool: | $(B)/bin/test-node-engine
