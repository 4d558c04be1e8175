/* SPDX-License-Identifier: Apache-2.0 */
/* Which node of which cluster a certificate names.
 *
 * A certificate of node 3 has the DNS name "raftguard-3" + domain, such as ".orders.example.com".
 * The domain tells the clusters of one authority apart. A name that only abbreviates another, as
 * "raftguard-3" and "raftguard-3.orders" do here, says nothing about the cluster and is left out.
 *
 * Two nodes accept each other if the domains that remain are the same, in any order. They overlap
 * if each has the other's first domain. Overlapping domains may
 * be one cluster's and a host name for each zone, or one zone's and a name for each cluster. The
 * certificates cannot tell which, but the address at which the operator has put a member can.
 *
 * Invariant: a caller whose domains only overlap is accepted only if the node that was last dialled
 * for some member had such domains. So a cluster whose members all have the same domains admits no other. */
#include "guard/support/testing.h"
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

/* Writes to @out the first domain of node @id that is no abbreviation. There must be one. */
static void first_domain_of(const GENERAL_NAMES *names, uint64_t id, char *out)
{
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        if (node_in(sk_GENERAL_NAME_value(names, i), out) == id &&
            !is_abbreviation(names, id, out)) {
            return;
        }
    }
    RGUARD_ASSERT(false);
}

/* Tells whether the list @domains, as domains_of() writes it, has @domain. */
static bool lists(const char *domains, const char *domain)
{
    const size_t len = strlen(domain);
    for (const char *at = domains; *at != '\0'; at += *at == ' ') {
        const char *listed = at + strlen(PREFIX "N");
        at = strchrnul(listed, ' ');
        if ((size_t)(at - listed) == len && memcmp(listed, domain, len) == 0) {
            return true;
        }
    }
    return false;
}

/* A certificate names one node in these domains. */
struct domains
{
    char all[RGUARD_DOMAINS_BYTES], first[RGUARD_MAX_ADDRESS];
};

/* These say how alike the domains of two nodes are, from the least to the most. */
enum likeness { UNRELATED, OVERLAPPING, SAME };

static enum likeness compare(const struct rguard_tls *own, const struct domains *other)
{
    /* These domains are used by any private network, so they name no cluster. */
    static const char generic[] = PREFIX "N.internal " PREFIX "N.local " PREFIX "N.localdomain";
    if (strcmp(own->domains, other->all) == 0) {
        return SAME;
    }
    return lists(other->all, own->first_domain) && lists(own->domains, other->first) &&
                   !lists(generic, own->first_domain) && !lists(generic, other->first)
               ? OVERLAPPING
               : UNRELATED;
}

/* Tells whether @cert names node @id with domains that are at @least so like those of @tls, and
 * writes the domains that it has to @out. An @id of 0 matches any node. */
static bool find(const struct rguard_tls *tls, const X509 *cert, uint64_t id, enum likeness least,
                 struct domains *out)
{
    GENERAL_NAMES *names =
        cert != NULL ? X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL) : NULL;
    bool found = false;
    uint64_t tried = 0;
    out->all[0] = '\0';
    for (int i = 0; !found && i < sk_GENERAL_NAME_num(names); i++) {
        char domain[RGUARD_MAX_ADDRESS];
        const uint64_t node = node_in(sk_GENERAL_NAME_value(names, i), domain);
        if (node == 0 || node == tried || (id != 0 && node != id)) {
            continue;
        }
        tried = node;
        if (domains_of(names, node, out->all)) {
            first_domain_of(names, node, out->first);
            found = compare(tls, out) >= least;
        }
    }
    GENERAL_NAMES_free(names);
    return found;
}

int rguard__tls_name_cluster(struct rguard_tls *tls, const X509 *cert, const char *path,
                             uint64_t id, char *errmsg, size_t cap)
{
    struct domains own;
    if (find(tls, cert, id, UNRELATED, &own)) {
        strcpy(tls->domains, own.all);
        strcpy(tls->first_domain, own.first);
        return 0;
    }
    if (own.all[0] != '\0') {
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
    struct domains theirs;
    return find(tls, cert, id, tls->domains_vary ? OVERLAPPING : SAME, &theirs);
}

bool rguard__cert_is_expected(const struct rguard_session *s, const X509 *cert)
{
    struct domains theirs;
    if (!s->is_client) {
        return rguard__cert_names(s->tls, cert, s->server_id);
    }
    if (!find(s->tls, cert, s->server_id, OVERLAPPING, &theirs)) {
        return false;
    }
    const uint64_t bit = UINT64_C(1) << s->server_id % 64;
    s->tls->domains_vary &= ~bit;
    s->tls->domains_vary |= compare(s->tls, &theirs) != SAME ? bit : 0;
    return true;
}

const char *rguard__cert_misnames(struct rguard_session *s, const X509 *cert)
{
    struct domains theirs;
    const bool overlaps = find(s->tls, cert, 0, OVERLAPPING, &theirs);
    if (overlaps && s->is_client) {
        return "its certificate names another node";
    }
    if (theirs.all[0] == '\0') {
        return "its certificate names another cluster, or none";
    }
    snprintf(
        s->why_text, sizeof s->why_text, "its certificate %s: it has %.130s, and this node %.130s",
        overlaps ? "is ambiguous until this node has reached it as a member (rguard-member add)"
                 : "names another cluster, or is ambiguous",
        theirs.all, s->tls->domains);
    return s->why_text;
}
