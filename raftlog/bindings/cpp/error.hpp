/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RAFTGUARD_ERROR_HPP
#define RAFTGUARD_ERROR_HPP

/* This header turns the errors of the C library into exceptions, and exceptions back into errors. */
#include <raftguard/options.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <exception>
#include <new>
#include <string>
#include <system_error>
#include <typeinfo>

namespace raftguard {

/* Converts an error of the C library. */
inline std::error_code code(int error) noexcept
{
    struct category : std::error_category
    {
        const char *name() const noexcept override
        {
            return "raftguard";
        }
        std::string message(int value) const override
        {
            return rguard_strerror(value);
        }
    };
    /* The category is never destroyed, because threads may report errors during exit(). */
    alignas(category) static unsigned char room[sizeof(category)];
    static const category *const lasting = new (room) category;
    return {error, *lasting};
}

/* The command may have been applied, or may still be. After any other std::system_error it was not
 * applied, and never will be. */
struct outcome_unknown : std::system_error
{
    outcome_unknown() : std::system_error(raftguard::code(RGUARD_ELOST))
    {
    }
};

/* restore() or load() throws this for a snapshot that only a newer engine can read, so that it is not
 * tried again. */
struct unsupported_format : std::system_error
{
    unsupported_format() : std::system_error(raftguard::code(RGUARD_EUNSUPPORTED))
    {
    }
};

/* An engine on disk throws this wherever it meets a corrupt file, also in apply() and in a query. It
 * stands for RGUARD_ECORRUPT, so the state is rebuilt (docs/guide/disk-engines.md). */
struct corrupt_file : std::system_error
{
    explicit corrupt_file(const std::string &what)
        : std::system_error(raftguard::code(RGUARD_ECORRUPT), what)
    {
    }
};

/* apply() throws this before it has changed anything, to get the same command again later. It stands for
 * RGUARD_ENOTNOW. */
struct not_now : std::system_error
{
    not_now() : std::system_error(raftguard::code(RGUARD_ENOTNOW))
    {
    }
};

/* This namespace is no part of the interface. */
namespace wrapper_detail {

inline void throw_if(int error)
{
    if (error != 0) {
        throw std::system_error(code(error));
    }
}

/* Returns the negative error that @thrown stands for. */
inline int error_of(const std::error_code &thrown) noexcept
{
    const std::error_condition c = thrown.default_error_condition();
    if (c.category() == code(0).category() && c.value() < 0) {
        return c.value();
    }
    return c.category() == std::generic_category() && c.value() > 0 ? -c.value() : -EINVAL;
}

/* Logs that the callback @name has thrown, because the C library sees only a number. */
inline void report(const char *name, const char *what) noexcept
{
    char line[512];
    std::snprintf(line, sizeof line, "%s() has thrown: %s", name, what);
    rguard_log_stderr(nullptr, RGUARD_LOG_ERROR, line);
}

/* Returns what @body returns for the callback @name. An exception is logged, and thrown on. */
template <class Body>
int reporting(const char *name, Body body)
try {
    return body();
} catch (const std::exception &e) {
    report(name, e.what());
    throw;
} catch (...) {
    report(name, "something that is no std::exception");
    throw;
}

/* Returns the mangled name of the type of @e, as far as the compiler's flags let it be known. */
inline const char *type_of([[maybe_unused]] const std::exception &e) noexcept
{
#ifdef __cpp_rtti
    return typeid(e).name();
#else
    return "std::exception";
#endif
}

/* libstdc++ prints the message of an uncaught exception with its line breaks, by which a client could
 * forge a line. This replaces its handler, unless the program has set one of its own. */
inline void escape_uncaught_exceptions() noexcept
{
#ifdef __GLIBCXX__
    if (std::get_terminate() != __gnu_cxx::__verbose_terminate_handler) {
        return;
    }
    std::set_terminate([] {
        try {
            if (std::current_exception() != nullptr) {
                throw;
            }
        } catch (const std::exception &e) {
            char line[1024];
            std::snprintf(line, sizeof line,
                          "terminate called after throwing an instance of %s: %s", type_of(e),
                          e.what());
            rguard_log_stderr(nullptr, RGUARD_LOG_ERROR, line);
            std::abort();
        } catch (...) { /* NOLINT(bugprone-empty-catch) */
            /* It has no message, so the usual handler may speak. */
        }
        __gnu_cxx::__verbose_terminate_handler();
    });
#endif
}

/* Runs @body for the callback @name. Returns 0, or the error that its exception stands for. */
template <class Body>
int status_of(const char *name, Body body) noexcept
{
    try {
        body();
        return 0;
    } catch (const std::system_error &e) {
        if (e.code() != code(RGUARD_ECANCELED)) {
            report(name, e.what());
        }
        return error_of(e.code());
    } catch (const std::bad_alloc &) {
        return -ENOMEM;
    } catch (const std::exception &e) {
        report(name, e.what());
        return -EINVAL;
    } catch (...) {
        report(name, "something that is no std::exception");
        return -EINVAL;
    }
}

} /* namespace wrapper_detail */
} /* namespace raftguard */

#endif
