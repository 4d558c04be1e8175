/* SPDX-License-Identifier: Apache-2.0 */
/* The command that founds a cluster, or the multi-Raft host of a group, and the log line that asks for it.
 * protocol/cluster_id_bootstrap.c has the rules. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <string.h>

static int check(const rguard_replica *rep, char *errmsg, size_t cap)
{
    if (rguard__is_closing(&rep->node)) {
        return rguard__fail(errmsg, cap, RGUARD_ESTATE, "the replica is closing");
    }
    if (rep->node.state.phase == RGUARD_PHASE_OPENED && !rguard__is_repairing(&rep->node)) {
        return rguard__fail(errmsg, cap, RGUARD_ESTATE, "the replica has not been started");
    }
    return rguard__command_check(&rep->peers, errmsg, cap);
}

static int check_group(void *replica, char *errmsg, size_t cap)
{
    const rguard_replica *rep = replica;
    char why[2 * RGUARD_MAX_ADDRESS];
    const int rv = check(rep, why, sizeof why);
    return rv != 0
               ? rguard__fail(errmsg, cap, rv, "group %" PRIu64 ": %s", rep->node.opt.group, why)
               : 0;
}

int rguard_replica_found(rguard_replica *rep, char *errmsg, size_t errmsg_cap)
{
    const bool *host_is_founded = rguard__host_is_founded(&rep->node);
    int rv = check(rep, errmsg, errmsg_cap);
    /* The list of a host consists of those of all its groups. */
    if (rv == 0 && host_is_founded != NULL && !*host_is_founded) {
        rv = rguard__check_groups(&rep->node, check_group, errmsg, errmsg_cap);
    }
    if (rv == 0) {
        rguard__bootstrap_command(&rep->peers);
    }
    return rv;
}

/* Appends a blank and @word, so that a shell takes it as it is. */
static void add_word(struct rguard_text *t, const char *word)
{
    static const char plain[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.:/=+-";
    const char *quote = word[strspn(word, plain)] != '\0' ? "'" : "";
    rguard__text_add(t, " %s", quote);
    for (; *word != '\0'; word++) {
        rguard__text_add(t, *word == '\'' ? "%c\\''" : "%c", *word);
    }
    rguard__text_add(t, "%s", quote);
}

void rguard__say_how_to_found(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    /* A host says it once for all its groups. */
    if (!rguard__awaits_command(&rep->peers) || !rguard__is_first_to_wait(node)) {
        return;
    }
    const struct rguard_tls_files tls = rguard__tls_files(node);
    const char *const flags[][2] = {{"--key-file", tls.key},
                                    {"--cert", tls.cert},
                                    {"--cert-key", tls.cert_key},
                                    {"--ca", tls.ca}};
    char words[PATH_MAX] = "", dir[PATH_MAX];
    struct rguard_text t = {words, sizeof words, 0};
    for (size_t i = 0; i < sizeof flags / sizeof *flags; i++) {
        if (flags[i][1] != NULL) {
            add_word(&t, flags[i][0]);
            add_word(&t, flags[i][1]);
        }
    }
    add_word(&t, node->opt.address);
    rguard__say(node, RGUARD_LOG_WARN,
                "%s is empty, so this node waits for its cluster. Only if that is new, found it "
                "once: rguard-member%s found",
                rguard__top_dir(node, dir), words);
}
