/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out which addresses a command asks, and with which credentials. What the command line lacks is
 * taken from the environment. */
#include "raftlog/node/address.h"
#include "raftlog/node/peer_list.h"
#include "raftlog/tool/status/status.h"

#include <stdlib.h>
#include <string.h>

static const char *variable(const char *name)
{
    const char *value = getenv(name);
    return value != NULL && value[0] != '\0' ? value : NULL;
}

/* A flag for one kind of credentials overrides the variables for the other kind. */
static int take_credentials(struct st_options *o)
{
    struct rguard_tls_files *t = &o->tls;
    if (t->key == NULL) {
        const bool has_flag = t->cert != NULL || t->cert_key != NULL || t->ca != NULL;
        t->key = has_flag ? NULL : variable("RGUARD_KEY_FILE");
        t->cert = t->cert != NULL ? t->cert : variable("RGUARD_CERT");
        t->cert_key = t->cert_key != NULL ? t->cert_key : variable("RGUARD_CERT_KEY");
        t->ca = t->ca != NULL ? t->ca : variable("RGUARD_CA");
    }
    const int certificate_files = (t->cert != NULL) + (t->cert_key != NULL) + (t->ca != NULL);
    if (certificate_files != 0 && (certificate_files != 3 || t->key != NULL)) {
        return st_complain(o, ST_EXIT_USAGE, "usage",
                           "either --key-file, or all of --cert, --cert-key and --ca, as flags or "
                           "in the environment");
    }
    return ST_GO_ON;
}

static bool is_listed(const struct st_addresses *list, const char *address)
{
    for (unsigned i = 0; i < list->n; i++) {
        if (strcmp(list->each[i], address) == 0) {
            return true;
        }
    }
    return false;
}

const char *st_addresses_add(struct st_addresses *to, const char *list)
{
    bool is_empty = true;
    for (struct rguard__listed_peer one; rguard__next_peer(&list, &one); is_empty = false) {
        char address[RGUARD_MAX_ADDRESS];
        struct rguard_endpoints unused;
        if (one.id_is == RGUARD__ID_MALFORMED) {
            return "not a list of ID=HOST:PORT";
        }
        if (!rguard__peer_address(&one, address, sizeof address) ||
            rguard__address_parse(address, &unused) != 0) {
            return "not a HOST:PORT";
        }
        /* A node lets a further --peers repeat members, and counts each once. */
        if (is_listed(to, address)) {
            continue;
        }
        if (to->n == RGUARD_MAX_MEMBERS) {
            return "1 to 16 addresses are needed (--help)";
        }
        to->each[to->n] = strcpy(to->text[to->n], address);
        to->n++;
    }
    return is_empty ? "not a HOST:PORT" : NULL;
}

int st_take_target(struct st_options *o)
{
    const char *peers = variable("RGUARD_PEERS"), *wrong;
    for (unsigned i = 0; i < o->n_addresses; i++) {
        if ((wrong = st_addresses_add(&o->listed, o->addresses[i])) != NULL) {
            return st_complain(o, ST_EXIT_USAGE, o->addresses[i], wrong);
        }
    }
    if (o->listed.n == 0 && peers == NULL) {
        return st_complain(
            o, ST_EXIT_USAGE, "usage",
            "1 to 16 addresses are needed, as HOST:PORT or in RGUARD_PEERS (--help)");
    }
    if (o->listed.n == 0 && (wrong = st_addresses_add(&o->listed, peers)) != NULL) {
        return st_complain(o, ST_EXIT_USAGE, "RGUARD_PEERS", wrong);
    }
    o->addresses = o->listed.each;
    o->n_addresses = o->listed.n;
    return take_credentials(o);
}
