"""Each way to write, publish or sync a file is modeled, or gives "not run"."""

import pytest

from revstore_conformance.failures import ClauseError, NotRun
from revstore_conformance.replay import Replay
from revstore_conformance.simulated_disk import NOTHING
from revstore_conformance.system_calls import parse_trace, record, unavailable_reason
from tests.conformance import ways_to_write
from tests.conformance.ways_to_write import DATA

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason()),
]

DURABLE = (
    *("linkat", "unnamed_file", "rename_without_replacing", "exchange", "openat2"),
    *("renamed_directory", "copy_file_range", "sendfile", "pwritev2", "duplicates"),
    *("synchronous_file", "two_appenders", "write_after_read", "truncate_by_path"),
    *("punch_hole", "syncfs", "forked_writer", "other_program", "unsynced_map_beside"),
)
NOT_DURABLE = ("only_sync_file_range", "unsynced_map", "unsynced_link", "unsynced_copy")
REASONS = {
    "map_and_msync": "msync",
    "map_and_fsync": "'data' through a memory map",
    "splice": "splice from outside",
    "symbolic_link": "uses symlink",
    "rename_from_outside": "between its directory and another",
}


@pytest.fixture
def root(tmp_path):
    (tmp_path / "root").mkdir()
    return (tmp_path / "root").resolve()


def replay_of(way, root):
    trace = root.with_name("trace")
    record([ways_to_write.__name__, way, str(root)], trace)
    replay = Replay(root)
    for call in parse_trace(trace):
        replay.apply(call)
    replay.compare_with_real_files()
    return replay


@pytest.mark.parametrize("way", DURABLE + NOT_DURABLE)
def test_modeled_call(way, root):
    """The replay gives the real files, and a power failure keeps what was synced."""
    replay = replay_of(way, root)
    assert (root / "data").read_bytes() == DATA
    survivors = replay.files.after_cut(NOTHING).contents(root)
    assert (survivors.get("data") == DATA) == (way in DURABLE)
    assert not replay.blind_spot
    assert not replay.output


@pytest.mark.parametrize("way", REASONS)
def test_hidden_effect_is_not_run(way, root):
    """The reason names what the suite cannot see."""
    with pytest.raises(NotRun, match=REASONS[way]):
        replay_of(way, root)


@pytest.mark.parametrize(
    ("way", "reason"),
    [("io_uring", "io_uring"), ("send_descriptor", "another process")],
)
def test_blind_spot(way, reason, root):
    """A call that may hide a sync is remembered, to explain a later loss."""
    try:
        assert reason in str(replay_of(way, root).cannot_see())
    except ClauseError as error:
        assert "io_uring is disabled" in str(error)  # noqa: PT017 - as in containers


@pytest.mark.parametrize("name", ["data", "new"])
def test_write_by_an_untraced_process(name, root):
    """A change that no recorded call explains is found in the real files."""
    replay = replay_of("linkat", root)
    (root / name).write_bytes(b"other")
    with pytest.raises(NotRun, match=f"'{name}' was changed as if by a process"):
        replay.compare_with_real_files()
