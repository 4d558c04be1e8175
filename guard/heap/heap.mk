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
	$(call say,ld,$@) $(CC) -r -nostdlib $^ -o $@.tmp
	$(OBJCOPY) --localize-hidden --wildcard --localize-symbol='!rguard_heap_interface' --localize-symbol='rguard_*' $@.tmp $@
	@rm $@.tmp
OBJCOPY  ?= $(shell $(CC) -print-prog-name=objcopy)

$(B)/librguard-heap.a: $(B)/obj/heap.o
	@rm -f $@
	$(AR) qcs $@ $<

# All symbols are bound at once, because the dynamic linker may allocate.
$(B)/librguard-heap.so: $(B)/obj/heap.o
	$(CC) $(CFLAGS) $(filter-out -rdynamic,$(LDFLAGS)) -shared -Wl,-z,defs,-z,now,-z,nodelete $< -o $@

# A sanitizer has a heap of its own.
HEAP     := $(if $(SANITIZE),,librguard-heap.so librguard-heap.a)
lib: $(HEAP:%=$(B)/%)
