# SPDX-License-Identifier: Apache-2.0
"""What can be tried of asan-ci/run with the ordinary library. `make sanitize` does the rest."""
from scripts import ScriptTest


class Sanitizers(ScriptTest):
    def test_a_program_from_outside(self):
        self.script("tests/system/sanitizers/check.py", "Quick")
