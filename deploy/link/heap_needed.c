/* SPDX-License-Identifier: Apache-2.0 */
/* raftguard-heap.pc links this object before the guarded heap. It has no code, and only asks for a
 * symbol of the heap, so that --as-needed keeps that library in a program that never calls it by name.
 * A flag such as --push-state cannot replace this object, since cgo rejects it. */
extern void rguard_heap_interface(void);

/* Under --gc-sections, lld counts only the references of the sections that it keeps. */
#if __has_attribute(retain)
__attribute__((retain))
#endif
__attribute__((used)) static void (*const needed)(void) = rguard_heap_interface;
