/* SPDX-License-Identifier: Apache-2.0 */

/* TLS for the client port.
 *
 *     socket -> kv_tls_received() -> memory -> kv_tls_decrypt() -> the parser
 *     socket <----------------------------- kv_tls_encrypt() <--- replies
 *
 * Receiving only copies bytes, so the server decides when to spend the time for a handshake.
 * Sessions are not cached or resumed. */

#include "tls.h"

#include <openssl/err.h>
#include <string.h>
#include <sys/stat.h>

#define NO_TLS "OpenSSL cannot set up TLS; check the providers in its configuration: %s"

const char *kv_tls_error(void)
{
    unsigned long error = ERR_get_error();
    const char *text =
        ERR_SYSTEM_ERROR(error) ? strerror(ERR_GET_REASON(error)) : ERR_reason_error_string(error);
    ERR_clear_error();
    return text != NULL ? text
           : error != 0 ? "OpenSSL gives no reason"
                        : "the connection has ended";
}

static SSL_CTX *new_context(const SSL_METHOD *method)
{
    static char no_passphrase[] = ""; /* Without this, OpenSSL would prompt at the terminal. */
    ERR_clear_error();
    SSL_CTX *ctx = SSL_CTX_new(method);
    if (ctx != NULL) {
        SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION);
        SSL_CTX_set_mode(ctx, SSL_MODE_RELEASE_BUFFERS);
        SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
        SSL_CTX_set_num_tickets(ctx, 0);
        SSL_CTX_set_default_passwd_cb_userdata(ctx, no_passphrase);
        /* With a finite field of 8192 bits, one handshake would hold up the loop. */
        if (!SSL_CTX_set1_groups_list(ctx, "X25519:P-256:P-384")) {
            SSL_CTX_set1_groups_list(ctx, "P-256:P-384"); /* The FIPS provider lacks X25519. */
        }
        ERR_clear_error();
    }
    return ctx;
}

SSL_CTX *kv_tls_server(const char *cert, const char *key, char *errmsg, size_t cap)
{
    struct stat st;
    SSL_CTX *ctx = new_context(TLS_server_method());
    if (ctx == NULL) {
        snprintf(errmsg, cap, NO_TLS, kv_tls_error());
    } else if (SSL_CTX_use_certificate_chain_file(ctx, cert) != 1) {
        snprintf(errmsg, cap,
                 "%s: no certificate in PEM with a kind of key that OpenSSL allows (in FIPS mode, "
                 "P-256 or RSA): %s",
                 cert, kv_tls_error());
    } else if (SSL_CTX_use_PrivateKey_file(ctx, key, SSL_FILETYPE_PEM) != 1 ||
               SSL_CTX_check_private_key(ctx) != 1) {
        snprintf(errmsg, cap, "%s: not the unencrypted key of %s: %s", key, cert, kv_tls_error());
    } else if (stat(key, &st) == 0 && (st.st_mode & S_IRWXO) != 0) {
        snprintf(errmsg, cap, "%s: is open to everybody (chmod 600)", key);
    } else if (X509_cmp_current_time(X509_get0_notAfter(SSL_CTX_get0_certificate(ctx))) < 0) {
        snprintf(errmsg, cap, "%s: the certificate has expired", cert);
    } else {
        return ctx;
    }
    SSL_CTX_free(ctx);
    return NULL;
}

SSL_CTX *kv_tls_client(const char *ca, char *errmsg, size_t cap)
{
    SSL_CTX *ctx = new_context(TLS_client_method());
    if (ctx == NULL || SSL_CTX_load_verify_file(ctx, ca) != 1) {
        snprintf(errmsg, cap, ctx == NULL ? NO_TLS : "no certificate in PEM: %s", kv_tls_error());
        SSL_CTX_free(ctx);
        return NULL;
    }
    SSL_CTX_set_verify(ctx, SSL_VERIFY_PEER, NULL);
    return ctx;
}

SSL *kv_tls_accept(SSL_CTX *ctx)
{
    SSL *ssl = SSL_new(ctx);
    if (ssl == NULL) {
        return NULL;
    }
    SSL_set_bio(ssl, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    if (SSL_get_rbio(ssl) == NULL || SSL_get_wbio(ssl) == NULL) {
        SSL_free(ssl);
        return NULL;
    }
    SSL_set_accept_state(ssl);
    return ssl;
}

bool kv_tls_received(SSL *ssl, const char *bytes, size_t len)
{
    return BIO_write(SSL_get_rbio(ssl), bytes, (int)len) == (int)len;
}

enum kv_tls_status kv_tls_decrypt(SSL *ssl, struct resp_parser *in)
{
    char *where = NULL;
    size_t room = 0, n = 0;
    if (BIO_ctrl_pending(SSL_get_rbio(ssl)) == 0 && SSL_pending(ssl) == 0) {
        return KV_TLS_MORE;
    }
    ERR_clear_error();
    if (resp_reserve(in, &where, &room) != 0) {
        return KV_TLS_FAILED;
    }
    switch (SSL_get_error(ssl, SSL_read_ex(ssl, where, room, &n))) {
        case SSL_ERROR_NONE:
            resp_received(in, n);
            return KV_TLS_DATA;
        case SSL_ERROR_WANT_READ:
            return KV_TLS_MORE;
        case SSL_ERROR_ZERO_RETURN:
            return KV_TLS_END;
        default:
            return KV_TLS_FAILED;
    }
}

static void drain(SSL *ssl, struct resp_out *wire)
{
    char bytes[KV_TLS_RECORD];
    size_t n = 0;
    while (BIO_read_ex(SSL_get_wbio(ssl), bytes, sizeof bytes, &n) == 1) {
        resp_raw(wire, bytes, n);
    }
}

void kv_tls_encrypt(SSL *ssl, struct resp_out *out, bool last)
{
    struct resp_out wire = {.failed = out->failed};
    /* Encrypt one record at a time, or the memory BIO would stay as large as the largest reply. */
    for (size_t at = 0; at < out->len && !wire.failed; at += KV_TLS_RECORD) {
        size_t n = out->len - at < KV_TLS_RECORD ? out->len - at : KV_TLS_RECORD;
        wire.failed = !SSL_is_init_finished(ssl) || SSL_write(ssl, out->data + at, (int)n) <= 0;
        drain(ssl, &wire);
    }
    if (last && SSL_is_init_finished(ssl) && (SSL_get_shutdown(ssl) & SSL_SENT_SHUTDOWN) == 0) {
        (void)SSL_shutdown(ssl);
    }
    ERR_clear_error(); /* The peers' connections share this thread's error queue. */
    drain(ssl, &wire);
    resp_out_free(out);
    *out = wire;
}
