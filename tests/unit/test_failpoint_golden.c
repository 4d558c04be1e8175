/* SPDX-License-Identifier: Apache-2.0 */
/* Specs that the documentation and the grammar tests of the models show (fail-rs lib.rs, gofail
 * README.md, doc/design.md and terms_test.go, pingcap/failpoint README.md and terms_test.go, FreeBSD
 * fail(9)): each parses to what its model says it means, or is one of the declared differences. */
#include "failpoints/language/language.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "unit.h"

/* What is the same but for its spelling. */
static const struct same
{
    const char *from;
    const char *spec;
    const char *canonical;
} sames[] = {
    {"fail-rs", "panic", "panic"},
    {"fail-rs", "return", "return"},
    {"fail-rs", "sleep(100)", "sleep(100ms)"},
    {"fail-rs", "pause", "pause"},
    {"fail-rs", "yield", "yield"},
    {"fail-rs", "off", "off"},
    {"fail-rs", "delay(2)", "delay(2ms)"},
    {"fail-rs", "return(100)", "return(100)"},
    {"fail-rs", "20%3*print(still alive!)->panic", "20%3*print(still alive!)->panic"},
    {"fail-rs", "return(64)", "return(64)"},
    {"fail-rs", "5*return", "5*return"},
    {"fail-rs", "25%return", "25%return"},
    {"fail-rs", "return(2%5)", "return(2%5)"},
    {"fail-rs", "panic(msg)", "panic(msg)"},
    {"fail-rs", "print(msg)", "print(msg)"},
    {"gofail", "return(\"hello\")", "return(\"hello\")"},
    {"gofail", "sleep(10)", "sleep(10ms)"},
    {"gofail", "sleep(\"600s\")", "sleep(10m)"},
    {"gofail", "2*return(\"abc\")->1*return(\"def\")", "2*return(\"abc\")->1*return(\"def\")"},
    {"gofail", "return()", "return"},
    {"gofail", "40.0%return(true)", "40%return(true)"},
    {"gofail", "1.0%panic", "1%panic"},
    {"gofail", "sleep(10s)", "sleep(10s)"},
    {"gofail", "10*sleep(10)->1*return(\"abc\")", "10*sleep(10ms)->1*return(\"abc\")"},
    {"gofail", "1*return(\"abc\")->return(\"def\")", "1*return(\"abc\")->return(\"def\")"},
    {"gofail", "return(\"a\\\"b\")", "return(\"a\\\"b\")"},
    {"gofail", "return(\"tab\\there\")", "return(\"tab\\there\")"},
    {"gofail", "return(\"\")", "return(\"\")"},
    {"gofail", "return(0012)", "return(0012)"},
    {"gofail", "return(1)", "return(1)"},
    {"gofail", "break", "break"},
    {"gofail", "print", "print"},
    {"pingcap", "return(5)", "return(5)"},
    {"pingcap", "return(true)", "return(true)"},
    {"pingcap", "100%2*return(\"abc\")", "2*return(\"abc\")"},
    {"pingcap", "100.0%return(\"abc\")", "return(\"abc\")"},
    {"pingcap", "0%return(\"abc\")", "0%return(\"abc\")"},
    {"pingcap", "1*return(\"a$b\")", "1*return(\"a$b\")"},
    {"fail(9)", "2.1%return(5)", "2.1%return(5)"},
    {"fail(9)", "2%return(5)->5%return(22)", "2%return(5)->5%return(22)"},
    {"fail(9)", "5*return(5)->0.1%return(22)", "5*return(5)->0.1%return(22)"},
    {"fail(9)", "0.1%5*return(5)", "0.1%5*return(5)"},
    {"fail(9)", "1*return(5)[pid 1234]", "1*return(5)[pid=1234]"},
    {"fail(9)", ".5%sleep(50)", "0.5%sleep(50ms)"},
    {"fail(9)", "5*2%return", "2%5*return"}, /* probability before count in either spelling */
};

static const char config_of_readmes[] =
    "failpoint1=return(\"hello\");failpoint2=sleep(10);my/package/path/"
    "SomeFuncString=return(\"x\");"
    "read-dir=panic;main/testPanic=return(true);setup_and_teardown1=pause;";

TEST(models_examples_mean_the_same)
{
    struct fp_spec *spec = malloc(sizeof *spec);
    if (spec == NULL) {
        abort();
    }
    for (size_t i = 0; i < sizeof sames / sizeof *sames; i++) {
        struct fp_buf out = {0};
        struct rguard_fp_error err = {0, 0, ""};
        size_t off = 0;
        size_t len;
        int rv = rguard__fp_parse_program(sames[i].spec, spec, &off, &len, &err);
        if (rv == 0) {
            rguard__fp_print(&out, sames[i].spec + off, spec);
        }
        if (rv != 0 || strcmp(out.data, sames[i].canonical) != 0) {
            fail_msg("%s: %s: %zu: %s: %s", sames[i].from, sames[i].spec, err.offset, err.message,
                     rv == 0 ? out.data : "");
        }
        free(out.data);
    }
    free(spec);
    assert_int_equal(rguard_fp_check(config_of_readmes, NULL), 0);
}

/* Declared differences: what a model takes and we do not, each with its place. 
 * docs/testing/failpoints.md says why. */
static const struct difference
{
    const char *from;
    const char *spec;
    size_t offset;
} differences[] = {
    {"fail-rs takes it as always", "125%2*return", 0},
    {"fail-rs takes it as always", "NaN%return", 0},
    {"fail-rs takes it and panics when hit", "-5%return", 0},
    {"fail-rs takes an empty program of a name", "a=", 2},
    {"gofail takes it and crashes when hit", "3*", 2},
    {"gofail takes it", "20.0%", 5},
    {"gofail takes it", "return(5)->", 11},
    {"gofail takes it and does not sleep", "sleep(\"bogus\")", 7},
    {"gofail takes it and does not sleep", "sleep", 0},
    {"pingcap takes it as always", "150%return", 0},
    {"fail(9): the last of two wins", "1.2%2%return", 4},
    {"fail(9): the star is ignored", "1%*sleep(50)", 2},
};

TEST(differences_are_declared)
{
    for (size_t i = 0; i < sizeof differences / sizeof *differences; i++) {
        struct rguard_fp_error err = {99, 0, ""};
        int rv = rguard_fp_check(differences[i].spec, &err);
        if (rv != RGUARD_ESPEC || err.offset != differences[i].offset) {
            fail_msg("%s: %s: %d at %zu: %s", differences[i].from, differences[i].spec, rv,
                     err.offset, err.message);
        }
    }
}

static const char *site_text(void)
{
    return RGUARD_FP_TEXT("golden/text", "a typed return");
}

/* The tables of values of gofail's and pingcap's term tests; NULL: the site did not fire. */
TEST(texts_come_in_the_models_order)
{
    static const struct
    {
        const char *spec;
        const char *gives[4];
    } rows[] = {
        {"off", {NULL, NULL, NULL, NULL}},
        {"2*return(\"abc\")", {"abc", "abc", NULL, NULL}},
        {"0%return(\"abc\")", {NULL, NULL, NULL, NULL}},
        {"100%2*return(\"abc\")", {"abc", "abc", NULL, NULL}},
        {"2*return(\"abc\")->1*return(\"def\")", {"abc", "abc", "def", NULL}},
        {"1*return(\"abc\")->return(\"def\")", {"abc", "def", "def", "def"}},
        {"1*return(\"a\\\"b\")->return(\"a\\nb\")", {"a\"b", "a\nb", "a\nb", "a\nb"}},
        {"return(64)", {"64", "64", "64", "64"}},
        {"1*return()->return(2%5)", {"", "2%5", "2%5", "2%5"}},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        assert_int_equal(rguard_fp_set("golden/text", rows[i].spec, NULL), 0);
        for (size_t k = 0; k < 4; k++) {
            const char *got = site_text();
            const char *want = rows[i].gives[k];
            if ((got == NULL) != (want == NULL) || (got != NULL && strcmp(got, want) != 0)) {
                fail_msg("%s: hit %zu gives %s", rows[i].spec, k + 1,
                         got == NULL ? "nothing" : got);
            }
        }
    }
    const char *kept = site_text();
    assert_int_equal(rguard_fp_off("golden/text"), 0);
    assert_string_equal(kept, "2%5"); /* it stays valid */
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
