/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_HPP
#define RAFTGUARD_HPP

/* raftguard for C++17: a replicated object that any thread can use, on any member. Link it with the
 * guarded heap. An engine is an ordinary movable class, whose default value is the empty state:
 *
 *     Result apply(std::string_view command);           must be deterministic
 *     Answer query(std::string_view question) const;
 *     std::uint64_t digest() const;                     is called after each command, so keep a sum
 *     std::string snapshot() const;                     is empty only for the empty state
 *     static Engine restore(std::string_view snapshot); also runs on a worker, to check a snapshot
 *     static constexpr std::uint64_t engine_version;    is optional: see submit_versioned()
 *
 * A snapshot is one string in memory. So a database does not use this wrapper: it fills in struct
 * rguard_engine, which also has streams, files and a durable state, and calls rguard_service_open().
 *
 * An engine is used by one thread at a time, so it needs no lock. It must not call its service.
 * Result and Answer go to another thread, so they must not point into the engine.
 *
 * A memory fault restarts the process in place, and so does an exception from apply(), because the
 * state may be half changed. So report a bad command in the Result. An exception from query() goes
 * to its future. One from restore() refuses the snapshot, and leaves it on the disk. With
 * RGUARD_DEFAULTS_0_8 a member that finds no other state tries again, except after unsupported_format. */
#include <raftguard/service.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <future>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <type_traits>

namespace raftguard {

/* Converts an error of the C library. */
inline std::error_code code(int error) noexcept
{
    static const struct : std::error_category
    {
        const char *name() const noexcept override
        {
            return "raftguard";
        }
        std::string message(int value) const override
        {
            return rguard_strerror(value);
        }
    } category;
    return {error, category};
}

/* The command may have been applied, or may still be. After any other std::system_error it was not
 * applied, and never will be. */
struct outcome_unknown : std::system_error
{
    outcome_unknown() : std::system_error(raftguard::code(RGUARD_ELOST))
    {
    }
};

/* restore() throws this for a snapshot that only a newer engine can read, so that it is not tried again. */
struct unsupported_format : std::system_error
{
    unsupported_format() : std::system_error(raftguard::code(RGUARD_EUNSUPPORTED))
    {
    }
};

/* A service is one member of a cluster, with its engine and a thread that runs both. Its destructor
 * hands leadership over, and makes every future ready. */
template <class Engine>
class service
{
  public:
    using result = std::decay_t<decltype(std::declval<Engine &>().apply(std::string_view()))>;
    using answer = std::decay_t<decltype(std::declval<const Engine &>().query(std::string_view()))>;
    static constexpr std::chrono::milliseconds default_timeout{10000};

    /* Starts the member, or throws std::system_error. What @options points to must outlive it.
     * Leave size, engine, loop and host zero. A new program sets defaults to RGUARD_DEFAULTS_0_8. */
    explicit service(rguard_replica_options options)
    {
        if (options.engine != nullptr || options.loop != nullptr || options.host != nullptr) {
            throw std::system_error(code(-EINVAL), "a service brings its own engine and loop");
        }
        rguard_engine callbacks{};
        callbacks.size = sizeof callbacks;
        callbacks.user = this;
        callbacks.apply = apply;
        callbacks.version = version_of<Engine>(0);
        callbacks.digest = [](void *user) noexcept -> std::uint64_t {
            return self(user).engine.digest();
        };
        callbacks.snapshot = snapshot;
        /* From the defaults of 0.8 on, RGUARD_EUNSUPPORTED is final, but an exception's cause may pass. */
        callbacks.restore = options.defaults >= RGUARD_DEFAULTS_0_8 ? restore<-EINVAL>
                                                                    : restore<RGUARD_EUNSUPPORTED>;
        callbacks.digest_snapshot = digest_snapshot;
        options.size = sizeof options;
        options.engine = &callbacks;
        char why[512] = "";
        if (const int error = rguard_service_open(&options, &handle, why, sizeof why)) {
            throw std::system_error(code(error), why);
        }
    }
    service(const service &) = delete;
    service &operator=(const service &) = delete;

    ~service()
    {
        rguard_service_close(handle);
    }

    /* Has the cluster apply @command, never more than once. The future gives the result, or throws
     * outcome_unknown or another error of rguard_submit() or rguard_submit_async(). */
    std::future<result> submit(std::string_view command,
                               std::chrono::milliseconds timeout = default_timeout)
    {
        return submit_versioned(0, command, timeout);
    }

    /* Works as submit(), for a command that needs at least this engine_version. It fails with
     * RGUARD_EOLDMEMBER until every member has that (rguard_submit_versioned()). */
    std::future<result> submit_versioned(std::uint64_t version, std::string_view command,
                                         std::chrono::milliseconds timeout = default_timeout)
    {
        const auto call = [version](rguard_service *svc, auto... rest) {
            return rguard_submit_versioned_async(svc, version, rest...);
        };
        return start<result>(call, command, timeout, [](void *user, void *given) noexcept {
            static_cast<request<result> *>(user)->value.emplace(
                std::move(*static_cast<result *>(given)));
        });
    }

    /* Asks the engine, once it has every command that any member has acknowledged. */
    std::future<answer> query(std::string_view question,
                              std::chrono::milliseconds timeout = default_timeout)
    {
        return start<answer>(rguard_query_async, question, timeout, ask);
    }

    /* Returns the handle for rguard_service_stop() and rguard_service_call(). */
    rguard_service *get() const noexcept
    {
        return handle;
    }

  private:
    template <class Value>
    struct request
    {
        const Engine &engine;
        std::promise<Value> promise{};
        /* The value waits here until the status says that it counts. */
        std::optional<Value> value{};
        std::exception_ptr thrown{};

        static void finish(void *user, int status) noexcept
        {
            const std::unique_ptr<request> r(static_cast<request *>(user));
            if (status == RGUARD_ELOST) {
                r->promise.set_exception(std::make_exception_ptr(outcome_unknown()));
            } else if (status != 0) {
                r->promise.set_exception(std::make_exception_ptr(std::system_error(code(status))));
            } else if (r->value) {
                r->promise.set_value(std::move(*r->value));
            } else {
                r->promise.set_exception(r->thrown);
            }
        }
    };

    template <class Value, class Call, class Fill>
    std::future<Value> start(Call call, std::string_view bytes, std::chrono::milliseconds timeout,
                             Fill fill)
    {
        const auto ms =
            static_cast<std::uint32_t>(std::clamp<std::int64_t>(timeout.count(), 1, UINT32_MAX));
        auto *r = new request<Value>{engine};
        std::future<Value> future = r->promise.get_future();
        if (const int error =
                call(handle, bytes.data(), bytes.size(), ms, fill, request<Value>::finish, r)) {
            request<Value>::finish(r, error);
        }
        return future;
    }

    template <class E>
    static constexpr auto version_of(int) -> decltype(std::uint64_t{E::engine_version})
    {
        return E::engine_version;
    }
    template <class E>
    static constexpr std::uint64_t version_of(long)
    {
        return 0;
    }

    static service &self(void *user) noexcept
    {
        return *static_cast<service *>(user);
    }

    static std::string_view view(const void *data, std::size_t len) noexcept
    {
        return {static_cast<const char *>(data), len};
    }

    /* Runs @body, and turns an exception into an error. One of an unknown kind gives @Otherwise. */
    template <int Otherwise = RGUARD_EUNSUPPORTED, class Body>
    static int caught(Body body) noexcept
    {
        try {
            return body();
        } catch (const std::bad_alloc &) {
            return -ENOMEM;
        } catch (const unsupported_format &) {
            return RGUARD_EUNSUPPORTED;
        } catch (...) {
            return Otherwise;
        }
    }

    /* The library itself reports an exception that leaves this function. */
    static int apply(void *user, std::uint64_t, const void *command, std::size_t len, void **out)
    {
        *out = &self(user).last.emplace(self(user).engine.apply(view(command, len)));
        return 0;
    }

    static int ask(void *user, const void *question, std::size_t len) noexcept
    {
        auto *r = static_cast<request<answer> *>(user);
        try {
            r->value.emplace(r->engine.query(view(question, len)));
        } catch (...) {
            r->value.reset();
            r->thrown = std::current_exception();
        }
        return 0;
    }

    static int snapshot(void *user, void **data, std::size_t *len) noexcept
    {
        return caught([&] {
            const std::string bytes = self(user).engine.snapshot();
            *data = std::malloc(bytes.size() + 1); /* The replica frees this. */
            if (*data == nullptr) {
                return -ENOMEM;
            }
            *len = bytes.copy(static_cast<char *>(*data), bytes.size());
            return 0;
        });
    }

    static Engine engine_from(std::string_view bytes)
    {
        return bytes.empty() ? Engine() : Engine::restore(bytes);
    }

    template <int Otherwise>
    static int restore(void *user, const void *data, std::size_t len) noexcept
    {
        return caught<Otherwise>([&] {
            self(user).engine = engine_from(view(data, len));
            return 0;
        });
    }

    static int digest_snapshot(void *, const rguard_load *what, std::uint64_t *digest) noexcept
    {
        return caught([&] {
            std::string bytes(what->bytes, '\0');
            const int error =
                bytes.empty() ? 0 : rguard_stream_read(what->stream, bytes.data(), bytes.size());
            if (error == 0) {
                *digest = engine_from(bytes).digest();
            }
            return error;
        });
    }

    Engine engine{};
    std::optional<result> last;
    rguard_service *handle = nullptr;
};

} /* namespace raftguard */

#endif
