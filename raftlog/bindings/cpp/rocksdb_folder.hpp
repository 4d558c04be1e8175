/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp finds out whose database a folder holds, and replaces it if it is ours.
 *
 *     the folder has                            claimed     not claimed
 *     no file of RocksDB                        OURS        OURS
 *     the options of another program            FOREIGN     FOREIGN
 *     a database with our record                OURS        OURS
 *     a database with data, but no record       FOREIGN     FOREIGN
 *     a database with neither                   OURS        FOREIGN
 *     a corrupt database                        CORRUPT     UNKNOWN
 *
 * A folder is claimed by our marker file, or by lying in the node's directory. That decides only where
 * the content cannot, because a user may have put another database there since.
 *
 * Invariant: finding that out writes nothing, and only what is OURS or CORRUPT is ever replaced. */
#pragma once

#include <raftguard/rocksdb_database.hpp>

#include <rocksdb/convenience.h>
#include <rocksdb/utilities/options_util.h>

#include <fcntl.h>
#include <fnmatch.h>
#include <sys/stat.h>
#include <unistd.h>
#include <fstream>
#include <sstream>

namespace raftguard::rocks::detail {

inline constexpr const char *MARKER = "RAFTGUARD";
/* A load gathers the files of a snapshot in this subfolder. */
inline constexpr const char *INCOMING = "raftguard-incoming";

/* ---- files ----------------------------------------------------------------------------------- */

inline bool has_file(const fs::path &folder, bool (*is_wanted)(const fs::path &))
{
    const std::vector<fs::path> files = files_in(folder);
    return std::any_of(files.begin(), files.end(), is_wanted);
}

inline bool is_named(const fs::path &path, const char *pattern)
{
    return ::fnmatch(pattern, path.filename().c_str(), FNM_EXTMATCH) == 0;
}

inline bool is_log(const fs::path &path)
{
    return is_named(path, "+([0-9]).log");
}

/* LOCK is left out: it holds nothing, and must outlast the removal of the others. */
inline bool is_of_rocksdb(const fs::path &path)
{
    return is_named(path,
                    "@(CURRENT|IDENTITY|LOG?(.old?(.+([0-9])))|@(MANIFEST|OPTIONS)-+([0-9])|"
                    "+([0-9]).@(sst|ldb|blob|log|dbtmp))?(.dbtmp|.trash)") &&
           !fs::is_directory(path);
}

inline bool holds_data(const fs::path &path)
{
    return (is_table(path) || is_log(path)) && !fs::is_empty(path);
}

/* RocksDB calls a table of a newer format corrupt. From format 6 on, the footer has a second magic
 * number, which no flipped bit makes. */
inline bool is_too_new(const fs::path &path)
{
    char footer[53] = {};
    if (is_table(path)) {
        std::ifstream(path)
            .seekg(-std::streamoff(sizeof footer), std::ios::end)
            .read(footer, sizeof footer);
    }
    return std::memcmp(footer + 1, "\x3e\x00\x7a\x00", 4) == 0 &&
           uint8_t(footer[41]) > rocksdb::BlockBasedTableOptions().format_version;
}

/* Runs @work, which opens the database in @folder. Returns false if that is corrupt. */
template <typename Work>
bool opens(const fs::path &folder, Work work)
{
    const int rv = catching(work);
    if (rv == RGUARD_ECORRUPT && has_file(folder, is_too_new)) {
        check(Status::NotSupported("the tables need a newer RocksDB"));
    }
    check(rv == RGUARD_ECORRUPT ? 0 : rv);
    return rv == 0;
}

/* Opens the file @path with the @flags of open(), and syncs it. */
inline void sync_file(const fs::path &path, int flags)
{
    const int fd = ::open(path.c_str(), flags | O_CLOEXEC, 0600);
    const int error = fd >= 0 && ::fsync(fd) == 0 ? 0 : errno;
    if (fd >= 0) {
        ::close(fd);
    }
    if (error != 0) {
        throw fs::filesystem_error("cannot write", path, {error, std::generic_category()});
    }
}

/* Creates @folder and its missing parents, for their owner alone. */
inline void create_private(const fs::path &folder)
{
    fs::path path;
    for (const fs::path &part : folder) {
        path /= part;
        if (!fs::is_directory(path) && ::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST) {
            throw fs::filesystem_error("cannot create", path, {errno, std::generic_category()});
        }
    }
}

/* Takes away all access to @folder but its owner's, and tells whether none is left. RocksDB gives its files
 * the mode 0644, so only the folder keeps others from reading them. */
inline bool make_private(const fs::path &folder)
{
    constexpr fs::perms others = fs::perms::group_all | fs::perms::others_all;
    const fs::perms mode = fs::status(folder).permissions();
    if ((mode & others) == fs::perms::none) {
        return true;
    }
    /* A folder such as /tmp is there for everybody. */
    if ((mode & fs::perms::sticky_bit) != fs::perms::none) {
        return false;
    }
    std::error_code refused;
    fs::permissions(folder, others, fs::perm_options::remove, refused);
    return !refused;
}

inline void copy_durably(const fs::path &from, const fs::path &to)
{
    fs::copy_file(from, to);
    sync_file(to, O_RDONLY);
}

/* Gives the file @from the further name @to. On another file system that takes a copy. */
inline void link_or_copy(const fs::path &from, const fs::path &to)
{
    if (::link(from.c_str(), to.c_str()) != 0) {
        copy_durably(from, to);
    }
}

/* This is RocksDB's lock on a folder, for the times in which no open database holds it. */
class FolderLock
{
    rocksdb::FileLock *held = nullptr;

  public:
    explicit FolderLock(const fs::path &folder)
    {
        /* Nobody holds a lock whose file is missing, and taking it would create that file. */
        if (!fs::exists(folder / "LOCK")) {
            return;
        }
        const Status status = rocksdb::Env::Default()->LockFile(folder / "LOCK", &held);
        if (!status.ok()) {
            throw Refusal{-EAGAIN,
                          "cannot be locked; stop the program that has it open, and give "
                          "each member a folder of its own: " +
                              status.ToString()};
        }
    }

    FolderLock(const FolderLock &) = delete;

    bool is_held() const
    {
        return held != nullptr;
    }

    ~FolderLock()
    {
        if (held != nullptr) {
            rocksdb::Env::Default()->UnlockFile(held).PermitUncheckedError();
        }
    }
};

/* ---- what the last writer has stored --------------------------------------------------------- */

using StoredOptions = std::unordered_multimap<std::string, std::string>;

/* Returns the lines of the newest options file, as names and escaped values. There is none in a snapshot.
 * RocksDB's own reader fails for some classes of the program, and for values of a newer RocksDB. */
inline StoredOptions stored_options(const fs::path &folder)
{
    std::string name, text;
    const Status found = rocksdb::GetLatestOptionsFileName(folder, rocksdb::Env::Default(), &name);
    if (found.IsNotFound()) {
        return {};
    }
    check(found);
    check(rocksdb::ReadFileToString(rocksdb::Env::Default(), folder / name, &text));
    StoredOptions options;
    std::istringstream lines(text);
    while (std::getline(lines >> std::ws, name)) {
        if (const size_t equals = name.find('='); equals != name.npos) {
            options.emplace(name.substr(0, equals), name.substr(equals + 1));
        }
    }
    return options;
}

/* Returns the options with the one that is @named taken from @stored, if it is there. */
inline rocksdb::DBOptions with_stored(const rocksdb::DBOptions &options,
                                      const StoredOptions &stored, const char *named)
{
    const auto [first, end] = stored.equal_range(named);
    rocksdb::DBOptions changed;
    check(rocksdb::GetDBOptionsFromMap({}, options, {first, end}, &changed));
    return changed;
}

/* Returns the stored wal_dir, or nothing if the write-ahead log lies in @folder itself. */
inline fs::path log_elsewhere(const StoredOptions &stored, const fs::path &folder)
{
    std::error_code missing;
    const fs::path wal_dir = with_stored({}, stored, "wal_dir").wal_dir;
    return fs::equivalent(wal_dir, folder, missing) ? fs::path() : wal_dir;
}

/* ---- whose it is ----------------------------------------------------------------------------- */

enum class Content { OURS, CORRUPT, FOREIGN, UNKNOWN };

inline bool is_claimed(const fs::path &folder, const fs::path &node_dir)
{
    /* A symbolic link in the node's directory may lead to anybody's database. */
    const fs::path way = fs::canonical(folder).lexically_relative(fs::canonical(node_dir));
    return *way.begin() != ".." || fs::exists(folder / MARKER);
}

inline void claim(const fs::path &folder)
{
    if (!fs::exists(folder / MARKER)) {
        sync_file(folder / MARKER, O_WRONLY | O_CREAT);
    }
}

/* Tells whether @database surely holds no pair. */
inline bool is_blank(const Database &database)
{
    for (rocksdb::ColumnFamilyHandle *family : database.present()) {
        const std::unique_ptr<rocksdb::Iterator> pair(database.db->NewIterator({}, family));
        pair->SeekToFirst();
        if (pair->Valid() || !pair->status().ok()) {
            return false;
        }
    }
    return true;
}

/* Tells whether the stored options show that the last writer was not the adapter. */
inline bool has_other_writer(const Setup &setup, const fs::path &folder)
{
    const StoredOptions stored = stored_options(folder);
    if (!log_elsewhere(stored, folder).empty()) {
        return true;
    }
    /* A database that the example wrote before 0.8 lacks the further options. */
    if (setup.content_hash != nullptr) {
        return false;
    }
    /* complete() has turned these on in every release. */
    const auto is_off = [&](const char *name) {
        const auto found = stored.find(name);
        return found != stored.end() && found->second == "false";
    };
    return is_off("atomic_flush") || is_off("strict_bytes_per_sync");
}

/* Follows the table at the top, and sets @mark to that of any record. The caller holds the FolderLock. */
inline Content content_of(const Setup &completed, const fs::path &folder, const fs::path &node_dir,
                          rguard_mark &mark)
{
    if (!has_file(folder, is_of_rocksdb)) {
        return Content::OURS;
    }
    const bool claimed = is_claimed(folder, node_dir);
    Content found = claimed ? Content::CORRUPT : Content::UNKNOWN;
    opens(folder, [&] {
        /* This comes first, because such a database may seem corrupt without its program's options. */
        if (has_other_writer(completed, folder)) {
            found = Content::FOREIGN;
            return;
        }
        if (!fs::exists(folder / "CURRENT")) {
            check(Status::Corruption("the file CURRENT is missing", folder.c_str()));
        }
        const Setup setup = for_glancing(completed);
        const Database database(setup, folder, Database::Access::READ);
        mark = database.flushed_record().mark;
        if (mark.origin != 0) {
            found = Content::OURS;
            return;
        }
        /* A folder from 0.8 has no marker, but only the adapter makes its own family. */
        const bool is_known = claimed || database.has_own_family();
        found = is_known && is_blank(database) ? Content::OURS : Content::FOREIGN;
    });
    return found;
}

/* ---- replacing it ---------------------------------------------------------------------------- */

/* Brings the files in @snapshot, or none if that is null, to the file system of @folder. That can fail,
 * so it comes before anything is deleted. */
inline void gather_files(const fs::path &folder, const char *snapshot)
{
    fs::remove_all(folder / INCOMING);
    create_private(folder / INCOMING);
    claim(folder);
    if (snapshot != nullptr) {
        for (const fs::path &file : files_in(snapshot)) {
            link_or_copy(file, folder / INCOMING / file.filename());
        }
    }
}

/* Puts the gathered files in the place of the closed database. That need not be atomic, because the
 * replica never keeps a state that is half loaded. */
inline void replace_files(const fs::path &folder)
{
    const FolderLock lock(folder);
    for (const fs::path &file : files_in(folder)) {
        if (is_of_rocksdb(file)) {
            fs::remove(file);
        }
    }
    for (const fs::path &file : files_in(folder / INCOMING)) {
        fs::rename(file, folder / file.filename());
    }
    fs::remove(folder / INCOMING);
}

}  // namespace raftguard::rocks::detail
