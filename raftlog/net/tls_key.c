/* SPDX-License-Identifier: Apache-2.0 */
/* Authentication by a cluster key: an external pre-shared key with an ephemeral exchange.
 * @source RFC 8446, 4.2.9 and 4.2.11.
 *
 * Two values are derived from a key: its name, which the caller sends in the clear, and the secret
 * that TLS is given. */
#include "raftlog/net/tls.h"

#include <openssl/hmac.h>
#include <string.h>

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

/* OpenSSL takes such a key in the shape of a session to resume. */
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

static int offer_key(SSL *ssl, const EVP_MD *md, const uint8_t **name, size_t *len,
                     SSL_SESSION **psk)
{
    const struct rguard_session *s = SSL_get_app_data(ssl);
    (void)md; /* all our suites have the same */
    /* No authority is trusted: whoever shows a certificate instead is refused. */
    SSL_set_verify(ssl, SSL_VERIFY_PEER, NULL);
    *psk = choose(ssl, s->tls->keys.key[s->attempt % s->tls->keys.n]);
    *name = s->key_name;
    *len = sizeof s->key_name;
    return *psk != NULL;
}

/* Without a key the handshake fails, for want of a certificate. */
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
