"""A member describes its calls only for as long as a viewer records them."""

import msgspec
import pytest

from revstore.activity.reports import GRACE_S
from revstore.proto import rpc_pb2
from revstore_features.activity import recording
from revstore_member.api.recording.samples import MemberSamples
from tests.support.programs import run_python

PUT = rpc_pb2.PutRequest(key=b"secret-key", value=b"secret-value")


def put(member):
    member.call("KV/Put", PUT)
    member.run_due()


def test_each_recorder_gets_each_call_once(member):
    """Samples have a key's prefix and no value, and other viewers get none."""
    for viewer in "a", "b":
        member.poll(viewer, records=True)
    member.poll("top")
    put(member)
    put(member)
    for viewer in "a", "b":
        recorded = member.poll(viewer, records=True).recorded
        assert [sample["kind"] for sample in recorded["samples"]] == ["insert", "put"]
        samples = msgspec.convert(recorded, MemberSamples).samples
        assert [sample.prefix for sample in samples] == [(b"secret-",)] * 2
        assert "secret-key" not in str(samples)
        assert "secret-value" not in str(samples)
        assert not member.poll(viewer, records=True).recorded["samples"]
    assert member.poll("top").recorded is None


def test_poll_includes_a_call_that_has_just_finished(member):
    """A poll may arrive before the loop has had another turn."""
    member.poll(records=True)
    member.call("KV/Range", rpc_pb2.RangeRequest(key=b"k", serializable=True))
    samples = member.poll(records=True).recorded["samples"]
    assert [sample["kind"] for sample in samples] == ["get"]
    member.run_due()
    assert not member.poll(records=True).recorded["samples"]


@pytest.mark.parametrize("says_goodbye", [True, False])
def test_work_ends_with_the_recorder(member, monkeypatch, says_goodbye):
    """That holds also if it dies, and while another viewer stays."""
    described = []
    monkeypatch.setattr(recording, "find_effects", lambda *_: described.append(1) or [])
    member.poll("top", interval_s=300)
    member.poll(records=True)
    put(member)
    if says_goodbye:
        member.poll(interval_s=0)
    else:
        member.pass_time(GRACE_S + 3)
    put(member)
    assert described == [1]


def test_failed_description_leaves_the_member_running(member, monkeypatch, caplog):
    """It is logged, and the call is left out."""
    monkeypatch.setattr(recording, "find_effects", lambda *_: 1 / 0)
    member.poll(records=True)
    put(member)
    assert not member.poll(records=True).recorded["samples"]
    assert "failed to describe" in caplog.text


@pytest.mark.slow
def test_start_loads_nothing_for_recordings(tmp_path):
    """The owner of a shared store has both the library and a server's monitor."""
    script = (
        "import sys, revstore\n"
        "with revstore.open('data', shared=True) as store: store.put('a', 'b')\n"
        "print(*sys.modules)"
    )
    loaded = run_python("-c", script, cwd=tmp_path)
    assert "revstore_features.activity.monitor" in loaded
    assert ".recording" not in loaded
