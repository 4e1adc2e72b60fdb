"""The sender of the question that ``on_question`` is handling, for the security log.

The shipped peer transports set it. With another transport, its fields are empty.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import NamedTuple


class QuestionSender(NamedTuple):
    """What the transport has seen, unlike whatever the question says of its sender."""

    address: str = ""
    common_name: str = ""


UNKNOWN_SENDER = QuestionSender()
QUESTION_SENDER = ContextVar("question_sender", default=UNKNOWN_SENDER)
