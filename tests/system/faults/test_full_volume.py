"""With default settings, deleting and compacting is all that a full volume needs."""

import os
from contextlib import ExitStack, suppress
from itertools import count

import pytest

import revstore
from revstore.errors import ApiError
from tests.support.cluster import Cluster
from tests.support.faults.volumes import FILE_SYSTEMS, small_volume
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

VOLUME_MEGABYTES = 200
KEYS_PER_WRITE = 20
KEPT_WRITES = 5


def fill(client, value_bytes):
    """Write new keys until the store refuses; return the number of writes."""
    for number in count():
        prefix = "kept" if number < KEPT_WRITES else "bulk"
        keys = [f"{prefix}/{number}/{each}" for each in range(KEYS_PER_WRITE)]
        try:
            client.put_many({key: os.urandom(value_bytes) for key in keys})
        except ApiError as error:
            assert "space" in error.message  # noqa: PT017 - the only way out of the loop
            return number


def can_write(client):
    with suppress(ApiError):
        return client.put("after", "the deletion")


def file_bytes(client, cluster):
    return [client.maintenance.status(m.client_url).db_size for m in cluster.running()]


@pytest.mark.sample("btrfs-50000")
@pytest.mark.parametrize("value_bytes", [2_000, 50_000])
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_delete_and_compact(
    tmp_path, file_system, value_bytes, long_run, record_property
):
    """No member exits, writes resume, and the files shrink, with no other command."""
    # The default's minute of waiting is left to the long run.
    flags = () if long_run else ("--shrink-after=1s",)
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, flags=flags)
        for name, member in cluster.members.items():
            volume = small_volume(
                tmp_path / f"{name}.disk", file_system, VOLUME_MEGABYTES
            )
            member.data_dir = stack.enter_context(volume) / "data"
            command = cluster.command(member)
            member.command = [each for each in command if "segment_bytes" not in each]
        stack.enter_context(cluster).start()
        urls = [member.client_url for member in cluster.members.values()]
        client = stack.enter_context(revstore.connect(urls, timeout_s=60))
        writes = fill(client, value_bytes)
        full = file_bytes(client, cluster)
        assert client.maintenance.alarms()

        assert (
            client.delete(prefix="bulk/").deleted
            >= (writes - KEPT_WRITES) * KEYS_PER_WRITE
        )
        client.compact()

        wait_for(lambda: can_write(client), "writes", 120)

        def have_shrunk():
            sizes = zip(file_bytes(client, cluster), full, strict=True)
            return all(now < before / 2 for now, before in sizes)

        wait_for(have_shrunk, "smaller files", 300, poll_s=0.5)
        record_property("file_bytes", (full, file_bytes(client, cluster)))
        assert len(cluster.running()) == 3
        assert not client.maintenance.alarms()
        assert client.count(prefix="kept/") == KEPT_WRITES * KEYS_PER_WRITE
        assert client.count(prefix="bulk/") == 0
