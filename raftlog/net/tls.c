/* SPDX-License-Identifier: Apache-2.0 */
/* What a node trusts, and what both forms of authentication have in common: TLS 1.3 alone, no
 * resumption, no early data, and a protocol name (ALPN) without which a caller is shown nothing. */
#include "raftlog/net/tls.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <openssl/err.h>
#include <string.h>

#define SUITES         "TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256"
#define GROUPS         "X25519:P-256"
#define PROTOCOL_BYTES 16u

static bool by_key(const struct rguard_tls *tls)
{
    return tls->keys.n > 0;
}

/* As on the wire: the length, then the name. */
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

/* Whatever the machine's openssl.cnf says. */
static bool make_context(struct rguard_tls *tls)
{
    SSL_CTX *ctx = tls->ctx = SSL_CTX_new(TLS_method());
    if (ctx == NULL) {
        return false;
    }
    SSL_CTX_clear_options(ctx, SSL_OP_ALLOW_NO_DHE_KEX | SSL_OP_ENABLE_MIDDLEBOX_COMPAT);
    SSL_CTX_set_options(ctx, SSL_OP_NO_TICKET);
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_client_hello_cb(ctx, on_client_hello, NULL);
    SSL_CTX_set_alpn_select_cb(ctx, select_protocol, tls);
    return SSL_CTX_set_min_proto_version(ctx, TLS1_3_VERSION) &&
           SSL_CTX_set_max_proto_version(ctx, TLS1_3_VERSION) &&
           SSL_CTX_set_ciphersuites(ctx, SUITES) && SSL_CTX_set1_groups_list(ctx, GROUPS) &&
           SSL_CTX_set_num_tickets(ctx, 0) && SSL_CTX_set_block_padding(ctx, 0) &&
           SSL_CTX_set_alpn_protos(ctx, protocol(by_key(tls)), PROTOCOL_BYTES) == 0;
}

static int load(struct rguard_tls *tls, const struct rguard_tls_files *files, uint64_t id,
                char *errmsg, size_t cap)
{
    int rv = files->key != NULL ? rguard__keys_read(files->key, &tls->keys, errmsg, cap) : 0;
    if (rv != 0) {
        return rv;
    }
    ERR_clear_error();
    if (!make_context(tls)) {
        return rguard__fail(errmsg, cap, RGUARD_EUNSUPPORTED, "OpenSSL: %s", rguard__tls_error());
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

bool rguard__session_carry_over(struct rguard_session *s, const struct rguard_tls *tls)
{
    s->tls = tls;
    if (s->ssl == NULL) {
        return true;
    }
    if (!SSL_is_init_finished(s->ssl)) {
        return false;
    }
    return (by_key(tls) ? rguard__key_is_trusted(s) : rguard__certs_are_trusted(s)) ||
           RGUARD_TEST_OFF("withdrawn");
}
