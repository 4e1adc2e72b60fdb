"""The ``Store`` API, shared by embedded stores and clients; see ``docs/library.md``.

``aio`` is the asyncio API. ``make fix`` generates ``sync`` from it.
"""
