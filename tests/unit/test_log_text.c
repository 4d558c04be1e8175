/* SPDX-License-Identifier: Apache-2.0 */
/* Text from outside stays text: on each way to the log, one call gives one line. */
#include "test_guard_util.h"

#include "guard/support/escape.h"
#include "guard/support/output.h"
#include "guard/violation/report.h"
#include "guard/violation/violation.h"
#include "raftlog/net/status.h"
#include "raftlog/node/node.h"
#include "unit.h"

#include <sys/mman.h>

#define FORGED  "a\nb\r\x1b[2J"
#define ESCAPED "a\\x0ab\\x0d\\x1b[2J"

static char heard[4 * RGUARD__LINE_BYTES];
static int real_stderr;

static void listen_to_stderr(void)
{
    const int file = memfd_create("stderr", 0);
    real_stderr = dup(STDERR_FILENO);
    assert_int_equal(dup2(file, STDERR_FILENO), STDERR_FILENO);
    close(file);
}

/* Returns what has been written since listen_to_stderr(). */
static const char *written(void)
{
    const ssize_t len = pread(STDERR_FILENO, heard, sizeof heard - 1, 0);
    dup2(real_stderr, STDERR_FILENO);
    close(real_stderr);
    assert_true(len >= 0);
    heard[len] = '\0';
    return heard;
}

static void hear(void *user, int level, const char *line)
{
    assert_ptr_equal(user, heard);
    assert_int_equal(level, RGUARD_LOG_WARN);
    snprintf(heard, sizeof heard, "%s", line);
}

static void see(void *user, const char *code, const char *text)
{
    (void)code;
    hear(user, RGUARD_LOG_WARN, text);
}

TEST(only_what_could_forge_a_line_is_escaped)
{
    static const char *const cases[][2] = {
        {"", ""},
        {"Müller € 😀 \\x0a ~\xc2\xa0", "Müller € 😀 \\x0a ~\xc2\xa0"},
        {"\x01\t\x1f\x7f", "\\x01\\x09\\x1f\\x7f"},
        {"\xc2\x85\xc2\x9b", "\\xc2\\x85\\xc2\\x9b"},
        {"\xe2\x80\xa8\xe2\x80\xa9", "\\xe2\\x80\\xa8\\xe2\\x80\\xa9"},
        {"\x9b \xc0\x8a \xe2\n", "\\x9b \\xc0\\x8a \\xe2\\x0a"},
        {"\xf0\x9f", "\\xf0\\x9f"}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_int_equal(rguard__escape(heard, sizeof heard, cases[i][0]), strlen(cases[i][1]));
        assert_string_equal(heard, cases[i][1]);
        assert_int_equal(rguard__is_printable(cases[i][0]), strcmp(cases[i][0], cases[i][1]) == 0);
        assert_true(rguard__is_printable(heard));
    }
}

TEST(a_text_is_cut_between_characters)
{
    static const size_t lengths[] = {0, 0, 0, 3, 3, 3, 3, 7, 8, 8};
    for (size_t cap = 1; cap <= sizeof lengths / sizeof *lengths; cap++) {
        assert_int_equal(rguard__escape(heard, cap, "€\n."), lengths[cap - 1]);
        assert_int_equal(strlen(heard), lengths[cap - 1]);
    }
}

TEST(standard_error_gets_one_line)
{
    listen_to_stderr();
    rguard_log_stderr(NULL, RGUARD_LOG_WARN, FORGED);
    rguard_log_to(NULL, NULL, RGUARD_LOG_WARN, FORGED);
    rguard_log_to(NULL, NULL, RGUARD_LOG_WARN, NULL);
    rguard__say_on_stderr((const char *[]){"thrown: ", FORGED}, 2);
    assert_string_equal(written(), ESCAPED "\n" ESCAPED "\n\nraftguard: thrown: " ESCAPED "\n");
}

TEST(a_long_line_is_cut_only_if_it_has_an_escape)
{
    char text[2 * RGUARD__LINE_BYTES] = "";
    memset(text, 'x', sizeof text - 1);
    listen_to_stderr();
    rguard_log_stderr(NULL, RGUARD_LOG_WARN, text);
    assert_int_equal(strlen(written()), sizeof text);
    text[sizeof text - 5] = '\n';
    listen_to_stderr();
    rguard_log_stderr(NULL, RGUARD_LOG_WARN, text);
    assert_int_equal(strcspn(written(), "\n"), RGUARD__LINE_BYTES - 1);
    assert_int_equal(strlen(heard), RGUARD__LINE_BYTES);
}

TEST(a_callback_gets_one_line)
{
    static struct rguard_node node = {.opt = {.log = hear, .log_user = heard}};
    rguard_log_to(hear, heard, RGUARD_LOG_WARN, FORGED);
    assert_string_equal(heard, ESCAPED);
    rguard__say(&node, RGUARD_LOG_WARN, "it says %s", FORGED);
    assert_string_equal(heard, "it says " ESCAPED);
}

TEST(the_history_gets_one_line_of_a_trouble)
{
    struct rguard_status_reply reply = {.see = see, .user = heard};
    rguard__status_trouble(&reply, "disk_full", "%s", FORGED);
    assert_string_equal(heard, ESCAPED);
}

TEST(a_report_keeps_its_own_lines_and_gets_no_others)
{
    const struct rguard_violation v = {.kind = RGUARD_V_MAGIC, .arena_id = 1, .arena = "a\nb"};
    listen_to_stderr();
    rguard__print_report(&v, true);
    assert_non_null(strstr(written(), "\n  arena a\\x0ab, thread 0\n  "));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
