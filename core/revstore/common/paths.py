"""Makes user-supplied paths absolute, so a later ``os.chdir`` cannot affect them."""

from __future__ import annotations

import os
from pathlib import Path

from revstore.errors import UsageError

AnyPath = str | bytes | os.PathLike[str] | os.PathLike[bytes]


def absolute_path(path: AnyPath) -> Path:
    """Return an absolute path with ``~`` expanded. Raises: UsageError.

    Symlinks are not resolved, because certificate rotation often swaps a symlink.
    """
    text = os.fsdecode(path)
    if not text or "\0" in text:
        raise UsageError(f"{text!r} is not a path")
    try:
        # os.path.abspath would remove "..", which is wrong after a symbolic link.
        return Path(os.path.expanduser(text)).absolute()
    except FileNotFoundError as exc:
        raise UsageError(
            f"the path {text!r} is relative, and the working directory does not exist; "
            "use an absolute path"
        ) from exc
