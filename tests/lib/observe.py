# SPDX-License-Identifier: Apache-2.0
"""What a test can find out without reading the wording of a log: a node's events, and what the machine allows."""
import json
import unittest
from pathlib import Path

from cluster import needs, run, until

# With this option, a node of rguard-kv writes its events to its log file, between the lines of text.
EVENTS = " --events /proc/self/fd/2 "


def events(node, name, **fields):
    """Returns the events of that name in the node's log that have these fields.

    The fields of a violation count as those of its event. docs/operate/monitoring.md lists events and fields.
    """
    lines = Path(node.log).read_text(errors="replace").split("\n")[:-1]
    found = [json.loads(line) for line in lines if line.startswith('{"time":')]
    found = [event | event.get("violation", {}) for event in found if event["event"] == name]
    return [event for event in found if fields.items() <= event.items()]


def await_event(node, name, nth=1, **fields):
    """Waits until the node has had `nth` such events, and returns that one."""
    return until(lambda: events(node, name, **fields)[nth - 1:], f"event {name} {fields}")[0]


def needs_to_run(line):
    """Skips the test unless the machine allows this command. A chroot, for one, may refuse a mount namespace."""
    needs(line.split()[0])
    code, said = run(line)
    if code != 0:
        raise unittest.SkipTest(f"this machine does not allow `{line}`: {said}")
