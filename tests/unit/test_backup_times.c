/* SPDX-License-Identifier: Apache-2.0 */
/* Tests how rguard-backup reads a time, and which entry it chooses for one (tool/backup/times.h). */
#include "raftlog/tool/backup/times.h"
#include "unit.h"

#include <string.h>
#include <sys/param.h>
#include <time.h>

#define NOON_MS      UINT64_C(1801396800000) /* This is 2027-01-31T12:00Z. */
#define MOST_ENTRIES 64

static unsigned seed;

static unsigned draw(uint64_t below)
{
    return (unsigned)((unsigned)rand_r(&seed) % below);
}

/* ---- reading a time -------------------------------------------------------------------------- */

TEST(test_a_time_is_the_same_in_every_time_zone)
{
    static const struct
    {
        const char *text;
        uint64_t ms;
        bool has_zone;
    } cases[] = {{"2027-01-31T12:00:07Z", 7000, true},
                 {"2027-01-31T12:00:07", 7000, false},
                 {"2027-01-31 12:00", 0, false},
                 {"2027-01-31T12:00Z", 0, true},
                 {"2027-01-31T13:00+01:00", 0, true},
                 {"2027-01-31 06:30:01 -0530", 1000, true},
                 {"2027-02-01T02:00+14", 0, true},
                 {"2027-01-31 12:00:00.5", 500, false},
                 {"2027-01-31T12:00:00,123999999Z", 123, true}};
    static const char *const zones[] = {"UTC0", "CET-1CEST", "HST10"};
    for (size_t z = 0; z < sizeof zones / sizeof *zones; z++) {
        setenv("TZ", zones[z], 1);
        tzset();
        for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
            bool has_zone;
            assert_int_equal(bk_time_parse(cases[i].text, &has_zone), NOON_MS + cases[i].ms);
            assert_int_equal(has_zone, cases[i].has_zone);
        }
        assert_string_equal(bk_time_text(NOON_MS + 42).text, "2027-01-31T12:00:00.042Z");
    }
}

TEST(test_anything_else_is_no_time)
{
    static const char *const cases[] = {"",
                                        "yesterday",
                                        "12:00",
                                        "1801396800",
                                        "2027-01-31",
                                        "2027-01-31T12",
                                        "27-01-31 12:00",
                                        "31.01.2027 12:00",
                                        "2027-02-29 12:00",
                                        "2027-01-45:30",
                                        "2027-01-31 24:00",
                                        "2027-01-31 12:60",
                                        "2027-01-31 12:00:61",
                                        "2027-01-31 12:00:",
                                        "2027-01-31 12:00.5",
                                        "2027-01-31 12:00:00.",
                                        "2027-01-31 2:00 pm",
                                        "2027-01-31 12:00 CET",
                                        "2027-01-31 12:00+25:00",
                                        "2027-01-31 12:00Zx"};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        bool has_zone;
        if (bk_time_parse(cases[i], &has_zone) != 0) {
            fail_msg("\"%s\" was accepted", cases[i]);
        }
    }
}

TEST(test_a_printed_time_is_read_back_and_a_mangled_one_does_no_harm)
{
    for (unsigned i = 1; i <= 20000; i++) {
        bool has_zone;
        seed = i;
        const uint64_t ms = (1 + (uint64_t)draw(INT32_MAX) * 3) * 1000 + draw(1000);
        struct bk_text time = bk_time_text(ms);
        assert_int_equal(bk_time_parse(time.text, &has_zone), ms);
        for (unsigned n = 1 + draw(3); n > 0; n--) {
            time.text[draw(24)] = "0139-+:., TZ\xff"[draw(14)];
        }
        char *exact = strdup(time.text);
        const uint64_t other = bk_time_parse(exact, &has_zone);
        free(exact);
        assert_true(other == 0 || bk_time_parse(bk_time_text(other).text, &has_zone) == other);
    }
}

/* ---- choosing an entry ----------------------------------------------------------------------- */

/* The model knows when each entry was really written. */
static struct entry
{
    uint64_t written_ms;
    uint64_t known_ms; /* The archive shows that it was written by then, or this is 0. */
    uint64_t stamp_ms; /* Its bytes begin as a stamp of this time does, or this is 0. */
    bool is_write, is_stamped, is_missing;
    struct rguard_round round;
} entries[MOST_ENTRIES];
static struct rguard_backup_info info;

/* Draws the entries of one round or piece, from the time @now on. Returns the time after it. */
static uint64_t draw_batch(uint64_t now, uint64_t stamps_from, bool is_missing)
{
    struct entry *first = &entries[info.last_index + 1];
    struct rguard_round round = {.since_ms = draw(2) * now};
    uint64_t known_ms = 0;
    for (unsigned n = 1 + draw(4); n > 0; n--) {
        struct entry *e = &entries[++info.last_index];
        now += draw(3) * draw(2000);
        *e = (struct entry){.written_ms = now, .is_write = draw(4) != 0, .is_missing = is_missing};
        e->is_stamped = e->is_write && info.last_index >= stamps_from;
        e->stamp_ms = e->is_stamped ? now : draw(4) == 0 ? 1 + draw(2) * NOON_MS * 2 : 0;
    }
    if (draw(2) == 0) {
        known_ms = round.by_ms = now + draw(500);
    } else if (draw(8) != 0) {
        round.taken_at = (now - draw(2000)) / 1000;
        known_ms = round.taken_at * 1000 + BK_DATE_MARGIN_MS;
    }
    for (struct entry *e = first; e <= &entries[info.last_index]; e++) {
        e->round = round;
        e->known_ms = is_missing ? 0 : e->is_stamped ? e->written_ms : known_ms;
    }
    return MAX(now, known_ms) + 1;
}

static void draw_history(void)
{
    const uint64_t stamps_from = draw(3) == 0 ? UINT64_MAX : draw(2) * draw(20);
    uint64_t now = NOON_MS;
    info.last_index = 0;
    for (unsigned n = 1 + draw(10); n > 0; n--) {
        now = draw_batch(now, stamps_from, n > 1 && draw(6) == 0);
    }
    info.taken_at = now / 1000 + draw(5);
    /* Nothing can show that the last commands without stamps only look as if they had one. */
    for (uint64_t i = info.last_index; i > 0; i--) {
        if (entries[i].is_write && !entries[i].is_stamped && !entries[i].is_missing) {
            entries[i].stamp_ms = 0;
            break;
        }
    }
}

static void add(struct bk_search *s, uint64_t index)
{
    const struct entry *e = &entries[index];
    uint8_t data[RGUARD_ENVELOPE_BYTES + 2 * RGUARD_TIME_BYTES] = {0};
    uint8_t *command = data + RGUARD_ENVELOPE_BYTES;
    const struct rguard_content c = {.cmd = draw(4) == 0 ? NULL : "",
                                     .time_ms = (int64_t)e->stamp_ms};
    const uint32_t len = (c.cmd == NULL ? 1 : 2) * RGUARD_TIME_BYTES;
    if (e->stamp_ms != 0) {
        rguard__time_write(command, &c);
    }
    rguard__envelope_write(data, command, len);
    const struct rguard_wal_record record = {.index = index,
                                             .term = 1,
                                             .type = e->is_write ? RAFT_COMMAND : RAFT_BARRIER,
                                             .len = RGUARD_ENVELOPE_BYTES + len,
                                             .data = data};
    bk_search_add(s, &record, &e->round);
}

enum outcome { TOO_EARLY, IN_GAP, TOO_LATE, EXACT, INEXACT, OUTCOMES };

static enum outcome judge(uint64_t time_ms, int rv, const struct bk_choice *choice)
{
    uint64_t best = 0;
    for (uint64_t i = 1; i <= info.last_index; i++) {
        best = entries[i].known_ms != 0 && entries[i].known_ms < time_ms ? i : best;
    }
    uint64_t next = best + 1;
    while (next <= info.last_index && !entries[next].is_write && !entries[next].is_missing) {
        next++;
    }
    const bool is_last = next > info.last_index;
    const enum outcome refusal = best == 0 ? TOO_EARLY : is_last ? TOO_LATE : IN_GAP;
    if (best == 0 || (is_last ? time_ms > info.taken_at * 1000 : entries[next].is_missing)) {
        static const char *const words[] = {"first known time", "in a gap", "after the last"};
        assert_int_equal(rv, -ERANGE);
        assert_true(strstr(choice->says, words[refusal]) != NULL ||
                    (best == 0 && strstr(choice->says, "no entry is known") != NULL));
        return refusal;
    }
    assert_int_equal(rv, 0);
    assert_int_equal(choice->index, best);
    for (uint64_t i = 1; i <= info.last_index; i++) {
        const bool is_early = entries[i].written_ms < time_ms;
        assert_true(i > choice->index || is_early);
        assert_false(i > choice->index && is_early && entries[i].is_write && choice->is_exact);
    }
    assert_true(choice->is_exact || !entries[best].is_stamped || !entries[next].is_stamped);
    return choice->is_exact ? EXACT : INEXACT;
}

TEST(test_the_choice_is_the_last_entry_that_is_known_to_be_earlier)
{
    unsigned seen[OUTCOMES] = {0};
    for (unsigned run = 1; run <= 50000; run++) {
        seed = run;
        draw_history();
        const struct entry *near = &entries[1 + draw(info.last_index)];
        const uint64_t base = near->known_ms != 0 && draw(2) ? near->known_ms : near->written_ms;
        struct bk_search s = {.time_ms = base + (draw(2) ? draw(2) : draw(8000))};
        struct bk_choice choice;
        for (uint64_t i = 1; i <= info.last_index; i++) {
            if (!entries[i].is_missing) {
                add(&s, i);
            }
        }
        seen[judge(s.time_ms, bk_search_end(&s, &info, &choice), &choice)]++;
    }
    for (enum outcome o = 0; o < OUTCOMES; o++) {
        assert_true(seen[o] > 500);
    }
}

TEST(test_a_clock_that_was_set_back_keeps_no_later_write)
{
    static const uint64_t by_ms[] = {NOON_MS - 1000, NOON_MS + 1000, NOON_MS - 500};
    struct bk_search s = {.time_ms = NOON_MS};
    struct bk_choice choice;
    for (info.last_index = 0; info.last_index < 3; add(&s, ++info.last_index)) {
        entries[info.last_index + 1] =
            (struct entry){.is_write = true, .round.by_ms = by_ms[info.last_index]};
    }
    assert_int_equal(bk_search_end(&s, &info, &choice), 0);
    assert_int_equal(choice.index, 1);
    assert_false(choice.is_exact);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
