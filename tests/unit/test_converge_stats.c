/* SPDX-License-Identifier: Apache-2.0 */
/* Statistics, text and JSON of rguard-converge. */
#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "stats.h"
#include "text.h"
#include "unit.h"

TEST(quantiles_are_samples)
{
    struct cv_samples s = {0};
    for (int i = 20; i >= 1; i--) {
        cv_samples_add(&s, i);
    }
    struct cv_summary m = cv_summarise(&s);
    assert_true(m.n == 20 && m.min == 1 && m.max == 20);
    assert_true(m.p50 == 10);
    assert_true(m.p95 == 19); /* the worst but one */
    cv_samples_free(&s);
}

TEST(one_sample_is_every_quantile)
{
    struct cv_samples s = {0};
    cv_samples_add(&s, 7.5);
    struct cv_summary m = cv_summarise(&s);
    assert_true(m.min == 7.5 && m.p50 == 7.5 && m.p95 == 7.5 && m.max == 7.5);
    cv_samples_free(&s);
}

TEST(no_sample_no_figure)
{
    struct cv_summary m = cv_summarise(&(struct cv_samples){0});
    assert_true(isnan(m.min) && isnan(m.p50) && isnan(m.p95) && isnan(m.p99) && isnan(m.max));
}

TEST(p99_needs_a_thousand)
{
    struct cv_samples s = {0};
    for (int i = 1; i < CV_P99_SAMPLES; i++) {
        cv_samples_add(&s, i);
    }
    assert_true(isnan(cv_summarise(&s).p99));
    cv_samples_add(&s, CV_P99_SAMPLES);
    assert_true(cv_summarise(&s).p99 == 990);
    cv_samples_free(&s);
}

TEST(seed_decides_the_stream)
{
    uint64_t a = 5, b = 5, c = 6;
    for (int i = 0; i < 100; i++) {
        uint64_t x = cv_random(&a);
        assert_true(x == cv_random(&b));
        assert_true(x != cv_random(&c));
    }
}

TEST(json_is_well_formed)
{
    struct cv_text t = {0};
    json_object *list = json_array();
    json_append(list, json_number(1.5, 2));
    json_append(list, json_number((double)NAN, 2));
    json_append(list, json_number((double)INFINITY, 2));
    cv_text_json(
        &t,
        JSON_OBJECT({"a", json_text("/\"\\\n\xff")}, {"none", json_text(NULL)}, {"list", list},
                    {"n", json_uint(UINT64_MAX)}, {"yes", json_flag(true)}),
        JSON_COMPACT);
    assert_string_equal(t.data,
                        "{\"a\":\"/"
                        "\\\"\\\\\\u000a\\u00ff\",\"none\":null,\"list\":[1.50,null,null],\"n\":"
                        "18446744073709551615,\"yes\":true}\n");
    cv_text_free(&t);
}

TEST(html_is_escaped)
{
    struct cv_text t = {0};
    cv_text_html(&t, "<b>&\"x\"");
    assert_string_equal(t.data, "&lt;b&gt;&amp;&quot;x&quot;");
    cv_text_free(&t);
}

TEST(files_appear_atomically)
{
    char dir[] = "/tmp/test-converge-XXXXXX", path[64], tmp[80], back[16] = "";
    assert_non_null(mkdtemp(dir));
    snprintf(path, sizeof path, "%s/x.txt", dir);
    snprintf(tmp, sizeof tmp, "%s.tmp", path);
    struct cv_text t = {0};
    cv_text_add(&t, "%s", "content");
    assert_int_equal(cv_text_save(&t, path), 0);
    FILE *f = fopen(path, "re");
    assert_non_null(f);
    assert_non_null(fgets(back, sizeof back, f));
    fclose(f);
    assert_string_equal(back, "content");
    assert_int_equal(access(tmp, F_OK), -1);
    assert_true(cv_text_save(&t, "/nonexistent/x") < 0);
    cv_text_free(&t);
    unlink(path);
    rmdir(dir);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
