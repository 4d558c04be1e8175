/* SPDX-License-Identifier: Apache-2.0 */
/* Authentication by certificates.
 *
 * A certificate is that of node 3 if and only if one of the authorities vouches for it and it has
 * the DNS name "raftguard-3" + domain. The domain is what follows the id in this node's own
 * certificate, such as ".orders.example.com": it tells clusters of one authority apart. */
#include "raftlog/net/tls.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#define PREFIX "raftguard-"

/* ---- names ----------------------------------------------------------------------------------- */

/* The id in @name, and its @domain; 0: it is no name of a node. */
static uint64_t node_in(const GENERAL_NAME *name, char *domain)
{
    char text[RGUARD_MAX_ADDRESS] = "";
    const char *digits = text + strlen(PREFIX);
    char *rest;
    if (name->type != GEN_DNS) {
        return 0;
    }
    size_t len = (size_t)ASN1_STRING_length(name->d.dNSName);
    if (len == 0 || len >= sizeof text) {
        return 0;
    }
    memcpy(text, ASN1_STRING_get0_data(name->d.dNSName), len);
    if (strlen(text) != len || strncasecmp(text, PREFIX, strlen(PREFIX)) != 0 || *digits < '1' ||
        *digits > '9') {
        return 0;
    }
    errno = 0;
    uint64_t id = strtoull(digits, &rest, 10);
    strcpy(domain, rest);
    return errno == 0 && (*rest == '\0' || *rest == '.') ? id : 0;
}

/* The @domain of the first name for @id (0: any) in @wanted (NULL: any). */
static bool find_name(const X509 *cert, uint64_t id, const char *wanted, char *domain)
{
    GENERAL_NAMES *names = X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
    bool found = false;
    for (int i = 0; !found && i < sk_GENERAL_NAME_num(names); i++) {
        uint64_t node = node_in(sk_GENERAL_NAME_value(names, i), domain);
        found = node != 0 && (id == 0 || node == id) &&
                (wanted == NULL || strcasecmp(domain, wanted) == 0);
    }
    GENERAL_NAMES_free(names);
    return found;
}

bool rguard__cert_names(const struct rguard_tls *tls, const X509 *cert, uint64_t id)
{
    char domain[RGUARD_MAX_ADDRESS];
    return (cert != NULL && find_name(cert, id, tls->domain, domain)) ||
           RGUARD_TEST_OFF("cert_names");
}

/* ---- trust ----------------------------------------------------------------------------------- */

static int on_verified(int sound, X509_STORE_CTX *check)
{
    const SSL *ssl = X509_STORE_CTX_get_ex_data(check, SSL_get_ex_data_X509_STORE_CTX_idx());
    struct rguard_session *s = SSL_get_app_data(ssl);
    const X509 *cert = X509_STORE_CTX_get0_cert(check);
    if (!sound || X509_STORE_CTX_get_error_depth(check) > 0 ||
        rguard__cert_names(s->tls, cert, s->callee)) {
        return sound;
    }
    s->why = rguard__cert_names(s->tls, cert, 0) ? "its certificate names another node"
                                                 : "its certificate names another cluster, or none";
    X509_STORE_CTX_set_error(check, X509_V_ERR_HOSTNAME_MISMATCH);
    return 0;
}

/* NULL, or why @cert will not do for a caller, or for one who is called. */
static const char *flaw_of(const struct rguard_tls *tls, X509 *cert, STACK_OF(X509) * chain,
                           bool caller)
{
    X509_STORE_CTX *check = X509_STORE_CTX_new();
    const char *flaw = "out of memory";
    if (check != NULL &&
        X509_STORE_CTX_init(check, SSL_CTX_get_cert_store(tls->ctx), cert, chain) &&
        X509_STORE_CTX_set_default(check, caller ? "ssl_client" : "ssl_server")) {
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
    return rguard__cert_names(s->tls, theirs, s->callee) &&
           flaw_of(s->tls, theirs, SSL_get_peer_cert_chain(s->ssl), !s->calls) == NULL &&
           flaw_of(s->tls, SSL_get_certificate(s->ssl), own_chain, s->calls) == NULL;
}

/* ---- files ----------------------------------------------------------------------------------- */

static int use_private_key(SSL_CTX *ctx, const char *path)
{
    static char no_passphrase[] = ""; /* else OpenSSL asks at the terminal */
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
            f->secret ? "the certificate's key in PEM, without a passphrase" : "PEM");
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
    for (size_t i = 0; i < sizeof pems / sizeof pems[0]; i++) {
        int rv = use_file(tls->ctx, &pems[i], errmsg, cap);
        if (rv != 0) {
            return rv;
        }
    }
    if (!find_name(SSL_CTX_get0_certificate(tls->ctx), id, NULL, tls->domain)) {
        return rguard__fail(
            errmsg, cap, -EINVAL,
            "certificate %s does not name this node: it needs the subjectAltName DNS:" PREFIX
            "%llu.DOMAIN",
            files->cert, (unsigned long long)id);
    }
    /* An intermediate authority can be trusted without all else that its root has signed. */
    X509_STORE_set_flags(SSL_CTX_get_cert_store(tls->ctx), X509_V_FLAG_PARTIAL_CHAIN);
    SSL_CTX_set_mode(tls->ctx, SSL_MODE_NO_AUTO_CHAIN);
    SSL_CTX_set_verify(tls->ctx, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, on_verified);
    tls->flaw = own_flaw(tls);
    return 0;
}
