"""Replaying a trace of system calls, which the power failure tests rely on."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_conformance.simulated_disk import EVERYTHING
from revstore_conformance.system_calls import Replay, parse_trace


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
