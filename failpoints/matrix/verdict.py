# SPDX-License-Identifier: Apache-2.0
"""What a trial's findings come to: the cell has passed, has failed, or has failed in a way that is known.

A finding is excused only for a limit that the manual states, and only by what the cell has injected."""
from pathlib import Path
from typing import NamedTuple

import cells
import oracle
from cells import LOADING, Cell
from oracle import RULES, Finding
from trial import Trial

FIELDS = cells.WHERE, cells.HOW, cells.WHO, cells.SPAN, cells.WHEN, cells.OTHERS


def stated_limit(cell: Cell, finding: Finding) -> str | None:
    """Returns the limit of docs/concepts/guarantees.md that allows the finding in this cell."""
    rule, lost_databases = finding.rule, finding.text.endswith(oracle.DATABASES)
    if lost_databases and cell.how == "overrun":
        return "an overrun is evidence of corruption"
    if lost_databases and cell.how == "eio" and cell.where in ("digest_snapshot", *LOADING):
        return "the engine reports a corrupt snapshot"
    if lost_databases and cell.how == "copy" and (cell.where, cell.when) == ("commit", "late"):
        return "a database that has an unconfirmed result is not kept"
    if rule == "U" and cell.where == "command" and cell.others == "down":
        return "no command is rejected while a member is down"
    if rule == "U" and cell.where == "command" and cell.how == "kill":
        return "a member that is killed may have applied the command"
    if rule == "U" and cell.where == "command" and cell.how == "enospc":
        return "only an operator rejects a command for a shortage"
    return None


class KnownFailure(NamedTuple):
    rules: str
    words: set[str]

    @property
    def engines(self) -> set[str]:
        return self.words.difference(*FIELDS)

    def covers(self, cell: Cell, rule: str) -> bool:
        """A field of the cell for which the line has no word matches."""
        return rule in self.rules and all(value in self.words or self.words.isdisjoint(values)
                                          for value, values in zip(cell, (self.engines, *FIELDS)))


def read_known(file: Path) -> list[KnownFailure]:
    """Each line has letters of rules and a pattern. A comment begins with #."""
    known = []
    for number, line in enumerate(file.read_text(encoding="utf-8-sig", errors="replace").splitlines(), 1):
        if not (parts := line.partition("#")[0].split()):
            continue
        if len(parts) != 2 or not set(parts[0]) <= set(RULES):
            raise ValueError(f"{file}:{number}: expected letters of rules and a pattern, as in 'DU apply:stack:all'")
        known.append(KnownFailure(parts[0], cells.words_of(parts[1])))
    return known


class Verdict(NamedTuple):
    cell: Cell
    findings: list[Finding]
    known: list[Finding]
    excuses: list[str]

    @property
    def word(self) -> str:
        return "FAILED" if self.findings else "KNOWN" if self.known else "passed"

    def reasons(self) -> str:
        """Returns the first finding for each broken rule."""
        first = dict(reversed(self.findings + self.known))
        return "; ".join([*(f"{rule}: {first[rule]}" for rule in RULES if rule in first),
                          *(f"excused: {limit}" for limit in self.excuses)])


def judge(trial: Trial, known: list[KnownFailure], is_timed: bool) -> Verdict:
    verdict = Verdict(trial.cell, [], [], [])
    for finding in trial.findings + (trial.slow if is_timed else []):
        if limit := stated_limit(trial.cell, finding):
            verdict.excuses.extend({limit}.difference(verdict.excuses))
        elif any(line.covers(trial.cell, finding.rule) for line in known):
            verdict.known.append(finding)
        else:
            verdict.findings.append(finding)
    if verdict.findings and trial.has_stalled:
        waited = f"the tool or a member waited {trial.longest_wait:.1f} s for a processor"
        verdict.findings.append(Finding("?", f"{waited}, so try fewer --jobs"))
    return verdict
