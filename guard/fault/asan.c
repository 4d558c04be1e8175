/* SPDX-License-Identifier: Apache-2.0 */
/* Turns AddressSanitizer's reports into violations. If ASan halts on errors, the process ends after
 * the report. If it continues (halt_on_error=0), the bad store happens, and the open window ends as
 * IMPRECISE.
 *
 * Invariant: nothing jumps out of a report, because ASan's lock would stay held. */
#include "guard/fault/fault.h"

#if RGUARD__ASAN
static void on_asan_report(const char *text)
{
    (void)text;
    struct rguard_violation v;
    rguard_window *w = rguard__thread.window;
    rguard__violation_init(&v, RGUARD_V_ASAN, RGUARD_CLASS_IMPRECISE, NULL,
                           (uintptr_t)__asan_get_report_address(),
                           (uintptr_t)__asan_get_report_pc());
    struct rguard_violation placed = v;
    rguard__attribute(&placed, SIGSEGV);
    v.arena_id = placed.arena_id;
    memcpy(v.arena, placed.arena, sizeof v.arena);
    v.offset = placed.offset;
    v.access = __asan_get_report_access_type() != 0 ? RGUARD_ACCESS_WRITE : RGUARD_ACCESS_READ;
    rguard__detected(&v);
    if (w != NULL && !w->reported) {
        w->violation = v;
        w->reported = true;
    } else {
        rguard__record(&v);
    }
}
#endif

void rguard__asan_listen(void)
{
#if RGUARD__ASAN
    __asan_set_error_report_callback(on_asan_report);
#endif
}
