/* SPDX-License-Identifier: Apache-2.0 */
/* This build of account.h has the bug. */
#include "account.h"

void account_add_bonus(struct account *a, int64_t amount)
{
    a->balance += 2 * amount;
    a->is_spoilt = 1;
}
