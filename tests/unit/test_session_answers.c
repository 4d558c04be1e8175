/* SPDX-License-Identifier: Apache-2.0 */
/* This test compares the table of sessions (apply/sessions.c) with a model, for all short histories of
 * one client. */
#include "stored_shell.h"

enum step { NEXT, SKIPS_ONE, RETRY, OLDER, REJECTED, REJECTED_RETRY, STRANGER, SNAPSHOT, STEPS };
enum { LENGTH = 5 };

static struct rguard_apply *const ap = &s.rep.apply;

/* The client's last request has this number. The entry @index has decided it. */
static struct model
{
    uint64_t client, number, index;
    uint32_t rejections;
} model;

/* Makes the request @t the next entry. */
static void reach(struct rguard_request_id t)
{
    static uint8_t entry[RGUARD_ENVELOPE_BYTES + RGUARD_REQUEST_ID_BYTES];
    rguard__request_id_write(entry, &t, "", 0);
    ap->command = (struct rguard_command){TERM, ap->command.index + 1, {entry, sizeof entry}};
    ap->result = NULL;
}

static void save_and_load(void)
{
    struct raft_buffer section;
    assert_int_equal(rguard__section_save(ap, &section), 0);
    rguard__sessions_free(ap);
    assert_int_equal(rguard__section_load(ap, section.base, section.len), 0);
    free(section.base);
}

/* The engine answers each command with its index. */
static void take_step(unsigned number, enum step step)
{
    static uint64_t answer;
    const bool is_new = step == NEXT || step == SKIPS_ONE || step == REJECTED;
    const struct rguard_request_id t = {
        .client = model.client + (step == STRANGER ? RGUARD_MAX_CLIENTS : 0),
        .number =
            model.number + (is_new || step == STRANGER) + (step == SKIPS_ONE) - (step == OLDER),
        .answer_bytes = sizeof answer};
    reach(t);
    assert_case(number, rguard__sessions_admit(ap), is_new);
    assert_case(number, rguard__request_is_new(ap, &t), is_new);
    assert_case(number, rguard__rejections_before(ap, &t), is_new ? model.rejections : 0);
    if (is_new) {
        model = (struct model){model.client, t.number, ap->command.index,
                               step == REJECTED ? model.rejections + 1 : 0};
    }
    if (step == REJECTED || step == REJECTED_RETRY) {
        rguard__sessions_rejected(ap);
        assert_case(number, ap->sessions.status, RGUARD_EREJECTED);
        return;
    }
    answer = ap->command.index;
    ap->result = is_new ? &answer : NULL;
    rguard__sessions_applied(ap);
    const int status = step == STRANGER       ? RGUARD_EEVICTED
                       : step == OLDER        ? RGUARD_ENOANSWER
                       : model.rejections > 0 ? RGUARD_EREJECTED
                                              : 0;
    assert_case(number, ap->sessions.status, status);
    if (status == 0) {
        assert_case(number, ap->sessions.index, model.index);
        assert_memory_equal(ap->result, &model.index, sizeof model.index);
    }
}

TEST_SHELL(each_request_is_applied_once_and_its_retry_gets_the_first_outcome)
{
    new_shell(1);
    for (unsigned number = 0; number < STEPS * STEPS * STEPS * STEPS * STEPS; number++) {
        unsigned n = number;
        reach((struct rguard_request_id){.number = number, .registers = true});
        assert_false(rguard__sessions_admit(ap));
        rguard__sessions_applied(ap);
        model = (struct model){.client = ap->sessions.registered};
        take_step(number, SKIPS_ONE);
        for (unsigned i = 0; i < LENGTH; i++) {
            const enum step step = digit(&n, STEPS);
            step == SNAPSHOT ? save_and_load() : take_step(number, step);
        }
        rguard__sessions_free(ap);
    }
}

TEST_SHELL(a_saved_table_loads_only_if_it_is_intact_and_needs_no_newer_engine)
{
    struct raft_buffer section;
    new_shell(1);
    reach((struct rguard_request_id){.registers = true, .version = 2});
    rguard__sessions_applied(ap);
    assert_int_equal(rguard__section_save(ap, &section), 0);
    for (ap->engine.version = 3; ap->engine.version > 0; ap->engine.version--) {
        assert_int_equal(rguard__section_load(ap, section.base, section.len),
                         ap->engine.version >= 2 ? 0 : RGUARD_EUNSUPPORTED);
    }
    ap->engine.version = 2;
    for (size_t at = section.len - RGUARD_SEAT_BYTES; at < section.len; at++) {
        ((uint8_t *)section.base)[at] ^= 1;
        assert_case(at, rguard__section_load(ap, section.base, section.len), RGUARD_ECHECKSUM);
        ((uint8_t *)section.base)[at] ^= 1;
    }
    free(section.base);
    rguard__sessions_free(ap);
}

TEST_SHELL(the_version_in_use_is_the_highest_that_any_command_has_needed)
{
    enum { VERSIONS = 4 };
    new_shell(1);
    ap->engine.version = VERSIONS;
    for (unsigned number = 0; number < VERSIONS * VERSIONS * VERSIONS; number++) {
        unsigned n = number, highest = 0;
        for (unsigned i = 0; i < 3; i++) {
            const uint16_t version = (uint16_t)digit(&n, VERSIONS);
            reach((struct rguard_request_id){.number = i, .registers = true, .version = version});
            rguard__sessions_applied(ap);
            save_and_load();
            highest = version > highest ? version : highest;
            assert_case(number, rguard__version_in_use(ap), highest);
        }
        rguard__sessions_free(ap);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
