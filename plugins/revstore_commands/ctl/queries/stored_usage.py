"""Measures the space used in a backup or a stopped data directory; changes nothing."""

from __future__ import annotations

from pathlib import Path

from revstore.cli.files import Flags, open_versions
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.queries.tally import open_tally
from revstore_commands.ctl.queries.usage import DEFAULT_SHAPE
from revstore_commands.ctl.queries.usage_tree import Shape, TreeBuilder, Usage


def measure_stored_usage(
    path: Path,
    prefix: bytes = b"",
    *,
    shape: Shape = DEFAULT_SHAPE,
    flags: Flags | None = None,
    progress: Progress = no_progress,
) -> Usage:
    """Return the space used under a prefix. Raises: as ``open_versions``."""
    with open_versions(path, flags or {}) as source, open_tally() as tally:
        rows = 0
        for versions in source.versions():
            for version in versions:
                # The empty key is a placeholder; see ``export_import``.
                if version[0] and version[0].startswith(prefix):
                    tally.add(*version)
            rows += len(versions)
            progress("reading versions", rows)
        tree = TreeBuilder(prefix, shape)
        for row in tally.rows():
            tree.add(*row)
    oldest = max(source.compact_revision, 1)
    return tree.finish(max(source.revision, oldest), oldest, source.notes)
