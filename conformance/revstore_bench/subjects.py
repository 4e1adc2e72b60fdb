"""Parses the names of the stores to compare.

Valid names are ``lmdb`` or any other installed backend, ``rocksdb:compression=none``
with options, ``etcd``, and ``raw-lmdb``, ``raw-rocksdb``, ``raw-sqlite`` and
``raw-file`` for raw engines.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Sequence

import msgspec

from revstore.common.durations import parse_duration
from revstore.errors import UsageError
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import OptionText

RAW = ("raw-lmdb", "raw-rocksdb", "raw-sqlite", "raw-file")
ETCD = "etcd"
EMBEDDED, SERVER, CLUSTER = "embedded", "server", "cluster"
LEVELS = {EMBEDDED: 0, SERVER: 1, CLUSTER: 3}
"""Ways to run a store, with their number of members."""
DURABLE, RELAXED = "synced", "not synced"
"""Durability classes; subjects are only ranked within a class."""
SETTINGS: dict[str, tuple[str, Callable[[str], object]]] = {
    "backend-batch-limit": ("flush_events", int),
    "backend-batch-interval": (
        "flush_interval_s",
        lambda text: parse_duration(text) / 1e9,
    ),
}
"""Server flags that affect benchmarks, with the library's name and type for each."""


class Subject(msgspec.Struct, frozen=True):
    """One of the stores to compare."""

    name: str
    """The name as entered."""
    backend: str
    options: dict[str, str] = {}
    """Options of the backend; those of the WAL start with ``wal.``."""
    more_flags: tuple[str, ...] = ()
    """Additional flags for ``revstore serve``."""
    delays: dict[str, float] = {}
    """Deliberate delay by kind of operation, as a share of its duration."""

    @property
    def durability(self) -> str:
        """Durability class: whether acknowledged writes survive a power failure."""
        relaxed = self.options.get("wal.unsafe_no_fsync", "false") != "false"
        return RELAXED if relaxed else DURABLE

    def arguments(self) -> dict[str, object]:
        backend, wal, settings = {}, {}, {}
        for name, text in self.options.items():
            if name in SETTINGS:
                setting, parse = SETTINGS[name]
                settings[setting] = parse(text)
            elif name.startswith("wal."):
                wal[name.removeprefix("wal.")] = OptionText(text)
            else:
                backend[name] = OptionText(text)
        return {"backend_options": backend, "wal_options": wal, **settings}

    def flags(self) -> list[str]:
        """Return the flags for ``revstore serve``."""
        flags = [f"--backend={self.backend}", *self.more_flags]
        for name, text in self.options.items():
            if name in SETTINGS:
                flags.append(f"--{name}={text}")
            elif name.startswith("wal."):
                flags.append(f"--set=segment.{name.removeprefix('wal.')}={text}")
            else:
                flags.append(f"--set={self.backend}.{name}={text}")
        return flags

    def to_toml(self) -> str:
        """Return the configuration file of a server with these settings."""
        server = [f'backend = "{self.backend}"']
        tables: dict[str, list[str]] = {}
        for name, text in self.options.items():
            value = text if text.replace(".", "").isdigit() else f'"{text}"'
            if name in SETTINGS:
                server.append(f"{name} = {value}")
            elif name.startswith("wal."):
                wal = tables.setdefault("wal.segment", [])
                wal.append(f"{name.removeprefix('wal.')} = {value}")
            else:
                backend_table = tables.setdefault(f"backend.{self.backend}", [])
                backend_table.append(f"{name} = {value}")
        parts = ["\n".join(["[server]", *server])]
        parts += ["\n".join([f"[{name}]", *lines]) for name, lines in tables.items()]
        return "\n\n".join(parts) + "\n"


def parse_subject(text: str) -> Subject:
    """Parse the name of a subject.

    Raises:
        UsageError: the backend is not installed, or an option has no value.
        PluginError, ConfigError: the backend or an option is invalid.
    """
    backend, _, rest = text.partition(":")
    options = {}
    for part in filter(None, rest.split(",")):
        name, equals, value = part.partition("=")
        if not equals:
            raise UsageError(f"{text}: specify options as NAME:option=value,...")
        options[name] = value
    subject = Subject(text, backend, options)
    if backend in RAW or backend == ETCD:
        if options:
            raise UsageError(f"{backend} does not support options here")
        if backend == ETCD and shutil.which("etcd") is None:
            raise UsageError("etcd is not on the PATH; run 'make tools' to build it")
        return subject
    plugins = PluginManager()
    known = plugins.names("backend")
    if backend not in known:
        others = ", ".join([*known, *RAW, ETCD])
        raise UsageError(f"unknown backend {backend!r}; valid names: {others}")
    arguments = subject.arguments()["backend_options"]
    plugins.convert_options("backend", backend, arguments)  # type: ignore[arg-type]  # raises
    return subject


def parse_subjects(names: Sequence[str], level: str) -> list[Subject]:
    """Parse subjects, and check that they support the level.

    Raises: as ``parse_subject``.
    """
    subjects: list[Subject] = []
    for name in names:
        subject, copies = parse_subject(name), names[: len(subjects)].count(name)
        if copies:
            # Comparing a subject with itself shows the random variation.
            subject = msgspec.structs.replace(subject, name=f"{name} ({copies + 1})")
        subjects.append(subject)
    unsupported = RAW if level != EMBEDDED else (ETCD,)
    for subject in subjects:
        if subject.backend in unsupported:
            hint = "is not a server" if level != EMBEDDED else "needs --as server"
            raise UsageError(f"{subject.backend} {hint}")
    return subjects
