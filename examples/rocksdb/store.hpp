/* SPDX-License-Identifier: Apache-2.0 */
/* A store of strings on RocksDB. A command is "key value key value ...", and sets them all. */
#pragma once

#include <raftguard/raftlog.h>

#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace store {

/* Returns the callbacks for the replica. */
const rguard_engine *engine();

/* Keeps the database in the folder "db" of the replica's @directory. Call it before the start. */
void set_directory(const char *directory);

/* Sets @value to that of @key, if it has one. Call it from the body of a query, and return its
 * result from there: RGUARD_ECORRUPT makes the replica rebuild a damaged database. */
int get(std::string_view key, std::optional<std::string> &value);

/* Closes the database. Call it after the replica has closed. */
void close();

/* Splits @text at its spaces. */
std::vector<std::string_view> words_of(std::string_view text);

}  // namespace store
