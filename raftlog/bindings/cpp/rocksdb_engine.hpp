/* SPDX-License-Identifier: Apache-2.0 */
/* This part of rocksdb.hpp has the callbacks of engine.h.
 *
 * Invariant: whichever callback meets corruption returns RGUARD_ECORRUPT, and the replica then rebuilds
 * the database.
 *
 * Invariant: RGUARD_ENOTNOW is returned only if nothing of the entry is left.
 *
 * Invariant: only a load removes data, and only from a folder that durable() has found to be ours. */
#pragma once

#include <raftguard/rocksdb_compaction.hpp>
#include <raftguard/rocksdb_garbage.hpp>
#include <raftguard/rocksdb_import.hpp>
#include <raftguard/rocksdb_monitor.hpp>
#include <raftguard/rocksdb_patience.hpp>
#include <raftguard/rocksdb_periodic.hpp>
#include <raftguard/rocksdb_unwritten.hpp>

#include <rocksdb/snapshot.h>

#include <optional>
#include <shared_mutex>
#include <utility>

namespace raftguard::rocks {

/* An open database has a digest of its HISTORY, unless the program has set Setup::content_hash. Then
 * the digest is of the CONTENT at first, or EMPTY while there is none. */
enum class Digest { EMPTY, CONTENT, HISTORY };

namespace detail {

struct Engine
{
    /* All clients wait while the leader writes a batch, so a longer one would leave processors idle. */
    static constexpr size_t MOST_BATCHED = 48;
    /* Opening takes about this much space, for a new manifest and a file of options. */
    static constexpr uint64_t SPACE_TO_OPEN = 512 << 10;

    /* The first setup is the program's, and configure() makes the second from it. */
    Setup setup, completed;
    fs::path node_dir, folder;
    bool founds_from_state = false;
    Content content = Content::UNKNOWN;
    /* This is null unless a foreign database waits for the founding. */
    std::unique_ptr<Import> import;
    rguard_engine callbacks = {};
    const std::shared_ptr<View> view = std::make_shared<View>();
    const std::shared_ptr<Compactor> compactor = std::make_shared<Compactor>();
    const std::shared_ptr<Metrics> metrics = std::make_shared<Metrics>();
    const std::shared_ptr<FlushedStates> states = std::make_shared<FlushedStates>();
    Reminder reminder;
    /* These two are null while no database is open. */
    std::unique_ptr<Writer> database;
    std::unique_ptr<Transaction> transaction;
    std::atomic<Digest> digest_kind = Digest::EMPTY;
    /* A start on a full disk opens the database for reading. Reads then share the mutex, which is taken to open
     * it anew. */
    std::atomic<bool> is_read_only = false;
    mutable std::shared_mutex reopening;
    /* This runs while RocksDB refuses writes without a reason, and its count of errors stays as seen. */
    std::unique_ptr<Patience> patience;
    uint64_t seen_space_errors = 0;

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
        callbacks.apply = [](void *user, uint64_t index, const void *command, size_t len,
                             void **result) {
            return of(user).apply(index, {static_cast<const char *>(command), len}, *result);
        };
        callbacks.commit = [](void *user, const rguard_mark *mark) {
            return with_files([&] { of(user).commit(*mark); });
        };
        callbacks.digest = [](void *user) -> uint64_t { return of(user).digest(); };
        callbacks.view_open = [](void *user, uint64_t, void **) {
            return with_files([&] { of(user).view->open(of(user).writable()); });
        };
        callbacks.view_files = [](void *user, void *, const char *to) {
            return with_files([&] { of(user).view->save(to); });
        };
        callbacks.view_close = [](void *user, void *) { of(user).view->close(); };
        callbacks.digest_snapshot = [](void *user, const rguard_load *what, uint64_t *digest) {
            return with_files([&] { *digest = verify_snapshot(of(user).completed, *what); });
        };
        callbacks.load = [](void *user, const rguard_load *what) {
            return of(user).in_folder([&] { of(user).load(what->dir); });
        };
        callbacks.durable = [](void *user, rguard_mark *mark) {
            return of(user).in_folder([&] {
                *mark = of(user).durable();
                check(of(user).is_empty() ? RGUARD_EEMPTY : 0);
            });
        };
        callbacks.metrics = [](void *user, char *buf, size_t cap) {
            std::string text;
            catching([&] { text = of(user).metrics->text(of(user).opened()); });
            text.copy(buf, cap);
            return text.size();
        };
    }

    /* A mistyped folder must not bootstrap an empty cluster. An interrupted load leaves the marker. */
    std::string objection_to_folder(const rguard_replica_options &options) const
    {
        std::error_code missing;
        if (fs::equivalent(folder, options.dir, missing)) {
            return "the folder must not be the node's directory";
        }
        if (options.founding == RGUARD_FOUNDING_FROM_STATE &&
            !fs::exists(folder / "CURRENT", missing) && !fs::exists(folder / MARKER, missing)) {
            return folder.string() + " has no database from which a cluster could be founded";
        }
        return {};
    }

    int configure(rguard_replica_options &options)
    {
        const auto log = [&](int level, const std::string &line) {
            rguard_log_to(options.log, options.log_user, level, line.c_str());
        };
        node_dir = options.dir;
        folder = node_dir / setup.folder;
        founds_from_state = options.founding == RGUARD_FOUNDING_FROM_STATE;
        const std::string of_folder = objection_to_folder(options),
                          why = of_folder.empty() ? objection(setup) : of_folder;
        if (!why.empty()) {
            log(RGUARD_LOG_ERROR, "RocksDB: " + why);
            return -EINVAL;
        }
        if (!CACHES_DATA) {
            log(RGUARD_LOG_INFO,
                "block_cache gets no data blocks, which RocksDB before 8.3 cannot check there");
        }
        completed = setup;
        for (const std::string &name : complete(completed, std::make_shared<NodeLog>(this))) {
            log(RGUARD_LOG_INFO, "RocksDB: " + name + " has no effect on a replicated database");
        }
        for (auto &family : completed.families) {
            family.options.table_properties_collector_factories.push_back(
                std::make_shared<RangeCollectors>());
        }
        auto &listeners = completed.options.listeners;
        if (setup.is_garbage) {
            listeners.push_back(states);
            /* The adapter's own family is not among these. */
            for (size_t i = 0; i < setup.families.size(); i++) {
                completed.families[i].options.compaction_filter_factory =
                    std::make_shared<GarbageFilters>(this, states, i);
            }
        }
        listeners.insert(listeners.end(), {view, compactor, metrics});
        callbacks.version = setup.version;
        callbacks.flags |= setup.has_time ? RGUARD_ENGINE_TIME : 0;
        callbacks.stamp_version = setup.time_version;
        callbacks.after_restore =
            completed.after_restore.empty() ? nullptr : completed.after_restore.data();
        callbacks.after_restore_len = completed.after_restore.size();
        options.engine = &callbacks;
        return 0;
    }

    /* ---- commands and queries ---------------------------------------------------------------- */

    Writer &opened() const
    {
        check(transaction ? 0 : RGUARD_ESTATE);
        return *database;
    }

    /* Returns the database once it can take an entry. */
    Writer &writable()
    {
        if (is_read_only) {
            const std::unique_lock held(reopening, std::try_to_lock);
            check(held && has_space(folder, SPACE_TO_OPEN) ? 0 : RGUARD_ENOTNOW);
            check(after_undoing(catching([&] { check(open() ? 0 : RGUARD_ECORRUPT); })));
        }
        opened().write_if_held();
        return *database;
    }

    /* Returns the @error of a call that has left nothing of its entry. */
    static int after_undoing(int error)
    {
        return is_shortage(error) ? RGUARD_ENOTNOW : error;
    }

    /* Tells whether RocksDB, which has lacked space, has a reason to refuse writes: it works, or lacks it still. */
    bool has_reason_to_wait() const
    {
        using Properties = rocksdb::DB::Properties;
        /* Each try then opens the database anew, and a new process could do no more. */
        if (is_read_only) {
            return true;
        }
        if (database->sum_of(Properties::kNumRunningFlushes) != 0 ||
            database->sum_of(Properties::kNumRunningCompactions) != 0) {
            return true;
        }
        /* With less, a new process could not flush what it replays. */
        return !has_space(folder,
                          SPACE_TO_OPEN + database->sum_of(Properties::kCurSizeAllMemTables));
    }

    /* Notes the @refusal of an entry, or 0. Returns true if RocksDB has failed to get over a full disk. */
    bool is_stuck(int refusal)
    {
        const uint64_t errors = view->shortage.space_errors;
        /* A further error shows that RocksDB still tries. */
        const bool has_tried = std::exchange(seen_space_errors, errors) != errors;
        if (refusal != RGUARD_ENOTNOW || errors == 0 || has_tried || has_reason_to_wait()) {
            patience.reset();
            return false;
        }
        if (!patience) {
            patience = std::make_unique<Patience>(folder);
        }
        return patience->is_over();
    }

    uint64_t digest() const
    {
        if (transaction) {
            return transaction->next.compared_digest();
        }
        return import ? import->record.compared_digest() : 0;
    }

    int apply(uint64_t index, std::string_view command, void *&result)
    {
        if (!transaction) {
            return RGUARD_ESTATE;
        }
        const int refusal = with_files([&] { writable(); });
        /* This error ends the process, because there is no rollback(). The next one opens the database anew. */
        if (is_stuck(refusal)) {
            report("takes no writes, although its disk has had room for " +
                   std::to_string(patience->length().count()) + " s");
            patience->count_end();
            return -ENOSPC;
        }
        transaction->result.clear();
        result = &transaction->result;
        transaction->begin(index, setup.has_time ? rguard_command_time_ms() : 0);
        const int rv = catching([&] {
            check(refusal);
            /* An entry without a command only advances the time. */
            if (command.data() == nullptr && setup.has_time) {
                return;
            }
            Scope scope(*transaction, transaction.get());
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
        return rv != RGUARD_ECORRUPT && database->has_failed() ? 0 : after_undoing(rv);
    }

    /* This also reports a failure of RocksDB's own threads, such as a compaction that has met corruption. */
    void commit(const rguard_mark &mark)
    {
        /* The replica's only commit to a foreign database is the one that founds the cluster. */
        if (import) {
            return take_over(mark);
        }
        /* Only a position without an entry can find the database unprepared. */
        Writer &writer = is_read_only ? writable() : opened();
        const bool wants_compaction = transaction->wants_compaction;
        if (founds_from_state) {
            transaction->continue_indexes(mark.index);
        }
        transaction->commit(mark);
        publish_digest_kind();
        reminder.start(writer);
        if (wants_compaction) {
            compactor->compact_all(); /* Without a thread, it follows the next flush. */
        }
        const int rv = catching([&] {
            if (view->background_error != 0) {
                writer.write();
            } else if (!view->awaits_flush() && writer.is_flush_due()) {
                writer.begin_flush().PermitUncheckedError(); /* The next write sees any error. */
            }
        });
        check(rv != RGUARD_ENOTNOW ? rv : 0); /* The batch holds the entry. */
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
        std::shared_lock held(reopening, std::defer_lock);
        if (is_read_only) {
            held.lock();
        }
        return catching([&] {
            /* RocksDB would go on serving a memtable that its flush has found corrupt. */
            check(view->background_error == RGUARD_ECORRUPT ? RGUARD_ECORRUPT : 0);
            const int refusal = catching([&] { opened().write(); });
            check(is_shortage(refusal) ? 0 : refusal);
            const FlushedStates::Pin pin = setup.is_garbage ? states->pin_newest() : nullptr;
            rocksdb::ManagedSnapshot moment(database->db.get());
            Reader reader(*database);
            reader.reading.snapshot = moment.snapshot();
            std::optional<Unwritten> unwritten;
            /* RocksDB may stay stopped until it is opened anew, and only an entry brings that about. */
            if (refusal != 0) {
                reader.time = unwritten.emplace(static_cast<Source &>(reader)).time_ms;
            }
            Scope scope(reader);
            body(reader);
            check(reader.error);
        });
    }

    /* ---- opening and loading ----------------------------------------------------------------- */

    /* Works as with_files(), and logs a refusal. */
    template <typename Work>
    int in_folder(Work work) const
    {
        try {
            return with_files(work);
        } catch (const Refusal &refusal) {
            report(refusal.text);
            return refusal.error;
        }
    }

    void report(const std::string &text) const
    {
        rguard_engine_log(this, RGUARD_LOG_ERROR,
                          ("RocksDB: " + folder.string() + ' ' + text).c_str());
    }

    /* Returns false if the database is corrupt. */
    bool open(Database::Access access = Database::Access::WRITE)
    {
        std::unique_ptr<Writer> made;
        view->background_error = view->shortage.of_flush = 0;
        view->shortage.space_errors = 0;
        if (!opens(folder, [&] {
                made = std::make_unique<Writer>(completed, folder, access, view->shortage);
            })) {
            return false;
        }
        transaction.reset();
        database = std::move(made);
        /* A crash in the program's code must fall on the guilty entry, before that is acknowledged. */
        database->most_batched = has_code_in_writes(setup) ? 1 : MOST_BATCHED;
        transaction.reset(new Transaction(*database));
        publish_digest_kind();
        if (access == Database::Access::WRITE) {
            view->shortage.is_awaited = true;
            compactor->start(*database);
            if (setup.is_garbage) {
                states->start(*database);
            }
            reminder.start(*database);
        }
        /* This comes last, since it lets queries in, which must find a state to pin. */
        is_read_only = access == Database::Access::READ;
        return true;
    }

    /* Works as open(). If a shortage is in the way, the member can still store and vote. */
    bool open_at_start()
    {
        bool is_sound = false;
        const int rv = catching([&] { is_sound = open(); });
        if (after_undoing(rv) == RGUARD_ENOTNOW && fs::exists(folder / "CURRENT")) {
            return open(Database::Access::READ);
        }
        check(rv);
        return is_sound;
    }

    void close()
    {
        reminder.stop();
        if (database) {
            catching([&] { database->write(); }); /* The Raft log has what a failure loses. */
            database->before_close();
        }
        view->await_deletions();
        compactor->stop();
        states->stop();
        transaction.reset();
        database.reset();
        is_read_only = false;
        import.reset();
    }

    /* The database is opened here, because a new replica's directory must be empty before. */
    rguard_mark durable()
    {
        create_private(folder);
        auto lock = std::make_unique<FolderLock>(folder);
        rguard_mark glanced = {};
        content = content_of(completed, folder, node_dir, glanced);
        if (!is_ours()) {
            meet_foreign(std::move(lock));
            throw Failure{RGUARD_ENOTOURS};
        }
        lock.reset();
        keep_others_out();
        claim(folder);
        if (content == Content::OURS && open_at_start()) {
            return database->record.mark;
        }
        /* The database is corrupt. Its position lets the replica refuse that of another directory, and no
         * generation of its own has it replaced. */
        if (glanced.origin != 0) {
            glanced.generation = ~glanced.generation;
            return glanced;
        }
        /* With -ENOTEMPTY a new directory, which has no log to rebuild the database from, keeps it. */
        check(has_file(folder, holds_data) ? -ENOTEMPTY : 0);
        load(nullptr);
        return {};
    }

    /* Tells whether a database is open that has neither a position nor a pair. */
    bool is_empty() const
    {
        return database && database->record.mark.origin == 0 && is_blank(*database);
    }

    /* The user may have made the folder, or an earlier release. One of another owner cannot be changed. */
    void keep_others_out() const
    {
        if (!make_private(folder)) {
            report(
                "is open to other users, who may read the tables; use a folder of this user, with "
                "mode 0700");
        }
    }

    bool is_ours() const
    {
        return content == Content::OURS || content == Content::CORRUPT;
    }

    void meet_foreign(std::unique_ptr<FolderLock> lock)
    {
        if (content == Content::UNKNOWN) {
            report("does not open, and is not known to be this member's; if it is, move it away");
        }
        if (founds_from_state) {
            import = std::make_unique<Import>(setup, completed, folder, std::move(lock));
        }
    }

    /* Does steps 2 and 3 of rocksdb_import.hpp, with the first position @mark. */
    void take_over(const rguard_mark &mark)
    {
        const std::unique_ptr<Import> taken = std::move(import);
        keep_others_out();
        taken->flush_log();
        check(open() ? 0 : RGUARD_ECORRUPT);
        view->shortage.is_awaited = false; /* Nobody would repeat the flush that this waits for. */
        transaction->next.digest = taken->record.digest;
        transaction->continue_indexes(mark.index);
        transaction->commit(mark);
        database->write();
        rocksdb::FlushOptions at_once;
        at_once.allow_write_stall = true;
        check(database->db->Flush(at_once, database->present()));
        claim(folder);
        view->shortage.is_awaited = true;
        content = Content::OURS;
        publish_digest_kind();
    }

    /* Replaces the database with the files in @snapshot, or with none if that is null. */
    void load(const char *snapshot)
    {
        check(is_ours() ? 0 : RGUARD_ESTATE);
        gather_files(folder, snapshot);
        close();
        replace_files(folder);
        check(open() ? 0 : RGUARD_ECORRUPT);
        database->writable(database->record_family());
    }
};

}  // namespace detail
}  // namespace raftguard::rocks
