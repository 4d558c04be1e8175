/* SPDX-License-Identifier: Apache-2.0 */
/* The two ways in which nodes authenticate each other: by a shared cluster key, or by certificates.
 *
 * A key file has one or two lines of 64 hexadecimal digits, and only its owner and its group may access it. Blank
 * lines and lines that begin with # are ignored. */
#include "guard/support/testing.h"
#include "raftlog/net/tls.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define MAX_FILE   8192
#define KEY_DIGITS (2 * RGUARD_KEY_BYTES)
#define BOM        "\xef\xbb\xbf"

static int file_error(const char *path, int rv, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, rv, "key file %s: %s", path, strerror(-rv));
}

/* ---- reading a key file ---------------------------------------------------------------------- */

static bool decode(const char *digits, uint8_t *key)
{
    for (size_t i = 0; i < RGUARD_KEY_BYTES; i++) {
        int high = OPENSSL_hexchar2int((unsigned char)digits[2 * i]);
        int low = OPENSSL_hexchar2int((unsigned char)digits[2 * i + 1]);
        if (high < 0 || low < 0) {
            return false;
        }
        key[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

static const char *parse_line(const char *at, const char *end, struct rguard_keys *keys)
{
    /* A byte order mark may begin any line, because key files are joined with cat. */
    if (end - at >= 3 && memcmp(at, BOM, 3) == 0) {
        at += 3;
    }
    while (at < end && isspace((unsigned char)*at)) {
        at++;
    }
    while (at < end && isspace((unsigned char)end[-1])) {
        end--;
    }
    if (at == end || *at == '#') {
        return NULL;
    }
    if (keys->n == RGUARD_MAX_KEYS) {
        return "there may be two keys at most";
    }
    if (end - at != KEY_DIGITS || !decode(at, keys->key[keys->n])) {
        return memchr(at, '\0', (size_t)(end - at)) != NULL ? "not text; save it as UTF-8"
                                                            : "a key is 64 hexadecimal digits";
    }
    keys->n++;
    return NULL;
}

const char *rguard__keys_parse(const char *text, size_t len, struct rguard_keys *out,
                               unsigned *line)
{
    const char *end = text + len;
    out->n = 0;
    for (*line = 1; text < end; ++*line) {
        const char *newline = memchr(text, '\n', (size_t)(end - text));
        const char *next = newline != NULL ? newline + 1 : end;
        const char *wrong = parse_line(text, next, out);
        if (wrong != NULL) {
            return wrong;
        }
        text = next;
    }
    return out->n == 0 ? "the file ends without a key" : NULL;
}

static int read_keys(int fd, const char *path, struct rguard_keys *out, char *errmsg, size_t cap)
{
    char text[MAX_FILE];
    struct stat st;
    unsigned line;
    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) || st.st_size > MAX_FILE) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "key file %s: not a regular file of at most %d bytes", path, MAX_FILE);
    }
    /* The group's bits are also the mask of an ACL, so they are set if an ACL names a reader. */
    if ((st.st_mode & S_IRWXO) != 0) {
        return rguard__fail(errmsg, cap, -EACCES,
                            "key file %s: mode %04o lets everybody at it; it must be 0600 or 0640",
                            path, st.st_mode & ALLPERMS);
    }
    ssize_t len = read(fd, text, sizeof text);
    if (len < 0) {
        return file_error(path, -errno, errmsg, cap);
    }
    const char *wrong = rguard__keys_parse(text, (size_t)len, out, &line);
    OPENSSL_cleanse(text, sizeof text);
    if (wrong != NULL) {
        return rguard__fail(errmsg, cap, -EINVAL, "key file %s, line %u: %s", path, line, wrong);
    }
    return 0;
}

int rguard__keys_read(const char *path, struct rguard_keys *out, char *errmsg, size_t cap)
{
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0) {
        return file_error(path, -errno, errmsg, cap);
    }
    int rv = read_keys(fd, path, out, errmsg, cap);
    close(fd);
    return rv;
}

int rguard__channel_check_key(const char *path, char *errmsg, size_t cap)
{
    struct rguard_keys keys = {0};
    const int rv = rguard__keys_read(path, &keys, errmsg, cap);
    OPENSSL_cleanse(&keys, sizeof keys);
    return rv;
}

/* ---- making a key file ----------------------------------------------------------------------- */

static int write_key(int fd)
{
    uint8_t line[KEY_DIGITS + 1];
    if (RAND_priv_bytes(line, KEY_DIGITS) != 1) {
        return -EIO;
    }
    for (size_t i = 0; i < KEY_DIGITS; i++) {
        line[i] = (uint8_t)("0123456789abcdef"[line[i] % 16]);
    }
    line[KEY_DIGITS] = '\n';
    ssize_t written = write(fd, line, sizeof line);
    OPENSSL_cleanse(line, sizeof line);
    if (written != (ssize_t)sizeof line) {
        return written < 0 ? -errno : -ENOSPC;
    }
    return fsync(fd) == 0 ? 0 : -errno;
}

int rguard_keygen(const char *path, char *errmsg, size_t errmsg_cap)
{
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        return file_error(path, -errno, errmsg, errmsg_cap);
    }
    int rv = write_key(fd);
    close(fd);
    if (rv != 0) {
        unlink(path);
        return file_error(path, rv, errmsg, errmsg_cap);
    }
    return 0;
}

/* ==== authentication by a cluster key ========================================================= */

/* The cluster key is an external pre-shared key, used with an ephemeral key exchange. @source RFC
 * 8446, 4.2.9 and 4.2.11.
 *
 * Two values are derived from a key: its name, which the client sends in the clear, and the secret
 * that TLS is given. */

#define FOR_NAME   "raftguard key name"
#define FOR_SECRET "raftguard key secret"

bool rguard__hmac(const uint8_t *key, const void *bytes, size_t len, uint8_t *out)
{
    return HMAC(EVP_sha256(), key, RGUARD_KEY_BYTES, bytes, len, out, NULL) != NULL;
}

static bool derive(const uint8_t *key, const char *label, uint8_t *out)
{
    return rguard__hmac(key, label, strlen(label), out);
}

static const uint8_t *key_named(const struct rguard_keys *keys, const uint8_t *name)
{
    for (unsigned i = 0; i < keys->n; i++) {
        uint8_t own[RGUARD_KEY_BYTES];
        if (derive(keys->key[i], FOR_NAME, own) && CRYPTO_memcmp(own, name, sizeof own) == 0) {
            return keys->key[i];
        }
    }
    return NULL;
}

/* Makes @key the key of this connection. OpenSSL takes a pre-shared key in the form of a session to
 * resume, which is returned, or NULL on failure. */
static SSL_SESSION *choose(SSL *ssl, const uint8_t *key)
{
    static const uint8_t aes_128_gcm_sha256[] = {0x13, 0x01};
    struct rguard_session *s = SSL_get_app_data(ssl);
    uint8_t secret[RGUARD_KEY_BYTES];
    SSL_SESSION *psk = SSL_SESSION_new();
    bool made = psk != NULL && derive(key, FOR_NAME, s->key_name) &&
                derive(key, FOR_SECRET, secret) &&
                SSL_SESSION_set1_master_key(psk, secret, sizeof secret) &&
                SSL_SESSION_set_cipher(psk, SSL_CIPHER_find(ssl, aes_128_gcm_sha256)) &&
                SSL_SESSION_set_protocol_version(psk, TLS1_3_VERSION);
    OPENSSL_cleanse(secret, sizeof secret);
    if (!made) {
        SSL_SESSION_free(psk);
        return NULL;
    }
    return psk;
}

/* Gives OpenSSL the key that a client offers in this attempt. */
static int offer_key(SSL *ssl, const EVP_MD *md, const uint8_t **name, size_t *len,
                     SSL_SESSION **psk)
{
    const struct rguard_session *s = SSL_get_app_data(ssl);
    (void)md; /* All our cipher suites use the same hash. */
    /* No authority is trusted, so a server that shows a certificate instead is refused. */
    SSL_set_verify(ssl, SSL_VERIFY_PEER, NULL);
    RGUARD_ASSERT(s->tls->keys.n > 0 && s->tls->keys.n <= RGUARD_MAX_KEYS);
    *psk = choose(ssl, s->tls->keys.key[s->attempt % s->tls->keys.n]);
    *name = s->key_name;
    *len = sizeof s->key_name;
    return *psk != NULL;
}

/* Gives OpenSSL the key that a client has named. If this node lacks that key, the handshake goes on
 * and fails for want of a certificate. */
static int find_key(SSL *ssl, const uint8_t *name, size_t len, SSL_SESSION **psk)
{
    struct rguard_session *s = SSL_get_app_data(ssl);
    const uint8_t *key = len == RGUARD_KEY_BYTES ? key_named(&s->tls->keys, name) : NULL;
    *psk = key != NULL ? choose(ssl, key) : NULL;
    s->why =
        key != NULL ? NULL : "wrong key: this node does not have the cluster key that it offers";
    return 1;
}

void rguard__tls_use_keys(struct rguard_tls *tls)
{
    SSL_CTX_set_psk_use_session_callback(tls->ctx, offer_key);
    SSL_CTX_set_psk_find_session_callback(tls->ctx, find_key);
}

bool rguard__key_is_trusted(const struct rguard_session *s)
{
    return key_named(&s->tls->keys, s->key_name) != NULL;
}

/* ==== authentication by certificates ========================================================== */

/* A certificate is that of node 3 if and only if one of the trusted authorities has signed it, and
 * it names node 3 of this cluster (tls_names.c). */

/* ---- trust ----------------------------------------------------------------------------------- */

/* Adds to OpenSSL's verification of a chain the check that its leaf names the expected node. */
static int on_verified(int sound, X509_STORE_CTX *check)
{
    const SSL *ssl = X509_STORE_CTX_get_ex_data(check, SSL_get_ex_data_X509_STORE_CTX_idx());
    struct rguard_session *s = SSL_get_app_data(ssl);
    const X509 *cert = X509_STORE_CTX_get0_cert(check);
    if (!sound || X509_STORE_CTX_get_error_depth(check) > 0 || rguard__cert_is_expected(s, cert)) {
        return sound;
    }
    s->why = rguard__cert_misnames(s, cert);
    X509_STORE_CTX_set_error(check, X509_V_ERR_HOSTNAME_MISMATCH);
    return 0;
}

/* Returns why @cert is not valid for a TLS client, or else a server. Returns NULL if it
 * is valid. */
static const char *flaw_of(const struct rguard_tls *tls, X509 *cert, STACK_OF(X509) * chain,
                           bool client)
{
    X509_STORE_CTX *check = X509_STORE_CTX_new();
    const char *flaw = "out of memory";
    if (check != NULL &&
        X509_STORE_CTX_init(check, SSL_CTX_get_cert_store(tls->ctx), cert, chain) &&
        X509_STORE_CTX_set_default(check, client ? "ssl_client" : "ssl_server")) {
        flaw = X509_verify_cert(check) == 1
                   ? NULL
                   : X509_verify_cert_error_string(X509_STORE_CTX_get_error(check));
    }
    X509_STORE_CTX_free(check);
    return flaw;
}

static const char *own_flaw(const struct rguard_tls *tls)
{
    X509 *cert = SSL_CTX_get0_certificate(tls->ctx);
    STACK_OF(X509) *chain = NULL;
    SSL_CTX_get0_chain_certs(tls->ctx, &chain);
    const char *flaw = flaw_of(tls, cert, chain, true);
    return flaw != NULL ? flaw : flaw_of(tls, cert, chain, false);
}

bool rguard__certs_are_trusted(const struct rguard_session *s)
{
    X509 *theirs = SSL_get0_peer_certificate(s->ssl);
    STACK_OF(X509) *own_chain = NULL;
    SSL_get0_chain_certs(s->ssl, &own_chain);
    return flaw_of(s->tls, theirs, SSL_get_peer_cert_chain(s->ssl), !s->is_client) == NULL &&
           flaw_of(s->tls, SSL_get_certificate(s->ssl), own_chain, s->is_client) == NULL &&
           rguard__cert_is_expected(s, theirs);
}

/* ---- files ----------------------------------------------------------------------------------- */

static int use_private_key(SSL_CTX *ctx, const char *path)
{
    static char no_passphrase[] = ""; /* Without it, OpenSSL asks at the terminal. */
    SSL_CTX_set_default_passwd_cb_userdata(ctx, no_passphrase);
    return SSL_CTX_use_PrivateKey_file(ctx, path, SSL_FILETYPE_PEM) == 1 &&
           SSL_CTX_check_private_key(ctx) == 1;
}

struct pem_file
{
    const char *what, *path;
    int (*use)(SSL_CTX *ctx, const char *path);
    bool secret;
};

static int use_file(SSL_CTX *ctx, const struct pem_file *f, char *errmsg, size_t cap)
{
    struct stat st;
    if (stat(f->path, &st) != 0) {
        int error = errno;
        return rguard__fail(errmsg, cap, -error, "%s %s: %s", f->what, f->path, strerror(error));
    }
    if (!S_ISREG(st.st_mode)) {
        return rguard__fail(errmsg, cap, -EINVAL, "%s %s: not a regular file", f->what, f->path);
    }
    if (f->secret && (st.st_mode & S_IRWXO) != 0) {
        return rguard__fail(errmsg, cap, -EACCES,
                            "%s %s: mode %04o lets everybody at it; make it 0600 or 0640", f->what,
                            f->path, st.st_mode & ALLPERMS);
    }
    if (f->use(ctx, f->path) != 1) {
        return rguard__fail(
            errmsg, cap, -EINVAL, "%s %s: %s; expected is %s", f->what, f->path,
            rguard__tls_error(),
            f->secret ? "the certificate's key in PEM, without a passphrase"
                      : "PEM, with a kind of key that OpenSSL allows (in FIPS mode, P-256 or RSA)");
    }
    return 0;
}

int rguard__tls_use_certs(struct rguard_tls *tls, const struct rguard_tls_files *files, uint64_t id,
                          char *errmsg, size_t cap)
{
    const struct pem_file pems[] = {
        {"certificate", files->cert, SSL_CTX_use_certificate_chain_file, false},
        {"private key", files->cert_key, use_private_key, true},
        {"authority", files->ca, SSL_CTX_load_verify_file, false},
    };
    int rv = 0;
    for (size_t i = 0; rv == 0 && i < sizeof pems / sizeof pems[0]; i++) {
        rv = use_file(tls->ctx, &pems[i], errmsg, cap);
    }
    const X509 *own = SSL_CTX_get0_certificate(tls->ctx);
    rv = rv != 0 ? rv : rguard__tls_name_cluster(tls, own, files->cert, id, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    /* An intermediate authority can be trusted without trusting all else that its root
     * has signed. */
    X509_STORE_set_flags(SSL_CTX_get_cert_store(tls->ctx), X509_V_FLAG_PARTIAL_CHAIN);
    SSL_CTX_set_mode(tls->ctx, SSL_MODE_NO_AUTO_CHAIN);
    SSL_CTX_set_verify(tls->ctx, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, on_verified);
    tls->flaw = own_flaw(tls);
    return 0;
}
