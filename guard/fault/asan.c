/* SPDX-License-Identifier: Apache-2.0 */
/* Turns AddressSanitizer's reports into violations, also if only the program was built with it.
 * Where faults restart the process, a report does. Otherwise ASan decides: if it halts on errors,
 * the process ends after the report. If it continues (halt_on_error=0), the bad store happens, and
 * the open window ends as IMPRECISE.
 *
 * Invariant: nothing jumps out of a report, because ASan's lock would stay held. */
#include "guard/fault/fault.h"
#include "guard/violation/crash.h"
#include "guard/violation/restart.h"

#if !RGUARD__ASAN
#define FROM_ASAN __attribute__((weak, visibility("default")))
FROM_ASAN void __asan_set_error_report_callback(void (*callback)(const char *));
FROM_ASAN void *__asan_get_report_address(void);
FROM_ASAN void *__asan_get_report_pc(void);
FROM_ASAN void *__asan_get_report_bp(void);
FROM_ASAN int __asan_get_report_access_type(void);
#endif

/* rguard-sanitize looks for this text in a program, to learn how its library was compiled. */
static const char built_for[] __attribute__((used, retain)) =
    "libraftguard is built for "
#if RGUARD__ASAN
    "asan";
#elif RGUARD__TSAN
    "tsan";
#else
    "no sanitizer";
#endif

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
    if (rguard__restarts()) {
        /* A report of a bad free has no pc. */
        const bool located = v.pc != 0;
        v.pc = located ? v.pc : (uintptr_t)__builtin_return_address(0);
        rguard__die_at(&v,
                       (uintptr_t)(located ? __asan_get_report_bp() : __builtin_frame_address(0)));
    }
    rguard__detected(&v);
    rguard__crash_note(&v);
    if (w != NULL && !w->reported) {
        w->violation = v;
        w->reported = true;
    } else {
        rguard__record(&v);
    }
}

/* Without instrumentation the callback is set only for apply guards, since it replaces any that
 * the program has set. */
void rguard__asan_listen(bool always)
{
#if RGUARD__ASAN
    (void)always;
    __asan_set_error_report_callback(on_asan_report);
#else
    if (always && __asan_set_error_report_callback != NULL) {
        __asan_set_error_report_callback(on_asan_report);
    }
#endif
}
