"""Opens a shared store."""

import revstore


def shared(path, **options):
    return revstore.open(path, shared=True, **options)
