"""The shipped alert, as Prometheus evaluates it."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.support.process import run_command
from tests.support.repository import REPOSITORY

SUMMARY = (
    "Member c (3c) has different data from its peers; the members' logs say what to do."
)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")
def test_alert(tmp_path):
    """One alert names the member at once, outlasts a restart, and then clears."""
    name = 'revstore_member_diverged{job="etcd",instance="%s",member="3c",name="c"}'
    series = [{"series": name % host, "values": "0 1 0 1 0x20"} for host in "ab"]
    labels = {"job": "etcd", "member": "3c", "name": "c", "severity": "critical"}
    runbook = "docs/monitoring.md#revstorememberdiverged"
    annotations = {"summary": SUMMARY, "runbook_url": runbook}
    alert = {"exp_labels": labels, "exp_annotations": annotations}
    checks = [
        {"alertname": "RevstoreMemberDiverged", "eval_time": at, "exp_alerts": alerts}
        for at, alerts in {"0m": [], "1m": [alert], "2m": [alert], "6m": []}.items()
    ]
    test = {"interval": "1m", "input_series": series, "alert_rule_test": checks}
    rules = REPOSITORY / "docs" / "prometheus-alerts.yaml"
    path = tmp_path / "test.yaml"
    path.write_text(json.dumps({"rule_files": [f"{rules}"], "tests": [test]}))
    run_command("promtool", "test", "rules", path)
