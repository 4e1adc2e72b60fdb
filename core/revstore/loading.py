"""Imports a package without garbage collections.

Loading the library creates tens of thousands of objects that all stay alive. The
collector would examine them again and again, for a tenth of a short script's time.
"""

from __future__ import annotations

import gc
import os
from types import ModuleType

MANY_OBJECTS = 5_000
"""Fewer new objects than this are left to the next ordinary collection."""

_is_paused = False
"""True while this module, and not the program, has disabled the collector."""


def import_quickly(module: str, name: str) -> ModuleType:
    """Import as ``from module import name`` does, and return the module.

    The collector's settings are the same afterwards.
    """
    global _is_paused
    if not gc.isenabled():
        return __import__(module, fromlist=[name])
    try:
        _is_paused = True
        gc.disable()
        imported = __import__(module, fromlist=[name])
        _promote_new_objects()
    finally:
        gc.enable()
        _is_paused = False
    return imported


def _promote_new_objects() -> None:
    """Move all objects to the oldest generation, where they would end up anyway."""
    # Thawing would also undo the program's own ``gc.freeze``.
    if gc.get_count()[0] >= MANY_OBJECTS and not gc.get_freeze_count():
        try:
            gc.freeze()
        finally:
            gc.unfreeze()


def _resume_in_child() -> None:
    """The thread that would have enabled the collector again does not exist here."""
    global _is_paused
    if _is_paused:
        gc.enable()
        _is_paused = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_in_child)
