# SPDX-License-Identifier: Apache-2.0
# Copy into .gitlab-ci.yml. It expects raftguard's sources in raftguard/ (a submodule, say).
# Put your own build in place of the cc command.
sanitizers:
  image: gcc:16
  timeout: 30m
  variables:
    GIT_SUBMODULE_STRATEGY: normal
  parallel:
    matrix:
      - {TOOLS: "asan,ubsan", KIND: asan, FLAGS: "-fsanitize=address,undefined"}
      - {TOOLS: tsan, KIND: tsan, FLAGS: -fsanitize=thread}
      - {TOOLS: valgrind, KIND: plain, FLAGS: -gdwarf-4}
  before_script:
    - apt-get update && apt-get install -y make python3
    - make -C raftguard deps FOR=main
  script:
    - make -C raftguard -j"$(nproc)" VARIANT="$KIND" lib
    - lib=$PWD/raftguard/build/$KIND
    - cc -g -O1 -fno-omit-frame-pointer "$FLAGS" -Iraftguard/build/include src/*.c
      -L"$lib" -Wl,-rpath,"$lib" -lraftguard-test-node -lraftguard -luv -lmicrohttpd -o node
    - raftguard/asan-ci/run --node ./node --tools "$TOOLS"
  artifacts:
    when: always
    paths: [sanitizer-reports]
    reports:
      junit: sanitizer-reports/junit.xml
