"""The options of the ``validjson`` policy."""

from __future__ import annotations

import msgspec


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    prefix: str = "/config/"
    """The keys whose values are checked."""
    schema: str = ""
    """The schema's file. Without one, any JSON is accepted."""
