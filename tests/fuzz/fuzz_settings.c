/* SPDX-License-Identifier: Apache-2.0 */
/* What an operator writes for the channel: the same bytes as a key file, as an address, as
 * the names in a certificate, and as a list of words. */
#include "fuzz.h"

#include "guard/support/words.h"
#include "raftlog/net/tls.h"
#include "raftlog/node/address.h"

#include <openssl/x509v3.h>
#include <string.h>

/* Returns a certificate whose DNS names are the lines of @data, each after "raftguard-". */
static X509 *with_names(const uint8_t *data, size_t size, bool reversed)
{
    X509 *cert = X509_new();
    GENERAL_NAMES *names = GENERAL_NAMES_new();
    for (size_t at = 0, len; at < size && sk_GENERAL_NAME_num(names) < 32; at += len + 1) {
        char text[400] = "raftguard-";
        const size_t prefix = strlen(text);
        for (len = 0; at + len < size && data[at + len] != '\n' && prefix + len < sizeof text;
             len++) {
            text[prefix + len] = (char)data[at + len];
        }
        GENERAL_NAME *name = GENERAL_NAME_new();
        GENERAL_NAME_set0_value(name, GEN_DNS, ASN1_IA5STRING_new());
        ASN1_STRING_set(name->d.dNSName, text, (int)(prefix + len));
        sk_GENERAL_NAME_insert(names, name, reversed ? 0 : -1);
    }
    X509_add1_ext_i2d(cert, NID_subject_alt_name, names, 0, 0);
    GENERAL_NAMES_free(names);
    return cert;
}

static void check_names(const uint8_t *data, size_t size)
{
    X509 *cert = with_names(data, size, false), *reversed = with_names(data, size, true);
    struct rguard_tls tls = {.ctx = NULL};
    if (rguard__tls_name_cluster(&tls, cert, "", 1, NULL, 0) == 0) {
        RGUARD_ASSERT(rguard__cert_names(&tls, reversed, 1) && rguard__cert_names(&tls, cert, 0));
    }
    X509_free(cert);
    X509_free(reversed);
}

static void check_words(char *text)
{
    const char *list = text, *end = text + strlen(text);
    for (struct rguard__word item; rguard__next_item(&list, ",", &item);) {
        uint64_t n = 0;
        RGUARD_ASSERT(item.len > 0 && item.text >= text && item.text + item.len <= list &&
                      list <= end);
        RGUARD_ASSERT(rguard__word_choice(item, "on, off or none") < 3);
        RGUARD_ASSERT(!rguard__word_number(item, UINT32_MAX, &n) ||
                      n == strtoull(item.text, NULL, 10));
    }
    const size_t len = rguard__word(text).len;
    RGUARD_ASSERT(strlen(rguard__trim(text)) == len);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct rguard_keys keys;
    struct rguard_endpoints endpoints;
    unsigned line;
    if (rguard__keys_parse((const char *)data, size, &keys, &line) == NULL) {
        RGUARD_ASSERT(keys.n >= 1 && keys.n <= RGUARD_MAX_KEYS && size >= 64 * keys.n);
    }
    char *text = strndup((const char *)data, size);
    if (rguard__address_parse(text, &endpoints) == 0) {
        RGUARD_ASSERT(strlen(text) < RGUARD_MAX_ADDRESS && endpoints.n <= 1);
    }
    check_words(text);
    free(text);
    check_names(data, size);
    return 0;
}
