"""The asyncio API, which mirrors ``revstore`` with ``Async``-prefixed classes::

    import revstore.aio

    async with revstore.aio.open("data") as store:
        await store.put("greeting", "hello")

``open`` opens an embedded store; ``connect`` connects to a server or cluster.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
