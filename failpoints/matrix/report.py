# SPDX-License-Identifier: Apache-2.0
"""The line of one cell, the grid of all, and junit.xml."""
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from cells import HOW, WHERE, Cell
from oracle import RULES, Finding


class Result(NamedTuple):
    cell: Cell
    findings: list[Finding]
    seconds: float
    fired: int
    restarts: int

    def reasons(self) -> str:
        """Returns the first finding for each broken rule."""
        first = dict(reversed(self.findings))
        return "; ".join(f"{rule}: {first[rule]}" for rule in RULES if rule in first)

    def __str__(self) -> str:
        return (f"{self.cell!s:<52} {'FAILED' if self.findings else 'passed'} {self.seconds:4.0f} s, "
                f"fired {self.fired}, restarts {self.restarts}  {self.reasons()}").rstrip()


def letters(results: list[Result]) -> str:
    broken = {finding.rule for result in results for finding in result.findings}
    return "".join(rule for rule in RULES if rule in broken) or ("ok" if results else "-")


def grid(results: list[Result]) -> str:
    rows = [["callback", *HOW]]
    for where in WHERE:
        if row := [result for result in results if result.cell.where == where]:
            rows.append([where, *(letters([result for result in row if result.cell.how == how]) for how in HOW)])
    lines = [" ".join([name.ljust(16), *(text.ljust(7) for text in texts)]).rstrip() for name, *texts in rows]
    counts = {rule: sum(rule in letters([result]) for result in results) for rule in RULES}
    return "\n".join([*lines, "", *(f"{rule} {n:4}  {RULES[rule]}" for rule, n in counts.items() if n)]).rstrip()


def write_junit(results: list[Result], path: Path) -> None:
    suite = ElementTree.Element("testsuite", name="matrix", tests=str(len(results)),
                                failures=str(sum(bool(result.findings) for result in results)))
    for result in results:
        case = ElementTree.SubElement(suite, "testcase", classname="matrix", name=str(result.cell),
                                      time=f"{result.seconds:.3f}")
        if result.findings:
            ElementTree.SubElement(case, "failure", message=result.reasons())
    ElementTree.ElementTree(suite).write(path, encoding="UTF-8", xml_declaration=True)
