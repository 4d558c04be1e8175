/* SPDX-License-Identifier: Apache-2.0 */
/* This program has a bug that spoils stored data. Its state is one account, which account_in_memory.c keeps in
 * memory and rocksdb_account.cpp in RocksDB. Each is linked once with account_bug.c and once with account_fix.c.
 *
 *     add N ...    is a command that adds N to the balance; the rest of the line is padding
 *     bonus N      should do the same, but has the bug
 *     audit        is a command that changes nothing
 *     slip         changes nothing either, but adds 7 if it can remove the file slip-PID, and crashes if trap-PID exists
 *     ?            is a query
 *
 * Each is answered with the balance. The variable READER names the code that cannot bear a spoilt account:
 * command (audit), snapshot, digest or query. That code crashes, or hangs if the variable HANGS is set.
 * With PRINTS, each deposit prints a long line. */
#ifndef TESTS_ACCOUNT_H
#define TESTS_ACCOUNT_H

#include <raftguard/raftguard.h>

#ifdef __cplusplus
extern "C" {
#endif

struct account
{
    int64_t balance;
    int64_t is_spoilt;
};

void account_apply(struct account *a, const char *command, size_t len);
/* Crashes or hangs if @a is spoilt, and @reader is the one that READER names. */
void account_read(const struct account *a, const char *reader);
/* This is rguard_program.serve. */
int account_serve(void *user, rguard_service *service, int listener);

/* The builds differ in this function. */
void account_add_bonus(struct account *a, int64_t amount);
/* The stores differ in this one. It runs the command or query @line, and sets *@balance. */
int account_ask(rguard_service *service, const char *line, int64_t *balance);

#ifdef __cplusplus
}
#endif

#endif
