/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_H
#define RGUARD_FAILPOINT_H

#include <raftguard/error.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* failpoints: named places where a fault can be made to happen.
 *
 * A site costs one relaxed load of one hot byte while it is off. Builds with
 * -DRGUARD_NO_FAILPOINTS have no sites at all; the functions below stay and answer RGUARD_ENOTSUP.
 *
 *   config  = line { ";" line } [ ";" ]              a newline is as good as ";"; "#" to the end of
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
 * Blanks between tokens are free. Parsing is all or nothing. A hit is judged in this order: filter,
 * window (after, every, between, at: over the hits that pass the filter, counted from 1 since the
 * program was armed), what is left of the count, probability; a hit that misses uses nothing up. With
 * per(key) the count is for each value of the key. README.md has examples. */

#ifdef __cplusplus
extern "C" {
#endif

enum rguard_fp_action {
    RGUARD_FP_NONE = 0, /* nothing fired */
    RGUARD_FP_OFF,
    RGUARD_FP_RETURN,      /* arg: integer value */
    RGUARD_FP_ERRNO,       /* arg: EIO, ENOSPC, ... or a number */
    RGUARD_FP_SLEEP,       /* arg: 10 (ms), 10us, 10ms, 1s */
    RGUARD_FP_PANIC,       /* message to stderr, then abort() */
    RGUARD_FP_ABORT,       /* abort() */
    RGUARD_FP_KILL,        /* SIGKILL to the own process */
    RGUARD_FP_PRINT,       /* line to stderr */
    RGUARD_FP_BITFLIP,     /* arg: how many bits, default 1; MUTATE sites */
    RGUARD_FP_OVERRUN,     /* arg: bytes written past the end, default 1; MUTATE sites */
    RGUARD_FP_DOUBLE_FREE, /* the site itself frees the same slot twice */
    RGUARD_FP_DELAY,       /* as sleep, but busy */
    RGUARD_FP_YIELD,
    RGUARD_FP_PAUSE,     /* until released, disarmed or after arg (60s) */
    RGUARD_FP_HANG,      /* until disarmed or after arg (60s); release does not help */
    RGUARD_FP_COUNT,     /* nothing, but it is counted */
    RGUARD_FP_EXIT,      /* _exit(arg), default 1 */
    RGUARD_FP_BREAK,     /* SIGTRAP: a debugger stops here, without one the process dies */
    RGUARD_FP_CALLBACK,  /* what rguard_fp_callback() registered */
    RGUARD_FP_TORN,      /* arg: bytes from the start that are written; default: drawn */
    RGUARD_FP_TRUNCATE,  /* arg: bytes that stay; default: drawn */
    RGUARD_FP_ZERO,      /* arg: how many bytes, at a drawn place; default: all */
    RGUARD_FP_GARBAGE,   /* the same, with bytes that differ from what was there */
    RGUARD_FP_SHORT,     /* arg: bytes that are transferred, and said to be; default: drawn */
    RGUARD_FP_LOST,      /* not transferred, but said to be */
    RGUARD_FP_MISDIRECT, /* arg: by how many bytes, default one unit; said to be in place */
    RGUARD_FP_ACTION_MAX
};

/* Capabilities of a site: what may be armed on it beside what every site can (sleep, pause, print,
 * panic, ...). Checked when it is armed, never when it is hit. */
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

/* What a hit decided. Returned in registers. */
struct rguard_fp_hit
{
    uint16_t action; /* enum rguard_fp_action */
    uint8_t ending;  /* what ends the process once the damage is done, or RGUARD_FP_NONE */
    uint8_t status;  /* of exit */
    uint32_t len;    /* bytes or bits, UINT32_MAX: not given */
    int64_t
        value; /* RETURN: value (a text site: its address), ERRNO: positive errno; else a draw */
};

/* One site. Lives in the object file of the site; a pointer to it in section rguard_fp_sites makes
 * it visible before it is ever hit. */
struct rguard_fp_site
{
    const char *name;
    const char *desc;
    const char *file;
    const char *function;
    uint32_t line;
    uint32_t caps;
    uint8_t *hot;  /* non-zero while a program is armed */
    void *program; /* atomic; owned by the registry */
};

struct rguard_fp_error
{
    size_t offset;     /* byte offset into the text */
    size_t length;     /* of the offending token */
    char message[160]; /* "unknown action "retrun" (did you mean "return"?)" */
};

/* Evaluates an armed site. Called by the macros only. Sleeps, pauses, prints, panics and kills by
 * itself and returns what the site must do. errno is preserved. */
RGUARD_API struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site) __attribute__((cold));

/* Applies BITFLIP, TORN (the rest becomes zeros), ZERO, GARBAGE or OVERRUN of @hit to @buf of @len
 * bytes; other actions do nothing. OVERRUN writes @hit.len bytes from buf + len on, with ordinary
 * stores. Returns hit.action. */
RGUARD_API uint32_t rguard_fp_mutate(struct rguard_fp_hit hit, void *buf, size_t len)
    __attribute__((cold));

/* The same, and TRUNCATE makes *len smaller. */
RGUARD_API uint32_t rguard_fp_cut(struct rguard_fp_hit hit, void *buf, size_t *len)
    __attribute__((cold));

/* A transfer that is about to be made. The caller sets the first four; intact is to be looked at only
 * when RGUARD_FP_IO answered more than 0. */
struct rguard_fp_io
{
    void *buf; /* its bytes are changed in place: hand over a copy where they are still needed */
    size_t len;
    uint64_t offset; /* MISDIRECT moves it */
    size_t unit;     /* what the device writes whole: drawn lengths are multiples of it */
    size_t intact;   /* SHORT, TORN, LOST: this many bytes of buf get there; else len */
    uint32_t ending; /* for rguard_fp_io_done() */
    int32_t status;
};

/* Applies @hit to @io. 0: nothing to do, a negative errno: the transfer fails with it, or the action
 * that changed @io. -ENOMEM when @io is NULL. */
RGUARD_API int rguard_fp_io(struct rguard_fp_hit hit, struct rguard_fp_io *io)
    __attribute__((cold));

/* The transfer that @io was about is over: where the program says so ("torn+kill"), the process ends
 * now. For a transfer that no failpoint touched ending is RGUARD_FP_NONE, and nothing happens. */
RGUARD_API void rguard_fp_io_done(const struct rguard_fp_io *io);

/* Parses @config and arms all of it or nothing. 0, RGUARD_ESPEC (also a circle of order lines),
 * RGUARD_EUNKNOWN (no such site), RGUARD_EREFUSED (the site cannot do that); @err (may be NULL) says
 * where and why. Any thread. */
RGUARD_API int rguard_fp_configure(const char *config, struct rguard_fp_error *err);

/* One site (a name arms every site of that name). */
RGUARD_API int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err);

/* Disarms, takes the name out of order lines and wakes who sleeps or waits there; 0 also when it was
 * not armed, RGUARD_EUNKNOWN when there is no such site. */
RGUARD_API int rguard_fp_off(const char *name);
RGUARD_API void rguard_fp_off_all(void);

/* Judges the grammar of one program or one config alone: no names, no capabilities. */
RGUARD_API int rguard_fp_check(const char *text, struct rguard_fp_error *err);

/* Lets @n (UINT32_MAX: all) of the threads that are paused there go on; what is armed stays. Returns
 * how many went, or RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_release(const char *name, uint32_t n);

enum rguard_fp_event {
    RGUARD_FP_EVENT_HIT,
    RGUARD_FP_EVENT_FIRED,
    RGUARD_FP_EVENT_PAUSED,  /* pauses that began */
    RGUARD_FP_EVENT_RELEASED /* pauses that ended, however */
};

/* Waits until @event has happened @n times since the name was last armed; at once when it already
 * has, even if it was disarmed afterwards. RGUARD_ECANCELED when it is, or gets, disarmed or armed
 * anew before that; -ETIMEDOUT; RGUARD_EUNKNOWN. */
RGUARD_API int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n,
                              int64_t timeout_ms);

/* What callback does on @name, on the thread that hits the site, which does not enter another site
 * meanwhile. @fn NULL takes it away. RGUARD_EUNKNOWN, -ENOMEM. */
RGUARD_API int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg);

/* What programs that are armed from now on draw from. */
RGUARD_API void rguard_fp_seed(uint64_t seed);

/* What filters and per(key) look at. A value belongs to the thread that sets it; threads that have set
 * none see what was set last by any other. */
enum rguard_fp_key {
    RGUARD_FP_KEY_NODE,  /* number of the node; 0: the name in RGUARD_FAILPOINTS_NODE */
    RGUARD_FP_KEY_ROLE,  /* enum rguard_fp_role */
    RGUARD_FP_KEY_TERM,  /* raft term */
    RGUARD_FP_KEY_INDEX, /* raft index */
    RGUARD_FP_KEY_GROUP, /* of tests that run side by side */
    RGUARD_FP_KEY_MAX
};
enum rguard_fp_role { /* as libraft numbers them */
                      RGUARD_FP_ROLE_NONE,
                      RGUARD_FP_ROLE_FOLLOWER,
                      RGUARD_FP_ROLE_CANDIDATE,
                      RGUARD_FP_ROLE_LEADER,
                      RGUARD_FP_ROLE_CONTAINED
};
/* Returns what the thread saw before. Any thread; two stores. */
RGUARD_API uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value);

/* Reads RGUARD_FAILPOINTS (config), RGUARD_FAILPOINTS_FILE (path of a config that is armed first),
 * RGUARD_FAILPOINTS_SEED, RGUARD_FAILPOINTS_NODE (name of this node), RGUARD_FAILPOINTS_ALLOW
 * ("safe": nothing that damages or ends anything can be armed; "none": nothing at all),
 * RGUARD_FAILPOINTS_JOURNAL and RGUARD_FAILPOINTS_SOCK (paths; %p is the process id, %n the node)
 * from the environment and acts on them; ignored in a setuid process. On any error nothing is armed
 * and nothing listens: RGUARD_ESPEC, RGUARD_EUNKNOWN or RGUARD_EREFUSED, after which programs exit
 * with 78, or what opening a file or the socket answered; @err->message says which. In a build
 * without failpoints 0 while none of them asks for anything, else RGUARD_ENOTSUP. Call it once,
 * before threads are started. */
RGUARD_API int rguard_fp_init_from_env(struct rguard_fp_error *err);

/* Stops the control thread, removes the socket, disarms everything, closes the journal. */
RGUARD_API void rguard_fp_fini(void);

/* Serves the line protocol of rguard-fp on a Unix socket (mode 0600, peer uid checked). The thread
 * blocks all signals but SIGSEGV, SIGBUS, SIGILL, SIGFPE and SIGABRT. A socket file that nobody
 * listens on any more is replaced. RGUARD_ESTATE when there is one already, -EADDRINUSE when
 * another process listens there, -EEXIST when the path is no socket, or -errno. */
RGUARD_API int rguard_fp_listen(const char *path);

struct rguard_fp_stat
{
    size_t size;
    uint64_t hits; /* while armed */
    uint64_t fired;
    uint64_t last_ns; /* CLOCK_MONOTONIC of the last firing, to a few ms without a journal */
    uint64_t arming;  /* how often the name was armed */
    uint64_t paused;  /* pauses that began */
    uint64_t released;
    uint32_t paused_now;
    uint32_t armed;
    uint64_t paused_ns; /* all pauses that have ended, together */
};
/* The caller sets stat->size. 0, RGUARD_EUNKNOWN, -EINVAL. The numbers are those of the name, all
 * its sites together, and outlive off. */
RGUARD_API int rguard_fp_stat(const char *name, struct rguard_fp_stat *stat);

/* Calls @fn for every site, sorted by name, then file and line. @spec is the armed program or "".
 */
RGUARD_API void rguard_fp_foreach(void (*fn)(void *user, const struct rguard_fp_site *site,
                                             const char *spec),
                                  void *user);

/* How many names are armed: for a gauge that tells an operator that faults are on. */
RGUARD_API uint32_t rguard_fp_armed(void);

/* true when this library was built with sites. */
RGUARD_API bool rguard_fp_compiled(void);

/* Makes the sites of one executable or shared object known, and forgets them. The constructor at
 * the end of this header does it; nobody else needs to. */
RGUARD_API void rguard_fp_register(struct rguard_fp_site *const *start,
                                   struct rguard_fp_site *const *stop);
RGUARD_API void rguard_fp_unregister(struct rguard_fp_site *const *start);

#ifdef __cplusplus
}
#endif

/* ---- sites ----------------------------------------------------------------------------------- */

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
#ifdef __cplusplus
extern "C" {
#endif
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
#ifdef __cplusplus
}
#endif
#endif

#else

#define RGUARD_FP_SITE_(name_, desc_, caps_) ((struct rguard_fp_hit){0, 0, 0, 0, 0})

#endif

#define RGUARD_FP_FIRED_(name, desc, caps, type, expr, dflt)                   \
    (__extension__({                                                           \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, caps); \
        rguard_fp_h_.action == RGUARD_FP_NONE ? (dflt) : (type)(expr);         \
    }))

/* What every site can; nothing for the code around it to do. */
#define RGUARD_FP_POINT(name, desc) ((void)RGUARD_FP_SITE_(name, desc, 0u))

/* The same, where it is there to be ordered: order A < B. */
#define RGUARD_FP_SYNC(name, desc) RGUARD_FP_POINT(name, desc)

/* bool: true when the site fired with return (whatever its value, but return(0) is false). */
#define RGUARD_FP_IF(name, desc)                                                               \
    (__extension__({                                                                           \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        rguard_fp_h_.action == RGUARD_FP_RETURN &&rguard_fp_h_.value != 0;                     \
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

/* Statements that leave the function: return (T)value; errno = E, return -1. */
#define RGUARD_FP_RETURN(name, desc, T)                                                        \
    do {                                                                                       \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_RETURN); \
        if (rguard_fp_h_.action == RGUARD_FP_RETURN) {                                         \
            return (T)rguard_fp_h_.value;                                                      \
        }                                                                                      \
    } while (0)
#define RGUARD_FP_ERRNO(name, desc)                                                           \
    do {                                                                                      \
        struct rguard_fp_hit rguard_fp_h_ = RGUARD_FP_SITE_(name, desc, RGUARD_FP_CAN_ERRNO); \
        if (rguard_fp_h_.action == RGUARD_FP_ERRNO) {                                         \
            errno = (int)rguard_fp_h_.value;                                                  \
            return -1;                                                                        \
        }                                                                                     \
    } while (0)
/* The ladder's form: @var becomes the value of return, or the negative errno. */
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
/* Runs the block; RGUARD_FP_VALUE in it is the value of return. */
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
 * the site handles what else it declared in @caps, e.g. RGUARD_FP_CAN_DOUBLE_FREE. @buf and @len are
 * evaluated only when something fired. _DAMAGE is for buffers that nothing guards: no overrun. */
#define RGUARD_FP_MUTATE(name, desc, caps, buf, len) \
    RGUARD_FP_DAMAGE(name, desc, RGUARD_FP_CAN_OVERRUN | (caps), buf, len)
#define RGUARD_FP_DAMAGE(name, desc, caps, buf, len)                      \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | (caps), uint32_t, \
                     rguard_fp_mutate(rguard_fp_h_, (buf), (len)), 0u)
/* The same with truncate; @plen is a size_t *. */
#define RGUARD_FP_CUT(name, desc, caps, buf, plen)                                                 \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_MUTATE | RGUARD_FP_CAN_TRUNCATE | (caps), uint32_t, \
                     rguard_fp_cut(rguard_fp_h_, (buf), (plen)), 0u)
/* int: see rguard_fp_io(). @io is evaluated only when something fired. */
#define RGUARD_FP_IO(name, desc, caps, io)                                             \
    RGUARD_FP_FIRED_(name, desc, RGUARD_FP_CAN_IO | RGUARD_FP_CAN_ERRNO | (caps), int, \
                     rguard_fp_io(rguard_fp_h_, (io)), 0)

/* rguard_fp_context(), gone in builds without failpoints. */
#ifndef RGUARD_NO_FAILPOINTS
#define RGUARD_FP_CONTEXT(key, value) ((void)rguard_fp_context((key), (uint64_t)(value)))
#else
#define RGUARD_FP_CONTEXT(key, value) ((void)0)
#endif

#endif
