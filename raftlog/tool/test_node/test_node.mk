# SPDX-License-Identifier: Apache-2.0
# The libraries for an author's tests: the test library of test_node.h, and raftguard under ASan and UBSan.

# The test library borrows the RESP parser and the address parser of rguard-kv. It has its own copy of the parser of
# words, which the shared library does not export.
TEST_NODE_SRC := raftlog/tool/test_node/*.c raftlog/tool/common/resp.c raftlog/tool/common/address.c guard/support/words.c

# The archive has one object, in which all other names are private, since an author's engine may have the same.
$(B)/libraftguard-test-node.a: $(call objects,$(TEST_NODE_SRC))
	$(call say,ld,$@) $(CC) -r -nostdlib $^ -o $(B)/obj/test-node.o
	$(OBJCOPY) --wildcard --keep-global-symbol='rguard_test_*' $(B)/obj/test-node.o
	@rm -f $@
	$(AR) qcs $@ $(B)/obj/test-node.o

# Under a sanitizer the archive has no test switches, since the shared library does not export their function.
$(B)/obj/raftlog/tool/test_node/%.o: CPPFLAGS += $(if $(SANITIZE),-URGUARD_TESTING)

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
test-libraries: | $(filter all built lib tools,$(MAKECMDGOALS))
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
$(B)/tests/integration/test_test_node $(B)/tests/integration/test_chaos_tool: | $(B)/bin/test-node-engine
