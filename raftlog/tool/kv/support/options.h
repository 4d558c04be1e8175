/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_OPTIONS_H
#define KV_OPTIONS_H

#include "raftlog/main/address.h"
#include "raftlog/main/log_lines.h"
#include "raftlog/main/parts.h"

/* A node's command line. */

/* The parsed options. A text that was not given is NULL or empty. */
struct kv_settings
{
    /* This has the flags that all nodes share. Its addresses point to the fields below. */
    struct rguard_replica_options shared;
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    char listen[ADDRESS_CAP], peer_address[RGUARD_MAX_MEMBERS][ADDRESS_CAP];
    char address[ADDRESS_CAP], bind[ADDRESS_CAP], join[ADDRESS_CAP];
    char metrics[ADDRESS_CAP];
    const char *events, *client_cert, *client_key, *users;
    int64_t stretch_us; /* This is from RGUARD_KV_STRETCH. */
    bool bare, lmdb, unguarded, exit_when_removed;
};

/* Parses the command line into @set. Returns -1 if the node is to run. Otherwise it has printed the
 * help, the version or an error, and returns the exit code. */
int kv_options_parse(int argc, char **argv, struct kv_settings *set);

#endif
