/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_H
#define RGUARD_FAILPOINT_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Failpoints inject faults on demand. A site is a named place in the code. To arm it is to give it
 * a program, which says when to inject what. A hit is one pass through an armed site, and the site
 * fires if the program acts on that hit.
 *
 *     int rv = RGUARD_FP_NEGERR("db/read", "before a page is read");     in the code
 *     rguard_fp_set("db/read", "@after(100)1%errno(EIO)", NULL);         in a test
 *
 * A site costs one relaxed load of one byte while it is off, and nanoseconds while it is armed.
 * With -DRGUARD_NO_FAILPOINTS there are no sites; the functions stay, and do nothing or return
 * RGUARD_ENOTSUP. Unless it says otherwise, a function may be called by any thread but not from a
 * signal handler, takes a lock that no hit needs, and walks the list of sites.
 *
 * In this order: the language, arming, pausing and waiting, inspection, context, control from
 * outside, sites, and the internals of the macros. */

#ifdef __cplusplus
extern "C" {
#endif

/* ---- the language ---------------------------------------------------------------------------- */

/*   config  = line { ";" line } [ ";" ]              a newline is as good as ";"; "#" to the end of
 *                                                    the line is a comment
 *   line    = binding | "order" name "<" name [ "timeout" duration ]
 *   binding = [ "?" ] pattern "=" program            "?": the site may come later, with a plug-in
 *   pattern = name [ "*" ] [ "@" file [ ":" line ] ] "*": every name that starts so; "@": only the
 *                                                    site of the name that stands there
 *   program = term { "->" term }                     the first term that fires wins
 *   term    = { mod } step { "+" step } [ "[" filter { "," filter } "]" ]     "+" does both
 *   mod     = P "%" | N "ppm" | N "*" | "@" word [ "(" arg { "," arg } ")" ]
 *   word    = after(N) | every(N) | between(A,B) | at(N{,N}) | once | per(key) | ttl(D) | seed(N)
 *   step    = action [ "(" [ arg ] ")" ]
 *   filter  = "pid" N | "tid" N | "thread" glob | key ("="|"!="|"<"|"<="|">"|">=") value
 *   key     = pid | tid | thread | node | role | term | index | group
 *   action  = off | return | errno | sleep | delay | yield | pause | hang | print | count | panic
 *           | abort | exit | kill | break | callback | bitflip | torn | truncate | zero | garbage
 *           | overrun | short | lost | misdirect | double_free
 *
 * Blanks between tokens are free. A hit is judged in this order: filter, range (after, every,
 * between, at: over the hits that pass the filter, counted from 1 since the program was armed),
 * probability, what is left of the count; a hit that misses uses nothing up. With per(key) the
 * count is for each value of the key. */

/* An action is what a site does when it fires. Where an argument is "random by default", it is
 * drawn from the seed. */
enum rguard_fp_action {
    /* No action fired. */
    RGUARD_FP_NONE = 0,
    /* off does nothing, and keeps the program's later alternatives (after "->") from firing. */
    RGUARD_FP_OFF,
    /* return(V) gives the code at the site the integer or text V; the default is 1. */
    RGUARD_FP_RETURN,
    /* errno(E) gives the code at the site the error E: EIO, ENOSPC, ... or a number. */
    RGUARD_FP_ERRNO,
    /* sleep(D) sleeps for the duration D: 10us, 10ms, 1s, 1m; a bare number is milliseconds. */
    RGUARD_FP_SLEEP,
    /* panic(message) prints the message to stderr, then calls abort(). */
    RGUARD_FP_PANIC,
    /* abort calls abort(). */
    RGUARD_FP_ABORT,
    /* kill sends SIGKILL to the process itself. */
    RGUARD_FP_KILL,
    /* print(message) prints a line to stderr. */
    RGUARD_FP_PRINT,
    /* bitflip(N) flips N bits of the buffer; the default is 1. */
    RGUARD_FP_BITFLIP,
    /* overrun(N) writes N bytes past the end of the buffer; the default is 1. */
    RGUARD_FP_OVERRUN,
    /* double_free makes the site free the same slot twice. */
    RGUARD_FP_DOUBLE_FREE,
    /* delay(D) busy-waits for the duration D. */
    RGUARD_FP_DELAY,
    /* yield calls sched_yield(). */
    RGUARD_FP_YIELD,
    /* pause(D) blocks the thread until rguard_fp_release() or until the site is disarmed, for at
     * most D; the default is 60s. */
    RGUARD_FP_PAUSE,
    /* hang(D) works as pause, but rguard_fp_release() does not end it. */
    RGUARD_FP_HANG,
    /* count does nothing, but counts as a firing. */
    RGUARD_FP_COUNT,
    /* exit(status) calls _exit(); the default status is 1. */
    RGUARD_FP_EXIT,
    /* break raises SIGTRAP: a debugger stops there, and without one the process dies. */
    RGUARD_FP_BREAK,
    /* callback calls the function that rguard_fp_callback() registered. */
    RGUARD_FP_CALLBACK,
    /* torn(N) writes only the first N bytes, random by default. In a buffer the rest is zeroed. */
    RGUARD_FP_TORN,
    /* truncate(N) cuts the buffer to N bytes, random by default. */
    RGUARD_FP_TRUNCATE,
    /* zero(N) zeroes N bytes at a random offset; the default is the whole buffer. */
    RGUARD_FP_ZERO,
    /* garbage(N) works as zero, but writes random bytes that differ from the old ones. */
    RGUARD_FP_GARBAGE,
    /* short(N) transfers only N bytes, random by default, and reports the short count. */
    RGUARD_FP_SHORT,
    /* lost transfers nothing, but reports success. */
    RGUARD_FP_LOST,
    /* misdirect(N) shifts the transfer by N bytes, by default rguard_fp_io.unit, and reports
     * success. */
    RGUARD_FP_MISDIRECT,
    RGUARD_FP_ACTION_MAX
};

/* This struct says where a program or a config is wrong, and why. Every @err may be NULL. */
struct rguard_fp_error
{
    /* These are the offset and the length of the offending token, in bytes. */
    size_t offset;
    size_t length;
    /* The message reads, for example: unknown action "retrun" (did you mean "return"?) */
    char message[160];
};

/* Checks the syntax of a program or a config. It does not look up site names or their capabilities,
 * takes no lock, and works in builds without failpoints too.
 * Errors: RGUARD_ESPEC, -ENOMEM. */
RGUARD_API int rguard_fp_check(const char *text, struct rguard_fp_error *err);

/* ---- arming ---------------------------------------------------------------------------------- */

/* Arms all the "name=program" and "order A < B" lines of @config, or none of them.
 * Errors: RGUARD_ESPEC (bad grammar, or a cycle of order lines), RGUARD_EUNKNOWN (no such site),
 *         RGUARD_EREFUSED (a site cannot do that, or it is not allowed), -ENOMEM. */
RGUARD_API int rguard_fp_configure(const char *config, struct rguard_fp_error *err);

/* Arms every site of @name with @program, in place of what was there.
 * Errors: as rguard_fp_configure(). */
RGUARD_API int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err);

/* Disarms @name, if it is armed. It also removes all "order" lines of @name, and all those of each
 * name that waits for @name. Threads that sleep or wait there are woken; the call does not wait for
 * them to leave.
 * Errors: RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_off(const char *name);

/* Disarms every name, as rguard_fp_off() does. */
RGUARD_API void rguard_fp_off_all(void);

/* Registers the function that the action `callback` calls at @name; a NULL @fn removes it. @fn runs
 * on the thread that hits the site, and sites that it reaches do nothing.
 * Errors: RGUARD_EUNKNOWN, -ENOMEM. */
RGUARD_API int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg);

/* Sets the random seed of the programs that are armed from now on. */
RGUARD_API void rguard_fp_seed(uint64_t seed);

/* ---- pausing and waiting --------------------------------------------------------------------- */

/* Lets @n (UINT32_MAX: all) of the threads that are paused at @name continue, and leaves the name
 * armed. Returns how many were released.
 * Errors: RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_release(const char *name, uint32_t n);

/* These are the events that rguard_fp_wait() can wait for. */
enum rguard_fp_event {
    RGUARD_FP_EVENT_HIT,
    RGUARD_FP_EVENT_FIRED,
    /* A thread began to pause. */
    RGUARD_FP_EVENT_PAUSED,
    /* A pause ended, for whatever reason. */
    RGUARD_FP_EVENT_RELEASED
};

/* Waits until @event has happened @n times since @name was last armed. Returns at once when it
 * already has, even if the name was disarmed afterwards.
 * Errors: RGUARD_ECANCELED (the name is disarmed or re-armed before the count is reached),
 *         -ETIMEDOUT, RGUARD_EUNKNOWN, -EINVAL.
 * Cost: while a thread waits, each hit of the name makes system calls. */
RGUARD_API int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n,
                              int64_t timeout_ms);

/* ---- inspection ------------------------------------------------------------------------------ */

/* These are the counters of one name, summed over all its sites. Disarming does not reset them. */
struct rguard_fp_stat
{
    /* The caller sets this to the sizeof of this struct. */
    size_t size;
    /* These count the hits while the name was armed, and those of them that fired. */
    uint64_t hits;
    uint64_t fired;
    /* This is the time of the last firing, in ns on CLOCK_MONOTONIC, or 0. The action `count` does
     * not set it. Without RGUARD_FAILPOINTS_JOURNAL it is exact to a few milliseconds only. */
    uint64_t last_ns;
    /* This counts how often the name was armed. */
    uint64_t arming;
    /* These count the pauses that began, that ended, and that are in progress. */
    uint64_t paused;
    uint64_t released;
    uint32_t paused_now;
    /* This is 1 while the name has a program. */
    uint32_t armed;
    /* This is the total duration of the pauses that have ended. */
    uint64_t paused_ns;
};

/* Fills @stat with the counters of @name.
 * Errors: RGUARD_EUNKNOWN, -EINVAL. */
RGUARD_API int rguard_fp_stat(const char *name, struct rguard_fp_stat *stat);

/* This struct describes one site. It is static data in the object file of the site's code, so the
 * site can be listed before it is ever hit. */
struct rguard_fp_site
{
    const char *name;
    const char *desc;
    const char *file;
    const char *function;
    uint32_t line;
    /* The capabilities (RGUARD_FP_CAN_*, RGUARD_FP_ASYNC) say which actions the site supports. */
    uint32_t caps;
    /* These two are private to the library: the byte that is non-zero while the site is armed, and
     * the state of the site's name. */
    uint8_t *hot;
    void *program;
};

/* rguard_fp_foreach() calls such a function for each site. @spec is the armed program, or "". */
typedef void (*rguard_fp_site_fn)(void *user, const struct rguard_fp_site *site, const char *spec);

/* Calls @fn for every site, sorted by name, then file and line. @fn may call any function of this
 * header. */
RGUARD_API void rguard_fp_foreach(rguard_fp_site_fn fn, void *user);

/* Returns how many names have a program, or wait for another name in an "order" line, for a gauge
 * that tells an operator that faults are on. */
RGUARD_API uint32_t rguard_fp_armed(void);

/* Returns true if this library was built with failpoint sites. */
RGUARD_API bool rguard_fp_compiled(void);

/* ---- context: what filters and per(key) look at ---------------------------------------------- */

/* A key names a value that a thread sets with rguard_fp_context(). A program can test it in a
 * filter such as [role=leader], or count by it with @per(key). */
enum rguard_fp_key {
    /* This key is the node's id. With the value 0, the name in RGUARD_FAILPOINTS_NODE is used. */
    RGUARD_FP_KEY_NODE,
    /* This key is the node's role (enum rguard_fp_role). */
    RGUARD_FP_KEY_ROLE,
    /* These keys are the Raft term and log index. */
    RGUARD_FP_KEY_TERM,
    RGUARD_FP_KEY_INDEX,
    /* This key tells apart tests that run side by side. */
    RGUARD_FP_KEY_GROUP,
    RGUARD_FP_KEY_MAX
};

/* The roles have libraft's numbers. CONTAINED is a node that has isolated itself after a fault. */
enum rguard_fp_role {
    RGUARD_FP_ROLE_NONE,
    RGUARD_FP_ROLE_FOLLOWER,
    RGUARD_FP_ROLE_CANDIDATE,
    RGUARD_FP_ROLE_LEADER,
    RGUARD_FP_ROLE_CONTAINED
};

/* Sets @key for the calling thread, and returns its previous value. A thread that has never set the
 * key sees the value that any other thread set last.
 * Cost: three stores, no lock. */
RGUARD_API uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value);

/* RGUARD_FP_CONTEXT calls rguard_fp_context(), and compiles to nothing without failpoints. */
#ifndef RGUARD_NO_FAILPOINTS
#define RGUARD_FP_CONTEXT(key, value) ((void)rguard_fp_context((key), (uint64_t)(value)))
#else
#define RGUARD_FP_CONTEXT(key, value) ((void)0)
#endif

/* ---- control from outside -------------------------------------------------------------------- */

/* Configures failpoints from these environment variables, which a setuid process ignores. Call it
 * once, after rguard_fp_callback() and before threads are started. After a restart in place, a
 * count such as 1* goes on from where it was.
 *
 *   RGUARD_FAILPOINTS           a config
 *   RGUARD_FAILPOINTS_FILE      path of a config that is armed first
 *   RGUARD_FAILPOINTS_SEED      a number of 64 bits; random when absent
 *   RGUARD_FAILPOINTS_NODE      name of this node
 *   RGUARD_FAILPOINTS_ALLOW     "safe": nothing that corrupts or ends anything; "none": nothing;
 *                               "destructive", the default: everything
 *   RGUARD_FAILPOINTS_JOURNAL   path of a journal of firings; %p is the process id, %n the node
 *   RGUARD_FAILPOINTS_SOCK      path of the control socket; the same
 *
 * Errors: RGUARD_ESPEC, RGUARD_EUNKNOWN or RGUARD_EREFUSED, after which programs exit with 78, or
 *         what opening a file or the socket returned; @err->message says which. Then nothing is
 *         armed and nothing listens. A build without failpoints returns RGUARD_ENOTSUP, but only if
 *         a variable asks for any. @err->length is then 0 if that is only a socket or a journal. */
RGUARD_API int rguard_fp_init_from_env(struct rguard_fp_error *err);

/* Serves the line protocol of rguard-fp on a Unix socket at @path (mode 0600, peer uid checked). A
 * socket file that nobody listens on any more is replaced.
 * Errors: RGUARD_ESTATE (this process listens already), -EADDRINUSE (another process listens
 *         there), -EEXIST (the path is not a socket), -errno.
 * Cost: a thread, which blocks all signals but SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT. */
RGUARD_API int rguard_fp_listen(const char *path);

/* Stops the control thread, removes the socket, disarms everything, closes the journal. */
RGUARD_API void rguard_fp_fini(void);

/* ---- sites ----------------------------------------------------------------------------------- */

/* To add a site, write one of these macros where the fault should happen. @name is "part/thing";
 * sites of one name are armed and counted together. @desc says at what moment the site is passed.
 * Both are string literals.
 *
 * Every site can sleep, pause, print, panic and the like. Its macro and the flags in @caps say
 * which further actions it supports. Any other action is refused when it is armed, never when it is
 * hit. */

/* The site supports return(integer). */
#define RGUARD_FP_CAN_RETURN 1u
/* The site supports errno. */
#define RGUARD_FP_CAN_ERRNO 2u
/* The site has a buffer, and supports bitflip, torn, zero and garbage. */
#define RGUARD_FP_CAN_MUTATE 4u
/* The site supports double_free. */
#define RGUARD_FP_CAN_DOUBLE_FREE 8u
/* The site supports overrun. */
#define RGUARD_FP_CAN_OVERRUN 16u
/* The site supports truncate. */
#define RGUARD_FP_CAN_TRUNCATE 32u
/* The site is a read or a write, and supports bitflip, torn, zero, garbage, short and lost. */
#define RGUARD_FP_CAN_IO 64u
/* The site supports misdirect. */
#define RGUARD_FP_CAN_MISDIRECT 128u
/* The site supports return(text). */
#define RGUARD_FP_CAN_TEXT 256u
/* This flag restricts a site that is reached from a signal handler, or under a lock that the
 * control thread needs. It refuses sleep, delay, yield, pause, hang, print, panic and callback. */
#define RGUARD_FP_ASYNC 512u

/* This statement is a site with only the actions that every site supports, such as sleep and
 * kill. */
#define RGUARD_FP_POINT(name, desc) ((void)RGUARD_FP_SITE_(name, desc, 0u))

/* This is RGUARD_FP_POINT under another name, for a site that exists for "order A < B" lines. */
#define RGUARD_FP_SYNC(name, desc) RGUARD_FP_POINT(name, desc)

/* This site evaluates to true when it fires with return and a value other than 0. */
#define RGUARD_FP_IF(name, desc)                                                               \
    (__extension__({                                                                           \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        (rguard_fp_h_.action == RGUARD_FP_RETURN) && (rguard_fp_h_.value != 0);                \
    }))

/* This site evaluates to the int -E when it fires with errno(E), and otherwise to 0. */
#define RGUARD_FP_NEGERR(name, desc)                                                          \
    (__extension__({                                                                          \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_ERRNO); \
        rguard_fp_h_.action == RGUARD_FP_ERRNO ? -(int)rguard_fp_h_.value : 0;                \
    }))

/* This site evaluates to the text of return(text), which stays valid for ever; to "" for a bare
 * return; and otherwise to NULL. */
#define RGUARD_FP_TEXT(name, desc)                                                            \
    (__extension__({                                                                          \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_TEXT);  \
        rguard_fp_h_.action == RGUARD_FP_RETURN ? (const char *)(uintptr_t)rguard_fp_h_.value \
                                                : (const char *)0;                            \
    }))

/* This statement makes the enclosing function return (T)value when it fires with return(value). */
#define RGUARD_FP_RETURN(name, desc, T)                                                        \
    do {                                                                                       \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN) {                                         \
            return (T)rguard_fp_h_.value;                                                      \
        }                                                                                      \
    } while (0)

/* This statement makes the enclosing function set errno and return -1 when it fires with
 * errno(E). */
#define RGUARD_FP_ERRNO(name, desc)                                                           \
    do {                                                                                      \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_ERRNO); \
        if (rguard_fp_h_.action == RGUARD_FP_ERRNO) {                                         \
            errno = (int)rguard_fp_h_.value;                                                  \
            return -1;                                                                        \
        }                                                                                     \
    } while (0)

/* When this statement fires with return(value) or errno(E), it sets @var to value or -E, and jumps
 * to @label. */
#define RGUARD_FP_GOTO(name, desc, var, label)                                                    \
    do {                                                                                          \
        struct rguard_fp_hit rguard_fp_h_ =                                                       \
            RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN | RGUARD_FP_CAN_ERRNO);              \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN || rguard_fp_h_.action == RGUARD_FP_ERRNO) {  \
            (var) =                                                                               \
                (__typeof__(var))(rguard_fp_h_.action == RGUARD_FP_RETURN ? rguard_fp_h_.value    \
                                                                          : -rguard_fp_h_.value); \
            goto label;                                                                           \
        }                                                                                         \
    } while (0)

/* This statement runs the given block when it fires with return(value). Inside the block the value
 * is RGUARD_FP_VALUE. */
#define RGUARD_FP_CODE(name, desc, ...)                                                        \
    do {                                                                                       \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN) {                                         \
            const int64_t RGUARD_FP_VALUE = rguard_fp_h_.value;                                \
            (void)RGUARD_FP_VALUE;                                                             \
            __VA_ARGS__                                                                        \
        }                                                                                      \
    } while (0)

/* This site corrupts a buffer, and evaluates to the action that fired (uint32_t). The macro applies
 * bitflip, torn, zero, garbage and overrun to @buf; the caller handles any other action that it
 * declared in @caps, e.g. RGUARD_FP_CAN_DOUBLE_FREE. @buf and @len are evaluated only when
 * something fired. Overrun writes upwards from the end of @buf: what lies there is the site's
 * responsibility. */
#define RGUARD_FP_MUTATE(name, desc, caps, buf, len) \
    RGUARD_FP_DAMAGE(name, desc, RGUARD_FP_CAN_OVERRUN | (caps), buf, len)

/* This site works as RGUARD_FP_MUTATE without overrun, for buffers that no guard protects. */
#define RGUARD_FP_DAMAGE(name, desc, caps, buf, len)                      \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | (caps), uint32_t, \
                     rguard_fp_mutate(rguard_fp_h_, (buf), (len)), 0u)

/* This site works as RGUARD_FP_DAMAGE, and also supports truncate. @plen is a size_t *. */
#define RGUARD_FP_CUT(name, desc, caps, buf, plen)                                                 \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | RGUARD_FP_CAN_TRUNCATE | (caps), uint32_t, \
                     rguard_fp_cut(rguard_fp_h_, (buf), (plen)), 0u)

/* This struct describes a read or a write that is about to be made. The caller sets the first four
 * fields. */
struct rguard_fp_io
{
    /* The buffer is corrupted in place, so pass a copy if its bytes are still needed. */
    void *buf;
    size_t len;
    /* This is the offset in the file, which misdirect changes. */
    uint64_t offset;
    /* The device writes this many bytes atomically. Random lengths are multiples of it. */
    size_t unit;
    /* When RGUARD_FP_IO() evaluates to more than 0, this many bytes are to be transferred. It
     * equals len, except after short, torn and lost. */
    size_t intact;
    /* These two tell rguard_fp_io_done() how to end the process. Initialize them to 0. */
    uint32_t ending;
    int32_t status;
};

/* This site injects I/O faults. It evaluates to an int: 0 when there is nothing to do, a negative
 * errno when the transfer is to fail with it, or the action that changed @io. @io is evaluated only
 * when something fired; NULL gives -ENOMEM. */
#define RGUARD_FP_IO(name, desc, caps, io)                                             \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_IO | RGUARD_FP_CAN_ERRNO | (caps), int, \
                     rguard_fp_io(rguard_fp_h_, (io)), 0)

/* Ends the process if the failpoint that fired says so, as "torn+kill" does. Call it after the
 * transfer.
 * Cost: one comparison. */
RGUARD_API void rguard_fp_io_done(const struct rguard_fp_io *io);

/* ---- internals of the macros ----------------------------------------------------------------- */

/* This is the outcome of a hit. It is small enough to be returned in registers. */
struct rguard_fp_hit
{
    /* This is the action that the site has to carry out (enum rguard_fp_action). */
    uint16_t action;
    /* This action, unless it is RGUARD_FP_NONE, ends the process once the damage is done. `status`
     * is the argument of exit. */
    uint8_t ending;
    uint8_t status;
    /* For an action that corrupts data, this is its number of bytes or bits. UINT32_MAX means the
     * default of torn, truncate and short (random) or of zero and garbage (all). */
    uint32_t len;
    /* This is the value or the text's address for RETURN, a positive errno for ERRNO, the distance
     * for MISDIRECT, and a random number for other actions. */
    int64_t value;
};

#define RGUARD_FP_COLD_ RGUARD_API __attribute__((cold))

/* Evaluates an armed site: sleeps, pauses, prints, panics and kills by itself, and returns what the
 * site must do. It preserves errno. Neither it nor the next three functions take a lock. */
RGUARD_FP_COLD_ struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site);

/* rguard_fp_mutate() corrupts a buffer as @hit says. rguard_fp_cut() corrupts or truncates a buffer
 * as @hit says. rguard_fp_io() applies @hit to a read or a write. They return the values of
 * RGUARD_FP_MUTATE, RGUARD_FP_CUT and RGUARD_FP_IO. */
RGUARD_FP_COLD_ uint32_t rguard_fp_mutate(struct rguard_fp_hit hit, void *buf, size_t len);
RGUARD_FP_COLD_ uint32_t rguard_fp_cut(struct rguard_fp_hit hit, void *buf, size_t *len);
RGUARD_FP_COLD_ int rguard_fp_io(struct rguard_fp_hit hit, struct rguard_fp_io *io);

/* rguard_fp_register() registers the sites of one executable or shared object.
 * rguard_fp_unregister() removes an object's sites when that is unloaded. The constructor and the
 * destructor below call them; programs need not. */
RGUARD_API void rguard_fp_register(struct rguard_fp_site *const *start,
                                   struct rguard_fp_site *const *stop);
RGUARD_API void rguard_fp_unregister(struct rguard_fp_site *const *start);

#ifndef RGUARD_NO_FAILPOINTS

#define RGUARD_FP_SITE_(name_, desc_, caps_)                                              \
    __extension__({                                                                       \
        static uint8_t rguard_fp_hot_ __attribute__((section("rguard_fp_hot")));          \
        static struct rguard_fp_site rguard_fp_site_ = {                                  \
            (name_), (desc_), __FILE__, __func__, __LINE__, (caps_), &rguard_fp_hot_, 0}; \
        static struct rguard_fp_site *const rguard_fp_entry_                              \
            __attribute__((section("rguard_fp_sites"), used, retain)) = &rguard_fp_site_; \
        __builtin_expect(__atomic_load_n(&rguard_fp_hot_, __ATOMIC_RELAXED) != 0, 0)      \
            ? rguard_fp_eval(&rguard_fp_site_)                                            \
            : (struct rguard_fp_hit){0, 0, 0, 0, 0};                                      \
    })

/* Each executable and each shared object has its own section, which only its own code can see: the
 * linker makes the two symbols, hidden and per object. The functions are weak, so that every file
 * that includes this may carry the pair of functions, one pair is linked, and an object without a
 * site links too. Only the failpoint library's own files leave them out. */
#ifndef RGUARD_FP_ITSELF_
extern struct rguard_fp_site *const __start_rguard_fp_sites[]
    __attribute__((weak, visibility("hidden")));
extern struct rguard_fp_site *const __stop_rguard_fp_sites[]
    __attribute__((weak, visibility("hidden")));

__attribute__((constructor, weak, visibility("hidden"))) void rguard_fp_module_init_(void);
__attribute__((destructor, weak, visibility("hidden"))) void rguard_fp_module_fini_(void);

void rguard_fp_module_init_(void)
{
    rguard_fp_register(__start_rguard_fp_sites, __stop_rguard_fp_sites);
}

void rguard_fp_module_fini_(void)
{
    rguard_fp_unregister(__start_rguard_fp_sites);
}
#endif

#else

#define RGUARD_FP_SITE_(name_, desc_, caps_) ((struct rguard_fp_hit){0, 0, 0, 0, 0})

#endif

#define RGUARD_FP_FIRED_(name, desc, caps, type, expr, dflt)                   \
    (__extension__({                                                           \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, caps); \
        rguard_fp_h_.action == RGUARD_FP_NONE ? (dflt) : (type)(expr);         \
    }))

#ifdef __cplusplus
}
#endif

#endif
