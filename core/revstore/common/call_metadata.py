"""The metadata that revstore's clients send beside etcd's."""

from __future__ import annotations

FAIL_FAST = "revstore-fail-fast"
"""With "true", a call that needs a leader does not wait for one. Unlike with etcd's
``hasleader``, a member without a leader still serves all other calls."""
