"""A listener's position in the store's history, and whether it can go on from there.

A revision alone is no position. After a restore, or with a directory that was put back
from a copy, the same revision names other changes. So a cursor also has:

- The ID of the log of the member that made it. A restore, a repair, and a forced
  recovery that removes this member all leave a store that does not list this ID.
- A checksum of the revision's last change, for a store that has gone back with its logs.

``obstacle`` uses the first row that matches:

    finding                                              reason
    ---------------------------------------------------  ---------
    there is no cursor                                   NEW
    the store does not list the cursor's log             DIVERGED
    the store never had its revision, or another one     DIVERGED
    the next change has been compacted                   COMPACTED
    otherwise                                            none
"""

from __future__ import annotations

import re
from typing import NamedTuple
from zlib import crc32

from revstore.errors import PluginError
from revstore.interfaces.changes import Change, Reason

_FORMAT = re.compile(r"(\d{1,19})-([0-9a-f]{16})-([0-9a-f]{8})")


class Cursor(NamedTuple):
    revision: int
    log_id: int
    checksum: int

    def encode(self) -> str:
        return f"{self.revision}-{self.log_id:016x}-{self.checksum:08x}"

    @classmethod
    def decode(cls, text: object) -> Cursor:
        """Parse the result of ``resume``. Raises: PluginError."""
        match = _FORMAT.fullmatch(text) if isinstance(text, str) else None
        if match is None:
            raise PluginError(
                f"resume() returned {text!r:.80}, which is no cursor; it must return the "
                "last stored cursor unchanged, or None to start over"
            )
        return cls(int(match[1]), int(match[2], 16), int(match[3], 16))


def checksum(last: Change | None) -> int:
    """Return a cursor's checksum for a revision with this last change, if it has one."""
    if last is None:
        return 0
    numbers = b"%d %d %d" % (last.create_revision, last.version, last.lease)
    return crc32(numbers, crc32(last.value or b"", crc32(last.key)))


class Findings(NamedTuple):
    """The facts about a cursor, on a member that has applied all that is committed."""

    has_cursor: bool = True
    is_log_listed: bool = True
    has_same_revision: bool = True
    """Also True if the revision is compacted, and so cannot be compared."""
    is_next_compacted: bool = False


def obstacle(found: Findings) -> Reason | None:
    """Return why a listener must start over, if it must; see the table above."""
    if not found.has_cursor:
        return Reason.NEW
    if not found.is_log_listed or not found.has_same_revision:
        return Reason.DIVERGED
    return Reason.COMPACTED if found.is_next_compacted else None
