/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTS_WAL_BORROW_H
#define RGUARD_TESTS_WAL_BORROW_H

#include "wal/log/log.h"

/* Lets a forked child queue appends in its copy of the log @w, although its parent has the lock. The child
 * must end before they are written. */
static inline void borrow_log(rguard_wal *w)
{
    w->lock = NULL;
}

#endif
