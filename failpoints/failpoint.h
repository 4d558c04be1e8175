/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_H
#define RGUARD_FAILPOINT_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Failpoints: named places in the code, sites, where a fault can be made to happen on demand.
 *
 *     int rv = RGUARD_FP_NEGERR("db/read", "before a page is read");     in the code
 *     rguard_fp_set("db/read", "@after(100)1%errno(EIO)", NULL);         in a test
 *
 * A site costs one relaxed load of one byte while it is off, and nanoseconds while it is armed.
 * With -DRGUARD_NO_FAILPOINTS there are no sites; the functions stay, and do nothing or answer
 * RGUARD_ENOTSUP. Unless it says otherwise, a function may be called by any thread but not from a
 * signal handler, takes a lock that no hit needs, and walks the list of sites.
 *
 * In this order: the language, arming, pausing and waiting, looking, context, control from outside,
 * sites, and what is behind the macros. */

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
 * Blanks between tokens are free. A hit is judged in this order: filter, window (after, every,
 * between, at: over the hits that pass the filter, counted from 1 since the program was armed),
 * probability, what is left of the count; a hit that misses uses nothing up. With per(key) the
 * count is for each value of the key. */

/* Above each action: (its argument; the default). */
enum rguard_fp_action {
    /* Nothing fired. */
    RGUARD_FP_NONE = 0,
    /* Wins the hit, and does nothing. */
    RGUARD_FP_OFF,
    /* (integer or text; 1) */
    RGUARD_FP_RETURN,
    /* (EIO, ENOSPC, ... or a number) */
    RGUARD_FP_ERRNO,
    /* (10us, 10ms, 1s, 1m; a bare number is ms) */
    RGUARD_FP_SLEEP,
    /* (message) To stderr, then abort(). */
    RGUARD_FP_PANIC,
    /* abort(). */
    RGUARD_FP_ABORT,
    /* SIGKILL to the own process. */
    RGUARD_FP_KILL,
    /* (message) A line to stderr. */
    RGUARD_FP_PRINT,
    /* (how many bits; 1) */
    RGUARD_FP_BITFLIP,
    /* (bytes written past the end; 1) */
    RGUARD_FP_OVERRUN,
    /* The site frees the same slot twice. */
    RGUARD_FP_DOUBLE_FREE,
    /* (duration) As sleep, but busy. */
    RGUARD_FP_DELAY,
    /* sched_yield(). */
    RGUARD_FP_YIELD,
    /* (at most; 60s) Until released or disarmed. */
    RGUARD_FP_PAUSE,
    /* (at most; 60s) Until disarmed; release does not help. */
    RGUARD_FP_HANG,
    /* Nothing, but it is counted. */
    RGUARD_FP_COUNT,
    /* (status; 1) _exit(). */
    RGUARD_FP_EXIT,
    /* SIGTRAP: a debugger stops here, without one the process dies. */
    RGUARD_FP_BREAK,
    /* What rguard_fp_callback() registered. */
    RGUARD_FP_CALLBACK,
    /* (bytes from the start that are written; drawn) In a buffer the rest becomes zeros. */
    RGUARD_FP_TORN,
    /* (bytes that stay; drawn) */
    RGUARD_FP_TRUNCATE,
    /* (how many bytes, at a drawn place; all) */
    RGUARD_FP_ZERO,
    /* The same, with bytes that differ from what was there. */
    RGUARD_FP_GARBAGE,
    /* (bytes that are transferred, and said to be; drawn) */
    RGUARD_FP_SHORT,
    /* Not transferred, but said to be. */
    RGUARD_FP_LOST,
    /* (by how many bytes; one unit) Said to be in place. */
    RGUARD_FP_MISDIRECT,
    RGUARD_FP_ACTION_MAX
};

/* Where a text is wrong, and why. Every @err may be NULL. */
struct rguard_fp_error
{
    /* Of the offending token, in bytes. */
    size_t offset;
    size_t length;
    /* unknown action "retrun" (did you mean "return"?) */
    char message[160];
};

/* Judges the grammar of a program or a config: no names, no capabilities, no lock. Works in every
 * build.
 * Errors: RGUARD_ESPEC, -ENOMEM. */
RGUARD_API int rguard_fp_check(const char *text, struct rguard_fp_error *err);

/* ---- arming ---------------------------------------------------------------------------------- */

/* Arms all of @config, or nothing.
 * Errors: RGUARD_ESPEC (bad grammar, or a circle of order lines), RGUARD_EUNKNOWN (no such site),
 * RGUARD_EREFUSED (a site cannot do that, or it is not allowed), -ENOMEM. */
RGUARD_API int rguard_fp_configure(const char *config, struct rguard_fp_error *err);

/* Arms every site of @name with @program, in place of what was there.
 * Errors: as rguard_fp_configure(). */
RGUARD_API int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err);

/* Disarms @name, if it is armed, and takes it out of order lines. Wakes who sleeps or waits there,
 * and does not wait for them.
 * Errors: RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_off(const char *name);
RGUARD_API void rguard_fp_off_all(void);

/* Says what the action callback does on @name; @fn NULL takes it away. @fn runs on the thread that
 * hits the site, and sites that it reaches do nothing.
 * Errors: RGUARD_EUNKNOWN, -ENOMEM. */
RGUARD_API int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg);

/* Sets what programs that are armed from now on draw from. */
RGUARD_API void rguard_fp_seed(uint64_t seed);

/* ---- pausing and waiting --------------------------------------------------------------------- */

/* Lets @n (UINT32_MAX: all) of the threads that are paused at @name go on; what is armed stays.
 * Returns how many went.
 * Errors: RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_release(const char *name, uint32_t n);

enum rguard_fp_event {
    RGUARD_FP_EVENT_HIT,
    RGUARD_FP_EVENT_FIRED,
    /* A pause began. */
    RGUARD_FP_EVENT_PAUSED,
    /* A pause ended, however. */
    RGUARD_FP_EVENT_RELEASED
};

/* Waits until @event has happened @n times since @name was last armed. Returns at once when it
 * already has, even if the name was disarmed afterwards.
 * Errors: RGUARD_ECANCELED (it is, or gets, disarmed or armed anew before that), -ETIMEDOUT,
 * RGUARD_EUNKNOWN, -EINVAL.
 * Cost: while somebody waits, each hit of the name makes system calls. */
RGUARD_API int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n,
                              int64_t timeout_ms);

/* ---- looking --------------------------------------------------------------------------------- */

/* The numbers of a name, all its sites together. They outlive off. */
struct rguard_fp_stat
{
    /* Set by the caller: sizeof this struct. */
    size_t size;
    /* While armed. */
    uint64_t hits;
    uint64_t fired;
    /* CLOCK_MONOTONIC of the last firing; to a few ms without a journal. */
    uint64_t last_ns;
    /* How often the name was armed. */
    uint64_t arming;
    /* Pauses that began, that ended, that go on. */
    uint64_t paused;
    uint64_t released;
    uint32_t paused_now;
    /* 1 while it has a program. */
    uint32_t armed;
    /* All pauses that have ended, together. */
    uint64_t paused_ns;
};

/* Fills @stat.
 * Errors: RGUARD_EUNKNOWN, -EINVAL. */
RGUARD_API int rguard_fp_stat(const char *name, struct rguard_fp_stat *stat);

/* One site. It lives in the object file of its code, and is known before it is ever hit. */
struct rguard_fp_site
{
    const char *name;
    const char *desc;
    const char *file;
    const char *function;
    uint32_t line;
    /* RGUARD_FP_CAN_*, RGUARD_FP_ASYNC. */
    uint32_t caps;
    /* The library's: a byte that is non-zero while something is armed, and what. */
    uint8_t *hot;
    void *program;
};

/* @spec is the armed program, or "". */
typedef void (*rguard_fp_site_fn)(void *user, const struct rguard_fp_site *site, const char *spec);

/* Calls @fn for every site, sorted by name, then file and line. @fn may call everything here. */
RGUARD_API void rguard_fp_foreach(rguard_fp_site_fn fn, void *user);

/* How many names are armed: for a gauge that tells an operator that faults are on. */
RGUARD_API uint32_t rguard_fp_armed(void);

/* true when this library was built with sites. A constant. */
RGUARD_API bool rguard_fp_compiled(void);

/* ---- context: what filters and per(key) look at ---------------------------------------------- */

enum rguard_fp_key {
    /* Number of the node; 0: the name in RGUARD_FAILPOINTS_NODE. */
    RGUARD_FP_KEY_NODE,
    /* enum rguard_fp_role. */
    RGUARD_FP_KEY_ROLE,
    /* Raft's term and index. */
    RGUARD_FP_KEY_TERM,
    RGUARD_FP_KEY_INDEX,
    /* Of tests that run side by side. */
    RGUARD_FP_KEY_GROUP,
    RGUARD_FP_KEY_MAX
};

/* As libraft numbers them. */
enum rguard_fp_role {
    RGUARD_FP_ROLE_NONE,
    RGUARD_FP_ROLE_FOLLOWER,
    RGUARD_FP_ROLE_CANDIDATE,
    RGUARD_FP_ROLE_LEADER,
    RGUARD_FP_ROLE_CONTAINED
};

/* Sets @key for the calling thread, and returns what it saw before. Threads that have set none see
 * what was set last by any other.
 * Cost: three stores, no lock. */
RGUARD_API uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value);

/* rguard_fp_context(), gone in builds without failpoints. */
#ifndef RGUARD_NO_FAILPOINTS
#define RGUARD_FP_CONTEXT(key, value) ((void)rguard_fp_context((key), (uint64_t)(value)))
#else
#define RGUARD_FP_CONTEXT(key, value) ((void)0)
#endif

/* ---- control from outside -------------------------------------------------------------------- */

/* Reads the environment and acts on it; a setuid process finds it empty. Call it once, after
 * rguard_fp_callback() and before threads are started.
 *
 *   RGUARD_FAILPOINTS           a config
 *   RGUARD_FAILPOINTS_FILE      path of a config that is armed first
 *   RGUARD_FAILPOINTS_SEED      a number of 64 bits; random when absent
 *   RGUARD_FAILPOINTS_NODE      name of this node
 *   RGUARD_FAILPOINTS_ALLOW     "safe": nothing that damages or ends anything; "none": nothing
 *   RGUARD_FAILPOINTS_JOURNAL   path of a journal of firings; %p is the process id, %n the node
 *   RGUARD_FAILPOINTS_SOCK      path of the control socket; the same
 *
 * Errors: RGUARD_ESPEC, RGUARD_EUNKNOWN or RGUARD_EREFUSED, after which programs exit with 78, or
 * what opening a file or the socket answered; @err->message says which. Then nothing is armed and
 * nothing listens. Without failpoints RGUARD_ENOTSUP, but only if a variable asks for anything. */
RGUARD_API int rguard_fp_init_from_env(struct rguard_fp_error *err);

/* Serves the line protocol of rguard-fp on a Unix socket at @path (mode 0600, peer uid checked). A
 * socket file that nobody listens on any more is replaced.
 * Errors: RGUARD_ESTATE (there is one already), -EADDRINUSE (another process listens there),
 * -EEXIST (the path is no socket), -errno.
 * Cost: a thread, which blocks all signals but SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT. */
RGUARD_API int rguard_fp_listen(const char *path);

/* Stops the control thread, removes the socket, disarms everything, closes the journal. */
RGUARD_API void rguard_fp_fini(void);

/* ---- sites ----------------------------------------------------------------------------------- */

/* One of these macros where the fault should happen is all it takes. @name is "part/thing"; sites
 * of one name are armed and counted together. @desc says what moment it is. Both are literals.
 *
 * Every site can sleep, pause, print, panic and the like. What it can beside that, its macro and
 * @caps say; anything else is refused when it is armed, never when it is hit. */
#define RGUARD_FP_CAN_RETURN      1u   /* return(integer) */
#define RGUARD_FP_CAN_ERRNO       2u   /* errno */
#define RGUARD_FP_CAN_MUTATE      4u   /* bitflip torn zero garbage */
#define RGUARD_FP_CAN_DOUBLE_FREE 8u   /* double_free */
#define RGUARD_FP_CAN_OVERRUN     16u  /* overrun */
#define RGUARD_FP_CAN_TRUNCATE    32u  /* truncate */
#define RGUARD_FP_CAN_IO          64u  /* bitflip torn zero garbage short lost */
#define RGUARD_FP_CAN_MISDIRECT   128u /* misdirect */
#define RGUARD_FP_CAN_TEXT        256u /* return(text) */
/* The opposite: reached from a signal handler or under a lock that the control thread needs; only
 * off, count, return, errno, mutations, kill and abort. */
#define RGUARD_FP_ASYNC 512u

/* What every site can; nothing for the code around it to do. */
#define RGUARD_FP_POINT(name, desc) ((void)RGUARD_FP_SITE_(name, desc, 0u))

/* The same, where it is there to be ordered: order A < B. */
#define RGUARD_FP_SYNC(name, desc) RGUARD_FP_POINT(name, desc)

/* bool: true when the site fired with return (whatever its value, but return(0) is false). */
#define RGUARD_FP_IF(name, desc)                                                               \
    (__extension__({                                                                           \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        (rguard_fp_h_.action == RGUARD_FP_RETURN) && (rguard_fp_h_.value != 0);                \
    }))

/* int: 0, or a negative errno when the site fired with errno(E). */
#define RGUARD_FP_NEGERR(name, desc)                                                          \
    (__extension__({                                                                          \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_ERRNO); \
        rguard_fp_h_.action == RGUARD_FP_ERRNO ? -(int)rguard_fp_h_.value : 0;                \
    }))

/* const char *: NULL, or the text of return(text); it stays valid. "" when return had none. */
#define RGUARD_FP_TEXT(name, desc)                                                            \
    (__extension__({                                                                          \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_TEXT);  \
        rguard_fp_h_.action == RGUARD_FP_RETURN ? (const char *)(uintptr_t)rguard_fp_h_.value \
                                                : (const char *)0;                            \
    }))

/* Statement: with return(value), the function returns (T)value. */
#define RGUARD_FP_RETURN(name, desc, T)                                                        \
    do {                                                                                       \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN) {                                         \
            return (T)rguard_fp_h_.value;                                                      \
        }                                                                                      \
    } while (0)

/* Statement: with errno(E), the function sets errno and returns -1. */
#define RGUARD_FP_ERRNO(name, desc)                                                           \
    do {                                                                                      \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_ERRNO); \
        if (rguard_fp_h_.action == RGUARD_FP_ERRNO) {                                         \
            errno = (int)rguard_fp_h_.value;                                                  \
            return -1;                                                                        \
        }                                                                                     \
    } while (0)

/* Statement: @var becomes the value of return, or the negative errno; then goto @label. */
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

/* Statement: with return(value), runs the block, in which the value is RGUARD_FP_VALUE. */
#define RGUARD_FP_CODE(name, desc, ...)                                                        \
    do {                                                                                       \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN) {                                         \
            const int64_t RGUARD_FP_VALUE = rguard_fp_h_.value;                                \
            (void)RGUARD_FP_VALUE;                                                             \
            __VA_ARGS__                                                                        \
        }                                                                                      \
    } while (0)

/* uint32_t: the action that fired. bitflip, torn, zero, garbage and overrun have been done to buf;
 * the site handles what else it declared in @caps, e.g. RGUARD_FP_CAN_DOUBLE_FREE. @buf and @len
 * are evaluated only when something fired. Overrun writes upwards from the end of @buf: what lies
 * there is the site's responsibility. */
#define RGUARD_FP_MUTATE(name, desc, caps, buf, len) \
    RGUARD_FP_DAMAGE(name, desc, RGUARD_FP_CAN_OVERRUN | (caps), buf, len)

/* The same without overrun, for buffers that nothing guards. */
#define RGUARD_FP_DAMAGE(name, desc, caps, buf, len)                      \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | (caps), uint32_t, \
                     rguard_fp_mutate(rguard_fp_h_, (buf), (len)), 0u)

/* The same with truncate; @plen is a size_t *. */
#define RGUARD_FP_CUT(name, desc, caps, buf, plen)                                                 \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | RGUARD_FP_CAN_TRUNCATE | (caps), uint32_t, \
                     rguard_fp_cut(rguard_fp_h_, (buf), (plen)), 0u)

/* A transfer that is about to be made. The caller sets the first four. */
struct rguard_fp_io
{
    /* Its bytes are changed in place: hand in a copy where they are still needed. */
    void *buf;
    size_t len;
    /* misdirect moves it. */
    uint64_t offset;
    /* What the device writes whole: drawn lengths are multiples of it. */
    size_t unit;
    /* Set when RGUARD_FP_IO is above 0: this many bytes get there; len, but for short, torn,
     * lost. */
    size_t intact;
    /* For rguard_fp_io_done(); they start as 0. */
    uint32_t ending;
    int32_t status;
};

/* int: 0 when there is nothing to do, a negative errno when the transfer is to fail with it, or the
 * action that changed @io. @io is evaluated only when something fired; NULL gives -ENOMEM. */
#define RGUARD_FP_IO(name, desc, caps, io)                                             \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_IO | RGUARD_FP_CAN_ERRNO | (caps), int, \
                     rguard_fp_io(rguard_fp_h_, (io)), 0)

/* Call it after the transfer: where the program says so ("torn+kill"), the process ends now.
 * Cost: one comparison. */
RGUARD_API void rguard_fp_io_done(const struct rguard_fp_io *io);

/* ---- behind the macros ----------------------------------------------------------------------- */

/* What a hit decided. Returned in registers. */
struct rguard_fp_hit
{
    /* enum rguard_fp_action: what the site is to do. */
    uint16_t action;
    /* What ends the process once the damage is done, or RGUARD_FP_NONE; the status of exit. */
    uint8_t ending;
    uint8_t status;
    /* Bytes or bits; UINT32_MAX: not given. */
    uint32_t len;
    /* RETURN: the value, or the address of the text. ERRNO: a positive errno. MISDIRECT: the
     * distance. Else a drawn number. */
    int64_t value;
};

#define RGUARD_FP_COLD_ RGUARD_API __attribute__((cold))

/* Evaluates an armed site: sleeps, pauses, prints, panics and kills by itself, and returns what the
 * site must do. Keeps errno. Neither this nor the next three take a lock. */
RGUARD_FP_COLD_ struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site);

/* Do to a buffer or a transfer what @hit says, and return the value of RGUARD_FP_MUTATE, _CUT and
 * _IO. */
RGUARD_FP_COLD_ uint32_t rguard_fp_mutate(struct rguard_fp_hit hit, void *buf, size_t len);
RGUARD_FP_COLD_ uint32_t rguard_fp_cut(struct rguard_fp_hit hit, void *buf, size_t *len);
RGUARD_FP_COLD_ int rguard_fp_io(struct rguard_fp_hit hit, struct rguard_fp_io *io);

/* Make the sites of one executable or shared object known, and forget them. The constructor and the
 * destructor below do it; nobody else needs to. */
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
 * linker makes the two symbols, hidden and per object. Weak, so that every file that includes this
 * may carry the pair of functions, one pair is linked, and an object without a site links too.
 * Only the files that make up failpoints itself do without. */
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
