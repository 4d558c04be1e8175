# SPDX-License-Identifier: Apache-2.0
"""The timer's script on running nodes."""
from cluster import PLAIN_BIN, ClusterTest, MainNode


class Timer(ClusterTest):
    def test_the_installed_script_needs_no_path(self):
        node = MainNode(self).start()
        self.assertEqual(node.send("5"), "5")
        self.shell(f"install -Dt prefix/bin {PLAIN_BIN}/rguard-backup")
        self.shell("install -Dt prefix/share/raftguard $TREE/deploy/backup.sh")
        self.shell(f"env -i PATH=/usr/bin:/bin prefix/share/raftguard/backup.sh {node.dir} backups 12", 0, "last index")
