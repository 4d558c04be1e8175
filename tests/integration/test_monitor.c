/* SPDX-License-Identifier: Apache-2.0 */
/* Metrics and events: the library's text here, running nodes in test_metrics.py. */
#include <errno.h>
#include <pthread.h>
#include <stdint.h>

#include "cluster.h"
#include "shell.h"
#include "unit.h"

/* raftlog.h promises that the metrics fit into this many bytes. */
#define PAGE_BYTES (32 << 10)

static void keep(void *user, const char *json)
{
    (void)user;
    snprintf(sh_output, sizeof sh_output, "%s", json);
}

TEST(test_an_event_is_json_whatever_its_text)
{
    static rguard_replica rep = {.node.opt.event = keep};
    static char endless[2 * RGUARD_EVENT_BYTES];
    rguard__monitor_end(&rep, "a\"\\\n\xffü");
    sh_printed("\"reason\":\"a\\\"\\\\\\u000a\\u00ffü\"}");
    rguard__monitor_end(&rep, memset(endless, 'x', sizeof endless - 1));
    sh_printed("\"fatal\",\"truncated\":true}");
}

TEST(test_metrics_are_cut_as_by_snprintf)
{
    static struct cluster c;
    char small[7];
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    assert_in_range(rguard_replica_metrics(c.nodes[0].rep, NULL, 0), 1000, PAGE_BYTES);
    assert_in_range(rguard_replica_metrics(c.nodes[0].rep, small, sizeof small), 1000, PAGE_BYTES);
    assert_string_equal(small, "# HELP");
    assert_int_equal(rguard_replica_metrics(c.nodes[0].rep, NULL, 1), -EINVAL);
    cluster_destroy(&c);
}

/* Takes the page of a sole leader, and adds what the largest cluster and numbers would add. */
TEST(test_metrics_of_the_largest_cluster_fit)
{
    enum { DIGITS = 21, HEAP_AND_CERTIFICATES = 2048 };
    static const char of_members[] = "# TYPE raftguard_member_";
    static struct cluster c;
    static char page[PAGE_BYTES];
    size_t families = 0;
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    AWAIT(&c, cluster_has_leader(&c));
    size_t most = (size_t)rguard_replica_metrics(c.nodes[0].rep, page, sizeof page);
    for (char *line = strtok(page, "\n"); line != NULL; line = strtok(NULL, "\n")) {
        if (strncmp(line, of_members, strlen(of_members)) == 0) {
            families++;
            most += RGUARD_MAX_MEMBERS * (strlen(line) + 2 * DIGITS);
        } else if (line[0] != '#') {
            most += DIGITS;
        }
    }
    assert_true(families > 0);
    assert_in_range(most + HEAP_AND_CERTIFICATES, 1000, PAGE_BYTES - 1);
    cluster_destroy(&c);
}

/* The log has had so many lines of the engine, and this count of further ones. */
static struct
{
    pthread_t loop;
    unsigned lines, left_out;
} logged;

static void count_line(void *user, int level, const char *line)
{
    (void)user;
    assert_true(pthread_equal(pthread_self(), logged.loop));
    logged.lines += level == RGUARD_LOG_WARN && strcmp(line, "of the engine") == 0;
    logged.left_out += strstr(line, "further lines") != NULL ? (unsigned)atoi(line) : 0;
}

static size_t engine_metrics(void *user, char *buf, size_t cap)
{
    (void)user;
    return (size_t)snprintf(buf, cap, "engine_tables 7");
}

static void speak_up(struct test_node *node, struct rguard_replica_options *o)
{
    node->engine.engine.metrics = engine_metrics;
    o->log = count_line;
}

static void *log_forty(void *user)
{
    for (int i = 0; i < 40; i++) {
        rguard_engine_log(user, RGUARD_LOG_WARN, "of the engine");
    }
    return NULL;
}

static bool has_logged(struct cluster *c)
{
    (void)c;
    return logged.lines > 0;
}

TEST(test_lines_of_the_engines_threads_are_logged_on_the_loop_or_counted)
{
    static struct cluster c;
    pthread_t thread;
    logged.loop = pthread_self();
    cluster_init(&c, 1);
    c.prepare = speak_up;
    cluster_up(&c, 0);
    void *user = c.nodes[0].engine.engine.user;
    assert_int_equal(pthread_create(&thread, NULL, log_forty, user), 0);
    pthread_join(thread, NULL);
    AWAIT(&c, has_logged(&c));
    assert_int_equal(logged.lines, 32);
    assert_int_equal(logged.left_out, 8);
    rguard_engine_log(&c, RGUARD_LOG_WARN, "of the engine"); /* No replica has this engine. */
    rguard_engine_log(user, RGUARD_LOG_WARN, "of the engine");
    cluster_destroy(&c);
    assert_int_equal(logged.lines, 33);
}

TEST(test_the_engines_metrics_follow_if_they_fit)
{
    static struct cluster c;
    static char page[PAGE_BYTES];
    logged.loop = pthread_self();
    cluster_init(&c, 1);
    c.prepare = speak_up;
    cluster_up(&c, 0);
    cluster_commit(&c, 1, 1);
    const size_t len = (size_t)rguard_replica_metrics(c.nodes[0].rep, page, sizeof page);
    assert_string_equal(page + len - strlen("\nengine_tables 7\n"), "\nengine_tables 7\n");
    /* The library's own part may be a few digits longer or shorter each time. */
    for (size_t cap = len - 40; cap < len + 40; cap++) {
        const size_t needed = (size_t)rguard_replica_metrics(c.nodes[0].rep, page, cap);
        const char *engines = strstr(page, "\nengine_");
        assert_true(needed >= cap || strlen(page) == needed);
        assert_true(engines == NULL || strcmp(engines, "\nengine_tables 7\n") == 0);
    }
    cluster_destroy(&c);
}

TEST(test_the_probe_is_in_the_program)
{
#if __has_include(<sys/sdt.h>)
    sh_exited(sh_run("readelf -n %s/rguard-kv", sh_testing_bin()), 0);
    sh_printed("Name: ladder");
#else
    skip();
#endif
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
