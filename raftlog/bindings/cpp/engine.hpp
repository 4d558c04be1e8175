/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_ENGINE_HPP
#define RAFTGUARD_ENGINE_HPP

/* This header makes a struct rguard_engine from a class (docs/guide/cpp.md). The rules of engine.h hold
 * for the public members below. Every engine has these:
 *
 *     Result apply(std::string_view command);           must be deterministic; it may also take the
 *                                                       entry's std::uint64_t index before @command
 *     std::uint64_t digest() const;                     is called after each command, so keep a sum
 *     Answer query(std::string_view question) const;    is needed only for service_ref::query()
 *
 * A SMALL STATE is a movable class whose default value is the empty state. It adds these:
 *
 *     std::string snapshot() const;                     is empty only for the empty state
 *     static Engine restore(std::string_view snapshot); also runs on a worker, to check a snapshot
 *
 * So saving or loading it takes the memory of a snapshot and of a second state.
 *
 * A LARGE STATE adds these instead. A View pins the state until its destructor runs.
 *
 *     View open_view(std::uint64_t index);
 *     void View::write(snapshot_writer &out);           runs on a worker; a database may have
 *     void View::write_files(const char *dir);          this one in its place
 *     void load(snapshot_reader &in);                   may run on a worker
 *     std::uint64_t digest_snapshot(snapshot_reader &in) const;   is optional without write_files();
 *                                                       it runs on a worker, and must not touch the state
 *     void prepare_view();                              is optional, and runs on a worker
 *
 * A DATABASE ON DISK adds these to either kind:
 *
 *     void commit(const rguard_mark &mark);             stores @mark with the changes of apply()
 *     rguard_mark durable();                            returns the stored mark, or {} if there is none
 *     void rollback();                                  is optional
 *
 * These constants are optional. Each becomes the field of that name, without "engine_":
 *
 *     static constexpr std::uint64_t engine_version, engine_flags, engine_stamp_bytes, engine_stamp_version;
 *     static constexpr const char *immutable_files;
 *     static constexpr std::string_view engine_after_restore;
 *
 * With RGUARD_ENGINE_TIME, an entry that only advances the time is a command whose data() is nullptr.
 *
 * Result and Answer go to another thread, so they must not point into the engine. An engine must not
 * call its service.
 *
 * An exception from apply() is a crash, because the state may be half changed. So report a bad command
 * in the Result. One from digest(), prepare_view() or rollback() is a crash too. One from a query goes to
 * the caller. One from restore() refuses the snapshot, and leaves it on the disk. A member that
 * finds no other state tries again, except after unsupported_format.
 * One from snapshot() puts the snapshot off. Both are logged. Any other becomes the callback's error: the
 * code of a std::system_error, -ENOMEM, or else -EINVAL. corrupt_file is an error even in apply() and a
 * query, and not_now even in apply(). */
#include <raftguard/error.hpp>

#include <cstdint>
#include <cstdlib>
#include <optional>
#include <string_view>
#include <type_traits>
#include <utility>

namespace raftguard {

/* A view writes its snapshot to this stream, which is buffered. */
class snapshot_writer
{
  public:
    explicit snapshot_writer(rguard_stream *out) noexcept : stream(out)
    {
    }

    /* Appends @bytes, or throws a std::system_error that the view should let pass. */
    void write(std::string_view bytes)
    {
        wrapper_detail::throw_if(rguard_stream_write(stream, bytes.data(), bytes.size()));
    }

  private:
    rguard_stream *stream;
};

/* An engine reads a snapshot through this class. The empty state has no bytes and no directory. */
class snapshot_reader
{
  public:
    explicit snapshot_reader(const rguard_load &what) noexcept
        : load(what), unread(what.stream != nullptr ? what.bytes : 0)
    {
    }
    snapshot_reader(const snapshot_reader &) = delete;
    snapshot_reader &operator=(const snapshot_reader &) = delete;

    /* Returns how many bytes of the stream have not been read. */
    std::uint64_t left() const noexcept
    {
        return unread;
    }

    /* Returns the next @n bytes. It throws std::system_error, with RGUARD_EPROTO if fewer are left. */
    std::string read(std::size_t n)
    {
        wrapper_detail::throw_if(n > unread ? RGUARD_EPROTO : 0);
        std::string bytes(n, '\0');
        wrapper_detail::throw_if(n > 0 ? rguard_stream_read(load.stream, bytes.data(), n) : 0);
        unread -= n;
        return bytes;
    }

    /* Returns the directory with the files of write_files(), or nullptr if there is none. */
    const char *dir() const noexcept
    {
        return load.dir;
    }

    /* Returns the C struct, which also has the index, the reason and the new files. */
    const rguard_load &get() const noexcept
    {
        return load;
    }

  private:
    const rguard_load &load;
    std::uint64_t unread;
};

namespace wrapper_detail {

/* Defines calls_NAME<T>, which tells whether T's member NAME takes these arguments, and has_NAME<T>. That
 * is also true if the member takes others, so that a wrong signature does not compile. */
#define RAFTGUARD_MEMBER_(NAME, ARGUMENTS)                                                      \
    template <class T, class = void>                                                            \
    inline constexpr bool calls_##NAME = false;                                                 \
    template <class T>                                                                          \
    inline constexpr bool calls_##NAME<T, decltype(void(std::declval<T &>().NAME ARGUMENTS))> = \
        true;                                                                                   \
    template <class T, class = void>                                                            \
    inline constexpr bool has_##NAME = calls_##NAME<T>;                                         \
    template <class T>                                                                          \
    inline constexpr bool has_##NAME<T, decltype(void(&T::NAME))> = true;

RAFTGUARD_MEMBER_(apply, (std::string_view()))
RAFTGUARD_MEMBER_(query, (std::string_view()))
RAFTGUARD_MEMBER_(snapshot, ())
RAFTGUARD_MEMBER_(open_view, (std::uint64_t()))
RAFTGUARD_MEMBER_(load, (std::declval<snapshot_reader &>()))
RAFTGUARD_MEMBER_(digest_snapshot, (std::declval<snapshot_reader &>()))
RAFTGUARD_MEMBER_(prepare_view, ())
RAFTGUARD_MEMBER_(write_files, (""))
RAFTGUARD_MEMBER_(commit, (std::declval<const rguard_mark &>()))
RAFTGUARD_MEMBER_(durable, ())
RAFTGUARD_MEMBER_(rollback, ())
RAFTGUARD_MEMBER_(engine_flags, ())
RAFTGUARD_MEMBER_(engine_stamp_bytes, ())
RAFTGUARD_MEMBER_(engine_stamp_version, ())
RAFTGUARD_MEMBER_(engine_after_restore, ())
RAFTGUARD_MEMBER_(immutable_files, ())
#undef RAFTGUARD_MEMBER_

template <class Engine>
constexpr auto version_of(int) -> decltype(std::uint64_t{Engine::engine_version})
{
    return Engine::engine_version;
}
template <class Engine>
constexpr std::uint64_t version_of(long)
{
    return 0;
}

inline std::string_view text(const void *data, std::size_t len) noexcept
{
    return {static_cast<const char *>(data), len};
}

/* Calls the form of apply() that @engine has. */
template <class Engine>
decltype(auto) call_apply(Engine &engine, [[maybe_unused]] std::uint64_t index,
                          std::string_view command)
{
    if constexpr (calls_apply<Engine>) {
        return engine.apply(std::string_view(command));
    } else {
        return engine.apply(index, command);
    }
}

template <class Engine>
using result_of = std::decay_t<decltype(call_apply(std::declval<Engine &>(), 0, {}))>;

} /* namespace wrapper_detail */

/* An adapter holds the struct rguard_engine of an engine, which it borrows. Both must outlive the
 * replica. raftguard::program and raftguard::service each have one, so few programs name it. */
template <class Engine>
class engine_adapter
{
  public:
    /* The *result of the C callback points to a value of this type. */
    using result = wrapper_detail::result_of<Engine>;

    explicit engine_adapter(Engine &borrowed) : engine(borrowed)
    {
        using namespace wrapper_detail;
        escape_uncaught_exceptions();
        callbacks.size = sizeof callbacks;
        callbacks.user = this;
        callbacks.apply = apply;
        callbacks.digest = [](void *user) noexcept -> std::uint64_t { return of(user).digest(); };
        callbacks.version = version_of<Engine>(0);
        if constexpr (has_engine_flags<Engine>) {
            callbacks.flags = Engine::engine_flags;
        }
        if constexpr (has_engine_stamp_bytes<Engine>) {
            callbacks.stamp_bytes = Engine::engine_stamp_bytes;
        }
        if constexpr (has_engine_stamp_version<Engine>) {
            callbacks.stamp_version = Engine::engine_stamp_version;
        }
        if constexpr (has_engine_after_restore<Engine>) {
            constexpr std::string_view command = Engine::engine_after_restore;
            callbacks.after_restore = command.data();
            callbacks.after_restore_len = command.size();
        }
        if constexpr (has_immutable_files<Engine>) {
            callbacks.immutable_files = Engine::immutable_files;
        }
        /* A small state may have a load() of its own that takes any type, as for cereal. */
        constexpr bool has_views = calls_load<Engine> && has_open_view<Engine>;
        if constexpr (has_views) {
            add_views();
            add_load();
        } else {
            static_assert(calls_snapshot<Engine>,
                          "an engine needs snapshot() and restore(), or open_view() and "
                          "load(raftguard::snapshot_reader &)");
            add_snapshots();
        }
        /* A small state may use the names commit, durable and rollback for its own purposes. */
        if constexpr (has_views || calls_commit<Engine>) {
            add_transactions();
        }
    }

    /* Programs of 0.9 use this form, with options.defaults, which the replica checks. */
    engine_adapter(Engine &borrowed, std::uint64_t) : engine_adapter(borrowed)
    {
    }
    engine_adapter(const engine_adapter &) = delete;
    engine_adapter &operator=(const engine_adapter &) = delete;

    /* Returns the struct for options.engine. */
    const rguard_engine *get() const noexcept
    {
        return &callbacks;
    }

  private:
    static Engine &of(void *user) noexcept
    {
        return static_cast<engine_adapter *>(user)->engine;
    }

    /* The library itself reports any other exception, before the stack is unwound. */
    static int apply(void *user, std::uint64_t index, const void *command, std::size_t len,
                     void **out)
    try {
        *out = &static_cast<engine_adapter *>(user)->last.emplace(
            wrapper_detail::call_apply(of(user), index, wrapper_detail::text(command, len)));
        return 0;
    } catch (const corrupt_file &e) {
        wrapper_detail::report("apply", e.what());
        return RGUARD_ECORRUPT;
    } catch (const not_now &) {
        return RGUARD_ENOTNOW;
    }

    /* ---- a small state ---- */

    void add_snapshots()
    {
        callbacks.snapshot = [](void *user, void **data, std::size_t *len) noexcept {
            return caught("snapshot", [&] {
                const std::string bytes = of(user).snapshot();
                *data = std::malloc(bytes.size() + 1); /* The replica frees this. */
                if (*data == nullptr) {
                    return -ENOMEM;
                }
                *len = bytes.copy(static_cast<char *>(*data), bytes.size());
                return 0;
            });
        };
        callbacks.restore = restore;
        callbacks.digest_snapshot = [](void *, const rguard_load *what,
                                       std::uint64_t *digest) noexcept {
            return caught("restore", [&] {
                std::string bytes(what->bytes, '\0');
                const int error =
                    bytes.empty() ? 0
                                  : rguard_stream_read(what->stream, bytes.data(), bytes.size());
                if (error == 0) {
                    *digest = engine_from(bytes).digest();
                }
                return error;
            });
        };
    }

    /* RGUARD_EUNSUPPORTED would be final, but the cause of an unknown exception may pass. */
    static int restore(void *user, const void *data, std::size_t len) noexcept
    {
        return caught<-EINVAL>("restore", [&] {
            of(user) = engine_from(wrapper_detail::text(data, len));
            return 0;
        });
    }

    static Engine engine_from(std::string_view bytes)
    {
        return bytes.empty() ? Engine() : Engine::restore(bytes);
    }

    /* Runs @body for the member @name, and turns an exception into a line of the log and an error. One of
     * an unknown kind gives @Otherwise. */
    template <int Otherwise = RGUARD_EUNSUPPORTED, class Body>
    static int caught(const char *name, Body body) noexcept
    {
        try {
            return wrapper_detail::reporting(name, body);
        } catch (const std::bad_alloc &) {
            return -ENOMEM;
        } catch (const unsupported_format &) {
            return RGUARD_EUNSUPPORTED;
        } catch (const corrupt_file &) {
            return RGUARD_ECORRUPT;
        } catch (const not_now &) {
            return RGUARD_ENOTNOW;
        } catch (...) {
            return Otherwise;
        }
    }

    /* ---- a large state ---- */

    void add_views()
    {
        using namespace wrapper_detail;
        using View = decltype(engine.open_view(std::uint64_t()));
        callbacks.view_open = [](void *user, std::uint64_t index, void **view) {
            return status_of("open_view", [&] { *view = new View(of(user).open_view(index)); });
        };
        callbacks.view_close = [](void *, void *view) noexcept {
            delete static_cast<View *>(view);
        };
        if constexpr (has_write_files<View>) {
            callbacks.view_files = [](void *, void *view, const char *dir) noexcept {
                return status_of("write_files",
                                 [&] { static_cast<View *>(view)->write_files(dir); });
            };
        } else {
            callbacks.view_write = [](void *, void *view, rguard_stream *stream) noexcept {
                snapshot_writer out(stream);
                return status_of("write", [&] { static_cast<View *>(view)->write(out); });
            };
        }
        if constexpr (has_prepare_view<Engine>) {
            callbacks.view_prepare = [](void *user) noexcept { of(user).prepare_view(); };
        }
    }

    void add_load()
    {
        using namespace wrapper_detail;
        callbacks.load = [](void *user, const rguard_load *what) noexcept {
            snapshot_reader in(*what);
            return status_of("load", [&] { of(user).load(in); });
        };
        if constexpr (has_digest_snapshot<Engine>) {
            callbacks.digest_snapshot = [](void *user, const rguard_load *what,
                                           std::uint64_t *digest) noexcept {
                snapshot_reader in(*what);
                return status_of("digest_snapshot",
                                 [&] { *digest = std::as_const(of(user)).digest_snapshot(in); });
            };
        }
    }

    /* ---- a database on disk ---- */

    void add_transactions()
    {
        using namespace wrapper_detail;
        if constexpr (has_commit<Engine>) {
            callbacks.commit = [](void *user, const rguard_mark *mark) noexcept {
                return status_of("commit", [&] { of(user).commit(*mark); });
            };
        }
        if constexpr (has_durable<Engine>) {
            callbacks.durable = [](void *user, rguard_mark *mark) noexcept {
                return status_of("durable", [&] { *mark = of(user).durable(); });
            };
        }
        if constexpr (has_rollback<Engine>) {
            callbacks.rollback = [](void *user) noexcept { of(user).rollback(); };
        }
    }

    Engine &engine;
    std::optional<result> last;
    rguard_engine callbacks{};
};

} /* namespace raftguard */

#endif
