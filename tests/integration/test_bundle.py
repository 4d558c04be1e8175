# SPDX-License-Identifier: Apache-2.0
"""Violations leave bundles, and RGUARD_REPLAY applies them. docs/testing/replay.md has the case with ASan."""
import json
import os
import re
import shutil
import stat
import subprocess
import tempfile
import time
from pathlib import Path

from cluster import NO_WATCHDOG, PATIENCE, ClusterTest, KvNode, peers, run, until
from observe import await_event, events, needs_to_run
from test_restart import HEAP, Engine, Test, program


def bundles(node):
    return sorted(path.name for path in (node.home / "data").glob("*bundle-*"))


def bundle_of(node, n=1):
    """Waits until the node has announced `n` bundles, and returns the path of the last."""
    return Path(await_event(node, "bundle", n)["file"])


def replay(bundle, words, cwd=None, armed=False, address="127.0.0.1:1", **env):
    """Returns the exit code and the output. Without `cwd` it runs where there is no data directory."""
    cwd, scratch = Path(cwd or tempfile.mkdtemp(dir=".")), Path(tempfile.mkdtemp(dir=".")).resolve()
    if armed:
        (cwd / "armed").touch()
    done = subprocess.run([program(), "1", address, *words.split()], cwd=cwd, text=True, timeout=PATIENCE, input="",
                          env=os.environ | {"RGUARD_REPLAY": str(bundle), "TMPDIR": str(scratch), **env},
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert not list(scratch.iterdir()), "the scratch directory is left"
    return done.returncode, done.stdout


class Bundles(Test):
    REWINDS = "arena declares rewind"

    def ends(self, result, code, pattern):
        self.assertEqual(result[0], code, result[1])
        self.assertRegex(result[1], pattern)

    def put(self, node, bug="nothing"):
        return int(until(lambda: re.match(r"OK (\d+)", node.ask(f"put {bug}")))[1])

    def rolled_back(self, node):
        """Has one entry free a slot twice in its first try, and returns its index."""
        node.arm()
        node.ask("put once free_twice")
        return events(node, "violation")[-1]["index"]

    def test_a_rolled_back_violation_is_replayed_beside_its_running_node(self):
        node = self.alone(self.REWINDS + " snapshots")
        until(lambda: self.put(node) and list(node.home.glob("data/snapshot-*")))
        index = self.rolled_back(node)
        count = node.info()["count"]
        bundle = bundle_of(node)
        self.assertEqual((bundles(node), stat.S_IMODE(bundle.stat().st_mode)), ([f"bundle-{index}"], 0o600))
        self.assertIn(f"RGUARD_REPLAY={bundle} {program()}", node.said())
        self.ends(replay(bundle, self.REWINDS, node.home, True, node.peers), 1,
                  rf"(?s)to the snapshot.*free_twice.*the fault came in entry {index}: double_free\n$")
        self.ends(replay(bundle, self.REWINDS), 0, f"no fault .* entry {index}; the digest is {count:016x}")
        self.put(node)
        self.assertEqual(node.info()["violations"], 1)

    def test_a_fatal_fault_leaves_one_with_the_next_image(self):
        for bug, kind, words, env in ("wild", "wild", "restart", {}), ("overrun", "canary", "", HEAP):
            node = self.alone(words, env=env)
            self.assertEqual(node.once(bug), "ready")
            self.ends(replay(bundle_of(node), words, armed=True, **env), 1, f"the fault came in entry .*: {kind}\n$")

    def test_the_replay_of_a_late_finding_names_the_entry_that_wrote(self):
        env = HEAP | {"RGUARD_TEST_OFF": "heap_sweep,heap_sample", "RGUARD_ON_REPEAT": "stop"}
        node = self.alone("", env=env)
        self.put(node, "values")
        guilty = self.put(node, "value store 5 1")
        innocent = self.put(node) + 1
        node.send("put value renew 5")
        self.ends(replay(bundle_of(node), "", RGUARD_TEST_OFF="heap_sample", **HEAP), 1,
                  f"(?s)had, in entry {innocent}: .*allocated at:.*make_values.*#1 .*came in entry {guilty}: canary\n$")

    def test_a_fatal_fault_between_applies_leaves_one(self):
        node = self.alone("restart")
        index = self.put(node)
        node.ask("now wild")
        self.ends(replay(bundle_of(node), "restart"), 0, f"had, after entry {index}: violation=wild")

    def test_an_entry_that_ends_every_start_leaves_one(self):
        node = self.alone("restart", env={"RGUARD_ON_REPEAT": "stop"})
        node.send("put wild")
        self.assertEqual(node.exit_code(), 3)
        self.assertEqual(len(bundles(node)), 1)
        self.ends(replay(bundle_of(node), "restart"), 1, "(?s)store_wildly.*the fault came")

    def test_an_error_from_apply_leaves_one(self):
        node = self.alone("restart")
        self.assertEqual(node.once("refuse"), "ready")
        self.assertTrue(bundles(node))
        self.ends(replay(bundle_of(node), "restart", armed=True), 1,
                  r"(?s)had, in entry (\d+): apply\(\) returned -5 .*came in entry \1: apply\(\) returned -5 ")
        self.ends(run(f"rguard-backup check {bundle_of(node)}"), 0, r"RGUARD_REPLAY: apply\(\) returned -5 ")

    def test_a_rejected_entry_is_replayed_only_as_the_guilty_one(self):
        node = self.alone(self.REWINDS, env={"RGUARD_ON_REPEAT": "reject", **HEAP})
        node.send("put abort")
        node.shows(restarts=2, state="serving")
        self.ends(replay(bundle_of(node), self.REWINDS), 1, "the fault came")
        self.put(node)
        self.rolled_back(node)
        self.ends(replay(bundle_of(node, 2), self.REWINDS), 0, f"(?s)was rejected.*the digest is {3:016x}")

    def test_the_next_start_finishes_what_a_kill_has_interrupted(self):
        node = self.alone(self.REWINDS)
        index = self.rolled_back(node)
        node.kill()
        draft = node.home / f"data/tmp-bundle-{index}"
        if not draft.exists():
            (node.home / f"data/bundle-{index}").rename(draft)
        with draft.open("ab") as file:
            file.write(b"half a piece" * 1000)
        (node.home / "data/tmp-bundle-99").write_text("torn")
        node.start(self.REWINDS)
        until(lambda: bundles(node) == [f"bundle-{index}"])
        self.ends(replay(bundle_of(node), self.REWINDS, armed=True), 1, "double_free")

    def test_only_the_newest_are_kept(self):
        node, made = self.alone(self.REWINDS), []
        for n in range(1, 6):
            self.put(node)
            self.rolled_back(node)
            made.append(bundle_of(node, n).name)
        self.assertEqual(bundles(node), sorted(made[-4:]))

    def test_the_bound_of_bytes(self):
        node = self.alone(self.REWINDS, env={"RGUARD_BUNDLE_MIB": "1"})
        (node.home / "data/bundle-1").write_bytes(bytes(1 << 20))
        (node.home / "data/bundle-of-mine").touch()
        index = self.rolled_back(node)
        bundle_of(node)
        self.assertEqual(bundles(node), [f"bundle-{index}", "bundle-of-mine"])

        node = self.alone(self.REWINDS, env={"RGUARD_BUNDLE_MIB": "0"})
        self.rolled_back(node)
        self.assertRegex(node.said(), "no bundle is made .* exceed 0 MiB")
        self.assertEqual(bundles(node), [])

        node = Engine(self).start("", env={"RGUARD_BUNDLE_MIB": "-1"}, ready=False)
        self.assertEqual((node.exit_code(), node.said()), (3, "RGUARD_BUNDLE_MIB=-1: not a number of MiB\n"))

    def needs_small_disks(self):
        """Returns a program that runs the engine with a file system of its own for its data."""
        Path("small").write_text(f'#!/usr/bin/env -S unshare --mount sh\n'
                                 f'mount -t tmpfs -o size=48m none data && exec {program()} "$@"\n')
        Path("small").chmod(0o700)
        needs_to_run("unshare --mount mount -t tmpfs none .")
        return Path("small").resolve()

    def test_a_full_disk_is_cleared_of_bundles_at_the_start(self):
        self.needs_small_disks()
        for words, draft in ("", "tmp-bundle-7"), ("host", "groups/1/tmp-bundle-7"):
            node = Engine(self)
            script = ("mount -t tmpfs -o size=8m none data; " + "mkdir -p data/log data/groups/1; " * bool(words)
                      + f"head -c 1m /dev/zero >data/bundle-3; cat /dev/zero >data/{draft}; "
                      f"find data -name '*bundle*' | wc -l; {program()} 1 {node.peers} {words}; "
                      "find data -name '*bundle*'")
            done = subprocess.run(["unshare", "--mount", "sh", "-c", script], cwd=node.home, input="", text=True,
                                  capture_output=True, timeout=PATIENCE)
            self.assertEqual(done.stdout.split(), ["2"], done)

    def test_bundles_give_way_on_a_small_disk(self):
        small = self.needs_small_disks()

        def leave(mib):
            (data / "ballast").write_bytes(b"")
            (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free - (mib << 20)))

        node = self.alone(self.REWINDS, path=small)
        data = node.proc("cwd") / "data"
        first = data / f"bundle-{self.rolled_back(node)}"
        bundle_of(node)
        leave(30)  # The log and the next snapshot need 18 MiB.
        self.put(node)
        self.rolled_back(node)
        until(lambda: len(events(node, "bundle")) == 2 or "too little space to spare" in node.said())
        self.assertEqual(list(data.glob("*bundle*")), [first])
        leave(10)
        self.put(node)
        self.rolled_back(node)  # A tick looks at the disk before it begins a bundle.
        until(lambda: not first.exists(), "the bundle to make room")

    def test_a_group_leaves_room_for_the_others(self):
        small = self.needs_small_disks()
        node = self.alone("host " + self.REWINDS, path=small)
        until(lambda: node.ask("aside nothing").startswith("OK"))
        self.rolled_back(node)
        bundle_of(node)
        # This group needs 18 MiB, and the other a quarter of one.
        data = node.proc("cwd") / "data"
        (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free - (145 << 18)))
        self.put(node)
        index = self.rolled_back(node)
        said = until(lambda: re.search(f"the violation at entry {index}.*", node.said()))[0]
        self.assertIn("too little space to spare", said)

    def test_the_groups_of_a_host_write_in_turn(self):
        node = self.alone("host restart failpoints", env={"RGUARD_FAILPOINTS": "raftlog/bundle.write=@at(1)pause"})
        until(lambda: node.ask("aside nothing").startswith("OK"))
        self.assertEqual(node.once("refuse"), "ready")
        until(lambda: node.ask("aside nothing").startswith("OK"))
        self.assertEqual(node.once("refuse", "aside"), "ready")
        self.put(node)
        time.sleep(0.15)  # A group that does not wait begins within two heartbeats.
        self.assertEqual((len(list(node.home.glob("data/groups/*/tmp-bundle-*"))), bundles(node)), (2, []))

    def test_a_damaged_bundle_is_refused_by_name(self):
        node = self.alone(self.REWINDS)
        self.rolled_back(node)
        good, bad = bundle_of(node).read_bytes(), Path("bad").resolve()
        for content in good[:-1], good[:700], good + b"x", good[:-9] + b"?" + good[-8:], good[:40] + b"?" + good[41:]:
            bad.write_bytes(content)
            self.ends(replay(bad, self.REWINDS), 2, f"^raftguard: replay: {bad}: damaged or cut short .*\n$")
            self.ends(run(f"rguard-backup check {bad}"), 1, "damaged or cut short")
        self.ends(replay(program(), ""), 2, "not a bundle")
        self.ends(replay("/none", ""), 2, "/none: ")
        self.ends(run(f"rguard-backup restore {bundle_of(node)} new --id 1 --peers 1=127.0.0.1:1"), 1, "not a backup")
        described = json.loads(run(f"rguard-backup check --json {bundle_of(node)}")[1])
        self.assertIn("double_free", described["violation"].values())

    def test_a_durable_state_of_a_node_is_not_replaced(self):
        node = self.alone("durable restart")
        self.assertEqual(node.once("wild"), "ready")
        bundle = shutil.copy(bundle_of(node), Path("copy").resolve())
        self.put(node)
        node.kill()
        state = (node.home / "state").read_bytes()
        self.ends(replay(bundle, "durable", node.home), 2, "data belongs to a node")
        shutil.rmtree(node.home / "data")
        self.ends(replay(bundle, "durable", node.home), 2, "no replay has made")
        self.assertEqual((node.home / "state").read_bytes(), state)
        (node.home / "state").unlink()
        self.ends(replay(bundle, "durable", node.home), 0, "no fault")
        self.ends(replay(bundle, "durable", node.home, True), 1, "the fault came")

    def test_a_host_replays_in_the_group_of_the_bundle(self):
        node = self.alone("host " + self.REWINDS)
        index = self.rolled_back(node)
        self.assertEqual(bundle_of(node), node.home / f"data/bundle-1-{index}")
        self.ends(replay(bundle_of(node), "host " + self.REWINDS, node.home, True, node.peers), 1, "double_free\n$")

        keeps_files = "host arena journal"
        self.ends(replay(bundle_of(node), keeps_files, node.home), 2, "data belongs to a node")
        self.ends(replay(bundle_of(node), keeps_files), 0, "no fault")

        lone = self.alone(self.REWINDS)
        self.rolled_back(lone)
        self.ends(replay(bundle_of(lone), "host"), 2, "not of a group")


class Kv(ClusterTest):
    def test_both_engines_replay_a_snapshot_with_sessions(self):
        for self.engine in "arena", "lmdb":
            node = KvNode(self).start(NO_WATCHDOG + "--snapshot-threshold 8")
            client = until(lambda: re.fullmatch(r":(\d+)", node.ask("REGISTER")))[1]
            until(lambda: node.ask("SET a 1") == "+OK" and node.files("snapshot-*"), pause=0.05)
            # Without the snapshot's sessions, a replay would skip this write.
            self.assertEqual(node.ask(f"ONCE {client} 1 INCR n"), ":1")
            self.arm(node, "raftlog/rollback", "1*return")
            node.ask("SET b 2")
            bundle, = until(lambda: node.files("bundle-*"))
            digest = re.search(r"digest:(\w+)", node.ask("INFO"))[1]
            line = f"env RGUARD_REPLAY={bundle} {KvNode(self).line('')}"
            for _ in range(2):
                self.expect(0, f"(?s)to the snapshot.*the digest is {digest}", line)

    def test_damage_that_a_read_meets_leaves_one(self):
        self.engine = "arena"
        node = KvNode(self).start(NO_WATCHDOG)
        until(lambda: node.ask("SET a 1") == "+OK")
        self.arm(node, "kv/misread", "1*return")
        node.ask("GET a")
        bundle, = until(lambda: node.files("bundle-*"))
        self.expect(0, "had, after entry", f"env RGUARD_REPLAY={bundle} {KvNode(self).line('')}")

    def test_compaction_spares_the_snapshot_of_a_bundle(self):
        def three_more_snapshots():
            seen = set(node.files("snapshot-*"))
            enough = len(seen) + 3
            until(lambda: node.ask("SET a 1") and seen.update(node.files("snapshot-*")) or len(seen) >= enough)

        node = KvNode(self).start(NO_WATCHDOG + "--snapshot-threshold 2")
        three_more_snapshots()
        self.arm(node, "raftlog/bundle", "return")
        self.arm(node, "raftlog/rollback", "1*return")
        three_more_snapshots()
        three_more_snapshots()
        self.arm(node, "raftlog/bundle", "off")
        bundle, = until(lambda: node.files("bundle-*"))
        self.assertNotIn("at 0\n", run(f"rguard-backup check {bundle}")[1])

    def test_a_backup_names_the_damaged_snapshot_that_it_skips(self):
        node = KvNode(self).start(NO_WATCHDOG + "--snapshot-threshold 4")
        until(lambda: node.ask("SET a 1") and node.files("snapshot-*"))
        node.stop()
        newest = max(node.files("snapshot-*"))
        newest.write_bytes(b"?" + newest.read_bytes()[1:])
        self.expect(0, f"newest snapshot, at {int(newest.name.split('-')[1])}, is damaged and was skipped",
                    f"rguard-backup save {node.port} backup")

    def test_a_bundle_outlives_a_snapshot_from_the_leader(self):
        self.engine, flags = "arena", NO_WATCHDOG + "--snapshot-threshold 4"
        leader, follower, _ = nodes = self.settled_cluster(flags)
        self.arm(follower, "raftlog/bundle", "return")
        self.arm(follower, "raftlog/rollback", "1*return")
        until(lambda: leader.ask("SET a 1") and follower.files("tmp-bundle-*"))
        follower.stop()
        own = set(follower.files("snapshot-*"))
        for _ in range(32):  # The leader's log keeps 8 MiB before its older snapshot.
            until(lambda: any(node.ask("SET a " + "x" * 500000) == "+OK" for node in nodes if node.runs()))
        follower.start(flags, peers(nodes), RGUARD_FAILPOINTS="raftlog/bundle=return")
        # The bundle is held back until the follower has the leader's state, and has stored it.
        until(lambda: any(re.search(r"digest:\w+", node.ask("INFO"))[0] in follower.ask("INFO")
                          for node in nodes if node is not follower))
        until(lambda: set(follower.files("snapshot-*")) - own)
        self.arm(follower, "raftlog/bundle", "off")
        until(lambda: follower.files("bundle-*"))

    def test_a_rejection_is_kept_by_a_backup_and_stops_an_export(self):
        node = KvNode(self).start(NO_WATCHDOG, RGUARD_ON_REPEAT="reject")
        until(lambda: node.ask("SET a 1") == "+OK")
        self.arm(node, "raftlog/rollback", "2*return")
        self.assertRegex(node.ask("SET a 2"), "^-")
        until(lambda: node.ask("GET a") == "1")
        node.stop()
        self.expect(5, "rejects an earlier entry", f"rguard-wal export {node.port} --raft-uv exported")
        self.expect(0, "^", f"rguard-backup save {node.port} backup")
        new = KvNode(self)
        self.expect(0, "^", f"rguard-backup restore backup {new.port} --id 1 --peers 1={new.address}")
        new.start(NO_WATCHDOG)
        self.assertEqual(until(lambda: re.fullmatch(r"\d", new.ask("GET a") or ""))[0], "1")
