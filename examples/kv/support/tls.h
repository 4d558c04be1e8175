/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TLS_H
#define KV_TLS_H

#include "resp.h"

#include <openssl/ssl.h>
#include <stdbool.h>

/* TLS 1.3 on the client port. No sockets here. */

#define KV_TLS_RECORD (16u << 10)

/* From PEM files; or NULL, and @errmsg explains. */
SSL_CTX *kv_tls_server(const char *cert, const char *key, char *errmsg, size_t cap);
SSL_CTX *kv_tls_client(const char *ca, char *errmsg, size_t cap);

/* The server's end of a connection, for SSL_free(). NULL: no memory. */
SSL *kv_tls_accept(SSL_CTX *ctx);

/* Keeps bytes from the socket, without looking at them. */
bool kv_tls_received(SSL *ssl, const char *bytes, size_t len);

/* Goes on with the handshake, or decrypts one record into @in. */
enum kv_tls_status { KV_TLS_DATA, KV_TLS_MORE, KV_TLS_END, KV_TLS_FAILED };
enum kv_tls_status kv_tls_decrypt(SSL *ssl, struct resp_parser *in);

/* Replaces @out, which may be empty, by what is due on the socket. @last: nothing will follow. */
void kv_tls_encrypt(SSL *ssl, struct resp_out *out, bool last);

/* Why the last call of OpenSSL failed; once. */
const char *kv_tls_error(void);

#endif
