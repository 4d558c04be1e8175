# SPDX-License-Identifier: Apache-2.0
"""The examples in other languages, built as their users build them: against the headers and the shared library."""
import re
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import PATIENCE, PLAIN_BIN, TREE, Cluster, ClusterTest, Node, free_port, needs, until

LIB = PLAIN_BIN.parent
RUN = f"LD_LIBRARY_PATH={LIB} timeout 60"
CXXFLAGS = f"-std=c++23 -Wall -Wextra -Werror -I{LIB}/include"
LIBS = f"-L{LIB} -Wl,--no-as-needed -lraftguard -lrguard-heap"


class MapNode(Node):
    def __init__(self, id, program, addresses):
        super().__init__(id, f"{id}.log")
        self.port = free_port()
        self.command = [program, id, id, self.port, *addresses]

    def start(self):
        self.spawn(self.command, {"LD_LIBRARY_PATH": str(LIB)})

    def ask(self, line, end="\r\n"):
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE) as sock, sock.makefile() as replies:
            sock.sendall((line + end).encode())
            return replies.readline()[:-1]


class Languages(ClusterTest):
    def cargo(self, *programs):
        needs("cargo")
        for folder in "examples/rust", "raftlog/bindings/rust":
            shutil.copytree(TREE / folder, folder, ignore=shutil.ignore_patterns("target", "Cargo.lock"))
        self.shell("cd examples/rust && mkdir src/bin && cp $TREE/tests/integration/*.rs src/bin && "
                   f"RUSTFLAGS=-Dwarnings RAFTGUARD_LIB_DIR={LIB} cargo build --offline --target-dir target "
                   f"--bin {' --bin '.join(programs)}")
        return [f"examples/rust/target/debug/{program}" for program in programs]

    def test_the_maps_in_cpp_and_rust_form_one_cluster(self):
        needs("clang++-22")
        (rust,), addresses = self.cargo("map"), [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.shell(f"clang++-22 {CXXFLAGS} $TREE/examples/cpp/map.cpp -o map {LIBS}")
        nodes = [MapNode(id, program, addresses) for id, program in enumerate(["./map", rust, "./map"], 1)]
        cluster = self.enterContext(Cluster(nodes))
        for node in nodes:
            self.shell(f"{RUN} {node.command[0]} data 2 {node.port} {addresses[0]}", 64, "^usage")
            node.start()
        until(lambda: all(node.ask("GET k") == "NONE" for node in nodes))
        with ThreadPoolExecutor(30) as threads:  # The replicas compare their digests at entry 1024.
            replies = list(threads.map(lambda node: node.ask("APPEND k x"), 400 * nodes))
        self.assertCountEqual(replies, [f"OK {n + 1}" for n in range(1200)])
        for node in nodes:
            self.assertEqual(node.ask(f"SET name node {node.id}"), "OK 6")
            self.assertRegex(node.ask(""), "^ERR usage")
            self.assertRegex(node.ask("x" * 2 ** 20, end=""), "^ERR a line")
        self.shell(f"rguard-member {addresses[0]} snapshot")
        cluster.kill()
        for node in nodes:
            node.start()
        for node in nodes:
            until(lambda: node.ask("GET name") == "OK node 3")
            self.assertEqual(node.ask("GET k"), "OK " + 1200 * "x")
            self.assertIn("librguard-heap", node.proc("maps").read_text())
            self.assertNotRegex(node.log.read_text(), "diverged|violation=")

    def keeps_its_promises(self, wrapper):
        said = self.shell(f"{RUN} {wrapper} 127.0.0.1:{free_port()} 127.0.0.1:{free_port()}", 0, "as promised\n")
        self.assertRegex(said, "violation=(canary|slot_guard)")

    def test_the_cpp_wrapper(self):
        needs("g++")
        self.shell(f"g++ {CXXFLAGS} $TREE/tests/integration/wrapper.cpp -o wrapper {LIBS}")
        self.keeps_its_promises("./wrapper")

    def test_the_rust_wrapper(self):
        wrapper, futures = self.cargo("wrapper", "futures")
        self.keeps_its_promises(wrapper)
        self.shell(f"mkdir futures && cd futures && {RUN} ../{futures} 127.0.0.1:{free_port()} 127.0.0.1:{free_port()}",
                   0, "as promised\n")

    def test_the_crate_has_the_version_of_the_library(self):
        version = re.search(r'RGUARD_VERSION_STRING "(.*)"', (TREE / "guard/version.h").read_text())[1]
        self.assertIn(f'\nversion = "{version}"\n', (TREE / "raftlog/bindings/rust/Cargo.toml").read_text())

    def checks_the_defaults(self, program):
        """The program gives its variable DEFAULTS to the constructor of 0.9. Its serve() fails, and so ends it."""
        line = f"{RUN} {program} --id 1 --dir data --listen 127.0.0.1:{free_port()} --peers 1=127.0.0.1:{free_port()}"
        self.shell(f"DEFAULTS=800 {line}", 70, "remove the field")
        self.shell(line, 1, "it has served")

    def test_the_cpp_constructors_of_0_9_pass_their_defaults_on(self):
        needs("g++")
        self.shell(f"g++ {CXXFLAGS} $TREE/tests/integration/with_defaults.cpp -o node -lraftguard-main {LIBS} "
                   "-lmicrohttpd -luv")
        self.checks_the_defaults("./node")

    def test_the_rust_constructor_of_0_9_passes_its_defaults_on(self):
        self.checks_the_defaults(*self.cargo("with_defaults"))

    def declares(self, flags):
        """Each version of bindgen writes other code, and each of rustfmt other blanks and commas."""
        needs("bindgen", "clang", "rustfmt")
        committed = (TREE / "raftlog/bindings/rust/src/sys.rs").read_text()
        version = re.search(r"bindgen \d+\.\d+", committed)[0]
        if version not in self.shell("PATH=/usr/bin:$PATH bindgen --version"):
            self.skipTest(f"sys.rs is compared only by {version}")
        self.shell(f"sh $TREE/raftlog/bindings/rust/generate.sh {flags} >sys.rs")
        made, kept = (re.findall(r"\w+|[^\s,]", re.sub(r"/\*.*\*/", "", text))
                      for text in (Path("sys.rs").read_text(), committed))
        self.assertEqual(made, kept, "sys.rs is out of date; run make reference")

    def test_the_declarations_in_rust_are_those_of_the_headers(self):
        self.declares("")

    def test_the_declarations_in_rust_are_the_same_on_arm64(self):
        needs("aarch64-linux-gnu-gcc")
        self.declares("--target=aarch64-linux-gnu -isystem /usr/aarch64-linux-gnu/include")

    def test_go(self):
        """Go's cache stays in the build directory, because this takes a minute without it."""
        needs("go")
        self.shell(f"here=$PWD; cd $TREE/examples/cgo && GOCACHE={LIB}/go-cache GOFLAGS=-mod=mod "
                   f"PKG_CONFIG_PATH={LIB} CGO_CFLAGS=-I{LIB}/include CGO_LDFLAGS=-L{LIB} go build -o $here/cgo .")
        self.shell(f"{RUN} ./cgo", 0, "1000 C faults recovered, 10 nil dereferences panicked the Go way\n")
