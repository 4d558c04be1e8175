/* SPDX-License-Identifier: Apache-2.0 */
/* A provider for OpenSSL that stands in for the FIPS provider where that is not installed. It is
 * the default provider without the algorithms of TLS 1.3 that FIPS 140-2 does not
 * approve. */
#include <openssl/core_dispatch.h>
#include <openssl/crypto.h>
#include <openssl/provider.h>
#include <string.h>

#define MAX_ALGORITHMS 512

static OSSL_LIB_CTX *library;
static OSSL_PROVIDER *all;
static OSSL_ALGORITHM allowed[OSSL_OP__HIGHEST + 1][MAX_ALGORITHMS];

static bool is_allowed(const char *names)
{
    return strstr(names, "25519") == NULL && strstr(names, "X448") == NULL &&
           strstr(names, "ED448") == NULL && strstr(names, "ChaCha20") == NULL;
}

static const OSSL_ALGORITHM *query(void *context, int operation, int *no_cache)
{
    (void)context;
    *no_cache = 0;
    return operation <= OSSL_OP__HIGHEST ? allowed[operation] : NULL;
}

static int capabilities(void *context, const char *name, OSSL_CALLBACK *each, void *user)
{
    (void)context;
    return OSSL_PROVIDER_get_capabilities(all, name, each, user);
}

int OSSL_provider_init(const OSSL_CORE_HANDLE *core, const OSSL_DISPATCH *in,
                       const OSSL_DISPATCH **out, void **context)
{
    static const OSSL_DISPATCH functions[] = {
        {OSSL_FUNC_PROVIDER_QUERY_OPERATION, (void (*)(void))query},
        {OSSL_FUNC_PROVIDER_GET_CAPABILITIES, (void (*)(void))capabilities},
        {0, NULL}};
    (void)core, (void)in;
    library = OSSL_LIB_CTX_new();
    all = OSSL_PROVIDER_load(library, "default");
    for (int operation = 1; all != NULL && operation <= OSSL_OP__HIGHEST; operation++) {
        int no_cache, n = 0;
        const OSSL_ALGORITHM *a = OSSL_PROVIDER_query_operation(all, operation, &no_cache);
        for (; a != NULL && a->algorithm_names != NULL && n + 1 < MAX_ALGORITHMS; a++) {
            if (is_allowed(a->algorithm_names)) {
                allowed[operation][n++] = *a;
            }
        }
    }
    *out = functions;
    *context = OSSL_PROVIDER_get0_provider_ctx(all);
    return all != NULL;
}
