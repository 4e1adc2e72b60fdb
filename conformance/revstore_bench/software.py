"""Finds the plugins that each subject runs on, with their versions and options."""

from __future__ import annotations

import os
import re
import sqlite3
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory

from msgspec.structs import replace

from revstore.common.extras import package_name, requirements_by_extra
from revstore.errors import ConfigError, PluginError
from revstore.plugin.kinds import Kind
from revstore.plugin.manager import PluginManager
from revstore.plugin.sources import (
    BUILTIN,
    CORE_DISTRIBUTION,
    Source,
    installed_sources,
)
from revstore.version import revstore_version
from revstore_bench.parts import CONSENSUS, ROLES, TRANSPORT, WAL, Part
from revstore_bench.results import Software
from revstore_bench.subjects import ETCD, LEVELS, RAW, Subject
from revstore_member.server.config.flags import ServerConfig

BACKEND: Kind = "backend"
ENGINE = "engine"
"""The role of a subject that runs without revstore."""
ROLES_BY_MEMBERS = {0: [WAL], 1: [WAL, CONSENSUS, TRANSPORT]}
"""A cluster uses all roles."""


def describe(subject: Subject, level: str) -> list[Software]:
    """Return a subject's plugins; none if it is another library."""
    if subject.backend == ETCD:
        return [Software(ENGINE, ETCD, _etcd_version())]
    if subject.backend in RAW:
        return [Software(ENGINE, subject.backend, _raw_engine(subject.backend))]
    # Some suites measure a library that is no plugin.
    if not _source(subject.backend):
        return []
    if name := _flag(subject, BACKEND):
        subject = replace(subject, backend=name, options={})
    try:
        return [_backend(subject), *map(_part, _parts(subject, level))]
    except (ConfigError, PluginError):
        return []  # The subject fails to start, and its result says why.


def _backend(subject: Subject) -> Software:
    engine = _engine(subject.backend, subject.all_options().get("engine"))
    version = _version(BACKEND, subject.backend, engine)
    return Software(BACKEND, subject.backend, version, subject.describe_options())


def _part(part: Part) -> Software:
    options = part.label.partition(":")[2]
    return Software(part.role, part.name, _version(part.kind, part.name), options)


def _parts(subject: Subject, level: str) -> Iterator[Part]:
    """Yield the plugins beside the backend, also those that are used by default."""
    chosen = subject.parts | {WAL: subject.wal}
    for role in ROLES_BY_MEMBERS.get(LEVELS[level], ROLES):
        if name := _flag(subject, role):
            yield Part(role, name)
        else:
            default = getattr(ServerConfig(), role.replace("-", "_"))
            yield chosen.get(role, Part(role, default))
    yield from subject.layers


def _flag(subject: Subject, role: str) -> str:
    """Return the plugin that a suite's own server flags choose, if any."""
    found = re.findall(rf"(?:^| )--{role}[= ](\S+)", " ".join(subject.extra_flags))
    return found[-1] if found else ""


def _source(name: str) -> Source | None:
    if name in BUILTIN:
        # The metadata of an editable installation can be out of date.
        return Source(name, "", CORE_DISTRIBUTION, revstore_version())
    return next((s for s in installed_sources(os.environ) if s.name == name), None)


def _version(kind: Kind, name: str, engine: str = "") -> str:
    """Name a plugin's package, and the packages through which it uses its engine."""
    extra = PluginManager().find(kind, name).extra
    source = _source(name)
    assert source
    requirements = requirements_by_extra(source.distribution).get(extra, [])
    if name not in BUILTIN:
        requirements += _requirements(source.distribution)
    return ", ".join(
        filter(None, [source.describe(), *_installed(requirements), engine])
    )


def _requirements(distribution: str) -> list[str]:
    with suppress(metadata.PackageNotFoundError):
        lines = metadata.requires(distribution) or []
        return [line for line in lines if not re.search(r";.*\bextra\b", line)]
    return []


def _installed(requirements: Iterable[str]) -> Iterator[str]:
    for name in dict.fromkeys(map(package_name, requirements)):
        if name != CORE_DISTRIBUTION:
            with suppress(metadata.PackageNotFoundError):
                yield f"{name} {metadata.version(name)}"


@cache
def _etcd_version() -> str:
    with suppress(OSError, subprocess.CalledProcessError, IndexError):
        output = subprocess.check_output([ETCD, "--version"], text=True)
        return f"etcd {output.split()[2]}"
    return "unknown"


def _raw_engine(backend: str) -> str:
    name = backend.removeprefix("raw-")
    if name == "sqlite":
        return f"SQLite {sqlite3.sqlite_version}"
    drivers = requirements_by_extra(CORE_DISTRIBUTION).get(name, [])
    return ", ".join(filter(None, [*_installed(drivers), _engine(name)])) or "-"


def _engine(backend: str, lmdb_engine: object = None) -> str:
    """Return the version of the library that a built-in backend's driver contains."""
    with suppress(ImportError):  # The subject then fails, with a better message.
        if backend == "lmdb":
            import lmdb

            numbers = lmdb.version(lib_version=int(lmdb_engine == "1.0"))
            return f"LMDB {'.'.join(map(str, numbers))}"
        if backend == "rocksdb":
            return f"RocksDB {_rocksdb_version()}"
    return ""


@cache
def _rocksdb_version() -> str:
    """rocksdict has no call for it, but RocksDB writes it into every database."""
    import rocksdict

    with TemporaryDirectory() as path:
        rocksdict.Rdict(path).close()
        text = "".join(file.read_text() for file in Path(path).glob("OPTIONS-*"))
    found = re.search(r"rocksdb_version=(\S+)", text)
    return found[1] if found else "of unknown version"
