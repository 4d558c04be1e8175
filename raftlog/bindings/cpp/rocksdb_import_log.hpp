/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp inspects the write-ahead log of a database that is imported, while RocksDB replays it.
 * RocksDB takes a record that it cannot apply for the end of the log, and drops the rest in silence.
 *
 * Invariant: a batch is replayed only if each of its records is of a kind that is named here. So a kind that
 * a later RocksDB adds is refused. */
#pragma once

#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/wal_filter.h>

namespace raftguard::rocks::detail {

inline constexpr const char *HAS_MERGES =
    "it has merge operands; with your program, flush all families and compact them by "
    "CompactRange() with BottommostLevelCompaction::kForce";

class LogInspector : public rocksdb::WalFilter, rocksdb::WriteBatch::Handler
{
  public:
    /* The log is replayed with these @options, whose filter is the program's own, or null. */
    explicit LogInspector(const rocksdb::DBOptions &options)
        : inner(options.wal_filter), replays_two_phases(options.allow_2pc)
    {
    }

    /* Returns why the replayed log cannot be imported, or an empty text. */
    std::string objection() const
    {
        if (why.empty() && !prepared.empty()) {
            return "it has a prepared transaction; with your program, commit or roll back each of "
                   "GetAllPreparedTransactions()";
        }
        return why;
    }

    const char *Name() const override
    {
        return "raftguard.LogInspector";
    }

    void ColumnFamilyLogNumberMap(const std::map<uint32_t, uint64_t> &logs,
                                  const std::map<std::string, uint32_t> &ids) override
    {
        if (inner != nullptr) {
            inner->ColumnFamilyLogNumberMap(logs, ids);
        }
    }

    WalProcessingOption LogRecordFound(unsigned long long log, const std::string &file,
                                       const rocksdb::WriteBatch &batch,
                                       rocksdb::WriteBatch *changed, bool *is_changed) override
    {
        if (inner != nullptr) {
            const WalProcessingOption wish =
                inner->LogRecordFound(log, file, batch, changed, is_changed);
            if (wish != WalProcessingOption::kContinueProcessing) {
                return wish;
            }
        }
        sequence = sequence_of(batch);
        const Status status = (*is_changed ? *changed : batch).Iterate(this);
        if (status.ok()) {
            return WalProcessingOption::kContinueProcessing;
        }
        /* A record that this class does not know has failed in the base class. */
        if (why.empty()) {
            why = needs_its_program(status.ToString());
        }
        return WalProcessingOption::kStopReplay;
    }

  private:
    rocksdb::WalFilter *const inner;
    const bool replays_two_phases;
    std::string why;
    /* These transactions have been neither committed nor rolled back. */
    std::set<std::string> prepared;
    bool is_preparing = false;
    /* The replay gives the next change the first of these numbers, and has used those below the second. */
    uint64_t sequence = 0, unused = 0;

    /* A batch begins with its sequence number, in little-endian order. */
    static uint64_t sequence_of(const rocksdb::WriteBatch &batch)
    {
        uint64_t number = 0;
        for (size_t i = sizeof number; i-- > 0;) {
            number = number << 8 | uint8_t(batch.Data()[i]);
        }
        return number;
    }

    static std::string needs_its_program(const std::string &detail)
    {
        return "only your program can replay its write-ahead log (" + detail +
               "); with your program, end all transactions, write any key, and flush all families";
    }

    Status refuse(const std::string &reason)
    {
        why = reason;
        return Status::Aborted();
    }

    Status change()
    {
        /* A prepared change gets its number from the commit. */
        if (is_preparing) {
            return Status::OK();
        }
        /* Other write policies than WRITE_COMMITTED give a whole batch one number. The replay gives one to each
         * change, and an older value would then hide a newer one. */
        if (sequence < unused) {
            return refuse(needs_its_program("the sequence numbers of its batches overlap"));
        }
        unused = ++sequence;
        return Status::OK();
    }

    /* Without allow_2pc, RocksDB would skip the log that has the changes of such a transaction. */
    Status phase()
    {
        return replays_two_phases ? Status::OK()
                                  : refuse(needs_its_program("it has a two-phase commit"));
    }

    Status PutCF(uint32_t, const Slice &, const Slice &) override
    {
        return change();
    }

    /* The import reads all pairs afterwards, and refuses any columns that are left. */
    Status PutEntityCF(uint32_t, const Slice &, const Slice &) override
    {
        return change();
    }

    Status DeleteCF(uint32_t, const Slice &) override
    {
        return change();
    }

    Status SingleDeleteCF(uint32_t, const Slice &) override
    {
        return change();
    }

    Status DeleteRangeCF(uint32_t, const Slice &, const Slice &) override
    {
        return change();
    }

    Status MergeCF(uint32_t, const Slice &, const Slice &) override
    {
        return refuse(HAS_MERGES);
    }

    /* A TransactionDB begins each batch with this. */
    Status MarkNoop(bool) override
    {
        return Status::OK();
    }

    Status MarkBeginPrepare(bool) override
    {
        is_preparing = true;
        return phase();
    }

    Status MarkEndPrepare(const Slice &name) override
    {
        is_preparing = false;
        prepared.insert(name.ToString());
        return phase();
    }

    Status MarkCommit(const Slice &name) override
    {
        prepared.erase(name.ToString());
        return phase();
    }

    Status MarkRollback(const Slice &name) override
    {
        return MarkCommit(name);
    }

    /* With these two, RocksDB fails on what any other policy than WRITE_COMMITTED has prepared. */
    OptionState WriteAfterCommit() const override
    {
        return OptionState::kEnabled;
    }

    OptionState WriteBeforePrepare() const override
    {
        return OptionState::kDisabled;
    }
};

}  // namespace raftguard::rocks::detail
