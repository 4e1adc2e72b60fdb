"""Whether a write's response or its events come first."""

import pytest

from revstore.proto import rpc_pb2
from revstore_member.replica.mode import Mode
from revstore_member.state.watch.stream import WatchStream
from tests.support.members.watch_sink import Sink


def put_and_ask_for_progress(shell, mode):
    """Return a watcher's sink, as of the moment when the put has its result."""
    replica, sink = shell.serve(mode=mode), Sink()
    stream = WatchStream(replica.hub, sink)
    stream.create(rpc_pb2.WatchCreateRequest(key=b"k"))
    sink.take()
    results = shell.put(b"k")
    replica.pump()
    replica.wal.sync()
    replica.pump(background=False)
    assert results
    replica.hub.request_progress(stream)
    return sink


def event_counts(sink):
    return [len(response.events) for response in sink.take()]


@pytest.mark.parametrize("follow_up", ["run_background_work", "pump"])
def test_a_server_responds_first(shell, follow_up):
    """No progress is reported before the event."""
    sink = put_and_ask_for_progress(shell, Mode(responds_before_events=True))
    assert not event_counts(sink)
    getattr(shell.replica, follow_up)()
    assert event_counts(sink) == [1, 0]


def test_an_embedded_store_notifies_first(shell):
    """A program finds the event as soon as its write returns."""
    assert event_counts(put_and_ask_for_progress(shell, Mode())) == [1, 0]
