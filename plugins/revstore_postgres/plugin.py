"""Registers the "postgres" consensus plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import ConsensusPlugin, hookimpl
from revstore.interfaces.external_log import ExternalLog, ExternalLogDriver
from revstore.interfaces.shared_log import CAPABILITIES, SharedLogConsensus
from revstore_postgres.options import PostgresOptions
from revstore_postgres.temporary import temporary_database


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    register(
        ConsensusPlugin(
            name="postgres",
            summary="Stateless members that share a log in PostgreSQL.",
            capabilities=CAPABILITIES,
            factory=lambda start, options: SharedLogConsensus(start),
            options=PostgresOptions,
            extra="postgres",
            external_log=ExternalLogDriver(
                open=_open, store_option="store", temporary=temporary_database
            ),
        )
    )


def _open(options: PostgresOptions) -> ExternalLog:
    from revstore_postgres.log import PostgresLog

    return PostgresLog(options)
