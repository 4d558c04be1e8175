# SPDX-License-Identifier: Apache-2.0
"""The keys, certificates and users of rguard-kv: changes without a signal, expiry, and OpenSSL's FIPS mode."""
import fcntl
import os
import re
import signal
import ssl
import time
import urllib.request
from pathlib import Path

from cluster import OPERATOR, PROTECTED, TLS, TREE, ClusterTest, KvNode, certify, free_port, needs, peers, run, until
from cluster import user_line

needs("cc")
STAND_IN = TREE / "tests/integration/few_algorithms.c"
NEW = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc"


def issue(path, days, names="IP:127.0.0.1,DNS:raftguard-1.test"):
    """Makes PATH.pem and PATH.key with the authority node.pem."""
    code, said = run(f"{NEW} -CA node.pem -CAkey node.key -days {days} -subj /CN=a -addext subjectAltName={names} "
                     f"-keyout {path}.key -out {path}.pem")
    assert code == 0, said


class Changes(ClusterTest):
    def metrics(self):
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.http}/metrics") as page:
            return {name: int(n) for name, n in re.findall(r"^raftguard_(\S+) (\d+)$", page.read().decode(), re.M)}

    def days(self, prefix, kind="own"):
        at = self.metrics()[f'{prefix}certificate_expiry_timestamp_seconds{{certificate="{kind}"}}']
        return round((at - time.time()) / 86400)

    def publish(self, version, days, user):
        """Replaces the files as Kubernetes does, by one rename of a link."""
        os.mkdir(version)
        issue(f"{version}/tls", days)
        Path(version, "users").write_text(user_line(user, "operate"))
        for file in Path(version).iterdir():
            file.chmod(0o440)
        os.symlink(version, "new")
        os.rename("new", "data")

    def start(self):
        self.http = f"127.0.0.1:{free_port()}"
        return KvNode(self).start("--cert data/tls.pem --cert-key data/tls.key --ca node.pem --users data/users "
                                  f"--client-cert data/tls.pem --client-key data/tls.key --metrics {self.http}")

    def test_both_ports_follow_their_files(self):
        self.publish("first", 5, "ann")
        node = self.start()
        self.assertEqual([self.days(""), self.days("client_"), self.days("", "authority")], [5, 5, 30])
        self.publish("second", 9, "operate")
        until(lambda: [self.days(""), self.days("client_")] == [9, 9])
        until(lambda: run(f"rguard-kv member list --at {node.at} {OPERATOR}")[0] == 0, "the new user")
        self.assertEqual(ssl.get_server_certificate((node.host, node.port)), Path("data/tls.pem").read_text())
        for name in "data/tls.pem", "data/users":
            os.chmod(name, 0o640)
            os.truncate(name, 100)
        until(lambda: node.log.read_text().count("stays in use") == 3)
        self.assertEqual([self.metrics()[f"{port}credentials_stale"] for port in ("", "client_")], [1, 1])
        self.expect(0, "leader", f"rguard-kv member list --at {node.at} {OPERATOR}")

    def test_a_file_that_cannot_be_opened_holds_up_neither_clients_nor_the_exit(self):
        certify("other")
        node = KvNode(self).start("--client-cert other.pem --client-key other.key --founding never")
        self.addCleanup(signal.signal, signal.SIGIO, signal.signal(signal.SIGIO, signal.SIG_IGN))

        def lease():
            """While this process has the lease, an open() by another one waits."""
            try:
                return fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK) == 0
            except BlockingIOError:
                return False
            except OSError as error:
                self.skipTest(f"no leases here: {error}")
        file = self.enterContext(open("other.key"))
        until(lease)
        until(lambda: "BREAKER" in "".join(line for line in Path("/proc/locks").read_text().splitlines()
                                           if f" {node.process.pid} " in line))
        self.assertEqual(ssl.get_server_certificate((node.host, node.port)), Path("other.pem").read_text())
        self.assertEqual(node.end(), 0)


class Fips(ClusterTest):
    """With OpenSSL's FIPS provider if it is installed or in OPENSSL_MODULES, and else with few_algorithms.c."""

    def setUp(self):
        super().setUp()
        modules = os.environ.get("OPENSSL_MODULES") or run("openssl info -modulesdir")[1].strip()
        head = "openssl_conf = init\nconfig_diagnostics = 1\n[init]\nproviders = providers\n"
        if Path(modules, "fips.so").exists():
            self.expect(0, "^", f"openssl fipsinstall -module {modules}/fips.so -out module.cnf")
            text = ("alg_section = alg\n[alg]\ndefault_properties = fips=yes\n[providers]\n"
                    f"fips = fips_sect\nbase = base\n[base]\nactivate = 1\n{Path('module.cnf').read_text()}")
        else:
            self.expect(0, "^", f"cc -Werror -shared -fPIC -o few.so {STAND_IN} -lcrypto")
            text = f"[providers]\nfew = few\n[few]\nmodule = {os.getcwd()}/few.so\nactivate = 1\n"
        Path("fips.cnf").write_text(head + text)
        Path("none.cnf").write_text(head + "[providers]\nbase = base\n[base]\nactivate = 1\n")
        self.expect(0, "^", "rguard-kv keygen key")

    def test_a_node_in_fips_mode_and_one_that_prefers_x25519_form_a_cluster(self):
        for id in 1, 2:
            issue(id, 1, f"DNS:raftguard-{id}.test")
        for flags in "--key-file key", "--cert {0}.pem --cert-key {0}.key --ca node.pem":
            nodes = [KvNode(self, 1), KvNode(self, 2)]
            nodes[0].start(f"{PROTECTED} {flags.format(1)}", peers(nodes), OPENSSL_CONF="fips.cnf")
            nodes[1].start(f"{PROTECTED} {flags.format(2)}", peers(nodes))
            until(lambda: "+OK" in [node.ask("SET a 1") for node in nodes])
        self.expect(0, "leader", f"env OPENSSL_CONF=fips.cnf rguard-kv member list --at {nodes[1].at} {OPERATOR}")

    def test_the_client_port_still_refuses_slow_key_exchanges(self):
        node = KvNode(self).start(f"{TLS} --founding never", OPENSSL_CONF="fips.cnf")
        self.assertNotEqual(run(f"openssl s_client -groups P-521 -connect {node.at}")[0], 0)

    def test_errors_name_their_cause(self):
        line, off = KvNode(self).line, "fips_groups"
        self.expect(1, "OpenSSL offers no key exchange",
                    f"env OPENSSL_CONF=fips.cnf RGUARD_TEST_OFF={off} {line('--key-file key')}")
        for flags in "--key-file key", TLS:
            self.expect(1, "check the providers.*no ciphers", f"env OPENSSL_CONF=none.cnf {line(flags)}")
        if run("env OPENSSL_CONF=fips.cnf openssl genpkey -algorithm ed25519")[0] == 0:
            return  # Newer FIPS providers allow Ed25519.
        self.expect(0, "^", "openssl req -x509 -newkey ed25519 -noenc -subj /CN=a -keyout ed.key -out ed.pem "
                    "-addext subjectAltName=DNS:raftguard-1.test")
        for flags in "--cert ed.pem --cert-key ed.key --ca ed.pem", "--client-cert ed.pem --client-key ed.key":
            self.expect(1, "ed.pem.*FIPS mode", f"env OPENSSL_CONF=fips.cnf {line(flags)}")
