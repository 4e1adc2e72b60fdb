"""Limits of the grpcio transport."""

from __future__ import annotations

from revstore_net.backlog import STREAM_QUEUE_BYTES_MAX

STREAM_QUEUE_BYTES_RESUME = STREAM_QUEUE_BYTES_MAX // 2
"""Low-water mark at which a blocked stream becomes writable again."""

STREAM_MESSAGE_COST_BYTES = 256
"""Accounting overhead per queued message."""

LIBRARY_RECEIVE_FACTOR = 4
"""grpcio rejects messages larger than the actual limit by this factor.

In between, the transport rejects them with etcd's error message. Above, clients get
grpcio's message, and memory use stays limited.
"""
