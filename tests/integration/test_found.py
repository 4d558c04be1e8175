# SPDX-License-Identifier: Apache-2.0
"""By default an empty node waits, until its cluster is founded by rguard-member or by a call."""
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import (BIN, NO_WATCHDOG, PLAIN_BIN, TREE, Cluster, ClusterTest, KvNode, MainNode, Node, free_port,
                     peers, run, stays, until)
from status import status

DEFAULT = {"RGUARD_FOUNDING": ""}


def logged_command(node: Node) -> str:
    return str(until(lambda: re.search(r"found it once: (.*)", node.log.read_text()), "the command in the log")[1])


class Replicas(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.nodes = [MainNode(self, id) for id in (1, 2, 3)]

    def start(self, *nodes: MainNode, flags: str = "", members: str = "") -> None:
        for node in nodes:
            node.start(f"{NO_WATCHDOG} {flags}", members or peers(self.nodes), **DEFAULT)

    def found(self, node: MainNode, code: int = 0, pattern: str = "found: done", seconds: float = 30) -> None:
        self.expect(code, pattern, f"rguard-member --timeout {seconds} {node.address} found")

    def wait(self, *nodes: MainNode) -> None:
        stays(lambda: all((n.get("/live")[0], n.get("/ready")) == (200, (503, "asking\n")) for n in nodes),
              "nodes that are alive, and wait", 1)

    def test_a_cluster_is_founded_once_and_waits_again_without_its_volumes(self) -> None:
        self.start(*self.nodes)
        self.wait(*self.nodes)
        self.assertIn(f"rguard-member {self.nodes[1].address} found", str(status(self.nodes[1].address)))
        self.found(self.nodes[1])
        self.assertEqual(self.nodes[0].send("50"), "50")
        self.found(self.nodes[1], 2, "exists already; nothing has changed")
        for node in self.nodes:
            node.kill()
            node.dir.rename(f"volume{node.id}")
        self.start(*self.nodes)
        self.wait(*self.nodes)
        third = self.nodes[2]
        third.kill()
        shutil.rmtree(third.dir)
        Path("volume3").rename(third.dir)
        self.start(third)
        self.found(self.nodes[0], 2, "exists already; nothing has changed")
        for node in self.nodes[:2]:
            node.kill()
            shutil.rmtree(node.dir)
            Path(f"volume{node.id}").rename(node.dir)
            self.start(node)
        until(lambda: third.send("?") == "50", "the old sum")

    def test_all_nodes_get_the_command_at_once(self) -> None:
        self.start(*self.nodes)
        with ThreadPoolExecutor() as pool:
            results = list(pool.map(run, (f"rguard-member {node.address} found" for node in self.nodes)))
        self.assertIn(0, [code for code, _ in results])
        self.assertEqual(len({re.findall(r"cluster (\w{16})", said)[-1] for _, said in results}), 1, results)
        self.assertEqual([node.send("1") for node in self.nodes], ["1", "2", "3"])

    def test_a_command_that_has_failed_is_not_kept(self) -> None:
        *two, third = self.nodes
        self.start(*two)
        self.found(two[0], 4, "nothing has changed: node [23] at .* has not answered", 0.3)
        self.start(third)
        self.wait(*self.nodes)

    def test_a_restart_ends_the_command_and_the_next_one_finishes_it(self) -> None:
        for at in 0, 2:  # One node has written its first entry by then, and the other has not.
            self.nodes = first, second, third = [MainNode(self, id) for id in (1, 2, 3)]
            self.start(*self.nodes, flags="--election 1000")
            self.wait(*self.nodes)
            third.process.send_signal(signal.SIGSTOP)
            self.found(first, 5, "the outcome is not known", 0.1)
            until(lambda: second.get("/ready")[1] == "no leader\n", "a first entry")
            third.kill()
            self.start(third)
            self.wait(third)
            self.found(self.nodes[at])
            self.assertEqual(third.send("1"), "1")

    def test_never_and_another_list_refuse_it(self) -> None:
        first, second, third = self.nodes
        self.start(first, second)
        self.start(third, flags="--founding never")
        self.found(first, 2, "node 3 at .* has founding set to never")
        self.found(third, 2, "node 3 has founding set to never")
        for members in peers([first, third]), peers([first, MainNode(self, 2), third]):
            third.kill()
            self.start(third, members=members)
            until(lambda: "node 3 at" in (said := run(f"rguard-member --timeout 1 {first.address} found")[1])
                  and "was given another list of peers" in said, "a refusal")
        self.wait(*self.nodes)

    def test_one_node_with_all_empty_takes_no_other_along(self) -> None:
        first, *two = self.nodes
        self.start(first, flags="--founding all-empty")
        self.start(*two)
        self.wait(*two)
        self.found(first)

    def test_the_logged_command_founds_a_lone_node_with_a_key(self) -> None:
        self.shell("example-tally keygen \"ann's.key\"")
        for node in MainNode(self), KvNode(self):
            node.start("--key-file ann's.key", **DEFAULT)
            self.shell(logged_command(node), 0, "found: done; member 1 leads")
            until(node.leads)

    def test_the_environment_decides_where_no_flag_does(self) -> None:
        node = MainNode(self).start("--founding never", RGUARD_FOUNDING="all-empty")
        self.wait(node)
        self.found(MainNode(self).start(RGUARD_FOUNDING="never"), 2, "founding set to never")
        for wrong in "from-state", "sometimes":
            self.shell(f"RGUARD_FOUNDING={wrong} timeout 60 {MainNode(self).line('')}", 1,
                       f'RGUARD_FOUNDING is "{wrong}", and must be auto, all-empty, majority or never')

    def test_no_unit_or_manifest_chooses_a_founding(self) -> None:
        for file in (TREE / "deploy").glob("*.*"):
            self.assertNotRegex(file.read_text(), "(?i)founding", file)


class Call(ClusterTest):
    def test_a_program_founds_its_cluster(self) -> None:
        """It is examples/leaders.c, whose first node makes the call until that is done."""
        source = (TREE / "examples/leaders.c").read_text()
        for id in 1, 2, 3:
            source = source.replace(f":710{id}", f":{free_port()}")
        source = source.replace("int main(", """static int found(void *why, rguard_replica *rep)
            { return rguard_replica_found(rep, why, 512); }
            int main(""").replace("    for (;; sleep(1)) {", """
            for (int rv = 0; self->id == 1 && rv != -EEXIST; usleep(20000)) {
                rv = rguard_service_call(svc, found, why);
                warnx("found: %s", rv == 0 ? "begun" : why);
            }
            for (;; sleep(1)) {""").replace(".n_peers = 3,", ".n_peers = 3, .election_ms = 200, .heartbeat_ms = 20,")
        Path("program.c").write_text(source)
        lib = PLAIN_BIN.parent
        self.shell(f"cc -I{lib}/include program.c -o program -L{lib} -Wl,-rpath,{lib} -lraftguard")
        nodes = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes
        for node in nodes:
            Path(str(node.id)).mkdir()
            node.spawn(["./program", node.id, node.id], DEFAULT)
            if node.id < 3:
                until(lambda: re.search(f"found: node {node.id + 1} at .* has not answered", nodes[0].log.read_text()))
        until(lambda: all(re.search(r"^list: \d", node.log.read_text(), re.M) for node in nodes))
        self.assertRegex(nodes[0].log.read_text(), r"(?s)found: begun.*found: .*(exists|a cluster) already")


class Hosts(ClusterTest):
    """The program is examples/shards.c."""

    def setUp(self) -> None:
        super().setUp()
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.hosts = self.enterContext(Cluster(Node(id, f"{id}.log") for id in (1, 2, 3))).nodes

    def start(self, hosts: list[Node], groups: int) -> None:
        for host in hosts:
            Path(str(host.id)).mkdir(exist_ok=True)
            host.log.write_text("")
            host.spawn([BIN / "shards", host.id, groups, host.id, *self.addresses],
                       DEFAULT | {"SHARDS_ELECTION_MS": "200"}, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
            self.addCleanup(host.process.stdin.close)

    def works(self, group: int) -> bool:
        return not run(f"rguard-status --group {group} {self.addresses[0]}")[0]

    def test_they_are_founded_once_and_a_new_one_by_meeting_them(self) -> None:
        command = f"rguard-member {self.addresses[0]} found"
        self.start(self.hosts[:2], 2)
        self.assertEqual(logged_command(self.hosts[0]), command)
        self.expect(4, "host 3 at .* has not answered", command + " --timeout 0.3")
        for _ in range(2):  # Hosts that have waited are not founded by a restart.
            Cluster(self.hosts).kill()
            self.start(self.hosts, 2)
            until(lambda: command in str(status(self.addresses[0])))
            stays(lambda: not self.works(1), "no group", 1)
        self.assertEqual(self.hosts[0].log.read_text().count("found it once"), 1)
        self.expect(0, "found: done; hosts: 3", command)
        until(lambda: self.works(1) and self.works(2))
        self.expect(2, "is founded already; nothing has changed", command)
        # The third group is new, and so is one of its hosts.
        Cluster(self.hosts).kill()
        shutil.rmtree("3")
        self.start(self.hosts, 3)
        until(lambda: all(map(self.works, (1, 2, 3))))
        # They lose their volumes in turn, so each meets a founded host. The first two have seen the groups' data.
        for some in self.hosts[:2], self.hosts[2:]:
            Cluster(some).kill()
            for host in some:
                shutil.rmtree(str(host.id))
            self.start(some, 3)
            stays(lambda: not self.works(1), "no group", 1)
        # If the last host was leading the group, it has called the others before it was emptied too.
        until(lambda: re.search("group 1: (this group has had data|there is a cluster)", self.hosts[0].log.read_text()))
        Cluster(self.hosts).kill()
        for host in self.hosts:
            shutil.rmtree(str(host.id))
        self.start(self.hosts, 3)
        until(lambda: command in str(status(self.addresses[0])))
        stays(lambda: not self.works(1), "no group", 1)
