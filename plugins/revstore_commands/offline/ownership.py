"""Gives the files that root writes in a data directory to that directory's owner.

The owner can place links there, and must not gain other files by that. So a file with
several names is skipped, and a symbolic link is followed only to the owner's directories.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from revstore.common import logs
from revstore.common.platform import check_platform
from revstore_member.replica.startup.datadir import MEMBER

LOG = logs.get(__name__)

ROOT = 0


@contextmanager
def keeping_owner(
    path: Path, wal_dir: Path | None = None, source: Path | None = None
) -> Iterator[None]:
    """Hand over what the block creates, even if it fails.

    A new directory gets the owner of its parent or, if that is root, of ``source``.
    """
    check_platform()
    owner = _find_owner(path) or (_find_owner(source) if source else None)
    with ExitStack() as stack:
        if owner is not None and os.geteuid() == ROOT:
            for place in filter(None, (path, wal_dir)):
                with suppress(OSError):  # The block explains a path that is unusable.
                    stack.enter_context(_handing_over(place, owner))
        yield


def warn_if_locked_out(path: Path, wal_dir: Path | None) -> None:
    """Name a directory of root's in which a new store's likely user cannot write.

    Root made or mounted it beforehand, so only root may decide to give it away.
    """
    owner = _find_owner(path) or _find_owner(path.parent)
    if owner is None or os.geteuid() != ROOT:
        return
    for place in filter(None, (path, wal_dir)):
        if place.stat().st_uid == ROOT:
            LOG.warn(
                f"{place} belongs to root; if the member runs as user {owner.st_uid}, "
                f"run 'chown -R {owner.st_uid}:{owner.st_gid} {place}' before you start it"
            )


def _find_owner(path: Path) -> os.stat_result | None:
    # The directory itself may be a volume that belongs to root.
    status = _nearest(path / MEMBER).stat()
    is_public = status.st_mode & stat.S_ISVTX
    return None if status.st_uid == ROOT or is_public else status


def _nearest(path: Path) -> Path:
    return next(filter(os.path.isdir, (path, *path.parents)))


@contextmanager
def _handing_over(place: Path, owner: os.stat_result) -> Iterator[None]:
    existing = _nearest(place)
    missing = place.relative_to(existing).parts
    with _opened(existing, os.O_DIRECTORY) as directory:
        roots_own = {
            name
            for name in ([] if missing else os.listdir(directory))
            if os.path.exists(existing / name)
            and os.stat(name, dir_fd=directory).st_uid == ROOT
        }
        status = os.fstat(directory)
        seen = {(status.st_dev, status.st_ino)}
        try:
            yield
        finally:
            try:
                for name in set(missing[:1] or os.listdir(directory)) - roots_own:
                    _hand_over(directory, name, owner, seen)
            except OSError as exc:
                LOG.warn(
                    f"new files in {place} still belong to root ({exc}); run 'chown -R "
                    f"{owner.st_uid}:{owner.st_gid} {place}' before you start the member"
                )


def _hand_over(
    parent: int, name: str, owner: os.stat_result, seen: set[tuple[int, int]]
) -> None:
    try:
        target = os.stat(name, dir_fd=parent)
    except FileNotFoundError:  # A failed creation was rolled back.
        return
    is_directory = stat.S_ISDIR(target.st_mode)
    is_plain_file = stat.S_ISREG(target.st_mode) and target.st_nlink == 1
    is_link = not os.path.samestat(target, os.lstat(name, dir_fd=parent))
    is_new = target.st_uid == ROOT and not is_link and name != "lost+found"
    is_owners_directory = is_directory and target.st_uid == owner.st_uid
    if not (is_owners_directory or (is_new and (is_directory or is_plain_file))):
        return
    identity = target.st_dev, target.st_ino
    with _opened(name, os.O_NONBLOCK, parent) as handle:
        if identity in seen or not os.path.samestat(target, os.fstat(handle)):
            return
        seen.add(identity)
        for child in os.listdir(handle) if is_directory else ():
            _hand_over(handle, child, owner, seen)
        if is_new:
            os.fchown(handle, owner.st_uid, owner.st_gid)


@contextmanager
def _opened(name: str | Path, flags: int, parent: int | None = None) -> Iterator[int]:
    handle = os.open(name, os.O_RDONLY | flags, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)
