"""The commands that errors about a data directory suggest."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from pathlib import Path


def migrate_command(
    source: Path, plugins: Mapping[str, str], wal_dir: Path | None, target: str = "NEW"
) -> str:
    """Return the command that copies ``source``, for plugins that are named by kind.

    ``wal_dir`` is the source's log, if it has a place of its own.
    """
    words = ["revstore", "migrate", str(source), "--data-dir", target]
    for kind, name in plugins.items():
        words += [f"--{kind}", name]
    if wal_dir is not None:
        words += ["--from-wal-dir", str(wal_dir), "--wal-dir", "NEW_WAL"]
    return shlex.join(words)
