/* SPDX-License-Identifier: Apache-2.0 */
/* The rule for JSON strings that all layers share. */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "guard/support/json.h"
#include "guard/tool/json.h"
#include "unit.h"

static char output[256];

static void append(void *user, const char *bytes, size_t len)
{
    (void)user;
    assert_true(strlen(output) + len < sizeof output);
    strncat(output, bytes, len);
}

static const char *quoted_up_to(const char *text, size_t max)
{
    output[0] = '\0';
    rguard__json_string(text, max, append, NULL);
    return output;
}

static const char *quoted(const char *text)
{
    return quoted_up_to(text, SIZE_MAX);
}

TEST(valid_utf8_passes_unchanged)
{
    assert_string_equal(quoted(""), "\"\"");
    assert_string_equal(quoted("Müller"), "\"Müller\"");
    assert_string_equal(quoted("€ 日本 😀"), "\"€ 日本 😀\"");
    /* These are U+0080, U+0800, U+D7FF, U+10000 and U+10FFFF, at the edges of what is valid. */
#define EDGES "\xc2\x80\xe0\xa0\x80\xed\x9f\xbf\xf0\x90\x80\x80\xf4\x8f\xbf\xbf"
    assert_string_equal(quoted(EDGES), "\"" EDGES "\"");
}

TEST(quotes_and_control_characters_are_escaped)
{
    assert_string_equal(quoted("a\"b\\c/"), "\"a\\\"b\\\\c/\"");
    assert_string_equal(quoted("\x01\n\x1f \x7f"), "\"\\u0001\\u000a\\u001f \\u007f\"");
}

TEST(invalid_bytes_are_escaped_one_by_one)
{
    static const char *const cases[][2] = {
        {"M\xfcller", "\"M\\u00fcller\""},                        /* Latin-1 */
        {"\x80ü", "\"\\u0080ü\""},                                /* a stray continuation */
        {"\xc3\"", "\"\\u00c3\\\"\""},                            /* a quote as second byte */
        {"\xc0\xaf", "\"\\u00c0\\u00af\""},                       /* overlong */
        {"\xe0\x9f\xbf", "\"\\u00e0\\u009f\\u00bf\""},            /* overlong */
        {"\xf0\x8f\xbf\xbf", "\"\\u00f0\\u008f\\u00bf\\u00bf\""}, /* overlong */
        {"\xed\xa0\x80", "\"\\u00ed\\u00a0\\u0080\""},            /* a surrogate */
        {"\xf4\x90\x80\x80", "\"\\u00f4\\u0090\\u0080\\u0080\""}, /* above U+10FFFF */
        {"\xf5\x80\x80\x80", "\"\\u00f5\\u0080\\u0080\\u0080\""},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_string_equal(quoted(cases[i][0]), cases[i][1]);
    }
}

TEST(a_truncated_character_is_escaped)
{
    assert_string_equal(quoted("M\xc3"), "\"M\\u00c3\"");
    assert_string_equal(quoted("\xf0\x9f\x98"), "\"\\u00f0\\u009f\\u0098\"");
    assert_string_equal(quoted_up_to("Müller", 0), "\"\"");
    assert_string_equal(quoted_up_to("Müller", 2), "\"M\\u00c3\"");
    assert_string_equal(quoted_up_to("Müller", 3), "\"Mü\"");
    const char unterminated[2] = {'\xe2', '\x82'};
    assert_string_equal(quoted_up_to(unterminated, 2), "\"\\u00e2\\u0082\"");
}

static json_object *even_numbers(const struct json_generator *g, size_t i)
{
    (void)g;
    return i % 2 == 0 ? JSON_OBJECT({"i", json_uint(i)}, {"none", json_array()}) : NULL;
}

TEST(the_tools_escape_alike_and_print_an_element_on_each_line)
{
    char *text;
    size_t len;
    FILE *to = open_memstream(&text, &len);
    const struct json_generator rows = {.n = 4, .make = even_numbers};
    json_print_rows(
        to, JSON_OBJECT({"name", json_text("Müller\xff\n")}, {"rows", json_generate(rows)}));
    fclose(to);
    assert_string_equal(text,
                        "{\"name\": \"Müller\\u00ff\\u000a\",\n \"rows\": [\n"
                        "  {\"i\": 0, \"none\": []},\n  {\"i\": 2, \"none\": []}\n ]}\n");
    free(text);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
