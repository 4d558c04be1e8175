/* SPDX-License-Identifier: Apache-2.0 */
/* The TLS settings that both kinds of authentication share, and the life of one session.
 *
 * Only TLS 1.3 is spoken, without resumption or early data. A client that does not ask for our
 * protocol name (ALPN) is shown nothing.
 *
 * Invariant: a handshake succeeds only if both ends are authenticated. */
#include "raftlog/net/tls.h"
#include "guard/support/testing.h"

#include <errno.h>
#include <openssl/err.h>
#include <pthread.h>
#include <string.h>

#define SUITES         "TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256"
#define PROTOCOL_BYTES 16u

static bool by_key(const struct rguard_tls *tls)
{
    return tls->keys.n > 0;
}

/* Returns the ALPN name for a cluster key or for certificates, with its length in the
 * first byte. */
static const uint8_t *protocol(bool key)
{
    return (const uint8_t *)(key ? "\017raftguard-key/1" : "\017raftguard-crt/1");
}

static bool asks_for(SSL *ssl, const uint8_t *name)
{
    const uint8_t *list;
    size_t len;
    return SSL_client_hello_get0_ext(ssl, TLSEXT_TYPE_application_layer_protocol_negotiation, &list,
                                     &len) &&
           memmem(list, len, name, PROTOCOL_BYTES) != NULL;
}

static int on_client_hello(SSL *ssl, int *alert, void *unused)
{
    struct rguard_session *s = SSL_get_app_data(ssl);
    (void)unused;
    if (asks_for(ssl, protocol(by_key(s->tls)))) {
        return SSL_CLIENT_HELLO_SUCCESS;
    }
    s->why = asks_for(ssl, protocol(!by_key(s->tls)))
                 ? "one side has a cluster key, the other certificates"
                 : "it speaks TLS, but is no raftguard node";
    *alert = SSL_AD_NO_APPLICATION_PROTOCOL;
    return SSL_CLIENT_HELLO_ERROR;
}

static int select_protocol(SSL *ssl, const uint8_t **out, uint8_t *out_len, const uint8_t *list,
                           unsigned len, void *tls)
{
    (void)ssl;
    (void)list;
    (void)len;
    *out = protocol(by_key(tls)) + 1;
    *out_len = PROTOCOL_BYTES - 1;
    return SSL_TLSEXT_ERR_OK;
}

/* Chooses the key exchanges. OpenSSL refuses a list with one that it lacks, and its FIPS provider
 * lacks X25519. Every node accepts P-256. */
static bool set_groups(SSL_CTX *ctx)
{
    if (SSL_CTX_set1_groups_list(ctx, "X25519:P-256")) {
        return true;
    }
    ERR_clear_error();
    return !RGUARD_TEST_OFF("fips_groups") && SSL_CTX_set1_groups_list(ctx, "P-256");
}

/* Creates the OpenSSL context with fixed settings, as far as the machine's providers have the
 * algorithms. Returns NULL, or what could not be done. */
static const char *make_context(struct rguard_tls *tls)
{
    SSL_CTX *ctx = tls->ctx = SSL_CTX_new(TLS_method());
    if (ctx == NULL) {
        return "cannot set up TLS; check the providers in its configuration";
    }
    if (!set_groups(ctx)) {
        return "offers no key exchange by P-256";
    }
    SSL_CTX_clear_options(ctx, SSL_OP_ALLOW_NO_DHE_KEX | SSL_OP_ENABLE_MIDDLEBOX_COMPAT);
    SSL_CTX_set_options(ctx, SSL_OP_NO_TICKET);
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_client_hello_cb(ctx, on_client_hello, NULL);
    SSL_CTX_set_alpn_select_cb(ctx, select_protocol, tls);
    const bool set = SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION) &&
                     SSL_CTX_set_max_proto_version(ctx, TLS1_3_VERSION) &&
                     SSL_CTX_set_ciphersuites(ctx, SUITES) && SSL_CTX_set_num_tickets(ctx, 0) &&
                     SSL_CTX_set_block_padding(ctx, 0) &&
                     SSL_CTX_set_alpn_protos(ctx, protocol(by_key(tls)), PROTOCOL_BYTES) == 0;
    return set ? NULL : "cannot set up TLS 1.3 with " SUITES;
}

static int load(struct rguard_tls *tls, const struct rguard_tls_files *files, uint64_t id,
                char *errmsg, size_t cap)
{
    int rv = files->key != NULL ? rguard__keys_read(files->key, &tls->keys, errmsg, cap) : 0;
    if (rv != 0) {
        return rv;
    }
    ERR_clear_error();
    const char *lack = make_context(tls);
    if (lack != NULL) {
        const bool explained = ERR_peek_error() != 0;
        return rguard__fail(errmsg, cap, RGUARD_EUNSUPPORTED, "OpenSSL %s%s%s", lack,
                            explained ? ": " : "", explained ? rguard__tls_error() : "");
    }
    if (!by_key(tls)) {
        return rguard__tls_use_certs(tls, files, id, errmsg, cap);
    }
    rguard__tls_use_keys(tls);
    return 0;
}

int rguard__tls_load(const struct rguard_tls_files *files, uint64_t id, struct rguard_tls **out,
                     char *errmsg, size_t cap)
{
    /* Otherwise exit() would free what OpenSSL shares, perhaps before a destructor closes the
     * replica. This has no effect if the program has used OpenSSL before. */
    (void)OPENSSL_init_ssl(OPENSSL_INIT_NO_ATEXIT, NULL);
    struct rguard_tls *tls = OPENSSL_zalloc(sizeof *tls);
    if (tls == NULL) {
        return rguard__fail(errmsg, cap, -ENOMEM, "out of memory");
    }
    int rv = load(tls, files, id, errmsg, cap);
    if (rv != 0) {
        rguard__tls_free(tls);
        return rv;
    }
    *out = tls;
    return 0;
}

void rguard__tls_ask_for_stand_in(struct rguard_tls *tls)
{
    uint8_t names[PROTOCOL_BYTES + sizeof RGUARD_STAND_IN_PROTOCOL];
    memcpy(mempcpy(names, protocol(by_key(tls)), PROTOCOL_BYTES), RGUARD_STAND_IN_PROTOCOL,
           sizeof RGUARD_STAND_IN_PROTOCOL);
    (void)SSL_CTX_set_alpn_protos(tls->ctx, names, sizeof names - 1);
}

void rguard__tls_free(struct rguard_tls *tls)
{
    if (tls != NULL) {
        SSL_CTX_free(tls->ctx);
        OPENSSL_clear_free(tls, sizeof *tls);
    }
}

bool rguard__session_is_with(const struct rguard_session *s, uint64_t id)
{
    return by_key(s->tls) ||
           (id != 0 && rguard__cert_names(s->tls, SSL_get0_peer_certificate(s->ssl), id));
}

bool rguard__session_carry_over(struct rguard_session *s, struct rguard_tls *tls)
{
    s->tls = tls;
    if (s->ssl == NULL) {
        return true;
    }
    if (!SSL_is_init_finished(s->ssl)) {
        return false;
    }
    return by_key(tls) ? rguard__key_is_trusted(s) : rguard__certs_are_trusted(s);
}

/* ==== one session ============================================================================= */

/* A session has a handshake, records, and a plain explanation if it fails. OpenSSL reads from the
 * owner's buffer and writes to the owner's callback, with no buffer in between. */

/* A handshake fails if the other end sends more than this many bytes without completing it. */
#define MAX_HANDSHAKE    (64u * 1024u)
#define RECORD_OVERHEAD  22u /* A record adds a header, a type and a tag to its text. */
#define KEY_UPDATE_BYTES (RECORD_OVERHEAD + 5u)
/* The traffic key is updated after this many records. AES-GCM is safe for 2^24.5 of them, and
 * OpenSSL does not count. @source RFC 8446, 5.5. */
#define RECORDS_PER_KEY (RGUARD_TEST_OFF("lasting_keys") ? 1u : 1u << 22)

/* ---- the BIO through which OpenSSL reads and writes ------------------------------------------ */

static BIO_METHOD *wire;

static int wire_read(BIO *bio, char *buf, size_t cap, size_t *len)
{
    struct rguard_session *s = BIO_get_data(bio);
    BIO_clear_retry_flags(bio);
    *len = s->n_fed < cap ? s->n_fed : cap;
    if (*len == 0) {
        BIO_set_retry_read(bio);
        return -1;
    }
    memcpy(buf, s->fed, *len);
    s->fed += *len;
    s->n_fed -= *len;
    return 1;
}

static int wire_write(BIO *bio, const char *bytes, size_t len, size_t *written)
{
    const struct rguard_session *s = BIO_get_data(bio);
    BIO_clear_retry_flags(bio);
    *written = len;
    return s->emit(s->user, bytes, len);
}

static long wire_control(BIO *bio, int command, long number, void *pointer)
{
    (void)bio;
    (void)number;
    (void)pointer;
    return command == BIO_CTRL_FLUSH;
}

static void make_wire(void)
{
    wire = BIO_meth_new(BIO_TYPE_SOURCE_SINK, "raftguard");
    if (wire != NULL) {
        BIO_meth_set_read_ex(wire, wire_read);
        BIO_meth_set_write_ex(wire, wire_write);
        BIO_meth_set_ctrl(wire, wire_control);
    }
}

/* ---- failures -------------------------------------------------------------------------------- */

const char *rguard__tls_error(void)
{
    static thread_local char text[200];
    const char *detail = "";
    const unsigned long error = ERR_peek_error_data(&detail, NULL);
    const char *reason =
        ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    if (error == 0) {
        return "ended";
    }
    if (reason == NULL) {
        ERR_error_string_n(error, text, sizeof text);
    } else if (detail[0] == '\0' || ERR_SYSTEM_ERROR(error)) {
        snprintf(text, sizeof text, "%s", reason);
    } else {
        snprintf(text, sizeof text, "%s (%s)", reason, detail);
    }
    ERR_clear_error();
    return text;
}

/* Explains an OpenSSL error to an operator, or returns NULL if there is no better text for it. */
static const char *in_plain_words(const struct rguard_session *s, int reason)
{
    switch (reason) {
        case SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE:
            return s->tls->keys.n > 0 ? "wrong key: it does not have the offered cluster key, or "
                                        "allows none of the offered algorithms"
                                      : NULL;
        case SSL_R_NO_SUITABLE_KEY_SHARE:
        case SSL_R_NO_SHARED_GROUPS:
            return "it offers no key exchange that this node's OpenSSL allows";
        case SSL_R_NO_SHARED_SIGNATURE_ALGORITHMS:
        case SSL_R_NO_SUITABLE_SIGNATURE_ALGORITHM:
            return "one side's OpenSSL does not allow the kind of key in this node's certificate, "
                   "as may happen with Ed25519 in FIPS mode";
        case SSL_R_TLSV1_ALERT_NO_APPLICATION_PROTOCOL:
            return "one side has a cluster key, the other certificates";
        case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED:
            return "it says that this node's certificate has expired";
        case SSL_R_TLSV1_ALERT_UNKNOWN_CA:
            return "it does not trust the authority of this node's certificate";
        case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE:
            return "it says that this node's certificate names another cluster or node, or is not "
                   "valid yet";
        case SSL_R_DECRYPTION_FAILED_OR_BAD_RECORD_MAC:
        case SSL_R_SSLV3_ALERT_BAD_RECORD_MAC:
            return "bytes were changed on the way";
        default:
            return NULL;
    }
}

static int fail(struct rguard_session *s, const char *why)
{
    s->why = s->why != NULL ? s->why : why;
    ERR_clear_error();
    return -1;
}

/* Handles an OpenSSL call that has returned @rv without succeeding. Returns 0 if it only needs more
 * input, and else fails the session. */
static int wait_or_fail(struct rguard_session *s, int rv)
{
    if (SSL_get_error(s->ssl, rv) == SSL_ERROR_WANT_READ) {
        return 0;
    }
    const char *words =
        s->why != NULL ? s->why : in_plain_words(s, ERR_GET_REASON(ERR_peek_last_error()));
    long verdict = SSL_get_verify_result(s->ssl);
    if (words != NULL) {
        return fail(s, words);
    }
    if (verdict != X509_V_OK && s->tls->keys.n == 0) {
        snprintf(s->why_text, sizeof s->why_text, "its certificate is not trusted: %s",
                 X509_verify_cert_error_string(verdict));
    } else {
        snprintf(s->why_text, sizeof s->why_text, "TLS: %s", rguard__tls_error());
    }
    return fail(s, s->why_text);
}

/* ---- the handshake --------------------------------------------------------------------------- */

bool rguard__looks_like_tls(const uint8_t *bytes, size_t len)
{
    return len > 0 && (bytes[0] == SSL3_RT_HANDSHAKE || bytes[0] == SSL3_RT_ALERT);
}

/* Fails a session whose other end sends plain text. OpenSSL would hang up silently, but from an
 * alert a node without a key can tell what it lacks. */
static int refuse_plain_text(struct rguard_session *s)
{
    static const uint8_t alert[] = {SSL3_RT_ALERT,          3, 3, 0, 2, SSL3_AL_FATAL,
                                    SSL_AD_PROTOCOL_VERSION};
    (void)s->emit(s->user, alert, sizeof alert);
    return fail(s, "it does not speak TLS: a node without a key, or another program");
}

static bool begin(struct rguard_session *s)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, make_wire);
    s->ssl = SSL_new(s->tls->ctx);
    BIO *bio = s->ssl != NULL && wire != NULL ? BIO_new(wire) : NULL;
    if (bio == NULL) {
        return false;
    }
    BIO_set_data(bio, s);
    BIO_set_init(bio, 1);
    SSL_set_bio(s->ssl, bio, bio);
    return SSL_set_app_data(s->ssl, s) == 1;
}

static bool is_authenticated(const struct rguard_session *s)
{
    return s->tls->keys.n > 0 ? SSL_session_reused(s->ssl) == 1
                              : SSL_get0_peer_certificate(s->ssl) != NULL;
}

int rguard__session_handshake(struct rguard_session *s)
{
    if (s->handshake_bytes == 0 && s->n_fed > 0 && !rguard__looks_like_tls(s->fed, s->n_fed)) {
        return refuse_plain_text(s);
    }
    if (s->ssl == NULL && !begin(s)) {
        return fail(s, "out of memory");
    }
    s->handshake_bytes += s->n_fed;
    ERR_clear_error();
    int rv = s->is_client ? SSL_connect(s->ssl) : SSL_accept(s->ssl);
    if (rv == 1) {
        return is_authenticated(s) ? 1 : fail(s, "it has not proved who it is");
    }
    if (wait_or_fail(s, rv) != 0) {
        return -1;
    }
    return s->handshake_bytes > MAX_HANDSHAKE ? fail(s, "its handshake is too long") : 0;
}

/* ---- records --------------------------------------------------------------------------------- */

ssize_t rguard__session_read(struct rguard_session *s, void *buf, size_t cap)
{
    size_t len;
    RGUARD_ASSERT(s->ssl != NULL);
    if (s->n_fed == 0 && SSL_pending(s->ssl) == 0) {
        return 0;
    }
    ERR_clear_error();
    return SSL_read_ex(s->ssl, buf, cap, &len) == 1 ? (ssize_t)len : wait_or_fail(s, 0);
}

static size_t records_for(size_t len)
{
    return len / SSL3_RT_MAX_PLAIN_LENGTH + 1;
}

size_t rguard__session_overhead(size_t len)
{
    return records_for(len) * (RECORD_OVERHEAD + KEY_UPDATE_BYTES);
}

bool rguard__session_write(struct rguard_session *s, const void *bytes, size_t len)
{
    size_t written;
    RGUARD_TEST_ASSERT(s->ssl != NULL && s->handshake_bytes > 0);
    if (s->records >= RECORDS_PER_KEY && SSL_key_update(s->ssl, SSL_KEY_UPDATE_NOT_REQUESTED)) {
        s->records = 0;
    }
    s->records += records_for(len);
    if (SSL_write_ex(s->ssl, bytes, len, &written) != 1) {
        snprintf(s->why_text, sizeof s->why_text, "%s", rguard__tls_error());
        fail(s, s->why_text);
        return false;
    }
    return true;
}

bool rguard__session_export(const struct rguard_session *s, const char *label, uint8_t *key)
{
    return SSL_export_keying_material(s->ssl, key, RGUARD_KEY_BYTES, label, strlen(label), NULL, 0,
                                      0) == 1;
}

void rguard__session_free(struct rguard_session *s)
{
    SSL_free(s->ssl);
}
