# SPDX-License-Identifier: Apache-2.0
"""Backups and new addresses. These need no namespaces."""
import json
import os
import shutil
import signal
import subprocess
import threading

from cluster import BIN, until
from network import run
from workload import LoadedCluster

BACKUP, RECOVER = BIN / "rguard-backup", BIN / "rguard-recover"


def refused(why, *command, code=1, **env):
    done = subprocess.run(map(str, command), capture_output=True, text=True, env=os.environ | env)
    assert done.returncode == code and why in done.stderr, done


def refuses_to_start(node, why):
    node.start()
    assert node.ended() == 1 and why in node.log.read_text()


def restoring(file, node):
    return BACKUP, "restore", file, node.dir, "--id", node.id, "--peers", node.cluster.peers()


def restore(file, c):
    first, *others = c.nodes
    id = json.loads(run(*restoring(file, first), "--json"))["cluster"]
    for node in others:
        run(*restoring(file, node), "--cluster", id)
    return id


def churn(node, stop):
    """Fills segments as fast as it can."""
    with node.client() as client:
        while not stop.is_set():
            client.all(*[["SET", "ballast", "x" * 50000]] * 8)


def backup_under_load(network):
    old = LoadedCluster(network, [1], snapshots=200).start()
    node, stop = old.nodes[0], threading.Event()
    load = threading.Thread(target=churn, args=(node, stop), daemon=True)
    load.start()
    until(lambda: not (node.dir / f"{1:020}.wal").exists(), "a segment to go")
    for n in range(5):
        file, keys, index = network.folder / f"{n}.backup", old.acknowledged(), int(node.info("commit_index"))
        assert json.loads(run(BACKUP, "save", node.dir, file, "--json"))["last_index"] >= index
    stop.set()
    load.join()
    old.kill()
    new = LoadedCluster(network, [4, 5, 6])
    id = restore(file, new)
    new.start().verify(keys)
    assert {node.info("cluster") for node in new.nodes} == {id}


def restored_clusters_are_new(network):
    """The backup has no snapshot, so its log tells of the old members and their id."""
    old, file = LoadedCluster(network, [1, 2, 3], snapshots=10**6).start(), network.folder / "backup"
    leader = old.goes_on()
    keys = list(leader.acknowledged)
    run(BACKUP, "save", leader.dir, file)
    old.kill()
    new = LoadedCluster(network, [1, 2, 3], snapshots=10**6)
    ids = set()
    for kept in "old", "twin":
        for node in new.nodes:
            node.dir.rename(node.dir.with_name(kept))
        ids.add(id := restore(file, new))
    assert len(ids) == 2
    new.start()
    third = new.nodes[2]
    for kept in "old", "twin":
        third.kill()
        shutil.rmtree(third.dir)
        third.dir.with_name(kept).rename(third.dir)
        third.start()
        until(lambda: int(third.info("strangers") or 0), "a refusal")
    third.kill()
    shutil.rmtree(third.dir)
    third.start()
    new.verify(keys)
    assert third.info("cluster") == id


def backup_refusals(network):
    old = LoadedCluster(network, [1], snapshots=10**6).start()
    file, other = network.folder / "a", network.folder / "b"
    source, keys = old.nodes[0].dir, old.acknowledged()
    run(BACKUP, "save", source, file)
    old.goes_on()
    old.kill()
    refused("exists", BACKUP, "save", source, file)
    refused("no log", BACKUP, "save", network.folder, other)
    refused("too large", "prlimit", "--fsize=1000", BACKUP, "save", source, other)
    assert not list(network.folder.glob("b*"))
    run(BACKUP, "save", source, other)
    with open(source / f"{1:020}.wal", "r+b") as segment:
        os.pwrite(segment.fileno(), b"rot", 4096 + 600)
    refused(".wal", BACKUP, "save", source, network.folder / "c")

    first, second = LoadedCluster(network, [2, 3]).nodes
    id = json.loads(run(*restoring(file, first), "--json"))["cluster"]
    refused("not empty", *restoring(file, first))
    refused("member 2 first", *restoring(file, first), "--cluster", id)
    refused("member 2 first", *restoring(file, second))
    refused("not made of this backup", *restoring(other, second), "--cluster", id)
    second.port += 1
    refused("with these peers", *restoring(file, second), "--cluster", id)
    other.write_bytes(file.read_bytes()[:-1])
    refused("cut short", *restoring(other, second), "--cluster", id)
    assert not second.dir.exists()

    new = LoadedCluster(network, [4])
    node = new.nodes[0]
    refused("", *restoring(file, node), code=-signal.SIGKILL, RGUARD_FAILPOINTS="raftlog/restore=20*off->kill")
    refuses_to_start(node, "has not finished")
    for command in restoring(file, node), (RECOVER, node.dir), (BACKUP, "save", node.dir, network.folder / "c"):
        refused("has not finished", *command)
    shutil.rmtree(node.dir)
    restore(file, new)
    new.start().verify(keys)


def readdress(c):
    for node in c.nodes:
        run(RECOVER, node.dir, "--addresses", c.peers())


def settled(c):
    """The logs have the addresses, and are enough for the next start."""
    until(lambda: not any((node.dir / "addresses").exists() for node in c.nodes), "the lists to go")
    c.verify()
    c.kill()
    for node in c.nodes:
        members = json.loads(run(RECOVER, node.dir, "--json"))["members"]
        assert ",".join(f"{m['id']}={m['address']}" for m in members) == c.peers()


def addresses_with_unequal_logs(network):
    """One member needs a snapshot, one has entries that nobody else has; and each takes another's address."""
    c = LoadedCluster(network, [1, 2, 3], snapshots=100).start()
    c.roles()[-1].kill()
    c.goes_on(writes=600)
    leader, follower = c.roles()
    follower.kill()
    refused("in use", RECOVER, leader.dir, "--addresses", c.peers())
    leader.kill()
    one, two, three = (node.machine for node in c.nodes)
    one.ipv4, two.ipv4, three.ipv4 = two.ipv4, three.ipv4, one.ipv4
    refused("is not in the list", RECOVER, leader.dir, "--addresses", f"{leader.id}={leader.address}")
    refused("not ID=HOST:PORT", RECOVER, leader.dir, "--addresses", c.peers() + "0")
    refused("already in use", RECOVER, leader.dir, "--addresses", f"{c.peers()},4={leader.address}")
    readdress(c)
    os.truncate(leader.dir / "addresses", 100)
    refuses_to_start(leader, "--addresses again")
    readdress(c)
    for node in set(c.nodes) - {leader}:
        node.start()
    c.goes_on()
    leader.start()
    settled(c)
    c.start().verify()


def addresses_of_a_latecomer(network):
    """Its list is out of date when it comes: the leader has moved again."""
    c = LoadedCluster(network, [1, 2, 3, 4, 5]).start()
    c.kill()
    for node in c.nodes:
        node.port += 1
    readdress(c)
    *early, late = c.nodes
    listed = (late.dir / "addresses").read_bytes()
    for node in early:
        node.start()
    mover = c.roles()[-1]
    mover.kill()
    (mover.dir / "addresses").write_bytes(listed)  # It may have been killed before it deleted its list.
    mover.port += 1
    c.member("move", mover.id, mover.address)
    mover.join(c.goes_on())
    c.member("lead", mover.id)
    late.start()
    c.member("lead", late.id)
    settled(c)


def addresses_and_an_emptied_member(network):
    """The snapshot that it is sent has the old ones."""
    c = LoadedCluster(network, [1, 2, 3], snapshots=100).start()
    c.goes_on(writes=300)
    with c.goes_on().client() as client:
        client.all(*[["SET", "ballast", "x" * 1_000_000]] * 10)  # the log no longer begins at 1
    c.goes_on(writes=300)
    c.kill()
    c.options += ["--snapshot-threshold", 10**6]
    for node in c.nodes:
        node.port += 1
    readdress(c)
    emptied = c.start().roles()[-1]
    until(lambda: not any((node.dir / "addresses").exists() for node in c.nodes), "the lists to go")
    emptied.kill()
    run("rm", "-r", emptied.dir)
    emptied.start()
    until(lambda: emptied.info("standing") == "member", "it to be whole")
    c.verify()


def address_of_a_lone_member(network):
    c = LoadedCluster(network, [1]).start()
    c.kill()
    c.nodes[0].port += 1
    readdress(c)
    settled(c.start())


CASES = (backup_under_load, restored_clusters_are_new, backup_refusals,
         addresses_with_unequal_logs, addresses_of_a_latecomer, addresses_and_an_emptied_member,
         address_of_a_lone_member)
