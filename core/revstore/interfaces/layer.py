"""The layer contract: a reversible change of values on their way to storage.

The store passes every row's value, every log entry and its own temporary files through
its layers. Keys stay as they are, because backends sort by them. Each value comes with
its *place*, which is the same when it is read as when it was written.

Y-01  ``decode`` returns exactly the ``bytes`` that ``encode`` was given at that place.
      A value has any content and size, and may be empty.
Y-02  A stored value is all that ``decode`` needs. It works in any order and any number
      of times, and in another process that has the same options.
Y-03  Both methods may be called from several threads at once.
Y-04  ``encode`` adds at most 1 KiB and a thousandth of the value's size.
Y-05  Given bytes that ``encode`` did not return, ``decode`` raises CorruptionError or
      returns ``bytes``, which the store's checksums then reject.
Y-06  ``form`` is a string that is the same for the same options.
Y-07  With ``conceals``, a stored value does not contain the original, and is never the
      same twice, even in a new instance or after a fork.
Y-08  With ``conceals``, ``decode`` raises CorruptionError if a byte was changed, added
      or removed, and for another place.
Y-09  Every call returns.
Y-10  The layer works in a real member: puts, a watch, lease expiry and a restart.
"""

from __future__ import annotations

from abc import ABC, abstractmethod


class Layer(ABC):
    """A change of values, such as compression or encryption.

    The factory raises ConfigError for an option that it cannot use. A layer need not
    tell a wrong key from damage: a store keeps a sample of each ``form`` that it has
    written, and does not start unless all of them decode.
    """

    conceals: bool = False
    """True if the layer encrypts and authenticates values (Y-07, Y-08)."""
    form: str = ""
    """A name for the way in which ``encode`` writes, such as the ID of its key.

    If it changes, a conversion rewrites the store. It appears in messages and files, so
    it must not be a secret.
    """

    @abstractmethod
    def encode(self, value: bytes, place: bytes) -> bytes:
        """Return the bytes to store.

        Raises:
            StorageError: the layer failed; the member stops, as after a failed write.
        """

    @abstractmethod
    def decode(self, stored: bytes, place: bytes) -> bytes:
        """Return the original value.

        Raises:
            CorruptionError: ``encode`` did not return these bytes for this place.
            StorageError: the layer failed for another reason; nothing is repaired.
        """
