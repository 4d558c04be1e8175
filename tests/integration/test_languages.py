# SPDX-License-Identifier: Apache-2.0
"""The examples in other languages, built as their users build them: against the headers and the shared library."""
from cluster import PLAIN_BIN, ClusterTest, free_port, needs

LIB = PLAIN_BIN.parent
LIBS = f"-L{LIB} -lraftguard -luv"
RUN = f"LD_LIBRARY_PATH={LIB} timeout 60"
CXXFLAGS = f"-std=c++17 -O2 -Wall -Wextra -Werror -I{LIB}/include -I$TREE/examples/cpp"


class Languages(ClusterTest):
    def run_map(self):
        """./map founds its clusters, and finds them again."""
        line = f"{RUN} ./map data {free_port()} {free_port()} {free_port()}"
        nodes = "".join(f"node {n}: colour green, size small\n" for n in ("1 of 1", "1 of 3", "2 of 3", "3 of 3"))
        self.shell(f"rm -rf data; {line}", 0, nodes)
        return self.shell(line, 0, nodes)

    def test_cpp(self):
        needs("g++", "clang++")
        for compiler in "clang++", "g++":
            self.shell(f"{compiler} {CXXFLAGS} $TREE/examples/cpp/map.cpp -o map {LIBS}")
            said = self.run_map()
        self.assertIn("violation=slot_guard class=precise arena=text", said)
        self.assertIn("undone: yes\n", said)

    def test_the_cpp_wrapper_refuses_what_is_unsafe(self):
        needs("g++")
        compile = f"g++ {CXXFLAGS} $TREE/tests/integration/wrapper.cpp"
        self.shell(f"{compile} -o wrapper {LIBS} && {RUN} ./wrapper", 0, "as promised\n")
        for n, why in enumerate(["is_constexpr", "apply() is called by C", "non-literal type", "copy its bytes",
                                 "body() noexcept", "a violation skips destructors", "captures one pointer"], 1):
            self.assertIn(why, self.shell(f"{compile} -fsyntax-only -DREFUSE={n}", 1))

    def test_rust(self):
        needs("rustc", "bindgen", "clang")
        self.shell("cp $TREE/examples/rust/* . && bindgen raftguard.h -o bindings.rs --size_t-is-usize "
                   "--no-prepend-enum-name --allowlist-type 'rguard_.*' "
                   f"--allowlist-function '(rguard|uv)_.*|malloc|free' -- -I{LIB}/include")
        self.shell(f"rustc --edition 2021 -O -D warnings map.rs {LIBS}")
        self.run_map()
        self.shell(f"rustc --edition 2021 --test -D warnings map.rs -o units {LIBS}")
        self.shell(f"{RUN} ./units --test-threads 1", 0, "test result: ok")

    def test_go(self):
        """Go's cache stays in the build directory, because this takes a minute without it."""
        needs("go")
        self.shell(f"here=$PWD; cd $TREE/examples/cgo && GOCACHE={LIB}/go-cache GOFLAGS=-mod=mod "
                   f"CGO_CFLAGS=-I{LIB}/include CGO_LDFLAGS=-L{LIB} go build -o $here/cgo .")
        self.shell(f"{RUN} ./cgo", 0, "1000 C faults recovered, 10 nil dereferences panicked the Go way\n")
