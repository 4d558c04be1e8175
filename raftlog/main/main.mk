# SPDX-License-Identifier: Apache-2.0
# The library of raftguard.h and main.h. It is an archive beside the core, because it needs libmicrohttpd.

# rguard-kv has these parts too.
MAIN_PARTS := $(addprefix raftlog/main/,flags.c process.c descriptors.c event_file.c systemd.c liveness.c \
    port.c pages.c pause.c address.c log_lines.c)
# The archive has its own copy of the parser of words, which the shared library does not export.
MAIN_BODY  := $(MAIN_PARTS) $(addprefix raftlog/main/,run.c signals.c) guard/support/words.c
MAIN_SRC   := $(MAIN_BODY) raftlog/main/entry.c
MAIN_NAMES := rguard_main_run rguard_flag_value rguard_flags_parse rguard_client_fits rguard_port_* rguard_signals_*

# $(call merge,NAMES) is the command that links the target's objects into one, in which all other names are private,
# since a program may have the same.
merge = $(call say,ld,$@) $(CC) -r -nostdlib $(FINISH_LTO) $(filter %.o,$^) -o $@ && \
    $(OBJCOPY) --wildcard $(1:%=--keep-global-symbol='%') $@

$(B)/obj/main.o: $(call objects,$(MAIN_SRC))
	$(call merge,$(MAIN_NAMES))

$(B)/libraftguard-main.a: $(B)/obj/main.o
	@rm -f $@
	$(AR) qcs $@ $<

tools: $(B)/libraftguard-main.a $(B)/raftguard-main.pc

# ---- installation

.PHONY: install-main uninstall-main
install-lib: install-main
install-main: installable
	install -D -m 644 -t '$(TO_LIB)' $(R)/libraftguard-main.a
	$(call install_filled,raftguard-main.pc,pkgconfig)

uninstall-lib: uninstall-main
uninstall-main:
	rm -f '$(TO_LIB)/libraftguard-main.a' '$(TO_LIB)/pkgconfig/raftguard-main.pc'

# ---- tests

MAIN_WRAP := -Xlinker --wrap=rguard_service_open -lmicrohttpd
$(call program,main-program,tests/integration/main_program.c $(MAIN_SRC),$(MAIN_WRAP))
$(call program,troubled-program,tests/integration/troubled_program.c $(MAIN_SRC),-lmicrohttpd)
$(addprefix $(B)/tests/integration/test_,status readiness advice): | $(B)/bin/troubled-program
$(addprefix $(B)/tests/integration/test_,main main_monitor point_in_time systemd): | $(B)/bin/main-program
$(B)/tests/integration/test_status: | $(B)/bin/main-program $(B)/bin/example-tally
$(call program,concurrent-program,tests/integration/concurrent_program.c $(MAIN_SRC),-lmicrohttpd)
$(B)/tests/integration/test_concurrent_queries: | $(B)/bin/concurrent-program $(if $(SANITIZE),,$(B)/librguard-heap.so)
$(call program,stamped-program,tests/integration/stamped_program.c $(MAIN_SRC),-lmicrohttpd)
$(addprefix $(B)/tests/integration/test_,stamps after_restore point_in_time): | $(B)/bin/stamped-program $(if $(SANITIZE),,$(B)/librguard-heap.so)
