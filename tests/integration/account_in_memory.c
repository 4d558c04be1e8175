/* SPDX-License-Identifier: Apache-2.0 */
/* This store keeps the account of account.h in memory. The variable APPLY_TIMEOUT sets apply_timeout_ms. */
#include "account.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define TIMEOUT_MS 10000

static struct account account;

static int apply(void *user, uint64_t index, const void *command, size_t len, void **result)
{
    (void)user, (void)index;
    account_apply(&account, command, len);
    *result = &account.balance;
    return 0;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    account_read(&account, "snapshot");
    *data = malloc(sizeof account);
    if (*data == NULL) {
        return -ENOMEM;
    }
    *len = sizeof account;
    memcpy(*data, &account, *len);
    return 0;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    account = len == sizeof account ? *(const struct account *)data : (struct account){0, 0};
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    account_read(&account, "digest");
    return (uint64_t)account.balance;
}

static void copy_balance(void *balance, void *result)
{
    *(int64_t *)balance = *(const int64_t *)result;
}

static int look(void *balance, const void *query, size_t len)
{
    (void)query, (void)len;
    account_read(&account, "query");
    copy_balance(balance, &account.balance);
    return 0;
}

int account_ask(rguard_service *service, const char *line, int64_t *balance)
{
    return line[0] == '?'
               ? rguard_query(service, line, 1, TIMEOUT_MS, look, balance)
               : rguard_submit(service, line, strlen(line), TIMEOUT_MS, copy_balance, balance);
}

static int configure(void *user, struct rguard_replica_options *options)
{
    const char *ms = getenv("APPLY_TIMEOUT");
    (void)user;
    options->apply_timeout_ms = ms != NULL ? strtoul(ms, NULL, 10) : 0;
    return 0;
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .restore = restore,
                                         .digest = digest};
    const struct rguard_program program = {
        .size = sizeof program, .engine = &engine, .serve = account_serve, .configure = configure};
    return rguard_main(&program, argc, argv);
}
