"""Tests the example in docs/locks.md."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import revstore

PAGE = Path(__file__).parents[2] / "docs" / "locks.md"


def test_fencing(tmp_path: Path) -> None:
    """A former holder's write fails, regardless of who holds the lock now."""
    (example,) = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    names: dict[str, Any] = {}
    exec(example, names)
    write = names["write_as_holder"]
    with revstore.open(tmp_path / "data", backend="memory") as store:
        created = store.put(b"job/1", b"").revision
        assert write(store, b"job/1", created)
        store.delete(b"job/1")
        assert not write(store, b"job/1", created)
        store.put(b"job/1", b"")
        assert not write(store, b"job/1", created)
