"""Counters, locks, elections and queues for any store; use ``Async...`` with asyncio.

They are built on transactions, leases and watches, so they also work on etcd.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
