# SPDX-License-Identifier: Apache-2.0
"""A replica, a host and rguard_main() take the field `defaults` and the structs of 0.9, and refuse older ones."""
import errno
import re
import subprocess
import tempfile
from pathlib import Path

from cluster import PLAIN_BIN, TREE, ClusterTest, MainNode, free_port, needs
from status import status

LIB = PLAIN_BIN.parent
# These are the sizes of the structs in release 0.9.
SIZES = {"REPLICA_BYTES": 344, "HOST_BYTES": 176, "PROGRAM_BYTES": 120, "ENGINE_BYTES": 256}
STRUCTS = {"replica": ["REPLICA_BYTES", "ENGINE_BYTES"], "host": ["HOST_BYTES"],
           "main": ["PROGRAM_BYTES", "ENGINE_BYTES"]}
MAIN = r"""
#include <raftguard/host.h>
#include <raftguard/service.h>
#include <uv.h>

static size_t number(const char *name)
{
    return strtoul(getenv(name), NULL, 10);
}

int main(int argc, char **argv)
{
    const struct rguard_engine engine = {
        .size = number("ENGINE_BYTES"), .apply = apply, .snapshot = snapshot, .restore = restore};
    const struct rguard_program program = {
        .size = number("PROGRAM_BYTES"), .engine = &engine, .serve = serve, .defaults = number("DEFAULTS")};
    if (argc != 4) {
        return rguard_main(&program, argc, argv);
    }
    const struct rguard_replica_options replica = {
        .size = number("REPLICA_BYTES"), .dir = argv[2], .id = 1, .address = argv[3], .engine = &engine,
        .peers = &(struct rguard_peer){1, argv[3]}, .n_peers = 1, .defaults = number("DEFAULTS")};
    const struct rguard_host_options host = {
        .size = number("HOST_BYTES"), .loop = uv_default_loop(), .dir = argv[2], .id = 1, .address = argv[3],
        .defaults = number("DEFAULTS")};
    char why[1024] = "";
    const int rv = strcmp(argv[1], "host") == 0 ? rguard_host_open(&host, &(rguard_host *){NULL}, why, sizeof why)
                                                : rguard_service_open(&replica, &service, why, sizeof why);
    printf("%d %s\n", rv, why);
    return 0;
}
"""


class Check(ClusterTest):
    """The program is examples/tally.c with another main(), which takes these numbers from its environment."""
    program: Path

    @classmethod
    def setUpClass(cls) -> None:
        needs("cc")
        cls.program = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="rguard-defaults-"))) / "program"
        source = (TREE / "examples/tally.c").read_text().partition("int main(")[0] + MAIN
        subprocess.run(["cc", f"-I{LIB}/include", "-xc", "-", "-o", cls.program, f"-L{LIB}", f"-Wl,-rpath,{LIB}",
                        "-lraftguard-main", "-lraftguard", "-lmicrohttpd", "-luv"], input=source, text=True, check=True)

    def variables(self, **numbers: int) -> dict[str, str]:
        return {name: str(number) for name, number in (SIZES | {"DEFAULTS": 0} | numbers).items()}

    def node(self) -> MainNode:
        node = MainNode(self)
        node.program = str(self.program)
        return node

    def open(self, kind: str, **numbers: int) -> tuple[str, Path]:
        """Returns what the attempt has printed, and its directory. rguard_main() must refuse."""
        node = self.node()
        node.dir.mkdir()
        variables = " ".join(map("=".join, self.variables(**numbers).items()))
        line = node.line("") if kind == "main" else f"{self.program} {kind} {node.dir} 127.0.0.1:{free_port()}"
        # rguard_main() checks its own struct first. The engine is checked when the replica opens.
        code = 0 if kind != "main" else 1 if "ENGINE_BYTES" in numbers else 70
        return self.shell(f"{variables} timeout 60 {line}", code), node.dir

    def refuses(self, kind: str, pattern: str, **numbers: int) -> None:
        with self.subTest(kind, **numbers):
            said, folder = self.open(kind, **numbers)
            self.assertRegex(said, pattern)
            if kind != "main":
                self.assertRegex(said, f"(?m)^{-errno.EINVAL} ")
                self.assertEqual(list(folder.iterdir()), [])

    def test_0_and_900_start_alike(self) -> None:
        for defaults in 0, 900:
            for kind in "replica", "host":
                self.assertRegex(self.open(kind, DEFAULTS=defaults)[0], "(?m)^0 $")
            node = self.node().start(**self.variables(DEFAULTS=defaults))
            self.assertEqual(node.send("5"), "5")
            self.assertEqual(status(node.address)["members"][1]["defaults"], 900)

    def test_an_older_set_is_refused_with_its_upgrade_step(self) -> None:
        section = "Programs before 0.9"
        self.assertRegex((TREE / "docs/operate/upgrading.md").read_text(), f"(?m)^#+ {re.escape(section)}$")
        for kind in STRUCTS:
            for defaults in 500, 600, 700, 800:
                self.refuses(kind, f"(?=.*remove the field)(?=.*{section})", DEFAULTS=defaults)

    def test_any_other_number_is_refused(self) -> None:
        for kind in STRUCTS:
            for defaults in 5, 901, 1000:
                self.refuses(kind, "defaults", DEFAULTS=defaults)

    def test_a_struct_smaller_than_that_of_0_9_is_refused(self) -> None:
        for kind, structs in STRUCTS.items():
            for struct in structs:
                self.refuses(kind, "size", **{struct: SIZES[struct] - 8})
