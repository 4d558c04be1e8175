/* SPDX-License-Identifier: Apache-2.0 */
/* Tests TLS between two nodes: who is accepted, what both sides log about a refusal, and key
 * changes. */
#include "channel_pair.h"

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
    static const unsigned sizes[] = {HEAD,     16383,          16384,    16385,
                                     2u << 20, (2u << 20) + 1, 7u << 20, HEAD + 1};
    static uint64_t body[LARGE_FRAME / 4];
    uint64_t rng = 1;
    for (size_t i = 0; i < sizeof body / sizeof body[0]; i++) {
        body[i] = draw(&rng);
    }
    w->sent_ok = 0;
    for (size_t i = 0; i < 8; i++) {
        assert_int_equal(send_bytes(&w->a, 2, RAFT_IO_INSTALL_SNAPSHOT, body, sizes[i] - HEAD), 0);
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

static void test_frames_and_queries(void **state)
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

static void test_close_in_the_middle_of_a_frame(void **state)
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

static void test_one_line_on_both_sides(void **state)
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
    switch_off("quiet");
    AWAIT(w, said(&w->a, "not trust") > 1)
}

static void test_id_is_bound_to_the_certificate(void **state)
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
    switch_off("cert_names");
    AWAIT(w, both_connected(w))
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

static void test_other_programs(void **state)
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

static void test_key_is_changed(void **state)
{
    struct world *w = *state;
    sh_run("cp red a; cp red b");
    connect_both(w, KEY("a"), KEY("b"));
    assert_int_equal(reload(&w->a, "cat blue >>a") + reload(&w->b, "cat blue >>b"), 0);
    assert_true(both_connected(w));
    switch_off("withdrawn");
    assert_int_equal(reload(&w->b, "cp blue b"), 0);
    assert_true(both_connected(w));
    switch_on();
    assert_int_equal(reload(&w->b, "true"), 0);
    assert_int_equal(w->b.downs, 1);
    assert_int_equal(w->b.c->ops->nonce(w->b.c, 1), 0);
    assert_int_equal(w->b.c->ops->handover_fd(w->b.c, 1), -1);
    AWAIT(w, both_connected(w)) /* by the second key of node 1 */
    AWAIT(w, (enquire(w), w->a.answers > 0))
    assert_int_equal(reload(&w->a, "cp blue a"), 0);
    assert_still_works(w);
}

static void test_authority_is_changed(void **state)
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

static void test_bad_key_files_change_nothing(void **state)
{
    static const char *const bad[][2] = {
        {": >b", "without a key"},
        {"cut -c2- blue >b", "line 1: a key is 64"},
        {"cat blue blue blue >b", "two keys at most"},
        {"rm b; mkfifo b", "not a regular file"},
        {"rm b", "No such file"},
        {"cp blue b; chmod 640 b", "must be 0600"},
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
    switch_off("key_mode");
    assert_int_equal(reload(&w->b, "true"), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        PAIR_TEST(test_frames_and_queries),     PAIR_TEST(test_close_in_the_middle_of_a_frame),
        PAIR_TEST(test_one_line_on_both_sides), PAIR_TEST(test_id_is_bound_to_the_certificate),
        PAIR_TEST(test_other_programs),         PAIR_TEST(test_key_is_changed),
        PAIR_TEST(test_authority_is_changed),   PAIR_TEST(test_bad_key_files_change_nothing),
    };
    return cmocka_run_group_tests_name("channel_tls", tests, make_credentials, remove_credentials);
}
