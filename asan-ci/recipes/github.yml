# SPDX-License-Identifier: Apache-2.0
# Copy to .github/workflows/sanitizers.yml. It expects raftguard's sources in raftguard/ (a submodule, say).
# Put your own build in place of the cc command.
name: sanitizers
on: [push, pull_request]

permissions:
  contents: read
  actions: read
  security-events: write

jobs:
  sanitize:
    runs-on: ubuntu-latest
    container: gcc:16
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        include:
          - {tools: "asan,ubsan", variant: asan, flags: "-fsanitize=address,undefined"}
          - {tools: tsan, variant: tsan, flags: -fsanitize=thread}
          - {tools: valgrind, variant: plain, flags: -gdwarf-4}
    env:
      TOOLS: ${{ matrix.tools }}
      KIND: ${{ matrix.variant }}
      FLAGS: ${{ matrix.flags }}
    steps:
      - run: apt-get update && apt-get install -y ca-certificates git make python3
      - uses: actions/checkout@v5
        with:
          submodules: true
      - name: Build
        run: |
          make -C raftguard deps FOR=main
          make -C raftguard -j"$(nproc)" VARIANT="$KIND" lib
          lib=$PWD/raftguard/build/$KIND
          cc -g -O1 -fno-omit-frame-pointer "$FLAGS" -Iraftguard/build/include src/*.c \
            -L"$lib" -Wl,-rpath,"$lib" -lraftguard-test-node -lraftguard -luv -lmicrohttpd -o node
      - run: raftguard/asan-ci/run --node ./node --tools "$TOOLS"
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: sanitizers-${{ matrix.variant }}
          path: sanitizer-reports
      # Leave this out if the repository has no code scanning.
      - uses: github/codeql-action/upload-sarif@v4
        if: ${{ !cancelled() && hashFiles('sanitizer-reports/report.sarif') != '' }}
        with:
          sarif_file: sanitizer-reports/report.sarif
          category: ${{ matrix.variant }}
