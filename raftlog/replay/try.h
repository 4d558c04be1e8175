/* SPDX-License-Identifier: Apache-2.0 */
/* A try of a search (search.h) is a child process. It shares one page with its parent, which so learns how far
 * the try has got, however that ends. */
#ifndef RGUARD_RAFTLOG_REPLAY_TRY_H
#define RGUARD_RAFTLOG_REPLAY_TRY_H

#include "raftlog/replay/search.h"

#include <limits.h>
#include <stdatomic.h>

#define RGUARD_TRY_TEXT 512u

/* A try goes through these stages in this order. It SERVES in place of the last two if it probes with a query. */
enum rguard_try_stage {
    RGUARD_TRY_LOADS,
    RGUARD_TRY_APPLIES,
    RGUARD_TRY_SERVES,
    RGUARD_TRY_PROBES,
    RGUARD_TRY_HAS_PASSED
};

struct rguard_try_page
{
    /* The parent sets these. The try applies the entries up to @upto, and then runs the probe of the order. */
    struct rguard_search_order order;
    uint64_t upto;

    _Atomic enum rguard_try_stage stage;
    /* This grows with each entry and each MiB that the try reads. */
    _Atomic uint64_t progress;
    /* So many queries have begun, and have returned. */
    _Atomic uint64_t queries_begun, queries_ended;
    /* The try has met this fault, unless the text is empty. */
    char fault[RGUARD_TRY_TEXT];
    char scratch[PATH_MAX]; /* The parent removes this directory, unless the path is empty. */
};

enum rguard_try_outcome {
    RGUARD_TRY_PASSES,
    RGUARD_TRY_FAILS,
    /* The try says nothing about the entries, since it has not loaded the snapshot or got no query. */
    RGUARD_TRY_IMPOSSIBLE,
    /* The caller is now the try, and is to go on into main(). */
    RGUARD_TRY_IS_HERE
};

/* Forks a try of @order with the entries up to @upto, and waits for its outcome. Unless it passes, @how says why
 * not. The process must not have run the program's code yet. */
enum rguard_try_outcome rguard__try_run(const struct rguard_search_order *order, uint64_t upto,
                                        char how[RGUARD_TRY_TEXT]);
/* Returns the page of this process if it is a try, and otherwise NULL. */
struct rguard_try_page *rguard__try_page(void);

#endif
