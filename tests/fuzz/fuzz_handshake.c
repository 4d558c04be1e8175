/* SPDX-License-Identifier: Apache-2.0 */
/* TLS sessions in memory. The first byte chooses; the rest is what a stranger says to one end, or
 * is XORed onto all that two real ends say to each other. */
#include "fuzz.h"

#include "raftlog/net/tls.h"

#include <openssl/x509v3.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>

#define TEXT "what the other end has written"

enum { BY_CERTIFICATE = 1, STRANGER = 2, TO_THE_CALLER = 4 };

struct end
{
    struct rguard_session session;
    int shaken; /* as rguard__session_handshake() has said */
    bool has_read;
    uint8_t said[8192];
    size_t n_said;
};

/* A key, and a certificate that is its own authority. */
static void write_certificate(FILE *file)
{
    EVP_PKEY *key = EVP_PKEY_Q_keygen(NULL, NULL, "ED25519");
    X509 *cert = X509_new();
    X509_EXTENSION *names =
        X509V3_EXT_conf_nid(NULL, NULL, NID_subject_alt_name, "DNS:raftguard-1.test");
    X509_set_version(cert, X509_VERSION_3);
    X509_gmtime_adj(X509_getm_notBefore(cert), -86400);
    X509_gmtime_adj(X509_getm_notAfter(cert), 365 * 86400);
    X509_set_pubkey(cert, key);
    X509_add_ext(cert, names, -1);
    X509_sign(cert, key, NULL);
    PEM_write_X509(file, cert);
    PEM_write_PrivateKey(file, key, NULL, NULL, 0, NULL, NULL);
    X509_EXTENSION_free(names);
    X509_free(cert);
    EVP_PKEY_free(key);
}

static struct rguard_tls *load(bool by_certificate)
{
    char path[32];
    const struct rguard_tls_files files = {by_certificate ? NULL : path, path, path, path};
    struct rguard_tls *tls = NULL;
    FILE *file = fdopen(memfd_create("credentials", 0), "w");
    RGUARD_ASSERT(file != NULL && fchmod(fileno(file), 0600) == 0);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fileno(file));
    if (by_certificate) {
        write_certificate(file);
    } else {
        fprintf(file, "%064d\n", 1);
    }
    fflush(file);
    RGUARD_ASSERT(rguard__tls_load(&files, 1, &tls, NULL, 0) == 0);
    fclose(file);
    return tls;
}

static bool say(void *user, const void *bytes, size_t len)
{
    struct end *e = user;
    RGUARD_ASSERT(len <= sizeof e->said - e->n_said);
    memcpy(e->said + e->n_said, bytes, len);
    e->n_said += len;
    return true;
}

static void hear(struct end *e, const uint8_t *bytes, size_t len)
{
    char text[2 * sizeof TEXT];
    ssize_t n;
    e->session.fed = bytes;
    e->session.n_fed = len;
    if (e->shaken == 0 && (e->shaken = rguard__session_handshake(&e->session)) == 1) {
        RGUARD_ASSERT(rguard__session_is_with(&e->session, 1));
        RGUARD_ASSERT(rguard__session_write(&e->session, TEXT, sizeof TEXT));
    }
    RGUARD_ASSERT(e->shaken >= 0 || e->session.why != NULL);
    while (e->shaken == 1 && (n = rguard__session_read(&e->session, text, sizeof text)) > 0) {
        RGUARD_ASSERT(!e->has_read && n == sizeof TEXT && memcmp(text, TEXT, sizeof TEXT) == 0);
        e->has_read = true;
    }
}

static void converse(struct end *ends, const uint8_t *changes, size_t n)
{
    size_t at = 0;
    for (int turn = 0; turn < 6; turn++) {
        struct end *from = &ends[turn % 2];
        for (size_t i = 0; i < from->n_said && at < n; i++) {
            from->said[i] ^= changes[at++];
        }
        hear(&ends[1 - turn % 2], from->said, from->n_said);
        from->n_said = 0;
    }
    RGUARD_ASSERT(n > 0 || (ends[0].has_read && ends[1].has_read));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct rguard_tls *loaded[2];
    struct end ends[2];
    if (size == 0) {
        return 0;
    }
    bool form = data[0] & BY_CERTIFICATE;
    loaded[form] = loaded[form] != NULL ? loaded[form] : load(form);
    for (int i = 0; i < 2; i++) {
        ends[i] = (struct end){
            .session = {.tls = loaded[form], .emit = say, .user = &ends[i], .is_client = i == 0}};
    }
    hear(&ends[0], NULL, 0);
    if (data[0] & STRANGER) {
        struct end *e = &ends[(data[0] & TO_THE_CALLER) ? 0 : 1];
        hear(e, data + 1, size - 1);
        RGUARD_ASSERT(e->shaken != 1);
    } else {
        converse(ends, data + 1, size - 1);
    }
    rguard__session_free(&ends[0].session);
    rguard__session_free(&ends[1].session);
    return 0;
}
