# SPDX-License-Identifier: Apache-2.0
"""What the clients of rguard-kv see when an entry keeps failing."""
import select

from cluster import NO_WATCHDOG, KvNode, TypedClusterTest, until

QUICK = "--election 50 "


class OnRepeat(TypedClusterTest):
    def plant(self, nodes, client, site, program):
        """Makes the entries from now on fail, but not the replay of earlier ones."""
        index = int(client.info("last_index")) + 1
        for node in nodes:
            self.arm(node, site, f"{program}[index>={index}]")

    def sealed(self, flags):
        """Starts a node on which every new SET fails, and returns a client of it."""
        self.node = KvNode(self).start(NO_WATCHDOG + flags, RGUARD_KV_DETECT="seal")
        client = self.connect(self.node)
        until(lambda: client("DBSIZE") == 0)
        self.plant([self.node], client, "kv/stray", "return(sealed_write)")  # No mitigation helps against this.
        return client

    def test_the_mode(self):
        for flags, env, state in [("", {}, "serving"), ("", {"RGUARD_STRICT": "1"}, "poisoned"),
                                  ("--on-repeat tolerate", {"RGUARD_STRICT": "1"}, "serving")]:
            node = KvNode(self).start(NO_WATCHDOG + QUICK + flags, **env)
            client = self.connect(node)
            until(lambda: client("DBSIZE") == 0)
            self.arm(node, "kv/apply", "overrun(16)")
            self.connect(node).send("SET a 1")
            until(lambda: client.info("violations") not in "01" and client.info("ladder") == state)
            if state == "serving":
                until(lambda: client("GET a") == b"1")
                until(lambda: client("SET a 2") == "+OK" and client.info("tolerated") != "0")
                self.assertEqual([client.info("mitigations"), client.info("blocked_index")], ["1", "0"])
        self.expect(64, "stop, tolerate or reject", node.line("--on-repeat never"))
        self.expect(64, "has no --on-repeat", node.line("--on-repeat stop --raft bare --engine arena"))

    def test_a_blocked_leader_names_the_entry(self):
        client = self.sealed(QUICK)
        reply = client("SET a 1")
        failing = f"entry {client.info('blocked_index')} keeps failing"
        self.assertRegex(reply, f"^-UNKNOWN outcome: {failing}")
        until(lambda: client.info("role") == "leader")
        for reply in client.all("GET a", "DEL a", "KEYS *", "REGISTER") + [client.exec("INCR n")]:
            self.assertRegex(reply, f"^-CLUSTERDOWN {failing}")

    def test_a_rejected_request_has_an_error_of_its_own(self):
        client = self.sealed(QUICK + "--on-repeat reject")
        request = f"ONCE {client('REGISTER')} 1 SET a 1"
        reply = until(lambda: (reply := client(request)).startswith("-REJECTED") and reply)
        self.assertIn(f"entry {int(reply.split()[2])} is rejected", self.node.log.read_text())
        until(lambda: client("GET a") == "$-1")

    def test_rejections_in_a_row_slow_only_their_connection(self):
        def slowed():
            client, other = self.sealed(QUICK + "--on-repeat reject"), self.connect(self.node)
            for key in "abc":
                self.assertRegex(client(f"SET {key} 1"), "^-REJECTED|^-UNKNOWN")
                until(lambda: other("DEL a") == 0)
            client.send("DEL a")
            self.assertEqual([other("DEL a"), other("DEL a"), other.info("rejected")], [0, 0, "3"])
            waits = not select.select([client.sock], [], [], 0)[0]
            self.assertEqual(client.reply(), 0)
            return waits
        until(slowed)  # On a busy machine the pause may be over before it is seen.
