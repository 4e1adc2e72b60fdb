"""Mounts a journaling file system on a device whose writes take time.

The device is a loop device over a ``DelayedFile``. A separate process, the keeper, sets
it up, and removes it when its standard input ends, so also if the benchmark is killed.
Linux releases the device and the file as soon as the file system is unmounted.
"""

from __future__ import annotations

import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import click
import psutil

from revstore_bench.processes import MeasurementError
from tests.benchmarks.delayed_file import DelayedFile
from tests.support.repository import REPOSITORY

VOLUME_BYTES = 4 << 30
FUSE_DEVICE = Path("/dev/fuse")
MKFS_OPTIONS = {
    # By default, ext4 would write its inode tables during the measurement.
    "ext4": ["-O", "has_journal", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": [],
}
READY = "ready\n"


def missing_requirement(file_system: str) -> str:
    """Return what this system lacks for such a volume; empty if it has everything."""
    if not psutil.LINUX or os.geteuid():
        return "Linux, and root"
    for device in (FUSE_DEVICE, Path("/dev/loop-control")):
        if not os.access(device, os.W_OK):
            return f"access to {device}"
    for program in (f"mkfs.{file_system}", "losetup", "mount", "umount"):
        if not shutil.which(program):
            return f"{program} on the PATH"
    return ""


@contextmanager
def delayed_volume(path: Path, file_system: str, delay_s: float) -> Iterator[None]:
    """Mount a new volume at an empty directory; its data is stored beside it.

    Raises:
        MeasurementError: this system cannot provide the volume.
    """
    if missing := missing_requirement(file_system):
        raise MeasurementError(f"a volume with a delay needs {missing}")
    path = path.resolve()
    command = [sys.executable, "-m", __name__, f"{path}", file_system, f"{delay_s}"]
    pipe = subprocess.PIPE
    with ExitStack() as cleanup:
        cleanup.callback(_unmount, path)  # In case the keeper was killed.
        # In a session of its own, it outlives a signal to the benchmark's group.
        keeper = subprocess.Popen(
            command,
            cwd=REPOSITORY,
            stdin=pipe,
            stdout=pipe,
            text=True,
            start_new_session=True,
        )
        cleanup.callback(keeper.communicate)
        assert keeper.stdout is not None
        if (status := keeper.stdout.readline()) != READY:
            raise MeasurementError(f"cannot mount {file_system}: {status.strip()}")
        yield


def _keep(path: Path, file_system: str, delay_s: float) -> None:
    """Provide the volume until standard input ends."""
    with ExitStack() as cleanup:
        with tempfile.NamedTemporaryFile(dir=path.parent) as image:
            image.truncate(VOLUME_BYTES)
            _run(f"mkfs.{file_system}", "-q", *MKFS_OPTIONS[file_system], image.name)
            # From here on, the image has no name, and vanishes with this process.
            handle = os.dup(image.fileno())
        with _mounted_file(path.parent, handle, delay_s, cleanup) as file:
            device = _run("losetup", "--find", "--show", "--direct-io=on", file)
            try:
                _run("mount", "-t", file_system, device, path)
                cleanup.callback(_unmount, path)
            finally:
                # For a device in use, this takes effect when it is unmounted.
                _run("losetup", "--detach", device)
        click.echo(READY, nl=False)
        sys.stdin.read()


@contextmanager
def _mounted_file(
    directory: Path, image: int, delay_s: float, cleanup: ExitStack
) -> Iterator[str]:
    """Yield a delayed file's temporary name. ``cleanup`` waits for its last user."""
    connection = os.open(FUSE_DEVICE, os.O_RDWR)
    options = f"fd={connection},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        mount = ["mount", "--internal-only", "-t", "fuse", "-o", options]
        _run(*mount, "revstore-bench", file.name, handles=(connection,))
        try:
            served = DelayedFile(connection, image, delay_s)
            cleanup.callback(served.wait_until_released)
            yield file.name
        finally:
            _run("umount", "--lazy", file.name)


def _unmount(path: Path) -> None:
    """Unmount the volume, and kill the members that a killed run has left on it."""
    flag = Path(f"--data-dir={path}")
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if any(Path(word).is_relative_to(flag) for word in process.cmdline()):
                process.kill()
    # It fails if nothing is mounted.
    subprocess.run(["umount", "--lazy", path], capture_output=True)


def _run(*command: str | Path, handles: tuple[int, ...] = ()) -> str:
    process = subprocess.run(command, capture_output=True, text=True, pass_fds=handles)
    if process.returncode:
        raise MeasurementError(" ".join(process.stderr.split()))
    return process.stdout.strip()


def _main(path: str, file_system: str, delay_s: str) -> None:
    # An exception could interrupt a step between its effect and its cleanup, so let
    # these signals end the input instead.
    ended = os.open(os.devnull, os.O_RDONLY)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: os.dup2(ended, sys.stdin.fileno()))
    try:
        _keep(Path(path), file_system, float(delay_s))
    except (MeasurementError, OSError) as error:
        click.echo(error)


if __name__ == "__main__":
    _main(*sys.argv[1:])
