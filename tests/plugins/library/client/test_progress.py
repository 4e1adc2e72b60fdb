"""The filter for early progress notifications, with scripted responses."""

import pytest

from revstore import errors
from revstore.proto.rpc_pb2 import WatchRequest, WatchResponse
from revstore_library.client.progress import PROBE_REVISION, ProgressFilter

PROGRESS = WatchRequest(progress_request={})


def probing():
    """Return a filter with watches 0 and 1 and one progress request, and its output."""
    sent = []
    stream = ProgressFilter(sent.append, has_credentials=True)
    for key in (b"a", b"b"):
        stream.send(WatchRequest(create_request={"key": key}))
    stream.send(PROGRESS)
    for watch_id in (0, 1):
        assert stream.receive(WatchResponse(created=True, watch_id=watch_id))
    probe = sent[-1].create_request
    assert (probe.key, probe.start_revision) == (b"a", PROBE_REVISION)
    return stream, sent


def test_only_a_quiet_watch_is_notified():
    """A watch with events may have more coming; it does not hold up the others."""
    stream, sent = probing()
    passed = []
    for probe_id, revision in ((2, 10), (3, 11)):
        assert not passed
        header = {"revision": revision}
        passed += stream.receive(
            WatchResponse(created=True, watch_id=probe_id, header=header)
        )
        assert stream.receive(WatchResponse(watch_id=0, events=[{}]))
        passed += stream.receive(WatchResponse(canceled=True, watch_id=probe_id))
    assert passed == [WatchResponse(watch_id=1, header={"revision": 10})]
    assert PROGRESS not in sent


def test_a_server_that_rejects_the_probe_gets_every_request():
    """Requests made before, during and after the probe are all sent."""
    stream, sent = probing()
    stream.send(PROGRESS)
    assert not stream.receive(WatchResponse(created=True, canceled=True, watch_id=-1))
    stream.send(PROGRESS)
    assert sent[3:] == [PROGRESS] * 3


def test_an_expired_token_says_nothing_about_the_server():
    """The stream is reopened, and no progress request is sent."""
    stream, sent = probing()
    reason = errors.INVALID_AUTH_TOKEN.message
    with pytest.raises(errors.ApiError, match=reason):
        stream.receive(WatchResponse(created=True, canceled=True, cancel_reason=reason))
    assert PROGRESS not in sent
