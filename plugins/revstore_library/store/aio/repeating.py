"""Sends a transaction again after a lost response, where that cannot apply it twice."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from revstore.errors import Code, OutcomeUnknown, RevstoreError
from revstore_library.store.values import TxnResult


async def send_until_known(
    send: Callable[[], Coroutine[Any, Any, TxnResult]],
) -> TxnResult:
    """Send a transaction whose writes make its own conditions false.

    Raises:
        OutcomeUnknown: a response was lost, and repeating did not settle the outcome.
    """
    try:
        return await send()
    except OutcomeUnknown as unknown:
        if unknown.code != Code.DEADLINE_EXCEEDED:
            # Any other error would tell the caller that nothing was written.
            with suppress(RevstoreError):
                result = await send()
                if result.succeeded:
                    return result
        raise
