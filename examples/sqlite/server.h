/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_SERVER_H
#define SQL_SERVER_H

#include <raftguard/raftlog.h>

/* The commands SET and GET use this table, which a new database has. */
#define SERVER_SCHEMA "CREATE TABLE kv(key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID"

/* Serves the clients of @replica at @address, on libuv's default loop. Returns NULL, or a text that
 * says why it cannot. */
const char *server_listen(const char *address, rguard_replica *replica);

#endif
