# SPDX-License-Identifier: Apache-2.0
"""Starts and snapshots of a service on its own thread, in real processes of threaded_engine.c."""
import ctypes
import errno
import os
import shutil
import struct

import test_service_faults
from cluster import free_port, run
from observe import await_event, events
from test_service_faults import Service


def snapshots(node):
    return sorted(node.home.glob("data/snapshot-*"))


def index_of(file):
    return int(file.name.split("-")[1])


def rot(files):
    """Flips a bit in the last byte of the engine's data."""
    for file in files:
        data = bytearray(file.read_bytes())
        size, _, configuration, version = struct.unpack_from("<QQQI", data, 24)
        data[56 + 8 * version + configuration + size - 1] ^= 1
        file.write_bytes(data)


class Test(test_service_faults.Test):
    def save(self, *nodes):
        """Writes once, and has each node take a snapshot. Returns the index of the first one's."""
        count = nodes[0].put()
        for node in nodes:
            node.shows(count=count)
            code, said = node.snapshot()
            self.assertEqual(code, 0, said)
        return index_of(snapshots(nodes[0])[-1])


class SlowLoad(Test):
    def writes_go_on(self, words):
        other, loader, down = self.services(words)
        down.kill()
        for end in loader.close, loader.kill:
            self.save(loader)
            end()
            # A durable state that is still there would need no load.
            (loader.home / "state").unlink(missing_ok=True)
            (loader.home / "hold").touch()
            # The other member restarts too, so that it needs a vote.
            other.close()
            self.says(loader.start(words, ready=False), r"load\(\) of \d+ on a worker")
            count = other.start(words).put()
            other.reports("member 2: it loads its snapshot, and votes and stores entries")
            (loader.home / "hold").unlink()
            self.assertEqual(loader.line(), "ready", loader.said())
            self.assertEqual(loader.info()["read"], "OK")
            loader.shows(count=count, restarts=0)

    def test_writes_go_on_while_one_member_is_down_and_another_loads(self):
        self.writes_go_on("")

    def test_so_they_do_with_a_durable_engine(self):
        self.writes_go_on("durable")

    def test_the_defaults_of_0_5_load_on_the_loop(self):
        node, *_ = self.services("defaults=500")
        index = self.save(node)
        self.assertIn(f"load() of {index}\n", node.close().start("defaults=500").said())

    def test_a_durable_state_that_is_kept_is_not_loaded(self):
        node, *_ = self.services("durable")
        self.save(node)
        self.assertEqual(node.close().start("durable").put(), 3)
        self.assertNotIn("load() of", node.said())


class FailedLoad(Test):
    def falls_back(self, spoil, words="short_log"):
        """Spoils the newest snapshot of a member, and later both of them, before it starts."""
        node, *_ = nodes = self.services(words)
        self.save(node)
        for bad in 1, 2:
            indexes = self.save(node), self.save(*nodes)
            count = node.info()["count"]
            spoil(node.close(), snapshots(node)[-bad:], indexes[-bad])
            node.start(words)
            if bad == 1:
                self.assertIn(f"load() of {indexes[0]} on a worker", node.said())
                self.assertFalse(events(node, "no_state"))
            else:
                await_event(node, "no_state")
            (node.home / "load_fails").unlink(missing_ok=True)
            node.shows(count=count, restarts=0)
            self.assertFalse(events(node, "resync"))

    def test_a_rotten_snapshot_gives_way_to_an_older_one_or_a_peers(self):
        self.falls_back(lambda node, files, index: rot(files), "short_log large")

    def test_so_does_one_that_is_read_in_one_piece_with_its_header(self):
        self.falls_back(lambda node, files, index: rot(files))

    def test_so_does_one_that_the_engine_refuses(self):
        def refuse(node, files, index):
            (node.home / "load_fails").write_text(f"{errno.EINVAL} {index}")
        self.falls_back(refuse)

    def test_the_errors_are_those_of_0_5(self):
        node, *_ = self.services()
        self.save(node)
        files = snapshots(node.close())
        for error, name in (errno.ENOMEM, "EIO"), (errno.ENOSPC, "ENOSPC"), (errno.ENOTSUP, "EIO"):
            (node.home / "load_fails").write_text(f"{error} 1")
            texts = set()
            for words in "defaults=500", "defaults=700":
                self.assertEqual(node.start(words, ready=False).line(), name, node.said())
                self.assertEqual(node.exit_code(), 3)
                self.assertEqual(node.said().count("load() of"), 1)
                self.assertRegex(node.said(), f"threaded: raft_start: .*{os.strerror(error)}")
                texts.add(node.said().partition("threaded: ")[2])
            self.assertEqual(len(texts), 1, texts)
        self.assertEqual(snapshots(node), files)
        (node.home / "load_fails").unlink()
        self.assertEqual(node.start().put(), 3)


class WrongLoad(Test):
    def test_the_member_that_has_not_restarted_keeps_its_state(self):
        right, *others = nodes = self.services("short_log")
        for _ in range(3):
            self.save(*nodes)
        for node in nodes:
            (node.home / "load_errs").touch()
        for node in others:
            node.close().start("short_log")
        for node in others:
            # Its own two snapshots have mismatched by then, and one that it has asked for.
            await_event(node, "wrong_load", nth=3)
            node.shows(read="RGUARD_ESTATE", restarts=0)
        self.assertEqual(right.put(), 5)
        # They ask for a newer snapshot too, which nobody is left to confirm.
        self.says(right, "no peer confirms the snapshot")
        self.assertNotIn("load() of", right.said())
        right.reports("member 2: its engine's load or save is wrong")
        for node in others:
            (node.close().home / "load_errs").unlink()
            node.start("short_log").shows(count=5)
        right.shows(count=5, restarts=0)
        self.assertNotIn("load() of", right.said())

    def test_a_leaders_snapshot_that_mismatches_displaces_nothing(self):
        for words in "short_log", "short_log durable":
            with self.subTest(words):
                *others, late = nodes = self.services(words)
                for _ in range(2):
                    self.save(*nodes)
                files = snapshots(late.close())
                for _ in range(3):
                    self.save(*others)
                with others[0].frozen(), others[1].frozen():
                    (late.start(words).home / "load_errs").touch()
                self.assertGreater(await_event(late, "wrong_load")["index"], index_of(files[-1]))
                await_event(late, "no_state")
                self.assertEqual(snapshots(late)[:2], files)
                (late.home / "load_errs").unlink()
                late.shows(count=6)


class ShortDisk(Test):
    KINDS = "short_log large", "short_log large defaults=500", "short_log large durable"

    def cramped(self, words):
        """Returns a member that has two snapshots, and less free space than one takes. All members are down."""
        new_mounts = 0x20000
        if ctypes.CDLL(None).unshare(new_mounts) != 0 or run("mount --make-rprivate /")[0] != 0:
            self.skipTest("this machine allows no mount namespace")
        node, *_ = nodes = self.services(words)
        for _ in range(3):
            self.save(node)
        for each in nodes:
            each.close()
        (node.home / "state").unlink(missing_ok=True)
        data = node.home / "data"
        before = data.rename(node.home / "before")
        data.mkdir()
        self.assertEqual(run(f"mount -t tmpfs -o size=16m,mode=700 tmpfs {data}")[0], 0)
        self.addCleanup(run, f"umount --lazy {data}")
        shutil.copytree(before, data, dirs_exist_ok=True)
        (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free - (1 << 19)))
        self.assertEqual(len(snapshots(node)), 2)
        return node

    def test_the_older_snapshot_stays_until_a_load_has_matched(self):
        for words in self.KINDS:
            with self.subTest(words):
                node = self.cramped(words)
                files = snapshots(node)
                (node.home / "load_errs").touch()
                await_event(node.start(words), "no_state")
                self.assertEqual(snapshots(node.close()), files)
                # The log has stayed too, so the older snapshot was tried.
                self.assertTrue(events(node, "wrong_load", index=index_of(files[0])))
                (node.home / "load_errs").unlink()
                self.assertEqual(snapshots(node.start(words).close()), files[1:])

    def test_a_load_that_lacks_space_gets_that_of_the_older_snapshot(self):
        for words in self.KINDS:
            with self.subTest(words):
                node = self.cramped(words)
                files = snapshots(node)
                (node.home / "load_spills").touch()
                self.assertEqual(snapshots(node.start(words).close()), files[1:])
                self.assertFalse(events(node, "no_state"))


class Subdirectory(Test):
    def test_log_and_status_say_why_the_snapshot_is_refused(self):
        why = "view_files() has made a subdirectory"
        node, = self.services("files", size=1)
        (node.home / "subdirectory").touch()
        code, said = node.snapshot()
        self.assertEqual(code, 2, said)
        self.assertIn(why, said)
        self.assertIn(f"not stored: {why}", node.said())
        node.reports(f"TROUBLE snapshot_fails: member 1: its last snapshot has failed: {why}")
        (node.home / "subdirectory").unlink()
        self.save(node)
        self.assertNotIn(why, node.status())
        self.assertEqual(node.close().start("files").put(), 3)


class Founding(Test):
    def test_a_corrected_port_founds_the_cluster(self):
        typo, *addresses = (f"127.0.0.1:{free_port()}" for _ in range(4))
        others = [Service(self, id, ",".join(addresses)).start() for id in (1, 2)]
        wrong = Service(self, 3, ",".join([typo, *addresses[1:]])).start()
        self.says(wrong, "it and node 2 have stored different addresses")
        wrong.close().peers = others[0].peers
        self.assertEqual(wrong.start().put(), 1)
        self.assertIn("it starts as an empty node", wrong.said())
        for node in *others, wrong:
            node.shows(count=1, standing="member")
        wrong.reports("Working voters: 3 of 3")
        self.assertNotIn("other_addresses", wrong.status())
