# SPDX-License-Identifier: Apache-2.0
"""The verdicts as a table, as JUnit XML and as SARIF 2.1.0. What a program printed stays text in each of them."""
import itertools
import json
import os
import re
import urllib.parse
import xml.etree.ElementTree as xml

from runs import CLEAN, FAILED, SKIPPED, UNFIT, Row

COLUMNS = "{:9} {:15} {:8} {}"
HEADING = COLUMNS.format("tool", "run", "verdict", "what was seen")


def plain(text):
    """Without what a terminal would obey, or XML cannot hold."""
    return "".join(c if c.isprintable() or c in "\n\t" else ascii(c)[1:-1] for c in text)


def summary(row):
    return plain(row.why + (f" at {row.place.file}:{row.place.line}" if row.place else ""))


def quoted(findings):
    """Behind a bar: a CI system takes some lines for commands."""
    return plain("\n\n".join("\n".join(f"| {line}" for line in finding.lines) for finding in findings))


def by_tool(rows):
    return [(tool, list(group)) for tool, group in itertools.groupby(rows, lambda row: row.tool)]


def count(rows, *verdicts):
    return sum(row.verdict in verdicts for row in rows)


def settings(rows: list[Row]) -> list[str]:
    """Returns the lines that say with which options the nodes of the clean runs ran."""
    clean = [row for row in rows if row.run == CLEAN and row.node_options]
    lines = [plain(f"Options under {', '.join(row.tool.name for row in clean if row.node_options == said)}: {said}")
             for said in dict.fromkeys(row.node_options for row in clean)]
    if any("engine.digest=NULL" in row.node_options for row in clean):
        lines.append("The engine has no digest, so replicas were compared only by check().")
    return lines


# ---- the table

def line(row):
    return COLUMNS.format(row.tool.name, row.run, row.verdict, summary(row))


def ending(rows):
    reports = [f"\n{row.tool.name}, {row.run}: see {plain(row.logs)}\n{quoted(row.bugs)}".rstrip() + "\n"
               for row in rows if row.verdict == FAILED]
    skipped = f", {count(rows, SKIPPED)} skipped" if count(rows, SKIPPED) else ""
    verdicts = f"{sum(row.passed for row in rows)} passed, {count(rows, FAILED, UNFIT)} failed{skipped}"
    return "".join(reports) + "\n".join([*settings(rows), verdicts])


def table(rows):
    return "\n".join([HEADING, *map(line, rows), ending(rows)])


# ---- JUnit

def totals(rows):
    return {"tests": str(len(rows)), "failures": str(count(rows, FAILED)), "errors": str(count(rows, UNFIT)),
            "time": f"{sum(row.seconds for row in rows):.3f}"}


def test_case(row):
    case = xml.Element("testcase", classname=row.tool.name, name=row.run, time=f"{row.seconds:.3f}")
    if row.place:
        case.attrib.update(file=plain(row.place.file), line=str(row.place.line))
    if not row.passed:
        tag = {FAILED: "failure", UNFIT: "error", SKIPPED: "skipped"}[row.verdict]
        xml.SubElement(case, tag, message=summary(row)).text = quoted(row.bugs) or summary(row)
    if row.planted:
        xml.SubElement(case, "system-out").text = quoted([row.planted])
    return case


def junit(rows):
    top = xml.Element("testsuites", totals(rows), name="sanitizers")
    for tool, own in by_tool(rows):
        suite = xml.SubElement(top, "testsuite", totals(own), name=tool.name, skipped=str(count(own, SKIPPED)))
        suite.extend([test_case(row) for row in own])
        if lines := settings(own):
            xml.SubElement(suite, "system-out").text = "\n".join(lines)
    xml.indent(top)
    return xml.tostring(top, encoding="utf-8", xml_declaration=True).decode()


# ---- SARIF

def message(text):
    """Brackets would make a link, and braces a placeholder."""
    return {"text": re.sub(r"[{}]", r"\g<0>\g<0>", re.sub(r"[][\\]", r"\\\g<0>", plain(text)))}


def location(frame):
    where = {"logicalLocations": [{"name": plain(frame.function), "kind": "function"}]}
    if frame.line:
        uri = ("file://" if os.path.isabs(frame.file) else "") + urllib.parse.quote(os.fsencode(frame.file))
        file = {"uri": uri, "uriBaseId": "%SRCROOT%"} if frame.own else {"uri": uri}
        where["physicalLocation"] = {"artifactLocation": file, "region": {"startLine": frame.line}}
    return where


def result(bug):
    stacks = dict.fromkeys((title, tuple(frames)) for title, frames in bug.stacks)  # the schema wants no two alike
    return {"ruleId": bug.kind, "level": "error", "message": message(bug.message), "locations": [location(bug.place())],
            "stacks": [{"message": message(title), "frames": [{"location": location(frame)} for frame in frames]}
                       for title, frames in stacks]}


def notification(row):
    return {"level": "note" if row.passed else "error", "message": message(f"{row.run}: {row.verdict}: {row.why}"),
            "locations": [location(row.place)] if row.place else []}


def sarif_run(tool, rows):
    """A result is a bug with a place. Verdicts are notifications, so that a planted fault raises no alert."""
    bugs = {(bug.kind, bug.place()): bug for row in rows for bug in row.bugs if bug.place()}.values()
    rules = [{"id": kind, "shortDescription": message(f"{tool.title}: {kind}")}
             for kind in sorted({bug.kind for bug in bugs})]
    complete = all(row.passed or row.place or row.verdict == SKIPPED for row in rows)
    return {"tool": {"driver": {"name": tool.title, "rules": rules}},
            "properties": {"settings": settings(rows)},
            "invocations": [{"executionSuccessful": complete,
                             "toolExecutionNotifications": [notification(row) for row in rows]}],
            "results": [result(bug) for bug in bugs]}


def sarif(rows):
    return json.dumps({"$schema": "https://json.schemastore.org/sarif-2.1.0.json", "version": "2.1.0",
                       "runs": [sarif_run(*group) for group in by_tool(rows)]}, indent=1)


FILES = {"report.txt": table, "junit.xml": junit, "report.sarif": sarif}
