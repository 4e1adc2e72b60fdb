"""Loads the modules that an unshared embedded store imports only when it needs them.

A member that serves others must not import in the middle of a request: it may have run
out of file descriptors by then, or an upgrade may have replaced its files.
"""

from __future__ import annotations

from importlib import import_module

DEFERRED = (
    "bcrypt",
    "fractions",
    "google.protobuf.descriptor_pb2",
    "google.protobuf.message_factory",
    "hashlib",
    "revstore.common.detached",
    "revstore_member.replica.peers.codec",
    "revstore_member.state.snapshot.install",
    "revstore_member.state.snapshot.reader",
    "tempfile",
)


def load_deferred_modules() -> None:
    for name in DEFERRED:
        import_module(name)
