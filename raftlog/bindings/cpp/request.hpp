/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_REQUEST_HPP
#define RAFTGUARD_REQUEST_HPP

/* This header has commands and queries for C++, from any thread and on any member. The rules and the
 * errors are those of request.h. */
#include <raftguard/service.h>
#include <raftguard/engine.hpp>

#include <algorithm>
#include <chrono>
#include <future>
#include <memory>

namespace raftguard {
namespace wrapper_detail {

template <class Engine, bool = calls_query<const Engine>>
struct answer_of
{
    using type = void;
};
template <class Engine>
struct answer_of<Engine, true>
{
    using type = std::decay_t<decltype(std::declval<const Engine &>().query(std::string_view()))>;
};

/* Returns the exception for the status of a request that has failed. */
inline std::exception_ptr failure(int status)
{
    return status == RGUARD_ELOST ? std::make_exception_ptr(outcome_unknown())
                                  : std::make_exception_ptr(std::system_error(code(status)));
}

/* A value or an exception waits here until the status of its request says that it counts. */
template <class Value>
struct pending
{
    std::optional<Value> value{};
    std::exception_ptr thrown{};

    /* Replaces the answer with that of @body, and returns what the callback of a query must. */
    template <class Body>
    int fill(Body body) noexcept
    {
        value.reset();
        try {
            value.emplace(body());
        } catch (const corrupt_file &e) {
            report("query", e.what());
            return RGUARD_ECORRUPT;
        } catch (...) {
            thrown = std::current_exception();
        }
        return 0;
    }
};

} /* namespace wrapper_detail */

/* This class borrows a service whose engine is an @Engine. It is cheap to copy, and any number of
 * threads may use it at once. */
template <class Engine>
class service_ref
{
  public:
    using result = wrapper_detail::result_of<Engine>;
    using answer = typename wrapper_detail::answer_of<Engine>::type;
    static constexpr std::chrono::milliseconds default_timeout{10000};

    /* @svc must run the engine_adapter of @state. */
    service_ref(rguard_service *svc, const Engine *state) noexcept : handle(svc), borrowed(state)
    {
    }

    /* Has the cluster apply @command, never more than once. The future gives the result, or throws
     * outcome_unknown or another error of rguard_submit() or rguard_submit_async(). */
    std::future<result> submit(std::string_view command,
                               std::chrono::milliseconds timeout = default_timeout) const
    {
        return submit_versioned(0, command, timeout);
    }

    /* Works as submit(), for a command that needs at least this engine_version. It fails with
     * RGUARD_EOLDMEMBER until every member has that (rguard_submit_versioned()). */
    std::future<result> submit_versioned(std::uint64_t version, std::string_view command,
                                         std::chrono::milliseconds timeout = default_timeout) const
    {
        const auto begin = [version](rguard_service *svc, auto... rest) {
            return rguard_submit_versioned_async(svc, version, rest...);
        };
        return start<result>(begin, command, timeout, [](void *user, void *given) noexcept {
            static_cast<request<result> *>(user)->outcome.value.emplace(
                std::move(*static_cast<result *>(given)));
        });
    }

    /* Calls the engine's query() on the replica's thread, once this member has every command that any
     * member has acknowledged. It does not wait for a command whose future is not ready yet. */
    std::future<answer> query(std::string_view question,
                              std::chrono::milliseconds timeout = default_timeout) const
    {
        const auto ask = [](void *user, const void *bytes, std::size_t len) noexcept {
            auto *r = static_cast<request<answer> *>(user);
            return r->outcome.fill([&]() -> decltype(auto) {
                return r->engine.query(wrapper_detail::text(bytes, len));
            });
        };
        return start<answer>(rguard_query_async, question, timeout, ask);
    }

    /* Makes a linearizable read, and waits for it. Returns what @body returns for a const Engine &, or
     * throws what it throws, or an error of rguard_query(). @body may run again, so it must send nothing.
     *
     * With RGUARD_ENGINE_CONCURRENT_QUERIES in engine_flags, @body runs ON THIS THREAD, beside apply().
     * If it crashes, all members refuse a read with the same @question for a while. */
    template <class Body>
    auto read(std::string_view question, Body body,
              std::chrono::milliseconds timeout = default_timeout) const
    {
        using Value = std::decay_t<decltype(body(*borrowed))>;
        static_assert(!std::is_void_v<Value>, "the body of a read returns its answer");
        wrapper_detail::pending<Value> outcome;
        auto run = [&] { return outcome.fill([&] { return body(*borrowed); }); };
        const auto enter = [](void *user, const void *, std::size_t) noexcept {
            return (*static_cast<decltype(run) *>(user))();
        };
        wrapper_detail::throw_if(rguard_query(handle, question.data(), question.size(),
                                              milliseconds(timeout), enter, &run));
        if (!outcome.value) {
            std::rethrow_exception(outcome.thrown);
        }
        return std::move(*outcome.value);
    }

    /* Runs @body with the rguard_replica * on the replica's thread, and waits for it. Returns what it
     * returns, or throws what it throws, or an error of rguard_service_call(). */
    template <class Body>
    auto call(Body body) const
    {
        std::packaged_task<std::invoke_result_t<Body &, rguard_replica *>(rguard_replica *)> task(
            std::move(body));
        auto future = task.get_future();
        const auto enter = [](void *user, rguard_replica *rep) noexcept {
            (*static_cast<decltype(task) *>(user))(rep);
            return 0;
        };
        wrapper_detail::throw_if(rguard_service_call(handle, enter, &task));
        return future.get();
    }

    /* Returns the term in which this member believes that it leads, or 0. It throws as call() does. */
    std::uint64_t leader_term() const
    {
        return call(term_of);
    }

    /* Proposes a decision that this member has made as the leader of @term (docs/guide/leases.md). The
     * command is neither forwarded nor retried. The future throws RGUARD_ENOTLEADER if that leadership
     * has ended, or outcome_unknown, or another error of rguard_propose(). This function
     * itself throws as call() does. */
    std::future<void> propose(std::uint64_t term, std::string_view command) const
    {
        auto promise = std::make_unique<std::promise<void>>();
        std::future<void> future = promise->get_future();
        call([&](rguard_replica *rep) {
            std::promise<void> *waiting = promise.release();
            const int error =
                term == 0 || term != term_of(rep)
                    ? RGUARD_ENOTLEADER
                    : rguard_propose(rep, command.data(), command.size(), proposed, waiting);
            if (error != 0) {
                settle(waiting, error);
            }
        });
        return future;
    }

    /* Returns the handle for the functions of service.h. */
    rguard_service *get() const noexcept
    {
        return handle;
    }

  protected:
    rguard_service *handle;
    const Engine *borrowed;

  private:
    template <class Value>
    struct request
    {
        const Engine &engine;
        std::promise<Value> promise{};
        wrapper_detail::pending<Value> outcome{};

        static void finish(void *user, int status) noexcept
        {
            const std::unique_ptr<request> r(static_cast<request *>(user));
            if (status != 0) {
                r->promise.set_exception(wrapper_detail::failure(status));
            } else if (r->outcome.value) {
                r->promise.set_value(std::move(*r->outcome.value));
            } else {
                r->promise.set_exception(r->outcome.thrown);
            }
        }
    };

    template <class Value, class Begin, class Fill>
    std::future<Value> start(Begin begin, std::string_view bytes, std::chrono::milliseconds timeout,
                             Fill fill) const
    {
        auto *r = new request<Value>{*borrowed};
        std::future<Value> future = r->promise.get_future();
        if (const int error = begin(handle, bytes.data(), bytes.size(), milliseconds(timeout), fill,
                                    request<Value>::finish, r)) {
            request<Value>::finish(r, error);
        }
        return future;
    }

    static std::uint32_t milliseconds(std::chrono::milliseconds timeout) noexcept
    {
        return static_cast<std::uint32_t>(std::clamp<std::int64_t>(timeout.count(), 1, UINT32_MAX));
    }

    static std::uint64_t term_of(rguard_replica *rep) noexcept
    {
        struct rguard_replica_info info = {};
        info.size = sizeof info;
        const bool leads = rguard_replica_info(rep, &info) == 0 && info.role == RGUARD_ROLE_LEADER;
        return leads ? info.term : 0;
    }

    /* A proposal that a closing replica cancels may still be applied. */
    static void proposed(void *user, int status, void *, std::uint64_t) noexcept
    {
        settle(static_cast<std::promise<void> *>(user),
               status == RGUARD_ECANCELED ? RGUARD_ELOST : status);
    }

    static void settle(std::promise<void> *waiting, int status) noexcept
    {
        const std::unique_ptr<std::promise<void>> promise(waiting);
        if (status == 0) {
            promise->set_value();
        } else {
            promise->set_exception(wrapper_detail::failure(status));
        }
    }
};

} /* namespace raftguard */

#endif
