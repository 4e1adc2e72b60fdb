"""Runs ``revstore serve`` until standard input ends, which it does when the parent does."""

from __future__ import annotations

import os
import runpy
import threading


def _exit_with_parent() -> None:
    os.read(0, 1)
    os._exit(0)  # The data is a temporary copy.


if __name__ == "__main__":
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    runpy.run_module("revstore", run_name="__main__")
