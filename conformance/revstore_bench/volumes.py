"""Makes a share of the local disk behave like a rented volume, with Linux's throttle.

Each member of a store has a cgroup with limits of its own. Its processes are in that
group from their start, because version 2 charges a cached page to the group that first
touched it. Only the limits come later.
"""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import msgspec
import psutil

from revstore.errors import UsageError
from revstore_bench import cgroups
from revstore_bench.devices import Traffic, find_device
from revstore_bench.directories import choose_directory
from revstore_bench.disks import CLOUD, LOCAL, Disk

PROBE_BYTES = 1 << 18
PROBE = f"""
import os, sys
with open(sys.argv[1], "wb") as file:
    file.write(os.urandom({PROBE_BYTES}))
    file.flush()
    os.fsync(file.fileno())
"""
ON_A_DISK = "use --directory on a local disk with ext4 or XFS"
AS_ROOT = (
    "run it as root; with cgroup v2, start it in a group of its own, as in "
    "'sudo systemd-run --scope -p Delegate=yes revstore bench ...'"
)


class Volume(msgspec.Struct, frozen=True):
    """The processes of one member, and the disk on which they are limited."""

    group: Path
    device: str

    def limit(self, disk: Disk) -> None:
        """Replace the limits."""
        if cgroups.is_version_2(self.group):
            iops = disk.iops or "max"
            rate = disk.bytes_per_s or "max"
            limits = f"riops={iops} wiops={iops} rbps={rate} wbps={rate}"
            (self.group / "io.max").write_text(f"{self.device} {limits}")
            return
        for direction in ("read", "write"):
            for unit, value in (("iops", disk.iops), ("bps", disk.bytes_per_s)):
                file = self.group / f"blkio.throttle.{direction}_{unit}_device"
                file.write_text(f"{self.device} {value}")

    def written(self) -> Traffic:
        """Return the writes so far as the throttle counts them, before any merging."""
        if cgroups.is_version_2(self.group):
            rows = self._rows("io.stat")
            counts = dict(field.split("=") for row in rows for field in row)
            return Traffic(int(counts.get("wios", 0)), int(counts.get("wbytes", 0)))
        requests = dict(self._rows("blkio.throttle.io_serviced"))
        sizes = dict(self._rows("blkio.throttle.io_service_bytes"))
        return Traffic(int(requests.get("Write", 0)), int(sizes.get("Write", 0)))

    def _rows(self, name: str) -> list[list[str]]:
        text = (self.group / name).read_text()
        # Some kernels end no line after a device that has no counters.
        rows = re.findall(r"\b(\d+:\d+) +(?!\d+:)(\S.*)", text)
        return [fields.split() for device, fields in rows if device == self.device]


class Volumes:
    """Creates the volumes of a command, and removes them all when it ends."""

    def __init__(self, device: str, cleanup: ExitStack) -> None:
        self._device = device
        self._cleanup = cleanup

    def create(self) -> Volume:
        """Return a new volume without limits."""
        group = cgroups.create("blkio")
        self._cleanup.callback(_remove, volume := Volume(group, self._device))
        return volume


@contextmanager
def open_volumes(
    disks: Sequence[Disk], directory: Path | None
) -> Iterator[Volumes | None]:
    """Yield volumes on the disk of ``directory``; None if no disk has a limit.

    Raises:
        UsageError: this system cannot enforce a limit there.
    """
    if not any(disk.is_limited for disk in disks):
        yield None
        return
    directory = choose_directory(directory)
    if not psutil.LINUX:
        raise _refusal("that needs Linux", "use a Linux machine")
    if not (device := find_device(directory)):
        raise _refusal(f"{directory} is not on a block device", ON_A_DISK)
    with ExitStack() as cleanup:
        volumes = Volumes(device, cleanup)
        try:
            # Version 2 limits buffered writes only with the memory controller's help.
            needed = {"io", "memory"}
            parent = cgroups.parent("blkio")
            cleanup.enter_context(cgroups.controllers_enabled(parent, needed))
            is_enforced = _sees_writes(volumes.create(), directory)
        except OSError as exc:
            raise _refusal(f"no cgroup with a throttle: {exc}", AS_ROOT) from exc
        if not is_enforced:
            raise _refusal(f"writes to {directory} bypass the throttle", ON_A_DISK)
        yield volumes


def _sees_writes(volume: Volume, directory: Path) -> bool:
    """Return False if the file system writes on behalf of its users, as ZFS does."""
    volume.limit(CLOUD)
    with tempfile.NamedTemporaryFile(dir=directory, prefix=cgroups.PREFIX) as file:
        command = [*cgroups.launcher(volume.group), sys.executable, "-Sc", PROBE]
        probe = subprocess.run([*command, file.name], capture_output=True, text=True)
    if probe.returncode:
        raise OSError(probe.stderr.strip().rpartition("\n")[2])
    return volume.written().size_bytes >= PROBE_BYTES


def _refusal(reason: str, remedy: str) -> UsageError:
    return UsageError(
        f"cannot limit the disk: {reason}\n"
        f"To measure with limits, {remedy}.\n"
        "Or leave out --disk, and give a --directory on the real volume."
    )


def _remove(volume: Volume) -> None:
    # A process cannot exit while its requests wait for the throttle.
    with suppress(OSError):
        volume.limit(LOCAL)
    cgroups.remove(volume.group)
