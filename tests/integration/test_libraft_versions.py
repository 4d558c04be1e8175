# SPDX-License-Identifier: Apache-2.0
"""A libraft that is not supported is refused by name: by the build, and when a replica opens."""
from cluster import BIN, ClusterTest, KvNode, libraft

FIND = "sh $TREE/raftlog/libraft/find.sh"


class Versions(ClusterTest):
    def test_the_build_knows_a_version(self):
        for version, header, code, said in [("0.18.1", "", 0, "LIBRAFT_VERSION := 0.18\n"),
                                            ("0.22.1", "raft_step", 0, "LIBRAFT_VERSION := 0.22\n"),
                                            ("0.22.0", "raft_step", 0, "LIBRAFT_VERSION := 0.22\n"),
                                            ("0.11.3", "", 1, "libraft 0.11.3; .*0.22.1.*\n.*make LIBRAFT="),
                                            ("0.16.0", "", 1, "is Canonical's libraft 0.16.0;"),
                                            ("0.18.1", "raft_step", 1, "is cowsql's libraft 0.18.1;"),
                                            ("0.22.1", "#define RAFT__LEGACY_no", 1, "without raft_io")]:
            self.shell(f"mkdir -p t/include t/.libs; touch t/.libs/libraft.so; echo 'Version: {version}' >t/raft.pc; "
                       f"echo '{header}' >t/include/raft.h; {FIND} t", code, said)
        self.shell(f"rm t/.libs/*; {FIND} t", 1, "build libraft first")
        self.shell(f"{FIND} .", 1, "has no include/raft.h")
        self.shell(f"{FIND} nowhere", 1, "is no folder")

    def test_another_library_is_refused(self):
        for functions, said in [("set_snapshot_threshold", "with other structs"),
                                ("digest heap_get", f"libraft is not version {libraft()}(.[01])?, which this build was "
                                                    "made for: ./other.so is 0.16")]:
            self.shell(f"printf 'void raft_%s(void) {{}}' {functions} | cc -shared -xc - -o other.so && ! timeout 60 "
                       "env ASAN_OPTIONS=verify_asan_link_order=0 LD_PRELOAD=./other.so "
                       f"{BIN}/{KvNode(self).line('')}", 0, said)
