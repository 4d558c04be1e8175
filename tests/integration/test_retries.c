/* SPDX-License-Identifier: Apache-2.0 */
/* Writes that are tried again: the calls themselves. test_kv_retries.py has real nodes. */
#include <stdint.h>
#include <stdlib.h>

#include "cluster.h"
#include "raftlog/replica/replica.h"
#include "sh.h"
#include "unit.h"

static struct answer
{
    uint64_t value, index;
} last;

static void on_answer(void *user, int status, void *result, uint64_t index)
{
    (void)user;
    assert_int_equal(status, 0);
    last = (struct answer){*(const uint64_t *)result, index};
}

static bool is_answered(struct cluster *c)
{
    (void)c;
    return last.index != 0;
}

static struct answer answer_to(struct cluster *c, int rv)
{
    last.index = 0;
    assert_int_equal(rv, 0);
    AWAIT(c, is_answered(c));
    return last;
}

TEST(an_answer_is_copied)
{
    static struct cluster c;
    const uint64_t cmd = 1;
    struct rguard_once once = {.size = sizeof once, .number = 1, .answer_bytes = sizeof(uint64_t)};
    cluster_init(&c, 1);
    cluster_up(&c, 0);
    rguard_replica *rep = c.nodes[0].rep;
    assert_int_equal(cluster_write(&c, 1, 1), 1);
    assert_null(rep->apply.sessions.table.base);
    assert_int_equal(rguard_propose_once(rep, &once, &cmd, 8, on_answer, NULL), -EINVAL);

    once.client = answer_to(&c, rguard_register_client(rep, on_answer, NULL)).value;
    struct answer first = answer_to(&c, rguard_propose_once(rep, &once, &cmd, 8, on_answer, NULL));
    assert_int_equal(cluster_write(&c, 1, 1), 1); /* changes what the result pointed to */
    struct answer again = answer_to(&c, rguard_propose_once(rep, &once, &cmd, 8, on_answer, NULL));
    assert_int_equal(first.value, 2);
    assert_memory_equal(&first, &again, sizeof first);

    assert_int_equal(rguard_propose_once(rep, &once, &cmd, SIZE_MAX, on_answer, NULL),
                     RGUARD_ETOOBIG);
    once.answer_bytes = RGUARD_MAX_ANSWER + 1;
    assert_int_equal(rguard_propose_once(rep, &once, &cmd, 8, on_answer, NULL), -EINVAL);
    cluster_destroy(&c);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
