"""The messages between a member and a viewer of its activity; see docs/design/api.md."""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
