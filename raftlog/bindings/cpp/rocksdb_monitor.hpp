/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp shows RocksDB's warnings in the node's log, and its figures in /metrics. */
#pragma once

#include <raftguard/log.h>
#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/listener.h>

#include <cstdarg>

namespace raftguard::rocks::detail {

/* This takes the place of the file LOG, on whose first failed write some builds of RocksDB abort. */
class NodeLog : public rocksdb::Logger
{
    const void *engine;

  public:
    /* The lines are those of the replica with this engine.user. */
    explicit NodeLog(const void *user) : Logger(rocksdb::WARN_LEVEL), engine(user)
    {
    }

    void Logv(const rocksdb::InfoLogLevel level, const char *format, va_list arguments) override
    {
        /* The header has the highest level, but only lists the options. */
        if (level < rocksdb::WARN_LEVEL || level == rocksdb::HEADER_LEVEL) {
            return;
        }
        char line[700] = "RocksDB: ";
        const size_t at = std::strlen(line);
        std::vsnprintf(line + at, sizeof line - at, format, arguments);
        if (char &last = line[std::strlen(line) - 1]; last == '\n') {
            last = '\0';
        }
        rguard_engine_log(engine, level == rocksdb::WARN_LEVEL ? RGUARD_LOG_WARN : RGUARD_LOG_ERROR,
                          line);
    }

    /* A line without a level is no warning. */
    void Logv(const char *, va_list) override
    {
    }
};

class Metrics : public rocksdb::EventListener
{
    std::atomic<uint64_t> stalls = 0;

  public:
    void OnStallConditionsChanged(const rocksdb::WriteStallInfo &info) override
    {
        stalls += info.condition.prev == rocksdb::WriteStallCondition::kNormal;
    }

    /* Returns the Prometheus text for @database. docs/operate/monitoring.md lists the names. */
    std::string text(const Database &database) const
    {
        using Names = rocksdb::DB::Properties;
        const auto of_all = [&](const std::string &name) {
            uint64_t value = 0;
            database.db->GetIntProperty(name, &value);
            return value;
        };
        const auto sum = [&](const std::string &name) { return database.sum_of(name); };
        const bool is_stalled =
            of_all(Names::kIsWriteStopped) != 0 || of_all(Names::kActualDelayedWriteRate) != 0;
        return sample("gauge", "size_bytes", "The database's tables and blob files.",
                      sum(Names::kLiveSstFilesSize) + sum(Names::kLiveBlobFileSize)) +
               sample("gauge", "tables", "The number of its tables.", database.n_tables()) +
               sample("gauge", "pending_compaction_bytes", "What compactions have yet to rewrite.",
                      sum(Names::kEstimatePendingCompactionBytes)) +
               sample("gauge", "write_stalled", "1 while RocksDB slows or stops writes.",
                      is_stalled) +
               sample("counter", "write_stalls_total", "How often it has begun to.", stalls);
    }

  private:
    static std::string sample(const char *type, const char *suffix, const char *help,
                              uint64_t value)
    {
        const std::string name = std::string("raftguard_rocksdb_") + suffix + ' ';
        return "# HELP " + name + help + "\n# TYPE " + name + type + '\n' + name +
               std::to_string(value) + '\n';
    }
};

}  // namespace raftguard::rocks::detail
