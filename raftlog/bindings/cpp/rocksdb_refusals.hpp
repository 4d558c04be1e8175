/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb_db.hpp refuses the methods of rocksdb::DB that a replicated database does not offer.
 *
 * Invariant: this class knows no database. So a method that a later RocksDB adds cannot reach one. If it is
 * pure, the program does not compile, and otherwise its default can only call the other methods. */
#pragma once

#include <raftguard/log.h>
#include <raftguard/rocksdb_setup.hpp>

#include <cstdlib>
#include <mutex>

namespace raftguard::rocks::detail {

/* The first of these is for one method of each name, and keeps its overloads visible. */
#define RGUARD_REFUSE(name, parameters) \
    using rocksdb::DB::name;            \
    RGUARD_REFUSE_TOO(name, parameters)
#define RGUARD_REFUSE_TOO(name, parameters) \
    Status name parameters override         \
    {                                       \
        return refusal(#name);              \
    }
#define RGUARD_IGNORE(name, parameters) \
    void name parameters override       \
    {                                   \
        log_once(refusal(#name));       \
    }

class RefusingDB : public rocksdb::DB
{
  protected:
    using Handle = rocksdb::ColumnFamilyHandle;
    using Handles = std::vector<Handle *>;
    using ReadOptions = rocksdb::ReadOptions;
    using Slice = rocksdb::Slice;
    using Status = rocksdb::Status;
    using WriteOptions = rocksdb::WriteOptions;

    /* Messages go to the log of the replica with this engine.user. */
    explicit RefusingDB(const void *user) : log_user(user)
    {
    }

    static Status refusal(const char *method)
    {
        return Status::NotSupported(method, "a replicated database does not offer it");
    }

    /* Logs the refusal of a method that cannot return a status. */
    void log_once(const Status &refused) const
    {
        const std::string line = "RocksDB: " + refused.ToString();
        const std::lock_guard held(mutex);
        if (logged.insert(line).second) {
            rguard_engine_log(log_user, RGUARD_LOG_WARN, line.c_str());
        }
    }

    [[noreturn]] static void abort_with(const std::string &line)
    {
        rguard_log_stderr(nullptr, RGUARD_LOG_ERROR, line.c_str());
        std::abort();
    }

  private:
    using Names = std::vector<std::string>;
    using Settings = std::unordered_map<std::string, std::string>;

    const void *const log_user;
    mutable std::mutex mutex;
    mutable std::set<std::string> logged;

  public:
    /* RocksDB casts the result to its own class, unchecked, so there is nothing that this could return. */
    rocksdb::DB *GetRootDB() override
    {
        abort_with(
            "RocksDB: GetRootDB() is not supported: a replicated database cannot be given to "
            "CancelAllBackgroundWork(), DeleteFilesInRange(), "
            "WriteBatchWithIndex::GetFromBatchAndDB() "
            "or a TransactionDB");
    }

    /* clang-format off */

    /* ---- other kinds of reads and writes ----------------------------------------------------- */

    RGUARD_REFUSE(Put, (const WriteOptions &, Handle *, const Slice &, const Slice &, const Slice &))
    RGUARD_REFUSE(Delete, (const WriteOptions &, Handle *, const Slice &, const Slice &))
    RGUARD_REFUSE(SingleDelete, (const WriteOptions &, Handle *, const Slice &, const Slice &))
    RGUARD_REFUSE(DeleteRange, (const WriteOptions &, Handle *, const Slice &, const Slice &, const Slice &))
    RGUARD_REFUSE(Merge, (const WriteOptions &, Handle *, const Slice &, const Slice &))
    RGUARD_REFUSE_TOO(Merge, (const WriteOptions &, Handle *, const Slice &, const Slice &, const Slice &))
    RGUARD_REFUSE(GetMergeOperands, (const ReadOptions &, Handle *, const Slice &, rocksdb::PinnableSlice *,
                                     rocksdb::GetMergeOperandsOptions *, int *))
    RGUARD_REFUSE(PutEntity, (const WriteOptions &, Handle *, const Slice &, const rocksdb::WideColumns &))
    RGUARD_REFUSE(IncreaseFullHistoryTsLow, (Handle *, std::string))
    RGUARD_REFUSE(GetFullHistoryTsLow, (Handle *, std::string *))
#if RGUARD_ROCKSDB_SINCE(8, 9)
    RGUARD_REFUSE_TOO(PutEntity, (const WriteOptions &, const Slice &, const rocksdb::AttributeGroups &))
#endif
#if RGUARD_ROCKSDB_SINCE(9, 4)
    RGUARD_REFUSE(WriteWithCallback, (const WriteOptions &, rocksdb::WriteBatch *, rocksdb::UserWriteCallback *))
#endif
#if RGUARD_ROCKSDB_SINCE(10, 2)
    RGUARD_REFUSE(GetNewestUserDefinedTimestamp, (Handle *, std::string *))
    RGUARD_REFUSE(IngestWriteBatchWithIndex, (const WriteOptions &, std::shared_ptr<rocksdb::WriteBatchWithIndex>))
#endif

    /* ---- changes that would bypass the log --------------------------------------------------- */

    RGUARD_REFUSE(CreateColumnFamily, (const rocksdb::ColumnFamilyOptions &, const std::string &, Handle **))
    RGUARD_REFUSE(CreateColumnFamilies, (const rocksdb::ColumnFamilyOptions &, const Names &, Handles *))
    RGUARD_REFUSE_TOO(CreateColumnFamilies, (const std::vector<rocksdb::ColumnFamilyDescriptor> &, Handles *))
    RGUARD_REFUSE(CreateColumnFamilyWithImport, (const rocksdb::ColumnFamilyOptions &, const std::string &,
                  const rocksdb::ImportColumnFamilyOptions &, const rocksdb::ExportImportFilesMetaData &, Handle **))
    RGUARD_REFUSE(DropColumnFamily, (Handle *))
    RGUARD_REFUSE(DropColumnFamilies, (const Handles &))
    RGUARD_REFUSE(IngestExternalFile, (Handle *, const Names &, const rocksdb::IngestExternalFileOptions &))
    RGUARD_REFUSE(IngestExternalFiles, (const std::vector<rocksdb::IngestExternalFileArg> &))
#if RGUARD_ROCKSDB_SINCE(8, 3)
    RGUARD_REFUSE(ClipColumnFamily, (Handle *, const Slice &, const Slice &))
#endif
#if RGUARD_ROCKSDB_SINCE(8, 4)
    RGUARD_REFUSE_TOO(CreateColumnFamilyWithImport, (const rocksdb::ColumnFamilyOptions &, const std::string &,
                      const rocksdb::ImportColumnFamilyOptions &,
                      const std::vector<const rocksdb::ExportImportFilesMetaData *> &, Handle **))
#endif
#if !RGUARD_ROCKSDB_SINCE(9, 11)
    RGUARD_REFUSE(DeleteFile, (std::string))
#elif !RGUARD_ROCKSDB_SINCE(10, 0)
    RGUARD_REFUSE(DEPRECATED_DeleteFile, (std::string))
#endif
#if RGUARD_ROCKSDB_SINCE(11, 5)
    RGUARD_REFUSE(PrepareFileIngestion, (const std::vector<rocksdb::IngestExternalFileArg> &,
                                         std::unique_ptr<rocksdb::FileIngestionHandle> *))
    RGUARD_REFUSE(CommitFileIngestionHandles, (std::vector<std::unique_ptr<rocksdb::FileIngestionHandle>>))
    RGUARD_REFUSE(GetPreparedFileInfoForExternalSstIngestion,
                  (const std::string &, std::shared_ptr<const rocksdb::PreparedFileInfo> *))
#endif

    /* ---- options and background work, which the adapter controls ----------------------------- */

    RGUARD_REFUSE(SetOptions, (Handle *, const Settings &))
    RGUARD_REFUSE(SetDBOptions, (const Settings &))
    RGUARD_REFUSE(Resume, ())
    RGUARD_REFUSE(PauseBackgroundWork, ())
    RGUARD_REFUSE(ContinueBackgroundWork, ())
    RGUARD_REFUSE(EnableAutoCompaction, (const Handles &))
    RGUARD_IGNORE(DisableManualCompaction, ())
    RGUARD_IGNORE(EnableManualCompaction, ())
    RGUARD_REFUSE(CompactFiles, (const rocksdb::CompactionOptions &, Handle *, const Names &, int, int, Names *,
                                 rocksdb::CompactionJobInfo *))
#if RGUARD_ROCKSDB_SINCE(8, 4)
    RGUARD_REFUSE(WaitForCompact, (const rocksdb::WaitForCompactOptions &))
#endif
#if RGUARD_ROCKSDB_SINCE(11, 0)
    RGUARD_REFUSE_TOO(SetOptions, (const std::unordered_map<Handle *, Settings> &))
    RGUARD_IGNORE(AbortAllCompactions, ())
    RGUARD_IGNORE(ResumeAllCompactions, ())
#endif

    /* ---- files, which a load replaces, and the write-ahead log, which is off ----------------- */

    RGUARD_REFUSE(DisableFileDeletions, ())
    RGUARD_REFUSE(GetLiveFiles, (Names &, uint64_t *, bool = true))
    RGUARD_REFUSE(GetLiveFilesChecksumInfo, (rocksdb::FileChecksumList *))
    RGUARD_REFUSE(GetLiveFilesStorageInfo, (const rocksdb::LiveFilesStorageInfoOptions &,
                                            std::vector<rocksdb::LiveFileStorageInfo> *))
    RGUARD_REFUSE(GetCreationTimeOfOldestFile, (uint64_t *))
    RGUARD_REFUSE(GetDbIdentity, (std::string &) const)
    RGUARD_REFUSE(GetDbSessionId, (std::string &) const)
    RGUARD_REFUSE(VerifyChecksum, (const ReadOptions &))
    RGUARD_REFUSE(VerifyFileChecksums, (const ReadOptions &))
    RGUARD_REFUSE(TryCatchUpWithPrimary, ())
    RGUARD_REFUSE(LockWAL, ())
    RGUARD_REFUSE(UnlockWAL, ())
    RGUARD_REFUSE(GetUpdatesSince, (rocksdb::SequenceNumber, std::unique_ptr<rocksdb::TransactionLogIterator> *,
                                    const rocksdb::TransactionLogIterator::ReadOptions & = {}))
#if RGUARD_ROCKSDB_SINCE(9, 0)
    RGUARD_REFUSE(EnableFileDeletions, ())
#else
    RGUARD_REFUSE(EnableFileDeletions, (bool = true))
#endif
#if RGUARD_ROCKSDB_SINCE(9, 4)
    RGUARD_REFUSE(GetSortedWalFiles, (rocksdb::VectorWalPtr &))
    RGUARD_REFUSE(GetCurrentWalFile, (std::unique_ptr<rocksdb::WalFile> *))
#else
    RGUARD_REFUSE(GetSortedWalFiles, (rocksdb::VectorLogPtr &))
    RGUARD_REFUSE(GetCurrentWalFile, (std::unique_ptr<rocksdb::LogFile> *))
#endif
#if RGUARD_ROCKSDB_SINCE(10, 1)
    RGUARD_REFUSE(GetPropertiesOfTablesByLevel,
                  (Handle *, std::vector<std::unique_ptr<rocksdb::TablePropertiesCollection>> *))
#endif
    RGUARD_IGNORE(GetAllColumnFamilyMetaData, (std::vector<rocksdb::ColumnFamilyMetaData> *))

    /* clang-format on */

    /* ---- iterators over several families ----------------------------------------------------- */

#if RGUARD_ROCKSDB_SINCE(9, 2)
    std::unique_ptr<rocksdb::Iterator> NewCoalescingIterator(const ReadOptions &,
                                                             const Handles &) override
    {
        return std::unique_ptr<rocksdb::Iterator>(
            rocksdb::NewErrorIterator(refusal("NewCoalescingIterator")));
    }

    std::unique_ptr<rocksdb::AttributeGroupIterator> NewAttributeGroupIterator(
        const ReadOptions &, const Handles &) override
    {
        /* clang-format off */
        struct Refused : rocksdb::AttributeGroupIterator
        {
            std::decay_t<decltype(std::declval<AttributeGroupIterator>().attribute_groups())> none;
            const decltype(none) &attribute_groups() const override { return none; }
            Status status() const override { return refusal("NewAttributeGroupIterator"); }
            bool Valid() const override { return false; }
            Slice key() const override { return {}; }
            void SeekToFirst() override {}
            void SeekToLast() override {}
            void Seek(const Slice &) override {}
            void SeekForPrev(const Slice &) override {}
            void Next() override {}
            void Prev() override {}
        };
        /* clang-format on */
        return std::make_unique<Refused>();
    }
#elif RGUARD_ROCKSDB_SINCE(9, 1)
    std::unique_ptr<rocksdb::Iterator> NewMultiCfIterator(const ReadOptions &,
                                                          const Handles &) override
    {
        return std::unique_ptr<rocksdb::Iterator>(
            rocksdb::NewErrorIterator(refusal("NewMultiCfIterator")));
    }
#endif
};

#undef RGUARD_REFUSE
#undef RGUARD_REFUSE_TOO
#undef RGUARD_IGNORE

}  // namespace raftguard::rocks::detail
