"""``revstore ctl``: the command group and its connection flags.

This module imports nothing heavier than click, to keep --help fast.
"""

from __future__ import annotations

import atexit
import gc
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import click
from click.core import ParameterSource

from revstore.cli.lazy import LazyGroup
from revstore.interfaces.plugin_tools import parse_seconds

_COMMANDS: dict[str, tuple[str, str]] = {
    "get": ("kv:get", "Read a key, a range or a prefix."),
    "put": ("kv:put", "Set a key."),
    "del": ("kv:delete", "Delete a key, a range or a prefix."),
    "txn": ("txn:txn", "Run a transaction read from standard input."),
    "compaction": ("kv:compaction", "Discard the history before a revision."),
    "watch": ("kv:watch", "Print changes as they happen."),
    "du": ("du:du", "Show which prefixes and keys use the most space."),
    "top": ("top:top", "Show the load by method, prefix, key and client."),
    "clients": ("clients:clients", "List the connections of clients."),
    "disconnect": ("clients:disconnect", "Close a client's connection."),
    "limit": ("limit:limit", "Limit the requests and watchers of a user."),
    "history": ("history:history", "List the versions of a key."),
    "diff": ("history:diff", "Compare a prefix at two revisions."),
    "revert": ("revert:revert", "Bring a prefix back to an earlier state."),
    "copy": ("copy:copy", "Copy a key or a prefix."),
    "move": ("copy:move", "Rename a key or a prefix."),
    "export": ("transfer:export", "Write keys to a JSON, CSV or Parquet file."),
    "import": (
        "transfer:import_keys",
        "Put the keys from a JSON, CSV or Parquet file.",
    ),
    "lease": ("lease:lease", "Grant, renew, inspect and revoke leases."),
    "endpoint": ("maintenance:endpoint", "Show endpoint status, health or hash."),
    "member": ("member:member", "Manage cluster members."),
    "move-leader": ("member:move_leader", "Transfer leadership to another member."),
    "alarm": ("maintenance:alarm", "List and disarm alarms."),
    "defrag": ("maintenance:defrag", "Reclaim unused disk space."),
    "snapshot": ("snapshot:snapshot", "Save and inspect snapshots."),
    "lock": ("concurrency:lock", "Hold a lock, or run a command under it."),
    "elect": ("concurrency:elect", "Campaign in an election, or observe it."),
    "auth": ("auth:auth", "Enable or disable authentication."),
    "user": ("auth:user", "Manage users."),
    "role": ("auth:role", "Manage roles and their permissions."),
}
DEFAULT_ENDPOINT = "127.0.0.1:2379"
"""It has no scheme, so that a TLS flag selects https."""


@dataclass
class Flags:
    """The connection flags that all commands share. Timeouts are in seconds."""

    endpoints: str = ""
    user: str = ""
    password: str | None = None
    cacert: str = ""
    cert: str = ""
    key: str = ""
    server_name: str = ""
    insecure_skip_tls_verify: bool = False
    insecure_transport: bool = True
    command_timeout: float = 5.0
    dial_timeout: float = 2.0
    output: str = "text"
    hex: bool = False
    source: str = ""
    """The file or directory whose copy ``endpoints`` serves, if any."""


def duration(text: str) -> float:
    """Convert a duration such as 500ms or 1m30s, or a bare number, to seconds."""
    text = text.strip()
    with suppress(ValueError):
        seconds = parse_seconds(text) if text[-1:].isalpha() else float(text)
        if seconds > 0:
            return seconds
    raise click.BadParameter(f"{text!r} is not a duration such as 500ms, 5s or 1m")


def _option(names: str, text: str, **settings: Any) -> click.Option:
    """Create an option that stores its value in the context's ``Flags``."""
    field = names.split()[0].removeprefix("--").replace("-", "_")

    def store(ctx: click.Context, param: click.Parameter, value: Any) -> None:
        # The group is parsed first; a subcommand overrides it only with explicit flags.
        source = ctx.get_parameter_source(f"flag_{field}")
        from_environment = source is ParameterSource.ENVIRONMENT and ctx.command is ctl
        if from_environment or source is ParameterSource.COMMANDLINE:
            setattr(ctx.ensure_object(Flags), field, value)

    return click.Option(
        [*names.split(), f"flag_{field}"],  # Avoids a clash between --key and KEY.
        help=text,
        envvar=[f"{prefix}_{field.upper()}" for prefix in ("REVSTORECTL", "ETCDCTL")],
        callback=store,
        expose_value=False,
        **settings,
    )


CONNECTION_OPTIONS = (
    _option(
        "--endpoints", f"Servers (default: http://{DEFAULT_ENDPOINT}).", metavar="URLS"
    ),
    _option(
        "--user", "User; prompts for a password if needed.", metavar="NAME[:PASSWORD]"
    ),
    _option("--password", "Password for --user."),
    _option("--cacert", "CA bundle to verify the server (PEM).", metavar="FILE"),
    _option("--cert", "Client certificate (PEM).", metavar="FILE"),
    _option("--key", "Private key for --cert (PEM).", metavar="FILE"),
    _option("--server-name", "Host name to expect in the server's certificate."),
    _option(
        "--insecure-skip-tls-verify", "Do not verify the server (tcps).", is_flag=True
    ),
    _option("--insecure-transport", "Set to false to require TLS.", type=bool),
    _option(
        "--command-timeout", "Timeout, except for watch (default: 5s).", type=duration
    ),
    _option("--dial-timeout", "Connection timeout (default: 2s).", type=duration),
    _option(
        "--output -w --write-out",
        "Output format (default: text); simple is etcdctl's.",
        type=click.Choice(["text", "simple", "table", "json"], case_sensitive=False),
    ),
    _option("--hex", r"Print keys and values as \xNN escapes.", is_flag=True),
)


@click.group(
    cls=LazyGroup, package=__name__, table=_COMMANDS, params=list(CONNECTION_OPTIONS)
)
def ctl() -> None:
    """Read, write and manage a cluster.

    Flags may come before or after the command. Endpoints are comma-separated URLs:
    http:// or https:// for gRPC, tcp:// or tcps:// for the tcp transport. Flags can
    also be set in the environment, e.g. REVSTORECTL_ENDPOINTS or ETCDCTL_ENDPOINTS.
    After the command, --data-dir names a store that programs share.
    """
    # Each command closes its files, so the collection at exit would only take time.
    atexit.register(gc.freeze)
