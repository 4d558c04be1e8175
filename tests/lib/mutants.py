# SPDX-License-Identifier: Apache-2.0
"""make mutants: switches off each test switch in turn, and names those that no test notices.

A mutant is the testing build with one switch held off by RGUARD_TEST_MUTANT (guard/support/testing.c). A test kills
it by passing without the mutation, failing with it, passing without it again and failing with it again. A test that
fails by chance or under load is unlikely to keep to that pattern.

The tests whose source names the switch are tried first, each alone. That settles most mutants in seconds. A
sample tries a switch that has such a test only on the programs that name it.

For the others, each program runs once unmutated. That survey shows which of its tests pass, how long it takes and
which switches it reads. A mutant is tried only on programs that read its switch: first those whose sources name it,
then those named like the file that it is in, then the quickest, until one kills it.

Surveys and verdicts are kept in BUILD/mutants/state.json, so that a second run goes on where the first was stopped.
What is known of a program is dropped when it changes, and everything when a tool or a script does.
Exit code 0: every mutant was killed, 1: some were not.
"""
import argparse
import hashlib
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

# A program that exits with 0 has passed this test too, so that a crash after its last test counts.
EXIT = "(exit code)"
UNIT_GUESS_S, INTEGRATION_GUESS_S = 2.0, 60.0
LIMIT_S = float(os.environ.get("RGUARD_TEST_SECONDS", 1200))


class Run(NamedTuple):
    passed: list[str]
    skipped: list[str]
    reached: list[str]
    seconds: float

    def misses(self, tests: list[str]) -> list[str]:
        """Returns those of the tests that have failed in this run, or were never reached."""
        return [test for test in tests if test not in self.passed + self.skipped]

    def limit_s(self) -> float:
        """Returns how long a repetition of this run may take before it counts as a hang."""
        return 30 + 4 * self.seconds


class Only(NamedTuple):
    """Narrows a run to one test function, and within that to the cases of one switch."""
    test: str = ""
    switch: str = ""


class Campaign:
    def __init__(self, build: Path, switches: list[str], programs: list[str]) -> None:
        self.build, self.switches, self.programs = build, switches, programs
        self.folder = build / "mutants"
        self.folder.mkdir(exist_ok=True)
        self.sources = {program: sources_of(program) for program in programs}
        self.surveys: dict[str, Run] = {}
        self.kills: dict[str, str] = {}
        self.spared: dict[str, list[str]] = {}
        self.tried: set[str] = set()
        self.lock = threading.Lock()
        self.surveying: dict[str, threading.Lock] = defaultdict(threading.Lock)
        self.runners: set[subprocess.Popen[bytes]] = set()
        self.stopped = False
        self.stamps = stamps_of(build)
        state = self.folder / "state.json"
        if state.exists():
            saved = json.loads(state.read_text())
            same = {program for program, stamp in saved["stamps"].items() if self.stamps.get(program) == stamp}
            self.surveys = {program: Run(*run) for program, run in saved["surveys"].items() if program in same}
            self.kills = {switch: kill for switch, kill in saved["kills"].items() if kill.split(":")[0] in same}
            self.spared = {switch: sorted(same.intersection(tried)) for switch, tried in saved["spared"].items()}

    def judge(self, switch: str, named_only: bool) -> bool:
        """Tries programs until one kills the mutant, prints the verdict, and returns False if it has survived."""
        left = [program for program in self.programs if program not in self.spared.get(switch, [])]
        words, name = words_near(switch), name_of(switch)
        rank = {program: (not name.search(self.sources[program]), -len(words & set(program.split("_")[1:])))
                for program in left}
        for program in sorted(left, key=lambda program: (rank[program], self.cost(program), program)):
            for test in tests_naming(switch, self.sources[program]):
                if switch not in self.kills and (killers := self.killers_alone(switch, program, test)):
                    with self.lock:
                        self.kills[switch] = f"{program}: {killers[0]}"
                        self.save()
        named_only = named_only and any(tests_naming(switch, source) for source in self.sources.values())
        if named_only:
            left = [program for program in left if switch in self.tried and name.search(self.sources[program])]
        while left and switch not in self.kills:
            program = min(left, key=lambda program: (rank[program], self.cost(program), program))
            left.remove(program)
            killers = self.killers(switch, program)
            with self.lock:
                if killers:
                    self.kills[switch] = f"{program}: {killers[0]}"
                else:
                    self.spared.setdefault(switch, []).append(program)
                self.save()
        if switch in self.kills:
            print(f"killed    {switch} by {self.kills[switch]}\n", end="", flush=True)
        elif named_only and switch not in self.tried:
            print(f"skipped   {switch}: no test that names it runs here and reads it\n", end="", flush=True)
            return True
        elif named_only:
            print(f"SURVIVED  {switch}: the programs that name it pass\n", end="", flush=True)
        else:
            readers = sum(switch in self.surveys[program].reached for program in self.programs)
            print(f"SURVIVED  {switch}: {readers} of {len(self.programs)} programs read it\n", end="", flush=True)
        return switch in self.kills

    def cost(self, program: str) -> float:
        if program in self.surveys:
            return self.surveys[program].seconds
        return UNIT_GUESS_S if program.startswith("unit/") else INTEGRATION_GUESS_S

    def killers(self, switch: str, program: str) -> list[str]:
        survey = self.survey(program)
        if switch not in survey.reached:
            return []
        tests = self.run(program, switch, survey.limit_s()).misses(survey.passed)
        # It is much quicker to repeat the first failed test alone. If that settles nothing, the program runs again.
        first = [test for test in tests[:1] if test != EXIT]
        only = Only(re.split(r"[ (]", first[0])[0].split(".")[-1] if first else "")
        return (self.confirm(switch, program, first, survey.limit_s(), only)
                or self.confirm(switch, program, tests, survey.limit_s()))

    def killers_alone(self, switch: str, program: str, test: str) -> list[str]:
        """Runs one test function without the rest of its program, and returns its cases that kill the mutant."""
        only = Only(test, switch)
        first = self.run(program, "", LIMIT_S, only)
        passed = [case for case in first.passed if case != EXIT]
        if not passed or switch not in first.reached:
            return []
        self.tried.add(switch)
        return self.confirm(switch, program, self.run(program, switch, first.limit_s(), only).misses(passed),
                            first.limit_s(), only)

    def confirm(self, switch: str, program: str, tests: list[str], limit_s: float, only: Only = Only()) -> list[str]:
        """Returns those of the failed tests that pass again without the mutation, and fail again with it."""
        if tests:
            control = self.run(program, "", limit_s, only)
            tests = [test for test in tests if test in control.passed]
        return self.run(program, switch, limit_s, only).misses(tests) if tests else []

    def survey(self, program: str) -> Run:
        with self.lock:
            surveying = self.surveying[program]
        with surveying:
            if program not in self.surveys:
                run = self.run(program, "", LIMIT_S)
                if EXIT not in run.passed:
                    print(f"note      {program} fails unmutated; only its passing tests count\n", end="", flush=True)
                with self.lock:
                    self.surveys[program] = run
                    self.save()
        return self.surveys[program]

    def run(self, program: str, mutant: str, limit_s: float, only: Only = Only()) -> Run:
        """Runs one program as `make test` does, except that every tool comes from the testing build."""
        logs = self.folder / (mutant or "unmutated")
        with tempfile.TemporaryDirectory(prefix="rguard-", ignore_cleanup_errors=True) as name:
            scratch = Path(name)
            scratch.chmod(0o755)
            (scratch / "reached").write_bytes(bytes(len(self.switches)))
            env = {**os.environ, "RGUARD_TEST_PROGRAMS": program, "RGUARD_TEST_MUTANT": mutant, "TMPDIR": name,
                   "RGUARD_TEST_REACHED": f"{name}/reached", "RGUARD_TEST_LOGS": f"{name}/logs",
                   "RGUARD_TEST_ONLY": only.test, "RGUARD_TEST_FOCUS": only.switch,
                   "RGUARD_TEST_SECONDS": str(int(limit_s)), "RGUARD_BIN": str(self.build.resolve() / "testing/bin")}
            began = time.monotonic()
            code = self.execute(["bash", "tests/lib/run-tests.sh", str(self.build), "testing"], env)
            log = scratch / "logs" / f"{program.replace('/', '-')}.log"
            text = log.read_text(errors="replace")
            reached = [switch for switch, byte in zip(self.switches, (scratch / "reached").read_bytes()) if byte]
        logs.mkdir(exist_ok=True)
        (logs / log.name).write_text(text)
        return Run(re.findall(r"^ok \d+ - (.+)", text, re.M) + [EXIT] * (code == 0),
                   re.findall(r"^(?:not )?ok .*# SKIP (.+)", text, re.M), reached, time.monotonic() - began)

    def execute(self, command: list[str], env: dict[str, str]) -> int:
        """Returns the exit code. A run that was interrupted raises instead, so that it is never taken for a kill."""
        with self.lock:
            if self.stopped:
                raise KeyboardInterrupt
            runner = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                                      start_new_session=True)
            self.runners.add(runner)
        code = runner.wait()
        with self.lock:
            self.runners.remove(runner)
            if self.stopped:
                raise KeyboardInterrupt
        return code

    def stop(self) -> None:
        with self.lock:
            self.stopped = True
            for runner in self.runners:
                runner.terminate()

    def save(self) -> None:
        assert self.lock.locked()
        draft = self.folder / "state.tmp"
        draft.write_text(json.dumps({"stamps": self.stamps, "surveys": self.surveys, "kills": self.kills,
                                     "spared": self.spared}))
        draft.replace(self.folder / "state.json")


def sources_of(program: str) -> str:
    """Returns the text of a test program and of the Python scripts that it mentions."""
    text = "".join(source.read_text() for source in Path("tests").glob(f"{program}.[cp]*"))
    scripts = [script for script in Path("tests").rglob("*.py")
               if script.name in text or f'{script.parent}"' in text]
    return text + "".join(script.read_text() for script in scripts)


def name_of(switch: str) -> re.Pattern[str]:
    return re.compile(rf"""["'=,]{switch}["', ]""")


def tests_naming(switch: str, source: str) -> list[str]:
    """Returns the test functions, in C or Python, whose text has the name. A row of a table bears the switch's."""
    name = name_of(switch)
    if switch not in source:
        return []
    functions = re.findall(r"^TEST\w*\(\s*(\w+)(.*?)^}", source, re.M | re.S)
    functions += re.findall(r"^static void (\w+)\(void \*\*state\)\n(.*?)^}", source, re.M | re.S)
    functions += re.findall(r"^    def (test\w+)\(self\)(?: -> None)?:(.*?)(?=^ {0,4}\S|\Z)", source, re.M | re.S)
    rows = [switch] * (f'{{"{switch}",' in source)
    if "(Rows)" in source and re.search(rf'off="[\w ]*\b{switch}\b', source):
        rows.append(f"test_row_of_{switch}")
    return rows + [function for function, text in functions if name.search(text)]


def words_near(switch: str) -> set[str]:
    """Returns the words in the paths of the files that read a switch, such as wal, disk and lock."""
    found = subprocess.run(["grep", "-rlF", "--include=*.[ch]", f'OFF("{switch}")', "guard", "failpoints", "wal",
                            "raftlog", "examples", "tests"], stdout=subprocess.PIPE, text=True)
    return set(re.findall("[a-z]+", found.stdout))


def stamps_of(build: Path) -> dict[str, str]:
    """Returns a value for each program that changes whenever the program does, or any tool or script."""
    shared = [*build.glob("testing/bin/*"), *Path("tests").rglob("*.py"), *Path("tests").rglob("*.sh"),
              *Path("failpoints/chaos").glob("*.sh")]
    digest = hashlib.sha256(repr([(str(file), file.stat().st_mtime_ns) for file in sorted(shared)]).encode())
    return {f"{file.parent.name}/{file.name}": f"{file.stat().st_mtime_ns} {digest.hexdigest()}"
            for file in build.glob("testing/tests/*/*")}


def sample_of(switches: list[str], size: int) -> list[str]:
    """Returns a sample that depends on the commit alone, so that a failure can be repeated."""
    commit = subprocess.run(["git", "rev-parse", "HEAD"], capture_output=True).stdout
    return random.Random(commit).sample(switches, min(size, len(switches)))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", type=Path)
    parser.add_argument("switch", nargs="*", help="default: all")
    parser.add_argument("--pattern", default="", help="only programs whose names contain this")
    parser.add_argument("--jobs", type=int, default=2, help="mutants at a time")
    parser.add_argument("--sample", type=int, help="only so many switches; each commit gets others")
    args = parser.parse_intermixed_args()
    switches = subprocess.check_output(["sh", "tests/lib/switches.sh"], text=True).split()
    if unknown := sorted(set(args.switch) - set(switches)):
        parser.error(f"there is no test switch named {', '.join(unknown)}")
    everything = [f"{source.parent.name}/{source.stem}" for kind in ("unit", "integration")
                  for source in Path("tests", kind).glob("test_*.[cp]*")]
    programs = [program for program in os.environ.get("RGUARD_TEST_PROGRAMS", "").split() or everything
                if args.pattern in program and (args.build / "testing/tests" / program).exists()]
    if not programs:
        parser.error("no test program is built, or none matches")
    campaign, chosen = Campaign(args.build, switches, programs), list(dict.fromkeys(args.switch)) or switches
    if args.sample:
        chosen = sample_of(chosen, args.sample)
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    with ThreadPoolExecutor(args.jobs) as pool:
        try:
            verdicts = pool.map(lambda switch: campaign.judge(switch, bool(args.sample)), chosen)
            survivors = [switch for switch, settled in zip(chosen, verdicts) if not settled]
        except KeyboardInterrupt:
            print("interrupted; the same command goes on from here", file=sys.stderr)
            return 130
        finally:
            campaign.stop()
    print(f"{len(chosen)} of {len(switches)} switches tried, {len(campaign.kills.keys() & chosen)} killed, "
          f"{len(survivors)} survived{': ' if survivors else ''}{' '.join(survivors)}")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
