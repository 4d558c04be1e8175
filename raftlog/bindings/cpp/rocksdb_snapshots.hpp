/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp makes and verifies snapshots. A snapshot is a checkpoint: a copy of the
 * manifest, and links to the tables and blob files.
 *
 * Invariant: the loop never waits for a snapshot's tables, and no file stays in a snapshot unless RocksDB
 * has verified it. */
#pragma once

#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/listener.h>
#include <rocksdb/sst_file_reader.h>

#include <fcntl.h>
#include <unistd.h>
#include <fstream>
#include <thread>

namespace raftguard::rocks::detail {

/* ---- files ----------------------------------------------------------------------------------- */

inline std::vector<fs::path> files_in(const fs::path &folder)
{
    return {fs::directory_iterator(folder), fs::directory_iterator()};
}

inline bool has_file(const fs::path &folder, bool (*is_wanted)(const fs::path &))
{
    const std::vector<fs::path> files = files_in(folder);
    return std::any_of(files.begin(), files.end(), is_wanted);
}

inline bool holds_data(const fs::path &path)
{
    return (path.extension() == ".sst" || path.extension() == ".log") && !fs::is_empty(path);
}

/* RocksDB calls a table of a newer format corrupt. From format 6 on, the footer has a second magic
 * number, which no flipped bit makes. */
inline bool is_too_new(const fs::path &path)
{
    char footer[53] = {};
    std::ifstream(path)
        .seekg(-std::streamoff(sizeof footer), std::ios::end)
        .read(footer, sizeof footer);
    return path.extension() == ".sst" && std::memcmp(footer + 1, "\x3e\x00\x7a\x00", 4) == 0 &&
           uint8_t(footer[41]) > rocksdb::BlockBasedTableOptions().format_version;
}

/* Gives the file @from the further name @to. On another file system that takes a durable copy. */
inline void link_or_copy(const fs::path &from, const fs::path &to)
{
    if (::link(from.c_str(), to.c_str()) == 0) {
        return;
    }
    fs::copy_file(from, to);
    const int fd = ::open(to.c_str(), O_RDONLY | O_CLOEXEC);
    const int error = fd >= 0 && ::fsync(fd) == 0 ? 0 : errno;
    if (fd >= 0) {
        ::close(fd);
    }
    if (error != 0) {
        throw fs::filesystem_error("cannot sync", to, {error, std::generic_category()});
    }
}

/* ---- making a snapshot ----------------------------------------------------------------------- */

/* The loop only seals the memtables. The thread that has flushed them pins the files, before it can
 * flush later entries. A worker then links them. */
class View : public rocksdb::EventListener
{
  public:
    /* This is the error that has stopped RocksDB's own threads, or 0. */
    std::atomic<int> background_error = 0;

    bool awaits_flush() const
    {
        return phase == Phase::FLUSHING;
    }

    void open(Writer &writer)
    {
        writer.write();
        database = &writer;
        wanted = writer.record;
        phase = Phase::FLUSHING;
        if (const int rv = catching([&] { check(writer.begin_flush()); }); rv != 0) {
            close();
            check(rv);
        }
    }

    void save(const fs::path &folder)
    {
        for (try_to_pin(); awaits_flush(); try_to_pin()) {
            check(background_error);
            ::usleep(5000);
        }
        check(error);
        for (const std::string &name : files) {
            add(database->db->GetName() + name, folder);
        }
        close(); /* Obsolete files would otherwise stay until the snapshot has been verified. */
    }

    /* RocksDB deletes obsolete files on the thread that unpins them, which therefore is not the loop. */
    void close()
    {
        std::unique_lock held(mutex);
        if (phase.exchange(Phase::IDLE) == Phase::PINNED) {
            held.unlock();
            await_deletions();
            try {
                deleter = std::thread(unpin, database->db.get());
            } catch (const std::exception &) {
                unpin(database->db.get()); /* Memory or threads have run out. */
            }
        }
    }

    void await_deletions()
    {
        if (deleter.joinable()) {
            deleter.join();
        }
    }

    void OnFlushCompleted(rocksdb::DB *, const rocksdb::FlushJobInfo &) override
    {
        try_to_pin();
    }

    void OnBackgroundError(rocksdb::BackgroundErrorReason, Status *status) override
    {
        background_error = catching([&] { check(*status); });
    }

    void OnErrorRecoveryEnd(const rocksdb::BackgroundErrorRecoveryInfo &info) override
    {
        if (info.new_bg_error.ok()) {
            background_error = 0;
        }
    }

  private:
    /* While the files are PINNED, RocksDB deletes none. */
    enum class Phase { IDLE, FLUSHING, PINNED };

    std::mutex mutex;
    std::atomic<Phase> phase = Phase::IDLE;
    Database *database = nullptr;
    Record wanted = {};
    /* Each of these names begins with a slash. */
    std::vector<std::string> files;
    uint64_t manifest_bytes = 0;
    int error = 0;
    std::thread deleter;

    static void unpin(rocksdb::DB *db)
    {
#if RGUARD_ROCKSDB_SINCE(9, 0)
        db->EnableFileDeletions().PermitUncheckedError();
#else
        db->EnableFileDeletions(false).PermitUncheckedError();
#endif
    }

    /* With several threads for flushes, a later one can overtake. The snapshot is then tried again. A
     * position of another origin has come with the data, and says nothing about the order. */
    bool is_flushed() const
    {
        const Record found = database->flushed_record();
        const bool is_later =
            found.mark.origin == wanted.mark.origin && found.mark.index > wanted.mark.index;
        check(is_later ? -EAGAIN : 0);
        return std::memcmp(&found, &wanted, RECORD_BYTES) == 0;
    }

    void try_to_pin()
    {
        const std::lock_guard held(mutex);
        if (!awaits_flush()) {
            return;
        }
        Phase reached = Phase::IDLE;
        error = catching([&] {
            if (!is_flushed()) {
                reached = Phase::FLUSHING;
                return;
            }
            check(database->db->DisableFileDeletions());
            reached = Phase::PINNED;
            /* GetLiveFilesStorageInfo() would wait for deletions that need the flushing thread. */
            check(database->db->GetLiveFiles(files, &manifest_bytes, false));
            check(is_flushed() ? 0 : -EAGAIN);
        });
        phase = reached;
    }

    /* The options file is left out: it has no checksum, and RocksDB writes a new one when it opens. */
    void add(const fs::path &file, const fs::path &folder) const
    {
        const std::string name = file.filename();
        if (file.extension() == ".sst" || file.extension() == ".blob") {
            link_or_copy(file, folder / name);
        } else if (Slice(name).starts_with("MANIFEST-")) {
            fs::copy_file(file, folder / name);
            fs::resize_file(folder / name, manifest_bytes); /* It may have grown meanwhile. */
            check(rocksdb::WriteStringToFile(rocksdb::Env::Default(), name + '\n',
                                             folder / "CURRENT"));
        }
    }
};

/* ---- verifying a snapshot -------------------------------------------------------------------- */

/* Checks the checksum of every block. The table's footer has none, but it says how the blocks are
 * decoded, so the pairs are read too. */
inline void verify_table(const fs::path &path, const rocksdb::ColumnFamilyOptions &family)
{
    rocksdb::Options options;
    options.comparator = family.comparator;
    rocksdb::SstFileReader table(options);
    check(table.Open(path));
    check(table.VerifyChecksum());
    rocksdb::ReadOptions once;
    once.fill_cache = false;
    once.readahead_size = 256 << 10;
    const std::unique_ptr<rocksdb::Iterator> pair(table.NewIterator(once));
    for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
    }
    check(pair->status());
}

/* RocksDB has no reader for a blob file, but the manifest has the checksum of the whole file. One from
 * before the cluster may have none, but then the bootstrap has just read its values. */
inline void verify_blobs(const fs::path &path, const std::string &expected)
{
    const auto sum = rocksdb::GetFileChecksumGenCrc32cFactory()->CreateFileChecksumGenerator({});
    std::unique_ptr<rocksdb::SequentialFile> file;
    std::string buffer(1 << 16, '\0');
    check(rocksdb::Env::Default()->NewSequentialFile(path, &file, {}));
    for (Slice part = " "; !part.empty(); sum->Update(part.data(), part.size())) {
        check(file->Read(buffer.size(), &part, buffer.data()));
    }
    sum->Finalize();
    if (!expected.empty() && expected != sum->GetChecksum()) {
        check(Status::Corruption("a blob file fails its checksum", path.c_str()));
    }
}

/* Returns a setup that shares no cache with @live, and reads little of the tables that it does not need. */
inline Setup for_verifying(const Setup &live)
{
    rocksdb::BlockBasedTableOptions tables;
    tables.cache_index_and_filter_blocks = true;
    rocksdb::ColumnFamilyOptions plain;
    plain.table_factory.reset(rocksdb::NewBlockBasedTableFactory(tables));
    Setup setup;
    setup.content_hash = live.content_hash;
    setup.options.max_open_files = 20;
    setup.options.max_file_opening_threads = 1;
    setup.options.skip_stats_update_on_db_open = true;
    setup.families.clear();
    for (const auto &family : live.families) {
        plain.comparator = family.options.comparator;
        plain.num_levels = std::max(family.options.num_levels, 2);
        setup.families.emplace_back(family.name, plain);
    }
    return setup;
}

/* Verifies the manifest and the new files of the snapshot @what, and returns its digest. Corruption that
 * makes the manifest seem to end early gives an older state, whose digest raftguard then refuses. */
inline uint64_t verify_snapshot(const Setup &live, const rguard_load &what)
{
    const Setup setup = for_verifying(live);
    const fs::path folder = what.dir;
    const Database snapshot(setup, folder, Database::Access::READ);
    std::vector<std::string_view> fresh;
    for (const char *const *name = what.new_files; *name != nullptr; name++) {
        fresh.emplace_back(*name);
    }
    const auto is_new = [&](const std::string &name) {
        return std::find(fresh.begin(), fresh.end(), name) != fresh.end();
    };
    std::vector<rocksdb::ColumnFamilyMetaData> families;
    snapshot.db->GetAllColumnFamilyMetaData(&families);
    for (const auto &family : families) {
        for (const auto &level : family.levels) {
            for (const auto &table : level.files) {
                if (is_new(table.relative_filename)) {
                    verify_table(folder / table.relative_filename,
                                 setup.families[snapshot.place_of(family.name)].options);
                }
            }
        }
    }
    const std::unique_ptr<rocksdb::FileChecksumList> sums(rocksdb::NewFileChecksumList());
    check(snapshot.db->GetLiveFilesChecksumInfo(sums.get()));
    for (const std::string_view name : fresh) {
        std::string expected, function;
        if (fs::path(name).extension() == ".blob") {
            const uint64_t number = std::strtoull(name.data(), nullptr, 10);
            check(sums->SearchOneFileChecksum(number, &expected, &function).ok()
                      ? Status::OK()
                      : Status::Corruption("the manifest lacks", name));
            verify_blobs(folder / name, expected);
        }
    }
    return snapshot.flushed_record().digest;
}

}  // namespace raftguard::rocks::detail
