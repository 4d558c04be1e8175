/* SPDX-License-Identifier: Apache-2.0 */
/* This is the engine. RocksDB's own log is off, because after a crash the Raft log has whatever was
 * not flushed. Queries read the database on their own threads, and never see the open transaction.
 *
 * Invariant: damage is reported as RGUARD_ECORRUPT by whichever callback meets it, and the replica
 * then rebuilds the database. No file enters a snapshot before RocksDB has verified it. */
#include "store.hpp"

#include <raftguard/crc32c.h>

#include <rocksdb/cache.h>
#include <rocksdb/db.h>
#include <rocksdb/file_checksum.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/slice_transform.h>
#include <rocksdb/sst_file_reader.h>
#include <rocksdb/table.h>

#include <fcntl.h>
#include <unistd.h>
#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <map>
#include <memory>

namespace fs = std::filesystem;
using rocksdb::Status;

namespace {

struct State
{
    fs::path folder;
    std::unique_ptr<rocksdb::DB> db;
    rocksdb::WriteOptions writing;
    rocksdb::WriteBatch batch; /* This is the open transaction. */
    /* The digest is the sum of the hashes of all pairs. */
    uint64_t digest = 0;
    unsigned unflushed = 0; /* So many commits have followed the last flush that one has begun. */
    /* These are the files of the open view. */
    std::vector<rocksdb::LiveFileStorageInfo> view;
};

/* The state is never destroyed, because the replica's threads may still use it during exit(). */
State &state = *new State;

/* The engine's own records have keys with a space, which no client's key has. */
const char *const DIGEST_KEY = " digest";
const char *const POSITION_KEY = " position";

bool is_own(const rocksdb::Slice &key)
{
    return !key.empty() && key[0] == ' ';
}

/* Every member must be able to read the others' tables, whichever RocksDB it has. */
const uint32_t TABLE_FORMAT = 5;

/* After a kill, what the memtable had is applied again. So it is flushed after this many commits. A smaller
 * memtable would do that too, but would cost large values many more compactions. */
const unsigned MOST_UNFLUSHED = 20000;

/* ---- errors ---------------------------------------------------------------------------------- */

/* A status has no error number, only its text. That of a corruption may quote another error. */
bool names(const Status &status, std::initializer_list<int> errors)
{
    return std::any_of(errors.begin(), errors.end(), [&](int error) {
        return status.ToString().find(std::strerror(error)) != std::string::npos;
    });
}

/* Logs a failure, and returns it as an error for raftguard. A file is damaged if a checksum fails, if a
 * sector cannot be read, or if the file is gone. File systems with checksums of their own give EBADMSG
 * or EUCLEAN. A rebuild would cure no other failure. */
int error_of(const Status &status)
{
    if (status.ok()) {
        return 0;
    }
    rguard_log_stderr(nullptr, RGUARD_LOG_ERROR, status.ToString().c_str());
    if (names(status, {ENOSPC, EDQUOT})) {
        return -ENOSPC;
    }
    if (names(status, {EMFILE, ENFILE, ENOMEM, EACCES, EROFS})) {
        return -EAGAIN;
    }
    if (status.IsCorruption() || names(status, {EIO, EBADMSG, EUCLEAN, ENOENT})) {
        return RGUARD_ECORRUPT;
    }
    return status.IsNotSupported() ? RGUARD_EUNSUPPORTED : -EAGAIN;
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
std::string_view value_of(const rocksdb::Slice &stored)
{
    return {stored.data(), stored.size() - !stored.empty()};
}

/* Gives @key the @value, or deletes it if that is empty. The old value is read for the digest. */
int set(std::string_view key, std::string_view value)
{
    static std::string buffer;
    rocksdb::PinnableSlice old(&buffer);
    const Status status = state.db->Get({}, state.db->DefaultColumnFamily(), key, &old);
    if (!status.ok() && !status.IsNotFound()) {
        return error_of(status);
    }
    state.digest -= status.ok() ? hash(key, value_of(old)) : 0;
    if (value.empty()) {
        return error_of(state.batch.Delete(key));
    }
    state.digest += hash(key, value);
    const rocksdb::Slice name = key, parts[] = {value, {"", 1}};
    return error_of(state.batch.Put({&name, 1}, {parts, 2}));
}

/* Of a key that a command sets twice, only the last value is stored. */
int apply(void *, uint64_t, const void *command, size_t len, void **)
{
    const auto words = store::words_of({static_cast<const char *>(command), len});
    if (words.size() <= 2) {
        return words.empty() ? 0 : set(words[0], words.size() == 2 ? words[1] : "");
    }
    std::map<std::string_view, std::string_view> pairs;
    for (size_t i = 0; i + 1 < words.size(); i += 2) {
        pairs[words[i]] = words[i + 1];
    }
    for (const auto &[key, value] : pairs) {
        if (const int rv = set(key, value); rv != 0) {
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
        status = state.db->Write(state.writing, &state.batch);
    }
    state.batch.Clear();
    if (status.ok() && ++state.unflushed == MOST_UNFLUSHED) {
        rocksdb::FlushOptions meanwhile;
        meanwhile.wait = false;
        meanwhile.allow_write_stall = true;
        state.db->Flush(meanwhile).PermitUncheckedError(); /* The next write sees any error. */
        state.unflushed = 0;
    }
    return error_of(status);
}

uint64_t digest(void *)
{
    return state.digest;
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

/* The options file has no checksum, and RocksDB writes a new one when it opens. Its own log is empty. */
int add_to_snapshot(const rocksdb::LiveFileStorageInfo &file, const fs::path &folder)
{
    const fs::path from = fs::path(file.directory) / file.relative_filename;
    const fs::path to = folder / file.relative_filename;
    switch (file.file_type) {
        case rocksdb::kOptionsFile:
        case rocksdb::kWalFile:
            return 0;
        case rocksdb::kTableFile:
        case rocksdb::kBlobFile:
            link_or_copy(from, to);
            return 0;
        case rocksdb::kCurrentFile:
            return error_of(
                rocksdb::WriteStringToFile(rocksdb::Env::Default(), file.replacement_contents, to));
        default: /* Such a file, as the manifest, may have grown since view_open(). */
            fs::copy_file(from, to);
            fs::resize_file(to, file.size);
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

/* RocksDB has no reader for a blob file, but the manifest of @db has the checksum of the whole file. */
Status verify_blobs(rocksdb::DB &db, const fs::path &path)
{
    const std::unique_ptr<rocksdb::FileChecksumList> all(rocksdb::NewFileChecksumList());
    const auto sum = rocksdb::GetFileChecksumGenCrc32cFactory()->CreateFileChecksumGenerator({});
    std::unique_ptr<rocksdb::SequentialFile> file;
    std::string expected, function, buffer(1 << 16, '\0');
    rocksdb::Slice part = " ";
    Status status = db.GetLiveFilesChecksumInfo(all.get());
    if (status.ok()) {
        status = db.GetEnv()->NewSequentialFile(path, &file, {});
    }
    while (status.ok() && !part.empty() &&
           (status = file->Read(buffer.size(), &part, buffer.data())).ok()) {
        sum->Update(part.data(), part.size());
    }
    sum->Finalize();
    const bool is_listed =
        all->SearchOneFileChecksum(std::strtoull(path.stem().c_str(), nullptr, 10), &expected,
                                   &function)
            .ok();
    return !status.ok() || (is_listed && expected == sum->GetChecksum())
               ? status
               : Status::Corruption("a blob file fails its checksum", path.c_str());
}

/* Opens the snapshot in @folder, which verifies its manifest. Damage that makes the manifest seem to
 * end early gives an older state, whose digest raftguard then refuses. */
Status open_snapshot(const char *folder, std::unique_ptr<rocksdb::DB> &db)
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
    db.reset(opened);
    return status;
}

/* A file is new only in its first snapshot, so the work follows what has changed. */
int digest_snapshot(void *, const rguard_load *what, uint64_t *digest)
{
    return catching([&] {
        std::unique_ptr<rocksdb::DB> db;
        Status status = open_snapshot(what->dir, db);
        for (const char *const *name = what->new_files; *name != nullptr && status.ok(); name++) {
            const fs::path path = fs::path(what->dir) / *name;
            if (path.extension() == ".sst") {
                status = verify_table(path);
            } else if (path.extension() == ".blob") {
                status = verify_blobs(*db, path);
            }
        }
        return status.ok() ? get_digest(*db, digest) : error_of(status);
    });
}

/* ---- opening and loading --------------------------------------------------------------------- */

/* A rollback opens the database, so opening must read little of each table. With a partitioned index
 * that is the top level and the Bloom filter, except for the few tables of level 0. */
rocksdb::TableFactory *new_table_factory()
{
    rocksdb::BlockBasedTableOptions tables;
    tables.format_version = TABLE_FORMAT;
    tables.block_cache = rocksdb::NewLRUCache(32 << 20);
    tables.index_type = rocksdb::BlockBasedTableOptions::kTwoLevelIndexSearch;
    tables.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
    return rocksdb::NewBlockBasedTableFactory(tables);
}

/* Each commit writes the engine's own keys. With this, the memtable remembers where they go. */
struct OwnKeys : rocksdb::SliceTransform
{
    const char *Name() const override
    {
        return "OwnKeys";
    }
    bool InDomain(const rocksdb::Slice &key) const override
    {
        return is_own(key);
    }
    rocksdb::Slice Transform(const rocksdb::Slice &key) const override
    {
        return key;
    }
};

std::vector<fs::path> files_in(const fs::path &folder)
{
    return {fs::directory_iterator(folder), fs::directory_iterator()};
}

/* RocksDB calls a table of a newer format corrupt. From format 6 on, the footer has a second magic
 * number, which no flipped bit makes. */
bool is_too_new(const fs::path &path)
{
    char footer[53] = {};
    std::ifstream(path)
        .seekg(-std::streamoff(sizeof footer), std::ios::end)
        .read(footer, sizeof footer);
    return path.extension() == ".sst" && std::memcmp(footer + 1, "\x3e\x00\x7a\x00", 4) == 0 &&
           uint8_t(footer[41]) > rocksdb::BlockBasedTableOptions().format_version;
}

int open_database()
{
    rocksdb::Options options;
    options.create_if_missing = true;
    options.table_factory.reset(new_table_factory());
    options.skip_stats_update_on_db_open = true;
    options.file_checksum_gen_factory = rocksdb::GetFileChecksumGenCrc32cFactory();
    options.allow_concurrent_memtable_write = false;
    options.memtable_insert_with_hint_prefix_extractor = std::make_shared<OwnKeys>();
    options.memtable_whole_key_filtering = true;
    options.memtable_prefix_bloom_size_ratio = 0.02;
    options.level0_file_num_compaction_trigger = 8; /* A snapshot adds two tables. */
    options.max_manifest_file_size = 256 << 10;     /* Each snapshot copies the manifest. */

    rocksdb::DB *opened = nullptr;
    const Status status = rocksdb::DB::Open(options, state.folder, &opened);
    state.db.reset(opened);
    if (status.IsCorruption()) {
        const std::vector<fs::path> files = files_in(state.folder);
        if (std::any_of(files.begin(), files.end(), is_too_new)) {
            return error_of(Status::NotSupported("the tables need a newer RocksDB"));
        }
    }
    return status.ok() ? get_digest(*state.db, &state.digest) : error_of(status);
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
    engine.version = store::VERSION_OF_DELETE;
    engine.view_prepare = view_prepare;
    engine.view_open = view_open;
    engine.view_files = view_files;
    engine.view_close = view_close;
    engine.digest_snapshot = digest_snapshot;
    engine.immutable_files = "*.sst *.blob";
    /* RocksDB checks each block that it reads, and any thread may read. */
    engine.flags = RGUARD_ENGINE_VERIFY_AFTER_LOAD | RGUARD_ENGINE_CONCURRENT_QUERIES;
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
    rocksdb::PinnableSlice found;
    const Status status = state.db->Get({}, state.db->DefaultColumnFamily(), key, &found);
    value.reset();
    if (status.ok()) {
        value = value_of(found);
    }
    return status.IsNotFound() ? 0 : error_of(status);
}

/* An iterator sees the database as it was at one moment. */
int store::scan(std::string_view first, std::string_view end, uint64_t limit, std::string &found)
{
    return catching([&] {
        const rocksdb::Slice bound = end;
        rocksdb::ReadOptions reading;
        reading.iterate_upper_bound = &bound;
        reading.fill_cache = false;
        const std::unique_ptr<rocksdb::Iterator> pair(state.db->NewIterator(reading));
        uint64_t count = 0;
        found.clear();
        for (pair->Seek(first); pair->Valid(); pair->Next()) {
            if (!is_own(pair->key()) && count++ < limit) {
                found.append(" ").append(pair->key().ToStringView());
                found.append(" ").append(value_of(pair->value()));
            }
        }
        found.insert(0, std::to_string(count));
        return error_of(pair->status());
    });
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
