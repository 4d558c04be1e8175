# SPDX-License-Identifier: Apache-2.0
"""Release 0.5's tests of the public interface, on today's library. What release 0.6 has kept runs in
test_interface_of_0_6.py.

The two cases of test_loads.py that 0.6 has changed do not run. They expect that a node gives up its own snapshots for
a received one that loads with a wrong digest, and then has no state. Now such a snapshot displaces nothing."""
import old_programs
from old_programs import ALL


class Interface(old_programs.TestsInC):
    VERSION, NEXT = "0.5", "0.6"
    PROGRAMS = {"table-node": "tests/integration/front_end.c tests/integration/table_engine.c"}
    # Release 0.6 has changed the examples of "defaults", and a helper of each case of "links_transfer".
    IN_PYTHON = {"defaults": [], "links_transfer": ["table-node"], "exit": [], "forked_snapshot": []}
    IN_C = []
    ON_CLUSTERS = ["integration/test_blocked"]
    if ALL:
        IN_PYTHON |= {"tolerate": []}
    INHERITED = ["exit", "forked_snapshot", "tolerate"]
    LEFT_OUT = {"forked_snapshot:Child.test_it_has_no_socket_and_ends_with_its_parent":
                "Release 0.5 freed the numbers of the child's descriptors, so a log line could land in the snapshot."}
