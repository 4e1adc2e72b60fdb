"""Keeps a server from creating an empty store because its ``--data-dir`` is slightly off.

A volume that is mounted one level too high or too low, or etcd's ``default.etcd`` beside
a new ``default.revstore``, would look like a first start. Clients would then see an
empty store. So before it creates one, a server looks for a store close to the path.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from shlex import quote

from revstore.errors import ConfigError
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.manifest import DAMAGED, has_data

CHILDREN_MAX = 1000
"""Limit on the entries that are examined, so that a huge directory delays no start."""
DEFAULT_SUFFIXES = (".etcd", ".revstore")
"""Without ``--data-dir``, etcd and revstore append these to the member's name."""
INNER_FILES = ("snap/db", "manifest.spare", "directory.id", "*.wal")
"""Files that a data directory has only in ``member`` or below, and never at its top.

If ``--data-dir`` has such a file, it points into a store, for example at
``member/wal``. The parent directories need not show that: perhaps only this part is
mounted.
"""


def check_no_store_nearby(settings: MemberSettings) -> None:
    """Raise ConfigError if ``--data-dir`` has no store, but one lies close to it.

    A sibling counts only if it has the same name apart from the suffix. So ``a.etcd``
    is close to ``a.revstore``, whereas ``b.revstore`` is just another member's store.
    """
    if _is_store(settings.data_dir) or os.path.isfile(settings.data_dir):
        # No empty store will be created. If the path has etcd's data or is a file, the
        # attempt to open it fails with advice of its own.
        return
    path = Path(os.path.abspath(settings.data_dir))
    for relation, other in _candidates(path):
        if _is_store(other):
            raise ConfigError(
                f"refusing to create an empty store in {path}, {relation} "
                f"{_advice(settings, path, other)}. To start an empty store, choose a "
                "--data-dir elsewhere, or move that directory away"
            )
    with suppress(OSError):
        if any(any(path.glob(pattern)) for pattern in INNER_FILES):
            raise ConfigError(
                f"refusing to create an empty store in {path}, which holds a part of a "
                "data directory. Set --data-dir to the directory that contains 'member'; "
                "to start an empty store, choose an empty one"
            )


def nested_stores(path: Path) -> list[Path]:
    """Return the stores that contain a directory, or lie directly in it.

    The caller only warns, since a program may nest embedded stores on purpose.
    """
    return list(filter(_is_store, (*path.parents, *_children(path))))


def _candidates(path: Path) -> Iterator[tuple[str, Path]]:
    """Yield each directory that may have been meant, as (relation, directory).

    The relation is for the error message, which reads: ``path`` is "inside" that store.
    """
    if path.suffix in DEFAULT_SUFFIXES:
        for suffix in (*DEFAULT_SUFFIXES, ""):
            yield "beside", path.with_suffix(suffix)
    for child in _children(path):
        yield "one level above", child
    real = Path(os.path.realpath(path))
    yield "inside", real.parent
    # Further up, look only for a store whose ``member`` directory contains the path.
    for parent in real.parents:
        if parent.name == "member":
            yield "inside", parent.parent


def _advice(settings: MemberSettings, path: Path, other: Path) -> str:
    if has_data(other):  # It is a store of revstore, and not of etcd.
        return (
            f"the store in {other}. To serve that, use --data-dir {quote(str(other))}"
        )
    plugins = {"backend": settings.backend.name, "wal": settings.wal.name}
    # Migrate into ``path`` only if it lies beside etcd's data, and not in or above it.
    target = str(path) if path.parent == other.parent else "NEW"
    # Only a refused start needs this module.
    from revstore_member.replica.startup.hints import migrate_command

    command = migrate_command(other, plugins, settings.wal_dir, target)
    return (
        f"etcd's data in {other}. To serve that, stop etcd, run '{command}', and start "
        "with that --data-dir"
    )


def _children(path: Path) -> list[Path]:
    """List a directory, without what a repair or the file system has set aside."""
    with suppress(OSError):
        return sorted(
            child
            for child in islice(path.iterdir(), CHILDREN_MAX)
            if not child.name.startswith((DAMAGED, "lost+found", "."))
        )
    return []


def _is_store(path: Path) -> bool:
    """Return whether a directory has a store of revstore or of etcd."""
    with suppress(OSError):
        return has_data(path) or (path / "member" / "snap" / "db").exists()
    return False
