"""Size limits for requests.

The limits derive from the backend contract (B-03) and do not depend on the backend in
use, so no member accepts a request that another cannot store.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import KEY_BYTES_MAX, VALUE_BYTES_MAX
from revstore_member.state.plans import all_puts
from revstore_member.state.requests import Tag

USER_KEY_BYTES_MAX = 2 << 20
"""Maximum size of a key, user name or role name."""

REQUEST_BYTES_MAX = VALUE_BYTES_MAX - (1 << 20)
"""Hard limit on request size, regardless of ``--max-request-bytes``."""

# VERSIONS encodes a zero byte as two bytes, and appends a revision.
assert 2 * USER_KEY_BYTES_MAX + 64 <= KEY_BYTES_MAX


def size_error(tag: int, request: Any, size: int) -> ApiError | None:
    """Return an error if the request may be too large for a backend, else None.

    ``size`` is the size of the log entry. A small entry cannot contain a long key.
    """
    if size <= USER_KEY_BYTES_MAX:
        return None
    if size > REQUEST_BYTES_MAX:
        return errors.not_storable(
            f"the request has {size} bytes; at most {REQUEST_BYTES_MAX} can be stored "
            "at once, even with a higher --max-request-bytes"
        )
    longest = max(map(len, _new_keys(tag, request)), default=0)
    if longest > USER_KEY_BYTES_MAX:
        return errors.not_storable(
            f"a key or name has {longest} bytes; the limit is {USER_KEY_BYTES_MAX}, "
            "regardless of --max-request-bytes"
        )
    return None


def _new_keys(tag: int, request: Any) -> Iterator[bytes]:
    """Yield the keys that a request may add to the store."""
    if tag == Tag.PUT:
        yield request.key
    elif tag == Tag.TXN:
        yield from (put.key for put in all_puts(request))
    elif tag in (Tag.AUTH_USER_ADD, Tag.AUTH_ROLE_ADD):
        yield request.name.encode()
