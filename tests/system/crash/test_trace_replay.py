"""Replaying a trace of system calls, which the power failure tests rely on."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_conformance.replay import Replay
from revstore_conformance.simulated_disk import EVERYTHING
from revstore_conformance.system_calls import is_ambiguous, parse_trace


def quote(text: object) -> str:
    """Write a string as ``strace -xx`` does."""
    return '"' + "".join(f"\\x{byte:02x}" for byte in str(text).encode()) + '"'


@pytest.mark.parametrize("position", range(2, 5))
def test_descriptor_reused_before_close_returns(tmp_path: Path, position: int) -> None:
    """The new file keeps its data, no matter when the other thread's close returns."""
    root, trace = tmp_path / "root", tmp_path / "trace"
    lines = [
        f"1 openat(AT_FDCWD, {quote(root / 'old')}, O_WRONLY|O_CREAT, 0644) = 7",
        "1 close(7 <unfinished ...>",
        f"2 openat(AT_FDCWD, {quote(root / 'new')}, O_WRONLY|O_CREAT, 0644) = 7",
        f"2 write(7, {quote('data')}, 4) = 4",
    ]
    lines.insert(position, "1 <... close resumed>) = 0")
    trace.write_text("\n".join(lines))
    replay = Replay(root)
    for call in parse_trace(trace):
        replay.apply(call)
    assert replay.files.after_cut(EVERYTHING).contents(root)["new"] == b"data"


def test_file_removed_before_a_reader_returns(tmp_path: Path) -> None:
    """The order of the two threads' calls is no sign of an unseen write."""
    path, trace = quote(tmp_path / "root" / "file"), tmp_path / "trace"
    lines = [
        f"1 openat(AT_FDCWD, {path}, O_WRONLY|O_CREAT, 0644) = 7",
        f"1 openat(AT_FDCWD, {path}, O_RDONLY <unfinished ...>",
        f"2 unlink({path}) = 0",
        "1 <... openat resumed>) = 8",
    ]
    trace.write_text("\n".join(lines))
    replay = Replay(tmp_path / "root")
    for call in parse_trace(trace):
        replay.apply(call)
    assert replay.files.contents(tmp_path / "root") == {}


PATH = quote("/root/file")
CHANGES = (
    f"openat(AT_FDCWD, {PATH}, O_WRONLY|O_CREAT, 0644",
    f"openat(AT_FDCWD, {PATH}, O_WRONLY|O_TRUNC",
    f"write(7, {PATH}, 10",
    "ftruncate(7, 0",
    f"rename({PATH}, {PATH}",
    f"link({PATH}, {PATH}",
    f"unlink({PATH}",
    f"mkdir({PATH}, 0755",
)
OTHERS = (f"openat(AT_FDCWD, {PATH}, O_RDONLY", "close(7", "fsync(7", "fdatasync(7")


@pytest.mark.parametrize("ending", ["", " <unfinished ...>\n2 <... call resumed>"])
@pytest.mark.parametrize("call", CHANGES + OTHERS)
def test_kill_during_a_call(tmp_path: Path, call: str, ending: str) -> None:
    """A change with no result matters once another process looks at the files."""

    def is_ambiguous_with(result: str, *more: str) -> bool:
        lines = [
            f"2 {call}{ending}) = {result}",
            f"1 write(1, {quote('killed')}, 6) = 6",
        ]
        (tmp_path / "trace").write_text("\n".join([*lines, *more]))
        return is_ambiguous(list(parse_trace(tmp_path / "trace")))

    restart = f"3 openat(AT_FDCWD, {PATH}, O_RDONLY) = 7"
    assert is_ambiguous_with("?", restart) == (call in CHANGES)
    assert not is_ambiguous_with("?")
    assert not is_ambiguous_with("0", restart)
    assert not is_ambiguous_with("? ERESTARTSYS (To be restarted)", restart)
