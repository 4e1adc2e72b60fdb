"""The contract of a policy, which may refuse writes."""

from __future__ import annotations


class Policy:
    """The base class of a policy, which may refuse writes."""
