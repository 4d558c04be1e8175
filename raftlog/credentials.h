/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_CREDENTIALS_H
#define RGUARD_CREDENTIALS_H

/* Keeps keys, certificates or passwords up to date with their files, and warns before a certificate
 * expires (docs/operate/security.md). A replica does that by itself for its peers' port. A program
 * can use these functions for a port of its own, as rguard-kv does.
 *
 * All functions are called on the loop's thread. */

#include <raftguard/raftlog.h>

#ifdef __cplusplus
extern "C" {
#endif

struct uv_loop_s;
struct ssl_ctx_st;

typedef struct rguard_credentials rguard_credentials;

/* One set of credentials has at most this many files. */
#define RGUARD_CREDENTIAL_FILES 3

/* The certificates that a node depends on: its own, those that follow it in its file, and the
 * trusted authority that they lead to. */
enum rguard_cert_kind {
    RGUARD_CERT_OWN,
    RGUARD_CERT_CHAIN,
    RGUARD_CERT_AUTHORITY,
    RGUARD_CERT_KINDS
};

struct rguard_credentials_options
{
    size_t size; /* Set this to sizeof(struct rguard_credentials_options). */
    /* These files are read together. The first is required, and names the set in log lines. The
     * others may be NULL. The paths are copied. */
    const char *paths[RGUARD_CREDENTIAL_FILES];
    /* Reads the files into a new *@loaded. Returns 0, or a negative error with a text in @errmsg.
     * It runs on any thread, even after rguard_credentials_close(), so it gets only @arg and no
     * pointer to the program's state. */
    int (*load)(const char *const *paths, uint64_t arg, void **loaded, char *errmsg, size_t cap);
    uint64_t arg; /* load() gets this number. */
    /* Frees a result of load() that use() has not taken. It runs on any thread. */
    void (*release)(void *loaded);
    /* Takes @loaded over and returns 0, or refuses it as load() would. @asked is false if a change
     * of the files has caused the call, and not a call by the program. */
    int (*use)(void *user, void *loaded, bool asked, char *errmsg, size_t cap);
    /* Returns OpenSSL's SSL_CTX in @loaded, whose certificates are checked for expiry. May be
     * NULL. */
    struct ssl_ctx_st *(*context)(void *loaded);
    /* Takes a log line, at an RGUARD_LOG_ level. */
    void (*log)(void *user, int level, const char *line);
    void *user;        /* use() and log() get this pointer. */
    unsigned every_ms; /* The files are compared this often. 0 means 500. */
};

struct rguard_credentials_info
{
    size_t size; /* Set this to sizeof(struct rguard_credentials_info). */
    /* The first certificate of each kind expires at this Unix time. It is 0 if there is none. */
    int64_t expires[RGUARD_CERT_KINDS];
    /* True if a certificate is within the last 30 days and the last quarter of its life, or has
     * expired. */
    bool expires_soon;
    /* True while the files cannot be used, so that their earlier content stays in use. */
    bool stale;
};

/* Reads the files of credentials for the first time, and passes the result to use().
 *
 * Errors:  -EINVAL for incomplete options; -ENOMEM; those of load() and use(). */
RGUARD_API int rguard_credentials_open(const struct rguard_credentials_options *options,
                                       rguard_credentials **out, char *errmsg, size_t errmsg_cap);

/* Begins to follow the files of credentials, on a thread of their own, so that @loop never waits
 * for them. They are read again once their content has changed and then stayed the same for
 * every_ms. A failure is logged once. Call this at most once. It does not keep @loop alive. */
RGUARD_API void rguard_credentials_start(rguard_credentials *k, struct uv_loop_s *loop);

/* Reads the files of credentials now, on this thread, and passes the result to use().
 *
 * Errors:  those of load() and use(). */
RGUARD_API int rguard_credentials_reload(rguard_credentials *k, char *errmsg, size_t errmsg_cap);

/* Describes the credentials that are in use. If @k is NULL, there are none.
 *
 * Errors:  -EINVAL if info->size is too small. */
RGUARD_API int rguard_credentials_info(const rguard_credentials *k,
                                       struct rguard_credentials_info *info);

/* Writes @info in Prometheus's text format, with @prefix before each name. Returns the length of
 * the whole text, as snprintf() does. */
RGUARD_API int rguard_credentials_metrics(const struct rguard_credentials_info *info,
                                          const char *prefix, char *buf, size_t cap);

/* Stops following the files of credentials; use() and log() are not called again. If they were
 * followed, the loop has to run once more to free @k. @k may be NULL. */
RGUARD_API void rguard_credentials_close(rguard_credentials *k);

#ifdef __cplusplus
}
#endif

#endif
