# SPDX-License-Identifier: Apache-2.0
"""rguard-status names every fault of rguard-converge that lasts, and rguard-kv member list names the states.

rguard-reject gets a cluster past an entry that keeps failing.
"""
import contextlib
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, KvCluster, KvNode, LibraryTest, Node, free_port, peers, run, until

FAST = NO_WATCHDOG + "--election 200 --heartbeat 5 "


def status(*words, tool="rguard-status"):
    """Returns the JSON of the tool with its exit code under "exit", and its members by id."""
    code, said = run(f"{tool} --json {' '.join(words)}")
    seen = json.loads(said) if code != 1 else {"troubles": [], "notes": [], "members": [], "said": said}
    return seen | {"exit": code, "members": {member["id"]: member for member in seen["members"]}}


class StatusTest(LibraryTest):
    def named(self, code, member, *words, text=""):
        """Waits until the status has this trouble or note for the node `member`, or for any if that is None."""
        def found():
            self.seen = status(*words)
            return [f for f in self.seen["troubles"] + self.seen["notes"]
                    if f["code"] == code and (member is None or f["member"] == member.id) and text in f["text"]]
        try:
            return until(found, code)[0]
        except TimeoutError as error:
            raise AssertionError(self.seen) from error

    def prints(self, code, pattern, line):
        """Waits until a command has this exit code and output. An election can change both for a moment."""
        until(lambda: (got := run(line))[0] == code and re.search(pattern, got[1]), f"{line} to print {pattern}")

    def healthy(self, nodes, *words):
        """Waits until there is no trouble, and returns the nodes with the leader first."""
        seen = until(lambda: (s := status(nodes[0].address, *words))["exit"] == 0 and s, "health")
        return sorted(nodes, key=lambda node: node.id != seen["leader"])

    def start(self, flags="", **env):
        nodes = self.three()
        for node in nodes:
            node.start(FAST + flags, peers(nodes), **env)
        return nodes


class Tables(StatusTest):
    def test_the_columns_of_0_5_keep_their_places(self):
        leader, *_ = self.healthy(self.start())
        first = "ID +ADDRESS +ROLE +STATE +LAG +APPLY LAG"
        self.prints(0, f"(?m)^{first} +DISK FREE +LAST VIOLATION +TOLERATED +CANNOT REACH",
                    f"rguard-status {leader.address}")
        self.prints(0, f"(?m)^{first}", f"rguard-member {leader.address} list")


class Processes(StatusTest):
    def test_stop_hang_and_kill(self):
        leader, victim, other = nodes = self.healthy(self.start())
        self.prints(0, r"takes writes, and survives 1 more failure", f"rguard-status --timeout 20 {victim.address}")
        with victim.frozen():
            self.named("hung", victim, other.address, "--timeout 0.3")
            self.prints(2, f"{victim.address} +voter +hung", f"rguard-kv status {other.address}")
        self.healthy(nodes)
        self.arm(victim, "raftlog/apply", "1*hang")
        until(lambda: any(node.ask("SET a 1") == "+OK" for node in (leader, other)))
        self.named("hung", victim, other.address, "--timeout 0.3")
        victim.kill()
        until(lambda: f"replace {victim.id}" in self.named("down", victim, other.address)["remedy"])
        until(lambda: (s := status(other.address))["exit"] == 2
              and (s["survives"], s["members"][other.id]["cannot_reach"]) == (0, [victim.id]))
        leader.kill()
        self.assertIn("rguard-recover", self.named("no_majority", None, other.address)["remedy"])
        self.assertEqual((self.seen["exit"], self.seen["takes_writes"]), (3, False))
        self.assertNotIn("rguard-member", json.dumps(self.seen), "that command needs a leader")
        other.end()  # It may have taken over meanwhile, and would then list the members at once.
        other.start(FAST, peers(nodes))
        with subprocess.Popen([BIN / "rguard-kv", "member", "--at", other.at, "list"], stderr=subprocess.PIPE) as tool:
            self.assertIn(b"waiting for a leader", tool.stderr.readline())
            self.assertIn(b"STATE", tool.stderr.readline())
            tool.kill()
        self.expect(1, "connection refused", f"rguard-status {leader.address}")

    def test_a_voter_that_is_down_counts_for_nothing(self):
        nodes = self.three()
        for node in nodes[:2]:
            node.start(FAST + "--founding auto", peers(nodes))
        self.assertEqual(until(lambda: (s := status(nodes[0].address))["exit"] == 2 and s)["survives"], 0)

    def test_poison_entry_and_a_cured_violation(self):
        leader, victim, _ = nodes = self.healthy(self.start("--on-repeat stop"))
        self.arm(victim, "kv/apply", "1*overrun(16)")
        until(lambda: any(node.ask("SET a 1") == "+OK" for node in nodes))
        self.named("violation", victim, leader.address)
        self.healthy(nodes)
        self.assertIsNotNone(self.seen["members"][victim.id]["last_violation"])
        leader, _, victim = self.healthy(nodes)
        self.arm(victim, "kv/apply", "overrun(16)")
        until(lambda: any(node.ask("SET a 2") == "+OK" for node in nodes if node != victim))
        self.named("poisoned", victim, victim.address, text="keeps failing")
        self.prints(0, f"{victim.id} +voter +poisoned", f"rguard-kv member --at {leader.at} list")

    def test_a_tolerated_bug_and_its_bundle(self):
        node = KvNode(self).start(FAST)
        until(lambda: node.ask("DBSIZE") == ":0")
        self.arm(node, "kv/apply", "overrun(16)")
        node.ask("SET a 1")
        self.named("tolerated", node, node.address, text="overrun")
        self.named("bundle", node, node.address)
        self.assertEqual(self.seen["members"][1]["mitigations"], 1)
        self.assertTrue(Path(self.seen["members"][1]["last_bundle"]).is_file())

    def test_a_wrong_clock_and_a_second_process_with_one_id(self):
        leader, victim, _ = nodes = self.healthy(self.start())
        self.arm(victim, "raftlog/clock", "return")
        self.named("clock", victim, leader.address, text="ahead of the majority")
        clone = KvNode(self, victim.id)
        clone.start(f"{FAST} --bind {clone.address}", peers(nodes))
        self.named("duplicate_id", leader, leader.address, text=f"the id {victim.id}")

    def test_a_standby_and_a_majority_that_has_lost_its_data(self):
        leader, *others = nodes = self.healthy(self.start())
        until(lambda: run(f"rguard-kv member --at {leader.at} demote {others[0].id}")[0] == 0)
        promote = self.named("standby", others[0], leader.address)["remedy"].splitlines()[1]
        until(lambda: run(promote.strip())[0] == 0)
        for node in others:
            node.kill()
        for node in others:
            shutil.rmtree(str(node.port))
            node.start(FAST + "--founding never", peers(nodes))
        self.named("majority_lost", None, leader.address, text=f"member {leader.id} has the most")

    def test_the_remedy_founds_a_cluster_whose_nodes_all_wait(self):
        nodes = self.three()
        for node in nodes:
            node.start(FAST + "--founding never", peers(nodes))
        until(lambda: "once with --founding all-empty." in run(f"rguard-status --json {nodes[0].address}")[1])
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start(FAST + "--founding all-empty", peers(nodes))
        self.healthy(nodes)

    def test_asking_and_removed(self):
        nodes = self.three()
        nodes[0].start(FAST + "--founding never", peers(nodes))
        self.named("asking", nodes[0], nodes[0].address)
        self.assertEqual([m["state"] for m in self.seen["members"].values()], ["asking", "down", "down"])
        for node in nodes[1:]:
            node.start(FAST + "--founding auto", peers(nodes))
        leader, gone, _ = self.healthy(nodes)
        until(lambda: run(f"rguard-kv member --at {leader.at} remove {gone.id}")[0] == 0)
        self.named("removed", gone, gone.address, text="has been removed")
        self.assertEqual(list(until(lambda: (s := status(leader.address))["exit"] == 0 and s)["members"]),
                         sorted(node.id for node in nodes if node != gone))

    def test_lost_members_return_after_a_recovery(self):
        *lost, recovered = nodes = self.healthy(self.start())
        until(lambda: int(recovered.client().info("cluster"), 16) and int(lost[0].client().info("cluster"), 16))
        for node in nodes:
            node.kill()
        self.expect(0, "^", f"rguard-recover {recovered.port} --new-cluster --accept-data-loss")
        for node in lost:
            node.start(FAST, peers(nodes))
        for known in nodes, [recovered]:
            recovered.stop()
            recovered.start(FAST, peers(known))
            remedy = self.named("other_cluster", recovered, recovered.address)["remedy"]
            self.assertEqual(self.seen["exit"], 2)
        self.assertEqual(self.named("foreign", recovered, lost[0].address, text="takes writes")["remedy"], remedy)
        self.assertNotIn("empty", remedy)
        self.expect(2, "two clusters", f"rguard-member {lost[0].address} {recovered.address} remove {recovered.id}")
        lost[1].kill()
        self.assertNotIn("--new-cluster", self.named("no_majority", None, lost[0].address, "--timeout 20")["remedy"])
        lost[0].kill()
        self.healthy([recovered])

    def test_three_different_states(self):
        nodes = self.healthy(self.start("--digest-every 1"))
        for node, fault in zip(nodes, ("bitflip", "zero")):
            self.arm(node, "kv/apply", f"1*{fault}")
        until(lambda: any(node.ask("SET a 12345678") == "+OK" for node in nodes))
        self.assertIn("not deterministic", self.named("tie", None, nodes[0].address, "--timeout 20")["remedy"])

    def test_a_restart_is_not_blamed_on_udp_or_a_release(self, key=""):
        leader, victim, _ = nodes = self.healthy(self.start(key), key)
        for _ in range(0 if key else 5):
            victim.kill()
            victim.start(FAST + key, peers(nodes))
            until(lambda: status(key, leader.address).get("survives"))
        self.assertNotIn("UDP", "".join(node.log.read_text() for node in nodes))
        with victim.frozen(), subprocess.Popen([BIN / "rguard-status", "--json", "--timeout", "20", victim.address,
                                                leader.address, *key.split()], stdout=subprocess.PIPE) as tool:
            time.sleep(0.2)  # A tool that has not connected by then finds the member down as well.
            victim.kill()
            self.assertEqual(json.load(tool.stdout)["members"][victim.id - 1]["state"], "down")

    def test_a_restart_is_not_blamed_on_the_key(self):
        self.expect(0, "^$", "rguard-kv keygen key")
        self.test_a_restart_is_not_blamed_on_udp_or_a_release("--key-file key")


class Disks(StatusTest):
    def write(self, nodes):
        return any(node.ask("SET a 1") == "+OK" for node in nodes)

    def test_no_space_slow_disk_and_disk_stall(self):
        nodes = self.start(RGUARD_WAL_BACKEND="thread")
        for failpoint, program, code, state in (("wal/append", "errno(ENOSPC)", "disk_full", "full"),
                                                ("wal/device", "hang", "disk_stalled", "stalled"),
                                                ("wal/device", "sleep(20ms)", "slow_disk", "up")):
            leader, victim, other = self.healthy(nodes)
            self.arm(victim, failpoint, program)
            until(lambda: self.write([leader, other]) and code in json.dumps(status(other.address)), code)
            self.named(code, victim, other.address)
            until(lambda: re.search(f"{victim.id} +voter +{state} ", run(f"rguard-kv member --at {other.at} list")[1]))
            self.arm(victim, failpoint, "off")

    def test_a_disk_without_free_space_while_the_log_has_some(self):
        node = KvNode(self)
        os.mkdir("small")
        if run("unshare --mount mount -t tmpfs none small")[0] != 0:
            self.skipTest("needs mount namespaces")
        node.spawn(["unshare", "--mount", "sh", "-c",
                    f"mount -t tmpfs -o size=96m none small && exec {BIN}/{node.line(FAST + '--dir small/node')}"])
        self.addCleanup(node.stop)
        self.healthy([node])
        self.expect(1, "^", f"dd if=/dev/zero of={node.proc('cwd/small/filler')} bs=1M count=97")
        self.named("disk_low", node, node.address)
        node.proc("cwd/small/filler").unlink()
        self.healthy([node])

    def test_a_write_that_hangs_shows_as_a_stall(self):
        node = KvNode(self).start(FAST, RGUARD_WAL_BACKEND="thread")
        until(lambda: self.write([node]))
        self.arm(node, "wal/device", "hang")
        node.client().send("SET a 2")
        self.expect(0, "^", f"rguard-fp -s {node.port}.sock wait wal/device")
        time.sleep(0.25)  # A write is stalled after an election timeout.
        state = status(node.address, "--timeout 20")["members"][1]["state"]
        node.kill()
        self.assertEqual(state, "stalled")

    def test_damage_that_nobody_is_there_to_repair(self):
        nodes = self.healthy(self.start())
        until(lambda: any(node.ask("SET needle haystack") == "+OK" for node in nodes))
        for _ in range(3):
            until(lambda: self.write(nodes))
        damaged, emptied, intact = nodes
        until(lambda: all(node.client().info("keys") == "2" for node in nodes))
        for node in nodes:
            node.end()
        segment, = [file for file in damaged.files("*") if file.is_file() and b"haystack" in file.read_bytes()]
        segment.write_bytes(segment.read_bytes().replace(b"haystack", b"hayStack"))
        shutil.rmtree(str(emptied.port))
        damaged.start(FAST, peers(nodes))
        self.named("repairing", damaged, damaged.address, text="log is damaged")
        self.assertEqual(self.seen["members"][damaged.id]["progress_total"], 1)
        self.expect(3, rf"0 of 1 records fetched(?s:.*)rguard-wal verify {damaged.port}",
                    f"rguard-status --timeout 20 {damaged.address}")
        damaged.end()
        for node in intact, emptied:
            node.start(FAST, peers(nodes))
        self.named("asking", emptied, intact.address)
        self.assertEqual(self.seen["exit"], 3)
        damaged.start(FAST, peers(nodes))
        self.healthy(nodes)

    def test_a_transfer_shows_and_logs_its_progress(self):
        flags = "--snapshot-threshold 5 --election 100 "
        leader, victim, other = nodes = self.healthy(self.start(flags))
        victim.end()
        shutil.rmtree(str(victim.port))
        for _ in range(9):  # libraft 0.22 sends the log while it has all of it, so that must outgrow what is kept.
            until(lambda: any(node.ask(f"SET large {'x' * 10**6}") == "+OK" for node in (leader, other)))
        until(lambda: self.write([leader, other]) and all(
            len(node.files("snapshot-*")) > 1 and int(node.client().info("applied_index")) > 60
            for node in (leader, other)), pause=0)
        for node in leader, other:
            self.arm(node, "raftlog/snapshot.chunk", "bitflip")
        victim.start(FAST + flags, peers(nodes))
        self.named("recovering", victim, victim.address)
        self.named("receiving", victim, victim.address)
        self.assertGreater(self.seen["members"][victim.id]["progress_total"], 0)
        until(lambda: re.search(r"\d+ of \d+ bytes received", victim.log.read_text()))


class Relay:
    """Stands at a node's address, and passes each piece of a connection through `network`."""

    def __init__(self, test, node):
        self.test, self.id, self.port = test, node.id, free_port()
        self.listener = test.enterContext(socket.create_server(("127.0.0.1", int(node.address.split(":")[1]))))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=self.listener.accept()[:1], daemon=True).start()

    def serve(self, caller):
        behind = "127.0.0.1", self.port
        with contextlib.suppress(OSError, struct.error), caller, socket.create_connection(behind) as node:
            sender, = struct.unpack_from("<Q", caller.recv(24, socket.MSG_PEEK | socket.MSG_WAITALL), 16)
            threading.Thread(target=self.copy, args=(node, caller, self.id, sender), daemon=True).start()
            self.copy(caller, node, sender, self.id)

    def copy(self, source, sink, sender, receiver):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                sink.sendall(self.test.network(sender, receiver, data))
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Networks(StatusTest):
    @staticmethod
    def network(sender, receiver, data):
        return data

    def connected(self, nodes):
        seen = until(lambda: (s := status(nodes[0].address)).get("survives") and s)
        return sorted(nodes, key=lambda node: node.id != seen["leader"])

    def test_partitions_delay_and_flipped_bits(self):
        """The tool has the id 0, so the partitions spare it."""
        nodes = self.three()
        for node in nodes:
            node.start(f"{FAST} --heartbeat 20 --bind 127.0.0.1:{Relay(self, node).port}", peers(nodes))
        self.named("udp_blocked", nodes[0], nodes[0].address)  # The relays pass no datagrams.
        for cut in (lambda ends: 0 not in ends and victim.id in ends), (lambda ends: ends[0] and ends[1] == victim.id):
            leader, victim, other = self.connected(nodes)
            self.network = lambda *ends: b"" if cut(ends[:2]) else ends[2]
            self.named("no_leader", victim, other.address)
            self.named("unreachable", None, other.address, text=f"member {victim.id}")
            del self.network
        leader, victim, other = self.connected(nodes)
        self.network = lambda a, b, data: data[:-1] + bytes([data[-1] ^ 1]) if a and b == victim.id else data
        self.named("bad_frames", victim, other.address)
        self.network = lambda a, b, data: victim.id in (a, b) and time.sleep(0.02) or data
        self.named("slow_network", victim, other.address)

    def test_answers_to_slices_are_no_duplicates(self):
        def is_quiet_after_large_writes():
            leader = self.healthy(nodes)[0]
            with contextlib.closing(leader.client()) as client:
                for _ in range(55):
                    client.all(*[["SET", "a", b"x" * 300000]] * 3)
            return all(note["code"] != "repeated_messages" for note in status(leader.address)["notes"])
        nodes = self.start("--election 1000 --heartbeat 100")
        until(is_quiet_after_large_writes)

    def test_answers_to_a_followers_own_commits_are_no_duplicates(self):
        leader, follower, _ = self.healthy(self.start("--election 1000 --heartbeat 100"))
        with contextlib.closing(leader.client()) as writer, contextlib.closing(follower.client()) as reader:
            for _ in range(110):
                writer.all("SET a 1")
                reader.all("READONLY", "GET a")
        self.assertNotIn("repeated_messages", [note["code"] for note in status(leader.address)["notes"]])

    def test_drop_and_duplicate(self):
        nodes = self.start()
        for failpoint, program, code in (("raftlog/receive", "30%return", "lost_messages"),
                                         ("raftlog/duplicate", "return", "repeated_messages")):
            leader, victim, _ = self.healthy(nodes)
            self.arm(victim, failpoint, program)
            self.named(code, None, leader.address)
            self.arm(victim, failpoint, "off")


def crc32c(data):
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82f63b78 * (crc & 1)
    return crc ^ 0xffffffff


class Rejection(StatusTest):
    def block(self, nodes, *words):
        """Makes the next write fail on these nodes at every try, and returns the remedy once all are blocked."""
        for node in nodes:
            self.arm(node, "kv/stray", "return(sealed_write)")
        until(lambda: any("keeps failing" in node.ask("SET guilty 1") for node in nodes))
        until(lambda: (s := status(nodes[0].address, *words)).get("leader") and s["exit"] == 3
              and [t["code"] for t in s["troubles"]].count("blocked") == len(nodes), "the block")
        command = self.named("blocked", nodes[0], nodes[0].address, *words)["remedy"].splitlines()[-1]
        index = command.split("--index ")[1].split()[0]
        for node in nodes:  # A further try of that entry must fail too.
            self.arm(node, "kv/stray", f"return(sealed_write)[index={index}]")
        return command

    def test_the_printed_command_mends_the_cluster(self):
        self.expect(0, "^$", "rguard-kv keygen key")
        nodes = self.healthy(self.start("--key-file key", RGUARD_KV_DETECT="seal"), "--key-file key")
        self.expect(2, "does not block", f"rguard-reject --key-file key --index 2 {nodes[1].address}")
        command = self.block(nodes, "--key-file key")
        self.expect(0, "only its own command is dropped\n(?s:.*)no longer blocks", command)
        self.healthy(nodes, "--key-file key")
        until(lambda: any(node.ask("SET a 1") == "+OK" for node in nodes))
        until(lambda: [node.client().info("rejected") for node in nodes] == ["1"] * 3)

    def test_a_member_that_is_down_needs_force(self):
        *nodes, absent = self.healthy(self.start(RGUARD_KV_DETECT="seal"))
        absent.end()
        command = self.block(nodes).replace("rguard-reject", "rguard-kv reject")
        self.expect(2, f"member {absent.id} has not answered(?s:.*)--force", command)
        self.expect(0, "undoes a write(?s:.*)no longer blocks", command + " --force")
        nodes[1].end()
        until(lambda: status(nodes[0].address).get("leader", 1) is None)
        self.expect(4, "nothing has changed", f"rguard-reject --index 99 --timeout 0.1 {nodes[0].address}")

    def test_a_request_for_another_cluster_is_refused(self):
        node = KvNode(self).start(FAST)
        until(lambda: node.ask("DBSIZE") == ":0")
        body = struct.pack("<II24x8s4xIIQQQ", 0, 4, b"RGSTATUS", 2, 1, 0, 12345, 2)
        head, rest = struct.pack("<4sHHI", b"RGF1", 1, 32, len(body)), bytes(24) + body
        with socket.create_connection(("127.0.0.1", int(node.address.split(":")[1]))) as sock:
            sock.sendall(head + struct.pack("<I", crc32c(head + rest)) + rest)
            length, = struct.unpack_from("<I", sock.recv(40, socket.MSG_WAITALL), 8)
            self.assertIn(b"another cluster", sock.recv(length, socket.MSG_WAITALL))


class Credentials(StatusTest):
    def test_keys(self):
        for name in "key", "wrong":
            self.expect(0, "^$", f"rguard-kv keygen {name}")
        Path("both").write_text(Path("wrong").read_text() + Path("key").read_text())
        leader, victim, other = nodes = self.healthy(self.start("--key-file key"), "--key-file key")
        self.healthy(nodes, "--key-file both")
        for tool in "rguard-status --timeout 20", "rguard-reject --index 1":
            self.expect(1, "wrong key", f"{tool} --key-file wrong {leader.address}")
            self.expect(1, "neither key nor certificate", f"{tool} {leader.address}")
            self.expect(1, "absent", f"{tool} --key-file absent {leader.address}")
        victim.end()
        victim.start(FAST + "--key-file wrong", peers(nodes))
        self.named("refused", victim, leader.address, "--key-file key", text="wrong key")

    def issue(self, name, dns):
        self.expect(0, "^", "openssl req -x509 -newkey ed25519 -noenc -days 365 -CA node.pem -CAkey node.key "
                    f"-subj /CN=n -addext subjectAltName=DNS:{dns} -keyout {name}.key -out {name}.pem")
        return f"--cert {name}.pem --cert-key {name}.key --ca node.pem"

    def test_certificates_with_a_host_name_for_each_zone(self):
        def issue(id, *domains):
            return self.issue(id, ",DNS:".join(f"raftguard-{id}.{domain}.test" for domain in domains))
        first, second, third = self.three()
        own, other = issue(1, "orders", "zone-1"), issue(2, "orders", "zone-2")
        first.start(FAST + own)
        # So far "orders" may as well be the zone, and "zone-2" another cluster.
        self.expect(1, "^", f"rguard-status --timeout 20 {other} {first.address}")
        self.expect(0, "done", f"rguard-member {own} {first.address} add 2 {second.address}")
        for node, flags in (second, other), (third, issue(3, "orders", "zone-3")):
            node.start(FAST + flags, f"--address {node.address} --join {first.address}")
            until(lambda: status(own, first.address)["members"].get(node.id, {}).get("state") == "up")
        second.end(), third.end(), first.hang_up()
        self.expect(0, "leader", f"rguard-member {other} {first.address} list")
        for domains in ("billing", "zone-1"), ("zone-1", "billing"):
            self.expect(1, "cluster", f"rguard-status --timeout 20 {issue(4, *domains)} {first.address}")

    def test_certificates(self):
        issue = self.issue
        own = issue("own", "raftguard-1.prod")
        node = KvNode(self).start(FAST + own)
        for flags in own, issue("operator", "raftguard-9.prod"):
            until(lambda: status(flags, node.address).get("takes_writes"))
        self.expect(1, "cluster", f"rguard-status --timeout 20 {issue('alien', 'raftguard-1.test')} {node.address}")
        Path("index").touch()
        Path("ca.cnf").write_text("[a]\ndatabase=index\nserial=serial\npolicy=p\n"
                                  "copy_extensions=copy\n[p]\ncommonName=supplied\n")
        self.expect(0, "^", "openssl req -new -key own.key -subj /CN=n -addext subjectAltName=DNS:raftguard-1.prod "
                    "-out own.csr")
        self.expect(0, "^", "openssl ca -batch -config ca.cnf -name a -rand_serial -md sha256 -outdir . -cert node.pem "
                    "-keyfile node.key -startdate 20000101000000Z -days 2 -in own.csr -out own.pem")
        node.hang_up()
        self.named("certificate", node, flags, node.address, text="its certificate expires in 4")
        Path("own.pem").write_text("rubbish")
        node.hang_up()
        self.named("stale_credentials", node, flags, node.address)


class OtherPrograms(StatusTest):
    def test_earlier_releases(self):
        for release in "0.2", "0.1":
            with KvCluster(self, version=release).found() as cluster:
                *new, old = cluster.nodes
                for node in new:
                    node.end()
                    node.version = None
                    cluster.start(node)
                until(lambda: (s := status(new[0].address))["exit"] == 0 and s["members"][3]["release"] == release)
                refused = old.client().info("bad_frames")
                seen = until(lambda: (s := status(new[0].address))["exit"] == 0 and s)
                self.assertEqual((seen["survives"], seen["members"][3]["state"]), (1, "old"))
                self.assertEqual(old.client().info("bad_frames"), refused)

    def test_a_node_that_does_not_know_the_request(self):
        def reports(off):
            node = KvNode(self).start(FAST, off=off)
            return until(lambda: (s := status(node.address))["exit"] == 0 and s)["members"][1]["state"] == "up"
        self.only_with("status", reports)

    def test_hosts(self):
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        hosts = [Node(id, f"{id}.log") for id in (1, 2, 3)]
        for host, groups in zip(hosts, (8, 8, 7)):
            os.mkdir(str(host.id))
            host.spawn([BIN / "shards", host.id, groups, host.id, *addresses], stdin=subprocess.PIPE)
            self.addCleanup(host.process.stdin.close)
            self.addCleanup(host.kill)
        seen = until(lambda: (s := status(addresses[2])) and {t["group"] for t in s["troubles"]} == {8} and s)
        self.assertEqual(seen["exit"], 2)
        self.assertEqual([m["groups"] for m in seen["members"].values()], [8, 8, 7])
        self.assertIn("rguard-status --group 8 ", seen["troubles"][0]["remedy"])
        self.named("refused", hosts[2], "--group 8", addresses[0], text="group 8 is not open")
        until(lambda: status("--group 1", addresses[0]).get("survives") == 1)
        self.expect(64, "--group", f"rguard-reject --index 1 {addresses[0]}")
        self.expect(2, "does not block", f"rguard-reject --index 1 --group 1 {addresses[0]}")
        self.expect(64, "--group", f"rguard-member {addresses[0]} list")
        self.prints(0, "done", f"rguard-member --group 1 {addresses[0]} demote 3")
        self.prints(0, "standby", f"rguard-member --group 1 {addresses[0]} list")
        self.expect(0, "^(?!(?s:.*)standby)", f"rguard-member --group 2 {addresses[0]} list")


class Input(StatusTest):
    def test_text_from_a_node_is_escaped_and_quoted(self):
        node = KvNode(self).start(FAST + "--dir it's\x1b[2J$(é)")
        until(lambda: node.ask("SET a 1") == "+OK")
        self.arm(node, "wal/append", "errno(ENOSPC)")
        node.client().send("SET a 2")
        self.named("disk_full", node, node.address)
        self.assertIn(r"'it'\''s\x1b[2J$(é)'", run(f"rguard-status --timeout 20 {node.address}")[1])
        self.expect(1, "no groups", f"rguard-status --timeout 20 --group 1 {node.address}")
        self.expect(1, "no member has reported", f"rguard-status --timeout 0.2 {node.at}")
        node.kill()

    def test_usage(self):
        here = f"127.0.0.1:{free_port()}"
        for line in ("status", "status nowhere", f"status --force {here}", f"status --group 0 {here}",
                     f"status --timeout nan {here}", f"status --cert a {here}", f"status {here} --key-file",
                     f"reject {here}", f"reject --index -1 {here}", f"reject --index 1 --json {here}"):
            self.expect(64, "^rguard-(status|reject): ", f"rguard-{line}")
        self.expect(0, "^usage: rguard-kv reject --index", "rguard-kv reject --help")
