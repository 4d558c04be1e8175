/* SPDX-License-Identifier: Apache-2.0 */

/* A small RESP client.
 *
 * Invariant: wherever a redirection leads, the password goes only to a node whose certificate has
 * been verified, or over loopback. */

#include "connection.h"

#include <errno.h>
#include <openssl/err.h>
#include <poll.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#define SILENCE_MS 5000 /* After so long without an answer, another node is tried. */

uint64_t kv_now_ms(void)
{
    return uv_hrtime() / 1000000;
}

bool kv_conn_reply_starts(const struct kv_conn *conn, const char *prefix)
{
    return strncmp(conn->text, prefix, strlen(prefix)) == 0;
}

void kv_conn_close(struct kv_conn *conn)
{
    BIO_free_all(conn->bio);
    conn->bio = NULL;
    ERR_clear_error();
}

static enum kv_reply fail(struct kv_conn *conn, enum kv_reply how, const char *why)
{
    snprintf(conn->text, sizeof conn->text, "%s", why);
    kv_conn_close(conn);
    return how;
}

static bool await(const struct kv_conn *conn, short events)
{
    struct pollfd fd = {.fd = (int)BIO_get_fd(conn->bio, NULL), .events = events};
    uint64_t now = kv_now_ms(), left = conn->deadline_ms > now ? conn->deadline_ms - now : 0;
    return poll(&fd, 1, left < SILENCE_MS ? (int)left : SILENCE_MS) == 1;
}

/* Returns whether a failed call on the BIO can be repeated, after waiting for the socket. */
static bool may_repeat(const struct kv_conn *conn)
{
    return BIO_should_retry(conn->bio) &&
           await(conn, BIO_should_read(conn->bio) ? POLLIN : POLLOUT);
}

static enum kv_reply broken(struct kv_conn *conn)
{
    const char *ended =
        conn->tls != NULL ? kv_tls_error() : "it has hung up; does it want --tls-ca?";
    return fail(conn, KV_REPLY_NONE, BIO_should_retry(conn->bio) ? "no answer" : ended);
}

/* ---- requests and replies -------------------------------------------------------------------- */

static bool transfer(struct kv_conn *conn, char *bytes, size_t len, bool sending)
{
    for (size_t at = 0; at < len;) {
        int n = sending ? BIO_write(conn->bio, bytes + at, (int)(len - at))
                        : BIO_read(conn->bio, bytes + at, (int)(len - at));
        if (n <= 0 && !may_repeat(conn)) {
            return false;
        }
        at += n > 0 ? (size_t)n : 0;
    }
    return true;
}

/* The reply is read byte by byte, so that nothing after it is taken from the connection. */
enum kv_reply kv_conn_receive(struct kv_conn *conn)
{
    char bytes[sizeof conn->text] = "";
    struct resp_reply r = {0};
    long parsed = 0;
    for (size_t n = 0; parsed == 0 && n < sizeof bytes; n++) {
        if (!transfer(conn, bytes + n, 1, false)) {
            return broken(conn);
        }
        parsed = resp_parse_reply(bytes, n + 1, &r);
    }
    if (parsed <= 0 || r.type == ':' || r.nil) {
        return fail(conn, KV_REPLY_FATAL, "this is not the client port of rguard-kv");
    }
    /* A line may be shown to the user, so it ends at its first control character. */
    size_t len = r.type == '$' ? r.len : 0;
    while (len < r.len && (unsigned char)r.text[len] >= ' ') {
        len++;
    }
    memcpy(conn->text, r.text, len);
    conn->text[len] = '\0';
    return r.type == '-' ? KV_REPLY_ERROR : KV_REPLY_OK;
}

static enum kv_reply call(struct kv_conn *conn, struct resp_out *request)
{
    bool sent = !request->failed && transfer(conn, request->data, request->len, true);
    resp_out_free(request);
    return sent ? kv_conn_receive(conn) : broken(conn);
}

enum kv_reply kv_conn_ask(struct kv_conn *conn, const char *words)
{
    struct resp_out request = {0};
    resp_raw(&request, "MEMBER ", strlen("MEMBER "));
    resp_raw(&request, words, strlen(words));
    resp_raw(&request, "\r\n", 2);
    return call(conn, &request);
}

/* ---- connecting ------------------------------------------------------------------------------ */

static enum kv_reply connect_to(struct kv_conn *conn, const struct addrinfo *to)
{
    struct sockaddr_storage address = {0};
    memcpy(&address, to->ai_addr, to->ai_addrlen);
    if (conn->user != NULL && conn->tls == NULL && !address_is_loopback(&address)) {
        return fail(conn, KV_REPLY_FATAL, "off loopback, a password needs --tls-ca");
    }
    int fd = socket(to->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return fail(conn, KV_REPLY_NONE, strerror(errno));
    }
    conn->bio = BIO_new_socket(fd, BIO_CLOSE);
    if (conn->bio == NULL) {
        close(fd);
        return fail(conn, KV_REPLY_FATAL, "out of memory");
    }
    (void)BIO_set_tcp_ndelay(fd, 1);
    int error = connect(fd, to->ai_addr, to->ai_addrlen) == 0 ? 0 : errno;
    if (error == EINPROGRESS) {
        error = await(conn, POLLOUT) ? BIO_sock_error(fd) : ETIMEDOUT;
    }
    return error == 0 ? KV_REPLY_OK : fail(conn, KV_REPLY_NONE, strerror(error));
}

static bool expect_host(SSL *ssl, const char *address)
{
    char host[HOST_CAP];
    uint16_t port = 0;
    return address_split(address, host, &port) &&
           (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host) == 1 ||
            (SSL_set1_host(ssl, host) == 1 && SSL_set_tlsext_host_name(ssl, host) == 1));
}

static enum kv_reply tls_handshake(struct kv_conn *conn, const char *address)
{
    char why[256];
    SSL *ssl = NULL;
    conn->bio = BIO_push(BIO_new_ssl(conn->tls, 1), conn->bio);
    BIO_get_ssl(conn->bio, &ssl);
    if (ssl == NULL || !expect_host(ssl, address)) {
        return fail(conn, KV_REPLY_FATAL, kv_tls_error());
    }
    while (BIO_do_handshake(conn->bio) != 1) {
        if (SSL_get_verify_result(ssl) != X509_V_OK) {
            snprintf(why, sizeof why, "its certificate is refused: %s",
                     X509_verify_cert_error_string(SSL_get_verify_result(ssl)));
            return fail(conn, KV_REPLY_FATAL, why);
        }
        if (ERR_GET_REASON(ERR_peek_error()) == SSL_R_WRONG_VERSION_NUMBER) {
            return fail(conn, KV_REPLY_FATAL, "it does not speak TLS");
        }
        if (!may_repeat(conn)) {
            return broken(conn);
        }
    }
    return KV_REPLY_OK;
}

static enum kv_reply log_in(struct kv_conn *conn)
{
    struct resp_out request = {0};
    resp_array(&request, 3);
    resp_bulk(&request, "AUTH", strlen("AUTH"));
    resp_bulk(&request, conn->user, strlen(conn->user));
    resp_bulk(&request, conn->password.text, conn->password.len);
    return call(conn, &request);
}

enum kv_reply kv_conn_open(struct kv_conn *conn, const char *address)
{
    struct addrinfo *found = NULL;
    enum kv_reply reply = KV_REPLY_NONE;
    const char *wrong = address_resolve(address, &found);
    if (wrong != NULL) {
        return fail(conn, KV_REPLY_NONE, wrong);
    }
    for (const struct addrinfo *to = found; to != NULL && reply == KV_REPLY_NONE;
         to = to->ai_next) {
        reply = connect_to(conn, to);
    }
    freeaddrinfo(found);
    if (reply == KV_REPLY_OK && conn->tls != NULL) {
        reply = tls_handshake(conn, address);
    }
    return reply == KV_REPLY_OK && conn->user != NULL ? log_in(conn) : reply;
}
