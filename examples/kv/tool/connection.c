/* SPDX-License-Identifier: Apache-2.0 */

/* A small RESP client.
 *
 * Invariant: wherever a redirection leads, the password goes only to a node whose certificate has
 * been verified, or over loopback. */

#include "connection.h"

#include <errno.h>
#include <openssl/err.h>
#include <poll.h>
#include <raftguard/testing.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#define SILENCE_MS 5000 /* then another node is tried */

uint64_t kv_now_ms(void)
{
    return uv_hrtime() / 1000000;
}

bool kv_link_says(const struct kv_link *link, const char *prefix)
{
    return strncmp(link->text, prefix, strlen(prefix)) == 0;
}

void kv_link_close(struct kv_link *link)
{
    BIO_free_all(link->bio);
    link->bio = NULL;
    ERR_clear_error();
}

static enum kv_reply fail(struct kv_link *link, enum kv_reply how, const char *why)
{
    snprintf(link->text, sizeof link->text, "%s", why);
    kv_link_close(link);
    return how;
}

static bool await(const struct kv_link *link, short events)
{
    struct pollfd fd = {.fd = (int)BIO_get_fd(link->bio, NULL), .events = events};
    uint64_t now = kv_now_ms(), left = link->deadline_ms > now ? link->deadline_ms - now : 0;
    return poll(&fd, 1, left < SILENCE_MS ? (int)left : SILENCE_MS) == 1;
}

/* After a call on the BIO that did not succeed. */
static bool may_repeat(const struct kv_link *link)
{
    return BIO_should_retry(link->bio) &&
           await(link, BIO_should_read(link->bio) ? POLLIN : POLLOUT);
}

static enum kv_reply broken(struct kv_link *link)
{
    const char *ended =
        link->tls != NULL ? kv_tls_error() : "it has hung up; does it want --tls-ca?";
    return fail(link, KV_REPLY_NONE, BIO_should_retry(link->bio) ? "no answer" : ended);
}

/* ---- requests and replies -------------------------------------------------------------------- */

static bool transfer(struct kv_link *link, char *bytes, size_t len, bool sending)
{
    for (size_t at = 0; at < len;) {
        int n = sending ? BIO_write(link->bio, bytes + at, (int)(len - at))
                        : BIO_read(link->bio, bytes + at, (int)(len - at));
        if (n <= 0 && !may_repeat(link)) {
            return false;
        }
        at += n > 0 ? (size_t)n : 0;
    }
    return true;
}

enum kv_reply kv_link_receive(struct kv_link *link)
{
    char line[512] = "", byte = '\0';
    uint64_t len = 0;
    for (size_t n = 0; byte != '\n' && n < sizeof line - 1; n++) {
        if (!transfer(link, &byte, 1, false)) {
            return broken(link);
        }
        line[n] = (unsigned char)byte >= ' ' ? byte : '\0';
    }
    if (byte == '\n' && (line[0] == '+' || line[0] == '-')) {
        snprintf(link->text, sizeof link->text, "%s", line + 1);
        return line[0] == '+' ? KV_REPLY_OK : KV_REPLY_ERROR;
    }
    if (line[0] != '$' || !kv_number(line + 1, 0, sizeof link->text - 2, &len)) {
        return fail(link, KV_REPLY_HOPELESS, "this is not the client port of rguard-kv");
    }
    if (!transfer(link, link->text, len + 2, false)) {
        return broken(link);
    }
    link->text[len] = '\0';
    return KV_REPLY_OK;
}

static enum kv_reply call(struct kv_link *link, struct resp_out *request)
{
    bool sent = !request->failed && transfer(link, request->data, request->len, true);
    resp_out_free(request);
    return sent ? kv_link_receive(link) : broken(link);
}

enum kv_reply kv_link_ask(struct kv_link *link, const char *words)
{
    struct resp_out request = {0};
    resp_raw(&request, "MEMBER ", strlen("MEMBER "));
    resp_raw(&request, words, strlen(words));
    resp_raw(&request, "\r\n", 2);
    return call(link, &request);
}

/* ---- connecting ------------------------------------------------------------------------------ */

static enum kv_reply connect_to(struct kv_link *link, const struct addrinfo *to)
{
    struct sockaddr_storage address = {0};
    memcpy(&address, to->ai_addr, to->ai_addrlen);
    if (link->user != NULL && link->tls == NULL && !kv_address_is_loopback(&address)) {
        return fail(link, KV_REPLY_HOPELESS, "off loopback, a password needs --tls-ca");
    }
    int fd = socket(to->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return fail(link, KV_REPLY_NONE, strerror(errno));
    }
    link->bio = BIO_new_socket(fd, BIO_CLOSE);
    if (link->bio == NULL) {
        close(fd);
        return fail(link, KV_REPLY_HOPELESS, "out of memory");
    }
    (void)BIO_set_tcp_ndelay(fd, 1);
    int error = connect(fd, to->ai_addr, to->ai_addrlen) == 0 ? 0 : errno;
    if (error == EINPROGRESS) {
        error = await(link, POLLOUT) ? BIO_sock_error(fd) : ETIMEDOUT;
    }
    return error == 0 ? KV_REPLY_OK : fail(link, KV_REPLY_NONE, strerror(error));
}

static bool expect_host(SSL *ssl, const char *address)
{
    char host[KV_HOST_CAP];
    uint16_t port = 0;
    return kv_address_split(address, host, &port) &&
           (X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host) == 1 ||
            (SSL_set1_host(ssl, host) == 1 && SSL_set_tlsext_host_name(ssl, host) == 1));
}

static enum kv_reply shake_hands(struct kv_link *link, const char *address)
{
    char why[256];
    SSL *ssl = NULL;
    link->bio = BIO_push(BIO_new_ssl(link->tls, 1), link->bio);
    BIO_get_ssl(link->bio, &ssl);
    if (ssl == NULL || (!RGUARD_TEST_OFF("kv_host") && !expect_host(ssl, address))) {
        return fail(link, KV_REPLY_HOPELESS, kv_tls_error());
    }
    while (BIO_do_handshake(link->bio) != 1) {
        if (SSL_get_verify_result(ssl) != X509_V_OK) {
            snprintf(why, sizeof why, "its certificate is refused: %s",
                     X509_verify_cert_error_string(SSL_get_verify_result(ssl)));
            return fail(link, KV_REPLY_HOPELESS, why);
        }
        if (ERR_GET_REASON(ERR_peek_error()) == SSL_R_WRONG_VERSION_NUMBER) {
            return fail(link, KV_REPLY_HOPELESS, "it does not speak TLS");
        }
        if (!may_repeat(link)) {
            return broken(link);
        }
    }
    return KV_REPLY_OK;
}

static enum kv_reply log_in(struct kv_link *link)
{
    struct resp_out request = {0};
    resp_array(&request, 3);
    resp_bulk(&request, "AUTH", strlen("AUTH"));
    resp_bulk(&request, link->user, strlen(link->user));
    resp_bulk(&request, link->password.text, link->password.len);
    return call(link, &request);
}

enum kv_reply kv_link_open(struct kv_link *link, const char *address)
{
    struct addrinfo *found = NULL;
    enum kv_reply reply = KV_REPLY_NONE;
    const char *wrong = kv_address_resolve(address, &found);
    if (wrong != NULL) {
        return fail(link, KV_REPLY_NONE, wrong);
    }
    for (const struct addrinfo *to = found; to != NULL && reply == KV_REPLY_NONE;
         to = to->ai_next) {
        reply = connect_to(link, to);
    }
    freeaddrinfo(found);
    if (reply == KV_REPLY_OK && link->tls != NULL) {
        reply = shake_hands(link, address);
    }
    return reply == KV_REPLY_OK && link->user != NULL ? log_in(link) : reply;
}
