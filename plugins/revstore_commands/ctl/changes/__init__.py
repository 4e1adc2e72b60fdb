"""Changes to many keys that are previewed first: revert, copy, move and delete.

``planning`` reads the store at one revision and returns a ``Plan``, which can be shown.
``writing`` then applies it, but only to keys that have not changed since that revision.
It lists its transactions in a ``ActionReceipt``, from which ``undoing`` plans the reverse.
"""
