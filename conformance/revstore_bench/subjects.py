"""Subjects: the stores being compared, named like ``rocksdb:compression=none``."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from revstore.common.durations import parse_duration
from revstore.errors import UsageError
from revstore.plugin.kinds import Kind
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import OptionText
from revstore.replica.settings import FLUSH_INTERVAL_S

RAW = ("raw-lmdb", "raw-rocksdb", "raw-sqlite", "raw-file")
ETCD = "etcd"
ETCD_FLUSH_INTERVAL_S = 0.1
REVSTORE = (sys.executable, "-m", "revstore")
EMBEDDED = "embedded"
SERVER = "server"
CLUSTER = "cluster"
LEVELS = {EMBEDDED: 0, SERVER: 1, CLUSTER: 3}
"""Ways to run a store, and the number of server processes in each."""
DURABLE, RELAXED = "synced", "not synced"
"""Durability classes; subjects are only ranked within a class."""
SETTINGS: dict[str, tuple[str, Callable[[str], object]]] = {
    "backend-batch-limit": ("flush_events", int),
    "backend-batch-interval": ("flush_interval_s", lambda s: parse_duration(s) / 1e9),
    "compaction-batch-limit": ("compaction_batch_limit", int),
    "profile": ("profile", str),
}
"""Maps server flags to the equivalent ``revstore.open`` argument and its parser."""


class Subject(msgspec.Struct, frozen=True):
    """One of the stores to compare."""

    name: str
    backend: str
    options: dict[str, str] = {}
    """Backend options, server settings, and WAL options prefixed with ``wal.``."""
    extra_flags: tuple[str, ...] = ()
    delays: dict[str, float] = {}
    """Artificial slowdown per operation kind, as a fraction of its duration."""
    program: tuple[str, ...] = REVSTORE
    """The command that has the ``serve`` subcommand."""

    @property
    def durability(self) -> str:
        relaxed = self.options.get("wal.unsafe_no_fsync", "false") != "false"
        return RELAXED if relaxed else DURABLE

    @property
    def flush_interval_s(self) -> float:
        """The longest time for which the store defers a write to its backend."""
        if self.backend == ETCD:
            return ETCD_FLUSH_INTERVAL_S
        return float(self.arguments().get("flush_interval_s", FLUSH_INTERVAL_S))

    def _sections(self) -> dict[str, dict[str, str]]:
        """Split the options into the server, WAL and backend config sections."""
        server = {}
        wal = {}
        own = {}
        for name, text in self.options.items():
            if name in SETTINGS:
                server[name] = text
            elif name.startswith("wal."):
                wal[name.removeprefix("wal.")] = text
            else:
                own[name] = text
        server = {"backend": self.backend, **server}
        return {"server": server, "wal.segment": wal, f"backend.{self.backend}": own}

    def arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for ``revstore.open``."""
        server, wal, backend = self._sections().values()
        return {
            "backend_options": {k: OptionText(v) for k, v in backend.items()},
            "wal_options": {k: OptionText(v) for k, v in wal.items()},
            **{
                k: parse(server[f]) for f, (k, parse) in SETTINGS.items() if f in server
            },
        }

    def flags(self) -> list[str]:
        """Return the flags for ``revstore serve``."""
        server, wal, backend = self._sections().values()
        flags = [f"--{k}={v}" for k, v in server.items()]
        flags += [f"--set=segment.{k}={v}" for k, v in wal.items()]
        flags += [f"--set={self.backend}.{k}={v}" for k, v in backend.items()]
        return [*flags, *self.extra_flags]

    def all_options(self) -> dict[str, Any]:
        """Return the options of the backend, including the defaults."""
        given = self.arguments()["backend_options"]
        options = PluginManager().convert_options("backend", self.backend, given)
        return msgspec.to_builtins(options, enc_hook=str) or {}

    def describe_options(self) -> str:
        """Return ``all_options`` as text, without secrets."""
        plugins = PluginManager()
        shown = plugins.redact_options("backend", self.backend, self.all_options())
        return ", ".join(f"{name}={value}" for name, value in shown.items()) or "none"

    def to_toml(self) -> str:
        """Return the equivalent server configuration file."""
        lines = []
        for section, options in self._sections().items():
            lines += [f"\n[{section}]"] if options else []
            for name, text in options.items():
                lines.append(f"{name} = {_toml_value(section, name, text)}")
        return "\n".join(lines).lstrip() + "\n"


def _toml_value(section: str, name: str, text: str) -> str:
    """Format an option as the type that its plugin declares."""
    value: object = int(text) if text.isdigit() else text
    if plugin := section.partition(".")[2]:
        kind: Kind = "wal" if section.startswith("wal.") else "backend"
        parsed = PluginManager().convert_options(kind, plugin, {name: OptionText(text)})
        shown = {name: getattr(parsed, name.replace("-", "_"))}
        value = PluginManager().redact_options(kind, plugin, shown)[name]
    return json.dumps(value, default=str)


def backends_on_disk() -> list[str]:
    """Return the usable backends that keep their data on disk."""
    plugins = PluginManager()
    usable = [p.name for p in plugins.all() if (p.kind, p.status) == ("backend", "ok")]
    return [n for n in usable if plugins.find("backend", n).capabilities.persistent]


def parse_subject(text: str) -> Subject:
    """Parse a subject, and validate its backend and options."""
    backend, _, rest = text.partition(":")
    options = {}
    for part in filter(None, rest.split(",")):
        name, equals, value = part.partition("=")
        if not equals:
            raise UsageError(f"{backend}: specify options as NAME:option=value,...")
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
    plugins.convert_options("backend", backend, subject.arguments()["backend_options"])
    # The name goes into every table and file.
    return msgspec.structs.replace(subject, name=_public_name(subject, plugins))


def _public_name(subject: Subject, plugins: PluginManager) -> str:
    """Return the subject's name with the values of secret options redacted."""
    options = subject._sections()[f"backend.{subject.backend}"]
    shown = plugins.redact_options("backend", subject.backend, options)
    if shown == options:
        return subject.name
    parts = (f"{name}={value}" for name, value in (subject.options | shown).items())
    return f"{subject.backend}:{','.join(parts)}"


def parse_subjects(names: Sequence[str], level: str) -> list[Subject]:
    """Parse subjects and check that they can run at ``level``."""
    subjects: list[Subject] = []
    public_names: list[str] = []
    for name in names:
        subject = parse_subject(name)
        public_names.append(name := subject.name)
        if copies := public_names.count(name) - 1:
            # Comparing a subject with itself reveals the noise level.
            subject = msgspec.structs.replace(subject, name=f"{name} ({copies + 1})")
        if subject.backend in RAW and level != EMBEDDED:
            raise UsageError(f"{subject.backend} is not a server")
        if subject.backend == ETCD and level == EMBEDDED:
            raise UsageError("etcd requires --as server")
        subjects.append(subject)
    return subjects
