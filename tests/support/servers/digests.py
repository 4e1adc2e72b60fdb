"""Plants differences in real members, and reads their reports."""

from __future__ import annotations

import re
from contextlib import closing
from http.client import HTTPConnection

from revstore.interfaces.backend import Durability, WriteBatch
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.tables import CURRENT
from tests.support.process import wait_for
from tests.support.stores.backends import open_backend

FREQUENT = "--digest-check-time=200ms"


def by_name(member, metric):
    with closing(HTTPConnection(member.host, 2379, timeout=20)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    samples = re.findall(rf'^{metric}{{.*name="(\w*)"}} (\S+)$', page, re.MULTILINE)
    return {name: float(value) for name, value in samples}


def wait_for_report(member, *names):
    """Wait until a member reports exactly these members."""

    def is_reported():
        samples = by_name(member, "revstore_member_diverged")
        return set(filter(samples.get, samples)) == set(names)

    wait_for(is_reported, f"{member.name} to report {names}")


def assert_agrees(member, peer):
    """Wait for two comparisons with a peer, which must not report anything."""
    times = set()

    def is_compared():
        samples = by_name(member, "revstore_member_compared_timestamp_seconds")
        times.add(samples.get(peer.name))
        return len(times) > 2

    wait_for(is_compared, f"{member.name} to compare itself with {peer.name}")
    assert "data differs" not in member.log_text


def plant_value(member):
    """Restart a member with "wrong" in place of "right" in "key", and valid checksums."""
    member.stop()
    directory = member.data_dir / "member" / member.backend
    with closing(checked(open_backend(member.backend, directory))) as backend:
        with backend.snapshot() as view:
            row = view.get(CURRENT, b"key")
        batch = WriteBatch()
        batch.put(CURRENT, b"key", row.replace(b"right", b"wrong"))
        backend.write(batch, Durability.SYNC)
    member.start()
