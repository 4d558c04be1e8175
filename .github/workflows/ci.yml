# SPDX-License-Identifier: Apache-2.0
# Runs .ci/run on Debian with GCC 16.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: gcc:16
      # Tests kill processes, whose orphans need a process 1 that reaps them.
      options: --init
    steps:
      - name: Install git, without which the checkout has no history
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          # The tests build the last release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - run: bash .ci/run
