"""The archive's part in the cluster's health."""

from types import SimpleNamespace

from revstore_commands.console.archive_health import ArchiveHealth
from revstore_commands.console.members import Probe
from revstore_commands.console.scrape import Metrics

NAMES = ("restorable_revision", "lag_seconds", "failures_total", "gaps_total")


def test_only_errors_during_the_current_lag_count():
    """A start, a long interval and an error that has passed are no failure."""
    health, member = ArchiveHealth(), SimpleNamespace(id=1)
    for story, at, *values, is_failing in [
        ("starts", 0, 0, 1, 0, 0, False),
        ("cannot upload a base", 1, 0, 2, 1, 0, True),
        ("recovers", 2, 7, 0, 1, 0, False),
        ("has a long interval", 400, 7, 300, 1, 0, False),
        ("retries an upload", 500, 8, 2, 2, 0, False),
        ("stays behind", 560, 8, 62, 2, 0, True),
        ("follows", 600, 0, 0, 2, 0, False),
        ("leads again", 700, 0, 1, 2, 0, False),
        ("finds a hole", 701, 0, 2, 2, 1, True),
        ("restarts", 800, 0, 1, 0, 0, False),
    ]:
        pairs = zip(NAMES, values, strict=True)
        page = "".join(f"revstore_archive_{name} {value}\n" for name, value in pairs)
        health.observe([Probe(member, metrics=Metrics(page), at=at), Probe(member)])
        assert health.is_failing == is_failing, story
