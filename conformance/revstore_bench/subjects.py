"""Subjects: the stores being compared, named like ``rocksdb:compression=none``."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product, starmap
from typing import Any

import msgspec
from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions
from revstore.common.durations import parse_duration
from revstore.errors import UsageError
from revstore.interfaces.backend import Durability
from revstore.plugin.kinds import Kind
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import OptionText
from revstore_bench.parts import (
    CONSENSUS,
    ROLES,
    WAL,
    Part,
    parse_layers,
    parse_part,
    split_options,
)
from revstore_member.replica.settings import FLUSH_INTERVAL_S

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
    parts: dict[str, Part] = {}
    """The other plugins that were chosen, by their role."""
    layers: tuple[Part, ...] = ()

    @property
    def durability(self) -> str:
        """``DURABLE`` if every acknowledged write survives a power failure.

        That is judged by what the plugins declare.
        """
        if self.backend in (*RAW, ETCD):
            return DURABLE
        backend = PluginManager().find("backend", self.backend).capabilities
        # The log drops its entries once a persistent backend has them.
        loses_flushes = backend.persistent and backend.durability_max < Durability.SYNC
        if loses_flushes or not self.wal.capabilities().persistent:
            return RELAXED
        plugins: list[tuple[Kind, str, Mapping[str, Any]]] = [
            ("backend", self.backend, self.arguments()["backend_options"]),
            ("wal", self.wal.name, self.wal.typed_options),
        ]
        if consensus := self.parts.get(CONSENSUS):
            plugins.append(("consensus", consensus.name, consensus.typed_options))
        return RELAXED if any(starmap(_skips_syncs, plugins)) else DURABLE

    @property
    def wal(self) -> Part:
        """The log, with the options that were given with it or with the backend."""
        chosen = self.parts.get(WAL, Part(WAL, "segment"))
        options = {
            name.removeprefix("wal."): text
            for name, text in self.options.items()
            if name.startswith("wal.")
        }
        return replace(chosen, options=options | chosen.options)

    @property
    def flush_interval_s(self) -> float:
        """The longest time for which the store defers a write to its backend."""
        if self.backend == ETCD:
            return ETCD_FLUSH_INTERVAL_S
        return float(self.arguments().get("flush_interval_s", FLUSH_INTERVAL_S))

    def _sections(self) -> dict[str, dict[str, str]]:
        """Split the options into the server, WAL and backend config sections."""
        server = {}
        own = {}
        for name, text in self.options.items():
            if name in SETTINGS:
                server[name] = text
            elif not name.startswith("wal."):
                own[name] = text
        wal = self.wal
        chosen = {WAL: wal.name} if WAL in self.parts else {}
        return {
            "server": {"backend": self.backend, **chosen, **server},
            f"wal.{wal.name}": wal.options,
            f"backend.{self.backend}": own,
        }

    def arguments(self) -> dict[str, Any]:
        """Return the keyword arguments for ``revstore.open``."""
        server, wal, backend = self._sections().values()
        layers = {layer.name: layer.typed_options for layer in self.layers}
        return {
            **({"layer": layers} if layers else {}),
            "backend_options": {k: OptionText(v) for k, v in backend.items()},
            "wal": server.get(WAL),
            "wal_options": {k: OptionText(v) for k, v in wal.items()},
            **{
                k: parse(server[f]) for f, (k, parse) in SETTINGS.items() if f in server
            },
        }

    def flags(self) -> list[str]:
        """Return the flags for ``revstore serve``."""
        server, wal, backend = self._sections().values()
        flags = [f"--{k}={v}" for k, v in server.items()]
        flags += [f"--set=wal.{self.wal.name}.{k}={v}" for k, v in wal.items()]
        flags += [f"--set={self.backend}.{k}={v}" for k, v in backend.items()]
        for role, part in self.parts.items():
            flags += part.flags() if role != WAL else []
        if self.layers:
            flags.append(f"--layer={','.join(layer.name for layer in self.layers)}")
        for layer in self.layers:
            prefix = f"--set=layer.{layer.name}"
            flags += [f"{prefix}.{k}={v}" for k, v in layer.options.items()]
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


def _skips_syncs(kind: Kind, name: str, options: Mapping[str, Any]) -> bool:
    """Return True if the option is on that a plugin declares for --unsafe-no-fsync."""
    plugins = PluginManager()
    option = plugins.find(kind, name).followed_flags().get("unsafe-no-fsync")
    return bool(
        option and getattr(plugins.convert_options(kind, name, options), option)
    )


def _toml_value(section: str, name: str, text: str) -> str:
    """Format an option as the type that its plugin declares."""
    value: object = int(text) if text.isdigit() else text
    if plugin := section.partition(".")[2]:
        kind: Kind = "wal" if section.startswith("wal.") else "backend"
        parsed = PluginManager().convert_options(kind, plugin, {name: OptionText(text)})
        shown = {name: text if "." in name else getattr(parsed, name.replace("-", "_"))}
        value = PluginManager().redact_options(kind, plugin, shown)[name]
    return _inline_toml(msgspec.to_builtins(value, enc_hook=str))


def _inline_toml(value: object) -> str:
    if isinstance(value, dict):
        entries = (f"{json.dumps(k)} = {_inline_toml(v)}" for k, v in value.items())
        return f"{{{', '.join(entries)}}}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_inline_toml, value))}]"
    return json.dumps(value)


def backends_on_disk() -> list[str]:
    """Return the usable backends that keep their data on disk."""
    plugins = PluginManager()
    usable = [p.name for p in plugins.all() if (p.kind, p.status) == ("backend", "ok")]
    return [n for n in usable if plugins.find("backend", n).capabilities.persistent]


def parse_subject(text: str) -> Subject:
    """Parse a subject, and validate its backend and options."""
    backend, options = split_options(text)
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
    return replace(subject, name=_public_name(subject, plugins))


def _public_name(subject: Subject, plugins: PluginManager) -> str:
    """Return the subject's name with the values of secret options redacted."""
    options = subject._sections()[f"backend.{subject.backend}"]
    shown = plugins.redact_options("backend", subject.backend, options)
    wal = subject.wal
    for name, value in plugins.redact_options("wal", wal.name, wal.options).items():
        shown[f"wal.{name}"] = value
    if subject.options | shown == subject.options:
        return subject.name
    parts = (f"{name}={value}" for name, value in (subject.options | shown).items())
    return f"{subject.backend}:{','.join(parts)}"


def _with_parts(
    subjects: Sequence[Subject], choices: Mapping[str, Sequence[str]], level: str
) -> Iterator[Subject]:
    """Combine each subject with each choice of parts."""
    choices = {role: texts for role, texts in choices.items() if texts}
    parsed = [
        [parse_part(role, text, LEVELS[level]) for text in texts]
        for role, texts in choices.items()
    ]
    for subject in subjects:
        if not choices or subject.backend in (*RAW, ETCD):
            yield subject
            continue
        for parts in product(*parsed):
            labels = [subject.name] if len(subjects) > 1 else []
            labels += [part.label for part in parts]
            by_role = {part.role: part for part in parts}
            yield replace(subject, name=" + ".join(labels), parts=by_role)


def _with_layers(
    subjects: Sequence[Subject], texts: Sequence[str], given: GivenOptions | None
) -> Iterator[Subject]:
    """Combine each subject with each choice of layers."""
    choices = [parse_layers(text, given) for text in texts]
    for subject in subjects:
        if not choices or subject.backend in (*RAW, ETCD):
            yield subject
            continue
        for layers in choices:
            # A key file's path would make a long name, and says nothing about the cost.
            is_clear = sum(_names(layers) == _names(other) for other in choices) == 1
            labels = _names(layers) if is_clear else [layer.label for layer in layers]
            name = " + ".join([subject.name, *labels])
            yield replace(subject, name=name, layers=layers)


def _names(layers: Sequence[Part]) -> list[str]:
    return [layer.name for layer in layers]


def parse_subjects(
    names: Sequence[str],
    level: str,
    parts: Mapping[str, Sequence[str]] | None = None,
    given: GivenOptions | None = None,
    layers: Sequence[str] = (),
) -> list[Subject]:
    """Parse subjects and check that they can run at ``level``.

    ``parts`` lists the plugins to try with each backend, by their role, and ``layers``
    the values of ``--layer``. An option in a name outranks the same one in ``given``.
    """
    subjects: list[Subject] = []
    public_names: list[str] = []
    combined = list(_with_parts(list(map(parse_subject, names)), parts or {}, level))
    for subject in _with_layers(combined, layers, given):
        public_names.append(name := subject.name)
        if copies := public_names.count(name) - 1:
            # Comparing a subject with itself reveals the noise level.
            subject = replace(subject, name=f"{name} ({copies + 1})")
        if subject.backend in RAW and level != EMBEDDED:
            raise UsageError(f"{subject.backend} is not a server")
        if subject.backend == ETCD and level == EMBEDDED:
            raise UsageError("etcd requires --as server")
        is_revstore = subject.backend not in (*RAW, ETCD)
        subjects.append(
            _with_given(subject, given) if given and is_revstore else subject
        )
    if given:
        given.check_used()
    return subjects


def _with_given(subject: Subject, given: GivenOptions) -> Subject:
    """Add the options from the file, the variables and ``--set``."""
    options = given.texts_of("backend", subject.backend)
    for name, text in given.texts_of("wal", subject.wal.name).items():
        options[f"wal.{name}"] = text
    parts = {
        role: replace(
            part, options=given.texts_of(ROLES[role], part.name) | part.options
        )
        for role, part in subject.parts.items()
        if role != WAL
    }
    subject = replace(
        subject, options=options | subject.options, parts=subject.parts | parts
    )
    plugins = PluginManager()
    plugins.convert_options(
        "backend", subject.backend, subject.arguments()["backend_options"]
    )
    for part in (subject.wal, *parts.values()):
        plugins.convert_options(ROLES[part.role], part.name, part.typed_options)
    return subject
