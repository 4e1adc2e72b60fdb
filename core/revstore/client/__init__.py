"""The clients returned by ``revstore.connect`` and ``revstore.aio.connect``.

A client has every ``Store`` method, plus methods to administer the cluster.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
