"""Mounts a small file system that a test can fill."""

from __future__ import annotations

import subprocess
from pathlib import Path


def mount_tmpfs(path: Path, megabytes: int) -> bool:
    """Mount a small tmpfs; return False if that is not permitted."""
    path.mkdir(parents=True, exist_ok=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "none", str(path)]
    return subprocess.run(command, capture_output=True).returncode == 0
