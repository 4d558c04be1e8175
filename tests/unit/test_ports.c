/* SPDX-License-Identifier: Apache-2.0 */
/* This file tests that the nodes of a test never get the same port. */
#include "ports.h"
#include "unit.h"

TEST(test_ports_differ_before_any_is_bound)
{
    static unsigned last_call[UINT16_MAX + 1];
    for (unsigned call = 1; call <= 3 * DISTINCT_PORTS; call++) {
        const uint16_t port = free_port();
        assert_true(last_call[port] == 0 || call - last_call[port] >= DISTINCT_PORTS);
        last_call[port] = call;
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
