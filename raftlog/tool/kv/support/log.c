/* SPDX-License-Identifier: Apache-2.0 */
#include "log.h"

void kv_log(int level, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    log_vsay(level, fmt, ap);
    va_end(ap);
}
