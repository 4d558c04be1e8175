/* SPDX-License-Identifier: Apache-2.0 */
/* Tests TLS between two nodes: who is accepted, what both sides log about a refusal, and key
 * changes. */
#include "channel_pair.h"
#include "unit.h"

#include <openssl/x509v3.h>

static void enquire(struct world *w)
{
    static const uint8_t question[RGUARD_QUERY_BYTES];
    w->a.c->ops->query(w->a.c, w->b.address, question, sizeof question);
}

/* ---- those who belong ------------------------------------------------------------------------ */

/* Frames end at, and next to, the ends of records and slices. Their checksums verify
 * the content. */
static void assert_carries_all(struct world *w)
{
    static const unsigned sizes[] = {HEAD,     16383,          16384,       16385,
                                     2u << 20, (2u << 20) + 1, LARGE_FRAME, HEAD + 1};
    static uint64_t body[LARGE_FRAME / 8];
    uint64_t rng = 1;
    for (size_t i = 0; i < sizeof body / sizeof body[0]; i++) {
        body[i] = draw(&rng);
    }
    w->sent_ok = 0;
    for (size_t i = 0; i < 8; i++) {
        assert_int_equal(send_bytes(&w->a, 2, SOME_TYPE, body, sizes[i] - HEAD), 0);
    }
    AWAIT(w, w->b.frames == 8 && w->sent_ok == 8)
    assert_int_equal(w->b.last_len, 1);
    enquire(w);
    enquire(w);
    AWAIT(w, w->a.answers == 1)
    assert_int_equal(w->a.last_len, RGUARD_QUERY_BYTES);
    assert_int_equal(w->b.queries, 1);
    assert_int_equal(counted(&w->a) + counted(&w->b), 0);
}

TEST_WITH(test_frames_and_queries, setup_pair, teardown)
{
    struct world *w = *state;
    connect_both(w, PLAIN, PLAIN);
    assert_carries_all(w);
    connect_both(w, KEY("red"), KEY("red"));
    assert_carries_all(w);
    assert_int_equal(SSL_get_negotiated_group(transport_of(w->a.c)->peers[0].out->session.ssl),
                     NID_X25519);
    switch_off("lasting_keys"); /* a KeyUpdate before every write */
    connect_both(w, CERT("cert1", "ca"), CERT("cert2", "ca"));
    assert_carries_all(w);
}

TEST_WITH(test_close_in_the_middle_of_a_frame, setup_pair, teardown)
{
    static uint8_t body[LARGE_FRAME];
    struct world *w = *state;
    connect_both(w, KEY("red"), KEY("red"));
    assert_int_equal(send_bytes(&w->a, 2, SOME_TYPE, body, sizeof body), 0);
    assert_int_equal(send_bytes(&w->a, 2, SOME_TYPE, body, 1), 0);
    stop(&w->a);
    assert_int_equal(w->sent_failed, 2);
}

/* ---- those who do not ------------------------------------------------------------------------ */

static void assert_refused(struct node *caller, struct node *callee, const char *words)
{
    call(caller, callee->id, callee->address);
    AWAIT(caller->w, counted(callee) >= 3)
    AWAIT(caller->w, said(caller, words) == 1 && said(callee, words) == 1)
    assert_int_equal(said(callee, "HELLO"), 0);
}

TEST_WITH(test_one_line_on_both_sides, setup_pair, teardown)
{
    struct world *w = *state;
    const struct
    {
        struct rguard_tls_files a, b;
        const char *words;
    } cases[] = {
        {KEY("blue"), KEY("red"), "wrong key"},
        {PLAIN, KEY("red"), "TLS"},
        {KEY("red"), CERT("cert2", "ca"), "the other certificates"},
        {CERT("expired1", "ca"), CERT("cert2", "ca"), "certificate has expired"},
        {CERT("foreign1", "ca"), CERT("cert2", "ca"), "another cluster"},
        {CERT("other1", "ca"), CERT("cert2", "ca"), "not trust"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        start_both(w, cases[i].a, cases[i].b);
        w->a.log[0] = '\0';
        assert_refused(&w->a, &w->b, cases[i].words);
        start_both(w, cases[i].a, cases[i].b);
        w->a.log[0] = '\0';
        assert_refused(&w->b, &w->a, cases[i].words);
    }
}

TEST_WITH(test_id_is_bound_to_the_certificate, setup_pair, teardown)
{
    struct world *w = *state;
    start_both(w, CERT("cert1", "ca"), CERT("cert2", "ca"));
    transport_of(w->b.c)->cfg.id = 4;
    enquire(w);
    AWAIT(w, said(&w->a, "does not name the node"))
    transport_of(w->b.c)->cfg.id = 2;
    transport_of(w->a.c)->cfg.id = 3;
    enquire(w);
    AWAIT(w, said(&w->b, "does not name the node"))
    assert_int_equal(w->b.queries, 1);
    assert_int_equal(w->a.answers, 0);
    call(&w->a, 2, w->b.address);
    call(&w->b, 3, w->a.address);
    AWAIT(w, w->a.downs > 0 && said(&w->b, "names another node"))
    assert_int_equal(transport_of(w->b.c)->peers[0].nonce + w->b.ups, 0);
}

static void assert_s_client_is_refused(struct world *w, const char *options)
{
    char command[256];
    uint64_t before = counted(&w->b);
    snprintf(command, sizeof command,
             "openssl s_client -ign_eof -connect %s %s </dev/null >said 2>&1", w->b.address,
             options);
    FILE *client = popen(command, "r");
    AWAIT(w, counted(&w->b) == before + 1)
    assert_int_not_equal(pclose(client), 0);
    sh_read(".", "said");
    sh_printed("alert");
}

static void assert_others_are_refused(struct world *w)
{
    int fd = raw_connect(w->b.address);
    assert_int_equal(send(fd, "\n", 1, 0), 1);
    AWAIT(w, said(&w->b, "does not speak TLS"))
    close(fd);
    assert_s_client_is_refused(w, "");
    sh_printed("no peer certificate available");
    assert_s_client_is_refused(w, "-alpn raftguard-key/1,raftguard-crt/1");
    assert_s_client_is_refused(w, "-alpn raftguard-crt/1 -tls1_2 -cert cert1 -key node.key");
    assert_int_equal(said(&w->b, "frame") + w->b.frames, 0);
    assert_still_works(w);
}

TEST_WITH(test_other_programs, setup_pair, teardown)
{
    connect_both(*state, KEY("red"), KEY("red"));
    assert_others_are_refused(*state);
    connect_both(*state, CERT("cert1", "ca"), CERT("cert2", "ca"));
    assert_others_are_refused(*state);
}

/* ---- reloads --------------------------------------------------------------------------------- */

static int reload(struct node *n, const char *after)
{
    sh_exited(sh_run("(%s)", after), 0);
    return n->c->ops->reload_keys(n->c, sh_output, sizeof sh_output);
}

TEST_WITH(test_key_is_changed, setup_pair, teardown)
{
    struct world *w = *state;
    sh_run("cp red a; cp red b");
    connect_both(w, KEY("a"), KEY("b"));
    assert_int_equal(reload(&w->a, "cat blue >>a") + reload(&w->b, "cat blue >>b"), 0);
    assert_true(both_connected(w));
    assert_int_equal(reload(&w->b, "cp blue b"), 0);
    assert_int_equal(w->b.downs, 1);
    assert_int_equal(w->b.c->ops->nonce(w->b.c, 1), 0);
    assert_int_equal(w->b.c->ops->handover_fd(w->b.c, 1), -1);
    AWAIT(w, both_connected(w)) /* by the second key of node 1 */
    AWAIT(w, (enquire(w), w->a.answers > 0))
    assert_int_equal(reload(&w->a, "cp blue a"), 0);
    assert_still_works(w);
}

TEST_WITH(test_authority_is_changed, setup_pair, teardown)
{
    struct world *w = *state;
    sh_run("cp cert1 a; cp cert2 b; cp ca trusted");
    connect_both(w, CERT("a", "trusted"), CERT("b", "trusted"));
    assert_int_equal(reload(&w->a, "cp expired1 a"), -EINVAL);
    sh_printed("has expired");
    assert_int_equal(reload(&w->a, "cp cert2 a"), -EINVAL);
    sh_printed("DNS:raftguard-1.");
    assert_int_equal(reload(&w->a, "cp ca a"), -EINVAL);
    sh_printed("private key node.key");
    assert_int_equal(reload(&w->a, "cp cert1 a; cat other-ca >>trusted"), 0);
    assert_int_equal(reload(&w->b, "cp other2 b"), 0);
    assert_true(both_connected(w));
    assert_int_equal(reload(&w->b, "cp other-ca trusted"), 0);
    assert_int_equal(w->b.c->ops->nonce(w->b.c, 1), 0);
    AWAIT(w, said(&w->b, "not trusted"))
    assert_int_equal(reload(&w->a, "cp other1 a"), 0);
    AWAIT(w, both_connected(w))
    assert_still_works(w);
}

/* Node 2 drops the authority "ca", which has signed only its peer's certificate, or only its own. */
TEST_WITH(test_a_connection_ends_if_either_side_loses_its_authority, setup_pair, teardown)
{
    struct world *w = *state;
    const char *certificates[] = {"cp cert1 a; cp other2 b", "cp other1 a; cp cert2 b"};
    for (size_t i = 0; i < sizeof certificates / sizeof certificates[0]; i++) {
        sh_exited(sh_run("%s; cat ca other-ca >trusted", certificates[i]), 0);
        connect_both(w, CERT("a", "trusted"), CERT("b", "trusted"));
        assert_int_equal(reload(&w->b, "true"), 0);
        assert_true(both_connected(w));
        assert_int_equal(reload(&w->b, "cp other2 b; cp other-ca trusted"), 0);
        assert_int_equal(w->b.c->ops->nonce(w->b.c, 1), 0);
    }
}

TEST_WITH(test_bad_key_files_change_nothing, setup_pair, teardown)
{
    static const char *const bad[][2] = {
        {": >b", "without a key"},
        {"cut -c2- blue >b", "line 1: a key is 64"},
        {"cat blue blue blue >b", "two keys at most"},
        {"rm b; mkfifo b", "not a regular file"},
        {"rm b", "No such file"},
        {"cp blue b; chmod 644 b", "lets everybody at it"},
    };
    struct world *w = *state;
    assert_int_equal(rguard_keygen("red", NULL, 0), -EEXIST);
    sh_run("(printf '\\357\\273\\277# ours\\r\\n\\r\\n %%s\\r\\n' $(tr a-f A-F <red) >b)");
    start_both(w, KEY("red"), KEY("b"));
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        assert_true(reload(&w->b, bad[i][0]) < 0);
        sh_printed(bad[i][1]);
    }
    introduce(w);
    AWAIT(w, both_connected(w))
}

/* With an ACL that names a reader, the mode shows the ACL's mask, which is 0440 too. */
TEST_WITH(test_a_group_may_read_the_key, setup_pair, teardown)
{
    struct world *w = *state;
    sh_run("rm -f b; cp red b; chmod 440 b");
    connect_both(w, KEY("red"), KEY("b"));
    sh_run("rm -f b");
}

TEST_WITH(test_another_domain_takes_a_reload_by_hand, setup_pair, teardown)
{
    struct world *w = *state;
    sh_run("cp cert1 a");
    connect_both(w, CERT("a", "ca"), CERT("cert2", "ca"));
    sh_run("cp foreign1 a");
    AWAIT(w, said(&w->a, "raftguard-N.billing.test instead of raftguard-N.orders.test"))
    assert_still_works(w);
}

/* ---- names and expiry ------------------------------------------------------------------------ */

static X509 *read_certificate(const char *path)
{
    FILE *file = fopen(path, "r");
    X509 *cert = PEM_read_X509(file, NULL, NULL, NULL);
    fclose(file);
    return cert;
}

/* Writes a copy of the certificate @model to @path, in fopen()'s @mode, and signs it with the
 * authority "ca". It is valid between the days @from and @to, and has the @names unless NULL. */
static void reissue(const char *model, const char *path, const char *mode, const char *names,
                    int from, int to)
{
    X509 *cert = read_certificate(model);
    FILE *file = fopen("ca.key", "r");
    EVP_PKEY *key = PEM_read_PrivateKey(file, NULL, NULL, NULL);
    fclose(file);
    if (names != NULL) {
        X509_EXTENSION *e = X509V3_EXT_conf_nid(NULL, NULL, NID_subject_alt_name, names);
        X509_EXTENSION_free(
            X509_delete_ext(cert, X509_get_ext_by_NID(cert, NID_subject_alt_name, -1)));
        assert_true(X509_add_ext(cert, e, -1));
        X509_EXTENSION_free(e);
    }
    X509_time_adj_ex(X509_getm_notBefore(cert), from, 0, NULL);
    X509_time_adj_ex(X509_getm_notAfter(cert), to, 0, NULL);
    file = fopen(path, mode);
    assert_true(X509_sign(cert, key, NULL) > 0 && PEM_write_X509(file, cert));
    fclose(file);
    EVP_PKEY_free(key);
    X509_free(cert);
}

/* Tells whether two nodes connect whose names have these domains, which commas separate. */
static bool joins(struct world *w, const char *of_a, const char *of_b)
{
    for (int id = 1; id <= 2; id++) {
        char names[512] = "DNS:localhost", domains[256], *rest = domains;
        strcpy(domains, id == 1 ? of_a : of_b);
        while (rest != NULL) {
            sprintf(names + strlen(names), ",DNS:raftguard-%d%s", id, strsep(&rest, ","));
        }
        reissue("cert1", id == 1 ? "a" : "b", "w", names, 0, 1);
    }
    start_both(w, CERT("a", "ca"), CERT("b", "ca"));
    introduce(w);
    AWAIT(w,
          both_connected(w) || (said(&w->a, "another cluster") && said(&w->b, "another cluster")))
    return both_connected(w);
}

TEST_WITH(test_a_stranger_at_a_members_address_is_forgotten, setup_pair, teardown)
{
    struct world *w = *state;
    assert_true(joins(w, ".zone,.prod", ".zone,.staging"));
    reissue("cert1", "member", "w", "DNS:raftguard-2.zone,DNS:raftguard-2.prod", 0, 1);
    start_at(&w->b, "127.0.0.1", CERT("member", "ca"));
    introduce(w);
    AWAIT(w, both_connected(w))
    w->a.c->ops->forget(w->a.c, 2);
    start_at(&w->b, "127.0.0.2", CERT("b", "ca"));
    const unsigned before = said(&w->b, "certificate");
    call(&w->b, 1, w->a.address);
    AWAIT(w, said(&w->b, "certificate") > before)
}

TEST_WITH(test_which_domains_belong_together, setup_pair, teardown)
{
    struct world *w = *state;
    assert_false(joins(w, ",.prod.test", ",.staging.test"));
    assert_true(
        said(&w->a, "it has raftguard-N.staging.test, and this node raftguard-N.prod.test"));
    assert_false(joins(w, "", ",.staging.test"));
    assert_false(joins(w, ".db,.db.prod.svc", ".db,.db.staging.svc"));
    assert_false(joins(w, ".internal,.prod", ".internal,.staging"));
    assert_false(joins(w, ".prod", ".staging,.prod"));
    assert_false(joins(w, ".prod,.zone-1", ".staging,.zone-1"));
    assert_true(joins(w, ".prod,.zone-1", ".prod,.zone-2"));
    assert_true(joins(w, ".prod", ",.prod,.zone-2"));
    assert_false(joins(w, ".prod,.production", ".production"));
    assert_true(joins(w, "", ""));
    assert_true(joins(w, ",.prod.test", ".PROD.test"));
    assert_true(joins(w, ",.db,.db.prod.svc", ".db.prod.svc,.db.prod,"));
    assert_true(joins(w, ".internal,.prod", ".prod,.internal,.prod"));
}

/* Starts a node with the files "a" and "trusted", and checks in how many days each kind of
 * certificate expires, and the one @warning, unless that is NULL. */
static void assert_expiry(struct world *w, const int *days, const char *warning)
{
    struct rguard_credentials_info info = {.size = sizeof info};
    start_at(&w->a, "127.0.0.1", CERT("a", "trusted"));
    step(w);
    assert_true(w->a.c->ops->credentials(w->a.c, &info));
    for (int i = 0; i < RGUARD_CERT_KINDS; i++) {
        const int64_t hence = info.expires[i] - time(NULL) - days[i] * 86400;
        assert_true(days[i] == 0 ? info.expires[i] == 0 : hence <= 0 && hence > -3600);
    }
    assert_int_equal(info.expires_soon, warning != NULL);
    assert_int_equal(said(&w->a, "renew it"), warning != NULL);
    assert_true(warning == NULL || said(&w->a, warning));
}

TEST_WITH(test_expiry_is_told_weeks_before, setup_pair, teardown)
{
    struct world *w = *state;
    reissue("ca", "trusted", "w", NULL, -300, 400);
    reissue("other-ca", "trusted", "a", NULL, -300, -1); /* This node does not depend on it. */
    reissue("cert1", "a", "w", NULL, -300, 31);
    assert_expiry(w, (int[]){31, 0, 400}, NULL);
    reissue("cert1", "a", "w", NULL, -60, 29); /* A tool may still renew this one. */
    assert_expiry(w, (int[]){29, 0, 400}, NULL);
    reissue("cert1", "a", "w", NULL, -300, -2);
    assert_expiry(w, (int[]){-2, 0, 400}, "a: the certificate expired at");
    reissue("cert1", "a", "w", NULL, -300, 90);
    reissue("other-ca", "a", "a", NULL, -300, 20);
    assert_expiry(w, (int[]){90, 20, 400}, "an intermediate certificate expires within 20 days");
    reissue("cert1", "a", "w", NULL, -300, 90);
    reissue("ca", "trusted", "w", NULL, -300, 10);
    assert_expiry(w, (int[]){90, 0, 10}, "the authority's certificate expires within 10 days");
    reissue("ca", "trusted", "a", NULL, -1, 500);
    assert_expiry(w, (int[]){90, 0, 500}, NULL);
    reissue("cert1", "a", "w", NULL, -300, 29);
    assert_expiry(w, (int[]){29, 0, 500}, "the certificate expires within 29 days");
}

int main(void)
{
    return run_all_tests(make_credentials, remove_credentials);
}
