# SPDX-License-Identifier: Apache-2.0
"""What the manual names exists, and its commands do what it says. manual.py explains the markup."""
import os
import shutil

from cluster import needs
from scripts import ScriptTest


class Manual(ScriptTest):
    def test_links_paths_and_names_exist(self):
        self.script("tests/integration/manual.py", "names")

    def test_the_reference_is_that_of_the_headers(self):
        self.script("deploy/manuals/reference.py", "--check")

    def test_commands_print_what_is_shown(self):
        needs("redis-cli", "curl")
        self.script("tests/integration/manual.py", "commands")

    def test_commands_on_dqlite_or_cowsql_print_what_is_shown(self):
        if os.environ.get("LIBRAFT"):
            self.skipTest("needs a build on Debian's libraft")
        needs("curl", shutil.which("cowsql-demo") or "dqlite-demo")
        self.script("tests/integration/manual.py", "page", "docs/guide/raft-uv.md")
