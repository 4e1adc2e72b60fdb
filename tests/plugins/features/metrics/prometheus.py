"""A real Prometheus server."""

from __future__ import annotations

import json
import shutil
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.cluster import free_host
from tests.support.process import LoggingProcess

PROMETHEUS = shutil.which("prometheus")
needs_prometheus = pytest.mark.skipif(
    PROMETHEUS is None, reason="needs Debian's prometheus package"
)


class Prometheus(LoggingProcess):
    """A server that scrapes its targets and evaluates its rules once a second."""

    def __init__(
        self, path: Path, targets: list[str], rules: dict[str, Any], job: str = "etcd"
    ) -> None:
        self.host = free_host()
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.json"],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": targets}]}
            ],
        }
        path.mkdir()
        (path / "config.json").write_text(json.dumps(config))
        (path / "rules.json").write_text(json.dumps(rules))
        command = [
            str(PROMETHEUS),
            f"--config.file={path / 'config.json'}",
            f"--storage.tsdb.path={path / 'data'}",
            f"--web.listen-address={self.host}:9090",
        ]
        super().__init__(command, path / "log", None)

    def get(self, path: str) -> Any:
        """Query the Prometheus API; return None if it is not up yet."""
        connection = HTTPConnection(self.host, 9090, timeout=20)
        try:
            connection.request("GET", f"/api/v1/{path}")
            response = json.loads(connection.getresponse().read())
        except (OSError, ValueError):
            return None
        finally:
            connection.close()
        return response.get("data")

    def count(self, name: str) -> int:
        """Return a metric's current number of series."""
        data = self.get(f"query?query={quote(name)}")
        return len(data["result"]) if data else 0

    def has(self, name: str, count: int) -> bool:
        """Return True if a metric has at least the given number of series."""
        return self.count(name) >= count

    def alerts(self) -> list[dict[str, Any]]:
        """Return all rules with their states."""
        groups = (self.get("rules?type=alert") or {}).get("groups", [])
        return [rule for group in groups for rule in group["rules"]]

    def states(self) -> dict[str, str]:
        """Return alert states by rule name."""
        return {rule["name"]: rule["state"] for rule in self.alerts()}
