# SPDX-License-Identifier: Apache-2.0
"""The line of one cell, the grid of all, and junit.xml."""
from collections import Counter
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from cells import BASIC_HOW, HOW, WHERE
from oracle import RULES
from verdict import Verdict


class Result(NamedTuple):
    verdict: Verdict
    seconds: float
    fired: int
    restarts: int

    def __str__(self) -> str:
        return (f"{self.verdict.cell!s:<52} {self.verdict.word} {self.seconds:4.0f} s, "
                f"fired {self.fired}, restarts {self.restarts}  {self.verdict.reasons()}").rstrip()


def letters(verdicts: list[Verdict]) -> str:
    """A rule that is broken only by known failures has a small letter."""
    broken = {finding.rule for verdict in verdicts for finding in verdict.findings}
    known = {finding.rule for verdict in verdicts for finding in verdict.known}
    text = "".join(rule if rule in broken else rule.lower() for rule in RULES if rule in broken | known)
    return f"({text})" if text and not broken else text or ("ok" if verdicts else "-")


def grid(verdicts: list[Verdict]) -> str:
    ways = [how for how in HOW if how in BASIC_HOW or any(verdict.cell.how == how for verdict in verdicts)]
    rows = [["callback", *ways]]
    for where in WHERE:
        if row := [verdict for verdict in verdicts if verdict.cell.where == where]:
            rows.append([where, *(letters([v for v in row if v.cell.how == how]) for how in ways)])
    lines = [" ".join([name.ljust(16), *(text.ljust(max(7, len(how))) for text, how in zip(texts, ways))]).rstrip()
             for name, *texts in rows]
    counts = Counter(rule for verdict in verdicts for rule in dict(verdict.findings + verdict.known))
    excuses = Counter(limit for verdict in verdicts for limit in verdict.excuses)
    return "\n".join([*lines, "", *(f"{rule} {counts[rule]:4}  {RULES[rule]}" for rule in RULES if counts[rule]),
                      *(f"{n:6}  excused: {limit}" for limit, n in excuses.items())]).rstrip()


def write_junit(results: list[Result], path: Path) -> None:
    suite = ElementTree.Element("testsuite", name="matrix", tests=str(len(results)),
                                failures=str(sum(bool(result.verdict.findings) for result in results)))
    for result in results:
        case = ElementTree.SubElement(suite, "testcase", classname="matrix", name=str(result.verdict.cell),
                                      time=f"{result.seconds:.3f}")
        if result.verdict.word != "passed":
            kind = "failure" if result.verdict.findings else "skipped"
            ElementTree.SubElement(case, kind, message=result.verdict.reasons())
    ElementTree.ElementTree(suite).write(path, encoding="UTF-8", xml_declaration=True)
