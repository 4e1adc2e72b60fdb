"""Small volumes of each file system, which a test can fill."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.faults.tmpfs import mount_tmpfs

FILE_SYSTEMS = ("ext4", "xfs", "btrfs")
IMAGE_MEGABYTES_MIN = {"ext4": 16, "xfs": 300, "btrfs": 256}
MKFS_OPTIONS = {"ext4": ("-m0", "-b4096"), "xfs": (), "btrfs": ()}
SYSTEM_PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"


@contextmanager
def small_volume(path: Path, file_system: str, megabytes: int) -> Iterator[Path]:
    """Mount a volume with about this many MiB free at ``path``, or skip the test.

    ``file_system`` is "tmpfs" or one of ``FILE_SYSTEMS``. Those need more room for
    themselves, so a file named "padding" takes what the test has not asked for.
    """
    if file_system == "tmpfs":
        is_mounted = mount_tmpfs(path, megabytes)
    else:
        is_mounted = _mount_image(path, file_system, megabytes)
    if not is_mounted:
        pytest.skip("not permitted to mount a file system")
    try:
        leave_free(path / "padding", megabytes << 20)
        yield path
    finally:
        # The kernel detaches the loop device with the last reference to the mount.
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def leave_free(neighbor: Path, free_bytes: int) -> None:
    """Create the file ``neighbor``, which takes all but this much of its volume."""
    with neighbor.open("wb") as file:
        size = 0
        # The file's own metadata takes room too, so approach the target in steps.
        while (excess := settled_free_bytes(neighbor) - free_bytes) > 0:
            step = max(excess * 7 // 8, min(excess, 64 << 10))
            try:
                os.posix_fallocate(file.fileno(), size, step)
            except OSError:
                break
            size += step


def settled_free_bytes(path: Path) -> int:
    """Return the free space after a sync; until then, btrfs reports an old figure."""
    subprocess.run(["sync", "--file-system", str(path)], check=True)
    return shutil.disk_usage(path).free


def _mount_image(path: Path, file_system: str, megabytes: int) -> bool:
    if os.geteuid() != 0:
        return False
    mkfs = shutil.which(f"mkfs.{file_system}", path=SYSTEM_PATH)
    if mkfs is None:
        pytest.skip(f"needs mkfs.{file_system}")
    path.mkdir(parents=True, exist_ok=True)
    image = path.with_name(f"{path.name}.image")
    with image.open("wb") as file:
        file.truncate((IMAGE_MEGABYTES_MIN[file_system] + megabytes * 9 // 8) << 20)
    try:
        command = [mkfs, "-q", *MKFS_OPTIONS[file_system], str(image)]
        subprocess.run(command, check=True, capture_output=True)
        command = ["mount", "-o", "loop", str(image), str(path)]
        return subprocess.run(command, capture_output=True).returncode == 0
    finally:
        image.unlink()  # The loop device keeps it open.
