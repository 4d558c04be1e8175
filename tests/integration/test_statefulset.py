# SPDX-License-Identifier: Apache-2.0
"""deploy/statefulset.yml and deploy/Containerfile, without Kubernetes. Each pod has namespaces of its own and a root
that holds only what the recipe copies. Its user, command, environment, mounts and probes are read from those files.

RGUARD_STATIC names the static rguard-kv. Without it the ordinary one is used, and its libraries are copied too."""
import ctypes
import http.client
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import unittest
from collections.abc import Sequence
from pathlib import Path
from socket import create_connection

from cluster import BIN, PATIENCE, TREE, ClusterTest, Node, certify, needs, run, until
from observe import needs_to_run
from resp import Client

try:
    import yaml
except ImportError:
    raise unittest.SkipTest("needs python3-yaml")
needs("unshare", "nsenter", "setpriv", "ip", "ldd")

TEXT = Path(TREE, "deploy/statefulset.yml").read_text()
OBJECTS = list(yaml.safe_load_all(TEXT))
OWN_FLAGS = re.findall(r"- (\S+) # own flag", TEXT)
FOUND, = re.findall(r"kubectl exec rguard-kv-1 -- (.*)", TEXT)
SET, = [o["spec"] for o in OBJECTS if o["kind"] == "StatefulSet"]
POD = SET["template"]["spec"]
CONTAINER, = POD["containers"]
MOUNTS = {m["name"]: m["mountPath"] for m in CONTAINER["volumeMounts"]}
RECIPE = dict(re.findall(r"^([A-Z]+) (.*)", Path(TREE, "deploy/Containerfile").read_text(), re.M))
PROGRAM = Path(os.environ.get("RGUARD_STATIC", BIN / "rguard-kv")).resolve()
IDS = range(SET["ordinals"]["start"], SET["ordinals"]["start"] + SET["replicas"])
NAMESPACE = "shop"
IPV4, IPV6 = "192.0.2.", "2001:db8::"
PREFIXES = {IPV4: "/24", IPV6: "/64 nodad"}


def must(line):
    code, said = run(line)
    assert code == 0, said


def build_image(program: Path, network: str) -> None:
    assert RECIPE["FROM"] == "scratch"
    files = {name: name for name in re.findall(r"/\S+(?= \(0x)", run(f"ldd {program}")[1])}
    # Only by its cache does the loader find a library outside Debian's folders, such as the compiler's libgcc_s.
    if files:
        files["/etc/ld.so.cache"] = "/etc/ld.so.cache"
    files[RECIPE["COPY"].split()[1]] = program
    for inside, outside in files.items():
        Path(f"image{inside}").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(outside, f"image{inside}")
    for folder in "/proc", "/etc", *MOUNTS.values():
        Path(f"image{folder}").mkdir(exist_ok=True)
    Path("image/etc/hosts").write_text("".join(f"{network}{i} rguard-kv-{i}.{SET['serviceName']}\n" for i in IDS))


class Pod(Node):
    def __init__(self, test, id):
        super().__init__(id, f"{id}.log")
        self.test, self.host = test, f"{test.network}{id}"
        self.network = test.enterContext(subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"],
                                                          stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.network.stdout.readline()
        self.enter = f"nsenter --target {self.network.pid} --net"
        must(f"ip link add name pod{id} up master pods type veth peer name eth0 netns {self.network.pid}")
        for line in "link set lo up", f"addr add {self.host}{PREFIXES[test.network]} dev eth0", "link set eth0 up":
            must(f"{self.enter} ip {line}")
        self.new_volume()
        test.addCleanup(lambda: self.runs() and self.delete(signal.SIGKILL))

    def new_volume(self):
        shutil.rmtree(f"data{self.id}", ignore_errors=True)
        Path(f"data{self.id}/lost+found").mkdir(parents=True)
        os.chown(f"data{self.id}", 0, POD["securityContext"]["fsGroup"])
        os.chmod(f"data{self.id}", 0o2775)

    def start(self, without: Sequence[str] = ()) -> None:
        fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(self.id), "metadata.namespace": NAMESPACE}
        env = {e["name"]: fields[e["valueFrom"]["fieldRef"]["fieldPath"]] for e in CONTAINER["env"]}
        args = [re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], arg)
                for arg in CONTAINER["args"] if arg not in without]
        user, group = RECIPE["USER"].split(":")
        self.test.assertEqual(int(group), POD["securityContext"]["fsGroup"])
        script = (f"mount --bind -o ro image image; mount -t proc proc image/proc; "
                  f"mount --bind data{self.id} image{MOUNTS['data']}; "
                  f"mount --bind -o ro secret image{MOUNTS['secret']}; "
                  f'exec setpriv --no-new-privs unshare --root image --setuid {user} --setgid {group} "$@"')
        self.spawn([*self.enter.split(), "unshare", "--mount", "--pid", "--fork", "sh", "-ec", script, "sh",
                    *json.loads(RECIPE["ENTRYPOINT"]), *args, "--election=400", "--heartbeat=40"],
                   {"RGUARD_FOUNDING": "auto"})
        until(lambda: self.probe("startupProbe") == "ok")

    def main_pid(self):
        return int(self.proc(f"task/{self.process.pid}/children").read_text())

    def delete(self, how=signal.SIGTERM):
        os.kill(self.main_pid(), how)
        return self.process.wait(PATIENCE)

    def get(self, kind, path=None):
        get = CONTAINER[kind]["httpGet"]
        port, = [p["containerPort"] for p in CONTAINER["ports"] if p["name"] == get["port"]]
        connection = http.client.HTTPConnection(self.host, port, timeout=PATIENCE)
        self.test.addCleanup(connection.close)
        connection.request("GET", path or get["path"])
        with connection.getresponse() as reply:
            return reply.status, reply.read().decode().strip()

    def probe(self, kind, path=None):
        """Returns "ok", or the text of the refusal."""
        status, text = self.get(kind, path)
        return "ok" if status == 200 else text

    def ask(self, line):
        name = f"rguard-kv-{self.id}.rguard-kv.{NAMESPACE}.svc"
        client = Client(ssl.create_default_context(cafile="secret/tls.pem").wrap_socket(
            create_connection((self.host, 7201), PATIENCE), server_hostname=name))
        self.test.addCleanup(client.close)
        client("AUTH operate secret")
        return client(line)


class Kustomization(ClusterTest):
    def test_it_changes_only_names_and_the_image_and_drops_the_flags_of_rguard_kv(self) -> None:
        """So its pods run the command that StatefulSet.runs_tally() tries."""
        needs_to_run("unshare --net true")
        kubectl = "unshare --net kubectl"  # Some builds ask the user's cluster for its version before any command.
        if not shutil.which("kubectl") or "Kustomize Version: v5" not in run(f"{kubectl} version --client")[1]:
            self.skipTest("needs kubectl with kustomize 5")
        Path("folder").mkdir()
        for name in "kustomization.yaml", "statefulset.yml":
            shutil.copy(TREE / "deploy" / name, "folder")
        code, built = run(f"{kubectl} kustomize folder")
        self.assertEqual(code, 0, built)
        text = re.sub(r".*# own flag\n", "", TEXT).replace("image: rguard-kv", "image: registry.example.com/tally:1.0")
        expected = list(yaml.safe_load_all(text.replace("rguard-kv", "raftguard")))
        for each in expected:
            each["metadata"] |= {"namespace": "tally", "labels": {"app": "raftguard"}}
            for claim in each.get("spec", {}).get("volumeClaimTemplates", []):
                claim["metadata"]["labels"] = {"app": "raftguard"}
        self.assertCountEqual(yaml.safe_load_all(built), expected)


class StatefulSet(ClusterTest):
    network = IPV4

    def setUp(self):
        """The test moves into a network namespace of its own, in which a bridge joins the pods."""
        super().setUp()
        needs_to_run("unshare --mount --pid --fork --mount-proc true")
        new_network = 0x40000000
        if ctypes.CDLL(None).unshare(new_network) != 0 or run("ip link add name pods up type bridge")[0] != 0:
            self.skipTest("needs root, network namespaces and bridges")
        must("ip addr add 192.0.2.254/24 dev pods")
        os.umask(0o022)

    def prepare(self, program: Path, *secrets: str) -> None:
        """Builds the image of the program, and a secret with a key that it has made and these files."""
        build_image(program, self.network)
        Path("secret").mkdir()
        must(f"{program} keygen cluster.key")
        shutil.copy("cluster.key", "cluster.copy")
        volume, = POD["volumes"]
        for name in "cluster.key", *secrets:
            shutil.move(name, "secret")
            os.chown(f"secret/{name}", 0, POD["securityContext"]["fsGroup"])
            os.chmod(f"secret/{name}", volume["secret"]["defaultMode"])

    def test_founding_a_rolling_restart_and_a_lost_volume(self):
        def ready():
            until(lambda: all(pod.probe("readinessProbe") == "ok" for pod in pods), "all pods to be ready")

        def leader_says(line, answer):
            until(lambda: any(pod.ask(line) == answer for pod in pods), line)

        certify("tls", f"DNS:*.rguard-kv.{NAMESPACE}.svc")
        self.prepare(PROGRAM, "tls.pem", "tls.key", "users")
        pods = [Pod(self, id) for id in IDS]
        for pod in pods:
            pod.start()
            if pod is pods[0]:
                self.assertEqual((pod.probe("livenessProbe"), pod.probe("readinessProbe")), ("ok", "asking"))
                self.assertEqual(SET["podManagementPolicy"], "Parallel", "or else the second pod would never start")
                self.assertEqual(SET["updateStrategy"]["type"], "OnDelete", "a rollout would ignore an unready pod")
        must(f"nsenter --net --mount --pid --root --target {pods[0].main_pid()} {FOUND}")
        ready()
        leader_says("SET a 1", "+OK")
        # With TLS and peers, a node has every metric of an alert, but for archives, certificates, heap and service.
        alerts = Path(TREE, "deploy/alerts.yml").read_text()
        names = set(re.findall(r"raftguard_(?!archive_|certificate_|heap_|requests_)\w+", alerts))
        until(lambda: any(names <= set(re.findall(r"^\w+", pod.get("startupProbe", "/metrics")[1], re.M))
                          for pod in pods))
        until(lambda: any(re.match(rf"-MOVED \d+ rguard-kv-\d.rguard-kv.{NAMESPACE}.svc:7201", pod.ask("GET a"))
                          for pod in pods))
        for pod in reversed(pods):
            until(lambda: pod.probe("readinessProbe", "/stoppable") == "ok")
            self.assertEqual(pod.delete(), 0, pod.log.read_text())
            if pod is pods[0]:
                pod.new_volume()
            pod.start()
            ready()
        self.assertIn("\nkeys:1\r", pods[0].ask("INFO"))
        leader_says("GET a", "1")

    @unittest.skipIf("RGUARD_STATIC" in os.environ, "only rguard-kv is linked statically")
    def test_it_runs_a_program_of_rguard_main(self) -> None:
        self.runs_tally()

    @unittest.skipIf("RGUARD_STATIC" in os.environ, "only rguard-kv is linked statically")
    def test_it_runs_with_ipv6_alone(self) -> None:
        self.network = IPV6
        if run(f"ip addr add {IPV6}254{PREFIXES[IPV6]} dev pods")[0] != 0:
            self.skipTest("needs IPv6")
        self.runs_tally()

    @unittest.skipIf("RGUARD_STATIC" in os.environ, "only rguard-kv is linked statically")
    def test_a_member_says_that_its_name_is_on_loopback(self) -> None:
        self.prepare(BIN / "example-tally")
        hosts = Path("image/etc/hosts")
        hosts.write_text(hosts.read_text().replace(f"{IPV4}1 ", "127.0.1.1 "))
        pod = Pod(self, 1)
        pod.start([*OWN_FLAGS, "--bind=[::]:7101"])
        until(lambda: "listens on the loopback address 127.0.1.1" in pod.log.read_text())
        said = run(f"{pod.enter} {BIN}/rguard-status --key-file cluster.copy 127.0.1.1:7101")[1]
        self.assertIn("note loopback: member 1", said)

    def runs_tally(self) -> None:
        self.prepare(BIN / "example-tally")
        pods = [Pod(self, id) for id in IDS]
        for pod in pods:
            pod.start(OWN_FLAGS)
        # As through kubectl port-forward, the tool reaches only one pod, and not by its name.
        must(f"{pods[0].enter} {BIN}/rguard-member --key-file cluster.copy 127.0.0.1:7101 found")
        for count, pod in enumerate(pods, 1):
            until(lambda: pod.probe("readinessProbe") == "ok")
            with create_connection((pod.host, 7201), PATIENCE) as client, client.makefile() as replies:
                client.sendall(b"1\n")
                self.assertEqual(replies.readline(), f"{count}\n")
        self.assertEqual([pod.delete() for pod in pods], [0, 0, 0])
