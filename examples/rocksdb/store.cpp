/* SPDX-License-Identifier: Apache-2.0 */
/* This is the engine. RocksDB's own log is off, because after a crash the Raft log has whatever was
 * not flushed.
 *
 * Invariant: damage is reported as RGUARD_ECORRUPT by whichever callback meets it, and the replica
 * then rebuilds the database. No file enters a snapshot before RocksDB has verified it. */
#include "store.hpp"

#include <raftguard/crc32c.h>

#include <rocksdb/db.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/sst_file_reader.h>
#include <rocksdb/table.h>
#include <rocksdb/utilities/write_batch_with_index.h>

#include <fcntl.h>
#include <unistd.h>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <memory>

namespace fs = std::filesystem;
using rocksdb::Status;

namespace {

struct State
{
    fs::path folder;
    std::unique_ptr<rocksdb::DB> db;
    rocksdb::WriteOptions writing;
    /* This is the open transaction, which reads see. */
    rocksdb::WriteBatchWithIndex batch{rocksdb::BytewiseComparator(), 0, true};
    /* The digest is the sum of the hashes of all pairs. */
    uint64_t digest = 0;
    /* These are the files of the open view. */
    std::vector<rocksdb::LiveFileStorageInfo> view;
};

/* The state is never destroyed, because the replica's threads may still use it during exit(). */
State &state = *new State;

/* The engine's own records have keys with a space, which no client's key has. */
const char *const DIGEST_KEY = " digest";
const char *const POSITION_KEY = " position";

std::string seat_key(uint32_t seat)
{
    return " " + std::to_string(seat);
}

/* ---- errors ---------------------------------------------------------------------------------- */

/* A status has no error number, only its text. */
bool names(const Status &status, int error)
{
    return status.IsIOError() && status.ToString().find(std::strerror(error)) != std::string::npos;
}

/* A file is damaged if a checksum fails, if a sector cannot be read, or if the file is gone. File
 * systems with checksums of their own give EBADMSG or EUCLEAN. */
bool is_damage(const Status &status)
{
    return status.IsCorruption() || names(status, EIO) || names(status, EBADMSG) ||
           names(status, EUCLEAN) || names(status, ENOENT);
}

/* Logs a failure, and returns it as an error for raftguard. All but damage is a shortage, such as
 * that of space or of descriptors, which a rebuild would not cure. */
int error_of(const Status &status)
{
    if (status.ok()) {
        return 0;
    }
    rguard_log_stderr(nullptr, RGUARD_LOG_ERROR, status.ToString().c_str());
    if (is_damage(status)) {
        return RGUARD_ECORRUPT;
    }
    return names(status, ENOSPC) || names(status, EDQUOT) ? -ENOSPC : -EAGAIN;
}

/* Runs @work, which returns an error for raftguard, and turns its exceptions into such errors. */
template <typename Work>
int catching(Work work)
{
    try {
        return work();
    } catch (const fs::filesystem_error &failure) {
        return error_of(Status::IOError(failure.what()));
    } catch (const std::bad_alloc &) {
        return -ENOMEM;
    }
}

/* ---- commands and queries -------------------------------------------------------------------- */

template <typename Record>
rocksdb::Slice bytes_of(const Record &record)
{
    return {reinterpret_cast<const char *>(&record), sizeof record};
}

/* Reads one of the engine's own records from @db. Returns -ENOENT if there is none. */
int get_record(rocksdb::DB &db, const std::string &key, void *record, size_t len)
{
    std::string found;
    const Status status = db.Get({}, key, &found);
    if (!status.ok()) {
        return status.IsNotFound() ? -ENOENT : error_of(status);
    }
    if (found.size() != len) {
        return RGUARD_ECORRUPT;
    }
    std::memcpy(record, found.data(), len);
    return 0;
}

int get_digest(rocksdb::DB &db, uint64_t *digest)
{
    *digest = 0;
    const int rv = get_record(db, DIGEST_KEY, digest, sizeof *digest);
    return rv == -ENOENT ? 0 : rv;
}

uint64_t hash(std::string_view key, std::string_view value)
{
    uint32_t crc = rguard_crc32c(0, key.data(), key.size());
    crc = rguard_crc32c(crc, "", 1);
    return rguard_crc32c(crc, value.data(), value.size());
}

/* A value is stored with a zero byte at its end. */
int set(std::string_view key, std::string_view value)
{
    std::optional<std::string> old;
    if (const int rv = store::get(key, old); rv != 0) {
        return rv;
    }
    if (old) {
        state.digest -= hash(key, *old);
    }
    state.digest += hash(key, value);
    return error_of(state.batch.Put(key, std::string(value) + '\0'));
}

int apply(void *, uint64_t, const void *command, size_t len, void **)
{
    const auto words = store::words_of({static_cast<const char *>(command), len});
    for (size_t i = 0; i + 1 < words.size(); i += 2) {
        if (const int rv = set(words[i], words[i + 1]); rv != 0) {
            return rv;
        }
    }
    return 0;
}

/* This also reports a failure of RocksDB's own threads, such as a compaction that has met damage. */
int commit(void *, const rguard_mark *mark)
{
    Status status = state.batch.Put(DIGEST_KEY, bytes_of(state.digest));
    if (status.ok()) {
        status = state.batch.Put(POSITION_KEY, bytes_of(*mark));
    }
    if (status.ok()) {
        status = state.db->Write(state.writing, state.batch.GetWriteBatch());
    }
    state.batch.Clear();
    return error_of(status);
}

uint64_t digest(void *)
{
    return state.digest;
}

int put_seat(void *, uint32_t seat, const void *record)
{
    const rocksdb::Slice bytes(static_cast<const char *>(record), RGUARD_SEAT_BYTES);
    return error_of(state.batch.Put(seat_key(seat), bytes));
}

/* Any other error than RGUARD_ECORRUPT would let a session that cannot be read pass for none. */
int get_seat(void *, uint32_t seat, void *record)
{
    const int rv = get_record(*state.db, seat_key(seat), record, RGUARD_SEAT_BYTES);
    return rv == 0 || rv == -ENOENT ? rv : RGUARD_ECORRUPT;
}

/* ---- making a snapshot ----------------------------------------------------------------------- */

/* A worker flushes most of the memtable, while entries are applied. view_open() sees any error. */
void view_prepare(void *)
{
    state.db->Flush({}).PermitUncheckedError();
}

void view_close(void *, void *)
{
    state.db->EnableFileDeletions().PermitUncheckedError();
}

/* Flushes the rest, and pins the files. This is the first half of RocksDB's checkpoint. The second
 * half would hold up the loop with more syncs, or even with a copy of the whole database. */
int view_open(void *, uint64_t, void **)
{
    Status status = state.db->DisableFileDeletions();
    if (status.ok()) {
        status = state.db->GetLiveFilesStorageInfo({}, &state.view);
    }
    if (!status.ok()) {
        view_close(nullptr, nullptr);
    }
    return error_of(status);
}

/* Gives the file @from the further name @to. On another file system that takes a durable copy. */
void link_or_copy(const fs::path &from, const fs::path &to)
{
    if (link(from.c_str(), to.c_str()) == 0) {
        return;
    }
    fs::copy_file(from, to);
    const int fd = open(to.c_str(), O_RDONLY | O_CLOEXEC);
    const int error = fd >= 0 && fsync(fd) == 0 ? 0 : errno;
    if (fd >= 0) {
        close(fd);
    }
    if (error != 0) {
        throw fs::filesystem_error("cannot sync", to, {error, std::generic_category()});
    }
}

/* The options file stays behind. It has no checksum, and RocksDB writes a new one when it opens. */
int add_to_snapshot(const rocksdb::LiveFileStorageInfo &file, const fs::path &folder)
{
    const fs::path from = fs::path(file.directory) / file.relative_filename;
    const fs::path to = folder / file.relative_filename;
    switch (file.file_type) {
        case rocksdb::kTableFile:
            link_or_copy(from, to);
            return 0;
        case rocksdb::kDescriptorFile: /* The manifest may have grown since view_open(). */
            fs::copy_file(from, to);
            fs::resize_file(to, file.size);
            return 0;
        case rocksdb::kCurrentFile:
            return error_of(
                rocksdb::WriteStringToFile(rocksdb::Env::Default(), file.replacement_contents, to));
        default:
            return 0;
    }
}

int view_files(void *, void *, const char *folder)
{
    return catching([&] {
        for (const auto &file : state.view) {
            if (const int rv = add_to_snapshot(file, folder); rv != 0) {
                return rv;
            }
        }
        view_close(nullptr, nullptr); /* So the worker deletes what has become obsolete. */
        return 0;
    });
}

/* ---- verifying a snapshot -------------------------------------------------------------------- */

/* Checks the checksum of every block. The table's footer has none, but it says how the blocks are
 * decoded, so the pairs are read too. */
Status verify_table(const fs::path &path)
{
    rocksdb::SstFileReader table{rocksdb::Options()};
    Status status = table.Open(path);
    if (status.ok()) {
        status = table.VerifyChecksum();
    }
    if (!status.ok()) {
        return status;
    }
    const std::unique_ptr<rocksdb::Iterator> pair(table.NewIterator({}));
    for (pair->SeekToFirst(); pair->Valid(); pair->Next()) {
    }
    return pair->status();
}

/* Opens the snapshot in @folder, which verifies its manifest, and reads its digest. Damage that makes
 * the manifest seem to end early gives an older state, whose digest raftguard then refuses. */
int read_digest(const char *folder, uint64_t *digest)
{
    /* With these options RocksDB reads little of the tables that it does not need. */
    rocksdb::BlockBasedTableOptions tables;
    tables.cache_index_and_filter_blocks = true;
    rocksdb::Options options;
    options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(tables));
    options.max_open_files = 20;
    options.max_file_opening_threads = 1;
    options.skip_stats_update_on_db_open = true;

    rocksdb::DB *opened = nullptr;
    const Status status = rocksdb::DB::OpenForReadOnly(options, folder, &opened);
    const std::unique_ptr<rocksdb::DB> db(opened);
    return status.ok() ? get_digest(*db, digest) : error_of(status);
}

/* A table is new only in its first snapshot, so the work follows what has changed. */
int digest_snapshot(void *, const rguard_load *what, uint64_t *digest)
{
    return catching([&] {
        for (const char *const *name = what->new_files; *name != nullptr; name++) {
            const fs::path path = fs::path(what->dir) / *name;
            if (path.extension() != ".sst") {
                continue;
            }
            if (const int rv = error_of(verify_table(path)); rv != 0) {
                return rv;
            }
        }
        return read_digest(what->dir, digest);
    });
}

/* ---- opening and loading --------------------------------------------------------------------- */

/* A rollback opens the database, so opening must read little of each table. With a partitioned index
 * that is the top level and the Bloom filter, except for the few tables of level 0. */
rocksdb::TableFactory *new_table_factory()
{
    rocksdb::BlockBasedTableOptions tables;
    tables.index_type = rocksdb::BlockBasedTableOptions::kTwoLevelIndexSearch;
    tables.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
    return rocksdb::NewBlockBasedTableFactory(tables);
}

int open_database()
{
    rocksdb::Options options;
    options.create_if_missing = true;
    options.table_factory.reset(new_table_factory());
    options.skip_stats_update_on_db_open = true;
    options.level0_file_num_compaction_trigger = 8; /* A snapshot adds two tables. */
    options.max_manifest_file_size = 256 << 10;     /* Each snapshot copies the manifest. */

    rocksdb::DB *opened = nullptr;
    const Status status = rocksdb::DB::Open(options, state.folder, &opened);
    state.db.reset(opened);
    return status.ok() ? get_digest(*state.db, &state.digest) : error_of(status);
}

std::vector<fs::path> files_in(const fs::path &folder)
{
    return {fs::directory_iterator(folder), fs::directory_iterator()};
}

/* Replaces the database with the files in @snapshot, or with none if that is null. They reach the
 * database's file system before anything is deleted, because a copy can fail. The rest need not be
 * atomic, because the replica never keeps a state that is half loaded. */
int replace_database(const char *snapshot)
{
    const fs::path incoming = state.folder / "incoming";
    fs::remove_all(incoming);
    fs::create_directories(incoming);
    if (snapshot != nullptr) {
        for (const fs::path &file : files_in(snapshot)) {
            link_or_copy(file, incoming / file.filename());
        }
    }
    store::close();
    for (const fs::path &file : files_in(state.folder)) {
        if (!fs::is_directory(file)) {
            fs::remove(file);
        }
    }
    for (const fs::path &file : files_in(incoming)) {
        fs::rename(file, state.folder / file.filename());
    }
    fs::remove(incoming);
    return open_database();
}

int load(void *, const rguard_load *what)
{
    return catching([&] { return replace_database(what->dir); });
}

/* Content without a position is somebody else's, and -ENOTEMPTY keeps the replica from erasing it. */
int get_position(rguard_mark *mark)
{
    const int rv = get_record(*state.db, POSITION_KEY, mark, sizeof *mark);
    if (rv != -ENOENT) {
        return rv;
    }
    const std::unique_ptr<rocksdb::Iterator> first(state.db->NewIterator({}));
    first->SeekToFirst();
    return first->Valid() ? -ENOTEMPTY : error_of(first->status());
}

/* The database is opened here, because a new replica's directory must be empty before. One that is
 * damaged is emptied, so it has no position, and the replica rebuilds it. */
int durable(void *, rguard_mark *mark)
{
    return catching([&] {
        int rv = open_database();
        if (rv == 0) {
            rv = get_position(mark);
        }
        return rv == RGUARD_ECORRUPT ? replace_database(nullptr) : rv;
    });
}

rguard_engine make_engine()
{
    rguard_engine engine = {};
    engine.size = sizeof engine;
    engine.apply = apply;
    engine.commit = commit;
    engine.digest = digest;
    engine.put_seat = put_seat;
    engine.get_seat = get_seat;
    engine.view_prepare = view_prepare;
    engine.view_open = view_open;
    engine.view_files = view_files;
    engine.view_close = view_close;
    engine.digest_snapshot = digest_snapshot;
    engine.immutable_files = "*.sst";
    engine.flags = RGUARD_ENGINE_VERIFY_AFTER_LOAD; /* RocksDB checks each block that it reads. */
    engine.load = load;
    engine.durable = durable;
    return engine;
}

}  // namespace

/* ---- the interface --------------------------------------------------------------------------- */

const rguard_engine *store::engine()
{
    static const rguard_engine callbacks = make_engine();
    return &callbacks;
}

void store::set_directory(const char *directory)
{
    state.folder = fs::path(directory) / "db";
    state.writing.disableWAL = true;
}

int store::get(std::string_view key, std::optional<std::string> &value)
{
    std::string found;
    const Status status = state.batch.GetFromBatchAndDB(state.db.get(), {}, key, &found);
    value.reset();
    if (!status.ok()) {
        return status.IsNotFound() ? 0 : error_of(status);
    }
    found.pop_back();
    value = std::move(found);
    return 0;
}

void store::close()
{
    state.batch.Clear();
    state.db.reset();
}

std::vector<std::string_view> store::words_of(std::string_view text)
{
    std::vector<std::string_view> words;
    size_t begin = text.find_first_not_of(' ');
    while (begin != text.npos) {
        const size_t end = text.find(' ', begin);
        words.push_back(text.substr(begin, end - begin));
        begin = text.find_first_not_of(' ', end);
    }
    return words;
}
