# SPDX-License-Identifier: Apache-2.0
"""Builds a node of the C++ wrapper as its users do: against the headers and the shared library."""
import subprocess
import tempfile
from pathlib import Path

from cluster import PLAIN_BIN, TREE, ClusterTest, MainNode, needs

LIB = PLAIN_BIN.parent


class CppTest(ClusterTest):  # type: ignore[misc]
    """`source` is compiled once for all cases. `kind` is then the class of its nodes."""
    source: str
    folder: Path
    kind: type[MainNode]

    @classmethod
    def setUpClass(cls) -> None:
        needs("g++")
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="rguard-cpp-")))
        subprocess.run(["g++", "-std=c++23", "-Wall", "-Wextra", "-Werror", f"-I{LIB}/include", "-c",
                        TREE / cls.source, "-o", cls.folder / "node.o"], check=True)
        cls.kind = type("CppNode", (MainNode,), {"program": str(cls.link("main"))})

    @classmethod
    def link(cls, library: str) -> Path:
        """Links the program with raftguard-main or raftguard-test-node, and returns its path."""
        subprocess.run(["g++", cls.folder / "node.o", "-o", cls.folder / library, f"-L{LIB}", f"-lraftguard-{library}",
                        f"-Wl,-rpath,{LIB},--no-as-needed", "-lrguard-heap", "-lraftguard", "-lmicrohttpd", "-luv"],
                       check=True)
        return cls.folder / library
