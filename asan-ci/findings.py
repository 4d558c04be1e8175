# SPDX-License-Identifier: Apache-2.0
"""From what a process printed to the reports in it: their kind, their stacks, their place in the user's sources."""
import os
import re
from dataclasses import dataclass, field
from typing import NamedTuple

MAX_FINDINGS, MAX_LINES, MAX_LINE = 100, 200, 4096

# The first line of a report, and its kind where the words do not give it.
OPENINGS = [
    (r"(?:ERROR|WARNING): (?:Address|Thread|UndefinedBehavior)Sanitizer: (.+)", None),
    (r"^((?:Direct|Indirect) leak of .+) allocated from:", "leak"),
    (r": runtime error: (.+)", "undefined-behavior"),
    (r"\b(violation=.+ class=.+)", "violation"),
]
CLOSING = re.compile(r"SUMMARY: \w+Sanitizer|report-end")
SANITIZER_FRAME = re.compile(r" +#\d+ (.*)\t(?:(.+?):(\d{1,9})(?::\d+)?|.*)")
VALGRIND_FRAME = re.compile(r" +(?:at|by) 0x\w+: (.*?)(?: \(((?:/|[^ ()]+/).+|[^ ()]+):(\d{1,9})\)| \(in .*\))?")


class Frame(NamedTuple):
    function: str
    file: str
    line: int
    own: bool  # the file is among the sources, and named from their top


@dataclass
class Finding:
    kind: str
    message: str
    lines: list = field(default_factory=list)
    stacks: list = field(default_factory=list)  # of (title, frames); the first is where it happened

    @property
    def frames(self):
        return self.stacks[0][1] if self.stacks else []

    @property
    def summary(self) -> str:
        """A violation has no stack, so its row must say more than its kind."""
        if self.message.startswith("violation=digest "):
            return "violation: the replicas differ; is apply() deterministic, and does a snapshot hold all state?"
        return self.message.split()[0] if self.kind == "violation" else self.kind

    def place(self, above=None):
        """The innermost frame in the sources, or else with any file; of the callers of the function @above."""
        skip = max((i + 1 for i, frame in enumerate(self.frames) if above and above in frame.function), default=0)
        return min((frame for frame in self.frames[skip:] if frame.line), key=lambda f: not f.own, default=None)


def kind_of(message):
    if "uninitialised" in message:
        return "uninitialised-value"
    if " lost in loss record" in message:
        return "leak"
    words = re.split(r" (?:on|of|in) |[(:\d]", message.removeprefix("attempting "))[0]
    return "-".join(re.findall(r"[a-z]+", words.lower())) or "error"


def frame_of(function, file, line, source):
    """A relative name starts where the compiler ran: at the top, or in a build directory below it."""
    if not file or "\0" in file:
        return Frame(function, "", 0, False)
    path = os.path.realpath(source / re.sub(r"^(\.\./)+", "", file))
    own = os.path.isfile(path) and path.startswith(os.path.join(source, ""))
    return Frame(function, os.path.relpath(path, source) if own else file, int(line), own)


def opening(line, previous):
    if previous == "report-begin":
        return Finding(kind_of(line), line)
    for pattern, kind in OPENINGS:
        if match := re.search(pattern, line):
            return Finding(kind or kind_of(match[1]), re.sub(r" \(pid=.*| on (unknown )?address.*", "", match[1]))
    return None


def lines_of(log):
    with open(log, encoding="utf-8", errors="replace") as file:
        while line := file.readline(MAX_LINE):
            yield line.rstrip("\n")


def read(log, pid, source):
    """Valgrind's reports count only for @pid: it also follows the commands of a wrapper script."""
    findings, current, previous, in_stack = [], None, "", False
    for line in lines_of(log):
        line = line.rpartition(f"=={pid}== ")[2]
        if previous == "report-begin" and re.fullmatch(r"Thread \d+.*:", line):
            continue
        if new := opening(line, previous):
            if len(findings) == MAX_FINDINGS:
                break
            findings.append(current := new)
        frame = SANITIZER_FRAME.fullmatch(line) or VALGRIND_FRAME.fullmatch(line)
        if current and (CLOSING.match(line) or len(current.lines) == MAX_LINES):
            current = None
        if current:
            current.lines.append(line)
        if current and frame:
            if not in_stack or not current.stacks:
                current.stacks.append((previous.strip(), []))
            current.stacks[-1][1].append(frame_of(*frame.groups(), source))
        elif current and (current.kind == "violation" or current.kind == "undefined-behavior" and current.stacks):
            current = None  # these have no last line of their own
        previous, in_stack = line, bool(frame)
    return findings
