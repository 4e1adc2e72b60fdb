"""The functions of ``revstore.cli.files``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click

from revstore.cli import output
from revstore.common.paths import absolute_path
from revstore.common.url_secrets import split_url
from revstore.errors import ConfigError
from revstore.plugin.listeners import find_restorer
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import as_text, option_variable
from revstore_commands.offline import versions
from revstore_commands.offline.commands.source import (
    Flags,
    source_config,
    source_options,
    source_settings,
)
from revstore_commands.offline.defragment import defragment
from revstore_commands.offline.member_files import inspect_manifest
from revstore_commands.offline.readable_copy import make_copy
from revstore_commands.offline.replay import replayed, scratch_directory
from revstore_commands.offline.versions import StoredVersions
from revstore_member.backup.file import Progress, is_bare, open_snapshot
from revstore_member.backup.summary import summarize
from revstore_member.replica.startup.manifest import has_data, layer_names
from revstore_member.replica.startup.stopped_member import NO_OPTIONS, SourceOptions
from revstore_member.server.member_settings import member_settings


def open_versions(path: Path, flags: Flags) -> AbstractContextManager[StoredVersions]:
    """Open revstore's or etcd's files without changing them. Raises: RevstoreError."""
    return versions.open_versions(path, _options(path, flags))


@contextmanager
def temporary_copy(
    source: str, flags: Flags, progress: Progress
) -> Iterator[tuple[Path, list[str]]]:
    """Yield a data directory with the keys and history of a path or URL, and notes.

    It needs no login, and its leases never expire. For a URL, ``flags`` are those of
    ``restore_flags``. Raises: RevstoreError.
    """
    with scratch_directory() as scratch:
        with ExitStack() as stack:
            if split_url(source) is None:
                path, notes = absolute_path(source), []
                if not path.exists():
                    raise ConfigError(f"{path} does not exist")
                options = _options(path, flags)
            else:
                history = find_restorer(source).open(source, flags)
                history.on_status = lambda text: output.warn(*filter(None, [text]))
                path, text, *_ = stack.enter_context(
                    replayed(history, scratch / "url", progress)
                )
                notes, options = [*history.warnings], NO_OPTIONS
                click.echo(text, err=True)
            notes += make_copy(path, scratch / "data", options, progress)
        yield scratch / "data", notes


def _options(path: Path, flags: Flags) -> SourceOptions:
    is_plain = not flags and not _has_layers(path)
    return NO_OPTIONS if is_plain else source_options(source_settings(path, flags))


def _has_layers(path: Path) -> bool:
    return has_data(path) and bool(layer_names(inspect_manifest(path)))


def copy_variables(source: str, flags: Flags) -> dict[str, str]:
    """Return the environment with which a server can open a ``temporary_copy``."""
    if split_url(source) is not None or not _has_layers(path := absolute_path(source)):
        return {}
    return {
        option_variable(layer.name, name): as_text(value)
        for layer in member_settings(source_config(path, flags)).layers
        for name, value in layer.options.items()
    }


def defragment_directory(path: Path, flags: Flags) -> tuple[int, int]:
    """Return the backend's size before and after. Raises: RevstoreError."""
    options = source_options(source_settings(path, flags))
    return defragment(path, PluginManager(), options)


def summarize_backup(file: Path) -> tuple[dict[str, Any], bool]:
    """Verify a backup; return etcdutl's fields, and whether it lacks a checksum."""
    with open_snapshot(file, skip_hash_check=is_bare(file)) as database:
        return summarize(database, file), is_bare(file)
