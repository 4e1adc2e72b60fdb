"""Codecs let you store your own types: ``revstore.open("data", codec=Json(User))``.

Use ``Json``, ``MsgPack``, ``Text``, or any object that implements ``Codec``.
"""

from revstore.public_names import lazy_names

__all__, __getattr__, __dir__ = lazy_names(__name__)
