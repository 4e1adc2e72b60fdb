"""Send SIGKILL to ``revstore serve`` while clients write over real connections."""

from __future__ import annotations

import threading
from pathlib import Path
from random import Random

import grpc
import pytest

from tests.support.process import wait_for
from tests.support.server import ServerProcess, start_server
from tests.support.servers.content import Api

KILLS = 4
WRITERS = 4
TIMEOUT_S = 60.0
ALLOWED_CODES = {grpc.StatusCode.UNAVAILABLE}
"""Status codes allowed when the server dies: the outcome is unknown."""


class Client(Api):
    """The gRPC client used by the writers and the checks."""

    def write(self, writer: int, number: int) -> int:
        """Put a number under two keys atomically, and return the revision."""
        keys = (b"%d/one" % writer, b"%d/two" % writer)
        puts = [{"request_put": {"key": key, "value": b"%d" % number}} for key in keys]
        return int(self("KV/Txn", success=puts).header.revision)

    def read(self, writer: int) -> tuple[list[int], int]:
        """Return the values of a writer's two keys, and the revision."""
        response = self("KV/Range", key=b"%d/" % writer, range_end=b"%d0" % writer)
        return [int(kv.value) for kv in response.kvs], int(response.header.revision)

    def hash_at(self, revision: int) -> int:
        """Return the HashKV result at a revision."""
        response = self("Maintenance/HashKV", revision=revision)
        assert response.hash_revision == revision
        return int(response.hash)


class Writer:
    """Writes increasing numbers until the server dies."""

    def __init__(self, address: str, writer: int, start: int) -> None:
        self.writer = writer
        self.sent = self.acknowledged = start
        self.revision = 0
        self.error: Exception | None = None
        self._address = address
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        with Client(self._address) as client:
            try:
                while True:
                    self.sent += 1
                    self.revision = client.write(self.writer, self.sent)
                    self.acknowledged = self.sent
            except Exception as error:
                self.error = error

    def join(self) -> None:
        """Wait for the writer to fail, and check its status code."""
        self._thread.join(TIMEOUT_S)
        assert not self._thread.is_alive()
        assert isinstance(self.error, grpc.RpcError), self.error
        assert self.error.code() in ALLOWED_CODES, self.error


def kill_under_load(
    server: ServerProcess, counts: list[int], acknowledgements: int
) -> tuple[int, dict[int, int]]:
    """Kill and restart the server; return the last acknowledged revision and hashes."""
    writers = [
        Writer(server.address, number, counts[number]) for number in range(WRITERS)
    ]

    def enough() -> bool:
        done = sum(writer.acknowledged - counts[writer.writer] for writer in writers)
        return done >= acknowledgements

    wait_for(enough, f"{acknowledgements} writes")
    with Client(server.address) as client:
        revisions = {writer.revision for writer in writers} - {0}
        hashes = {revision: client.hash_at(revision) for revision in revisions}
    server.kill()
    for writer in writers:
        writer.join()
    server.start()
    with Client(server.address) as client:
        for writer in writers:
            values, _ = client.read(writer.writer)
            assert values in ([writer.acknowledged] * 2, [writer.sent] * 2), (
                f"writer {writer.writer}: {values}, acknowledged {writer.acknowledged}"
            )
            counts[writer.writer] = values[0]
    return max(writer.revision for writer in writers), hashes


@pytest.mark.slow
@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_killed_server_keeps_acknowledged_writes(tmp_path: Path, backend: str) -> None:
    """Clients get UNAVAILABLE, and find their last write intact after the restart."""
    random = Random(11)
    counts = [0] * WRITERS
    hashes: dict[int, int] = {}
    with start_server(
        backend,
        tmp_path / "data",
        settings=["segment.segment_bytes=40000", "segment.zero_bytes=4096"],
    ) as server:
        for _ in range(KILLS):
            acknowledged, new_hashes = kill_under_load(
                server, counts, random.randint(5, 150)
            )
            hashes |= new_hashes
            with Client(server.address) as client:
                _, revision = client.read(0)
                assert revision >= acknowledged, "the revision went backwards"
                rehashed = {past: client.hash_at(past) for past in hashes}
                assert rehashed == hashes
        assert server.stop() == 0
    assert sum(counts) + 1 == revision
