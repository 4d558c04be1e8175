/* SPDX-License-Identifier: Apache-2.0 */
/* A fault may be that of a reader, which meets data that a much earlier command has spoilt. So a replay bisects
 * its log for the first entry after which the failing callback fails:
 *
 *     the replay       meets the fault, and restarts the process in place with an order
 *     the new image    searches, before main() has run (search.c)
 *     each try         is a child of that image, which goes on into main(). It replays the entries up to some
 *                      index, and then runs the callback (try.c)
 *
 * Only a new process can load a snapshot anew: the engine may have crashed, and has threads, locks and files. */
#ifndef RGUARD_RAFTLOG_REPLAY_SEARCH_H
#define RGUARD_RAFTLOG_REPLAY_SEARCH_H

#include <stdint.h>

/* A try ends with one of these, which is the thing that has failed. */
enum rguard_probe {
    RGUARD_PROBE_NONE,
    RGUARD_PROBE_COMMAND,
    RGUARD_PROBE_SNAPSHOT,
    RGUARD_PROBE_DIGEST,
    /* A bundle has no query, and only the program can make one. So the try serves the client in
     * RGUARD_REPLAY_QUERY. */
    RGUARD_PROBE_QUERY
};

struct rguard_search_order
{
    enum rguard_probe probe;
    /* The search is among the entries after the snapshot at @base, up to @last. A failing command follows @last. */
    uint64_t base, last;
    /* A try hangs if it spends so many ms in one entry, or in the probe. */
    uint64_t timeout_ms;
    /* These fields of the engine tell which commands begin with a time. */
    uint64_t flags, stamp_version;
    /* The replay has met this fault, and ends with it after the search. If the text is empty, the replay is
     * yet to be run. */
    char fault[256];
};

/* Makes room for an order. Call it before a fault can come. */
void rguard__search_prepare(void);
/* Returns true in a try, and after a search. */
bool rguard__search_has_begun(void);
/* Returns false in a try, after a search, under a debugger, and without room for an order. */
bool rguard__search_is_possible(void);
/* Replaces the process by one that carries @order out. It returns if no search is possible, or if the process
 * cannot be replaced. It is signal-safe. */
void rguard__search(const struct rguard_search_order *order);

#endif
