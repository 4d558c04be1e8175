/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_MAIN_PAGES_H
#define RGUARD_MAIN_PAGES_H

/* What port.c needs of pages.c. All calls come from the thread of the port's loop. */

#include "parts.h"

/* At most this many requests wait for their pages. */
#define RGUARD__WAITERS 32u

/* This callback ends the @request with an HTTP @status and a @text, which it has to copy. */
typedef void (*rguard__reply_fn)(void *request, unsigned status, const char *text);

/* Has requests ended by @reply from now on. @metrics may be NULL, and gets @user. */
void rguard__pages_open(rguard__reply_fn reply, rguard_metrics_cb metrics, void *user);

/* Takes a @request for @path, which is answered in this call or in rguard__pages_step(). */
void rguard__pages_request(void *request, const char *path);

/* Answers what can be answered. Returns after how many ms to call it again, or 0 if nobody waits. */
unsigned rguard__pages_step(void);

/* Answers all requests that wait, and forgets the replica. */
void rguard__pages_close(void);

#endif
