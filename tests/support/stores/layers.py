"""Key files, values that can be searched for, and a program that changes a store's layers.

python -m tests.support.stores.layers DIRECTORY BACKEND OLD NEW KEY_FOLDER
"""

import os
import sys
from base64 import b64encode
from pathlib import Path
from random import Random

from tests.support.stores.converting import FILLED, fill, open_store

MARK = b"TOP-SECRET"
"""Part of every value that must not be found in a file."""
BCRYPT_MARKS = (b"$2a$04$", b"$2b$04$")


def key(number):
    return Random(number).randbytes(32)


def write_keys(path, *numbers):
    path.write_bytes(b"".join(b64encode(key(number)) + b"\n" for number in numbers))
    return path


def encrypt(folder, *numbers):
    """Return the ``layer`` argument for these keys, whose file goes into ``folder``."""
    path = write_keys(folder / f"keys-{'-'.join(map(str, numbers))}", *numbers)
    return {"encrypt": {"key_file": f"{path}"}}


def encrypt_flags(folder, *numbers):
    path = encrypt(folder, *numbers)["encrypt"]["key_file"]
    return ["--layer=encrypt", f"--set=encrypt.key-file={path}"]


def secret(number, size=100):
    """Return a value whose mark would survive an engine's compression."""
    return MARK + Random(number).randbytes(size)


def readable_files(directory, marks=(MARK, *BCRYPT_MARKS)):
    """Return the files below ``directory`` that contain one of the marks."""
    paths = [path for path in directory.rglob("*") if path.is_file()]
    assert paths
    return [path for path in paths if any(map(path.read_bytes().__contains__, marks))]


def read_files(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path: path.read_bytes() for path in files if path.name != "lock"}


def open_with(path, folder, keys, **options):
    """Open a store with the layer for ``keys``, such as "21", converting it if need be.

    Without keys, it has no layer. Keys 1 and 2 can read the old files.
    """
    layer = encrypt(folder, *map(int, keys)) if keys else "none"
    return open_store(
        path,
        layer=layer,
        convert_backend=True,
        old_layer_options=encrypt(folder, 1, 2),
        **options,
    )


def fill_secrets(store):
    fill(store)
    store.put("secret", secret(1))


if __name__ == "__main__":
    directory, backend, old, new, key_folder = sys.argv[1:]
    with open_with(directory, Path(key_folder), old, backend=backend) as filled:
        fill_secrets(filled)
    os.write(1, FILLED)
    open_with(directory, Path(key_folder), new).close()
