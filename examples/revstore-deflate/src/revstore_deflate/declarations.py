"""The options of the ``deflate`` layer."""

from __future__ import annotations

from typing import Annotated

import msgspec


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    level: Annotated[int, msgspec.Meta(ge=1, le=9)] = 1
    """From 1, the fastest, to 9, the smallest. Every level reads all others."""
