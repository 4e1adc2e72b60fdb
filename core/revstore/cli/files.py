"""Backups and stopped members' directories, for the plugins' commands.

``flags`` are the options of ``revstore serve`` that locate a member's data: ``wal-dir``,
``config`` and ``set``.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
