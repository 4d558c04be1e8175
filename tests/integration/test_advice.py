# SPDX-License-Identifier: Apache-2.0
"""The status names the cause of a trouble, and its remedy works when it is followed literally."""
import contextlib
import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import test_readiness
from cluster import BIN, DEFAULTS, NO_WATCHDOG, free_port, member_list, peers, run, until
from test_readiness import Troubled, lengthy
from test_status import status


def command_in(remedy: str) -> str:
    return str(re.findall(r"(?m)^  (.*)", remedy)[0])


class Remedies(test_readiness.Test):
    def deploy(self, some: list[Troubled], nodes: list[Troubled], **env: str) -> None:
        for node in some:
            node.stop()
        for node in some:
            node.start(node.flags, peers(nodes), **env)

    def join(self, node: Troubled, member: Troubled, **env: str) -> None:
        node.start(NO_WATCHDOG, f"--address {node.address} --join {member.address}", **env)

    def test_a_fix_ends_a_new_tie(self) -> None:
        nodes = self.cluster()
        nodes[0].send("4")
        remedy = self.named("tie", None, nodes[0].address, "--timeout 20")["remedy"]
        self.assertIn("Restart each member with the fix", remedy)
        self.assertNotIn("rguard-recover", remedy)
        self.deploy(nodes, nodes, FIXED="1")
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], ["4"] * 3)

    @lengthy
    def test_a_new_cluster_ends_a_tie_that_the_snapshots_have(self) -> None:
        def advice() -> str:
            chosen.send("5")
            return next((t["remedy"] for t in status(chosen.address)["troubles"] if "--new" in t["remedy"]), "")
        chosen, *others = nodes = self.cluster()
        chosen.send("4")
        until(advice)
        self.deploy(nodes, nodes, FIXED="1")
        command, right = command_in(until(advice)), chosen.send("?")
        for node in nodes:
            node.stop()
        self.expect(0, "now cluster", command.replace("DIR", str(chosen.port)))
        chosen.start(NO_WATCHDOG, peers(nodes), FIXED="1")
        self.expect(0, "has a snapshot", f"rguard-member {chosen.address} snapshot")
        for node in others:
            os.rename(str(node.port), f"{node.port}.kept")
            self.join(node, chosen, FIXED="1")
            self.expect(0, "done", command_in(self.named("standby", node, chosen.address)["remedy"]))
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], [right] * 3)

    def test_an_upgrade_lets_new_commands_succeed(self) -> None:
        new, other, old = nodes = self.cluster()
        self.deploy([new, other], nodes, VERSION="2")
        self.named("versions_differ", old, new.address, text=f"with the defaults {DEFAULTS} and engine.version 1")
        self.healthy(nodes)
        until(lambda: new.send("2").startswith("ERR") and "new_commands_fail" in str(status(new.address)))
        self.assertIn("Upgrade", self.named("new_commands_fail", old, new.address, text="version 2")["remedy"])
        self.deploy([old], nodes, VERSION="2")
        self.healthy(nodes)
        self.assertEqual(new.send("2"), "2")
        self.assertNotIn("versions_differ", str(status(new.address)))

    def test_options_that_should_agree_are_compared(self) -> None:
        first, _, odd = nodes = self.cluster()
        self.deploy([odd], nodes, RGUARD_ON_REPEAT="tolerate")
        self.named("options_differ", odd, first.address, text="digest_every=1024 on_repeat=tolerate")
        self.deploy([odd], nodes)
        self.healthy(nodes)
        self.assertNotIn("options_differ", str(status(first.address)))

    @lengthy
    def test_a_lost_member_is_replaced(self) -> None:
        leader, other, lost = self.cluster()
        lost.kill()
        remedy = until(lambda: "replace" in (r := self.named("down", lost, leader.address)["remedy"]) and r)
        new = Troubled(self, 4)
        self.join(new, leader)
        self.expect(0, "done", command_in(remedy).replace("NEW-ID", "4"))
        self.healthy([leader, other, new])

    def test_a_failed_write_is_blamed_on_the_disk(self) -> None:
        node = Troubled(self).start()
        self.assertEqual(node.send("1"), "1")
        run(f"rguard-fp -s {node.port}.sock set wal/write errno(EIO)")
        with contextlib.suppress(ConnectionError):
            node.send("1")
        until(lambda: not node.runs())
        self.assertIn("the device", self.named("healed", node.start(), node.address, text="Input/output")["remedy"])
        self.assertNotIn("engine", str(self.seen["notes"]))
        self.assertIsNone(self.seen["members"][1]["last_violation"])

    def test_a_crash_loop_is_a_trouble_until_a_process_lasts(self) -> None:
        def is_reported_after_a_kill() -> bool:
            self.assertEqual(node.send("0"), "0")
            time.sleep(0.2)  # The trouble lasts three times as long as these processes do.
            kills.append(node.kill())
            seen = status(node.start().address)
            return seen["exit"] == 2 and "crash_loop" in [t["code"] for t in seen["troubles"]]
        node, kills = Troubled(self).start(), list[int]()
        until(is_reported_after_a_kill)
        self.assertGreaterEqual(len(kills), 3)
        self.healthy([node])

    @lengthy
    def test_the_rejection_is_advised_while_the_entry_is_tried_again(self) -> None:
        nodes = self.cluster("--on-repeat tolerate", RESTARTS="1", DEADLINE_MS="100")
        self.expect(0, "^", f"rguard-member {nodes[0].address} snapshot")
        with contextlib.suppress(ConnectionError):
            nodes[0].send("6")
        self.named("blocked", nodes[0], nodes[0].address)
        Path("hold").touch()
        command = command_in(self.named("entry_fails", nodes[0], nodes[0].address)["remedy"])
        Path("hold").unlink()
        self.expect(0, "no longer blocks", command)
        self.assertEqual([node.send("?") for node in self.healthy(nodes)], ["0"] * 3)

    @lengthy
    def test_the_others_tell_of_a_crash_loop_while_its_member_is_down(self) -> None:
        leader, victim, _ = nodes = self.cluster()
        for _ in range(2):
            victim.kill()
            victim.start(victim.flags, peers(nodes))
            self.healthy(nodes)
        victim.kill()
        self.assertIn("supervisor", self.named("down", victim, leader.address, text="restarted 2 times")["remedy"])

    def test_no_new_cluster_is_advised_while_the_members_run(self) -> None:
        first, second, third = nodes = self.cluster()
        with second.frozen(), third.frozen():
            self.assertNotIn("--new-cluster", self.named("no_majority", None, first.address, "--timeout 0.1")["remedy"])
            self.assertIn("kill -CONT", str(self.seen))
        self.healthy(nodes)


class Arguments(test_readiness.Test):
    def printed(self, line: str, code: int) -> Any:
        return json.loads(self.shell(f"{BIN}/{line} 2>/dev/null", code))

    def test_json_is_printed_when_nobody_answers(self) -> None:
        address = f"127.0.0.1:{free_port()}"
        seen = self.printed(f"rguard-status --json {address}", 1)
        self.assertEqual((seen["takes_writes"], seen["members"], seen["troubles"][0]["text"]),
                         (None, [], f"{address}: connection refused"))
        for line in f"status --key-file absent {address}", f"member {address} list":
            self.assertEqual(self.printed(f"rguard-{line} --json", 1)["members"], [])

    @lengthy
    def test_a_member_that_is_just_restarting_is_awaited(self) -> None:
        def is_found() -> bool:
            with ThreadPoolExecutor() as pool:
                early = pool.submit(status, node.address)
                time.sleep(0.3)  # The tool has been refused by then.
                node.start()
            node.stop()
            return bool(early.result()["members"])
        node = Troubled(self)
        until(is_found)

    def test_lists_and_the_environment(self) -> None:
        run("troubled-program keygen key")
        node = Troubled(self).start("--key-file key")
        self.healthy([node], "--key-file key")
        members = f"7=127.0.0.1:{free_port()},{member_list([node])}"
        too_many = ",".join(f"127.0.0.1:{free_port()}" for _ in range(17))
        right, wrong = f"RGUARD_PEERS={members} RGUARD_KEY_FILE=key", "RGUARD_PEERS=nowhere RGUARD_CERT=absent"
        for env, line, code, said in ((right, "status", 0, "takes writes"),
                                      (right, "member list", 0, "leader"),
                                      (right, "reject --index 2", 2, "does not block"),
                                      (wrong, f"status --key-file key --peers {members}", 0, "takes writes"),
                                      (wrong, f"member --key-file key {members} list", 0, "leader"),
                                      (wrong, "status", 64, "RGUARD_PEERS: not a HOST:PORT"),
                                      (wrong, f"status {members}", 64, "in the environment"),
                                      (right, f"status x={node.address}", 64, "ID=HOST:PORT"),
                                      (right, f"status {members},", 0, "takes writes"),
                                      (right, "status ,", 64, "HOST:PORT"),
                                      (right, f"status {too_many}", 64, "1 to 16")):
            self.shell(f"{env} {BIN}/rguard-{line}", code, said)
