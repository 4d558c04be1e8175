/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp has the callbacks of engine.h.
 *
 * Invariant: whichever callback meets corruption returns RGUARD_ECORRUPT, and the replica then rebuilds
 * the database. Only a load removes data, so the replica alone decides whose that is. */
#pragma once

#include <raftguard/rocksdb_snapshots.hpp>
#include <raftguard/rocksdb_transaction.hpp>

#include <rocksdb/snapshot.h>

namespace raftguard::rocks {

/* An open database has a digest of its HISTORY, unless the program has set Setup::content_hash. Then
 * the digest is of the CONTENT at first, or EMPTY while there is none. */
enum class Digest { EMPTY, CONTENT, HISTORY };

namespace detail {

struct Engine
{
    /* All clients wait while the leader writes a batch, so a longer one would leave processors idle. */
    static constexpr size_t MOST_BATCHED = 48;

    /* The first setup is the program's, and configure() makes the second from it. */
    Setup setup, completed;
    fs::path folder;
    rguard_engine callbacks = {};
    const std::shared_ptr<View> view = std::make_shared<View>();
    /* These two are null while no database is open. */
    std::unique_ptr<Writer> database;
    std::unique_ptr<Transaction> transaction;
    std::atomic<Digest> digest_kind = Digest::EMPTY;

    static Engine &of(void *user)
    {
        return *static_cast<Engine *>(user);
    }

    Engine()
    {
        callbacks.size = sizeof callbacks;
        callbacks.user = this;
        callbacks.immutable_files = "*.sst *.blob";
        /* RocksDB checks each block that it reads, any thread may read, and opening syncs the folder. */
        callbacks.flags = RGUARD_ENGINE_VERIFY_AFTER_LOAD | RGUARD_ENGINE_CONCURRENT_QUERIES |
                          RGUARD_ENGINE_DURABLE_LOAD;
        callbacks.apply = [](void *user, uint64_t, const void *command, size_t len, void **result) {
            return of(user).apply({static_cast<const char *>(command), len}, *result);
        };
        callbacks.commit = [](void *user, const rguard_mark *mark) {
            return catching([&] { of(user).commit(*mark); });
        };
        callbacks.digest = [](void *user) -> uint64_t {
            return of(user).transaction ? of(user).transaction->next.digest : 0;
        };
        callbacks.view_open = [](void *user, uint64_t, void **) {
            return catching([&] { of(user).view->open(of(user).opened()); });
        };
        callbacks.view_files = [](void *user, void *, const char *to) {
            return with_files([&] { of(user).view->save(to); });
        };
        callbacks.view_close = [](void *user, void *) { of(user).view->close(); };
        callbacks.digest_snapshot = [](void *user, const rguard_load *what, uint64_t *digest) {
            return with_files([&] { *digest = verify_snapshot(of(user).completed, *what); });
        };
        callbacks.load = [](void *user, const rguard_load *what) {
            return with_files([&] { of(user).load(what->dir); });
        };
        callbacks.durable = [](void *user, rguard_mark *mark) {
            return with_files([&] { *mark = of(user).durable(); });
        };
    }

    /* A mistyped folder must not bootstrap an empty cluster. An interrupted load has left "incoming". */
    std::string objection_to_folder(const rguard_replica_options &options) const
    {
        std::error_code missing;
        if (fs::equivalent(folder, options.dir, missing)) {
            return "the folder must not be the node's directory";
        }
        if (options.founding == RGUARD_FOUNDING_FROM_STATE &&
            !fs::exists(folder / "CURRENT", missing) && !fs::exists(folder / "incoming", missing)) {
            return folder.string() + " has no database from which a cluster could be founded";
        }
        return {};
    }

    int configure(rguard_replica_options &options)
    {
        const auto log = options.log != nullptr ? options.log : rguard_log_stderr;
        folder = fs::path(options.dir) / setup.folder;
        const std::string of_folder = objection_to_folder(options),
                          why = of_folder.empty() ? objection(setup) : of_folder;
        if (!why.empty()) {
            log(options.log_user, RGUARD_LOG_ERROR, ("RocksDB: " + why).c_str());
            return -EINVAL;
        }
        if (!CACHES_DATA) {
            log(options.log_user, RGUARD_LOG_INFO,
                "block_cache gets no data blocks, which RocksDB before 8.3 cannot check there");
        }
        completed = setup;
        complete(completed);
        completed.options.listeners.push_back(view);
        callbacks.version = setup.version;
        options.engine = &callbacks;
        return 0;
    }

    /* ---- commands and queries ---------------------------------------------------------------- */

    Writer &opened() const
    {
        check(transaction ? 0 : RGUARD_ESTATE);
        return *database;
    }

    int apply(std::string_view command, void *&result)
    {
        if (!transaction) {
            return RGUARD_ESTATE;
        }
        transaction->result.clear();
        result = &transaction->result;
        const int rv = catching([&] {
            completed.apply(*transaction, command);
            check(transaction->error);
        });
        if (rv == 0) {
            transaction->seal();
            return 0;
        }
        transaction->clear();
        /* A read may have failed to write earlier entries. That is no fault of this one, so commit()
         * reports it. */
        return rv != RGUARD_ECORRUPT && database->has_failed() ? 0 : rv;
    }

    /* This also reports a failure of RocksDB's own threads, such as a compaction that has met corruption. */
    void commit(const rguard_mark &mark)
    {
        Writer &writer = opened();
        transaction->commit(mark);
        publish_digest_kind();
        if (view->background_error != 0) {
            writer.write();
        } else if (!view->awaits_flush() && writer.is_flush_due()) {
            writer.begin_flush().PermitUncheckedError(); /* The next write sees any error. */
        }
    }

    void publish_digest_kind()
    {
        const Record &record = database->record;
        digest_kind.store(record.is_of_history ? Digest::HISTORY
                          : record.digest != 0 ? Digest::CONTENT
                                               : Digest::EMPTY,
                          std::memory_order_release);
    }

    template <typename Body>
    int read(Body &body) const
    {
        return catching([&] {
            /* RocksDB would go on serving a memtable that its flush has found corrupt. */
            check(view->background_error == RGUARD_ECORRUPT ? RGUARD_ECORRUPT : 0);
            opened().write();
            rocksdb::ManagedSnapshot moment(database->db.get());
            Reader reader(*database);
            reader.reading.snapshot = moment.snapshot();
            body(reader);
            check(reader.error);
        });
    }

    /* ---- opening and loading ----------------------------------------------------------------- */

    void open()
    {
        view->background_error = 0;
        const int rv = catching([&] { database = std::make_unique<Writer>(completed, folder); });
        if (rv == RGUARD_ECORRUPT && has_file(folder, is_too_new)) {
            check(Status::NotSupported("the tables need a newer RocksDB"));
        }
        check(rv);
        /* A crash in the program's code must fall on the guilty entry, before that is acknowledged. */
        database->most_batched = has_code_in_writes(setup) ? 1 : MOST_BATCHED;
        transaction.reset(new Transaction(*database));
        publish_digest_kind();
    }

    void close()
    {
        if (database) {
            catching([&] { database->write(); }); /* The Raft log has what a failure loses. */
        }
        view->await_deletions();
        transaction.reset();
        database.reset();
    }

    /* The database is opened here, because a new replica's directory must be empty before. Data without
     * a readable position may be somebody else's, and -ENOTEMPTY keeps a first start from erasing it. */
    rguard_mark durable()
    {
        fs::create_directories(folder);
        const int rv = catching([&] {
            if (!fs::exists(folder / "CURRENT") && has_file(folder, holds_data)) {
                check(Status::Corruption("the file CURRENT is missing", folder.c_str()));
            }
            open();
            if (database->record.mark.origin == 0) {
                digest_existing_data();
            }
        });
        if (rv == RGUARD_ECORRUPT) {
            close();
            check(has_file(folder, holds_data) ? -ENOTEMPTY : 0);
            load(nullptr);
        } else {
            check(rv);
        }
        return database->record.mark;
    }

    /* Data from before the cluster begins the digest. Reading it also shows that it is intact. */
    void digest_existing_data()
    {
        uint64_t sum = 0, count = 0;
        for (size_t family = 0; family < database->n_families(); family++) {
            const auto add = [&](std::string_view key, std::string_view value) {
                sum += completed.content_hash != nullptr
                           ? completed.content_hash(key, value)
                           : Transaction::mix(Transaction::mix(family, key), value);
                count++;
                return true;
            };
            Reader(*database).scan({}, add, family);
        }
        database->record.digest = sum;
        transaction->clear();
        check(count > 0 ? -ENOTEMPTY : 0);
    }

    /* Replaces the database with the files in @snapshot, or with none if that is null. They reach the
     * database's file system before anything is deleted, because a copy can fail. The rest need not be
     * atomic, because the replica never keeps a state that is half loaded. */
    void load(const char *snapshot)
    {
        const fs::path incoming = folder / "incoming";
        fs::remove_all(incoming);
        fs::create_directories(incoming);
        if (snapshot != nullptr) {
            for (const fs::path &file : files_in(snapshot)) {
                link_or_copy(file, incoming / file.filename());
            }
        }
        close();
        for (const fs::path &file : files_in(folder)) {
            if (!fs::is_directory(file)) {
                fs::remove(file);
            }
        }
        for (const fs::path &file : files_in(incoming)) {
            fs::rename(file, folder / file.filename());
        }
        fs::remove(incoming);
        open();
        database->writable(database->record_family());
    }
};

}  // namespace detail
}  // namespace raftguard::rocks
