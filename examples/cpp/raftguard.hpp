/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_HPP
#define RAFTGUARD_HPP

/* raftguard for C++17: each class owns one handle of the C library, each call is one call of it,
 * and nothing is allocated that C would not allocate. The C headers stay the manual.
 *
 * ERRORS. A constructor that fails throws std::system_error, and a violation throws `violation`.
 * The routine refusals of a running replica (not the leader, busy) are a std::error_code.
 *
 * EXCEPTIONS must not reach C: a function that C calls has to be noexcept, or the program does not
 * compile. One that throws all the same ends the process, as everywhere in C++.
 *
 * DESTRUCTORS. A violation leaves a window by longjmp, which runs none. The compiler refuses them
 * in an engine's apply(), which has to be constexpr (in C++17 no local of such a function has a
 * destructor), in what a window's body captures, and in whatever lies in an arena. It does not see
 * the locals of a window's body, nor those of functions that are called: a string there is lost, a
 * lock is held for ever.
 *
 * SIGNALS AND THREADS are as in C: a fault outside a window goes on to the handler that was there
 * before, and a replica with its callbacks belongs to the thread of its loop.
 *
 * WHO FREES WHAT. Objects free what they own, so they are declared in the order of the C calls:
 * arena before window, engine before replica. */
#include <raftguard/raftlog.h>
#include <uv.h>

#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <new>
#include <stdexcept>
#include <string>
#include <string_view>
#include <system_error>
#include <type_traits>
#include <utility>

namespace raftguard {

/* ---- errors ---------------------------------------------------------------------------------- */

inline std::error_code code(int rv) noexcept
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
    return {rv, category};
}

inline void check(int rv, const char *why = "raftguard")
{
    if (rv != 0) {
        throw std::system_error(code(rv), why);
    }
}

struct violation : std::runtime_error
{
    explicit violation(const rguard_violation &v) : std::runtime_error(text(v)), record(v)
    {
    }
    rguard_violation record;

  private:
    static std::string text(const rguard_violation &v)
    {
        char line[512];
        rguard_violation_text(&v, line, sizeof line);
        return line;
    }
};

/* ---- memory ---------------------------------------------------------------------------------- */

/* Structs of options and statistics begin with their size. */
template <class Struct>
Struct sized() noexcept
{
    Struct s{};
    s.size = sizeof s;
    return s;
}

template <auto destroy>
struct destroyed_by
{
    template <class Handle>
    void operator()(Handle *handle) const noexcept
    {
        destroy(handle);
    }
};

class arena
{
  public:
    arena(const char *name, std::size_t bytes, rguard_slot_kind slots = RGUARD_SLOTS_GUARDED)
    {
        auto options = sized<rguard_arena_options>();
        options.name = name;
        options.bytes = bytes;
        options.slots = slots;
        rguard_arena *created;
        check(rguard_arena_create(&options, &created), name);
        handle.reset(created);
    }

    /* Allocates a T{}, which lives until the arena is destroyed or rguard_free() is called. */
    template <class T>
    T *make()
    {
        static_assert(std::is_trivially_copyable_v<T>, "undo and snapshots copy its bytes");
        static_assert(alignof(T) <= 16, "slots are aligned to 16");
        void *slot = nullptr;
        check(rguard_alloc(get(), sizeof(T), &slot));
        return new (slot) T{};
    }

    rguard_arena *get() const noexcept
    {
        return handle.get();
    }

  private:
    std::unique_ptr<rguard_arena, destroyed_by<rguard_arena_destroy>> handle;
};

/* Declares that @object is about to be written, so that a violation can undo it: touch(x).field =
 * 1 */
template <class T>
constexpr T &touch(T &object) noexcept
{
    static_assert(std::is_trivially_copyable_v<T>, "undo copies its bytes");
    if (!__builtin_is_constant_evaluated()) {
        rguard_touch(&object, sizeof object);
    }
    return object;
}

/* Installs the signal handlers that windows need, for as long as it lives. A replica brings its
 * own. */
class trap
{
  public:
    trap()
    {
        check(rguard_guard_init(nullptr));
    }
    trap(const trap &) = delete;
    ~trap()
    {
        rguard_guard_fini();
    }
};

/* A window for code that runs without a replica. A replica has a window of its own. */
class window
{
  public:
    explicit window(const arena &memory)
    {
        rguard_arena *arenas[] = {memory.get()};
        auto options = sized<rguard_window_options>();
        options.arenas = arenas;
        options.n_arenas = 1;
        rguard_window *created;
        check(rguard_window_create(&options, &created));
        handle.reset(created);
    }

    /* Runs @body() in the window and returns its result. If that is false, its writes are
     * undone. */
    template <class Body>
    bool run(std::uint64_t term, std::uint64_t index, Body body)
    {
        static_assert(std::is_nothrow_invocable_r_v<bool, Body &>, "bool body() noexcept");
        static_assert(std::is_trivially_destructible_v<Body>, "a violation skips destructors");
        auto call = [](void *user) {
            return (*static_cast<Body *>(user))() ? 0 : RGUARD_ECANCELED;
        };
        rguard_violation v;
        int rv = rguard_window_run(handle.get(), term, index, call, &body, &v);
        if (rv == RGUARD_EVIOLATION) {
            throw violation(v);
        }
        check(rv == RGUARD_ECANCELED ? 0 : rv);
        return rv == 0;
    }

  private:
    std::unique_ptr<rguard_window, destroyed_by<rguard_window_destroy>> handle;
};

/* ---- engine ---------------------------------------------------------------------------------- */

/* Only a function that is constexpr can run while the program is compiled. */
template <class State>
constexpr bool is_constexpr()
{
    State state{};
    state.apply(std::string_view());
    return true;
}

/* An engine whose whole state is one trivially copyable struct, which begins as State{} and has
 *
 *     constexpr Answer *apply(std::string_view command) noexcept;
 *
 * That runs in a window and declares what it writes with touch(). Being constexpr it can ask no
 * clock and no file either, and so does the same on every replica. An engine of another shape fills
 * a struct rguard_engine itself, and keeps the rules of guard.h without a compiler's help. */
template <class State>
class engine
{
  public:
    explicit engine(const char *name)
        : memory(name, sizeof(State) + (1 << 16)), state(memory.make<State>())
    {
        static_assert(noexcept(state->apply(std::string_view())), "apply() is called by C");
        static_assert(is_constexpr<State>(),
                      "a violation skips destructors: apply() may have none");
        c.user = this;
        c.apply = [](void *user, std::uint64_t, const void *command, std::size_t len,
                     void **answer) {
            engine *self = static_cast<engine *>(user);
            *answer = self->state->apply({static_cast<const char *>(command), len});
            return 0;
        };
        c.snapshot = [](void *user, void **data, std::size_t *len) {
            *data = std::malloc(sizeof(State)); /* libraft frees it */
            if (*data == nullptr) {
                return -ENOMEM;
            }
            std::memcpy(*data, static_cast<engine *>(user)->state, *len = sizeof(State));
            return 0;
        };
        c.restore = [](void *user, const void *data, std::size_t len) {
            return static_cast<engine *>(user)->restore(data, len);
        };
        c.arenas = &arenas;
        c.n_arenas = 1;
    }
    engine(const engine &) = delete;

    const State *operator->() const noexcept
    {
        return state;
    }

    const rguard_engine *get() const noexcept
    {
        return &c;
    }

  private:
    int restore(const void *data, std::size_t len) noexcept
    {
        void *slot = nullptr;
        if (len != 0 && len != sizeof(State)) {
            return RGUARD_EUNSUPPORTED;
        }
        int rv = rguard_arena_reset(memory.get());
        rv = rv == 0 ? rguard_alloc(memory.get(), sizeof(State), &slot) : rv;
        if (rv == 0) {
            state = new (slot) State{};
        }
        if (rv == 0 && len != 0) {
            std::memcpy(state, data, len);
        }
        return rv;
    }

    arena memory;
    rguard_arena *arenas = memory.get();
    State *state;
    rguard_engine c = sized<rguard_engine>();
};

/* ---- replica --------------------------------------------------------------------------------- */

/* A replica. It runs on the thread of options.loop, and so do all callbacks. A callback is a
 * noexcept lambda that captures one pointer or reference at most: it travels in the `void *user` of
 * C. */
class replica
{
  public:
    /* Opens the replica, and sets size, raft and engine in @options. @engine and the strings in
     * @options must outlive it. */
    replica(rguard_replica_options options, const rguard_engine *engine) : loop(options.loop)
    {
        char why[256] = "";
        options.size = sizeof options;
        options.raft = &raft;
        options.engine = engine;
        check(rguard_replica_open(&options, &handle, why, sizeof why), why);
    }
    replica(const replica &) = delete;

    /* Closes the replica if it is open. A callback must neither close nor destroy it. */
    ~replica()
    {
        close();
    }

    void start()
    {
        char why[256] = "";
        check(rguard_replica_start(handle, why, sizeof why), why);
    }

    /* Proposes @command. Unless this returns an error, it later calls @done(std::error_code status,
     * void *answer, std::uint64_t index). */
    template <class Done>
    std::error_code propose(std::string_view command, Done done) noexcept
    {
        static_assert(std::is_nothrow_invocable_v<Done &, std::error_code, void *, std::uint64_t>);
        auto call = [](void *user, int status, void *answer, std::uint64_t index) {
            unpack<Done>(user)(code(status), answer, index);
        };
        return code(rguard_propose(handle, command.data(), command.size(), call, pack(done)));
    }

    /* Starts a read barrier. When it calls @done(std::error_code status) with success, the engine
     * shows all that was committed before. */
    template <class Done>
    std::error_code read(Done done) noexcept
    {
        static_assert(std::is_nothrow_invocable_v<Done &, std::error_code>);
        auto call = [](void *user, int status) { unpack<Done>(user)(code(status)); };
        return code(rguard_read_barrier(handle, call, pack(done)));
    }

    struct rguard_replica_info info() const noexcept
    {
        auto info = sized<struct rguard_replica_info>();
        rguard_replica_info(handle, &info);
        return info;
    }

    /* Closes the replica, and runs the loop until that is done. Call no other method afterwards. */
    void close() noexcept
    {
        bool open = handle != nullptr;
        if (open) {
            auto closed = [](void *user) { *static_cast<bool *>(user) = false; };
            rguard_replica_close(std::exchange(handle, nullptr), closed, &open);
        }
        while (open) {
            uv_run(loop, UV_RUN_ONCE);
        }
    }

  private:
    template <class Done>
    static void *pack(const Done &done) noexcept
    {
        static_assert(sizeof(Done) <= sizeof(void *) && std::is_trivially_copyable_v<Done>,
                      "a callback captures one pointer or reference at most");
        void *user = nullptr;
        std::memcpy(&user, &done, sizeof done);
        return user;
    }

    template <class Done>
    static Done unpack(void *user) noexcept
    {
        alignas(Done) std::byte bytes[sizeof user];
        std::memcpy(bytes, &user, sizeof user);
        return *std::launder(reinterpret_cast<Done *>(bytes));
    }

    uv_loop_t *loop;
    struct raft raft = {};
    rguard_replica *handle = nullptr;
};

} /* namespace raftguard */

#endif
