/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TLS_H
#define KV_TLS_H

#include "raftlog/resp/resp.h"

#include <openssl/ssl.h>
#include <raftguard/credentials.h>

/* TLS 1.3 for the client port. It works on memory buffers and uses no sockets. */

#define KV_TLS_RECORD (16u << 10)

/* These two make a context from PEM files. On failure they return NULL, and @errmsg explains. */
SSL_CTX *kv_tls_server(const char *cert, const char *key, char *errmsg, size_t cap);
SSL_CTX *kv_tls_client(const char *ca, char *errmsg, size_t cap);

/* Returns the server's end of a new connection, for SSL_free(), or NULL if there is no memory. */
SSL *kv_tls_accept(SSL_CTX *ctx);

/* Stores bytes from the socket, without decrypting them. Returns false if there is no memory. */
bool kv_tls_received(SSL *ssl, const char *bytes, size_t len);

/* The results of kv_tls_decrypt(): it has decrypted data, needs more input, met a clean end, or
 * failed. */
enum kv_tls_status { KV_TLS_DATA, KV_TLS_MORE, KV_TLS_END, KV_TLS_FAILED };

/* Continues the handshake, or decrypts one record into @in. */
enum kv_tls_status kv_tls_decrypt(SSL *ssl, struct resp_parser *in);

/* Replaces the plain text in @out, which may be empty, by the bytes to send. With @last, it also
 * ends the TLS session. */
void kv_tls_encrypt(SSL *ssl, struct resp_out *out, bool last);

/* Returns why the last call of OpenSSL failed, and clears that error. */
const char *kv_tls_error(void);

#endif
