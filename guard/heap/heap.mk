# SPDX-License-Identifier: Apache-2.0
# The guarded heap is a library of its own, which needs nothing but the C library.

HEAP_OBJ := $(call objects,guard/heap/*.c)

# The heap defines malloc() and memcpy(), so the compiler must not call them on its own account. C++'s new throws
# through its frames, and a report follows their frame pointers.
$(HEAP_OBJ): override CFLAGS += -fno-builtin -U_FORTIFY_SOURCE -Wp,-U_FORTIFY_SOURCE -fexceptions -fno-lto -fno-plt \
    -fno-omit-frame-pointer

# Both libraries are made from one object, which has a private copy of what the heap uses of guard. A program that
# takes any function from the archive thus gets them all.
$(B)/obj/heap.o: $(HEAP_OBJ) $(B)/obj/guard.a
	$(call say,ld,$@) $(CC) -r -nostdlib $(FINISH_LTO) $^ -o $@.tmp
	$(OBJCOPY) --localize-hidden --wildcard --localize-symbol='!rguard_heap_interface' \
	    --localize-symbol='!rguard_heap_checks' --localize-symbol='!rguard_heap_realign' \
	    --localize-symbol='rguard_*' $@.tmp $@
	@rm $@.tmp
OBJCOPY  ?= $(shell $(CC) -print-prog-name=objcopy)

$(B)/librguard-heap.a: $(B)/obj/heap.o
	@rm -f $@
	$(AR) qcs $@ $<

# All symbols are bound at once, because the dynamic linker may allocate.
$(B)/librguard-heap.so: $(B)/obj/heap.o
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-z,defs,-z,now,-z,nodelete $< -o $@

# Code with compiled-in checks links this library, and gets its flags from the two files.
CHECKS_OBJ := $(call objects,guard/heap/checks/*.c)
$(CHECKS_OBJ): override CFLAGS += -fno-builtin -U_FORTIFY_SOURCE -Wp,-U_FORTIFY_SOURCE -fno-lto -fno-omit-frame-pointer
$(B)/librguard-checks.so: $(CHECKS_OBJ)
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-z,defs,-z,now,-z,nodelete,-z,initfirst $^ -o $@
$(B)/rguard-checks.%: guard/heap/checks/rguard-checks.%
	@mkdir -p $(@D); cp $< $@

# These are what a checked program in this tree depends on, is compiled with, and is linked with.
CHECKS_FILES := $(B)/rguard-checks.specs $(B)/rguard-checks.flags
CHECKS_CFLAGS := -specs=$(B)/rguard-checks.specs @$(B)/rguard-checks.flags
CHECKS_LIBS := -L$(B) -Wl,-rpath,$(abspath $(B)) -Wl,--push-state,--no-as-needed,-lrguard-checks,-lrguard-heap,--pop-state

# jemalloc's own functions and the aliases must reach the heap by tail calls, whatever flags the rest is built with.
JEMALLOC_OBJ := $(call objects,guard/heap/jemalloc/*.c)
$(JEMALLOC_OBJ) $(call objects,guard/heap/aliases.c): override CFLAGS := \
    $(filter-out --coverage -pg -fprofile-% -finstrument-functions%,$(CFLAGS)) \
    -O2 -foptimize-sibling-calls -fno-builtin -fno-stack-protector -fno-lto -fno-plt -fexceptions -U_FORTIFY_SOURCE
$(B)/librguard-jemalloc.so: $(JEMALLOC_OBJ)
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-z,defs,-z,now $^ -o $@

# A sanitizer has a heap of its own.
HEAP     := $(if $(SANITIZE),,librguard-heap.so librguard-heap.a librguard-jemalloc.so librguard-checks.so \
    $(notdir $(CHECKS_FILES)))
lib: $(HEAP:%=$(B)/%)
$(B)/raftguard-heap.pc: | $(B)/librguard-heap-needed.a
