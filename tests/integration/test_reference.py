# SPDX-License-Identifier: Apache-2.0
"""The generator of the manual's reference notices each change of a public header, in a copy of the tree."""
import shutil
import tempfile
from pathlib import Path

from cluster import TREE
from scripts import ScriptTest


class Reference(ScriptTest):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(TREE / "docs", self.top / "docs")
        for header in TREE.glob("*/*.h"):
            (self.top / header.parent.name).mkdir(exist_ok=True)
            shutil.copy(header, self.top / header.parent.name)

    def generate(self, *words, code=0):
        return self.script(TREE / "deploy/manuals/reference.py", *words, code=code, cwd=self.top)

    def add(self, name, after, text):
        header = self.top / "raftlog" / name
        header.write_text(header.read_text().replace(after, after + text))

    def test_a_new_function_callback_and_option_each_get_a_row(self):
        self.add("request.h", " 4096u\n", "\n/* Flies @far. Lands.\n *\n * Thread:  any. */\n"
                 "static inline void rguard_fly(int far)\n{\n}\n")
        self.add("engine.h", "*immutable_files;\n", "    /* rise() goes up. sink() goes down. */\n"
                 "    int (*rise)(void *user, int by);\n    int (*sink)(void *user);\n")
        self.add("options.h", " priority;\n", "    /* It has so many. 0 means 2. */\n    int wings;\n")
        stale = self.generate("--check", code=1)
        self.generate()
        for page, row in (("functions", "| `rguard_fly()` | Flies `far`. | any |"),
                          ("callbacks", "| `rise` | Goes up. |\n| `sink` | Goes down. |"),
                          ("options", "| `wings` | It has so many. **0 means 2**. |")):
            self.assertIn(f"/{page}.md: out of date", stale)
            self.assertIn(row, (self.top / f"docs/reference/{page}.md").read_text())

    def test_a_function_without_a_comment_is_refused(self):
        self.add("request.h", " 4096u\n", "\nRGUARD_API void rguard_fly(void);\n")
        self.assertIn("describes `rguard_fly()`", self.generate(code=1))
