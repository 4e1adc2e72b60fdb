"""Opens a real member on a virtual clock."""

from __future__ import annotations

from pathlib import Path

from tests.support.members.virtual_shell import VirtualShell


def open_member(path: Path) -> VirtualShell:
    """Start a member that holds the key "a"."""
    shell = VirtualShell()
    shell.open(path)
    shell.settle()
    shell.put(b"a", b"1")
    shell.settle()
    return shell
