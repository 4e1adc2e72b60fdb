"""The contract of a layer, which changes values on their way to storage."""

from __future__ import annotations


class Layer:
    """The base class of a layer, which changes values on their way to storage."""
