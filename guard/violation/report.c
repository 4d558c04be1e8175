/* SPDX-License-Identifier: Apache-2.0 */
/* Writes the report of a fatal violation. */
#include "guard/violation/report.h"

#include <string.h>
#include <unistd.h>

void rguard__print_report(const struct rguard_violation *v, bool wait)
{
    const char *kind = rguard_violation_kind_name(v->kind);
    (void)wait;
    (void)!write(STDERR_FILENO, kind, strlen(kind));
    (void)!write(STDERR_FILENO, "\n", 1);
}
