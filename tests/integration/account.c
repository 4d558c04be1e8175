/* SPDX-License-Identifier: Apache-2.0 */
/* The commands and the clients of account.h. */
#include "account.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#define LINE_BYTES 65536

static rguard_service *the_service;

void account_read(const struct account *a, const char *reader)
{
    const char *chosen = getenv("READER");
    if (!a->is_spoilt || chosen == NULL || strcmp(chosen, reader) != 0) {
        return;
    }
    while (getenv("HANGS") != NULL) {
        (void)dprintf(STDERR_FILENO, "the %s hangs\n", reader);
        (void)pause();
    }
    __builtin_trap();
}

static void slip(struct account *a)
{
    char name[32];
    snprintf(name, sizeof name, "trap-%d", (int)getpid());
    if (access(name, F_OK) == 0) {
        __builtin_trap();
    }
    snprintf(name, sizeof name, "slip-%d", (int)getpid());
    a->balance += unlink(name) == 0 ? 7 : 0;
}

void account_apply(struct account *a, const char *command, size_t len)
{
    char words[32] = "";
    memcpy(words, command, MIN(len, sizeof words - 1));
    const int64_t amount = strtoll(words + strcspn(words, " "), NULL, 10);
    if (strncmp(words, "add ", 4) == 0) {
        a->balance += amount;
        /* In some languages a failed print is fatal. */
        if (getenv("PRINTS") != NULL && dprintf(STDOUT_FILENO, "%9999s\n", "") < 0) {
            abort();
        }
    } else if (strncmp(words, "bonus ", 6) == 0) {
        account_add_bonus(a, amount);
    } else if (strcmp(words, "slip") == 0) {
        slip(a);
    } else {
        account_read(a, "command");
    }
}

static void *talk(void *client)
{
    const int fd = (int)(intptr_t)client;
    char line[LINE_BYTES] = "";
    size_t len = 0;
    for (ssize_t n = 1; n > 0 && strchr(line, '\n') == NULL; len += (size_t)MAX(n, 0)) {
        n = read(fd, line + len, sizeof line - 1 - len);
    }
    line[strcspn(line, "\n")] = '\0';
    int64_t balance = 0;
    const int rv = account_ask(the_service, line, &balance);
    if (rv == 0) {
        (void)dprintf(fd, "%" PRId64 "\n", balance);
    } else {
        (void)dprintf(fd, "ERR %s\n", rguard_strerror(rv));
    }
    (void)close(fd);
    return NULL;
}

int account_serve(void *user, rguard_service *service, int listener)
{
    (void)user;
    the_service = service;
    for (int fd; (fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC)) >= 0;) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, talk, (void *)(intptr_t)fd) != 0) {
            abort();
        }
        (void)pthread_detach(thread);
    }
    return 0;
}
