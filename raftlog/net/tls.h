/* SPDX-License-Identifier: Apache-2.0 */
/* TLS 1.3 between nodes, with OpenSSL. This part knows no sockets: its owner feeds in the bytes
 * from the network, and gets the bytes for the network through a callback.
 *
 *     tls.c          the settings of TLS, and the handshake and records of one session
 *     tls_auth.c     authentication, by a cluster key or by certificates
 *     tls_names.c    which node of which cluster a certificate names
 *     tls_expiry.c   when certificates expire
 *     tls_reload.c   credentials.h: files are read again when they have changed */
#ifndef RGUARD_RAFTLOG_TLS_H
#define RGUARD_RAFTLOG_TLS_H

#include "raftlog/node/node.h"

#include <raftguard/credentials.h>

#include <openssl/ssl.h>

/* A cluster key, and every key derived from one, has this many bytes. */
#define RGUARD_KEY_BYTES 32u
/* A key file may hold an old and a new key, so that a running cluster can change its key. */
#define RGUARD_MAX_KEYS 2u
/* The list of the domains in which a certificate names one node has at most this many bytes. */
#define RGUARD_DOMAINS_BYTES 2048u

/* A tool offers this second protocol name, with its length first, to ask for the stand-in (stand_in.h). */
#define RGUARD_STAND_IN_PROTOCOL "\020raftguard-held/1"

/* The cluster keys from a key file, in the file's order. */
struct rguard_keys
{
    unsigned n;
    uint8_t key[RGUARD_MAX_KEYS][RGUARD_KEY_BYTES];
};

/* A node's credentials, as they were loaded from their files. A reload makes a new one of these. */
struct rguard_tls
{
    SSL_CTX *ctx;
    struct rguard_keys keys; /* There are no keys if certificates are used. */
    /* This cluster's certificates name their nodes in these domains; see tls_names.c. */
    char domains[RGUARD_DOMAINS_BYTES];
    char first_domain[RGUARD_MAX_ADDRESS];
    /* Bit id % 64 is set if the node last dialled as that member was accepted with other domains. */
    uint64_t domains_vary;
    /* This says why peers will refuse our certificate, or is NULL. */
    const char *flaw;
};

/* The TLS state of one connection. */
struct rguard_session
{
    /* The owner sets the fields down to n_fed, and zeroes the rest. */
    struct rguard_tls *tls;
    /* Takes bytes that are to go to the network. Returns false if it cannot. */
    bool (*emit)(void *user, const void *bytes, size_t len);
    void *user;
    /* True on the side that has dialled the connection. */
    bool is_client;
    uint64_t server_id; /* A client expects the node with this id, or any node if it is 0. */
    /* This counts a client's failed TLS handshakes. It offers the cluster key with this number,
     * modulo the number of keys. */
    unsigned attempt;
    const uint8_t *fed; /* These n_fed bytes from the network have not been processed yet. */
    size_t n_fed;

    SSL *ssl;
    /* This hash of the session's cluster key identifies that key, and is sent in the clear. */
    uint8_t key_name[RGUARD_KEY_BYTES];
    /* These count the bytes received in the handshake, and the records sent since the last key
     * update. */
    size_t handshake_bytes, records;
    const char *why; /* This says why the session has failed, or is NULL. */
    char why_text[384];
};

/* ---- tls.c ----------------------------------------------------------------------------------- */

/* Loads the credentials of node @id from @files. Returns 0, or a negative error with a text in
 * @errmsg. Free the result with rguard__tls_free(). */
int rguard__tls_load(const struct rguard_tls_files *files, uint64_t id, struct rguard_tls **out,
                     char *errmsg, size_t cap);
/* Has the clients of @tls offer RGUARD_STAND_IN_PROTOCOL too, unless memory is short. */
void rguard__tls_ask_for_stand_in(struct rguard_tls *tls);
/* Wipes and frees the credentials. @tls may be NULL. */
void rguard__tls_free(struct rguard_tls *tls);
/* Tells whether the other end may act as node @id. With a cluster key it may act as any node. */
bool rguard__session_is_with(const struct rguard_session *s, uint64_t id);
/* Moves a session to the reloaded credentials @tls. Returns false if it has to end, because those
 * credentials would not have allowed it or its handshake is unfinished. */
bool rguard__session_carry_over(struct rguard_session *s, struct rguard_tls *tls);

/* ---- tls.c: after a failure of a session, s->why has the reason ------------------------------ */

/* Advances the handshake. Returns 1 once both ends are authenticated, 0 if more bytes must be fed,
 * and -1 on failure. */
int rguard__session_handshake(struct rguard_session *s);
/* Decrypts fed bytes into @buf. Returns their number, 0 if more must be fed, or -1 on failure. */
ssize_t rguard__session_read(struct rguard_session *s, void *buf, size_t cap);
/* Encrypts @len bytes and emits the records. Returns false on failure. A record is emitted only
 * after its plain text has been read, so the caller may encrypt in place. */
bool rguard__session_write(struct rguard_session *s, const void *bytes, size_t len);
/* Returns how many bytes encryption adds to @len bytes of plain text, at most. */
size_t rguard__session_overhead(size_t len);
/* Writes to @key a key of RGUARD_KEY_BYTES for the purpose @label, which only the two ends of this
 * session know. Returns false on failure. */
bool rguard__session_export(const struct rguard_session *s, const char *label, uint8_t *key);
/* Frees OpenSSL's state of the session, but not the struct itself. */
void rguard__session_free(struct rguard_session *s);
/* Tells whether the first bytes of a connection look like TLS. */
bool rguard__looks_like_tls(const uint8_t *bytes, size_t len);
/* Returns the text of the oldest error in OpenSSL's queue, and clears the queue. The text lasts
 * until this thread calls the function again. */
const char *rguard__tls_error(void);

/* ---- tls_auth.c ------------------------------------------------------------------------------ */

/* Parses the text of a key file. Returns NULL, or a text that says what is wrong with
 * line *@line. */
const char *rguard__keys_parse(const char *text, size_t len, struct rguard_keys *out,
                               unsigned *line);
/* Reads a key file, which only its owner and its group may access. Returns 0 or a negative error. */
int rguard__keys_read(const char *path, struct rguard_keys *out, char *errmsg, size_t cap);

/* Computes HMAC-SHA-256. @key and @out have RGUARD_KEY_BYTES. Returns false if OpenSSL fails. */
bool rguard__hmac(const uint8_t *key, const void *bytes, size_t len, uint8_t *out);
/* Makes the sessions of @tls authenticate with its cluster keys. */
void rguard__tls_use_keys(struct rguard_tls *tls);
/* Tells whether the cluster key that the session was made with is still among those of s->tls. */
bool rguard__key_is_trusted(const struct rguard_session *s);

/* Loads the certificate, its private key and the authorities, and makes the sessions of @tls
 * authenticate with them. Returns 0 or a negative error, also if the certificate does not
 * name @id. */
int rguard__tls_use_certs(struct rguard_tls *tls, const struct rguard_tls_files *files, uint64_t id,
                          char *errmsg, size_t cap);
/* Tells whether both certificates of the session are still valid for the authorities of s->tls,
 * and the peer's still names the expected node. */
bool rguard__certs_are_trusted(const struct rguard_session *s);

/* ---- tls_names.c ----------------------------------------------------------------------------- */

/* Sets tls->domains from this node's @cert, which was read from @path. Returns 0, or -EINVAL
 * if it does not name node @id. An @id of 0 stands for any node. */
int rguard__tls_name_cluster(struct rguard_tls *tls, const X509 *cert, const char *path,
                             uint64_t id, char *errmsg, size_t cap);
/* Tells whether @cert names node @id of this cluster, or any node of it if @id is 0. */
bool rguard__cert_names(const struct rguard_tls *tls, const X509 *cert, uint64_t id);
/* Works as rguard__cert_names() for the trusted @cert of the other end of @s, and learns from a node
 * that was dialled whether the domains vary in this cluster. */
bool rguard__cert_is_expected(const struct rguard_session *s, const X509 *cert);
/* Returns why rguard__cert_names() has refused @cert. The text may lie in @s. */
const char *rguard__cert_misnames(struct rguard_session *s, const X509 *cert);

/* ---- tls_expiry.c ---------------------------------------------------------------------------- */

/* A certificate expires at the Unix time `at`, and is due for renewal from `soon` on. Both are 0 if
 * there is no certificate. */
struct rguard_expiry
{
    int64_t at, soon;
};

/* Fills in the zeroed array @out, for each enum rguard_cert_kind, from the certificates of @ctx. */
void rguard__expiry_of(SSL_CTX *ctx, struct rguard_expiry *out);
/* Tells whether a certificate is due for renewal, or has expired, at the Unix time @now. */
bool rguard__expires_soon(const struct rguard_expiry *e, int64_t now);
/* Writes the warning about a certificate that expires @at. It is to follow the name of a file. */
void rguard__expiry_text(enum rguard_cert_kind kind, int64_t at, int64_t now, char *buf,
                         size_t cap);

#endif
