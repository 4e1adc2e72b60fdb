"""The guide to monitoring works as typed, on a loopback address of its own."""

import re
import shutil

import pytest

from tests.support.manual import opening, section
from tests.support.process import run_command
from tests.support.repository import REPOSITORY
from tests.system.guides.default_address import follow_at_own_address

PAGE = "monitoring.md"

pytestmark = pytest.mark.slow


def needs(program):
    return pytest.mark.skipif(not shutil.which(program), reason=f"needs {program}")


def test_opening(tmp_path):
    """A new member has probes, metrics and a log."""
    follow_at_own_address(opening(PAGE), tmp_path)


@pytest.mark.long
@needs("promtool")
def test_prometheus_accepts_the_configuration(tmp_path):
    """The configuration finds the rules beside it."""
    text = section(PAGE, "Scrape the metrics and load the alerts")
    (configuration,) = re.findall(r"```yaml\n(.*?)```", text, re.DOTALL)
    (tmp_path / "prometheus.yaml").write_text(configuration)
    shutil.copy(REPOSITORY / "docs" / "prometheus-alerts.yaml", tmp_path)
    run_command("promtool", "check", "config", tmp_path / "prometheus.yaml")


@pytest.mark.long
@needs("jq")
def test_logs(tmp_path):
    """A change to a role can be found in the rotated log."""
    follow_at_own_address(section(PAGE, "Collect the logs"), tmp_path)
