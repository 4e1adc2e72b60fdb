"""Creates and removes Linux control groups, of version 1 or 2.

Every group is below this process's own, whose limits therefore still apply.
"""

from __future__ import annotations

import errno
import os
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil

from revstore_bench.mounts import mounts

MEMBERSHIPS = Path("/proc/self/cgroup")
PREFIX = "revstore-bench-"
LEAF = f"{PREFIX}main"
"""In version 2, the group to which the benchmark itself moves."""
EXIT_TIMEOUT_S = 30.0


def parent(controller: str) -> Path:
    """Return the parent of new groups. ``controller`` has its name of version 1.

    Raises:
        OSError: no hierarchy is mounted for it.
    """
    paths: dict[str, Path] = {}
    for line in MEMBERSHIPS.read_text().splitlines():
        _, names, path = line.split(":", 2)
        paths |= dict.fromkeys(names.split(","), Path(path))
    # A controller that version 1 does not hold is left to version 2.
    is_version_1 = controller in paths
    own = paths.get(controller if is_version_1 else "")
    for mount in mounts():
        if is_version_1:
            matches = mount.kind == "cgroup" and controller in mount.options
        else:
            matches = mount.kind == "cgroup2"
        # A container may see only its own part of the hierarchy.
        if matches and own and own.is_relative_to(mount.root):
            group = mount.path / own.relative_to(mount.root)
            return group.parent if group.name == LEAF else group
    raise OSError(f"no cgroup hierarchy has the {controller} controller")


def create(controller: str) -> Path:
    """Create a group. Raises OSError if the system does not allow it."""
    return Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent(controller)))


def is_version_2(group: Path) -> bool:
    return (group / "cgroup.controllers").exists()


def add(group: Path, pid: int) -> None:
    """Move a process, with all its threads, into a group."""
    (group / "cgroup.procs").write_text(f"{pid}")


def launcher(group: Path) -> list[str]:
    """Return a prefix for a command, which then starts within the group."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', f"{group / 'cgroup.procs'}"]


def remove(group: Path) -> None:
    """Remove a group, and kill what an interrupted run has left in it."""
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while _members(group) and time.monotonic() < deadline:
        for pid in _members(group) & _family():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.01)
    group.rmdir()


@contextmanager
def controllers_enabled(group: Path, names: set[str]) -> Iterator[None]:
    """Let the children of a group use those controllers that it has, for a while.

    Raises:
        OSError: the system does not allow it.
    """
    with ExitStack() as stack:
        if is_version_2(group):
            control = group / "cgroup.subtree_control"
            available = set((group / "cgroup.controllers").read_text().split())
            missing = sorted(names & available - set(control.read_text().split()))
            if missing:
                # Only the root, which has no type, may have processes and controllers.
                if (group / "cgroup.type").exists():
                    stack.enter_context(_vacated(group))
                control.write_text(" ".join(f"+{name}" for name in missing))
                stack.callback(control.write_text, " ".join(f"-{n}" for n in missing))
        yield


@contextmanager
def _vacated(group: Path) -> Iterator[None]:
    """Move this process and its children from their group into a child of it."""
    if not _members(group) <= _family():
        raise OSError(errno.EBUSY, "other programs share this cgroup", f"{group}")
    leaf = group / LEAF
    leaf.mkdir()
    try:
        _move_all(group, leaf)
        yield
    finally:
        _move_all(leaf, group)
        leaf.rmdir()


def _move_all(source: Path, target: Path) -> None:
    for pid in _members(source):
        with suppress(ProcessLookupError):
            add(target, pid)


def _members(group: Path) -> set[int]:
    return set(map(int, (group / "cgroup.procs").read_text().split()))


def _family() -> set[int]:
    """Return the IDs of this process and of its descendants."""
    return {os.getpid(), *(p.pid for p in psutil.Process().children(recursive=True))}
