# SPDX-License-Identifier: Apache-2.0
"""The arguments, the output and the exit codes of rguard-status and rguard-reject, and what they make of a network.

test_troubles.py has the troubles of single members, and test_advice.py follows the remedies.
"""
import contextlib
import json
import os
import socket
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import BIN, NO_WATCHDOG, KvCluster, MainNode, Node, RaftCluster, free_port, member_list, peers, run, until
from status import StatusTest, Troubled, lengthy, status


class Hooked(MainNode):
    """A node of tests/integration/main_program.c."""
    program = "main-program"


class Verdicts(StatusTest):
    def test_members_fail_one_by_one(self):
        leader, victim, other = self.cluster()
        first = "(?m)^ID +ADDRESS +ROLE +STATE +LAG +APPLY LAG"
        self.prints(0, f"{first} +DISK FREE +LAST VIOLATION +TOLERATED +CANNOT REACH", f"rguard-status {other.address}")
        self.prints(0, first, f"rguard-member {other.address} list")
        self.prints(0, "takes writes, and survives 1 more failure", f"rguard-status --timeout 20 {other.address}")
        with victim.frozen(), ThreadPoolExecutor() as pool:
            # The connection that this call makes is then reset, which says nothing about a key or a release.
            patient = pool.submit(status, "--timeout 20", victim.address, other.address)
            self.prints(2, f"{victim.address} +voter +hung", f"rguard-status --timeout 0.3 {other.address}")
            victim.kill()
        self.assertEqual(patient.result()["members"][victim.id]["state"], "down")
        until(lambda: (s := status(other.address))["exit"] == 2
              and (s["survives"], s["members"][other.id]["cannot_reach"]) == (0, [victim.id]))
        leader.kill()
        self.assertIn("rguard-recover", self.named("no_majority", None, other.address)["remedy"])
        self.assertEqual((self.seen["exit"], self.seen["takes_writes"]), (3, False))
        self.assertNotIn("rguard-member", json.dumps(self.seen), "that command needs a leader")
        self.expect(1, "connection refused", f"rguard-status {leader.address}")

    def test_checks_that_members_do_without_are_one_line_and_no_trouble(self):
        def lines():
            return [line for line in run(f"rguard-status {nodes[0].address}")[1].splitlines() if "checked" in line]
        nodes = RaftCluster(self, kind=MainNode).found().nodes
        seen = until(lambda: (s := status(nodes[0].address))["exit"] == 0 and s)
        self.assertEqual(([member["unchecked"] for member in seen["members"].values()], lines()), ([[]] * 3, []))

        nodes = [Hooked(self, id) for id in (1, 2, 3)]
        for node in nodes:
            node.start(NO_WATCHDOG, peers(nodes), PROGRAM="no-digest" if node.id > 1 else "")
        seen = until(lambda: (s := status(nodes[0].address))["exit"] == 0 and s)
        self.assertEqual(seen["members"][2]["unchecked"], ["digest", "digest_snapshot", "guarded_heap"])
        self.assertEqual(lines(), ["Not checked: results (no digest) on 2,3; "
                                   "the content of snapshots (no digest_snapshot); memory (no guarded heap)."])

    def test_rguard_kv_has_the_tools_as_commands(self):
        with KvCluster(self).found() as cluster:
            leader, victim, other = cluster.roles()
            victim.kill()
            self.prints(2, f"{victim.address} +voter +down", f"rguard-kv status {other.address}")
            self.prints(0, f"{victim.id} +voter +down", f"rguard-kv member --at {other.at} list")
            self.expect(0, "^usage: rguard-kv reject --index", "rguard-kv reject --help")
            leader.kill()
            other.kill()  # It may have taken over meanwhile, and would then list the members at once.
            cluster.start(other)
            with subprocess.Popen([BIN / "rguard-kv", "member", "--at", other.at, "list"], stderr=subprocess.PIPE) as p:
                self.assertIn(b"waiting for a leader", p.stderr.readline())
                self.assertIn(b"STATE", p.stderr.readline())
                p.kill()


class Networks(StatusTest):
    def connected(self, nodes):
        seen = until(lambda: (s := status(nodes[0].address)).get("survives") and s)
        return sorted(nodes, key=lambda node: node.id != seen["leader"])

    @lengthy
    def test_partitions_delay_and_flipped_bits(self):
        """The tool has the id 0, so the partitions spare it."""
        self.network = intact = lambda a, b, data: data
        nodes = self.relayed(lambda *piece: self.network(*piece))
        self.named("udp_blocked", nodes[0], nodes[0].address)
        for cut in (lambda ends: 0 not in ends and victim.id in ends), (lambda ends: ends[0] and ends[1] == victim.id):
            leader, victim, other = self.connected(nodes)
            self.network = lambda *ends: b"" if cut(ends[:2]) else ends[2]
            self.named("no_leader", victim, other.address)
            self.named("unreachable", None, other.address, text=f"member {victim.id}")
            self.network = intact
        leader, victim, other = self.connected(nodes)
        self.network = lambda a, b, data: data[:-1] + bytes([data[-1] ^ 1]) if a and b == victim.id else data
        self.named("bad_frames", victim, other.address)
        self.network = lambda a, b, data: victim.id in (a, b) and time.sleep(0.02) or data
        self.named("slow_network", victim, other.address)

    @lengthy
    def test_answers_to_slices_and_to_a_followers_own_commits_are_no_duplicates(self):
        def is_quiet():
            return "repeated_messages" not in [note["code"] for note in status(leader.address)["notes"]]

        def is_quiet_after_large_writes():
            with ThreadPoolExecutor(3) as pool:
                return all(pool.map(leader.send, "5" * 111)) and is_quiet()
        leader, follower, _ = self.cluster("--election 1000 --heartbeat 100")
        for _ in range(110):
            leader.send("1"), follower.send("?")
        self.assertTrue(is_quiet())
        until(is_quiet_after_large_writes)


def crc32c(data):
    crc = 0xffffffff
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82f63b78 * (crc & 1)
    return crc ^ 0xffffffff


class Rejection(StatusTest):
    def test_a_member_that_is_down_needs_force(self):
        self.expect(0, "^$", "troubled-program keygen key")
        key = "--key-file key"
        *nodes, absent = self.cluster(f"{key} --on-repeat tolerate", RESTARTS="1", DEADLINE_MS="1000")
        self.expect(2, "does not block", f"rguard-reject {key} --index 2 {absent.address}")
        absent.end()
        with contextlib.suppress(ConnectionError):
            nodes[0].send("6")
        until(lambda: (s := status(key, nodes[0].address)).get("leader") and s["exit"] == 3
              and [t["code"] for t in s["troubles"]].count("blocked") == 2, "the block")
        command = self.named("blocked", nodes[0], key, nodes[0].address)["remedy"].splitlines()[-1]
        self.prints(2, f"member {absent.id} has not answered(?s:.*)--force", command)
        self.expect(0, "undoes a write(?s:.*)no longer blocks", command + " --force")
        nodes[1].end()
        until(lambda: status(key, nodes[0].address).get("leader", 1) is None)
        self.expect(4, "nothing has changed", f"rguard-reject {key} --index 99 --timeout 0.1 {nodes[0].address}")

    def test_a_request_for_another_cluster_is_refused(self):
        node = Troubled(self).start(NO_WATCHDOG)
        self.healthy([node])
        body = struct.pack("<II24x8s4xIIQQQ", 0, 4, b"RGSTATUS", 2, 1, 0, 12345, 2)
        head, rest = struct.pack("<4sHHI", b"RGF1", 1, 32, len(body)), bytes(24) + body
        with socket.create_connection(("127.0.0.1", int(node.address.split(":")[1]))) as sock:
            sock.sendall(head + struct.pack("<I", crc32c(head + rest)) + rest)
            length, = struct.unpack_from("<I", sock.recv(40, socket.MSG_WAITALL), 8)
            self.assertIn(b"another cluster", sock.recv(length, socket.MSG_WAITALL))


class Credentials(StatusTest):
    def test_keys(self):
        for name in "key", "wrong":
            self.expect(0, "^$", f"troubled-program keygen {name}")
        Path("both").write_text(Path("wrong").read_text() + Path("key").read_text())
        leader, victim, other = nodes = self.cluster("--key-file key")
        self.healthy(nodes, "--key-file both")
        for tool in "rguard-status --timeout 20", "rguard-reject --index 1":
            self.expect(1, "wrong key", f"{tool} --key-file wrong {leader.address}")
            self.expect(1, "neither key nor certificate", f"{tool} {leader.address}")
            self.expect(1, "absent", f"{tool} --key-file absent {leader.address}")
        victim.end()
        victim.start(NO_WATCHDOG + "--key-file wrong", peers(nodes))
        self.named("refused", victim, leader.address, "--key-file key", text="wrong key")

    def issue(self, name, dns):
        self.expect(0, "^", "openssl req -x509 -newkey ed25519 -noenc -days 365 -CA node.pem -CAkey node.key "
                    f"-subj /CN=n -addext subjectAltName=DNS:{dns} -keyout {name}.key -out {name}.pem")
        return f"--cert {name}.pem --cert-key {name}.key --ca node.pem"

    def test_certificates_with_a_host_name_for_each_zone(self):
        def issue(id, *domains):
            return self.issue(id, ",DNS:".join(f"raftguard-{id}.{domain}.test" for domain in domains))
        first, second, third = (Troubled(self, id) for id in (1, 2, 3))
        own, other = issue(1, "orders", "zone-1"), issue(2, "orders", "zone-2")
        first.start(NO_WATCHDOG + own)
        # So far "orders" may as well be the zone, and "zone-2" another cluster.
        self.expect(1, "^", f"rguard-status --timeout 20 {other} {first.address}")
        self.expect(0, "done", f"rguard-member {own} {first.address} add 2 {second.address}")
        for node, flags in (second, other), (third, issue(3, "orders", "zone-3")):
            node.start(NO_WATCHDOG + flags, f"--address {node.address} --join {first.address}")
            until(lambda: status(own, first.address)["members"].get(node.id, {}).get("state") == "up")
        second.end(), third.end(), first.hang_up()
        self.expect(0, "leader", f"rguard-member {other} {first.address} list")
        for domains in ("billing", "zone-1"), ("zone-1", "billing"):
            self.expect(1, "cluster", f"rguard-status --timeout 20 {issue(4, *domains)} {first.address}")

    def test_certificates(self):
        issue = self.issue
        own = issue("own", "raftguard-1.prod")
        node = Troubled(self).start(NO_WATCHDOG + own)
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


class Arguments(StatusTest):
    def test_text_from_a_node_is_escaped_and_quoted(self):
        node = Troubled(self).start(NO_WATCHDOG + "--dir it's\x1b[2J$(é)", DEADLINE_MS="100")
        self.healthy([node])
        self.arm(node, "wal/append", "errno(ENOSPC)")

        def has_met_the_disk():
            node.send("1")  # On a busy machine, a write may pass its deadline before it reaches the log.
            return any(trouble["code"] == "disk_full" for trouble in status(node.address)["troubles"])

        until(has_met_the_disk, "disk_full")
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

    def printed(self, line, code):
        return json.loads(self.shell(f"{BIN}/{line} 2>/dev/null", code))

    def test_json_is_printed_when_nobody_answers(self):
        address = f"127.0.0.1:{free_port()}"
        seen = self.printed(f"rguard-status --json {address}", 1)
        self.assertEqual((seen["takes_writes"], seen["members"], seen["troubles"][0]["text"]),
                         (None, [], f"{address}: connection refused"))
        for line in f"status --key-file absent {address}", f"member {address} list":
            self.assertEqual(self.printed(f"rguard-{line} --json", 1)["members"], [])

    @lengthy
    def test_a_member_that_is_just_restarting_is_awaited(self):
        def is_found():
            with ThreadPoolExecutor() as pool:
                early = pool.submit(status, node.address)
                time.sleep(0.3)  # The tool has been refused by then.
                node.start()
            node.stop()
            return bool(early.result()["members"])
        node = Troubled(self)
        until(is_found)

    def test_lists_and_the_environment(self):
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
