"""Slow requests are logged once."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from revstore_member.replica.storage import applier
from tests.support.members.virtual_shell import VirtualShell


def tick(shell: VirtualShell, seconds: float) -> None:
    """Advance the clock without syncing the log."""
    shell.replica.pump()
    shell.clock.time += seconds
    shell.replica.tick()


def warnings(caplog: pytest.LogCaptureFixture) -> list[dict[str, object]]:
    return [vars(record)["fields"] for record in caplog.records]


def test_slow_request(shell: VirtualShell, caplog: pytest.LogCaptureFixture) -> None:
    """Each request is logged once, while it is still pending."""
    caplog.set_level("WARNING")
    shell.serve(slow_request_s=0.3)
    shell.put(b"k")
    tick(shell, 0.2)
    assert warnings(caplog) == []
    shell.put(b"k")
    tick(shell, 0.2)
    (fields,) = warnings(caplog)
    assert (fields["count"], fields["oldest"]) == (1, "PutRequest")
    assert (fields["took"], fields["expected_duration"]) == ("400ms", "300ms")
    for _ in range(2):
        tick(shell, 0.2)
        assert [fields["count"] for fields in warnings(caplog)] == [1, 1]


def test_slow_apply(shell: VirtualShell, caplog: pytest.LogCaptureFixture) -> None:
    """The warning gives the duration and the request type."""
    caplog.set_level("WARNING")
    shell.serve(slow_apply_s=0.1)
    store = shell.replica.store
    times = dict(enumerate([0.0, 0.05, 0.3], store.revision))
    with patch.object(applier, "perf_counter", lambda: times[store.revision]):
        shell.wait(shell.put(b"k"))
        shell.wait(shell.put(b"k"))
    (fields,) = warnings(caplog)
    assert (fields["took"], fields["request"]) == ("250ms", "PutRequest")
