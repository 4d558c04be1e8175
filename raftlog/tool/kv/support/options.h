/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_OPTIONS_H
#define KV_OPTIONS_H

#include "raftlog/tool/common/address.h"

#include <raftguard/raftlog.h>

/* A node's command line. */

#define EXIT_REMOVED 3
#define EXIT_USAGE   64
#define EXIT_SPEC    78 /* RGUARD_FAILPOINTS is malformed or refused. */

/* The parsed options. A text that was not given is NULL or empty. */
struct kv_settings
{
    uint64_t id;
    char listen[KV_ADDRESS_CAP], peer_address[RGUARD_MAX_MEMBERS][KV_ADDRESS_CAP];
    char address[KV_ADDRESS_CAP], bind[KV_ADDRESS_CAP], join[KV_ADDRESS_CAP];
    char metrics[KV_ADDRESS_CAP];
    const char *events;
    struct rguard_peer peers[RGUARD_MAX_MEMBERS];
    size_t n_peers;
    const char *dir, *trace;
    const char *announce, *listen_as_given;
    const char *key_file, *cert, *cert_key, *ca;
    const char *client_cert, *client_key, *users;
    unsigned election_ms, heartbeat_ms, stall_ms, snapshot_threshold, digest_every;
    uint64_t image_every;
    int64_t priority;
    int64_t stretch_us; /* This is from RGUARD_KV_STRETCH. */
    int on_repeat;      /* This is an enum rguard_on_repeat. */
    bool no_notice, no_repair, torn_waits, unwatched, bare, lmdb, unguarded, exit_when_removed;
    int founding; /* This is an enum rguard_founding_mode. */
};

/* Parses the command line into @set. Returns -1 if the node is to run. Otherwise it has printed the
 * help, the version or an error, and returns the exit code. */
int kv_options_parse(int argc, char **argv, struct kv_settings *set);

/* Prints "rguard-kv: @what: @why" on standard error, and returns @code. */
int kv_complain(int code, const char *what, const char *why);

#endif
