/* SPDX-License-Identifier: Apache-2.0 */
/* Which node of which cluster a certificate names.
 *
 * A certificate of node 3 has the DNS name "raftguard-3" + domain, such as ".orders.example.com".
 * The domain tells the clusters of one authority apart. A name that only abbreviates another, as
 * "raftguard-3" and "raftguard-3.orders" do here, says nothing about the cluster and is left out.
 *
 * Invariant: two nodes accept each other only if the domains that remain are the same for both, in
 * any order. If they have only some in common, nobody can tell whether those name the cluster. */
#include "raftlog/net/tls.h"

#include <errno.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>

#define PREFIX "raftguard-"

/* Returns the node id in @name and copies out its @domain. Returns 0 if it is not a node's name. */
static uint64_t node_in(const GENERAL_NAME *name, char *domain)
{
    char text[RGUARD_MAX_ADDRESS] = "";
    const char *digits = text + strlen(PREFIX);
    char *rest;
    if (name->type != GEN_DNS) {
        return 0;
    }
    const uint8_t *bytes = ASN1_STRING_get0_data(name->d.dNSName);
    const size_t len = (size_t)ASN1_STRING_length(name->d.dNSName);
    for (size_t i = 0; i < len; i++) {
        if (i + 1 == sizeof text || bytes[i] <= ' ' || bytes[i] == 0x7f) {
            return 0;
        }
        text[i] = (char)(bytes[i] >= 'A' && bytes[i] <= 'Z' ? bytes[i] - 'A' + 'a' : bytes[i]);
    }
    if (strncmp(text, PREFIX, strlen(PREFIX)) != 0 || *digits < '1' || *digits > '9') {
        return 0;
    }
    errno = 0;
    uint64_t id = strtoull(digits, &rest, 10);
    strcpy(domain, rest);
    return errno == 0 && (*rest == '\0' || *rest == '.') ? id : 0;
}

/* Tells whether @names has a name for node @id that continues @domain with further labels. */
static bool is_abbreviation(const GENERAL_NAMES *names, uint64_t id, const char *domain)
{
    const size_t len = strlen(domain);
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        char other[RGUARD_MAX_ADDRESS];
        if (node_in(sk_GENERAL_NAME_value(names, i), other) == id &&
            strncmp(other, domain, len) == 0 && other[len] == '.') {
            return true;
        }
    }
    return false;
}

/* Writes to @out the domains of node @id, sorted, each as "raftguard-N.domain" and with blanks
 * between them. Returns false if there is none, or if they do not fit. */
static bool domains_of(const GENERAL_NAMES *names, uint64_t id, char out[RGUARD_DOMAINS_BYTES])
{
    struct rguard_text text = {out, RGUARD_DOMAINS_BYTES, 0};
    char last[RGUARD_MAX_ADDRESS] = "";
    out[0] = '\0';
    while (text.len < text.cap) {
        char domain[RGUARD_MAX_ADDRESS], next[RGUARD_MAX_ADDRESS];
        bool found = false;
        for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
            if (node_in(sk_GENERAL_NAME_value(names, i), domain) == id &&
                (text.len == 0 || strcmp(domain, last) > 0) &&
                (!found || strcmp(domain, next) < 0) && !is_abbreviation(names, id, domain)) {
                strcpy(next, domain);
                found = true;
            }
        }
        if (!found) {
            return text.len > 0;
        }
        rguard__text_add(&text, "%s" PREFIX "N%s", text.len > 0 ? " " : "", next);
        strcpy(last, next);
    }
    return false;
}

/* Tells whether @cert names node @id with the domains @wanted, and writes the domains that it has
 * to @out. An @id of 0 matches any node, and a @wanted of NULL any domains. */
static bool find(const X509 *cert, uint64_t id, const char *wanted, char *out)
{
    GENERAL_NAMES *names = X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
    bool found = false;
    uint64_t tried = 0;
    out[0] = '\0';
    for (int i = 0; !found && i < sk_GENERAL_NAME_num(names); i++) {
        char domain[RGUARD_MAX_ADDRESS];
        const uint64_t node = node_in(sk_GENERAL_NAME_value(names, i), domain);
        if (node != 0 && node != tried && (id == 0 || node == id)) {
            found = domains_of(names, node, out) && (wanted == NULL || strcmp(out, wanted) == 0);
            tried = node;
        }
    }
    GENERAL_NAMES_free(names);
    return found;
}

int rguard__tls_name_cluster(struct rguard_tls *tls, const X509 *cert, const char *path,
                             uint64_t id, char *errmsg, size_t cap)
{
    if (find(cert, id, NULL, tls->domains)) {
        return 0;
    }
    if (tls->domains[0] != '\0') {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "certificate %s names this node in too many domains", path);
    }
    return rguard__fail(
        errmsg, cap, -EINVAL,
        "certificate %s does not name this node: it needs the subjectAltName DNS:" PREFIX
        "%llu.DOMAIN",
        path, (unsigned long long)id);
}

bool rguard__cert_names(const struct rguard_tls *tls, const X509 *cert, uint64_t id)
{
    char domains[RGUARD_DOMAINS_BYTES];
    return cert != NULL && find(cert, id, tls->domains, domains);
}

const char *rguard__cert_misnames(struct rguard_session *s, const X509 *cert)
{
    char theirs[RGUARD_DOMAINS_BYTES];
    if (find(cert, 0, s->tls->domains, theirs)) {
        return "its certificate names another node";
    }
    if (theirs[0] == '\0') {
        return "its certificate names another cluster, or none";
    }
    snprintf(s->why_text, sizeof s->why_text,
             "its certificate names another cluster, or is ambiguous: it has %.140s, and this "
             "node %.140s",
             theirs, s->tls->domains);
    return s->why_text;
}
