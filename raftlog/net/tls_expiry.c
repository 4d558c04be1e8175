/* SPDX-License-Identifier: Apache-2.0 */
/* When the certificates of a node expire, and how that is put in log lines and metrics.
 *
 * Only certificates that this node's own depends on count. A file of authorities often has others,
 * and a peer that depends on one of those warns of it. */
#include "raftlog/net/tls.h"

#include <inttypes.h>
#include <openssl/err.h>
#include <sys/param.h>
#include <time.h>

#define DAY INT64_C(86400)
/* A certificate expires soon within this many seconds of its end, but only in the last quarter of
 * its life. Tools renew a certificate before that, so a short-lived one causes no warning. */
#define SOON (30 * DAY)

static int64_t unix_time(const ASN1_TIME *t)
{
    struct tm tm;
    return ASN1_TIME_to_tm(t, &tm) == 1 ? MAX(timegm(&tm), 1) : 1;
}

static struct rguard_expiry expiry_of(const X509 *cert)
{
    const int64_t from = unix_time(X509_get0_notBefore(cert));
    const int64_t at = unix_time(X509_get0_notAfter(cert));
    return (struct rguard_expiry){at, at - MIN(SOON, MAX(at - from, 0) / 4)};
}

static void keep_earliest(struct rguard_expiry *e, struct rguard_expiry other)
{
    *e =
        e->at == 0 ? other : (struct rguard_expiry){MIN(e->at, other.at), MIN(e->soon, other.soon)};
}

/* Returns the expiry of the authority that the certificate of @ctx leads to. An authority that was
 * renewed with the same name and key lasts as long as its latest certificate. */
static struct rguard_expiry of_authority(SSL_CTX *ctx, STACK_OF(X509) * chain)
{
    struct rguard_expiry e = {0, 0};
    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    X509_STORE_CTX *check = X509_STORE_CTX_new();
    STACK_OF(X509) *trusted = X509_STORE_get1_all_certs(store);
    const X509 *top = NULL;
    if (check != NULL && X509_STORE_CTX_init(check, store, SSL_CTX_get0_certificate(ctx), chain)) {
        (void)X509_verify_cert(check); /* The path is built even if a certificate has expired. */
        const STACK_OF(X509) *path = X509_STORE_CTX_get0_chain(check);
        top = sk_X509_value(path, sk_X509_num(path) - 1);
    }
    for (int i = 0; top != NULL && i < sk_X509_num(trusted); i++) {
        const X509 *cert = sk_X509_value(trusted, i);
        if (X509_subject_name_cmp(cert, top) == 0 &&
            EVP_PKEY_eq(X509_get0_pubkey(cert), X509_get0_pubkey(top)) == 1 &&
            expiry_of(cert).at > e.at) {
            e = expiry_of(cert);
        }
    }
    /* If the path leads to none of the authorities, any of them may be needed. */
    const bool found = e.at != 0;
    for (int i = 0; !found && i < sk_X509_num(trusted); i++) {
        keep_earliest(&e, expiry_of(sk_X509_value(trusted, i)));
    }
    sk_X509_pop_free(trusted, X509_free);
    X509_STORE_CTX_free(check);
    ERR_clear_error();
    return e;
}

void rguard__expiry_of(SSL_CTX *ctx, struct rguard_expiry *out)
{
    STACK_OF(X509) *chain = NULL;
    const X509 *own = SSL_CTX_get0_certificate(ctx);
    if (own == NULL) {
        return;
    }
    out[RGUARD_CERT_OWN] = expiry_of(own);
    SSL_CTX_get0_chain_certs(ctx, &chain);
    for (int i = 0; i < sk_X509_num(chain); i++) {
        keep_earliest(&out[RGUARD_CERT_CHAIN], expiry_of(sk_X509_value(chain, i)));
    }
    out[RGUARD_CERT_AUTHORITY] = of_authority(ctx, chain);
}

bool rguard__expires_soon(const struct rguard_expiry *e, int64_t now)
{
    return e->at != 0 && now >= e->soon;
}

void rguard__expiry_text(enum rguard_cert_kind kind, int64_t at, int64_t now, char *buf, size_t cap)
{
    static const char *const subjects[] = {"the certificate", "an intermediate certificate",
                                           "the authority's certificate"};
    char date[32] = "";
    struct tm tm;
    if (gmtime_r(&(time_t){at}, &tm) != NULL) {
        strftime(date, sizeof date, "%Y-%m-%d %H:%M UTC", &tm);
    }
    if (at > now) {
        snprintf(buf, cap, ": %s expires within %" PRId64 " days, at %s; renew it", subjects[kind],
                 (at - now + DAY - 1) / DAY, date);
    } else {
        snprintf(buf, cap, ": %s expired at %s, so new connections fail; renew it", subjects[kind],
                 date);
    }
}

static void family(struct rguard_text *t, const char *prefix, const char *name, const char *help)
{
    rguard__text_add(t, "# HELP %s%s %s\n# TYPE %s%s gauge\n", prefix, name, help, prefix, name);
}

int rguard_credentials_metrics(const struct rguard_credentials_info *info, const char *prefix,
                               char *buf, size_t cap)
{
    static const char *const kinds[] = {"own", "chain", "authority"};
    struct rguard_text t = {buf, cap, 0};
    family(&t, prefix, "credentials_stale", "1 while changed files of credentials cannot be used.");
    rguard__text_add(&t, "%scredentials_stale %d\n", prefix, info->stale);
    if (info->expires[RGUARD_CERT_OWN] == 0) {
        return (int)t.len;
    }
    family(&t, prefix, "certificate_expires_soon", "1 if a certificate is due for renewal.");
    rguard__text_add(&t, "%scertificate_expires_soon %d\n", prefix, info->expires_soon);
    family(&t, prefix, "certificate_expiry_timestamp_seconds", "When the certificate expires.");
    for (size_t i = 0; i < RGUARD_CERT_KINDS; i++) {
        if (info->expires[i] != 0) {
            rguard__text_add(
                &t, "%scertificate_expiry_timestamp_seconds{certificate=\"%s\"} %" PRId64 "\n",
                prefix, kinds[i], info->expires[i]);
        }
    }
    return (int)t.len;
}
