"""Every shipped alert rule, as ``promtool`` evaluates it on made-up series."""

from __future__ import annotations

import json
import re
from typing import NamedTuple

import pytest
import yaml

from tests.plugins.features.metrics.prometheus import needs_prometheus
from tests.support.process import run_command
from tests.support.repository import REPOSITORY

RULES = REPOSITORY / "docs" / "prometheus-alerts.yaml"
ALERTS = {
    r["alert"]: r for r in yaml.safe_load(RULES.read_text())["groups"][0]["rules"]
}
DAY_S = 86_400
LEADER = "etcd_server_has_leader"
USED = "revstore_quota_used_bytes"
FREE = "revstore_disk_free_bytes"
SYNCS = "etcd_disk_wal_fsync_duration_seconds_bucket"
EXPIRY = "revstore_tls_certificate_expiry_timestamp_seconds"
CALLS = 'grpc_server_handled_total{grpc_type="unary",grpc_code="%s"}'
ALARM = 'etcd_debugging_server_alarms{server_id="1",alarm_type="%s"}'
HEALTHY = {
    "up": "1xN",
    LEADER: "1xN",
    "etcd_server_is_learner": "0xN",
    **{f'etcd_network_known_peers{{Remote="{peer}"}}': "1xN" for peer in "abc"},
    "etcd_server_leader_changes_seen_total": "1 2 3 4xN",
    CALLS % "OK": "0+100xN",
    CALLS % "Unavailable": "0+1xN",
    CALLS % "PermissionDenied": "0+100xN",
    "etcd_server_quota_backend_bytes": "1000xN",
    "etcd_mvcc_db_total_size_in_bytes": "1060xN",
    USED: "680xN",
    FREE: "2e9xN",
    "revstore_disk_size_bytes": "1e10xN",
    SYNCS + '{le="0.1"}': "0+100xN",
    SYNCS + '{le="2"}': "0+100xN",
    SYNCS + '{le="+Inf"}': "0+100xN",
    "revstore_disk_held_back_seconds_total": "0+1xN",
    "revstore_storage_stalled": "0xN",
    "revstore_storage_stalls_total": "0 1xN",
    "revstore_damaged": "0xN",
    "revstore_member_diverged": "0xN",
    "revstore_repairs_total": "0xN",
    "revstore_scrub_last_completed_timestamp_seconds": "0+60xN",
    "revstore_archive_lag_seconds": "2xN",
    "revstore_archive_failures_total": "0 1xN",
    "revstore_archive_gaps_total": "0xN",
    EXPIRY: f"{30 * DAY_S}xN",
    "revstore_tls_reload_failed": "0xN",
    "process_open_fds": "50xN",
    "process_max_fds": "100xN",
    "revstore_log_lines_dropped_total": "0xN",
}
"""A member's series, with a sample each minute. N stands for the number of minutes."""
NEVER = dict.fromkeys(HEALTHY, "_")
GONE = {
    name: f"{values.partition('x')[0].split()[0].partition('+')[0]} stale"
    for name, values in HEALTHY.items()
}
DOWN = GONE | {"up": "1 0xN"}
LEARNER = {"etcd_server_is_learner": "1xN"}
LEADERLESS = {LEADER: "1 0xN"}


class Case(NamedTuple):
    """The alerts that fire in the end, if the first members differ from healthy ones."""

    alerts: str
    members: list[dict[str, str]]
    minutes: int = 25
    job: str = "team/store"


CASES = {
    "healthy": Case("", [], 70),
    "short restart": Case("", [{"up": "1x9 0 0 1xN", LEADER: "1x9 stale _ 0 1xN"}], 12),
    "full of history that makes way": Case(
        "", [{USED: "960xN", "revstore_quota_discardable_bytes": "500xN"}]
    ),
    "one down": Case("MemberDown", [DOWN]),
    "new pod never up": Case("MemberDown", [NEVER | {"up": "0xN"}]),
    "one deleted": Case("MemberMissing", [GONE]),
    "one cut off": Case("NoLeader", [LEADERLESS]),
    "two down": Case("QuorumLost NoLeader MemberDown", [DOWN, DOWN, LEADERLESS]),
    "two deleted": Case("QuorumLost NoLeader MemberMissing", [GONE, GONE, LEADERLESS]),
    "only a learner left": Case("QuorumLost MemberDown", [DOWN, DOWN, LEARNER]),
    "healthy learner": Case("", [LEARNER]),
    "all deleted": Case("QuorumLost", [GONE] * 3),
    "all down for long": Case("QuorumLost MemberDown", [DOWN] * 3, 90),
    "retired": Case("", [GONE] * 3, 65),
    "never up": Case(
        "QuorumLost MemberDown", [NEVER | {"up": "0xN"}] * 3, job="team/a-revstore"
    ),
    "another program": Case(
        "",
        [
            NEVER
            | {
                "up": "0xN",
                CALLS % "Internal": "0+9xN",
                "process_open_fds": "99xN",
                "process_max_fds": "100xN",
            }
        ]
        * 3,
        job="revstore/web",
    ),
    "elections": Case(
        "LeaderChangesOften", [{"etcd_server_leader_changes_seen_total": "0+1xN"}]
    ),
    "failures": Case("CallsFailing", [{CALLS % "Unavailable": "0+50xN"}]),
    "no space in a small store": Case("NoSpace", [{ALARM % "NOSPACE": "1xN"}]),
    "cleared alarm": Case("", [{ALARM % "NOSPACE": "1x9 stale"}]),
    "corrupt": Case("Alarm", [{ALARM % "CORRUPT": "1xN"}]),
    "at the quota": Case("QuotaAlmostFull QuotaFillingUp", [{USED: "960xN"}]),
    "near the quota": Case("QuotaFillingUp", [{USED: "810xN"}]),
    "fast growth": Case("QuotaFillingUp", [{USED: "500+5xN"}]),
    "no quota": Case("", [{"etcd_server_quota_backend_bytes": "0xN"}]),
    "full disk": Case("DiskAlmostFull", [{FREE: "9e8xN"}]),
    "large disk": Case("", [{FREE: "2e10xN", "revstore_disk_size_bytes": "1e12xN"}]),
    "slow syncs": Case("DiskSlow", [{SYNCS + '{le="0.1"}': "0+90xN"}]),
    "held back": Case(
        "DiskOverloaded", [{"revstore_disk_held_back_seconds_total": "0+20xN"}]
    ),
    "stalled": Case("StorageStalled", [{"revstore_storage_stalled": "1xN"}]),
    "stalls": Case("StorageStallsOften", [{"revstore_storage_stalls_total": "0+1xN"}]),
    "damaged": Case("DataDamaged", [{"revstore_damaged": "1xN"}]),
    "diverged": Case("MemberDiverged", [{"revstore_member_diverged": "1xN"}]),
    "repaired": Case("MemberRepaired", [{"revstore_repairs_total": "1xN"}]),
    "no scrub": Case(
        "ScrubStalled",
        [
            NEVER | {"revstore_scrub_last_completed_timestamp_seconds": "0xN"},
            NEVER,
            NEVER,
        ],
        25 * 60,
    ),
    "archive lags": Case("ArchiveLagging", [{"revstore_archive_lag_seconds": "90xN"}]),
    "archive fails": Case(
        "ArchiveFailing", [{"revstore_archive_failures_total": "0+1xN"}], 65
    ),
    "archive gap": Case("ArchiveGap", [{"revstore_archive_gaps_total": "0 1xN"}]),
    "ten days left": Case("CertificateExpiresSoon", [{EXPIRY: f"{10 * DAY_S}xN"}], 65),
    "expired": Case("CertificateExpiring", [{EXPIRY: "1xN"}]),
    "bad file": Case("TlsReloadFailing", [{"revstore_tls_reload_failed": "1xN"}]),
    "open files": Case("OpenFilesHigh", [{"process_open_fds": "90xN"}]),
    "lost lines": Case(
        "LogLinesDropped", [{"revstore_log_lines_dropped_total": "0+1xN"}]
    ),
}


def input_series(case):
    for index, instance in enumerate("abc"):
        changes = case.members[index] if index < len(case.members) else {}
        for selector, values in (HEALTHY | changes).items():
            name, _, labels = selector.removesuffix("}").partition("{")
            target = f'job="{case.job}",namespace="team",instance="{instance}"'
            yield {
                "series": f"{name}{{{target},{labels}}}",
                "values": values.replace("N", f"{case.minutes}"),
            }


def promtool_test(name, case):
    samples = [
        {"labels": f'{{alertname="Revstore{alert}"}}', "value": 1}
        for alert in case.alerts.split()
    ]
    check = {
        "expr": 'max by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{case.minutes}m",
        "exp_samples": samples,
    }
    series = list(input_series(case))
    return {
        "name": name,
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [check],
    }


@pytest.mark.slow
@needs_prometheus
def test_each_incident_raises_its_alerts_and_no_others(tmp_path):
    """The cases cover every rule."""
    expected = {f"Revstore{a}" for case in CASES.values() for a in case.alerts.split()}
    assert expected == set(ALERTS)
    tests = [promtool_test(name, case) for name, case in CASES.items()]
    path = tmp_path / "test.yaml"
    path.write_text(json.dumps({"rule_files": [f"{RULES}"], "tests": tests}))
    run_command("promtool", "test", "rules", path)


def test_each_alert_links_to_its_section():
    """The manual has a section for each alert, and for no other."""
    manual = (REPOSITORY / "docs/monitoring.md").read_text()
    runbook = manual.partition("\n## Alerts about")[2]
    assert re.findall(r"(?m)^### (.*)", runbook) == list(ALERTS)
    for name, rule in ALERTS.items():
        assert (
            rule["annotations"]["runbook_url"] == f"docs/monitoring.md#{name.lower()}"
        )
