"""Saves a server's backup to a file."""

from __future__ import annotations

from pathlib import Path

from tests.support.etcd import tool
from tests.support.process import run_command


def save(url: str, file: Path, user: str = "root:pw") -> Path:
    """Take a backup with etcdctl."""
    flags = (f"--endpoints={url}", f"--user={user}")
    run_command(tool("etcdctl"), *flags, "snapshot", "save", file)
    return file
