"""etcd's calls without the client's conveniences, for tools that stream or page.

``connection_of(client)`` gives a client's ``Caller``, which picks an endpoint, logs in
and retries. A ``Method`` names a call, and a ``Span`` is its key and range end.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
