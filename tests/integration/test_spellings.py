# SPDX-License-Identifier: Apache-2.0
"""Variables and flags take the usual spellings, and a value that is unknown is named."""
import subprocess

from cluster import BIN, NO_WATCHDOG, KvNode, TypedClusterTest, peers, until


class Spellings(TypedClusterTest):
    def tool(self, *words):
        return subprocess.run([BIN / words[0], *words[1:]], text=True, capture_output=True)

    def strike(self, site, program, **env):
        """Returns a client of a new node on which a SET has met the failpoint."""
        node = KvNode(self).start(NO_WATCHDOG + "--election 50", **env)
        client = self.connect(node)
        until(lambda: client("DBSIZE") == 0)
        self.assertNotIn("unknown", node.log.read_text())
        self.arm(node, site, program)
        self.connect(node).send("SET a 1")
        return client

    def test_strict_is_true(self):
        client = self.strike("kv/apply", "overrun(16)", RGUARD_STRICT="True")
        until(lambda: client.info("ladder") == "poisoned")

    def test_a_detector_in_capitals(self):
        client = self.strike("kv/stray", "1*return(sealed_write)", RGUARD_KV_DETECT="quarantine, SEAL")
        until(lambda: client.info("violations") != "0")

    def test_a_node_names_what_it_ignores_and_runs(self):
        wrong = {f"RGUARD_{name}": "maybe" for name in ("STRICT", "FORCE", "FOREIGN", "KV_DETECT", "KV_STRETCH")}
        right = {"RGUARD_WAL_BACKEND": "Thread ", "RGUARD_ON_REPEAT": " Stop", "RGUARD_BUNDLE_MIB": "off"}
        node = KvNode(self).start(**right, **wrong)
        for name, value in wrong.items():
            self.assertEqual(node.log.read_text().count(f"{name}: '{value}' is"), 1, name)

    def test_flags_and_lists(self):
        node, other = KvNode(self), KvNode(self, 2)
        node.flags = "--guards YES --watch false --repair On --founding AUTO --torn-tail Wait --on-repeat STOP"
        node.spawn([*node.line(node.flags).split(), "--peers", f" 1 = {node.address}, 2={other.address} "],
                   {"PATH": str(BIN)})
        self.addCleanup(node.stop)
        until(lambda: node.ask("PING") == "+PONG")
        other.start("", peers([node, other]))
        at = f" {node.at}, {other.at}"
        until(lambda: other.address in self.tool("rguard-kv", "member", "--at", at, "list").stdout)
        self.expect(64, "--guards maybe: on or off", node.line("--guards maybe"))

    def test_the_tools(self):
        listed = self.tool("rguard-converge", "--fault", "KILL, oob_write", "--role", "Both", "--baseline", "off",
                           "--engine", "Arena , lmdb", "--list")
        self.assertEqual(listed.returncode, 0, listed.stderr)
        restored = self.tool("rguard-backup", "restore", "absent", "dir", "--id", "1", "--peers",
                             "1=127.0.0.1:1, 2 = 127.0.0.1:2")
        self.assertRegex(restored.stderr, "absent.*No such file")
