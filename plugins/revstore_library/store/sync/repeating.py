# Generated from revstore_library/store/aio/repeating.py by tests.tools.make_sync; do not edit.
"""Sends a transaction again after a lost response, where that cannot apply it twice."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from revstore.errors import Code, OutcomeUnknown, RevstoreError
from revstore_library.store.values import TxnResult


def send_until_known(
    send: Callable[[], TxnResult],
) -> TxnResult:
    """Send a transaction whose writes make its own conditions false.

    Raises:
        OutcomeUnknown: a response was lost, and repeating did not settle the outcome.
    """
    try:
        return send()
    except OutcomeUnknown as unknown:
        if unknown.code != Code.DEADLINE_EXCEEDED:
            # Any other error would tell the caller that nothing was written.
            with suppress(RevstoreError):
                result = send()
                if result.succeeded:
                    return result
        raise
