"""Counters, locks, elections, registrations and queues for any store.

They are built on transactions, leases and watches, so they also work on etcd.
With asyncio, use the classes whose names begin with ``Async``.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
