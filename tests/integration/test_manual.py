# SPDX-License-Identifier: Apache-2.0
"""What the manual names exists, and its commands do what it says. manual.py explains the markup."""
from cluster import needs
from scripts import ScriptTest


class Manual(ScriptTest):
    def test_links_paths_and_names_exist(self):
        self.script("tests/integration/manual.py", "names")

    def test_commands_print_what_is_shown(self):
        needs("redis-cli", "curl", "dqlite-demo")
        self.script("tests/integration/manual.py", "commands")
