/* SPDX-License-Identifier: Apache-2.0 */
/* Reads and changes PKRU, the register with a thread's rights to memory that has a protection key,
 * from inside a signal handler.
 *
 *     interrupted code    has rights of its own                  kept in the signal frame
 *     handler             may use key 0 only                     the kernel's default
 *     after its return    what the frame says                    a jump out brings nothing back
 *
 * A thread that existed before a key was handed out has no right to it at all, not even to read.
 *
 * Invariant: the functions that run in a handler touch only the register and the signal frame.
 *
 * @source Intel SDM 1, 13.4 (layout of an XSAVE area); Linux,
 * arch/x86/include/uapi/asm/sigcontext.h */
#include "guard/support/support.h"

#include <ucontext.h>

#if defined(__x86_64__)
#include <cpuid.h>

/* At this offset of the XSAVE area, the kernel describes the area's contents. */
#define SW_BYTES 464u
/* That description starts with this word if more than the legacy 512 bytes were saved. */
#define FP_XSTATE     0x46505853u
#define XSTATE_HEADER 512u
/* This is the number of PKRU among the XSAVE state components. */
#define PKRU       9u
#define DENY_READ  1u
#define DENY_WRITE 2u

/* This is PKRU's offset in the XSAVE area, or 0 if the processor or the kernel has no PKRU. */
static uint32_t pkru_offset;

void rguard__pkru_init(void)
{
    uint32_t a, b, c, d;
    if (__get_cpuid_count(7, 0, &a, &b, &c, &d) != 0 && (c & bit_OSPKE) != 0 &&
        __get_cpuid_count(0xd, PKRU, &a, &b, &c, &d) != 0) {
        pkru_offset = b;
    }
}

bool rguard__pkru_available(void)
{
    return pkru_offset != 0;
}

/* Returns where the signal frame of @context stores PKRU, or NULL. */
static uint32_t *saved(void *context)
{
    uint8_t *area = (uint8_t *)((ucontext_t *)context)->uc_mcontext.fpregs;
    uint32_t magic;
    uint64_t components;
    if (pkru_offset == 0 || area == NULL) {
        return NULL;
    }
    memcpy(&magic, area + SW_BYTES, sizeof magic);
    memcpy(&components, area + XSTATE_HEADER, sizeof components);
    return magic == FP_XSTATE && (components >> PKRU & 1) != 0
               ? (uint32_t *)(void *)(area + pkru_offset)
               : NULL;
}

void rguard__pkru_restore(void *context)
{
    const uint32_t *rights = saved(context);
    if (rights != NULL) {
        __asm__ volatile("wrpkru" : : "a"(*rights), "c"(0), "d"(0) : "memory");
    }
}

bool rguard__pkru_grant_read(void *context, int key)
{
    uint32_t *rights = saved(context);
    uint32_t shift = 2 * (uint32_t)key;
    if (rights == NULL || (*rights >> shift & DENY_READ) == 0) {
        return false;
    }
    *rights = (*rights & ~(DENY_READ << shift)) | DENY_WRITE << shift;
    return true;
}
#else
void rguard__pkru_init(void)
{
}
bool rguard__pkru_available(void)
{
    return false;
}
void rguard__pkru_restore(void *context)
{
    (void)context;
}
bool rguard__pkru_grant_read(void *context, int key)
{
    (void)context;
    (void)key;
    return false;
}
#endif
