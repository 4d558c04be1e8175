/* SPDX-License-Identifier: Apache-2.0 */
/* This build of account.h has the fix. */
#include "account.h"

void account_add_bonus(struct account *a, int64_t amount)
{
    a->balance += amount;
}
