"""Optional helpers for plugins of any kind; ``docs/reference/plugin-api.md`` lists them.

Each is imported when it is first used. The rest of ``revstore.common`` is private.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
