/* SPDX-License-Identifier: Apache-2.0 */
/* Stubs for a build without failpoints. The public functions stay, so that a program links against
 * either build, and do nothing or return RGUARD_ENOTSUP. rguard_fp_check() works in both builds. */
#include "failpoints/control/env.h"
#include "failpoints/language/text.h"

#ifdef RGUARD_NO_FAILPOINTS

/* A program that also links librguard-fp.a gets the real functions from there. */
#define STUB __attribute__((weak))

static int absent(struct rguard_fp_error *err)
{
    return rguard__fp_error(err, RGUARD_ENOTSUP, 0, 0, "this build has no failpoints");
}

STUB struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site)
{
    (void)site;
    return (struct rguard_fp_hit){0, 0, 0, 0, 0};
}

STUB uint32_t rguard_fp_mutate(struct rguard_fp_hit hit, void *buf, size_t len)
{
    (void)buf;
    (void)len;
    return hit.action;
}

STUB uint32_t rguard_fp_cut(struct rguard_fp_hit hit, void *buf, size_t *len)
{
    (void)buf;
    (void)len;
    return hit.action;
}

STUB int rguard_fp_io(struct rguard_fp_hit hit, struct rguard_fp_io *io)
{
    (void)hit;
    (void)io;
    return 0;
}

STUB void rguard_fp_io_done(const struct rguard_fp_io *io)
{
    (void)io;
}

STUB int rguard_fp_release(const char *name, uint32_t n)
{
    (void)name;
    (void)n;
    return RGUARD_ENOTSUP;
}

STUB int rguard_fp_wait(const char *name, enum rguard_fp_event event, uint64_t n,
                        int64_t timeout_ms)
{
    (void)name;
    (void)event;
    (void)n;
    (void)timeout_ms;
    return RGUARD_ENOTSUP;
}

STUB int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg)
{
    (void)name;
    (void)fn;
    (void)arg;
    return RGUARD_ENOTSUP;
}

STUB void rguard_fp_seed(uint64_t seed)
{
    (void)seed;
}

STUB uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value)
{
    (void)key;
    (void)value;
    return 0;
}

STUB uint32_t rguard_fp_armed(void)
{
    return 0;
}

STUB int rguard_fp_configure(const char *config, struct rguard_fp_error *err)
{
    (void)config;
    return absent(err);
}

STUB int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err)
{
    (void)name;
    (void)program;
    return absent(err);
}

STUB int rguard_fp_off(const char *name)
{
    (void)name;
    return RGUARD_ENOTSUP;
}

STUB void rguard_fp_off_all(void)
{
}

/* Fails only if the environment asks for failpoints. */
STUB int rguard_fp_init_from_env(struct rguard_fp_error *err)
{
    static const char *const names[] = {"RGUARD_FAILPOINTS_SOCK", "RGUARD_FAILPOINTS_JOURNAL"};
    int rv = rguard__fp_env_check(err);
    for (size_t i = 0; rv == 0 && i < sizeof names / sizeof *names; i++) {
        if (rguard__fp_env(names[i]) != NULL) {
            rv = rguard__fp_error(err, RGUARD_ENOTSUP, 0, 0,
                                  "%s is set, but this build has no failpoints", names[i]);
        }
    }
    return rv;
}

STUB void rguard_fp_fini(void)
{
}

STUB int rguard_fp_listen(const char *path)
{
    (void)path;
    return RGUARD_ENOTSUP;
}

STUB int rguard_fp_stat(const char *name, struct rguard_fp_stat *stat)
{
    (void)name;
    (void)stat;
    return RGUARD_ENOTSUP;
}

STUB void rguard_fp_foreach(rguard_fp_site_fn fn, void *user)
{
    (void)fn;
    (void)user;
}

STUB bool rguard_fp_compiled(void)
{
    return false;
}

STUB void rguard_fp_register(struct rguard_fp_site *const *start,
                             struct rguard_fp_site *const *stop)
{
    (void)start;
    (void)stop;
}

STUB void rguard_fp_unregister(struct rguard_fp_site *const *start)
{
    (void)start;
}

#endif
