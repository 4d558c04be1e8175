/* SPDX-License-Identifier: Apache-2.0 */
/* The grammar: what good specs mean, and where exactly bad ones are wrong. */
#include "failpoints/language/language.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "unit.h"

/* Each term as "chance count" in billionths of a percent, and each step as "action value len text". */
static void render(const char *text, const struct fp_spec *spec, char *out, size_t cap)
{
    size_t n = 0;
    for (uint32_t i = 0; i < spec->nterms; i++) {
        const struct fp_term *t = &spec->terms[i];
        n += (size_t)snprintf(out + n, cap - n, "%s%llu %llu", i > 0 ? " | " : "",
                              (unsigned long long)t->pct, (unsigned long long)t->count);
        for (uint32_t k = 0; k < t->n_steps; k++) {
            const struct fp_step *step = &spec->steps[t->first_step + k];
            n += (size_t)snprintf(out + n, cap - n, "%s %s %lld %d", k > 0 ? " +" : "",
                                  rguard__fp_actions[step->action].name, (long long)step->value,
                                  (int)step->len);
            if (step->action == RGUARD_FP_PRINT || step->action == RGUARD_FP_PANIC ||
                (step->action == RGUARD_FP_RETURN && !step->integer)) {
                n += (size_t)snprintf(out + n, cap - n, " [%.*s]", (int)step->text_len,
                                      text + step->text);
            }
        }
    }
}

#define ALWAYS "100000000000"

static const struct good
{
    const char *spec;
    const char *means;
} goods[] = {
    {"off", ALWAYS " 0 off 0 0"},
    {"return", ALWAYS " 0 return 1 0"},
    {"return(0)", ALWAYS " 0 return 0 0"},
    {"return(5)", ALWAYS " 0 return 5 0"},
    {"return(-5)", ALWAYS " 0 return -5 0"},
    {"return(+5)", ALWAYS " 0 return 5 0"},
    {"return(0x1f)", ALWAYS " 0 return 31 0"},
    {"return(-0x8000000000000000)", ALWAYS " 0 return -9223372036854775808 0"},
    {"return(9223372036854775807)", ALWAYS " 0 return 9223372036854775807 0"},
    {"return(-9223372036854775808)", ALWAYS " 0 return -9223372036854775808 0"},
    {"errno(EIO)", ALWAYS " 0 errno 5 0"},
    {"errno(28)", ALWAYS " 0 errno 28 0"},
    {"errno(EWOULDBLOCK)", ALWAYS " 0 errno 11 0"},
    {"errno(ENOTSUP)", ALWAYS " 0 errno 95 0"},
    {"sleep(10)", ALWAYS " 0 sleep 10000000 0"},
    {"sleep(10us)", ALWAYS " 0 sleep 10000 0"},
    {"sleep(10ms)", ALWAYS " 0 sleep 10000000 0"},
    {"sleep(1s)", ALWAYS " 0 sleep 1000000000 0"},
    {"sleep(0)", ALWAYS " 0 sleep 0 0"},
    {"panic", ALWAYS " 0 panic 0 0 []"},
    {"panic(disk on fire)", ALWAYS " 0 panic 0 0 [disk on fire]"},
    {"abort", ALWAYS " 0 abort 0 0"},
    {"kill", ALWAYS " 0 kill 0 0"},
    {"print", ALWAYS " 0 print 0 0 []"},
    {"print( a b )", ALWAYS " 0 print 0 0 [a b]"},
    {"print(a->b;c=d)", ALWAYS " 0 print 0 0 [a->b;c=d]"},
    {"print(\"a) b\")", ALWAYS " 0 print 0 0 [a) b]"},
    {"bitflip", ALWAYS " 0 bitflip 0 1"},
    {"bitflip(3)", ALWAYS " 0 bitflip 0 3"},
    {"overrun", ALWAYS " 0 overrun 0 1"},
    {"overrun(16)", ALWAYS " 0 overrun 0 16"},
    {"double_free", ALWAYS " 0 double_free 0 0"},
    {"1*double_free", ALWAYS " 1 double_free 0 0"},
    {"5*return", ALWAYS " 5 return 1 0"},
    {"18446744073709551615*off", ALWAYS " 18446744073709551615 off 0 0"},
    {"20%return", "20000000000 0 return 1 0"},
    {"100%return", ALWAYS " 0 return 1 0"},
    {"100.0%return", ALWAYS " 0 return 1 0"},
    {"0%return", "0 0 return 1 0"},
    {"0.5%return", "500000000 0 return 1 0"},
    {"0.000000001%return", "1 0 return 1 0"},
    {"20%3*return(9)->sleep(100)", "20000000000 3 return 9 0 | " ALWAYS " 0 sleep 100000000 0"},
    {"2*return(1)->return(2)", ALWAYS " 2 return 1 0 | " ALWAYS " 0 return 2 0"},
    {"3*20%return(9)", "20000000000 3 return 9 0"},
    {".5%return", "500000000 0 return 1 0"},
    {"250ppm return", "25000000 0 return 1 0"},
    {"1000000ppm3*return", ALWAYS " 3 return 1 0"},
    {"@once return", ALWAYS " 1 return 1 0"},
    {"return()", ALWAYS " 0 return 1 0"},
    {"return(true)", ALWAYS " 0 return 1 0"},
    {"return(false)", ALWAYS " 0 return 0 0"},
    {"return(EIO)", ALWAYS " 0 return 5 0"},
    {"return(0012)", ALWAYS " 0 return 12 0"},
    {"return(text)", ALWAYS " 0 return 0 0 [text]"},
    {"return(\"\")", ALWAYS " 0 return 0 0 []"},
    {"return(\"5\")", ALWAYS " 0 return 0 0 [5]"},
    {"return(2%5)", ALWAYS " 0 return 0 0 [2%5]"},
    {"return(127.0.0.1:9001)", ALWAYS " 0 return 0 0 [127.0.0.1:9001]"},
    {"delay(10us)", ALWAYS " 0 delay 10000 0"},
    {"yield", ALWAYS " 0 yield 0 0"},
    {"pause", ALWAYS " 0 pause 60000000000 0"},
    {"pause(5s)", ALWAYS " 0 pause 5000000000 0"},
    {"hang(2m)", ALWAYS " 0 hang 120000000000 0"},
    {"count", ALWAYS " 0 count 0 0"},
    {"exit", ALWAYS " 0 exit 1 0"},
    {"exit(0)", ALWAYS " 0 exit 0 0"},
    {"break", ALWAYS " 0 break 0 0"},
    {"callback", ALWAYS " 0 callback 0 0"},
    {"torn", ALWAYS " 0 torn 0 -1"},
    {"torn(512)", ALWAYS " 0 torn 0 512"},
    {"truncate(0)", ALWAYS " 0 truncate 0 0"},
    {"zero(16)", ALWAYS " 0 zero 0 16"},
    {"garbage", ALWAYS " 0 garbage 0 -1"},
    {"short(4096)", ALWAYS " 0 short 0 4096"},
    {"lost", ALWAYS " 0 lost 0 0"},
    {"misdirect(-4096)", ALWAYS " 0 misdirect -4096 0"},
    {"sleep(50)+return(EIO)", ALWAYS " 0 sleep 50000000 0 + return 5 0"},
    {"2*print(a)+pause+errno(5)->kill",
     ALWAYS " 2 print 0 0 [a] + pause 60000000000 0 + errno 5 0 | " ALWAYS " 0 kill 0 0"},
    {"@after(1000)@every(7)5*errno(EIO)[role=leader]", ALWAYS " 5 errno 5 0"},
    {" \t\n 20 % 3 * return ( 9 ) -> sleep ( 100 ms ) \r\n",
     "20000000000 3 return 9 0 | " ALWAYS " 0 sleep 100000000 0"},
};

TEST(good_specs_mean_what_they_say)
{
    for (size_t i = 0; i < sizeof goods / sizeof *goods; i++) {
        static struct fp_spec spec;
        size_t off;
        size_t len;
        struct rguard_fp_error err = {0, 0, ""};
        char means[512] = "";
        int rv = rguard__fp_parse_program(goods[i].spec, &spec, &off, &len, &err);
        if (rv == 0) {
            render(goods[i].spec + off, &spec, means, sizeof means);
        }
        if (rv != 0 || strcmp(means, goods[i].means) != 0) {
            fail_msg("%s: %d %s: means %s", goods[i].spec, rv, err.message, means);
        }
        assert_int_equal(rguard_fp_check(goods[i].spec, NULL), 0);
    }
}

static const struct bad
{
    const char *spec;
    size_t offset;
    size_t length;
    const char *says; /* a part of the message */
} bads[] = {
    {"", 0, 0, "expected a probability, a count or an action, found the end"},
    {"   ", 3, 0, "found the end"},
    {"retrun(5)", 0, 6, "did you mean \"return\""},
    {"  RETURN", 2, 6, "did you mean \"return\""},
    {"slep(1)", 0, 4, "did you mean \"sleep\""},
    {"double-free", 0, 6, "unknown action \"double\""},
    {"frobnicate", 0, 10, "expected off, return"},
    {"3*", 2, 0, "expected an action or a probability, found the end"},
    {"20%", 3, 0, "expected a count or an action, found the end"},
    {"20.0%", 5, 0, "found the end"},
    {"5return", 1, 6, "expected \"%\" or \"*\""},
    {"5 return", 2, 6, "expected \"%\" or \"*\""},
    {"0*return", 0, 1, "count of 0"},
    {"00*return", 0, 2, "count of 0"},
    {"-1*return", 0, 1, "found \"-\""},
    {"-5%return", 0, 1, "found \"-\""},
    {"+5%return", 0, 1, "found \"+\""},
    {"5.%return", 2, 1, "a digit after"},
    {"1.0000000001%return", 11, 1, "more than 9 digits"},
    {"NaN%return", 0, 3, "not a probability"},
    {"inf%return", 0, 3, "not a probability"},
    {"1e3%return", 1, 2, "expected \"%\" or \"*\""},
    {"101%return", 0, 3, "above 100%"},
    {"100.000000001%return", 0, 13, "above 100%"},
    {"99999999999999999999999%return", 0, 23, "above 100%"},
    {"99999999999999999999999*return", 0, 23, "too large"},
    {"1.5*return", 0, 3, "whole number"},
    {"2*3*return", 2, 1, "second count"},
    {"2%3%return", 2, 1, "second probability"},
    {"3*20%2*return", 5, 1, "second count"},
    {"3*20%30%return", 5, 2, "second probability"},
    {".%return", 0, 1, "found \".\""},
    {"->return", 0, 2, "found \"->\""},
    {"return->", 8, 0, "found the end"},
    {"return(5)-> ", 12, 0, "found the end"},
    {"return->->off", 8, 2, "found \"->\""},
    {"return-off", 6, 1, "expected \"->\" or the end"},
    {"return off", 7, 3, "expected \"->\" or the end"},
    {"return;", 6, 1, "expected \"->\" or the end"},
    {"return(5))", 9, 1, "found \")\""},
    {"return(", 7, 0, "found nothing"},
    {"return(\"x\\q\")", 9, 1, "after a backslash"},
    {"return(x\"y\")", 8, 1, "expected \")\""},
    {"return(5x)", 8, 1, "expected \")\""},
    {"return(5", 8, 0, "expected \")\""},
    {"return(5 6)", 9, 1, "expected \")\""},
    {"return(0x)", 8, 1, "expected \")\""},
    {"return(- 5)", 8, 1, "expected an integer"},
    {"return(9223372036854775808)", 7, 19, "64 bits"},
    {"return(0x10000000000000000)", 7, 19, "64 bits"},
    {"errno", 0, 5, "needs an error name"},
    {"errno()", 6, 1, "expected an error name"},
    {"errno(EI0)", 6, 3, "did you mean \"EIO\""},
    {"errno(WHATEVER)", 6, 8, "unknown error"},
    {"errno(0)", 6, 1, "from 1 to 4095"},
    {"errno(4096)", 6, 4, "from 1 to 4095"},
    {"errno(-5)", 6, 1, "found \"-\""},
    {"sleep", 0, 5, "needs a duration"},
    {"sleep(bogus)", 6, 5, "expected a duration"},
    {"sleep(10min)", 8, 3, "expected a unit"},
    {"sleep(\"10s)", 10, 1, "closing quote"},
    {"sleep(-1)", 6, 1, "found \"-\""},
    {"sleep(86401s)", 6, 5, "longer than a day"},
    {"sleep(99999999999999999999s)", 6, 20, "longer than a day"},
    {"off(1)", 3, 1, "takes no argument"},
    {"kill()", 4, 1, "takes no argument"},
    {"double_free(2)", 11, 1, "takes no argument"},
    {"bitflip(0)", 8, 1, "from 1 to 1048576"},
    {"overrun(1048577)", 8, 7, "from 1 to 1048576"},
    {"overrun(x)", 8, 1, "whole number"},
    {"print()", 6, 0, "found nothing"},
    {"print(\"\")", 7, 0, "found nothing"},
    {"print(\"abc)", 11, 0, "closing quote"},
    {"print(a\tb)", 7, 1, "byte 0x09"},
    {"print(\xc3\xa4)", 6, 1, "byte 0xc3"},
    {"\x01return", 0, 1, "found \"?\""},
    /* windows, keys, filters, steps */
    {"@", 1, 0, "expected after, every"},
    {"@return", 1, 6, "unknown word"},
    {"@aftr(5)return", 1, 4, "did you mean \"after\""},
    {"@after return", 7, 6, "expected \"(\""},
    {"@after()return", 7, 1, "whole number"},
    {"@after(x)return", 7, 1, "whole number"},
    {"@after(-1)return", 7, 1, "whole number"},
    {"@after(1", 8, 0, "expected \")\""},
    {"@after(1)@after(2)return", 10, 5, "second \"after\""},
    {"@every(0)return", 7, 1, "counted from 1"},
    {"@between(5)return", 10, 1, "expected \",\""},
    {"@between(5,4)return", 11, 1, "ends before it begins"},
    {"@between(0,4)return", 9, 1, "counted from 1"},
    {"@at()return", 4, 1, "whole number"},
    {"@at(1,)return", 6, 1, "whole number"},
    {"@at(1,0)return", 6, 1, "counted from 1"},
    {"@at(99999999999999999999)return", 4, 20, "too large"},
    {"@once@once return", 6, 4, "second count"},
    {"3*@once return", 3, 4, "second count"},
    {"@per(turm)return", 5, 4, "did you mean \"term\""},
    {"@per(pid)return", 5, 3, "unknown key"},
    {"@ttl(0)pause", 5, 1, "no time"},
    {"@ttl(1h)pause", 6, 1, "expected a unit"},
    {"@seed(-1)return", 6, 1, "expected an integer"},
    {"@after(1)", 9, 0, "another modifier or an action"},
    {"1000001ppm return", 0, 7, "above 100%"},
    {"1.5ppm return", 0, 3, "whole number"},
    {"return+", 7, 0, "expected an action"},
    {"sleep(1)+", 9, 0, "expected an action"},
    {"return+errno(EIO)", 7, 5, "one thing to do"},
    {"bitflip+torn", 8, 4, "one thing to do"},
    {"off+sleep(1)", 4, 5, "with or without"},
    {"sleep(1)+off", 9, 3, "with or without"},
    {"return[", 7, 0, "expected pid"},
    {"return[]", 7, 1, "expected pid"},
    {"return[role]", 11, 1, "expected =, !="},
    {"return[rol=leader]", 7, 3, "did you mean \"role\""},
    {"return[role=laeder]", 12, 6, "did you mean \"leader\""},
    {"return[role<leader]", 11, 1, "= or != only"},
    {"return[term=x]", 12, 1, "whole number"},
    {"return[term=5", 13, 0, "expected \",\" or \"]\""},
    {"return[term=5,]", 14, 1, "expected pid"},
    {"return[thread=]", 14, 1, "expected a name"},
    {"return[pid]", 10, 1, "expected =, !="},
    {"[term=5]return", 0, 1, "found \"[\""},
    {"exit(256)", 5, 3, "from 0 to 255"},
    {"misdirect(0)", 10, 1, "and not 0"},
    {"zero(0)", 5, 1, "from 1 to"},
    {"torn(-1)", 5, 1, "whole number"},
    {"pause(x)", 6, 1, "expected a duration"},
    {"hang()", 5, 1, "expected a duration"},
    {"callback(f)", 8, 1, "takes no argument"},
    {"lost(1)", 4, 1, "takes no argument"},
    /* configs */
    {"?a*=off", 2, 1, "whole name"},
    {"a@=off", 2, 1, "expected a file name"},
    {"a@f.c:0=off", 6, 1, "from 1 on"},
    {"a@f.c:x=off", 6, 1, "expected a line number"},
    {"order a b", 8, 1, "expected \"<\""},
    {"order a < ", 10, 0, "the name of a site"},
    {"order a < b timeout", 19, 0, "expected a duration"},
    {"order a < b timeout 5h", 21, 1, "expected a unit"},
    {"order a < b c", 12, 1, "expected \"->\", \";\" or the end"},
    {"a=off\nb", 7, 0, "expected \"=\" after the name"},
    {"a=", 2, 0, "found the end"},
    {"a=off;;", 6, 1, "expected the name of a site"},
    {"a=off;b", 7, 0, "expected \"=\" after the name"},
    {"a=off;=off", 6, 1, "expected the name of a site"},
    {"a=off;b=retrun", 8, 6, "did you mean \"return\""},
    {"a=off;b=return->;c=off", 16, 1, "found \";\""},
    {"a=off;b=off;a=off", 12, 1, "already given"},
    {"a=off b=off", 6, 1, "expected \"->\", \";\" or the end"},
    {"a b=off", 0, 1, "unknown action \"a\""}, /* no name stands before "=": read as a program */
    {"a=off;b c=off", 8, 1, "expected \"=\" after the name"},
    {"a==off", 2, 1, "found \"=\""},
};

TEST(bad_specs_are_wrong_at_one_place)
{
    for (size_t i = 0; i < sizeof bads / sizeof *bads; i++) {
        struct rguard_fp_error err = {99, 99, ""};
        int rv = rguard_fp_check(bads[i].spec, &err);
        if (rv != RGUARD_ESPEC || err.offset != bads[i].offset || err.length != bads[i].length ||
            strstr(err.message, bads[i].says) == NULL) {
            fail_msg("%s: %d at %zu+%zu, expected %zu+%zu: %s", bads[i].spec, rv, err.offset,
                     err.length, bads[i].offset, bads[i].length, err.message);
        }
        assert_int_equal(rguard_fp_check(bads[i].spec, NULL), RGUARD_ESPEC);
    }
}

/* Every bad program and config, given to a process that has the site, arms nothing at all. */
TEST(bad_specs_arm_nothing)
{
    for (size_t i = 0; i < sizeof bads / sizeof *bads; i++) {
        struct rguard_fp_error err;
        assert_int_not_equal(rguard_fp_set("parse/site", bads[i].spec, &err), 0);
        char config[256];
        snprintf(config, sizeof config, "parse/site=return;parse/other=%s", bads[i].spec);
        bool program =
            strpbrk(bads[i].spec, "=;\n#") == NULL && strncmp(bads[i].spec, "order", 5) != 0;
        if (program) {
            size_t start = strlen("parse/site=return;parse/other=");
            int rv = rguard_fp_configure(config, &err);
            if (rv != RGUARD_ESPEC || err.offset != start + bads[i].offset) {
                fail_msg("%s: %d at %zu: %s", bads[i].spec, rv, err.offset - start, err.message);
            }
        }
        assert_false(RGUARD_FP_IF("parse/site", "never armed here"));
        assert_false(RGUARD_FP_IF("parse/other", "never armed here either"));
    }
    struct rguard_fp_stat stat = {.size = sizeof stat};
    assert_int_equal(rguard_fp_stat("parse/site", &stat), 0);
    assert_int_equal(stat.hits, 0);
}

TEST(configs_bind_names)
{
    static const char text[] = " wal/append = 5*return(1) -> off ;\n kv/apply=1*overrun(16); ";
    struct fp_config config;
    assert_int_equal(rguard__fp_parse_config(text, &config, NULL), 0);
    assert_int_equal(config.n, 2);
    const struct fp_binding *b = config.bindings;
    assert_int_equal(b[0].name_len, strlen("wal/append"));
    assert_memory_equal(text + b[0].name, "wal/append", b[0].name_len);
    assert_int_equal(b[0].text_len, strlen("5*return(1) -> off"));
    assert_memory_equal(text + b[0].text, "5*return(1) -> off", b[0].text_len);
    rguard__fp_config_free(&config);
}

/* Files: a line each, comments, a program that goes on in the next line, places and order lines. */
TEST(configs_have_lines)
{
    static const char text[] =
        "# a comment; not a line\n"
        "\n"
        "wal/*@append.c:12 = 5*return(1)   # the first five\n"
        "    -> off\n"
        "?plug/in = sleep(1)\n"
        "  + print(x);order a/b < c/d timeout 5s\n"
        "order c/d < e\n";
    struct fp_config config;
    struct rguard_fp_error err = {0, 0, ""};
    if (rguard__fp_parse_config(text, &config, &err) != 0) {
        fail_msg("%zu: %s", err.offset, err.message);
    }
    assert_int_equal(config.n, 2);
    const struct fp_binding *b = config.bindings;
    assert_int_equal(b[0].name_len, 4);
    assert_true(b[0].prefix);
    assert_memory_equal(text + b[0].file, "append.c", b[0].file_len);
    assert_int_equal(b[0].line, 12);
    assert_true(b[1].may_be_absent);
    assert_int_equal(config.n_orders, 2);
    assert_memory_equal(text + config.orders[0].after, "c/d", config.orders[0].after_len);
    assert_int_equal(config.orders[0].timeout_ns, 5000000000);
    assert_int_equal(config.orders[1].timeout_ns, FP_PAUSE_NS);
    for (size_t i = 0; i < config.n; i++) {
        static struct fp_spec spec;
        char *copy = strndup(text + b[i].text, b[i].text_len);
        assert_int_equal(rguard__fp_parse_slice(copy, &spec, &err), 0);
        struct fp_buf out = {0};
        rguard__fp_print(&out, copy, &spec);
        assert_string_equal(out.data, i == 0 ? "5*return(1)->off" : "sleep(1ms)+print(x)");
        free(out.data);
        free(copy);
    }
    rguard__fp_config_free(&config);
}

/* What was printed says the same, and printing that says it in the same bytes. */
TEST(printing_and_parsing_are_inverse)
{
    static const struct
    {
        const char *spec;
        const char *canonical;
    } more[] = {
        {" 3 * 20 % return ( 9 ) -> sleep ( 100 )", "20%3*return(9)->sleep(100ms)"},
        {"250ppm kill", "0.025%kill"},
        {"@at(9, 3)@seed(0x10)@ttl(1500ms) .125% errno(5)",
         "@at(9,3)@seed(16)@ttl(1500ms)0.125%errno(EIO)"},
        {"@per(term)@once pause[node=2]", "@per(term)@once pause[node=2]"},
        {"@between(10,20)bitflip(1)", "@between(10,20)bitflip(1)"},
        {"return(\"a\\\"b->c;)\")[pid 7,thread rguard*,term >= 5]",
         "return(\"a\\\"b->c;)\")[pid=7,thread=rguard*,term>=5]"},
        {"return( 0x1f )", "return(0x1f)"},
        {"sleep(120000)", "sleep(2m)"},
        {"sleep(0)", "sleep(0ms)"},
        {"errno(4000)", "errno(4000)"},
        {"@after(0)return()", "return"},
    };
    for (size_t i = 0; i < sizeof goods / sizeof *goods + sizeof more / sizeof *more; i++) {
        size_t k = i - sizeof goods / sizeof *goods;
        const char *text = i < sizeof goods / sizeof *goods ? goods[i].spec : more[k].spec;
        struct fp_spec *spec = malloc(sizeof *spec);
        struct fp_buf once = {0};
        struct fp_buf twice = {0};
        char means[2][512];
        size_t off;
        size_t len;
        struct rguard_fp_error err = {0, 0, ""};
        if (rguard__fp_parse_program(text, spec, &off, &len, &err) != 0) {
            fail_msg("%s: %zu: %s", text, err.offset, err.message);
        }
        rguard__fp_print(&once, text + off, spec);
        render(text + off, spec, means[0], sizeof means[0]);
        assert_int_equal(rguard__fp_parse_program(once.data, spec, &off, &len, NULL), 0);
        rguard__fp_print(&twice, once.data + off, spec);
        render(once.data + off, spec, means[1], sizeof means[1]);
        assert_string_equal(once.data, twice.data);
        assert_string_equal(means[0], means[1]);
        if (i >= sizeof goods / sizeof *goods) {
            assert_string_equal(once.data, more[k].canonical);
        }
        free(once.data);
        free(twice.data);
        free(spec);
    }
}

TEST(caps_hold)
{
    struct rguard_fp_error err;
    char terms[FP_MAX_TERMS * 5 + 32] = "off";
    for (unsigned i = 1; i < FP_MAX_TERMS; i++) {
        strcat(terms, "->off");
    }
    assert_int_equal(rguard_fp_check(terms, &err), 0);
    size_t len = strlen(terms);
    strcat(terms, "->off");
    assert_int_equal(rguard_fp_check(terms, &err), RGUARD_ESPEC);
    assert_int_equal(err.offset, len + 2);

    char *text = malloc(FP_MAX_TEXT + 2);
    memset(text, ' ', FP_MAX_TEXT + 1);
    memcpy(text, "off", 3);
    text[FP_MAX_TEXT] = '\0';
    assert_int_equal(rguard_fp_check(text, &err), 0);
    text[FP_MAX_TEXT] = ' ';
    text[FP_MAX_TEXT + 1] = '\0';
    assert_int_equal(rguard_fp_check(text, &err), RGUARD_ESPEC);
    assert_int_equal(err.offset, FP_MAX_TEXT);
    free(text);

    char name[FP_MAX_NAME + 8];
    memset(name, 'n', FP_MAX_NAME);
    strcpy(name + FP_MAX_NAME, "=off");
    assert_int_equal(rguard_fp_check(name, &err), 0);
    strcpy(name + FP_MAX_NAME, "n=off");
    assert_int_equal(rguard_fp_check(name, &err), RGUARD_ESPEC);
    assert_int_equal(err.offset, 0);

    struct fp_buf config = {0};
    for (unsigned i = 0; i < FP_MAX_BINDINGS; i++) {
        rguard__fp_put(&config, "s%u=off;", i);
    }
    assert_int_equal(rguard_fp_check(config.data, &err), 0);
    size_t end = config.len;
    rguard__fp_put(&config, "x=off");
    assert_int_equal(rguard_fp_check(config.data, &err), RGUARD_ESPEC);
    assert_int_equal(err.offset, end);
    free(config.data);
    assert_int_equal(rguard_fp_check(NULL, &err), RGUARD_ESPEC);
}

/* Any bytes at all: an answer, and an offset inside the text. */
TEST(random_text_is_parsed_or_refused)
{
    static const char *const pieces[] = {
        "@after(2)", "@at(1,2)", "[",     "]",    "+",   "role=leader", "term>=", "order a < b",
        "\n",        "#",        "@",     "ppm",  "off", "return",      "(",      ")",
        "->",        "5",        "%",     "*",    "0.5", " ",           "-",      ">",
        ";",         "=",        "a/b",   "\"",   "EIO", "errno",       "ms",     "x",
        ".",         "\xff",     "sleep", "print"};
    uint64_t x = 1;
    for (int i = 0; i < 200000; i++) {
        char text[256] = "";
        size_t len = 0;
        for (int k = (int)(x >> 60); k >= 0; k--) {
            x = x * 6364136223846793005u + 1442695040888963407u;
            const char *piece = pieces[(x >> 33) % (sizeof pieces / sizeof *pieces)];
            strcpy(text + len, piece);
            len += strlen(piece);
        }
        struct rguard_fp_error err = {0, 0, ""};
        int rv = rguard_fp_check(text, &err);
        if (rv != 0 && (rv != RGUARD_ESPEC || err.offset + err.length > len || !err.message[0])) {
            fail_msg("%s: %d at %zu+%zu: %s", text, rv, err.offset, err.length, err.message);
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
