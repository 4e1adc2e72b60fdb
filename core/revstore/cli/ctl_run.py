"""Execution of ``revstore ctl`` commands: client connection and error reports.

Invariants:

1. A command is a coroutine function that gets a ``Session`` and returns the exit code.
2. An error is printed as one line, followed by a hint if there is one.
"""

from __future__ import annotations

import asyncio
import functools
import getpass
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import click
import msgspec

from revstore import errors
from revstore.cli import output
from revstore.cli.ctl_options import (
    ENDPOINTS,
    PARAMETER_PREFIX,
    Duration,
    connection_option_names,
    connection_options,
    resolve_option,
)
from revstore.client.aio import AsyncClient, connect
from revstore.client.endpoints import parse_endpoints, preferred_urls
from revstore.client.retry import OutcomeUnknown
from revstore.errors import ApiError, RevstoreError, Unavailable, UsageError
from revstore.interfaces.channel import ChannelTls

COMMAND_TIMEOUT_S = 5.0
DIAL_TIMEOUT_S = 2.0
CALLS_PER_COMMAND_MAX = 4
"""Number of calls that a command may make; --command-timeout limits each of them."""

HINTS = {
    errors.USER_EMPTY.message: "authentication is enabled: set --user NAME",
    errors.AUTH_FAILED.message: "check the name and the password of --user",
    errors.PERMISSION_DENIED.message: (
        "grant the permission to a role of the user ('revstore ctl role "
        "grant-permission'), or use another user"
    ),
    errors.NO_LEADER.message: (
        "a majority of members must be up and connected; see "
        "'revstore ctl endpoint health --cluster'"
    ),
    errors.TIMEOUT.message: (
        "the cluster did not commit the request in time; see "
        "'revstore ctl endpoint health --cluster'"
    ),
    errors.NO_SPACE.message: (
        "delete keys, compact and defragment, then run 'revstore ctl alarm "
        "disarm'; or raise --quota-backend-bytes of the servers"
    ),
    errors.COMPACTED.message: "use a newer revision; older ones were compacted",
    errors.FUTURE_REV.message: "the revision does not exist yet",
    errors.LEASE_NOT_FOUND.message: "the lease expired or was revoked; grant a new one",
    errors.MEMBER_NOT_FOUND.message: "'revstore ctl member list' shows the member IDs",
    errors.BAD_LEADER_TRANSFEREE.message: (
        "the target must be another voter: see 'revstore ctl member list'"
    ),
    errors.LEARNER_NOT_READY.message: "wait until the learner has caught up, then retry",
    errors.MEMBER_NOT_ENOUGH_STARTED.message: (
        "start the members that are down first; see "
        "'revstore ctl endpoint health --cluster'"
    ),
    errors.UNHEALTHY.message: (
        "the leader cannot reach a majority; see "
        "'revstore ctl endpoint health --cluster'"
    ),
    errors.NOT_LEADER.message: (
        "include the leader's endpoint: see 'revstore ctl endpoint status --cluster'"
    ),
    errors.AUTH_NOT_ENABLED.message: "authentication is disabled; omit --user",
}
"""Hints by error message."""

CONNECTION_HINTS = {
    "CERTIFICATE_VERIFY_FAILED": (
        "set --cacert to the CA of the server's certificate, and --server-name if "
        "the certificate has another host name than the endpoint"
    ),
    "the other side closed it": (
        "the server may require TLS (https:// or tcps://), a client certificate "
        "(--cert, --key), or the other transport (http:// or tcp://)"
    ),
}
"""Hints for unreachable endpoints, by a part of the error message."""


class Flags(msgspec.Struct, frozen=True):
    """Parsed connection flags."""

    endpoints: tuple[str, ...]
    user: str
    password: str
    tls: ChannelTls | None
    command_timeout_s: float
    dial_timeout_s: float
    output_format: str

    @property
    def as_json(self) -> bool:
        """True for JSON output."""
        return self.output_format == "json"

    @property
    def as_table(self) -> bool:
        """True for table output."""
        return self.output_format == "table"


class Session:
    """Client and flags of a running command."""

    def __init__(self, client: AsyncClient, flags: Flags) -> None:
        self.client = client
        self.flags = flags

    async def endpoints(self, of_cluster: bool) -> tuple[str, ...]:
        """Return the client's endpoints, or with ``--cluster`` those of all members."""
        if not of_cluster:
            return self.client.endpoints
        members = await self.client.cluster.members()
        urls = preferred_urls(members, self.client.endpoints)
        if not urls:
            raise UsageError("no member has a client URL; use --endpoints instead")
        return urls

    def print_table(
        self, document: Any, header: Sequence[str], rows: Sequence[Any]
    ) -> None:
        """Print a result as JSON or as a table."""
        if self.flags.as_json:
            output.json(document)
        else:
            output.table(header, rows)

    def print_text(self, document: Any, text: str) -> None:
        """Print a result as JSON or as text."""
        if self.flags.as_json:
            output.json(document)
        else:
            output.line(text)


CommandFunction = Callable[..., Awaitable[int | None]]
LocalFunction = Callable[[Flags, Mapping[str, Any]], int | None]


def command(
    group: click.Group | None = None,
    name: str | None = None,
    *,
    wait: bool = True,
    unbounded: bool = False,
    local: LocalFunction | None = None,
) -> Callable[[CommandFunction], click.Command]:
    """Turn a coroutine function into a click command, in ``group`` if given.

    ``wait``: wait until an endpoint responds before the function is called.
    ``unbounded``: run without a timeout.
    ``local``: called first; if it returns an exit code, no connection is needed.
    """

    def decorate(function: CommandFunction) -> click.Command:
        @functools.wraps(function)
        def run(**parameters: Any) -> int:
            flags, arguments = _split(parameters)
            return execute(
                function, flags, arguments, wait=wait, unbounded=unbounded, local=local
            )

        make_command = click.command if group is None else group.command
        new_command: click.Command = make_command(name)(connection_options(run))
        return new_command

    return decorate


def execute(
    function: CommandFunction,
    flags: Flags,
    arguments: Mapping[str, Any],
    *,
    wait: bool,
    unbounded: bool,
    local: LocalFunction | None = None,
) -> int:
    """Run a command and return its exit code. Raises: UsageError."""
    try:
        code = None if local is None else local(flags, arguments)
        if code is not None:
            return code
        return asyncio.run(_run(function, flags, arguments, wait, unbounded))
    except UsageError:
        raise
    except RevstoreError as error:
        output.exception(error, debug=output.show_traceback())
        text = hint(error)
        if text:
            output.hint(text)
        return output.FAILURE


def hint(error: RevstoreError) -> str:
    """Return a hint for an error, or an empty string."""
    if isinstance(error, OutcomeUnknown):
        return (
            "the request was sent but not acknowledged: it may be applied, now or "
            "later; check before you retry it"
        )
    if isinstance(error, Unavailable):
        for part, text in CONNECTION_HINTS.items():
            if part in str(error):
                return text
        return "check --endpoints, and that the servers are running and reachable"
    if isinstance(error, ApiError):
        return HINTS.get(error.message, "")
    return ""


async def _run(
    function: CommandFunction,
    flags: Flags,
    arguments: Mapping[str, Any],
    wait: bool,
    unbounded: bool,
) -> int:
    client = await connect(
        flags.endpoints,
        user=flags.user,
        password=flags.password,
        tls=flags.tls,
        timeout_s=flags.command_timeout_s,
        connect_timeout_s=flags.dial_timeout_s,
        wait=wait,
    )
    async with client:
        session = Session(client, flags)
        limit = None if unbounded else CALLS_PER_COMMAND_MAX * flags.command_timeout_s
        try:
            async with asyncio.timeout(limit):
                code = await function(session, **arguments)
        except TimeoutError:
            raise Unavailable("the command timed out") from None
    return output.OK if code is None else code


def _split(parameters: Mapping[str, Any]) -> tuple[Flags, dict[str, Any]]:
    """Separate the connection flags from the arguments of the command."""
    context = click.get_current_context()
    group_options: Mapping[str, Any] = {}
    while context.parent is not None:
        context = context.parent
        if isinstance(context.obj, dict):
            group_options = context.obj
            break
    values = {
        name: resolve_option(name, parameters, group_options, os.environ)
        for name in connection_option_names()
    }
    arguments = {
        name: value
        for name, value in parameters.items()
        if not name.startswith(PARAMETER_PREFIX)
    }
    return _parse_flags(values), arguments


def _parse_flags(values: Mapping[str, Any]) -> Flags:
    tls = None
    skip = values["insecure_skip_tls_verify"] not in (None, False, "", "0", "false")
    if skip or any(values[name] for name in ("cacert", "cert", "key", "server_name")):
        tls = ChannelTls(
            trusted_ca_file=values["cacert"] or "",
            cert_file=values["cert"] or "",
            key_file=values["key"] or "",
            server_name=values["server_name"] or "",
            insecure_skip_verify=skip,
        )
    duration = Duration()

    def seconds(name: str, default: float) -> float:
        value = values[name]
        return default if value is None else duration.convert(value, None, None)

    user, password = _credentials(values)
    return Flags(
        endpoints=parse_endpoints(values["endpoints"] or ENDPOINTS, secure=bool(tls)),
        user=user,
        password=password,
        tls=tls,
        command_timeout_s=seconds("command_timeout", COMMAND_TIMEOUT_S),
        dial_timeout_s=seconds("dial_timeout", DIAL_TIMEOUT_S),
        output_format=values["output"] or "text",
    )


def _credentials(values: Mapping[str, Any]) -> tuple[str, str]:
    user, colon, password = str(values["user"] or "").partition(":")
    if not colon:
        if values["password"] is not None:
            password = str(values["password"])
        elif user:
            password = getpass.getpass(f"password of {user}: ")
    if password and not user:
        raise UsageError("--password needs --user")
    return user, password
