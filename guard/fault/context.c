/* SPDX-License-Identifier: Apache-2.0 */
/* Decodes what the kernel passes to a signal handler, for x86-64 and arm64.
 *
 * Invariant: si_code is used only to tell real faults from signals that were sent. It never decides
 * which memory was hit, because a guard page and an unmapped page look alike. */
#include "guard/fault/fault.h"

#include <ucontext.h>

#if defined(__x86_64__)
#define PAGE_FAULT  14
#define ERROR_WRITE 2
#define TRAP_FLAG   0x100

static uint32_t access_of(const mcontext_t *mc)
{
    if (mc->gregs[REG_TRAPNO] != PAGE_FAULT) {
        return RGUARD_ACCESS_UNKNOWN;
    }
    return (mc->gregs[REG_ERR] & ERROR_WRITE) != 0 ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
}

static void read_registers(const mcontext_t *mc, struct rguard__signal *s)
{
    s->pc = (uintptr_t)mc->gregs[REG_RIP];
    s->sp = (uintptr_t)mc->gregs[REG_RSP];
    s->fp = (uintptr_t)mc->gregs[REG_RBP];
}

RGUARD__RAW uintptr_t rguard__leaf_caller(const struct rguard__signal *s)
{
    return *(const uintptr_t *)s->sp;
}

void rguard__single_step(const struct rguard__signal *s, bool on)
{
    greg_t *flags = &((ucontext_t *)s->context)->uc_mcontext.gregs[REG_EFL];
    *flags = on ? *flags | TRAP_FLAG : *flags & ~TRAP_FLAG;
}

#elif defined(__aarch64__)
#define ESR_CLASS(esr) ((esr) >> 26 & 0x3f)
#define ESR_CODE_ABORT 0x20
#define ESR_DATA_ABORT 0x24
#define ESR_WRITE      (1u << 6)
/* This bit marks cache maintenance, which is reported as a write but needs only read access. */
#define ESR_CACHE      (1u << 8)

/* Returns whether a read or a write faulted, from the exception syndrome (ESR), which is one of the
 * records that follow the registers.
 * @source Linux, arch/arm64/include/uapi/asm/sigcontext.h */
static uint32_t access_of(const mcontext_t *mc)
{
    struct esr_context r;
    for (size_t at = 0; at + sizeof r <= sizeof mc->__reserved; at += r.head.size) {
        memcpy(&r, mc->__reserved + at, sizeof r);
        if (r.head.size == 0) {
            break;
        }
        if (r.head.magic == ESR_MAGIC && ESR_CLASS(r.esr) == ESR_DATA_ABORT) {
            bool store = (r.esr & (ESR_WRITE | ESR_CACHE)) == ESR_WRITE;
            return store ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
        }
        if (r.head.magic == ESR_MAGIC && ESR_CLASS(r.esr) == ESR_CODE_ABORT) {
            return RGUARD_ACCESS_READ;
        }
    }
    return RGUARD_ACCESS_UNKNOWN;
}

static void read_registers(const mcontext_t *mc, struct rguard__signal *s)
{
    s->pc = (uintptr_t)mc->pc;
    s->sp = (uintptr_t)mc->sp;
    s->fp = (uintptr_t)mc->regs[29];
}

uintptr_t rguard__leaf_caller(const struct rguard__signal *s)
{
    return rguard__without_signature(
        (uintptr_t)((const ucontext_t *)s->context)->uc_mcontext.regs[30]);
}

void rguard__single_step(const struct rguard__signal *s, bool on)
{
    (void)s, (void)on;
}

#else
#error "the trap knows x86-64 and arm64"
#endif

/* Returns true if an instruction faulted and si_addr is valid. SI_KERNEL marks a fault without an
 * address, such as an access to a non-canonical one. */
static bool is_located(int sig, const siginfo_t *si)
{
    if (si->si_code <= 0 || si->si_code == SI_KERNEL || sig == SIGABRT) {
        return false;
    }
    return sig != SIGBUS || (si->si_code != BUS_MCEERR_AR && si->si_code != BUS_MCEERR_AO);
}

struct rguard__signal rguard__signal_read(int signo, siginfo_t *info, void *context)
{
    const mcontext_t *mc = &((const ucontext_t *)context)->uc_mcontext;
    struct rguard__signal s = {.signo = signo, .info = info, .context = context};
    read_registers(mc, &s);
    s.access = signo == SIGSEGV ? access_of(mc) : RGUARD_ACCESS_UNKNOWN;
    s.located = is_located(signo, info);
    s.sent = !s.located && info->si_code != SI_KERNEL;
    return s;
}
