# SPDX-License-Identifier: Apache-2.0
"""The shipped alerts in promtool, and that the table of troubles has every code."""
import json
import re
import sys
from pathlib import Path

from cluster import TREE, ClusterTest, needs

sys.path.append(str(TREE / "deploy/manuals"))
TROUBLES = __import__("troubles").rows()
RULES = (TREE / "deploy/alerts.yml").read_text()
RISES, GROWS, FALLS = "0x20 1x20", "0x20 9+9x20", "1x20 0x20"
LEADS = {'role{role="leader"}': "1x41"}


def slow(histogram: str) -> dict[str, str]:
    return {f'{histogram}_bucket{{le="{le}"}}': "0x41" if le == "1" else GROWS for le in ("1", "2.5", "+Inf")}


def incident(code: str) -> dict[str, str]:
    return {f'recent_incidents{{code="{code}"}}': RISES}


# Each case has the alerts that fire for series that go wrong after 20 minutes.
CASES = [("Down", {"up": FALLS}),
         ("NoLeader", {"has_leader": FALLS}),
         ("NotServing", {'ladder{state="poisoned"}': RISES}),
         ("Blocked", {"blocked_index": RISES}),
         ("EntryRejected", {"rejected_entries_total": RISES}),
         ("EntryRejected", incident("rejected")),
         ("BugTolerated", {"mitigations": RISES}),
         ("BugSurvived", {'heap_survived_total{access="read"}': RISES}),
         ("WriteLost", {"heap_lost_writes_total": RISES}),
         ("WriteLost", incident("write_lost")),
         ("Violation", {'violations_total{kind="wild"}': RISES}),
         ("KeepsRestarting", {"restarts_total": GROWS}),
         ("KeepsEnding", {"start_time_seconds": GROWS}),
         ("DiskFull", {"disk_full": RISES}),
         ("DiskFull", {"disk_filled_total": RISES}),
         ("DiskFillsUp", {"disk_free_bytes": "9x41", "disk_size_bytes": "50x20 100x20"}),
         ("DiskFillsUp", {"disk_free_bytes": "50x41", "disk_size_bytes": "100x41", "snapshot_bytes": "40x20 90x20"}),
         ("DiskFillsUp", {"disk_free_bytes": "390x20 300-5x20", "disk_size_bytes": "1000x41"}),
         ("", {"disk_free_bytes": "900x20 810-5x20", "disk_size_bytes": "1000x41"}),
         ("", {"disk_free_bytes": "20x41", "disk_size_bytes": "100x41", "snapshot_bytes": "30x41"}),
         ("DiskFull", {"disk_free_bytes": "50x20 0x20", "disk_size_bytes": "100x41", "disk_full": RISES}),
         ("ContentInDoubt", {'content_doubt{reason="tie"}': RISES}),
         ("WrongLoad", {"wrong_load": RISES}),
         ("Diverged", {'comparisons_total{outcome="outvoted"}': RISES}),
         ("Diverged", incident("outvoted")),
         ("Diverged", {'comparisons_total{outcome="outvoted"}': RISES} | incident("outvoted")),
         ("LogDamaged", {"log_damaged_places": RISES}),
         ("DiskRepaired", {'repairs_total{kind="meta"}': RISES}),
         *(("DiskRepaired", incident(code) | counter)
           for code, kind in (("repaired", "log"), ("bad_snapshot", "snapshot"), ("resync", "resync"))
           for counter in ({}, {f'repairs_total{{kind="{kind}"}}': RISES})),
         ("FrequentElections", {"unplanned_leader_changes_total": GROWS}),
         ("MemberDown", {'member_up{member="2"}': FALLS, 'trouble{code="unreachable"}': RISES} | LEADS),
         ("MemberLags", {'member_lag_entries{member="2"}': "0x20 200000x20"}),
         ("SlowCommits", slow("commit_duration_seconds")),
         ("SlowDisk", slow("sync_duration_seconds")),
         ("RequestsFail", {'requests_total{kind="command",outcome="timeout"}': GROWS}),
         ("DescriptorsRunOut", {"open_descriptors": "9x20 90x20", "max_descriptors": "100x41"}),
         ("SnapshotsFail", {'snapshots_total{outcome="failed"}': GROWS}),
         ("SnapshotsFail", {"snapshot_crashes": GROWS}),
         ("ScrubIsLate", {"scrub_age_seconds": "1x20 1000x20"}),
         ("ScrubIsLate", {"heap_sweep_age_seconds": "1x20 1000x20", "applied_index": GROWS}),
         ("CertificateExpires", {"certificate_expires_soon": RISES}),
         ("ClientCertificateExpires", {"client_certificate_expires_soon": RISES}),
         ("CredentialsStale", {"client_credentials_stale": RISES}),
         ("UdpBlocked", {'member_udp_ok{member="2"}': FALLS}),
         ("ClockOffset", {"clock_offset_seconds": "0x20 -3600x20"}),
         ("DuplicateId", {'member_duplicate{member="2"}': RISES}),
         ("OutputDropped", {"dropped_log_lines_total": RISES}),
         ("ArchiveIsLate", {"archive_time_seconds": "0x41"}),
         ("", {"archive_time_seconds": "0x9 600x9 1200x9 1800x11"}),
         ("NotReady NobodyReady", {"ready": FALLS}),
         ("NotReady", {"ready": FALLS, 'ready{other="1"}': "1x41"}),
         ("", {"ready": FALLS, 'ready{other="1"}': "1x41", 'standing{standing="removed"}': RISES}),
         *(("Trouble", {f'trouble{{code="{code}"}}': RISES}) for code in ("no_memory", "unreachable", "a_later_one")),
         ("", {'trouble{code="slow_entry"}': RISES}),
         *(("Incident", incident(code)) for code in ("crash", "unclean_end", "lost_directory", "disk_stalled"))]


def series(name: str, values: str) -> dict[str, str]:
    family, _, labels = name.rstrip("}").partition("{")
    return {"series": f'{"raftguard_" * (family != "up")}{family}{{job="raftguard",instance="1",{labels}}}',
            "values": values}


class Alerts(ClusterTest):
    def test_each_alert_fires_once_for_its_cause_and_not_before(self) -> None:
        needs("promtool")
        self.assertEqual({name for names, _ in CASES for name in names.split()},
                         set(re.findall(r"alert: Raftguard(\w+)", RULES)))
        firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
        tests = [{"name": str(given), "interval": "1m", "input_series": [series(*each) for each in given.items()],
                  "promql_expr_test": [{"expr": firing, "eval_time": "20m", "exp_samples": []},
                                       {"expr": firing, "eval_time": "34m", "exp_samples": [
                                           {"labels": f'{{alertname="Raftguard{name}"}}', "value": 1}
                                           for name in names.split()]}]} for names, given in CASES]
        Path("tests.yml").write_text(json.dumps({"rule_files": [f"{TREE}/deploy/alerts.yml"],
                                                 "evaluation_interval": "3m", "tests": tests}))
        self.expect(0, "SUCCESS", "promtool test rules tests.yml")

    def test_each_alert_links_to_a_remedy(self) -> None:
        links = re.findall(r'runbook_url: "([^#"]+)#(.*)"', RULES.replace("{{ $labels.code }}", "crash"))
        self.assertEqual(len(links), RULES.count("- alert:"))
        for page, anchor in links:
            self.assertRegex((TREE / page).read_text().lower(), f"(?m)^#+ {anchor.replace('-', ' ')}$")

    def test_each_code_of_the_source_and_the_rules_has_one_row(self) -> None:
        source = "".join(file.read_text() for file in TREE.glob("raftlog/**/*.c"))
        calls = r"\b(?:TROUBLE|NOTE)[(,]|rguard__(?:status_trouble|status_note|say_as|incident)\([^,]*,"
        used = set(re.findall(rf'(?:{calls})\s*"(\w+)"', source))
        used.update(code for codes in re.findall(r'code[=!]~?"(.*?)"', RULES) for code in codes.split("|"))
        codes = [row.code for row in TROUBLES]
        self.assertGreater(len(used), 80)
        self.assertEqual(used - set(codes), set())
        self.assertEqual(len(codes), len(set(codes)))
