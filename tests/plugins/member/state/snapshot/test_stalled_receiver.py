"""A member gives up sending a snapshot to a receiver that has stalled."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from revstore_member.replica.peers import snapshot_streams


@pytest.mark.parametrize("step", ["write", "finish"])
async def test_stalled_receiver_is_given_up_on(
    step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stream is aborted, and the snapshot is released with the reason."""
    monkeypatch.setattr(snapshot_streams, f"{step.upper()}_TIMEOUT_S", 0.0)

    async def hang(*chunk: bytes) -> None:
        await asyncio.Event().wait()

    stream = mock.AsyncMock(abort=mock.Mock(), **{step: hang})
    outgoing = mock.Mock(read=mock.Mock(side_effect=[b"chunk", None]))
    failure = asyncio.get_running_loop().create_future()
    replica = mock.Mock()
    replica.snapshots.start_sending = lambda message, on_ready: on_ready(outgoing)
    replica.snapshots.finish_sending = lambda _, reason: failure.set_result(reason)
    peers = mock.Mock(open_stream=mock.AsyncMock(return_value=stream))
    streams = snapshot_streams.SnapshotStreams(replica, peers)
    streams.send(mock.Mock())
    assert await failure == "the receiver has stalled"
    stream.abort.assert_called_once()
    await streams.close()
