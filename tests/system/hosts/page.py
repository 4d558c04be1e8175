# SPDX-License-Identifier: Apache-2.0
"""The pages of the manual that use ssh, on four empty machines."""
import os
import subprocess
import sys

from network import need

SSH = 'm=$1; shift; exec "$(dirname "$0")/$m" sh -c "$*"'
SCP = 'cp "${@:1:$#-1}" "$(dirname "$0")/${!#}/"'


def follow_the_manual(network):
    need(**{"redis-cli": "redis-tools"})
    tools, scripts = network.folder / "tools", {"ssh": SSH, "scp": SCP}
    tools.mkdir()
    for m in map(network.machine, range(1, 5)):
        scripts[m.name] = f'exec {" ".join(m.enter)} "$@"'
        (tools / f"{m.name}:").symlink_to(m.home)
    for name, line in scripts.items():
        (tools / name).write_text(f"#!/bin/bash\n{line}\n")
        (tools / name).chmod(0o700)
    os.environ.update(PATH=f"{tools}:{os.environ['PATH']}", TMPDIR=str(network.folder), RGUARD_TEST_MACHINES="1")
    code = subprocess.run([sys.executable, "tests/integration/manual.py", "machines"]).returncode
    for m in network.machines.values():
        for log in m.home.glob("log"):
            (network.folder / f"{m.name}.log").write_text(log.read_text())
    sys.exit(code)
