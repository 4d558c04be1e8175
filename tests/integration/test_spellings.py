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

    def test_the_tools_take_the_lists_of_peers_that_a_node_takes(self):
        node = KvNode(self).start()
        one, blanks = f"1={node.address}", " " * 400
        until(lambda: self.tool("rguard-status", node.address).returncode == 0)
        for lists in [f"{one},"], [f",, ,{one},\n"], [f"{blanks}01\t= {node.address}{blanks}"], 17 * [one]:
            flags = [word for text in lists for word in ("--peers", text)]
            for command in (["rguard-status", *flags], ["rguard-status", *lists], ["rguard-member", *lists, "list"],
                            ["env", f"RGUARD_PEERS={lists[0]}", BIN / "rguard-status"]):
                done = self.tool(*command) if command[0] != "env" else subprocess.run(command, capture_output=True)
                self.assertEqual(done.returncode, 0, (command, done.stderr))
        self.assertIn(node.address, self.tool("rguard-kv", "member", "--at", f",{node.at}, ,", "list").stdout)
        for empty in "", " , ":
            self.assertEqual(self.tool("rguard-status", "--peers", empty).returncode, 64)
            self.assertEqual(self.tool("rguard-kv", "member", "--at", empty, "list").returncode, 64)

    def test_a_directory_gets_the_members_that_a_node_would(self):
        node = KvNode(self).start()
        until(lambda: self.connect(node)("SET a 1") == "+OK")
        node.stop()
        self.expect(0, "^", f"rguard-backup save {node.port} saved")
        one, two = f"1={node.address}", f"2={KvNode(self, 2).address}"
        cases = [f"{one},{two},"], [f" ,{one} ,, {two}"], [one, two], [two, f"{one},{two}"]
        for n, lists in enumerate((*cases, [f"3={node.address}", f"{one},{two}"])):
            def each(flag):
                return [word for text in lists for word in (flag, text)]
            done = self.tool("rguard-backup", "restore", "saved", f"new{n}", "--id", "1", *each("--peers"))
            self.assertEqual(done.returncode, 0, (lists, done.stderr))
            # The new addresses must name exactly the restored members.
            self.assertEqual(self.tool("rguard-recover", f"new{n}", "--addresses", one).returncode, 1)
            done = self.tool("rguard-recover", f"new{n}", *each("--addresses"))
            self.assertEqual(done.returncode, 0, (lists, done.stderr))
        self.assertEqual(self.tool("rguard-recover", "new0", "--addresses", ",").returncode, 64)

    def test_the_tools(self):
        listed = self.tool("rguard-converge", "--fault", "KILL, oob_write", "--role", "Both", "--baseline", "off",
                           "--engine", "Arena , lmdb", "--list")
        self.assertEqual(listed.returncode, 0, listed.stderr)
        restored = self.tool("rguard-backup", "restore", "absent", "dir", "--id", "1", "--peers",
                             "1=127.0.0.1:1, 2 = 127.0.0.1:2")
        self.assertRegex(restored.stderr, "absent.*No such file")
