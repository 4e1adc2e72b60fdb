"""Opens a shared store, and finds or alters its owner process."""

from contextlib import suppress

import psutil

import revstore
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing import launch


def shared(path, **options):
    return revstore.open(path, shared=True, **options)


def client(path, **options):
    return revstore.open(path, shared="process", call_timeout_s=120, **options)


def owner_of(path):
    return psutil.Process(int(SharedFiles(path).owner.read_text()))


def has_other_owner(path, first):
    with suppress(OSError, ValueError, psutil.Error):
        return owner_of(path) != first
    return False


def run_first_in_owner(monkeypatch, code):
    program = launch.BOOTSTRAP.replace("main()", f"{code}\nmain()")
    monkeypatch.setattr(launch, "BOOTSTRAP", program)
