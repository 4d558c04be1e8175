#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Uses an installed raftguard as its users do. usage: use.sh PREFIX [PART...]
# shellcheck disable=SC2046 # pkg-config's flags, to be split into words
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
prefix=$1; shift
look_in "$prefix"
unset MAKEFLAGS
cd "$work"
cp "$here"/{CMakeLists.txt,user.c,allocx.c,rocks.cpp} .; cp user.c user.cpp
cp "$here"/../../../examples/{tally,node}.c .

main_job() {
    prints "$prefix/libexec/raftguard/rguard-kv" grep -l rguard_fp_sites "$prefix"/{bin,libexec/raftguard}/rguard-kv
    rguard-converge --fault oob_write,double_free,kill --runs 1 --out report >log 2>&1 || { cat log; false; }
    test -s report/report.html
    prints '*UNFIT*not instrumented*' rguard-sanitize --asan rguard-kv
    prints '' find "$prefix/lib" -name 'libr*guard*' -type f -exec grep -l RGUARD_TEST_MUTANT {} ';'
}

# The example runs on the rguard-kv that has failpoints, also after it has been copied elsewhere.
chaos() {
    cp "$prefix/share/raftguard/chaos/follower-rewind.sh" copied.sh
    prints '*chaos: 1 passed, 0 failed*' rguard-chaos copied.sh
}

pages() { bash "$here/pages.sh" "$prefix"; }

# runs PROGRAM...: each on the library that its name says.
runs() {
    for program; do
        mkdir "$program.data"
        timeout 60 "./$program" "$program.data" "$host:7101"
        loaded=$(ldd "$program" | awk '/libraftguard/ { print $3 }' | xargs -r realpath)
        case $program in *static) test -z "$loaded" ;; *) prints "$prefix/lib/*" echo "$loaded" ;; esac
    done
}

# has_heap PROGRAM: the linker has kept the guarded heap, although the program names none of its functions.
has_heap() { readelf -d "$1" | grep -c 'NEEDED.*librguard-heap.so' >/dev/null; }

# try PROGRAM VARIABLE=VALUE
try() { env "$2" "./$1" c-shared.data "$host:7101"; echo "exit $?"; }

# The program never asks for the variables. A fault that cannot be injected stops it, and the rest is named.
never_in_silence() {
    echo 'wal/append=kill' >armed
    printf '# wal/append=kill\r\n\n' >commented
    prints '*RGUARD_FAILPOINTS is set, but*no failpoints*exit 1' try c-shared RGUARD_FAILPOINTS=wal/append=kill
    prints '*RGUARD_FAILPOINTS_FILE is set, but*no failpoints*exit 1' try c-static RGUARD_FAILPOINTS_FILE=armed
    prints '*RGUARD_FAILPOINTS_FILE has no effect*exit 0' try c-shared RGUARD_FAILPOINTS_FILE=commented
    prints '*RGUARD_FAILPOINTS_SOCK has no effect*exit 0' try c-shared RGUARD_FAILPOINTS_SOCK=socket
    prints '*has no effect*init_from_env*exit 0' try failpoints-static RGUARD_FAILPOINTS=wal/append=kill
}

# are_tallies SHIPPED TESTED: two builds of tally.c, of which only the second serves the tools.
are_tallies() {
    prints '*--metrics*' "./$1" --help
    prints "$2" grep -l 'fails its check' "$1" "$2"
    prints '*--guilty*' "./$2" --help
}

by_pkg_config() {
    for header in "$prefix"/include/raftguard/*.h; do
        cc -std=c11 -Wall -Werror -fsyntax-only $(pkg-config --cflags raftguard) "$header"
        c++ -Wall -Werror -fsyntax-only $(pkg-config --cflags raftguard) "$header"
    done
    cc user.c $(pkg-config --cflags --libs raftguard) -o c-shared
    cc user.c $(pkg-config --cflags --libs raftguard-static) -o c-static
    c++ user.cpp $(pkg-config --cflags --libs raftguard) -o cpp-shared
    c++ user.cpp $(pkg-config --cflags --libs raftguard-static) -o cpp-static
    cc user.c $(pkg-config --cflags --libs raftguard-failpoints) -o failpoints-static
    cc user.c $(pkg-config --cflags --libs raftguard raftguard-heap) -o heap-shared
    c++ user.cpp $(pkg-config --cflags --libs raftguard raftguard-checks) -o checks-shared
    runs {c,cpp}-{shared,static} failpoints-static {heap,checks}-shared
    has_heap ./heap-shared
    cc allocx.c $(pkg-config --libs raftguard-jemalloc) -o allocx
    prints '*raftguard: *write just past the end of a block of 5 bytes*' ./allocx
    cc tally.c $(pkg-config --cflags --libs raftguard-main) -o tally
    cc tally.c $(pkg-config --cflags --libs raftguard-test-node libmicrohttpd) -o tally-test
    cc tally.c $(pkg-config --static --cflags --libs raftguard-main) -o tally-private
    are_tallies tally tally-test
    are_tallies tally-private tally-test
    cc node.c $(pkg-config --cflags --libs raftguard-test-node) -o ledger
    prints tally grep -l libmicrohttpd tally ledger "$(pkg-config --variable=libdir raftguard)/libraftguard.so.0"
    prints failpoints-static grep -l rguard_fp_sites {c,failpoints}-static
    never_in_silence
    for preload in "$(pkg-config --variable=libdir raftguard)"/librguard-{foreign,heap,jemalloc,storage}.so; do
        prints '' env LD_PRELOAD="${preload##*/}" ./c-shared c-shared.data "$host:7101"
    done
}

by_cmake() {
    cmake -B cmake >/dev/null
    cmake --build cmake >/dev/null
    runs cmake/{c,cpp}-{shared,static} cmake/failpoints-static cmake/heap-shared
    has_heap cmake/heap-shared
    cmake/rocks
    prints '*raftguard: *write just past the end of a block of 5 bytes*' cmake/allocx
    are_tallies cmake/tally cmake/tally-test
    are_tallies cmake/tally-pc cmake/tally-test
}

# serves PROGRAM PEER_PORT: a map of one node takes a write, on the guarded heap.
serves() {
    local port=$((RANDOM % 2000 + 30000)) node client reply
    has_heap "$1"
    "$1" "$1.data" 1 "$port" "$host:$2" 2>log &
    node=$!
    until { exec {client}<>"/dev/tcp/127.0.0.1/$port"; } 2>/dev/null; do
        kill -0 "$node" || { cat log; false; }
        sleep 0.1
    done
    echo 'SET colour green' >&"$client"
    read -r -t 60 -u "$client" reply
    prints 'OK 5' echo "$reply"
    exec {client}>&-
    kill "$node"
    wait "$node" || :
}

# command_of FILE...: the first command in their comments that compiles something
command_of() { sed -nE 's@^( \*|//!?)\s+((cc|c\+\+) .* -o \S+|(cargo|go) build[a-z /-]*)( \*/| &&.*)?$@\2@p' "$@" | head -n 1; }

# Each file or folder of examples/ is copied from the installed documents to a place where it is alone. There the command
# in its opening comment builds it, without a warning.
examples() {
    local example name command
    for example in "$here"/../../../examples/*; do
        name=${example##*/}
        [[ $name != *.mk && $name != README.md ]] || continue
        mkdir -p "examples/$name"
        cp -rL "$prefix/share/doc/raftguard/examples/$name$([ ! -d "$example" ] || echo /.)" "examples/$name"
        command=$(command_of /dev/null $(grep -rlE '^(int|fn|func) main\(' "examples/$name"))
        [ -n "$command" ] || { echo "examples/$name: no main(), or no comment beside it that says how it is built"; false; }
        command=$(sed -E 's/^(cc|c\+\+) /&-Wall -Werror /' <<<"$command")
        (cd "examples/$name" && RUSTFLAGS=-Dwarnings CARGO_NET_OFFLINE=true CARGO_TARGET_DIR=target CARGO_TERM_QUIET=true \
            GOCACHE=$work/go-cache sh -c "$command")
    done
    (cd examples/rocksdb && sh -c "$(command_of <(grep raftguard-test-node server.cpp))")
    has_heap examples/rocksdb/server
    serves examples/cpp/map 7102
    serves examples/rust/target/release/map 7103
    tallies_converge
}

# The tallies in Rust and Go, which examples() has copied and built, become test nodes by their second commands.
tallies_converge() {
    local node
    (cd examples/rust && CARGO_NET_OFFLINE=true CARGO_TARGET_DIR=target CARGO_TERM_QUIET=true \
        sh -c "$(command_of <(grep test-node src/tally.rs))")
    (cd examples/go && GOCACHE=$work/go-cache sh -c "$(command_of <(grep testnode main.go))")
    are_tallies examples/rust/target/{release,debug}/tally
    are_tallies examples/go/tally{,-test}
    for node in examples/rust/target/debug/tally examples/go/tally-test; do
        has_heap $node
        rguard-converge --node $node --fault oob_write,kill --runs 1 --out $node.report >log 2>&1 || { cat log; false; }
    done
}

words() { grep -oE '[A-Za-z0-9_]+' | tr '[:upper:]' '[:lower:]' | sort -u; }

# has_all SECTION PAGE: it renders without a warning, and has every word of the input.
has_all() {
    words | grep -vxE 'usage|codes?' >wanted
    MANWIDTH=100 man --warnings -M "$prefix/share/man" "$@" 2>warnings | words >shown
    prints '' cat warnings
    prints '' comm -23 wanted shown
}

man_pages() {
    for tool in "$prefix"/bin/rguard-*; do
        "$tool" --help | has_all 1 "${tool##*/}"
    done
    for header in "$prefix"/include/raftguard/*.h; do
        sed -nE '1d; /-- behind the macro/q; s/^RGUARD_API//p; /^ *\/?\* /p' "$header" |
            has_all 3 "raftguard-$(basename "$header" .h)"
    done
    lexgrog "$prefix"/share/man/man3/raftguard-* >/dev/null
    prints '*/raftguard-guard.3*' man -M "$prefix/share/man" -w rguard_touch
    prints '*/raftguard-raftguard.3*' man -M "$prefix/share/man" -w rguard_main
}

# The command on a header's man page links all its functions. Pages with the same command share a program.
link_lines() {
    local -A headers
    local header command
    for header in "$prefix"/include/raftguard/*.h; do
        command=$(zcat -f "$prefix/share/man/man3/raftguard-$(basename "$header" .h)".3* | sed -n 's/\\-/-/g; /^cc program/p')
        headers[$command]+=" $header"
    done
    for command in "${!headers[@]}"; do
        for header in ${headers[$command]}; do
            echo "#include <raftguard/${header##*/}>"
            sed -nE 's/^(RGUARD_[A-Z_]+|static inline) [^(]*\b(rguard_\w+[^_])\(.*/void *use_\2 = \2;/p' "$header"
        done >program.c
        grep -q use_rguard_ program.c
        echo 'int main(void) { return 0; }' >>program.c
        sh -c "$command"
    done
}

completions() {
    for shell in bash zsh; do
        prints $'rguard-wal verify CMakeLists.txt --json\nrguard-kv --engine lmdb\nrguard-kv member promote' \
            timeout 60 zsh "$here/type.zsh" "$shell" "$prefix/share" \
            $'rguard-wal ver\tCMakeL\t--js\t' $'rguard-kv --eng\tl\t' $'rguard-kv mem\tpro\t'
    done
}

[ $# -gt 0 ] || set -- main_job chaos by_pkg_config by_cmake examples man_pages link_lines completions pages
for part; do
    "$part"
    echo "ok   $part"
done
