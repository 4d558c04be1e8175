# SPDX-License-Identifier: Apache-2.0
"""Two clusters that stem from one: a lost majority beside its successor, and a copy beside its original."""
import shutil
import signal

from cluster import NO_WATCHDOG, ClusterTest, EngineNode, RaftCluster, member_list, peers, run, stays, until
from relay import Relay
from status import StatusTest, status
from test_host_repair import HostTest

FOR_GOOD = "--new-cluster --accept-data-loss"


def is_replaced(node):
    return "replaced" in node.troubles()


def forwarder(test, id, target):
    """Returns a node that never runs, and whose address leads to `target`."""
    front = EngineNode(test, id)
    host, port = target.address.split(":")
    Relay(front).back = host, int(port)
    return front


class Replaced(StatusTest):
    def setUp(self):
        super().setUp()
        self.old = RaftCluster(self).found()
        self.old.write(5)
        self.old.converge()
        self.old.kill()
        self.survivor, *self.lost = self.old.nodes

    def recover(self, words=""):
        self.shell(f"rguard-recover {self.survivor.dir} {FOR_GOOD} {words}")

    def start_survivor(self, flags=""):
        self.old.start(self.survivor, members=peers([self.survivor]), flags=flags)
        until(lambda: self.survivor.answers("SET new 1") == ["+OK"], "the successor")

    def serve_nobody(self, *nodes):
        for node in nodes:
            until(lambda: is_replaced(node), f"node {node.id} to stop")
            self.assertEqual(node.get("/ready"), (503, "replaced\n"))
            self.assertEqual(node.get("/stoppable")[0], 200)
            for reply in node.answers("GET k0", "SET k0 lost"):
                self.assertRegex(reply, "^-")

    def resume(self):
        self.expect(0, "member 2 resumes.*\nmember 3 resumes.*\nresume: done",
                    f"rguard-member {self.lost[0].address} resume")

    def test_a_lost_majority_stops_until_it_is_resumed(self):
        self.recover()
        self.start_survivor()
        with self.unchanged("; ".join(f"rguard-wal export {node.dir} | cksum" for node in self.lost)):
            self.old.start(*self.lost, flags="--election 3000")
            self.serve_nobody(*self.lost)
            self.old.kill()
            self.old.start(*self.lost)
            self.serve_nobody(*self.lost)
            stays(lambda: not any(node.leads() for node in self.lost), "no leader", 1.2)
            remedy = self.named("replaced", self.lost[0], self.lost[0].address)["remedy"]
            self.assertRegex(remedy, f"--join(?s:.*)rguard-member {self.lost[0].address} resume")
            self.assertEqual(self.seen["exit"], 3)
            self.lost[1].kill()
            self.assertNotIn("--new-cluster", str(status(self.lost[0].address)))
        self.old.start(self.lost[1])
        self.start_survivor()
        self.expect(2, "still answers at .*: stop it first", f"rguard-member {self.lost[0].address} resume")
        self.survivor.kill()
        self.resume()
        self.old.write()
        self.old.check()
        self.expect(2, "no member that answers is replaced", f"rguard-member {self.lost[0].address} resume")
        self.expect(64, "unexpected", f"rguard-member {self.lost[0].address} resume 2")
        self.old.kill()
        self.start_survivor()
        self.old.start(*self.lost)
        until(lambda: self.lost[0].answers("SET old 1") == ["+OK"], "the old cluster")

    def test_a_serving_cluster_stops_although_only_one_member_reaches_its_successor(self):
        """The survivor has been recovered twice, the first time without its metadata."""
        self.old.start(*self.lost)
        self.old.write()
        leader = self.old.leader()
        (self.survivor.dir / "meta").unlink()
        self.recover()
        self.recover()
        firewall = Relay(self.survivor)
        firewall.barred = leader.id
        self.start_survivor(firewall.bind)
        self.serve_nobody(*self.lost)
        self.assertNotEqual(leader.info()["role"], "leader")
        self.survivor.kill()
        self.resume()
        self.old.check()

    def test_a_replaced_member_joins_its_successor_or_is_recovered_itself(self):
        joins, other = self.lost
        self.recover()
        self.start_survivor()
        self.old.start(*self.lost)
        self.serve_nobody(*self.lost)
        joins.kill()
        shutil.rmtree(joins.dir)
        self.old.start(joins, members=f"--address {joins.address} --join {self.survivor.address}")
        until(lambda: joins.answers("GET new") == ["1"], "the successor's state")
        self.named("replaced", other, other.address)  # The successor has more members than answer for the old cluster.
        other.kill()
        self.shell(f"rguard-recover {other.dir} {FOR_GOOD}")
        self.old.start(other, members=peers([other]))
        until(lambda: other.answers("GET k0") == ["v0"], "a cluster of its own")

    def goes_on_beside(self, sign):
        self.old.start(*self.lost)
        until(lambda: sign() or self.lost[0].answers("SET old 1") is None, "the clusters to meet")
        stays(lambda: not any(map(is_replaced, self.lost)), "the old cluster", 0.3)
        until(lambda: self.lost[0].answers("SET old 2") == ["+OK"], "the old cluster")

    def test_a_trial_at_another_address_stops_nobody(self):
        """The survivor's old address even leads to it."""
        old_address, self.survivor.address = self.survivor.address, EngineNode(self).address
        self.recover(f"--addresses {member_list([self.survivor])}")
        self.start_survivor(f"--bind {old_address}")
        self.survivor.address = old_address
        self.goes_on_beside(lambda: "other_cluster" in self.survivor.troubles())

    def test_a_restored_cluster_stops_nobody(self):
        node = self.survivor
        self.shell(f"rguard-backup save {node.dir} backup; rm -r {node.dir}; "
                   f"rguard-backup restore backup {node.dir} --id 1 {peers([node])}")
        self.start_survivor()
        self.goes_on_beside(lambda: "answers for another cluster" in self.lost[0].log.read_text())


class ReplacedGroup(HostTest):
    def test_only_the_recovered_group_stops(self):
        survivor, *lost = self.c.nodes
        self.c.come_to_rest()
        for node in self.c.nodes:
            self.c.end(node, signal.SIGKILL)
        self.expect(0, "^", f"rguard-recover {survivor.folder}/groups/2 {FOR_GOOD}")
        self.start(*self.c.nodes)
        address = lost[0].command[5]
        self.c.until("the group to stop", lambda: self.c.run(0.1) and 2 == sum(
            member["state"] == "replaced" for member in status(f"--group 2 {address}")["members"].values()))
        self.assertIn("replaced", run(f"rguard-status {address}")[1])
        self.c.check_all()
        self.stop(survivor)
        self.expect(0, "resume: done", f"rguard-member --group 2 {address} resume")
        self.c.until("the old group", lambda: self.c.run(0.1) and status(f"--group 2 {address}")["exit"] == 2)


class Callee(StatusTest):
    def test_a_copy_does_not_reach_a_member_of_its_original(self):
        original, copy = RaftCluster(self).found(), RaftCluster(self)
        original.write(5)
        original.converge()
        original.stop()
        victim = original.nodes[2]
        copy.nodes[2] = forwarder(self, 3, victim)
        for node, source in zip(copy.nodes[:2], original.nodes):
            shutil.copytree(source.dir, node.dir)
            self.shell(f"rguard-recover {node.dir} --addresses {member_list(copy.nodes)}")
            copy.start(node)
        copy.write(20, 10)
        with self.unchanged(f"rguard-wal export {victim.dir} | cksum"):
            original.start(victim)
            self.named("mistaken_caller", victim, victim.address)
            stays(lambda: victim.info()["leader_id"] == "0", "no leader", 1.2)
            self.assertEqual({m["address"] for m in status(victim.address)["members"].values()},
                             {node.address for node in original.nodes})
        original.start(*original.nodes[:2])
        original.write()
        original.check()


class OtherRoutes(ClusterTest):
    def test_founders_behind_nat_know_each_other_by_other_addresses(self):
        cluster = RaftCluster(self)
        outside = [forwarder(self, node.id, node) for node in cluster.nodes]
        for _ in range(2):
            for node in cluster.nodes:
                cluster.start(node, members=peers([node if other.id == node.id else other for other in outside]))
            cluster.settle().write()
            cluster.check()
            self.assertEqual([node.metrics()["strangers_total"] for node in cluster.nodes], [0, 0, 0])
            cluster.kill()

    def test_a_join_through_a_balancer_and_a_member_that_gets_a_second_name(self):
        cluster = RaftCluster(self, NO_WATCHDOG).found()
        balancer, new = forwarder(self, 0, cluster.leader()), cluster.new_node()
        cluster.start(new, members=f"--address {new.address} --join {balancer.address}")
        cluster.write()
        cluster.check()
        cluster.change(f"move {new.id} {forwarder(self, new.id, new).address}")
        cluster.write()
        cluster.check()
