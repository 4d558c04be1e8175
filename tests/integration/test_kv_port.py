# SPDX-License-Identifier: Apache-2.0
"""The client port of rguard-kv: TLS, users, and what strangers can cost."""
import contextlib
import ctypes
import os
import resource
import socket
import ssl
import unittest
from pathlib import Path

from cluster import OPERATOR, PROTECTED, TLS, ClusterTest, KvNode, certify, needs, run, until, user_line
from resp import Client

needs("redis-cli", "ip")


class Tls(ClusterTest):
    def test_redis_cli_logs_in_with_a_line_that_the_tool_made(self):
        line = self.expect(0, "^ann write pbkdf2-sha256 600000 ", "rguard-kv user ann write", "sesame\n")
        Path("users").write_bytes(f"\ufeff# staff\r\n\r\n{line.strip()}\r\n".encode())
        cli = f"redis-cli --tls --cacert node.pem -p {KvNode(self).start(PROTECTED).port}"
        self.expect(0, "NOAUTH", f"{cli} GET a")
        until(lambda: "OK" in run(f"{cli} --user ann --pass sesame SET a 1")[1])

    def test_pipelines_and_large_values_keep_their_order(self):
        node, value = KvNode(self).start(PROTECTED), os.urandom(1 << 19).hex()
        until(lambda: node.ask("SET a 1") == "+OK")
        client = node.client(None)
        client.send("AUTH write secret", f"SET a {value}", *["GET a"] * 8, "SET a 2", "AUTH read secret", "DEL a",
                    *["GET a"] * 1500, "QUIT")
        for expected in ["+OK", "+OK", *[value] * 8, "+OK", "+OK", "-NOPERM DEL needs a user who may write",
                         *["2"] * 1500, "+OK", ""]:
            self.assertTrue(client.reply() == expected, expected[:50])

    def test_plain_text_and_older_versions_are_refused(self):
        node = KvNode(self).start(TLS)
        self.assertNotIn("PONG", Client(node.socket())("PING"))
        self.expect(1, "protocol version", f"openssl s_client -tls1_2 -connect {node.at}")
        self.assertEqual(node.client().info("tls_failures"), "2")
        self.assertIn("client 127.0.0.1 has failed at TLS", node.log.read_text())

    def test_the_tool_verifies_authority_and_name(self):
        certify("other")
        tool = f"rguard-kv member list --at {KvNode(self, host='127.0.0.2').start(PROTECTED).at} {OPERATOR}"
        self.expect(1, "certificate is refused: self", f"{tool} --tls-ca other.pem")
        self.assertIn("address mismatch", run(tool)[1])

    def test_sighup_takes_a_new_certificate_but_no_faulty_file(self):
        node = KvNode(self).start(PROTECTED, NOTIFY_SOCKET=None)  # Under systemd, SIGHUP always reloads.
        old = until(node.client)
        certify("node", "IP:127.0.0.1,DNS:localhost")
        self.assertIn("read again", node.hang_up())
        for name in "node.key", "users":
            Path(name).write_text("rubbish")
            self.assertRegex(node.hang_up(), f"{name}.*stays in use")
        self.assertEqual(old("PING"), "+PONG")
        self.expect(0, "leader", f"rguard-kv member list --at localhost:{node.port} {OPERATOR}")

    def test_bad_files_are_refused_before_anything_is_made(self):
        node, line = KvNode(self), user_line("a", "read")
        certify("other")
        self.expect(1, "other.key: not the", node.line("--client-cert node.pem --client-key other.key"))
        self.expect(64, "go together", node.line("--client-cert node.pem"))
        os.chmod("node.key", 0o644)
        self.expect(1, "chmod 600", node.line(TLS))
        for text, why in [("", "no users"), (line * 2, "users:2: .*twice"), (line[:-3], "damaged"),
                          ("a read secret", "not a line"), (user_line("a", "rule"), "read, write"),
                          ("x" * 5000, "too long"), ("\0", "not text")]:
            Path("users").write_text(text)
            self.expect(1, why, node.line("--users users"))
        self.assertFalse(Path(str(node.port)).exists())
        self.expect(1, "password", "rguard-kv user a read", "\n")
        self.expect(64, "a name", "rguard-kv user a#b read")


class Users(ClusterTest):
    def test_rights(self):
        def refused(off):
            node = KvNode(self).start("--users users", off=off)
            reader, writer = node.client("read"), node.client("write")
            until(lambda: writer("SET a 1") == "+OK")
            self.assertEqual(reader("GET a"), "1")
            return all(client(line).startswith("-NOPERM") for client, line in [
                (reader, "SET a 2"), (reader, "DEL a"), (writer, "FLUSHALL"), (writer, "MEMBER LIST"),
                (writer, "SHUTDOWN")]) and node.ask("FLUSHALL") == "+OK"
        self.only_with("kv_rights", refused)

    def test_a_stranger_is_told_nothing(self):
        node = KvNode(self).start("--users users")
        node.client("read")
        client = node.client(None)
        for line in "PING", "INFO", "GET", "SET a 1", "NONSENSE", "SHUTDOWN", "MEMBER LIST":
            self.assertEqual(client(line), "-NOAUTH Authentication required.")
        for line in "AUTH read wrong", "AUTH nobody secret", "AUTH read secret\0":
            self.assertEqual(client(line), "-WRONGPASS invalid username-password pair")
        self.assertEqual(client.reply(), "")

    def test_sighup_disconnects_a_user_who_is_gone(self):
        Path("more").write_text(Path("users").read_text() + user_line("ann", "read"))
        node = KvNode(self).start("--users more", NOTIFY_SOCKET=None)
        other, ann = until(node.client), node.client("ann")
        Path("more").write_text(Path("users").read_text())
        node.hang_up()
        self.assertIn("WRONGPASS", other("AUTH ann secret"))
        self.assertEqual(ann("PING"), "")

    def test_guessing_holds_up_neither_the_loop_nor_other_hosts(self):
        def overtakes():
            node = KvNode(self).start("--users users")
            guessers = [node.client(None, "127.0.0.2") for _ in range(8)]
            honest = node.client()
            with node.frozen():
                for guesser in guessers:
                    guesser.send("AUTH nobody guess")
            honest("PING")
            honest.send("AUTH operate secret", "INFO")
            self.assertEqual(honest.reply(), "+OK")
            return "auth_failures:8" not in honest.reply()
        Path("users").write_text(user_line("operate", "operate", 100000))
        until(overtakes)


class Strangers(ClusterTest):
    def test_they_cannot_send_much(self):
        client = KvNode(self).start("--users users").client(None)
        with contextlib.suppress(ConnectionError):
            client.send("SET a " + "x" * 100000)
        self.assertEqual(client.reply(), "")

    def test_they_give_way_when_the_server_is_full(self):
        resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048))
        node = KvNode(self).start("--users users")
        with contextlib.ExitStack() as crowd:
            user = node.client()
            for _ in range(1023):
                crowd.enter_context(node.socket())
                user("PING")
            self.assertEqual([node.client(None)("AUTH read secret"), user("PING")], ["+OK", "+PONG"])

    def test_the_loop_turns_between_their_handshakes(self):
        def turns():
            node = KvNode(self).start(PROTECTED)
            crowd = [node.socket() for _ in range(100)]
            user = node.client()
            with node.frozen():
                for sock in crowd:
                    sock.sendall(hello + b"\x17\x03\x03\x00\x20" + bytes(32))
                user.send("PING")
            user.reply()
            return user.info("tls_failures") != "100" and until(lambda: user.info("connected_clients") == "1")
        wire = ssl.MemoryBIO()
        with contextlib.suppress(ssl.SSLWantReadError):
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), wire, server_hostname="a").do_handshake()
        hello = wire.read()
        until(turns)


class OffLoopback(ClusterTest):
    """In a network namespace of its own, which this process does not leave again."""
    HERE, THERE = "192.0.2.1", "192.0.2.2"

    @classmethod
    def setUpClass(cls):
        new_network = 0x40000000
        if ctypes.CDLL(None).unshare(new_network) != 0:
            raise unittest.SkipTest("this machine allows no network namespace")
        for line in "link set lo up", f"addr add {cls.HERE} dev lo", f"addr add {cls.THERE} dev lo":
            assert run(f"ip {line}")[0] == 0

    def test_tls_and_users_are_needed(self):
        node = KvNode(self, host=self.HERE)
        for flags in TLS, "--users users", "--key-file key":
            self.expect(1, "off loopback, clients need", node.line(flags))
        certify("node", f"IP:{self.HERE}")
        self.assertEqual(node.start(PROTECTED).client(source=self.THERE)("PING"), "+PONG")
        self.expect(1, "needs --tls-ca", f"rguard-kv member list --at {node.at} --user a --password-file password")

    def test_localhost_needs_no_hosts_file(self):
        Path("bare").write_text('mount --bind /dev/null /etc/hosts && ! getent hosts localhost && exec "$@"')
        if run("unshare --mount sh bare true")[0] != 0:
            self.skipTest("localhost cannot be hidden from the resolver here")
        node = KvNode(self).start()
        self.expect(0, "leader", f"unshare --mount sh bare rguard-kv member list --at localhost:{node.port}")

    def test_an_old_command_line_serves_only_its_machine(self):
        node = KvNode(self, host=self.HERE).start()
        self.assertEqual(node.ask("PING"), "+PONG")
        self.assertRegex(node.client(source=self.THERE)("PING"), "^-DENIED")

    def test_ipv6(self):
        if not socket.has_dualstack_ipv6() or "::1" not in run("ip addr")[1]:
            self.skipTest("no IPv6")
        self.expect(0, r"\[::1\]:", f"rguard-kv member list --at {KvNode(self, host='[::1]').start().at}")
