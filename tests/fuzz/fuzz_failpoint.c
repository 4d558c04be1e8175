/* SPDX-License-Identifier: Apache-2.0 */
/* The failpoint language: a program, and a configuration of several. */
#include "failpoints/language/language.h"
#include "fuzz.h"

#include <stdlib.h>
#include <string.h>

/* What was printed parses, and prints the same. */
static void round_trip(const char *text, const struct fp_spec *spec)
{
    static struct fp_spec again;
    struct fp_buf once = {0};
    struct fp_buf twice = {0};
    size_t offset, len;
    rguard__fp_print(&once, text, spec);
    RGUARD_ASSERT(!once.failed);
    RGUARD_ASSERT(rguard__fp_parse_program(once.data, &again, &offset, &len, NULL) == 0);
    rguard__fp_print(&twice, once.data + offset, &again);
    RGUARD_ASSERT(!twice.failed && strcmp(once.data, twice.data) == 0);
    free(once.data);
    free(twice.data);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct fp_spec spec;
    struct fp_config config = {0};
    struct rguard_fp_error err;
    size_t offset, len;
    char *text = malloc(size + 1);
    if (text == NULL) {
        return 0;
    }
    memcpy(text, data, size);
    text[size] = '\0';
    int rv = rguard__fp_parse_program(text, &spec, &offset, &len, &err);
    if (rv == 0) {
        RGUARD_ASSERT(offset + len <= strlen(text) && spec.nterms <= FP_MAX_TERMS);
        round_trip(text + offset, &spec);
    } else {
        RGUARD_ASSERT(err.offset <= strlen(text));
    }
    const bool empty = rguard__fp_config_is_empty(text);
    rv = rguard__fp_parse_config(text, &config, &err);
    if (rv == 0) {
        RGUARD_ASSERT(!empty);
        for (size_t i = 0; i < config.n; i++) {
            const struct fp_binding *b = &config.bindings[i];
            RGUARD_ASSERT(b->name + b->name_len <= strlen(text));
            RGUARD_ASSERT(b->text + b->text_len <= strlen(text));
            char *slice = strndup(text + b->text, b->text_len);
            RGUARD_ASSERT(slice != NULL && rguard__fp_parse_slice(slice, &spec, &err) == 0);
            round_trip(slice, &spec);
            free(slice);
        }
        rguard__fp_config_free(&config);
    } else {
        RGUARD_ASSERT(err.offset <= strlen(text));
    }
    free(text);
    return 0;
}
