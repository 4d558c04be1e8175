# SPDX-License-Identifier: Apache-2.0
# The parts that stand alone, without libraft, libuv and OpenSSL. Each is an archive of the library's own objects.
#
# A program that also links the whole library must get one copy of all state. So the whole library supplies the guard
# and the log: its files for pkg-config and CMake depend on these two parts, which puts their archives after it.
# link/needed.c keeps that order in force under -flto, and link/order.c refuses the other one. The failpoints are
# forced in instead, and replace the whole library's stubs.

##
## Parts that need no libraft: guard (with the heap), wal and fp (failpoints)
## make wal           build one
## make install-wal   install one; likewise install-guard and install-fp
PARTS    := guard wal fp
.PHONY: $(PARTS) $(PARTS:%=install-%) asked-parts

# A part installs FILES into LIBDIR, from the build in FROM.
FILES_guard   := librguard-guard.a librguard-foreign.so librguard-heap-needed.a $(HEAP)
FILES_wal     := librguard-wal.a
FILES_fp      := librguard-fp.a
FROM_guard    := $(R)
FROM_wal      := $(R)
FROM_fp       := $(BUILD)
HEADERS_guard := $(filter guard/%,$(HEADERS))
HEADERS_wal   := $(filter wal/%,$(HEADERS)) guard/version.h guard/error.h guard/crc32c.h
HEADERS_fp    := $(filter failpoints/%,$(HEADERS)) guard/version.h guard/error.h
PC_guard      := raftguard-guard.pc raftguard-heap.pc raftguard-checks.pc raftguard-jemalloc.pc
PC_wal        := raftguard-wal.pc
PC_fp         := raftguard-fp.pc

# ---- archives

in_library = $(filter $(addprefix $(B)/obj/,$(1)),$(LIB_OBJ))

# The code of a part is one object, which a program gets whole or not at all. What parts share stays in members of its
# own, so that it is taken only once.
SHARED_guard := $(call in_library,guard/support/%)
SHARED_fp    := $(call in_library,failpoints/language/% failpoints/control/env_check.o failpoints/control/disabled.o)
$(B)/obj/part-guard.o: $(filter-out $(SHARED_guard),$(call in_library,guard/%))
$(B)/obj/part-wal.o: $(call in_library,wal/%)
$(B)/obj/part-fp.o: $(filter-out $(SHARED_fp),$(call in_library,failpoints/%))
$(PARTS:%=$(B)/obj/part-%.o): $(B)/obj/part-%.o: $(B)/link.flags deploy/parts.mk
	$(call say,ld,$@) $(CC) -r -nostdlib $(FINISH_LTO) $(filter %.o,$^) -Wl,--defsym=rguard__part_$*=1 -o $@
# With -flto these objects are machine code nonetheless, or the symbol for order.c would be lost.
FINISH_LTO = $(if $(filter -flto%,$(CFLAGS)),$(if $(filter clang,$(COMPILER)),-flto,-flinker-output=nolto-rel))

$(B)/librguard-guard.a: $(B)/obj/part-guard.o $(SHARED_guard)
$(B)/librguard-fp.a: $(B)/obj/part-fp.o $(SHARED_fp) $(SHARED_guard)
$(B)/librguard-wal.a: $(B)/obj/part-wal.o $(B)/obj/part-fp.o $(SHARED_fp) $(SHARED_guard)
# The heap picks from this archive what it uses of the guard.
$(B)/obj/guard.a: $(call in_library,guard/%) $(B)/link.flags
$(PARTS:%=$(B)/librguard-%.a) $(B)/obj/guard.a:
	@rm -f $@
	$(AR) qcs $@ $(filter %.o,$^)

wal: $(BUILD)/has-wal
$(PARTS): $$(addprefix $(B)/,$$(FILES_$$@) $$(PC_$$@))
lib: $(PARTS)

# ---- installation

# $(call install_part,PART) is the commands that install it.
define install_part
install -D -m 644 -t '$(TO_LIB)' $(addprefix $(FROM_$(1))/,$(FILES_$(1)))
install -D -m 644 -t '$(TO)/include/raftguard' $(HEADERS_$(1))
$(call install_filled,$(PC_$(1)),pkgconfig)
$(call install_filled,raftguard-config.cmake raftguard-config-version.cmake,cmake/raftguard)

endef

# The parts that are asked for share objects and files, so one recipe builds and installs them all.
ASKED_PARTS := $(filter $(PARTS),$(patsubst install-%,%,$(filter install-%,$(MAKECMDGOALS))))
$(PARTS:%=install-%): asked-parts ; @:
asked-parts: | $(filter all built lib tools install $(PARTS),$(MAKECMDGOALS))
	+@$(if $(filter-out fp,$(ASKED_PARTS)),$(PARALLEL) VARIANT=$(RELEASE) $(filter-out fp,$(ASKED_PARTS)))
	+@$(if $(filter fp,$(ASKED_PARTS)),$(PARALLEL) VARIANT= fp)
	$(foreach p,$(ASKED_PARTS),$(call install_part,$p))
