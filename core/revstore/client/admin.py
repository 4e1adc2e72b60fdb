"""A client's cluster, maintenance and auth calls."""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
