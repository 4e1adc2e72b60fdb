"""Registers the ``sharedfile`` consensus plugin."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore.hookspecs import ConsensusPlugin, hookimpl
from revstore.interfaces.external_log import ExternalLog, ExternalLogDriver
from revstore.interfaces.shared_log import CAPABILITIES, SharedLogConsensus
from revstore_sharedfile.declarations import Options


def open_log(options: Options) -> ExternalLog:
    """Return a client, without connecting."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_sharedfile.log import SqliteLog

    return SqliteLog(options)


@contextmanager
def temporary_service(directory: Path | None) -> Iterator[dict[str, str]]:
    """Yield the options for a private log; a real service would be started here."""
    with TemporaryDirectory() as scratch:
        directory = directory or Path(scratch)
        directory.mkdir(parents=True, exist_ok=True)
        yield {"path": str(directory.absolute() / "log.db")}


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    register(
        ConsensusPlugin(
            name="sharedfile",
            summary="Members that share a log in one SQLite file.",
            capabilities=CAPABILITIES,
            factory=lambda start, options: SharedLogConsensus(start),
            options=Options,
            external_log=ExternalLogDriver(
                open=open_log, store_option="store", temporary=temporary_service
            ),
            api_version=2,
        )
    )
