"""The metadata that revstore's clients send beside etcd's."""

from __future__ import annotations

FAIL_FAST = "revstore-fail-fast"
"""With "true", a call that needs a leader does not wait for one. Unlike with etcd's
``hasleader``, a member without a leader still serves all other calls."""
LAST_PROGRESS = "revstore-last-progress"
"""With "true", a watch stream gets a progress notification when its member stops. Other
clients get none, because their programs may not expect a response without events."""
