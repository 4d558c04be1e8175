/* SPDX-License-Identifier: Apache-2.0 */
/* TLS 1.3 between nodes, by OpenSSL, without sockets: bytes are fed in, and bytes come out.
 *
 *     tls.c           what a node trusts, and whom a session is with
 *     tls_key.c       by a cluster key, from key_file.c
 *     tls_cert.c      by certificates
 *     tls_session.c   the handshake and the records of one connection */
#ifndef RGUARD_RAFTLOG_TLS_H
#define RGUARD_RAFTLOG_TLS_H

#include "raftlog/util/util.h"

#include <openssl/ssl.h>

#define RGUARD_KEY_BYTES 32u
#define RGUARD_MAX_KEYS  2u

struct rguard_keys
{
    unsigned n;
    uint8_t key[RGUARD_MAX_KEYS][RGUARD_KEY_BYTES];
};

/* The files, as they were at one moment. */
struct rguard_tls
{
    SSL_CTX *ctx;
    struct rguard_keys keys;         /* none: certificates */
    char domain[RGUARD_MAX_ADDRESS]; /* what follows the id in the names of this cluster */
    const char *flaw;                /* NULL, or why peers will refuse the own certificate */
};

struct rguard_session
{
    /* Set by the owner. */
    const struct rguard_tls *tls;
    bool (*emit)(void *user, const void *bytes, size_t len); /* for the wire */
    void *user;
    bool calls;
    uint64_t callee;    /* 0: whoever is there */
    unsigned attempt;   /* a caller offers its keys in turn */
    const uint8_t *fed; /* from the wire, and not looked at yet */
    size_t n_fed;

    SSL *ssl;
    uint8_t key_name[RGUARD_KEY_BYTES];
    size_t handshake_bytes, records;
    const char *why; /* it has failed */
    char why_text[160];
};

/* ---- tls.c ----------------------------------------------------------------------------------- */

int rguard__tls_load(const struct rguard_tls_files *files, uint64_t id, struct rguard_tls **out,
                     char *errmsg, size_t cap);
void rguard__tls_free(struct rguard_tls *tls);
/* May the other end speak as node @id? */
bool rguard__session_is_with(const struct rguard_session *s, uint64_t id);
/* The session is under @tls from now on. False: it could not have been made so, and has to end. */
bool rguard__session_carry_over(struct rguard_session *s, const struct rguard_tls *tls);

/* ---- tls_session.c: after a failure s->why has the reason ------------------------------------ */

/* 1: both ends are authenticated; 0: more must be fed; -1. */
int rguard__session_shake(struct rguard_session *s);
/* How many bytes; 0: more must be fed; -1. */
ssize_t rguard__session_read(struct rguard_session *s, void *buf, size_t cap);
/* Emits a record only when its text has been read, and in all no more than @len and the overhead. */
bool rguard__session_write(struct rguard_session *s, const void *bytes, size_t len);
size_t rguard__session_overhead(size_t len);
/* A key that only the two ends of this session have. */
bool rguard__session_export(const struct rguard_session *s, const char *label, uint8_t *key);
void rguard__session_free(struct rguard_session *s);
/* Do these first bytes of a connection look like TLS? */
bool rguard__looks_like_tls(const uint8_t *bytes, size_t len);
/* OpenSSL's first complaint; all are forgotten. */
const char *rguard__tls_error(void);

/* ---- key_file.c, tls_key.c, tls_cert.c ------------------------------------------------------- */

/* NULL, or what is wrong with line *@line. */
const char *rguard__keys_parse(const char *text, size_t len, struct rguard_keys *out,
                               unsigned *line);
int rguard__keys_read(const char *path, struct rguard_keys *out, char *errmsg, size_t cap);

/* HMAC-SHA-256; @key and @out have RGUARD_KEY_BYTES. */
bool rguard__hmac(const uint8_t *key, const void *bytes, size_t len, uint8_t *out);
void rguard__tls_use_keys(struct rguard_tls *tls);
bool rguard__key_is_trusted(const struct rguard_session *s);

int rguard__tls_use_certs(struct rguard_tls *tls, const struct rguard_tls_files *files, uint64_t id,
                          char *errmsg, size_t cap);
/* @id 0: any node of this cluster. */
bool rguard__cert_names(const struct rguard_tls *tls, const X509 *cert, uint64_t id);
bool rguard__certs_are_trusted(const struct rguard_session *s);

#endif
