# SPDX-License-Identifier: Apache-2.0
# This file builds and installs the library. The rules for everything else lie beside their sources, in the files that
# it includes at its end. Only format, model, reference and the targets that install write outside build/.
# `make help` prints the lines that begin with ##.

## make               the library, the tools and the examples, into build/
## make lib           only the library
## make headers       only the public headers, into build/include/, where an editor looks for them
## make test          the unit tests and some clusters; ends with 'N passed, N failed' (T=pattern picks among all tests)
## make converge      inject faults into a real cluster and time its recovery; writes build/converge/
## make install       DESTDIR= PREFIX=/usr/local; without failpoints unless FAILPOINTS=1
## make bench         the cost of single calls, each beside a baseline; writes build/bench/bench.json (2 minutes)
## make clean         remove build/
##
## Only test, converge and deps install the Debian packages that they need, unless INSTALL_DEPS=0.
## With any target: V=1 shows the commands, CFLAGS= adds flags, FAILPOINTS=0 leaves failpoints out,
## WERROR=1 makes warnings errors, and LIBRAFT=FOLDER uses a libraft that you have built.

CC       ?= gcc
BUILD    ?= build
# A variant (testing, asan, tsan, fuzz, coverage, release or small) has its own flags and its own subfolder, B.
VARIANT  ?=
B        := $(BUILD)$(if $(VARIANT),/$(VARIANT))
PREFIX   ?= /usr/local
LIBDIR   ?= $(PREFIX)/lib
VERSION  := $(shell sed -n 's/.*VERSION_STRING "\(.*\)"/\1/p' guard/version.h)
JOBS     ?= $(shell nproc 2>/dev/null || echo 2)

.PHONY: all built lib headers tools help install install-lib uninstall uninstall-lib clean FORCE
.DELETE_ON_ERROR:
.SECONDEXPANSION:

all: $(BUILD)/has-build lib tools

# ---- helpers

# $(call say,VERB,FILE) prints one short line for a file. With V=1 make shows the commands instead.
ifeq ($(V),)
.SILENT:
say = echo '  $(1)  $(2)' &&
endif

# PARALLEL runs make on all processors, unless the user has said on how many.
PARALLEL = $(MAKE) --no-print-directory $(if $(findstring jobserver,$(MAKEFLAGS)),,-j$(JOBS))

# $(call record,FILE,TEXT) is the command that writes TEXT to FILE. As a prerequisite, $(call if_changed,FILE,TEXT)
# makes a target out of date unless FILE holds TEXT. Together they rebuild a target when its command changes.
record     = printf '%s\n' '$(subst ','\'',$(strip $(2)))' > $(1)
if_changed = $(if $(subst [$(strip $(file <$(1)))],,[$(strip $(2))]),FORCE)

# $(call objects,PATTERNS) names the objects of the sources that match.
objects = $(patsubst %.c,$(B)/obj/%.o,$(wildcard $(1)))

# $(call link,LIBRARIES) is the command that links the target from the objects among its prerequisites and our archive.
link = mkdir -p $(@D) && $(call say,ld,$@) $(CC) $(CFLAGS) $(LDFLAGS) $(filter %.o,$^) $(B)/libraftguard.a $(LDLIBS) $(1) -o $@

# $(call program,NAME,PATTERNS,LIBRARIES) defines the rule for $(B)/bin/NAME.
program = $(eval $(B)/bin/$(1): $(call objects,$(2)) $(B)/libraftguard.a ; $$(call link,$(3)))

# ---- what the machine has

include deploy/packages.mk

# COMPILER is gcc, clang or old. It is empty if there is none, which is reported as a missing package.
COMPILER := $(shell echo __GNUC__ __clang_major__ | $(CC) -E -P - 2>/dev/null | \
    awk 'NF { print ($$2 + 0 >= 22 ? "clang" : $$1 >= 16 ? "gcc" : "old") }')

# The first make on a machine writes into config.mk what it finds. It then reads the file and starts over.
ifneq ($(filter-out clean help deps dist reference uninstall,$(or $(MAKECMDGOALS),all)),)
ifeq ($(COMPILER),old)
$(error raftguard needs GCC 16 or clang 22, and '$(CC)' is older. Name another compiler with CC=)
endif
include $(BUILD)/config.mk
endif

# LIBRAFT is a built tree or an install prefix, which is used instead of the system's libraft.
ifneq ($(LIBRAFT),)
override LIBRAFT := $(abspath $(or $(wildcard $(LIBRAFT)),$(LIBRAFT)))
export LIBRAFT
endif

# $(call have,HEADER,TEXT) is TEXT if the header is installed.
have     = $(if $(wildcard $(SYSROOT)/usr/include/$(1) $(SYSROOT)/usr/include/*-linux-gnu/$(1)),$(2))

# The name of this stamp says which optional headers and which raft.h there are. When that changes, the stamp is
# missing, so config.mk and all objects are made again.
RAFT_H   := $(addsuffix /include/raft.h,$(or $(LIBRAFT),$(SYSROOT)/usr/local $(SYSROOT)/usr))
HEADERS_SEEN := $(BUILD)/headers$(call have,isa-l/crc.h,-isal)$(call have,sys/sdt.h,-sdt)$(call have,valgrind/memcheck.h,-valgrind)
HEADERS_SEEN := $(HEADERS_SEEN)-raft$(firstword $(shell echo $(LIBRAFT) | cat - $(wildcard $(RAFT_H)) | cksum))
$(HEADERS_SEEN):
	@mkdir -p $(BUILD); rm -f $(BUILD)/headers*; touch $@

# This never fails, since a part of the library may do without what is missing. Then each make searches again.
$(BUILD)/config.mk: Makefile deploy/packages.mk $(HEADERS_SEEN) $(if $(NOT_FOUND),$(if $(MAKE_RESTARTS),,FORCE))
	@{ $(DEPS) find '$(NEEDED_build)'; \
	    $(FIND_LIBRAFT) 2>/dev/null || echo 'NOT_FOUND += libraft'; \
	    [ ! -e $(SYSROOT)/usr/include/isa-l/crc.h ] || echo 'HAVE_ISAL := 1'; } > $@.$$$$; mv $@.$$$$ $@

# A check is made again when the headers have changed.
$(CHECKS): $(HEADERS_SEEN)

# ---- flags

# The user's flags, from the command line or the environment, are set aside here and added after ours.
$(foreach f,CPPFLAGS CFLAGS LDFLAGS LDLIBS,$(eval export GIVEN_$f := $$(or $$($f),$$(value GIVEN_$f))) $(eval override undefine $f))

# A newer compiler has new warnings, which must not stop a user's build. They are errors in our tests and in CI.
ifneq ($(filter-out 0 1,$(WERROR)),)
$(error WERROR is 0 or 1, not '$(WERROR)')
endif
WARN     := -Wall -Wextra -Wpedantic -Wshadow -Wconversion -Wstrict-prototypes \
    $(if $(filter 1,$(WERROR)),-Werror)
# Tests and sanitizers need only line numbers. The latter compile three times as long at -O2 -g.
OPT_testing := -O2 -g1
OPT_asan := -O1 -g1
OPT_tsan := -O1 -g1
OPT_coverage := -Og -g1
# The static rguard-kv is optimised for size and has no symbols. It does without ISA-L, of which Debian has no archive.
OPT_small := -Oz -flto
ifeq ($(VARIANT),small)
HAVE_ISAL :=
endif
OPT      ?= $(or $(OPT_$(VARIANT)),-O2 -g)
# Without this, an initialiser leaves padding and the rest of a union undefined, and we store and compare such bytes.
ZERO_gcc := -fzero-init-padding-bits=all
CFLAGS   += -std=c23 -D_GNU_SOURCE $(OPT) $(WARN) $(ZERO_$(COMPILER)) -fPIC -fvisibility=hidden -fno-omit-frame-pointer -pthread
CPPFLAGS += -iquote . -I$(BUILD)/include $(if $(HAVE_ISAL),-DRGUARD_HAVE_ISAL) $(FOUND_CPPFLAGS)
LDLIBS   := -lraft -luv -luring -lssl -lcrypto $(if $(HAVE_ISAL),-lisal) -pthread
# Not every compiler adds a build id, by which debug symbols are found.
LDFLAGS  += -rdynamic -Wl,--build-id $(FOUND_LDFLAGS)

ifneq ($(LIBRAFT),)
RAFT_CFLAGS := -isystem $(LIBRAFT)/include
RAFT_LIBS := -L$(LIBRAFT_LIBDIR) -Wl,-rpath,$(LIBRAFT_LIBDIR) -lraft
CPPFLAGS += $(RAFT_CFLAGS)
LDLIBS   := $(patsubst -lraft,$(RAFT_LIBS),$(LDLIBS))
# RAFT_ENV is for the programs that tests compile themselves.
RAFT_ENV := C_INCLUDE_PATH=$(LIBRAFT)/include CPLUS_INCLUDE_PATH=$(LIBRAFT)/include \
    LIBRARY_PATH=$(LIBRAFT_LIBDIR) LD_LIBRARY_PATH=$(LIBRAFT_LIBDIR)
endif

ifneq ($(filter testing asan tsan fuzz coverage,$(VARIANT)),)
CPPFLAGS += -DRGUARD_TESTING
endif
SANITIZE_asan := -fsanitize=address,undefined -fno-sanitize-recover=undefined -fsanitize-recover=address
SANITIZE_fuzz := -fsanitize=fuzzer-no-link,address,undefined -fno-sanitize-recover=undefined
# gcc warns that TSan does not understand fences. Ours belong to seqlocks, and are meant for the processor.
SANITIZE_tsan := -fsanitize=thread $(if $(filter gcc,$(COMPILER)),-Wno-tsan)
ifdef SANITIZE_$(VARIANT)
SANITIZE := $(SANITIZE_$(VARIANT))
CFLAGS   += $(SANITIZE)
LDFLAGS  += $(SANITIZE)
endif

ifeq ($(VARIANT),small)
CFLAGS   += -fno-pic
endif

ifeq ($(VARIANT),coverage)
CFLAGS   += --coverage -fprofile-update=single
LDFLAGS  += --coverage
endif

ifneq ($(filter-out 0 1,$(FAILPOINTS)),)
$(error FAILPOINTS is 0 or 1, not '$(FAILPOINTS)')
endif
ifeq ($(or $(FAILPOINTS),$(if $(filter release small,$(VARIANT)),0)),0)
CPPFLAGS += -DRGUARD_NO_FAILPOINTS
endif
# A static link can then leave out what the program never uses.
ifneq ($(filter release small,$(VARIANT)),)
CFLAGS   += -ffunction-sections -fdata-sections
endif
$(foreach f,CPPFLAGS CFLAGS LDFLAGS LDLIBS,$(eval $f += $$(GIVEN_$f)))

# ---- sources

LAYERS   := guard failpoints wal raftlog
# The headers at the top of a layer are the installed ones. They are copied to build/include/raftguard.
HEADERS  := $(wildcard $(LAYERS:%=%/*.h))
CPP_HEADER := $(wildcard raftlog/bindings/cpp/*.hpp)
STAGED   := $(addprefix $(BUILD)/include/raftguard/,$(notdir $(HEADERS) $(CPP_HEADER)))

# Two files become libraries for LD_PRELOAD. The first replaces malloc, locks and I/O, the second raft_uv_init().
FOREIGN  := $(wildcard guard/arena/window/foreign.c $(LAYERS:%=%/*/foreign.c))
PRELOAD  := raftlog/uv_storage/preload.c
PRELOADS := librguard-foreign.so librguard-storage.so

# These folders have the tools, and the libraries that are installed beside the core.
NOT_CORE := $(LAYERS:%=%/tool) guard/heap $(addprefix raftlog/,main test_node resp)
# The library is every other file of every other module, and the files for the installed version of libraft.
LIB_SRC  := $(filter-out $(NOT_CORE:%=%/%) $(FOREIGN) $(PRELOAD),$(wildcard $(LAYERS:%=%/*.c) $(LAYERS:%=%/*/*.c) guard/arena/*/*.c))
LIB_SRC  += $(wildcard raftlog/replica/*/*.c $(LIBRAFT_VERSION:%=raftlog/libraft/%/*.c))
LIB_OBJ  := $(LIB_SRC:%.c=$(B)/obj/%.o)

# ---- objects

headers: $(STAGED)
$(foreach h,$(HEADERS) $(CPP_HEADER),$(eval $(BUILD)/include/raftguard/$(notdir $h): $h ; @mkdir -p $$(@D) && cp $$< $$@))

COMPILE  = $(CC) $(CPPFLAGS) $(CFLAGS)
# -Werror changes no object, so nothing is compiled again when it comes or goes.
RECORDED = $(filter-out -Werror,$(COMPILE))
$(B)/obj/%.o: %.c $(HEADERS_SEEN) $$(call if_changed,$$@.flags,$$(RECORDED)) | $(STAGED) $(BUILD)/has-$$(call job_of,$$*)
	@mkdir -p $(@D); rm -f $@.flags
	$(call say,cc,$<) $(COMPILE) -MMD -MP -c $< -o $@
	@$(call record,$@.flags,$(RECORDED))

# This layer defines no failpoints, so it does without the constructor by which failpoint.h registers them.
$(B)/obj/failpoints/%.o: CPPFLAGS += -DRGUARD_FP_ITSELF_

# A test build knows the name of every switch in the sources, and refuses any other.
ifneq ($(filter -DRGUARD_TESTING,$(CPPFLAGS)),)
SWITCH_NAMES := $(shell sh tests/lib/switches.sh | sed 's/.*/"&",/' | tr -d '\n')
$(B)/obj/guard/support/testing.o: CPPFLAGS += -DRGUARD_SWITCH_NAMES='$(SWITCH_NAMES)'
endif

# The watchdog process has no C library, and no runtime of any other kind.
$(B)/obj/raftlog/watchdog/process.o: override CFLAGS := $(filter-out --coverage -pg -fprofile-% -ftrivial-auto-var-init=%,$(CFLAGS)) \
    -ffreestanding -fno-sanitize=all -fno-stack-protector -fno-lto

# The process that prints a report unmaps the loader's tables, and so cannot bind a function at its first call.
$(B)/obj/guard/violation/%.o $(B)/obj/guard/support/output.o: override CFLAGS += -fno-plt
# Only assembly names the routine in this file, so link-time optimisation would leave it out.
$(B)/obj/guard/fault/exception.o: override CFLAGS += -fno-lto

# ---- libraries

lib: $(BUILD)/has-lib $(addprefix $(B)/,libraftguard.a libraftguard.so.0 libraftguard-needed.a raftguard.pc $(PRELOADS))

# Programs depend on the linker's flags through the archive.
$(B)/link.flags: TEXT := $(AR) $(LDFLAGS) $(LDLIBS) $(LIB_SRC)
$(B)/raftguard.map: TEXT := RAFTGUARD_0.1 { global: rguard_[!_]*; local: *; };
$(B)/link.flags $(B)/raftguard.map: $$(call if_changed,$$@,$$(TEXT))
	@mkdir -p $(@D); $(call record,$@,$(TEXT))

$(B)/libraftguard.a: $(LIB_OBJ) $(B)/link.flags
	@rm -f $@
	$(AR) qcs $@ $(LIB_OBJ)

# This is the name under which the archive with failpoints is installed.
$(B)/libraftguard-failpoints.a: $(B)/libraftguard.a
	ln -sf $(<F) $@

SHARED_OBJ := $(LIB_OBJ) $(call objects,deploy/link/order.c)
$(B)/libraftguard.so.0: $(SHARED_OBJ) $(B)/raftguard.map $(B)/link.flags
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-soname,libraftguard.so.0 \
	    $(if $(SANITIZE),,-Wl,-z,defs) -Wl,--version-script=$(B)/raftguard.map $(SHARED_OBJ) $(LDLIBS) -o $@
	@ln -sf libraftguard.so.0 $(B)/libraftguard.so

# Each of these files is an object under an archive's name, as glibc's libmcheck.a is, so -l always links it.
$(B)/obj/deploy/link/needed.o $(B)/obj/deploy/link/heap_needed.o: override CFLAGS += -fno-lto -g0
$(B)/libraftguard-needed.a: $(B)/obj/deploy/link/needed.o
$(B)/librguard-heap-needed.a: $(B)/obj/deploy/link/heap_needed.o
$(B)/libraftguard-needed.a $(B)/librguard-heap-needed.a:
	cp $< $@

$(B)/librguard-%.so: private LDFLAGS += -Wl,-soname,$(@F)
$(B)/librguard-foreign.so: $(FOREIGN:%.c=$(B)/obj/%.o) $(B)/link.flags
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared $< -ldl -o $@

$(B)/librguard-storage.so: $(PRELOAD:%.c=$(B)/obj/%.o) $(B)/libraftguard.a
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared $(if $(SANITIZE),,-Wl,-z,defs) \
	    -Wl,--exclude-libs,ALL,--as-needed $^ $(LDLIBS) -o $@

# ---- installation; deploy/install.mk builds what is installed, and adds the tools and the manual

# What is installed has no failpoints, unless the user has decided for the whole build. R is the folder of that build.
RELEASE  := $(if $(FAILPOINTS),,release)
R        := $(BUILD)$(RELEASE:%=/%)
TO       := $(DESTDIR)$(PREFIX)
TO_LIB   := $(DESTDIR)$(LIBDIR)

install: install-lib
install-lib: installable
	$(foreach p,$(PARTS),$(call install_part,$p))
	install -m 644 -t '$(TO_LIB)' $(addprefix $(R)/,libraftguard.a libraftguard-needed.a librguard-storage.so)
	install -m 644 $(BUILD)/libraftguard.a '$(TO_LIB)/libraftguard-failpoints.a'
	install -m 644 $(R)/libraftguard.so.0 '$(TO_LIB)/libraftguard.so.$(VERSION)'
	ln -sf libraftguard.so.$(VERSION) '$(TO_LIB)/libraftguard.so.0'
	ln -sf libraftguard.so.0 '$(TO_LIB)/libraftguard.so'
	$(call install_filled,$(LINK_PC),pkgconfig)
	$(call install_filled,raftguard-whole.cmake,cmake/raftguard)
	install -m 644 -t '$(TO)/include/raftguard' $(HEADERS) $(CPP_HEADER)

uninstall: uninstall-lib
uninstall-lib:
	rm -rf '$(TO)/include/raftguard' '$(TO_LIB)/cmake/raftguard'
	rm -f $(addprefix '$(TO_LIB)'/,libraftguard.a libraftguard-failpoints.a libraftguard-needed.a libraftguard.so* \
	    $(PRELOADS) $(foreach p,$(PARTS),$(FILES_$p) $(PC_$p:%=pkgconfig/%)) $(LINK_PC:%=pkgconfig/%))

# ---- everything else

# Targets that run programs depend on `built`, so that they compile in parallel without -j.
built:
	+@$(PARALLEL) all

RULES    := guard/heap/heap.mk deploy/parts.mk failpoints/tool/tool.mk \
    raftlog/main/main.mk raftlog/test_node/test_node.mk raftlog/tool/tools.mk examples/examples.mk \
    tests/tests.mk tests/system/system.mk tests/system/engines/engines.mk \
    tests/sim/sim.mk tests/fuzz/fuzz.mk tests/bench/bench.mk deploy/install.mk
include $(RULES)

help:
	@sed -n 's/^## \?//p' Makefile $(RULES) deploy/packages.mk

clean:
	rm -rf $(BUILD)

-include $(shell [ -d $(B)/obj ] && find $(B)/obj -name '*.d' 2>/dev/null)
